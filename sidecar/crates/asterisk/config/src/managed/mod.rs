//! For `asterisk.managedDir`: takes the files of a single Asterisk over (`takeover.rs`), and writes back what Asterisk saves (`write_back.rs`).

pub(crate) mod earlier_content;
pub(crate) mod further_addresses;
pub mod outside_certificates;
pub(crate) mod own_file;
pub(crate) mod replacements;
pub(crate) mod saved_change;
pub(crate) mod takeover;
pub mod write_back;
