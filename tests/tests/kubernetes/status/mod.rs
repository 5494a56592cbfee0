//! What the status reports.

mod alerts;
mod asterisk_exit;
mod blocked_ports;
mod conditions;
mod fleet;
mod line;
mod report_tls;
