//! Voicemail as Asterisk keeps it: [`names`] of its files, their [`lock`], [`mwi`]. Its replication is in [`crate::folders`].

pub mod audio_on_disk;
pub mod lock;
pub mod mwi;
pub mod names;

pub use self::mwi::refresh_all_mwi;
