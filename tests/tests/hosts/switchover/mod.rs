//! The role moves on request.

mod strategies;
