//! The role moves on request.

mod mixed_versions;
mod strategies;
