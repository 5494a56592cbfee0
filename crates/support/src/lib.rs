//! What several programs and libraries need: clocks and timers ([`clock`]), the node's [`role`], timeouts that wait out a [`suspension`], helpers for [`metrics`], the log format ([`mod@log`]),
//! running users' commands ([`command`]), reloading a [`certificate`], files that Asterisk can change ([`fs`]), inotify ([`folder_watch`], [`poll_gate`]), the [`priority`] of
//! threads, the end at a [`mod@panic`], the files of [`packages`], a [`task_queue`], the [`tcp_table`], a person's [`text`], and reading [`watch`] channels.
//!
//! Invariants:
//! - [`fs`] follows no link out of Asterisk's folders, and `clippy.toml` forbids its namesakes in `std::fs`.
//! - `command::other_user` is root's way to start a program as another user, and `fs::root_only` says what root may run.

#![cfg_attr(test, allow(clippy::disallowed_methods))]

pub mod certificate;
pub mod clock;
pub mod command;
pub mod folder_watch;
pub mod fs;
pub mod log;
pub mod metrics;
pub mod packages;
pub mod panic;
pub mod poll_gate;
pub mod priority;
pub mod problems;
pub mod role;
pub mod suspension;
pub mod task_queue;
pub mod tcp_table;
pub mod text;
pub mod watch;
