//! This node's voicemail folder: its mailboxes and their files. Owned by one thread (`disk/thread.rs`), which may block on the disk.
//!
//! A mailbox is published once two scans agree: Asterisk renumbers its messages one file after the other. Symbolic links are not
//! followed. What is written for a peer's sake is in `placing.rs`.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsString;
use std::fs::{self, DirEntry, Metadata};
use std::io::{self, ErrorKind, Read as _, Seek as _, SeekFrom};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use pbx_crds::error_chain::chain;
use sha2::{Digest as _, Sha256};
use thiserror::Error;

use super::mailbox::{Digest, File, MAX_FILE_BYTES, Mailbox, is_lock, is_temporary};
use super::removals::Removals;
use crate::disk::{DiskError, Place, failed, is_own, modified_ns, open};

/// Limit on scanned files: 15 MiB of the sidecar's memory.
pub(super) const MAX_FILES: usize = 50_000;
/// Read limit per scan, so that a new message does not wait for all old ones.
const READ_AT_ONCE: u64 = 32 << 20;
/// No Asterisk holds a lock for so long; it gives up after five seconds itself.
const STALE: Duration = Duration::from_mins(1);
const BUFFER: usize = 64 << 10;

/// Why a store operation failed.
#[derive(Debug, Error)]
pub enum StoreError {
    #[error(transparent)]
    Disk(#[from] DiskError),
    /// The file changed during the operation.
    #[error("{} was changed while it was read", .0.display())]
    Changed(PathBuf),
    /// The peer sent invalid data.
    #[error("a peer tells of a mailbox with impossible names: run the same version on all nodes")]
    Unsound,
    /// This node is active, so its files must not be replaced.
    #[error("this node serves by now")]
    Serves,
    /// Only the serving node's mailboxes are added to.
    #[error("this node serves no more: restore the archive again at the node that does")]
    ServesNot,
    /// An archive exceeds the limit on file size or count.
    #[error(
        "{} is too much: a file may have {} MiB, and an archive {MAX_FILES} files of voicemail",
        .0.display(), MAX_FILE_BYTES >> 20
    )]
    TooMuch(PathBuf),
}

/// All mailboxes published for replication.
pub type Book = BTreeMap<Place, Arc<Mailbox>>;

/// The metadata that identifies a version of a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct State {
    inode: u64,
    pub(super) bytes: u64,
    pub(super) modified_ns: u64,
    mode: u32,
}

/// A file that was seen.
#[derive(Clone, Debug)]
pub(super) struct Seen {
    pub(super) place: Place,
    pub(super) state: State,
    /// Set once the file has been read.
    digest: Option<Digest>,
}

/// A mailbox on the disk.
#[derive(Debug, Default)]
struct Shelf {
    seen: Vec<Seen>,
    /// The mailbox was identical in two successive scans.
    is_settled: bool,
    /// The version published while this node is active.
    told: Option<Arc<Mailbox>>,
    /// The mailbox has changed since it was published.
    is_old: bool,
}

impl Shelf {
    /// Records a scan. Known digests are kept across renames.
    fn see(&mut self, mut seen: Vec<Seen>) {
        let same = |(old, new): (&Seen, &Seen)| old.place == new.place && old.state == new.state;
        self.is_settled = self.seen.len() == seen.len() && self.seen.iter().zip(&seen).all(same);
        if self.is_settled {
            return;
        }
        self.is_old = true;
        let digests: BTreeMap<State, Digest> = self
            .seen
            .iter()
            .filter_map(|old| Some((old.state, old.digest?)))
            .collect();
        for new in &mut seen {
            new.digest = digests.get(&new.state).copied();
        }
        self.seen = seen;
    }

    fn newest(&self) -> u64 {
        let times = self.seen.iter().map(|file| file.state.modified_ns);
        times.max().unwrap_or_default()
    }
}

/// The result of a scan.
#[derive(Debug, Default)]
pub struct Look {
    /// The mailboxes to replicate have changed.
    pub is_changed: bool,
    /// A mailbox still needs reading or another scan.
    pub is_unfinished: bool,
}

#[derive(Debug)]
pub struct Store {
    pub(super) root: PathBuf,
    shelves: BTreeMap<Place, Shelf>,
    pub(super) removals: Removals,
    /// Whether the previous scan and this one failed, so that an error is logged once.
    was_wrong: bool,
    is_wrong: bool,
}

impl Store {
    pub fn new(root: PathBuf) -> Self {
        Self {
            root,
            shelves: BTreeMap::new(),
            removals: Removals::default(),
            was_wrong: false,
            is_wrong: false,
        }
    }

    /// Whether Asterisk can have voicemail here: a node that only votes has no such folder.
    pub fn is_there(&self) -> bool {
        self.root.parent().is_some_and(Path::is_dir)
    }

    /// Scans for changes, and removes locks older than `died_at`. On the active it also hashes the mailboxes, newest first.
    pub fn look(&mut self, is_active: bool, died_at: SystemTime) -> Look {
        self.was_wrong = std::mem::take(&mut self.is_wrong);
        let stale = died_at.max(SystemTime::now() - STALE);
        let names = mailboxes(&self.root).unwrap_or_else(|error| {
            self.complain(&error);
            Vec::new()
        });
        let before = self.shelves.len();
        // A folder that is gone is no deletion: a volume may be missing.
        self.shelves
            .retain(|name, _| names.binary_search(name).is_ok());
        let mut look = Look {
            is_changed: self.shelves.len() < before,
            ..Look::default()
        };
        let (mut files, mut unread) = (0, Vec::new());
        for name in names {
            let seen = match list(&self.root.join(&name), stale) {
                Ok(seen) => seen,
                Err(error) => {
                    self.complain(&error);
                    continue;
                }
            };
            files += seen.len();
            if files > MAX_FILES {
                self.complain_of_number(&name);
                break;
            }
            let known = self.shelves.entry(name.clone()).or_default();
            known.see(seen);
            look.is_unfinished |= !known.is_settled;
            if !is_active {
                known.told = None;
            } else if known.is_settled && (known.is_old || known.told.is_none()) {
                unread.push((known.newest(), name));
            }
        }
        unread.sort_unstable();
        let mut read = 0;
        while read < READ_AT_ONCE
            && let Some((_, name)) = unread.pop()
        {
            match self.publish(&name, &mut read) {
                Ok(()) => look.is_changed = true,
                // The next scan picks up the change.
                Err(StoreError::Changed(_)) => look.is_unfinished = true,
                Err(error) => self.complain(&error),
            }
        }
        look.is_unfinished |= !unread.is_empty();
        look
    }

    /// Publishes a mailbox of the active for replication. Files missing since its last publication count as deleted.
    fn publish(&mut self, name: &Place, read: &mut u64) -> Result<(), StoreError> {
        let mut now = Mailbox {
            name: name.clone(),
            files: self.read(name, read)?,
            removed: Vec::new(),
        };
        let Some(known) = self.shelves.get_mut(name) else {
            return Ok(());
        };
        self.removals.forget_present(&now);
        if let Some(before) = &known.told {
            let present: BTreeSet<_> = now.files.iter().map(|file| file.digest).collect();
            let before = before.files.iter().map(|file| file.digest);
            self.removals
                .add(name, before.filter(|digest| !present.contains(digest)));
        }
        now.removed = self.removals.of(name);
        known.told = Some(Arc::new(now));
        known.is_old = false;
        Ok(())
    }

    /// All files of a mailbox that was seen, with their contents' digests; adds how much was read for that.
    pub(super) fn read(&mut self, name: &Place, read: &mut u64) -> Result<Vec<File>, StoreError> {
        let Some(known) = self.shelves.get_mut(name) else {
            return Ok(Vec::new());
        };
        let folder = self.root.join(name);
        let mut files = Vec::with_capacity(known.seen.len());
        for seen in &mut known.seen {
            let digest = if let Some(digest) = seen.digest {
                digest
            } else {
                *read += seen.state.bytes;
                digest(&folder.join(&seen.place), seen.state)?
            };
            seen.digest = Some(digest);
            files.push(File {
                place: seen.place.clone(),
                bytes: seen.state.bytes,
                modified_ns: seen.state.modified_ns,
                mode: seen.state.mode,
                digest,
            });
        }
        Ok(files)
    }

    /// Rescans one mailbox on a standby. Files in `placed` are not hashed again.
    pub(super) fn see(&mut self, name: &Place, placed: &[File]) -> Result<(), StoreError> {
        let folder = self.root.join(name);
        let mut seen = if folder.is_dir() {
            list(&folder, UNIX_EPOCH)?
        } else {
            Vec::new()
        };
        let known = self.shelves.entry(name.clone()).or_default();
        known.told = None;
        if !placed.is_empty() {
            let placed = placed.iter().map(|file| (&file.place, file));
            let placed: BTreeMap<_, _> = placed.collect();
            for seen in &mut seen {
                let file = placed.get(&seen.place);
                seen.digest = file.map(|file| file.digest);
            }
            known.seen = seen;
            return Ok(());
        }
        known.see(seen);
        Ok(())
    }

    /// Messages on the disk.
    pub fn messages(&self) -> usize {
        let files = self.shelves.values().flat_map(|known| &known.seen);
        files.filter(|file| file.place.is_message()).count()
    }

    /// All mailboxes published for replication.
    pub fn book(&self) -> Book {
        let told = |(name, known): (&Place, &Shelf)| Some((name.clone(), known.told.clone()?));
        self.shelves.iter().filter_map(told).collect()
    }

    /// Reads a chunk of a published file; empty if the file has changed.
    pub fn part(&self, mailbox: &Place, file: &File, from: u64, most: usize) -> Vec<u8> {
        let path = self.root.join(mailbox).join(&file.place);
        let read = || -> io::Result<Vec<u8>> {
            let mut disk = open(&path)?;
            let state = State::of(&disk.metadata()?);
            if (state.bytes, state.modified_ns) != (file.bytes, file.modified_ns) {
                return Ok(Vec::new());
            }
            disk.seek(SeekFrom::Start(from))?;
            let mut part = Vec::new();
            disk.take(most as u64).read_to_end(&mut part)?;
            Ok(part)
        };
        read().unwrap_or_default()
    }

    fn is_news(&mut self) -> bool {
        !std::mem::replace(&mut self.is_wrong, true) && !self.was_wrong
    }

    /// Logs the error; other files are still copied.
    fn complain(&mut self, error: &StoreError) {
        if self.is_news() {
            tracing::error!(
                error = %chain(error),
                "a mailbox is not copied for now, and perhaps others: after a failover its last messages are missing"
            );
        }
    }

    fn complain_of_number(&mut self, mailbox: &Place) {
        if self.is_news() {
            tracing::error!(
                mailbox = %mailbox.as_ref().display(),
                most = MAX_FILES,
                "there are too many files of voicemail: this mailbox and those after it are not copied. Delete old messages"
            );
        }
    }
}

impl State {
    pub(super) fn of(metadata: &Metadata) -> Self {
        Self {
            inode: metadata.ino(),
            bytes: metadata.len(),
            modified_ns: modified_ns(metadata),
            mode: metadata.mode() & 0o777,
        }
    }
}

/// Names of all mailboxes, in order: the folders in the folders of contexts.
pub(super) fn mailboxes(root: &Path) -> Result<Vec<Place>, StoreError> {
    let mut names = Vec::new();
    for context in folders(root)? {
        if is_own(&context) {
            continue;
        }
        for number in folders(&root.join(&context))? {
            names.push(Path::new(&context).join(number).into());
        }
    }
    names.sort_unstable();
    Ok(names)
}

/// Names of the folders in a folder; none if that is not there.
fn folders(path: &Path) -> Result<Vec<OsString>, StoreError> {
    let read = || -> io::Result<_> {
        let mut names = Vec::new();
        for entry in fs::read_dir(path)? {
            let entry = entry?;
            if entry.file_type()?.is_dir() {
                names.push(entry.file_name());
            }
        }
        Ok(names)
    };
    match read() {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(Vec::new()),
        names => names.map_err(at(path)),
    }
}

/// The files of a mailbox, in order; removes locks from before `stale`.
pub(super) fn list(mailbox: &Path, stale: SystemTime) -> Result<Vec<Seen>, StoreError> {
    let (mut seen, mut folders) = (Vec::new(), vec![PathBuf::new()]);
    while let Some(folder) = folders.pop() {
        let path = mailbox.join(&folder);
        for entry in fs::read_dir(&path).map_err(at(&path))? {
            let entry = entry.map_err(at(&path))?;
            let (name, kind) = (entry.file_name(), entry.file_type().map_err(at(&path))?);
            if is_lock(&name) {
                remove_stale_lock(&entry, stale);
            }
            if is_temporary(&name) {
                continue;
            }
            let place = folder.join(&name);
            if kind.is_dir() && folder.as_os_str().is_empty() {
                folders.push(place);
            } else if kind.is_file() {
                match entry.metadata() {
                    Ok(metadata) => seen.push(Seen {
                        place: place.into(),
                        state: State::of(&metadata),
                        digest: None,
                    }),
                    Err(error) if error.kind() == ErrorKind::NotFound => {}
                    Err(error) => return Err(at(&path)(error)),
                }
            }
        }
    }
    seen.sort_unstable_by(|one, other| one.place.cmp(&other.place));
    Ok(seen)
}

/// A lock left by a killed Asterisk would block the folder for every later Asterisk.
fn remove_stale_lock(lock: &DirEntry, stale: SystemTime) {
    let taken_at = lock.metadata().and_then(|metadata| metadata.modified());
    if taken_at.is_ok_and(|taken_at| taken_at < stale) && fs::remove_file(lock.path()).is_ok() {
        tracing::info!(lock = %lock.path().display(), "a lock that a dead Asterisk left on a mailbox was removed");
    }
}

/// Hashes a file in the given state. A file too large to copy is identified by its state alone.
pub(super) fn digest(path: &Path, state: State) -> Result<Digest, StoreError> {
    let mut hasher = Sha256::new();
    if state.bytes > MAX_FILE_BYTES {
        hasher.update(format!("{state:?}"));
        return Ok(finish(hasher));
    }
    let changed = || StoreError::Changed(path.to_owned());
    let mut file = match open(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Err(changed()),
        file => file.map_err(at(path))?,
    };
    let mut buffer = vec![0; BUFFER];
    loop {
        match file.read(&mut buffer).map_err(at(path))? {
            0 => break,
            length => hasher.update(&buffer[..length]),
        }
    }
    if State::of(&file.metadata().map_err(at(path))?) != state {
        return Err(changed());
    }
    Ok(finish(hasher))
}

pub(super) fn finish(hasher: Sha256) -> Digest {
    let bytes = hasher.finalize();
    let number = |index: usize| {
        let bytes = bytes[index * 8..][..8].try_into();
        u64::from_be_bytes(bytes.expect("it has 32 bytes"))
    };
    std::array::from_fn(number)
}

/// Adds the path to an I/O error.
pub(super) fn at(path: &Path) -> impl Fn(io::Error) -> StoreError + use<> {
    let failed = failed(path);
    move |source| failed(source).into()
}
