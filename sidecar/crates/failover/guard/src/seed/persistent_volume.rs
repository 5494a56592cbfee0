//! Seeding a persistent volume. It follows image updates, but keeps changes, additions and deletions made by users or Asterisk.
//!
//! A [`Ledger`] in the volume lists the seeded files. An unmodified one is replaced when the image has another version; all other files
//! belong to the user. Nothing is ever removed. A second ledger lists the planned writes first, so that files left half-written by an
//! interrupted run are written again.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fs::{self, File, Permissions};
use std::io::{self, ErrorKind, Read as _, Write as _};
use std::os::unix::ffi::{OsStrExt as _, OsStringExt as _};
use std::os::unix::fs::{PermissionsExt as _, symlink};
use std::path::{Path, PathBuf};

use sha2::{Digest as _, Sha256};

use super::{
    Seed, SeedError, Seeded, remove_leftover, special_file_error, write_error, write_file,
};

/// Lists the files seeded into the volume.
pub const LEDGER: &str = ".pbx-guard-seeded";
/// The ledger of an unfinished run.
const NEW_LEDGER: &str = ".pbx-guard-seeding";
const BUFFER_BYTES: usize = 64 << 10;

/// Tells one version of a file or a link from another.
type Fingerprint = [u8; 32];
/// Folders have no versions.
const FOLDER: Fingerprint = [0; 32];

/// Fingerprints by path below the volume.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Ledger(BTreeMap<PathBuf, Fingerprint>);

/// The decision for one path of the image.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Decision {
    /// Copy the image's version into the volume.
    Write,
    /// The volume already has the image's version.
    Unchanged,
    /// A user or Asterisk changed or removed the path: leave it.
    UserOwned,
}

/// Decides from a path's versions in the image, in the volume and in the ledger. Pure.
fn decide(
    image: Fingerprint,
    volume: Option<Fingerprint>,
    before: Option<Fingerprint>,
    was_interrupted: bool,
) -> Decision {
    match volume {
        Some(volume) if volume == image => Decision::Unchanged,
        // Replacing a folder would delete its content.
        Some(FOLDER) => Decision::UserOwned,
        None if before.is_none() => Decision::Write,
        _ if was_interrupted || (volume.is_some() && volume == before) => Decision::Write,
        _ => Decision::UserOwned,
    }
}

/// What an image has put into a volume, relative to it, by the text of its [`LEDGER`].
pub fn seeded_paths(ledger: &[u8]) -> impl Iterator<Item = PathBuf> + use<> {
    Ledger::parse(ledger).0.into_keys()
}

/// Brings the volume up to the image.
pub(super) fn run(seed: &Seed) -> Result<Seeded, SeedError> {
    let (ledger, new_ledger) = (
        seed.destination.join(LEDGER),
        seed.destination.join(NEW_LEDGER),
    );
    let before = Ledger::read(&ledger)?;
    let mut plan = Plan {
        seed,
        interrupted: Ledger::read(&new_ledger)?,
        after: before.clone(),
        before,
        to_write: Vec::new(),
        seeded: Seeded::default(),
    };
    if seed.has_source() {
        plan.scan_folder(Path::new(""));
    }
    let Plan {
        before,
        after,
        to_write,
        mut seeded,
        ..
    } = plan;
    if before == after && to_write.is_empty() {
        remove_leftover(&new_ledger)?;
        return Ok(seeded);
    }
    after.write(&new_ledger)?;
    if !to_write.is_empty() {
        write_paths(seed, &to_write, &mut seeded)?;
        // Sync first: the ledger must not list files that a power loss could still lose.
        File::open(&seed.destination)
            .and_then(|volume| Ok(rustix::fs::syncfs(volume)?))
            .map_err(|source| write_error(&seed.destination, source))?;
    }
    fs::rename(&new_ledger, &ledger).map_err(|source| write_error(&ledger, source))?;
    Ok(seeded)
}

/// The paths to copy, folders before their content.
struct Plan<'a> {
    seed: &'a Seed,
    before: Ledger,
    interrupted: Ledger,
    after: Ledger,
    to_write: Vec<PathBuf>,
    seeded: Seeded,
}

impl Plan<'_> {
    fn scan_folder(&mut self, folder: &Path) {
        let source = self.seed.source.join(folder);
        let entries = fs::read_dir(&source).and_then(Iterator::collect::<io::Result<Vec<_>>>);
        match entries {
            Ok(entries) => {
                for entry in entries {
                    self.plan_path(&folder.join(entry.file_name()));
                }
            }
            Err(error) => self.seeded.skip(&source, &error),
        }
    }

    fn plan_path(&mut self, path: &Path) {
        let (source, destination) = (
            self.seed.source.join(path),
            self.seed.destination.join(path),
        );
        let image = match fingerprint(&source) {
            Ok(image) => image,
            Err(error) => return self.seeded.skip(&source, &error),
        };
        let before = self.before.0.get(path).copied();
        let interrupted = self.interrupted.0.get(path).copied();
        let volume = match fingerprint(&destination) {
            Ok(volume) => Some(volume),
            Err(error) if error.kind() == ErrorKind::NotFound => None,
            Err(error) => return self.seeded.skip(&destination, &error),
        };
        let was_interrupted = interrupted.is_some() && interrupted != before;
        let decision = decide(image, volume, before, was_interrupted);
        if decision == Decision::UserOwned {
            return;
        }
        self.after.0.insert(path.to_owned(), image);
        if decision == Decision::Write {
            self.to_write.push(path.to_owned());
        }
        if image == FOLDER {
            self.scan_folder(path);
        }
    }
}

fn write_paths(seed: &Seed, paths: &[PathBuf], seeded: &mut Seeded) -> Result<(), SeedError> {
    // A folder's own mode may forbid writing, so it is applied last.
    let mut modes = Vec::new();
    for path in paths {
        let (from, to) = (seed.source.join(path), seed.destination.join(path));
        let write = |source| write_error(&to, source);
        if let Some(folder) = to.parent() {
            modes.extend(make_writable(folder).map_err(|source| write_error(folder, source))?);
        }
        let metadata = match fs::symlink_metadata(&from) {
            Ok(metadata) => metadata,
            Err(error) => {
                seeded.skip(&from, &error);
                continue;
            }
        };
        if metadata.is_dir() {
            if !to.is_dir() || to.is_symlink() {
                remove_leftover(&to)?;
                fs::create_dir(&to).map_err(write)?;
            }
            fs::set_permissions(&to, Permissions::from_mode(0o700)).map_err(write)?;
            modes.push((to, metadata.permissions()));
        } else if metadata.is_symlink() {
            let target = fs::read_link(&from).map_err(write)?;
            remove_leftover(&to)?;
            symlink(target, &to).map_err(write)?;
        } else {
            let mut source = File::open(&from).map_err(write)?;
            remove_leftover(&to)?;
            write_file(&mut source, &to, &metadata).map_err(write)?;
        }
        seeded.copied += 1;
    }
    for (folder, mode) in modes.into_iter().rev() {
        fs::set_permissions(&folder, mode).map_err(|source| write_error(&folder, source))?;
    }
    Ok(())
}

/// Makes a folder writable that is not; returns the mode that it had.
fn make_writable(folder: &Path) -> io::Result<Option<(PathBuf, Permissions)>> {
    let before = fs::metadata(folder)?.permissions();
    if before.mode() & 0o222 != 0 {
        return Ok(None);
    }
    fs::set_permissions(folder, Permissions::from_mode(before.mode() | 0o200))?;
    Ok(Some((folder.to_owned(), before)))
}

fn fingerprint(path: &Path) -> io::Result<Fingerprint> {
    let metadata = fs::symlink_metadata(path)?;
    if metadata.is_dir() {
        return Ok(FOLDER);
    }
    let mut hasher = Sha256::new();
    if metadata.is_symlink() {
        hasher.update("link to ");
        hasher.update(fs::read_link(path)?.as_os_str().as_bytes());
    } else if metadata.is_file() {
        let (mut file, mut buffer) = (File::open(path)?, vec![0; BUFFER_BYTES]);
        loop {
            match file.read(&mut buffer)? {
                0 => break,
                length => hasher.update(&buffer[..length]),
            }
        }
    } else {
        return Err(special_file_error());
    }
    Ok(hasher.finalize().into())
}

/// As text: a fingerprint in hexadecimal, a space, the path, and a zero byte, since a path may have line breaks.
impl Ledger {
    fn read(path: &Path) -> Result<Self, SeedError> {
        match fs::read(path) {
            Ok(text) => Ok(Self::parse(&text)),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(Self::default()),
            Err(source) => Err(SeedError::Prepare {
                path: path.to_owned(),
                source,
            }),
        }
    }

    /// Skips unreadable entries: their files count as not seeded and are left alone.
    fn parse(text: &[u8]) -> Self {
        let entries = text.split(|byte| *byte == 0);
        Self(entries.filter_map(Self::parse_entry).collect())
    }

    fn parse_entry(entry: &[u8]) -> Option<(PathBuf, Fingerprint)> {
        let (digits, rest) = entry.split_at_checked(64)?;
        let (path, digits) = (rest.strip_prefix(b" ")?, std::str::from_utf8(digits).ok()?);
        let mut fingerprint = FOLDER;
        for (index, byte) in fingerprint.iter_mut().enumerate() {
            *byte = u8::from_str_radix(digits.get(index * 2..index * 2 + 2)?, 16).ok()?;
        }
        Some((OsString::from_vec(path.to_owned()).into(), fingerprint))
    }

    fn to_text(&self) -> Vec<u8> {
        let mut text = Vec::new();
        for (path, fingerprint) in &self.0 {
            let digits = fingerprint.iter().map(|byte| format!("{byte:02x}"));
            text.extend(digits.collect::<String>().bytes());
            text.push(b' ');
            text.extend(path.as_os_str().as_bytes());
            text.push(0);
        }
        text
    }

    /// Writes and syncs the ledger, before the files that it lists.
    fn write(&self, path: &Path) -> Result<(), SeedError> {
        let write = || -> io::Result<()> {
            let mut file = File::create(path)?;
            file.write_all(&self.to_text())?;
            file.sync_all()
        };
        write().map_err(|source| write_error(path, source))
    }
}

#[cfg(test)]
#[path = "persistent_volume_sample_tests.rs"]
mod sample_tests;

#[cfg(test)]
mod tests {
    use super::*;

    const OLD: Fingerprint = [1; 32];
    const NEW: Fingerprint = [2; 32];
    const USERS: Fingerprint = [3; 32];

    #[test]
    fn untouched_files_follow_the_image_and_all_others_stay() {
        for (volume, before, expected) in [
            (None, None, Decision::Write),
            (None, Some(OLD), Decision::UserOwned),
            (Some(OLD), Some(OLD), Decision::Write),
            (Some(NEW), Some(OLD), Decision::Unchanged),
            (Some(NEW), None, Decision::Unchanged),
            (Some(USERS), Some(OLD), Decision::UserOwned),
            (Some(USERS), None, Decision::UserOwned),
            (Some(FOLDER), Some(FOLDER), Decision::UserOwned),
        ] {
            let decision = decide(NEW, volume, before, false);
            assert_eq!(decision, expected, "{volume:?} {before:?}");
        }
    }

    #[test]
    fn a_half_written_file_is_written_again() {
        assert_eq!(decide(NEW, Some(USERS), Some(OLD), true), Decision::Write);
        assert_eq!(decide(NEW, None, Some(OLD), true), Decision::Write);
        assert_eq!(decide(NEW, Some(NEW), Some(OLD), true), Decision::Unchanged);
    }

    #[test]
    fn a_ledger_is_read_as_it_was_written() {
        let path = PathBuf::from(OsString::from_vec(b"sounds/a b\n\xff".to_vec()));
        let ledger = Ledger([(path, NEW), ("sounds".into(), FOLDER)].into());
        assert_eq!(Ledger::parse(&ledger.to_text()), ledger);
        assert_eq!(Ledger::parse(b"garbage\0"), Ledger::default());
    }
}
