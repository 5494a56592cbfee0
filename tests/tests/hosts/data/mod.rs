//! Registrations, AstDB, voicemail and recordings outlive their node.

mod backup;
mod damage;
mod replication;
mod status;
