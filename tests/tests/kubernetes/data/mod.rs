//! Registrations, AstDB, voicemail and recordings outlive their node.

mod backups;
mod call_records;
mod claims;
pub mod desk;
mod only_copy;
mod volumes;
