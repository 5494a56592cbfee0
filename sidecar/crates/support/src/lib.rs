//! What several of the sidecar's libraries need: clocks, the node's role, metrics, the log format, users' commands, certificates and watched folders.

pub mod certificate;
pub mod clock;
pub mod command;
pub mod folder_watch;
pub mod log;
pub mod metrics;
pub mod role;
