//! Supervision of Asterisk, and readiness.

mod asterisk_exit;
mod readiness;
mod supervision;
mod write_fault;
