//! Disk helpers shared by `voicemail/` and `files/`: [`thread`] (blocking I/O), [`place`] (paths on the wire), [`recent`] (recent deletions), and folder
//! operations in this file.

mod place;
mod recent;
#[cfg(test)]
mod sample_tests;
mod thread;

use std::ffi::OsStr;
use std::fs::{self, File, Metadata};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _, lchown};
use std::path::{Path, PathBuf};

use jiff::Timestamp;
use rustix::fs::OFlags;
use thiserror::Error;

pub use self::place::Place;
pub use self::recent::Recent;
pub use self::thread::{Disk, is_anothers};

/// Names with this prefix in a copied folder belong to the sidecar, and are never copied.
const OWN_PREFIX: &str = "pbx-ha-";
/// Staging folder for incoming files. It also holds the marker that detects a shared volume.
pub const NEW: &str = "pbx-ha-new";
/// Folder for files that were set aside.
pub const KEPT: &str = "pbx-ha-kept";

/// Whether a file or folder is the sidecar's own.
pub fn is_own(name: &OsStr) -> bool {
    name.as_encoded_bytes().starts_with(OWN_PREFIX.as_bytes())
}

/// Why a disk operation failed.
#[derive(Debug, Error)]
pub enum DiskError {
    /// An I/O or permission error.
    #[error("{} cannot be read or written: give the user of the sidecar that right, or free the disk", path.display())]
    Failed {
        path: PathBuf,
        #[source]
        source: io::Error,
    },
    /// Too little free space.
    #[error("less than {} MiB would be left free on the disk of {}: free some", needed >> 20, path.display())]
    NoRoom {
        path: PathBuf,
        /// The required free space.
        needed: u64,
    },
}

/// Adds the path to an I/O error.
pub fn failed(path: &Path) -> impl Fn(io::Error) -> DiskError + use<> {
    let path = path.to_owned();
    move |source| DiskError::Failed {
        path: path.clone(),
        source,
    }
}

/// Opens a file for reading without following a symbolic link or blocking on a FIFO.
pub fn open(path: &Path) -> io::Result<File> {
    let flags = OFlags::NOFOLLOW | OFlags::NONBLOCK;
    let mut options = File::options();
    let options = options.read(true).custom_flags(flags.bits().cast_signed());
    options.open(path)
}

/// Modification time since the Unix epoch.
pub fn modified_ns(metadata: &Metadata) -> u64 {
    let seconds = metadata.mtime().max(0).unsigned_abs();
    seconds * 1_000_000_000 + metadata.mtime_nsec().unsigned_abs()
}

/// Checks that writing `bytes` leaves a reserve free, which `reserve` computes from the disk's size.
pub fn check_room(root: &Path, bytes: u64, reserve: impl Fn(u64) -> u64) -> Result<(), DiskError> {
    let disk = rustix::fs::statvfs(root).map_err(|error| failed(root)(error.into()))?;
    let needed = bytes.saturating_add(reserve(disk.f_blocks.saturating_mul(disk.f_frsize)));
    if disk.f_bavail.saturating_mul(disk.f_frsize) < needed {
        let path = root.to_owned();
        return Err(DiskError::NoRoom { path, needed });
    }
    Ok(())
}

/// Gives `path` the owner of `root`, so that Asterisk can write to it when running as another user than the sidecar.
pub fn give_away(root: &Path, path: &Path) -> io::Result<()> {
    let above = root.parent().filter(|_| path == root);
    let owner = fs::metadata(above.unwrap_or(root))?;
    let own = fs::symlink_metadata(path)?;
    if (own.uid(), own.gid()) != (owner.uid(), owner.gid()) {
        let _ = lchown(path, Some(owner.uid()), Some(owner.gid()));
    }
    Ok(())
}

/// Makes a folder below `root`, and those above it; no symbolic link is followed.
pub fn make_folder(root: &Path, below: &Path) -> Result<(), DiskError> {
    let mut path = root.to_owned();
    for part in std::iter::once(Path::new("")).chain(below.iter().map(Path::new)) {
        if !part.as_os_str().is_empty() {
            path.push(part);
        }
        match fs::create_dir(&path) {
            Ok(()) => give_away(root, &path).map_err(failed(&path))?,
            Err(error) if error.kind() != ErrorKind::AlreadyExists => {
                return Err(failed(&path)(error));
            }
            Err(_) => {
                let is_root = path == root;
                let is_folder = fs::symlink_metadata(&path).is_ok_and(|found| found.is_dir());
                if !(is_folder || is_root && path.is_dir()) {
                    return Err(failed(&path)(ErrorKind::NotADirectory.into()));
                }
            }
        }
    }
    Ok(())
}

/// Fails if a folder on the path below `root` is a symbolic link, which could escape `root`.
pub fn refuse_links(root: &Path, below: &Path) -> Result<(), DiskError> {
    let mut path = root.to_owned();
    for part in below {
        path.push(part);
        if fs::symlink_metadata(&path).is_ok_and(|found| !found.is_dir()) {
            return Err(failed(&path)(ErrorKind::NotADirectory.into()));
        }
    }
    Ok(())
}

/// Writes a marker that only a node sharing this folder can see.
pub fn leave_mark(root: &Path, seat: usize, mark: &str) -> Result<(), DiskError> {
    make_folder(root, Path::new(NEW))?;
    let path = mark_of(root, seat);
    fs::write(&path, mark).map_err(failed(&path))
}

/// Whether the node in this seat has the same folder: on a shared volume nothing is copied.
pub fn has_mark(root: &Path, seat: usize, mark: &str) -> bool {
    fs::read_to_string(mark_of(root, seat)).is_ok_and(|found| found == mark)
}

fn mark_of(root: &Path, seat: usize) -> PathBuf {
    root.join(NEW).join(format!("mark-{seat}"))
}

/// A timestamp that names a new folder in [`KEPT`].
pub fn time_of_finding() -> String {
    Timestamp::now().strftime("%Y-%m-%dT%H-%M-%SZ").to_string()
}
