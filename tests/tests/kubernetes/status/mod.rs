//! What the status reports.

mod asterisk_exit;
mod blocked_ports;
mod conditions;
mod fleet;
