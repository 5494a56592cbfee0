//! The manual's commands work as they are printed.

mod arguments;
mod curl;
mod systemd;
