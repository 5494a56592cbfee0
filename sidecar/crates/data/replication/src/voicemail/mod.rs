//! Voicemail as Asterisk keeps it: [`names`] of its files, their [`lock`], [`mwi`]; and [`export`] and [`import`] for archives (`backup/`).
//! Its replication is in [`crate::folders`].

#[cfg(test)]
mod archive_tests;
pub mod audio_on_disk;
pub mod export;
pub mod import;
pub mod lock;
pub mod mwi;
pub mod names;

pub use self::mwi::refresh_all_mwi;
