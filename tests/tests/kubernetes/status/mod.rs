//! What the status reports.

mod blocked_ports;
mod conditions;
mod fleet;
