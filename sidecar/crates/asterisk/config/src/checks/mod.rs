//! What is wrong with a configuration: by its files (`preflight.rs`), or by what Asterisk has logged of them (`load_report.rs`).

pub(crate) mod applications;
pub(crate) mod closed_ports;
pub mod database_failures;
pub(crate) mod drain_check;
pub(crate) mod ignored_settings;
pub(crate) mod invalid_files;
pub(crate) mod load_errors;
pub(crate) mod load_report;
pub(crate) mod preflight;
pub(crate) mod registration_check;
pub mod requirements;
pub(crate) mod unexpanded_env;
pub(crate) mod unresolved_hosts;
