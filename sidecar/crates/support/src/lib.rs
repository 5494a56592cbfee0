//! What several of the sidecar's libraries need: clocks and timers ([`clock`]), the node's [`role`], helpers for [`metrics`], the log format ([`mod@log`]),
//! running users' commands ([`command`]), reloading a [`certificate`], and inotify ([`folder_watch`]).

pub mod certificate;
pub mod clock;
pub mod command;
pub mod folder_watch;
pub mod log;
pub mod metrics;
pub mod role;
