//! The role moves on request.

mod failback;
mod graceful_stop;
mod new_configuration;
mod strategies;
