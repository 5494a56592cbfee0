//! Whether root may run a program, or take commands from a file.

use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf, absolute};

use crate::fs;

/// Fails if a user other than root can change or replace `path`. So what was checked is what a later use of the path finds. Returns its group.
pub fn check_owner(path: &Path) -> Result<u32, String> {
    let shown = path.display();
    let unreadable = |error| format!("{shown}: {error}");
    // It also fails on links that lead in a circle.
    let group = fs::metadata(path).map_err(unreadable)?.gid();
    let changeable = absolute(path).and_then(|it| first_changeable(&it));
    match changeable.map_err(unreadable)? {
        None => Ok(group),
        Some(part) => {
            let part = part.display();
            Err(format!(
                "root does not use {shown}, since another user can change {part}: chown root {part}; chmod go-w {part}"
            ))
        }
    }
}

/// Goes the kernel's way from / on. A link in the middle of a chain can be in a folder that is above neither of its ends.
fn first_changeable(path: &Path) -> io::Result<Option<PathBuf>> {
    let mut reached = PathBuf::new();
    for name in path {
        let folder = reached.clone();
        reached.push(name);
        let found = fs::symlink_metadata(&reached)?;
        if found.is_symlink() {
            if let Some(part) = first_changeable(&folder.join(fs::read_link(&reached)?))? {
                return Ok(Some(part));
            }
        } else if found.uid() != 0 || found.mode() & 0o022 != 0 {
            return Ok(Some(reached));
        }
    }
    Ok(None)
}
