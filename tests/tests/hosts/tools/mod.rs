//! The project's own commands.

mod dist;
