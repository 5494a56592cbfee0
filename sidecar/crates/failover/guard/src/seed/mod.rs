//! `pbx-guard seed`: fills a volume with what the image has at a path (sounds, keys,
//! configuration), for an init container that runs in the PBX's own image.
//!
//! It copies files, directories and symbolic links with their modes, but not their owners: it runs
//! unprivileged. A file that it may not read is left out, and listed for the sidecar ([`not_copied`]). A seeding that was cut off is
//! done again: a marker stands in the volume until it is complete. A volume that outlives its pods is
//! not only filled once, see `persistent_volume`.

use std::ffi::OsStr;
use std::fs::{self, DirEntry, File, Metadata, Permissions};
use std::io;
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::{Path, PathBuf};

use thiserror::Error;

use crate::log::{Level, log};

pub mod not_copied;
mod persistent_volume;

pub use self::persistent_volume::{LEDGER, seeded_paths};

/// Environment variable that names the destination which outlives its pods. It is not an argument, so that an older guard ignores it and
/// still fills an empty volume.
pub const PERSISTENT_VOLUME_ENV: &str = "PBXHA_LASTING_VOLUME";
/// Environment variable that asks for [`check_readable`] first. Not an argument, for the same reason.
pub const SEED_ALL_ENV: &str = "PBXHA_SEED_ALL";
/// Exists in the destination while it is being filled.
const MARKER: &str = ".pbx-guard-seeding";

/// One tree and where it goes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Seed {
    /// A directory of the image.
    pub source: PathBuf,
    /// A directory in the volume.
    pub destination: PathBuf,
}

impl Seed {
    /// Whether its volume is the one that is `named` by [`PERSISTENT_VOLUME_ENV`].
    pub fn is_persistent(&self, named: Option<&OsStr>) -> bool {
        named == Some(self.destination.as_os_str())
    }

    /// A source below a folder that this user may not enter counts, so that it is reported.
    fn has_source(&self) -> bool {
        self.source.try_exists().unwrap_or(true)
    }
}

/// The result of seeding one volume.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Seeded {
    /// Files, directories and links that were copied.
    pub copied: u64,
    /// Entries that were unreadable or of another file type.
    pub skipped: u64,
    /// Those of them that Asterisk will lack, each as its path and the error.
    pub not_copied: Vec<String>,
}

/// Why a volume was not filled.
#[derive(Debug, Error)]
pub enum SeedError {
    /// The destination could not be created or read.
    #[error("failed to prepare {}: the volume must be writable", path.display())]
    Prepare {
        /// The destination.
        path: PathBuf,
        /// The OS error.
        source: io::Error,
    },
    /// The pod's user may not read something in the image.
    #[error(
        "this user may not read {} of the image: add the group of that file to spec.asterisk.podSecurityContext.supplementalGroups, or make it readable for all",
        path.display()
    )]
    Read {
        /// The file or directory.
        path: PathBuf,
        /// The OS error.
        source: io::Error,
    },
    /// Something could not be written into the volume.
    #[error("failed to write {}: is the volume full or read-only?", path.display())]
    Write {
        /// The path that could not be written.
        path: PathBuf,
        /// The OS error.
        source: io::Error,
    },
}

impl SeedError {
    /// A stable name for the log.
    pub fn reason(&self) -> &'static str {
        match self {
            Self::Prepare { .. } => "Prepare",
            Self::Read { .. } => "Read",
            Self::Write { .. } => "Write",
        }
    }
}

/// Copies what the destination lacks. A source that does not exist leaves an empty
/// destination. With `is_persistent`, existing content is updated from the image.
pub fn run(seed: &Seed, is_persistent: bool) -> Result<Seeded, SeedError> {
    let prepare_error = |source| SeedError::Prepare {
        path: seed.destination.clone(),
        source,
    };
    fs::create_dir_all(&seed.destination).map_err(prepare_error)?;
    if is_persistent {
        return persistent_volume::run(seed);
    }
    let marker = seed.destination.join(MARKER);
    let existing = if marker.exists() {
        Existing::Replace
    } else {
        Existing::Keep
    };
    File::create(&marker).map_err(|source| write_error(&marker, source))?;
    let mut seeded = Seeded::default();
    if seed.has_source() {
        seeded.copy_content(&seed.source, &seed.destination, existing)?;
    }
    fs::remove_file(&marker).map_err(|source| write_error(&marker, source))?;
    Ok(seeded)
}

/// Fails on the first file or directory at or below `path` that this user may not read.
pub fn check_readable(path: &Path) -> Result<(), SeedError> {
    let entries = fs::symlink_metadata(path).and_then(|metadata| {
        if metadata.is_dir() {
            return fs::read_dir(path)?.collect();
        }
        if metadata.is_file() {
            File::open(path)?;
        }
        Ok(Vec::<DirEntry>::new())
    });
    match entries {
        Err(source) if source.kind() == io::ErrorKind::PermissionDenied => Err(SeedError::Read {
            path: path.to_owned(),
            source,
        }),
        // Other errors are not about the user; the copying reports them.
        entries => {
            let mut entries = entries.iter().flatten();
            entries.try_for_each(|entry| check_readable(&entry.path()))
        }
    }
}

/// What becomes of a file that the volume has already.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Existing {
    /// The sidecar starts first, and may have received it from the active.
    Keep,
    /// An interrupted seeding may have left half of it.
    Replace,
}

impl Seeded {
    fn copy_content(
        &mut self,
        source: &Path,
        destination: &Path,
        existing: Existing,
    ) -> Result<(), SeedError> {
        match fs::read_dir(source) {
            Ok(entries) => {
                for entry in entries {
                    match entry {
                        Ok(entry) => self.copy_entry(&entry, destination, existing)?,
                        Err(error) => self.skip(source, &error),
                    }
                }
            }
            Err(error) => self.skip(source, &error),
        }
        Ok(())
    }

    fn copy_entry(
        &mut self,
        entry: &DirEntry,
        parent: &Path,
        existing: Existing,
    ) -> Result<(), SeedError> {
        let (from, to) = (entry.path(), parent.join(entry.file_name()));
        // Of the entry itself: links are copied, not followed.
        let metadata = match entry.metadata() {
            Ok(metadata) => metadata,
            Err(error) => {
                self.skip(&from, &error);
                return Ok(());
            }
        };
        let is_kept = |found: Metadata| !(found.is_dir() && metadata.is_dir());
        if existing == Existing::Keep && fs::symlink_metadata(&to).is_ok_and(is_kept) {
            Ok(())
        } else if metadata.is_dir() {
            self.copy_directory(&from, &to, &metadata, existing)
        } else if metadata.is_symlink() {
            self.copy_link(&from, &to)
        } else if metadata.is_file() {
            self.copy_file(&from, &to, &metadata)
        } else {
            self.skip(&from, &special_file_error());
            Ok(())
        }
    }

    fn copy_directory(
        &mut self,
        from: &Path,
        to: &Path,
        metadata: &Metadata,
        existing: Existing,
    ) -> Result<(), SeedError> {
        let write = |source| write_error(to, source);
        match fs::create_dir(to) {
            Err(error) if error.kind() != io::ErrorKind::AlreadyExists => return Err(write(error)),
            _ => {}
        }
        // The directory's own mode may forbid writing, so it is applied last.
        match fs::set_permissions(to, Permissions::from_mode(0o700)) {
            // Root's: the container runtime made it, as the mount point of a volume of the user's.
            Err(error) if error.kind() == io::ErrorKind::PermissionDenied => {
                self.log_skipped(to, &error);
                return Ok(());
            }
            result => result.map_err(write)?,
        }
        self.copy_content(from, to, existing)?;
        fs::set_permissions(to, metadata.permissions()).map_err(write)?;
        self.copied += 1;
        Ok(())
    }

    fn copy_link(&mut self, from: &Path, to: &Path) -> Result<(), SeedError> {
        match fs::read_link(from) {
            Ok(target) => {
                remove_leftover(to)?;
                symlink(target, to).map_err(|source| write_error(to, source))?;
                self.copied += 1;
            }
            Err(error) => self.skip(from, &error),
        }
        Ok(())
    }

    fn copy_file(&mut self, from: &Path, to: &Path, metadata: &Metadata) -> Result<(), SeedError> {
        let mut source = match File::open(from) {
            Ok(source) => source,
            Err(error) => {
                self.skip(from, &error);
                return Ok(());
            }
        };
        remove_leftover(to)?;
        write_file(&mut source, to, metadata).map_err(|source| write_error(to, source))?;
        self.copied += 1;
        Ok(())
    }

    fn skip(&mut self, path: &Path, error: &io::Error) {
        self.log_skipped(path, error);
        // A socket or a pipe has no content to lose.
        if error.kind() != io::ErrorKind::Unsupported {
            let path = path.to_string_lossy();
            self.not_copied
                .push(format!("{} ({})", path.escape_debug(), error.kind()));
        }
    }

    fn log_skipped(&mut self, path: &Path, reason: &io::Error) {
        self.skipped += 1;
        let fields: [(&str, &dyn std::fmt::Display); 2] =
            [("path", &path.display()), ("error", reason)];
        log(Level::Warn, "not copied into the volume", &fields);
    }
}

fn special_file_error() -> io::Error {
    let why = "neither a file nor a directory nor a link";
    io::Error::new(io::ErrorKind::Unsupported, why)
}

fn write_file(source: &mut File, to: &Path, metadata: &Metadata) -> io::Result<()> {
    let mut copy = File::create_new(to)?;
    io::copy(source, &mut copy)?;
    copy.set_permissions(metadata.permissions())
}

/// Removes a file left at this path by an earlier seeding.
fn remove_leftover(path: &Path) -> Result<(), SeedError> {
    match fs::remove_file(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(write_error(path, error)),
        _ => Ok(()),
    }
}

fn write_error(path: &Path, source: io::Error) -> SeedError {
    SeedError::Write {
        path: path.to_owned(),
        source,
    }
}
