//! The role moves on request.

mod annotation;
mod last_writes;
mod machines;
