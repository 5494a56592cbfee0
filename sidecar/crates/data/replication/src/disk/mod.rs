//! What all users of the disk share: [`raw_path`] (paths in any encoding), and operations on folders in this file.

mod raw_path;

#[cfg(test)]
mod sample_tests;

use std::ffi::OsStr;
use std::fs::{File, Metadata};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};

use jiff::Timestamp;
use pbx_support::fs::{self, OpenConfined as _, lchown};
use thiserror::Error;

pub use self::raw_path::RawPath;

/// Names with this prefix in a replicated folder belong to the sidecar, and are never replicated.
const RESERVED_PREFIX: &str = "pbx-ha-";
/// Staging folder for incoming files. It also holds the marker that detects a shared volume.
pub const STAGING_DIR: &str = "pbx-ha-new";
/// Folder for files that were set aside.
pub const KEPT_DIR: &str = "pbx-ha-kept";

/// Whether a file or folder is the sidecar's own.
pub fn is_reserved(name: &OsStr) -> bool {
    name.as_encoded_bytes()
        .starts_with(RESERVED_PREFIX.as_bytes())
}

/// Why a disk operation failed.
#[derive(Debug, Error)]
pub enum DiskError {
    /// An I/O or permission error.
    #[error("{} cannot be read or written: give the user of the sidecar that right, as by `chown -R asterisk:` of its folder, or free the disk", path.display())]
    Io {
        /// The file or folder.
        path: PathBuf,
        /// What the kernel has answered.
        #[source]
        source: io::Error,
    },
    /// Too little free space.
    #[error("less than {} MiB would be left free on the disk of {}: free some", needed >> 20, path.display())]
    NoSpace {
        /// A path on that disk.
        path: PathBuf,
        /// The required free space.
        needed: u64,
        /// The free space now.
        free: u64,
    },
    /// A folder of messages has no free number.
    #[error("{} is full: delete messages there", .0.display())]
    FolderFull(PathBuf),
    /// A mailbox did not stay the same for one reading.
    #[error("{} kept changing while it was read: try again", .0.display())]
    Changed(PathBuf),
}

/// Adds the path to an I/O error.
pub fn io_error_at(path: &Path) -> impl Fn(io::Error) -> DiskError + use<> {
    let path = path.to_owned();
    move |source| DiskError::Io {
        path: path.clone(),
        source,
    }
}

/// Opens a file for reading without following a symbolic link or blocking on a FIFO.
pub fn open(path: &Path) -> io::Result<File> {
    File::options().read(true).open_no_follow(path)
}

/// Modification time since the Unix epoch.
pub fn modified_ns(metadata: &Metadata) -> u64 {
    let seconds = metadata.mtime().max(0).unsigned_abs();
    seconds * 1_000_000_000 + metadata.mtime_nsec().unsigned_abs()
}

/// Checks that writing `bytes` leaves a reserve free, which `reserve` computes from the disk's size.
pub fn check_free_space(
    root: &Path,
    bytes: u64,
    reserve: impl Fn(u64) -> u64,
) -> Result<(), DiskError> {
    let disk = rustix::fs::statvfs(root).map_err(|error| io_error_at(root)(error.into()))?;
    let needed = bytes.saturating_add(reserve(disk.f_blocks.saturating_mul(disk.f_frsize)));
    let free = disk.f_bavail.saturating_mul(disk.f_frsize);
    if free < needed {
        let path = root.to_owned();
        return Err(DiskError::NoSpace { path, needed, free });
    }
    Ok(())
}

/// Gives `path` the owner of `root`, so that Asterisk can write to it when running as another user than the sidecar.
pub fn inherit_owner(root: &Path, path: &Path) -> io::Result<()> {
    let parent = root.parent().filter(|_| path == root);
    let owner = fs::metadata(parent.unwrap_or(root))?;
    let current = fs::symlink_metadata(path)?;
    if (current.uid(), current.gid()) != (owner.uid(), owner.gid()) {
        let _ = lchown(path, Some(owner.uid()), Some(owner.gid()));
    }
    Ok(())
}

/// Makes a folder below `root`, and those above it; no symbolic link is followed.
pub fn create_dirs(root: &Path, relative: &Path) -> Result<(), DiskError> {
    let mut path = root.to_owned();
    for component in std::iter::once(Path::new("")).chain(relative.iter().map(Path::new)) {
        if !component.as_os_str().is_empty() {
            path.push(component);
        }
        match fs::create_dir(&path) {
            Ok(()) => inherit_owner(root, &path).map_err(io_error_at(&path))?,
            Err(error) if error.kind() != ErrorKind::AlreadyExists => {
                return Err(io_error_at(&path)(error));
            }
            Err(_) => {
                let is_root = path == root;
                let is_folder = fs::symlink_metadata(&path).is_ok_and(|found| found.is_dir());
                if !(is_folder || is_root && path.is_dir()) {
                    return Err(io_error_at(&path)(ErrorKind::NotADirectory.into()));
                }
            }
        }
    }
    Ok(())
}

/// Fails if a folder on the path below `root` is a symbolic link, which could escape `root`.
pub fn reject_symlinks(root: &Path, relative: &Path) -> Result<(), DiskError> {
    let mut path = root.to_owned();
    for component in relative {
        path.push(component);
        if fs::symlink_metadata(&path).is_ok_and(|found| !found.is_dir()) {
            return Err(io_error_at(&path)(ErrorKind::NotADirectory.into()));
        }
    }
    Ok(())
}

/// Makes a folder that only the sidecar's user may enter, unless it is there.
pub fn create_private_dir(path: &Path) -> Result<(), DiskError> {
    match fs::create_dir_with_mode(path, 0o700) {
        Err(error) if error.kind() != ErrorKind::AlreadyExists => Err(io_error_at(path)(error)),
        _ => Ok(()),
    }
}

/// Flushes a file or a folder. What cannot be opened is gone, a link, or reported by whoever reads it; some file systems cannot flush folders.
pub fn sync(path: &Path) -> Result<(), DiskError> {
    let opened = open(path).or_else(|error| {
        if path.is_dir() {
            fs::open(path)
        } else {
            Err(error)
        }
    });
    match opened.map(|file| file.sync_all()) {
        Ok(Err(error)) if error.kind() != ErrorKind::InvalidInput => Err(io_error_at(path)(error)),
        _ => Ok(()),
    }
}

/// A timestamp that names a new folder in [`KEPT_DIR`].
pub fn kept_dir_timestamp() -> String {
    Timestamp::now().strftime("%Y-%m-%dT%H-%M-%SZ").to_string()
}

/// Copies a file with its mode and time, or a link as a link, to a name that is free.
pub fn copy_entry(from: &Path, to: &Path) -> io::Result<()> {
    let metadata = fs::symlink_metadata(from)?;
    if metadata.is_symlink() {
        return fs::symlink(fs::read_link(from)?, to);
    }
    let mut copy = fs::create_new(to)?;
    io::copy(&mut open(from)?, &mut copy)?;
    copy.set_permissions(std::fs::Permissions::from_mode(metadata.mode() & 0o777))?;
    copy.set_modified(metadata.modified()?)
}
