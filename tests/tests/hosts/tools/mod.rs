//! The project's own commands.

mod dist;
mod package_updates;
