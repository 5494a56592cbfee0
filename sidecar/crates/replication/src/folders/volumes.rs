//! Whether a root is still the folder that the index describes. A missing or exchanged disk looks like a deletion of everything, and must not travel as one.
//!
//! While the sidecar runs, it watches the identity of the root and of the disks mounted or linked below it. Across its restarts a marker in the root tells.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{FileExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use crate::disk::{DiskError, STAGING_DIR, create_dirs, io_error_at};
use crate::rules::Origin;

/// Device, inode and time of birth: a new folder may get the inode of a removed one.
type Identity = (u64, u64, Option<SystemTime>);

fn identity(path: &Path) -> Option<Identity> {
    let metadata = fs::metadata(path).ok().filter(fs::Metadata::is_dir)?;
    Some((metadata.dev(), metadata.ino(), metadata.created().ok()))
}

/// What is known of a root.
#[derive(Debug)]
pub struct Volumes {
    root: Option<Identity>,
    /// Folders below it that are on another disk, and whether a link leads there.
    below: Vec<(PathBuf, Identity, bool)>,
}

impl Volumes {
    pub fn new(root: &Path) -> Self {
        Self {
            root: identity(root),
            below: Vec::new(),
        }
    }

    pub fn exists(&self) -> bool {
        self.root.is_some()
    }

    /// Notes a folder if it is a link or a mount point.
    pub fn on_folder(&mut self, path: &Path, is_link: bool) {
        let (Some(own), Some(parent)) = (identity(path), path.parent().and_then(identity)) else {
            return;
        };
        if (is_link || own.0 != parent.0) && self.below.iter().all(|(known, ..)| known != path) {
            self.below.push((path.to_owned(), own, is_link));
        }
    }

    pub fn are_unchanged(&mut self, root: &Path) -> bool {
        // To remove a link is to delete what it leads to.
        self.below
            .retain(|(path, _, is_link)| !is_link || fs::symlink_metadata(path).is_ok());
        identity(root) == self.root
            && self
                .below
                .iter()
                .all(|(path, known, _)| identity(path) == Some(*known))
    }

    /// A folder on each other disk.
    pub fn other_disks(&self) -> impl Iterator<Item = &PathBuf> {
        self.below.iter().map(|(path, ..)| path)
    }
}

/// Nodes that share a volume each have their own.
pub fn marker_path(root: &Path, seat: usize) -> PathBuf {
    root.join(STAGING_DIR).join(format!("position-{seat}"))
}

/// Writes the index's ID and the marker's number, in place and with a fixed length, so that a full disk or a power cut leaves one of the two.
pub fn write_marker(
    root: &Path,
    seat: usize,
    index: u64,
    number: u64,
) -> Result<PathBuf, DiskError> {
    create_dirs(root, Path::new(STAGING_DIR))?;
    let path = marker_path(root, seat);
    let write = || -> io::Result<()> {
        let file = File::options()
            .write(true)
            .create(true)
            .truncate(false)
            .open(&path)?;
        file.write_all_at(format!("{index:020} {number:020}\n").as_bytes(), 0)
    };
    write().map_err(io_error_at(&path))?;
    Ok(path)
}

/// The most that differences in this root can count for, if its marker should be `expected`.
pub fn max_origin(root: &Path, seat: usize, (index, expected): (u64, u64)) -> Origin {
    let text = fs::read_to_string(marker_path(root, seat)).unwrap_or_default();
    let numbers: Vec<_> = text
        .split_ascii_whitespace()
        .map(str::parse::<u64>)
        .collect();
    match numbers[..] {
        [Ok(found), Ok(number)] if found == index && number >= expected => Origin::Unwatched,
        [Ok(found), Ok(_)] if found == index => Origin::Rollback,
        _ => Origin::Damage,
    }
}
