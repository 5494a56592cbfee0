//! The folders of call files: reads them, and carries out the steps.
//!
//! ```text
//!  outgoing/NAME                          the original, where its writer can list and cancel it
//!  outgoing/.pbx-ha/held/NAME             the same, out of Asterisk's sight
//!  outgoing/.pbx-ha/node                  the last active that had this folder, for a volume that the nodes share
//!  call-files/NAME                        the replicated copy; read-only once it is noted
//!  pbx-ha-call-files-2/NAME               empty; its time is the paired version. It is not in `outgoing`, which people empty to cancel calls
//!  pbx-ha-kept/call-files/REASON/NAME     what was set aside
//! ```
//!
//! Nothing is flushed here: a file may fall due while a flush waits. Replication flushes the copies, and a file that a power cut has left empty is made again.

use std::collections::BTreeMap;
use std::ffi::{OsStr, OsString};
use std::fs::{File, Metadata, Permissions};
use std::io::{self, ErrorKind, Read as _, Write as _};
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use pbx_support::fs::{self, OpenConfined as _};
use pbx_support::poll_gate::watch_contents;
use sha2::{Digest as _, Sha256};

use super::decision::{Reason, Step};
use super::round::Spool;
use super::state::{Attempt, CallFile, Copy, Original, whole_second};
use super::text::{Attempts, attempts, with_attempt_ended};
use crate::disk::{self, DiskError, KEPT_DIR, create_dirs, inherit_owner, io_error_at};
use crate::folders::item::Stamp;
use crate::folders::move_file;

/// Of one folder. Further files are left to Asterisk.
pub const MAX_FILES: usize = 10_000;
/// A call file has some hundred bytes.
const MAX_BYTES: u64 = 1 << 20;
const OUTGOING: &str = "outgoing";
/// Where programs write a call file before they move it.
const DRAFTS: &str = "tmp";
const HELD: &str = "outgoing/.pbx-ha/held";
const PAIRED: &str = "pbx-ha-call-files-2";
const NODE: &str = "outgoing/.pbx-ha/node";
const COPIES: &str = "call-files";
/// A file that is being written. Replication passes over this name.
const PART: &str = "pbx-ha-part";
const WRITABLE: u32 = 0o200;

/// By name, each with the stamp of its copy.
pub type Listing = BTreeMap<OsString, (CallFile, Option<Stamp>)>;

/// What the text of an original says.
#[derive(Clone)]
struct Parsed {
    /// Its inode and size, and when it was last changed.
    file: (u64, u64, SystemTime),
    /// See [`stamp_of_text`].
    stamp: Stamp,
    attempts: Attempts,
}

pub struct Folders {
    spool: PathBuf,
    parsed: BTreeMap<OsString, Parsed>,
    /// The last listing has left files out.
    pub is_overfull: bool,
}

impl Reason {
    pub const ALL: [Self; 3] = [Self::InDoubt, Self::Overdue, Self::OfStandby];

    fn folder(self) -> PathBuf {
        let name = match self {
            Self::InDoubt => "in-doubt",
            Self::Overdue => "overdue",
            Self::OfStandby => "of-standby",
        };
        [KEPT_DIR, COPIES, name].iter().collect()
    }
}

impl Folders {
    pub fn new(spool: PathBuf) -> Self {
        Self {
            spool,
            parsed: BTreeMap::new(),
            is_overfull: false,
        }
    }

    /// The peers find a shared volume by a token in the folder of the copies. The others come with Asterisk's package, but a pod's spool begins empty.
    pub fn create_all(&self) -> Result<(), DiskError> {
        let mut folders = [COPIES, OUTGOING, DRAFTS].into_iter();
        folders.try_for_each(|folder| self.create(folder))
    }

    /// Marks `outgoing` as the active's.
    pub fn claim(&self, node: &str) -> Result<(), DiskError> {
        if self.claimant().as_deref() == Some(node) {
            return Ok(());
        }
        let path = self.spool.join(NODE);
        self.create(HELD)?;
        fs::write(&path, node).map_err(io_error_at(&path))
    }

    pub fn claimant(&self) -> Option<String> {
        fs::read_to_string(self.spool.join(NODE)).ok()
    }

    /// Whether inotify reports each file that others put here. The remaining folders change only by this node's steps.
    pub fn watch(&self) -> bool {
        let mut folders = [OUTGOING, COPIES].into_iter();
        folders.all(|folder| watch_contents(&self.spool.join(folder)))
    }

    /// With `reads_all`, also the files that are due are opened.
    pub fn list(&mut self, now: SystemTime, reads_all: bool) -> Result<Listing, DiskError> {
        let mut listing = Listing::new();
        self.is_overfull = false;
        // On a full disk the files that wait must still be looked after.
        let _ = crate::migrate::paired_call_files(&self.spool, PAIRED);
        for (name, found) in self.files(PAIRED)? {
            listing.entry(name).or_default().0.paired = Some(Stamp::of(&found).modified());
        }
        for (name, found) in self.files(COPIES)? {
            let (file, stamp) = listing.entry(name).or_default();
            *stamp = Some(Stamp::of(&found));
            file.copy = Some(Copy {
                version: Stamp::of(&found).modified(),
                is_noted: found.mode() & WRITABLE == 0,
                changed_at: changed(&found),
            });
        }
        for folder in [HELD, OUTGOING] {
            for (name, found) in self.files(folder)? {
                let (stamp, known) = (Stamp::of(&found), listing.get(&name));
                if stamp.modified() <= now && known.is_none() && folder == OUTGOING && !reads_all {
                    continue;
                }
                let parsed = self.parse(folder, &name, &found);
                let Attempts { last, retry_at, .. } = parsed.attempts;
                let due_at = whole_second(stamp.modified());
                let (file, of_copy) = listing.entry(name.clone()).or_default();
                match (stamp.bytes, of_copy.map(|it| it.bytes)) {
                    // A power cut has left the copy empty, or the original that was made of it.
                    (1.., Some(0)) => (file.copy, file.paired) = (None, None),
                    (0, Some(1..)) if file.paired == Some(stamp.modified()) => {
                        file.paired = file.paired.filter(|_| file.original.is_some());
                        continue;
                    }
                    _ => {}
                }
                if file.original.is_some() {
                    // Its writer has meant to replace the held one.
                    let _ = fs::remove_file(self.spool.join(HELD).join(name));
                }
                // A file system may keep only whole seconds.
                let rounded = file.paired.filter(|paired| *paired == due_at);
                file.original = Some(Original {
                    version: rounded.unwrap_or(parsed.stamp.modified()),
                    is_held: folder == HELD,
                    changed_at: changed(&found),
                    due_at: retry_at.map_or(due_at, |at| at.min(due_at)),
                    attempt: last,
                });
            }
        }
        self.parsed.retain(|name, _| listing.contains_key(name));
        // A name that was left out of one folder would look as if its file were gone.
        if self.is_overfull {
            let is_in = |name, folder: &str| self.spool.join(folder).join(name).is_file();
            let is_listed = |name: &OsString, file: &CallFile| {
                file.original.is_some()
                    == (is_in(name.clone(), OUTGOING) || is_in(name.clone(), HELD))
                    && file.copy.is_some() == is_in(name.clone(), COPIES)
                    && file.paired.is_some() == is_in(name.clone(), PAIRED)
            };
            listing.retain(|name, (file, _)| is_listed(name, file));
        }
        Ok(listing)
    }

    /// The files of the last listing whose attempts have not ended.
    pub fn begun(&self) -> Vec<(OsString, Attempts)> {
        let begun = self
            .parsed
            .iter()
            .filter(|(_, it)| it.attempts.last == Attempt::Begun);
        begun
            .map(|(name, it)| (name.clone(), it.attempts.clone()))
            .collect()
    }

    fn files(&mut self, folder: &str) -> Result<Vec<(OsString, Metadata)>, DiskError> {
        let path = self.spool.join(folder);
        let entries = match fs::read_dir(&path) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Vec::new()),
            entries => entries.map_err(io_error_at(&path))?,
        };
        let mut files = entries.flatten().filter_map(|entry| {
            let found = entry.metadata().ok().filter(Metadata::is_file)?;
            (!disk::is_reserved(&entry.file_name())).then(|| (entry.file_name(), found))
        });
        let listed = files.by_ref().take(MAX_FILES).collect();
        self.is_overfull |= files.next().is_some();
        Ok(listed)
    }

    fn parse(&mut self, folder: &str, name: &OsStr, found: &Metadata) -> Parsed {
        let file = (found.ino(), found.len(), changed(found));
        if let Some(parsed) = self.parsed.get(name).filter(|it| it.file == file) {
            return parsed.clone();
        }
        let text = read(&self.spool.join(folder).join(name)).unwrap_or_default();
        let parsed = Parsed {
            file,
            attempts: attempts(&String::from_utf8_lossy(&text)),
            stamp: stamp_of_text(found, &with_attempt_ended(text)),
        };
        self.parsed.insert(name.to_owned(), parsed.clone());
        parsed
    }

    fn try_apply(&self, name: &OsStr, file: &CallFile, step: Step) -> Result<(), DiskError> {
        let path = |folder: &str| self.spool.join(folder).join(name);
        let is_held = file.original.is_some_and(|it| it.is_held);
        let original = path(if is_held { HELD } else { OUTGOING });
        let rename = |from: &Path, to: &Path| move_file(from, to).map_err(io_error_at(from));
        let remove = |path: &Path| fs::remove_file(path).map_err(io_error_at(path));
        match step {
            Step::Replicate => self.copy(&original, COPIES, name),
            Step::Install => self.copy(&path(COPIES), HELD, name),
            Step::Pair => self.pair(name, read_stamped(&original)?.1),
            Step::Hold => self
                .create(HELD)
                .and_then(|()| rename(&original, &path(HELD))),
            Step::Release => rename(&path(HELD), &path(OUTGOING)),
            Step::Note => {
                let copy = path(COPIES);
                let noted = disk::open(&copy).and_then(|file| {
                    let mode = file.metadata()?.mode() & 0o555;
                    file.set_permissions(Permissions::from_mode(mode))
                });
                noted.map_err(io_error_at(&copy))
            }
            // A listing can miss a file that is replaced meanwhile.
            Step::Finish if path(OUTGOING).is_file() || path(HELD).is_file() => Ok(()),
            Step::Finish => remove(&path(COPIES)).and_then(|()| remove(&path(PAIRED))),
            // In the other order, a crash in between would look like a cancellation.
            Step::Forget => {
                let paired = file.paired.map(|_| path(PAIRED));
                let mut paths = paired.into_iter().chain(file.original.map(|_| original));
                paths.try_for_each(|path| remove(&path))
            }
            Step::SetAside(reason) => {
                create_dirs(&self.spool, &reason.folder())?;
                tracing::warn!(file = %name.display(), ?reason, "a call file is set aside");
                let kept = free_path(&self.spool.join(reason.folder()), name);
                rename(&file.original.map_or(path(COPIES), |_| original), &kept)?;
                // Asterisk appends to a file that is given back to it.
                let writable = disk::open(&kept).and_then(|file| {
                    let mode = file.metadata()?.mode() & 0o777 | WRITABLE;
                    file.set_permissions(Permissions::from_mode(mode))
                });
                writable.map_err(io_error_at(&kept))
            }
        }
    }

    /// Copies a file with its time, and pairs the two.
    fn copy(&self, from: &Path, folder: &str, name: &OsStr) -> Result<(), DiskError> {
        let (text, stamp) = read_stamped(from)?;
        self.write(folder, name, &text, stamp)?;
        self.pair(name, stamp)
    }

    fn pair(&self, name: &OsStr, stamp: Stamp) -> Result<(), DiskError> {
        self.write(PAIRED, name, b"", stamp)
    }

    fn write(
        &self,
        folder: &str,
        name: &OsStr,
        text: &[u8],
        stamp: Stamp,
    ) -> Result<(), DiskError> {
        self.create(folder)?;
        let folder = self.spool.join(folder);
        let part = folder.join(PART);
        let _ = fs::remove_file(&part);
        let written = fs::create_new(&part).and_then(|mut file| {
            file.write_all(text)?;
            file.set_permissions(Permissions::from_mode(stamp.mode | WRITABLE))?;
            file.set_modified(stamp.modified())?;
            inherit_owner(&self.spool, &part)?;
            drop(file);
            fs::rename(&part, folder.join(name))
        });
        written.map_err(io_error_at(&part))
    }

    /// `outgoing` and the replicated folder may be links to another disk.
    fn create(&self, folder: &str) -> Result<(), DiskError> {
        let (root, rest) = folder.split_once('/').unwrap_or((folder, ""));
        create_dirs(&self.spool.join(root), Path::new(rest))
    }

    /// The folder, below the spool, of the files that were set aside for `reason`, if there are any.
    pub fn set_aside(&self, reason: Reason) -> Option<PathBuf> {
        let mut entries = fs::read_dir(self.spool.join(reason.folder())).ok()?;
        entries.next().map(|_| reason.folder())
    }
}

impl Spool for Folders {
    type Error = DiskError;

    fn now(&self) -> SystemTime {
        SystemTime::now()
    }

    /// A file that its writer or Asterisk has removed meanwhile is no error.
    fn apply(&mut self, name: &OsStr, file: &CallFile, step: Step) -> Result<(), DiskError> {
        match self.try_apply(name, file, step) {
            Err(DiskError::Io { source, .. }) if source.kind() == ErrorKind::NotFound => Ok(()),
            result => result,
        }
    }
}

/// `NAME`, or else `NAME.2` and so on: a hotel's program gives each of a room's calls the same name.
fn free_path(folder: &Path, name: &OsStr) -> PathBuf {
    let (mut path, mut number) = (folder.join(name), 1);
    while fs::symlink_metadata(&path).is_ok() {
        number += 1;
        path = folder.join(name).with_added_extension(number.to_string());
    }
    path
}

fn read_stamped(path: &Path) -> Result<(Vec<u8>, Stamp), DiskError> {
    let found = fs::symlink_metadata(path).map_err(io_error_at(path))?;
    let text = with_attempt_ended(read(path).map_err(io_error_at(path))?);
    let stamp = stamp_of_text(&found, &text);
    Ok((text, stamp))
}

/// Opens it for writing too, if that is allowed. Asterisk takes a file that was made by a link for one that is being written once anybody has opened it, and
/// waits for a writer to close it (`queue_file_open` in `pbx/pbx_spool.c`).
fn read(path: &Path) -> io::Result<Vec<u8>> {
    let is_in_outgoing = path.parent().is_some_and(|it| it.ends_with(OUTGOING));
    let mut options = File::options();
    let opened = options.read(true).write(is_in_outgoing);
    let file = opened.open_no_follow(path).or_else(|_| disk::open(path))?;
    let mut text = Vec::new();
    file.take(MAX_BYTES + 1).read_to_end(&mut text)?;
    if text.len() as u64 > MAX_BYTES {
        return Err(ErrorKind::FileTooLarge.into());
    }
    Ok(text)
}

/// The stamp of a file's copies. Replication tells contents apart by size and time, and a call is often changed without a change of either. So the
/// microseconds of the time, which Asterisk ignores, come from the text. They are never zero.
fn stamp_of_text(found: &Metadata, text: &[u8]) -> Stamp {
    let (stamp, hash) = (Stamp::of(found), Sha256::digest(text));
    let number = u32::from_be_bytes([hash[0], hash[1], hash[2], hash[3]]);
    let microseconds = u64::from(number % 999_999 + 1);
    Stamp {
        modified_ns: stamp.modified_ns / 1_000_000_000 * 1_000_000_000 + microseconds * 1000,
        ..stamp
    }
}

fn changed(found: &Metadata) -> SystemTime {
    let nanoseconds = u32::try_from(found.ctime_nsec()).unwrap_or_default();
    SystemTime::UNIX_EPOCH + Duration::new(found.ctime().max(0).unsigned_abs(), nanoseconds)
}
