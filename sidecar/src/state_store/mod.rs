//! The state that outlives this process: the votes and promises of the core ([`record`]), and the past moves ([`history`]).

pub mod history;
pub mod record;
