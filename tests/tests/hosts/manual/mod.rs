//! The manual's commands work as they are printed.

mod curl;
mod systemd;
