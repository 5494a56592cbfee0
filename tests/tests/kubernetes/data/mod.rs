//! Registrations, AstDB, voicemail and recordings outlive their node.

mod volumes;
