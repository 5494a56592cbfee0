//! The role moves on request.

mod failback;
mod graceful_stop;
mod mixed_versions;
mod new_configuration;
mod strategies;
