//! The role moves on request.

mod failback;
mod mixed_versions;
mod strategies;
