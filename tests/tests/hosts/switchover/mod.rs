//! The role moves on request.

mod failback;
pub mod graceful_stop;
mod last_writes;
mod new_configuration;
mod strategies;
