//! The check for a file's name that an archive or a node supplies.

use std::path::{Component, Path};

/// Whether `name` stays inside any folder that it is joined to.
pub fn stays_inside(name: &Path) -> bool {
    name.components()
        .all(|part| matches!(part, Component::Normal(_)))
}
