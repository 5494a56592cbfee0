//! What the sidecar adds to the user's files, or takes out of them. `overrides.rs` has the additions of every node, and `trunks.rs` begins the standby's copy.

pub(crate) mod adoption;
pub(crate) mod ari;
pub(crate) mod call_files;
pub(crate) mod chan_sip;
pub(crate) mod configured_modules;
pub(crate) mod events;
pub(crate) mod foreign_files;
pub(crate) mod hep;
pub(crate) mod log_channel;
pub(crate) mod media_address;
pub(crate) mod overrides;
pub(crate) mod path_rewrite;
pub(crate) mod placeholders;
pub(crate) mod private_http;
pub(crate) mod queue_log;
pub(crate) mod sample_filter;
pub(crate) mod secret;
pub(crate) mod secret_values;
pub(crate) mod shared_tables;
pub(crate) mod sip_rules;
pub(crate) mod trunks;
pub(crate) mod unattended;
pub(crate) mod voicemail;
