//! Registrations, AstDB, voicemail and recordings outlive their node.

mod call_records;
mod only_copy;
mod volumes;
