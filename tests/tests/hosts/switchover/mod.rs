//! The role moves on request.

mod call_files;
mod failback;
pub mod graceful_stop;
mod last_calls;
mod last_writes;
mod missing_data;
mod named;
mod new_configuration;
mod strategies;
mod unasked;
