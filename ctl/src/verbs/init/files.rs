//! Makes files and folders that never have wider rights than their last. Nothing that is there already gets other rights.

use std::fs::{self, DirBuilder, Permissions};
use std::io::{self, ErrorKind, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, PermissionsExt as _, chown, fchown};
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use tempfile::NamedTempFile;

use crate::terminal;

/// Without an owner, it is the maker's.
#[derive(Clone, Copy)]
pub struct Rights {
    pub owner: Option<u32>,
    pub group: u32,
    pub mode: u32,
}

impl Rights {
    pub const fn new(group: u32, mode: u32) -> Self {
        Self {
            owner: None,
            group,
            mode,
        }
    }
}

/// An empty file beside `path`. Makes the folders above it.
pub fn begin(path: &Path, rights: Rights) -> io::Result<NamedTempFile> {
    let folder = path.parent().ok_or(ErrorKind::IsADirectory)?;
    fs::create_dir_all(folder)?;
    // Its mode is 0600. The group comes first, since a folder with setgid has given it another.
    let file = NamedTempFile::new_in(folder)?;
    fchown(&file, rights.owner, Some(rights.group))?;
    let mode = Permissions::from_mode(rights.mode);
    file.as_file().set_permissions(mode)?;
    Ok(file)
}

/// Puts `file` in the place of `path`. A link there is replaced, and not followed.
pub fn finish(mut file: NamedTempFile, path: &Path, bytes: &[u8]) -> io::Result<()> {
    file.write_all(bytes)?;
    file.persist(path)?;
    Ok(())
}

pub fn write(path: impl AsRef<Path>, rights: Rights, bytes: &[u8]) -> Result<()> {
    let path = path.as_ref();
    let written = begin(path, rights).and_then(|file| finish(file, path, bytes));
    written.with_context(|| format!("cannot write {}", path.display()))
}

/// Makes a folder in one of root's, unless it is there.
pub fn make_folder(path: &str, rights: Rights) -> Result<()> {
    let made = match DirBuilder::new().mode(0o700).create(path) {
        Err(error) if error.kind() == ErrorKind::AlreadyExists => return Ok(()),
        made => made,
    };
    made.and_then(|()| chown(path, rights.owner, Some(rights.group)))
        .and_then(|()| fs::set_permissions(path, Permissions::from_mode(rights.mode)))
        .with_context(|| format!("cannot make {path}"))
}

/// Has `rename` give `path` the name that it is called with, in the same folder, and says so.
pub fn set_aside<E>(path: &Path, rename: impl FnOnce(&Path) -> Result<(), E>) -> Result<(), E> {
    let time = jiff::Timestamp::now().strftime("%Y%m%dT%H%M%S");
    let kept = path.with_added_extension(format!("before-{time}"));
    rename(&PathBuf::from_iter(kept.file_name()))?;
    terminal::note(&format!(
        "{} is replaced; the old one is {}",
        path.display(),
        kept.display()
    ));
    Ok(())
}
