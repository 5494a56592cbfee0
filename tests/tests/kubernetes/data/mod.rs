//! Registrations, AstDB, voicemail and recordings outlive their node.

mod call_records;
mod volumes;
