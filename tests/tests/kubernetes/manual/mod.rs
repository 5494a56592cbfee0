//! The manual's commands work as they are printed.

mod commands;
mod tutorial;
