//! What root's programs take from Asterisk's user and from the GUI's account (docs/reference/services.md#rights). Most are steps for the clusters of
//! other tests, and leave those as they were.

pub mod console;
pub mod gui_settings;
mod port;
pub mod services;
pub mod terminal;
mod versions;
