//! This node's voicemail folder: its mailboxes and their files. Owned by one thread (`disk/thread.rs`), which may block on the disk.
//!
//! A mailbox is published once two scans agree: Asterisk renumbers its messages one file after the other. Symbolic links are not
//! followed. Writing received mailboxes is in `apply.rs`.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsString;
use std::fs::{self, DirEntry};
use std::io::{self, ErrorKind, Read as _, Seek as _, SeekFrom};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use pbx_crds::error_chain::chain;
use sha2::{Digest as _, Sha256};

use super::folder::{FileVersion, MAX_FILE_BYTES, MAX_FILES};
pub(super) use super::folder::{StoreError, store_error_at};
use super::mailbox::{Digest, Mailbox, MailboxFile};
use super::names::{is_lock, is_temporary};
use super::tombstones::Tombstones;
use crate::disk::{RawPath, is_reserved, open};

/// Read limit per scan, so that a new message does not wait for all old ones.
const MAX_READ_BYTES_PER_SCAN: u64 = 32 << 20;
/// No Asterisk holds a lock for so long; it gives up after five seconds itself.
const STALE_LOCK_AGE: Duration = Duration::from_mins(1);
const BUFFER_BYTES: usize = 64 << 10;

/// All mailboxes published for replication.
pub type Mailboxes = BTreeMap<RawPath, Arc<Mailbox>>;

/// A file that was seen.
#[derive(Clone, Debug)]
pub(super) struct ScannedFile {
    pub(super) relative_path: RawPath,
    pub(super) state: FileVersion,
    /// Set once the file has been read.
    digest: Option<Digest>,
}

/// A mailbox on the disk.
#[derive(Debug, Default)]
struct MailboxState {
    scanned: Vec<ScannedFile>,
    /// The mailbox was identical in two successive scans.
    is_settled: bool,
    /// The version published while this node is active.
    published: Option<Arc<Mailbox>>,
    /// The mailbox has changed since it was published.
    is_dirty: bool,
}

impl MailboxState {
    /// Records a scan. Known digests are kept across renames.
    fn record_scan(&mut self, mut scanned: Vec<ScannedFile>) {
        let same = |(old, new): (&ScannedFile, &ScannedFile)| {
            old.relative_path == new.relative_path && old.state == new.state
        };
        self.is_settled =
            self.scanned.len() == scanned.len() && self.scanned.iter().zip(&scanned).all(same);
        if self.is_settled {
            return;
        }
        self.is_dirty = true;
        let digests: BTreeMap<FileVersion, Digest> = self
            .scanned
            .iter()
            .filter_map(|old| Some((old.state, old.digest?)))
            .collect();
        for new in &mut scanned {
            new.digest = digests.get(&new.state).copied();
        }
        self.scanned = scanned;
    }

    fn last_modified(&self) -> u64 {
        let times = self.scanned.iter().map(|file| file.state.modified_ns);
        times.max().unwrap_or_default()
    }
}

/// The result of a scan.
#[derive(Debug, Default)]
pub struct ScanResult {
    /// The mailboxes to replicate have changed.
    pub is_changed: bool,
    /// A mailbox still needs reading or another scan.
    pub is_unfinished: bool,
}

#[derive(Debug)]
pub struct Store {
    pub(super) root: PathBuf,
    mailbox_states: BTreeMap<RawPath, MailboxState>,
    pub(super) tombstones: Tombstones,
    /// Whether the previous scan and this one failed, so that an error is logged once.
    had_error: bool,
    has_error: bool,
}

impl Store {
    pub fn new(root: PathBuf) -> Self {
        Self {
            root,
            mailbox_states: BTreeMap::new(),
            tombstones: Tombstones::default(),
            had_error: false,
            has_error: false,
        }
    }

    /// Whether Asterisk can have voicemail here: a node that only votes has no such folder.
    pub fn has_spool(&self) -> bool {
        self.root.parent().is_some_and(Path::is_dir)
    }

    /// Scans for changes, and removes locks older than `died_at`. On the active it also hashes the mailboxes, newest first.
    pub fn scan(&mut self, is_active: bool, died_at: SystemTime) -> ScanResult {
        self.had_error = std::mem::take(&mut self.has_error);
        let stale_before = died_at.max(SystemTime::now() - STALE_LOCK_AGE);
        let names = mailboxes(&self.root).unwrap_or_else(|error| {
            self.log_error_once(&error);
            Vec::new()
        });
        let before = self.mailbox_states.len();
        // A folder that is gone is no deletion: a volume may be missing.
        self.mailbox_states
            .retain(|name, _| names.binary_search(name).is_ok());
        let mut scan = ScanResult {
            is_changed: self.mailbox_states.len() < before,
            ..ScanResult::default()
        };
        let (mut files, mut unread) = (0, Vec::new());
        for name in names {
            let scanned = match list_files(&self.root.join(&name), stale_before) {
                Ok(scanned) => scanned,
                Err(error) => {
                    self.log_error_once(&error);
                    continue;
                }
            };
            files += scanned.len();
            if files > MAX_FILES {
                self.log_too_many_files(&name);
                break;
            }
            let known = self.mailbox_states.entry(name.clone()).or_default();
            known.record_scan(scanned);
            scan.is_unfinished |= !known.is_settled;
            if !is_active {
                known.published = None;
            } else if known.is_settled && (known.is_dirty || known.published.is_none()) {
                unread.push((known.last_modified(), name));
            }
        }
        unread.sort_unstable();
        let mut read = 0;
        while read < MAX_READ_BYTES_PER_SCAN
            && let Some((_, name)) = unread.pop()
        {
            match self.publish(&name, &mut read) {
                Ok(()) => scan.is_changed = true,
                // The next scan picks up the change.
                Err(StoreError::Changed(_)) => scan.is_unfinished = true,
                Err(error) => self.log_error_once(&error),
            }
        }
        scan.is_unfinished |= !unread.is_empty();
        scan
    }

    /// Publishes a mailbox of the active for replication. Files missing since its last publication count as deleted.
    fn publish(&mut self, name: &RawPath, read: &mut u64) -> Result<(), StoreError> {
        let mut now = Mailbox {
            name: name.clone(),
            files: self.hash_files(name, read)?,
            removed: Vec::new(),
        };
        let Some(known) = self.mailbox_states.get_mut(name) else {
            return Ok(());
        };
        self.tombstones.forget_present(&now);
        if let Some(before) = &known.published {
            let present: BTreeSet<_> = now.files.iter().map(|file| file.digest).collect();
            let before = before.files.iter().map(|file| file.digest);
            self.tombstones
                .add(name, before.filter(|digest| !present.contains(digest)));
        }
        now.removed = self.tombstones.for_mailbox(name);
        known.published = Some(Arc::new(now));
        known.is_dirty = false;
        Ok(())
    }

    /// All files of a mailbox that was seen, with their contents' digests; adds how much was read for that.
    pub(super) fn hash_files(
        &mut self,
        name: &RawPath,
        read: &mut u64,
    ) -> Result<Vec<MailboxFile>, StoreError> {
        let Some(known) = self.mailbox_states.get_mut(name) else {
            return Ok(Vec::new());
        };
        let folder = self.root.join(name);
        let mut files = Vec::with_capacity(known.scanned.len());
        for scanned in &mut known.scanned {
            let digest = if let Some(digest) = scanned.digest {
                digest
            } else {
                *read += scanned.state.bytes;
                digest(&folder.join(&scanned.relative_path), scanned.state)?
            };
            scanned.digest = Some(digest);
            files.push(MailboxFile {
                relative_path: scanned.relative_path.clone(),
                bytes: scanned.state.bytes,
                modified_ns: scanned.state.modified_ns,
                mode: scanned.state.mode,
                digest,
            });
        }
        Ok(files)
    }

    /// Rescans one mailbox on a standby. Files in `applied` are not hashed again.
    pub(super) fn rescan(
        &mut self,
        name: &RawPath,
        applied: &[MailboxFile],
    ) -> Result<(), StoreError> {
        let folder = self.root.join(name);
        let mut scanned = if folder.is_dir() {
            list_files(&folder, UNIX_EPOCH)?
        } else {
            Vec::new()
        };
        let known = self.mailbox_states.entry(name.clone()).or_default();
        known.published = None;
        if !applied.is_empty() {
            let applied = applied.iter().map(|file| (&file.relative_path, file));
            let applied: BTreeMap<_, _> = applied.collect();
            for scanned in &mut scanned {
                let file = applied.get(&scanned.relative_path);
                scanned.digest = file.map(|file| file.digest);
            }
            known.scanned = scanned;
            return Ok(());
        }
        known.record_scan(scanned);
        Ok(())
    }

    /// Messages on the disk.
    pub fn message_count(&self) -> usize {
        let files = self
            .mailbox_states
            .values()
            .flat_map(|known| &known.scanned);
        files
            .filter(|file| file.relative_path.is_message_text())
            .count()
    }

    /// All mailboxes published for replication.
    pub fn published(&self) -> Mailboxes {
        let published = |(name, known): (&RawPath, &MailboxState)| {
            Some((name.clone(), known.published.clone()?))
        };
        self.mailbox_states.iter().filter_map(published).collect()
    }

    /// Reads a chunk of a published file; empty if the file has changed.
    pub fn read_chunk(
        &self,
        mailbox: &RawPath,
        file: &MailboxFile,
        from: u64,
        limit: usize,
    ) -> Vec<u8> {
        let path = self.root.join(mailbox).join(&file.relative_path);
        let read = || -> io::Result<Vec<u8>> {
            let mut handle = open(&path)?;
            let state = FileVersion::of(&handle.metadata()?);
            if (state.bytes, state.modified_ns) != (file.bytes, file.modified_ns) {
                return Ok(Vec::new());
            }
            handle.seek(SeekFrom::Start(from))?;
            let mut chunk = Vec::new();
            handle.take(limit as u64).read_to_end(&mut chunk)?;
            Ok(chunk)
        };
        read().unwrap_or_default()
    }

    fn should_log_error(&mut self) -> bool {
        !std::mem::replace(&mut self.has_error, true) && !self.had_error
    }

    /// Logs the error; other files are still replicated.
    fn log_error_once(&mut self, error: &StoreError) {
        if self.should_log_error() {
            tracing::error!(
                error = %chain(error),
                "cannot read a mailbox for replication (logged once): its latest messages will be missing after a failover"
            );
        }
    }

    fn log_too_many_files(&mut self, mailbox: &RawPath) {
        if self.should_log_error() {
            tracing::error!(
                mailbox = %mailbox.as_ref().display(),
                most = MAX_FILES,
                "too many voicemail files: this mailbox and later ones are not replicated. Delete old messages"
            );
        }
    }
}

/// Names of all mailboxes, in order: the folders in the folders of contexts.
pub(super) fn mailboxes(root: &Path) -> Result<Vec<RawPath>, StoreError> {
    let mut names = Vec::new();
    for context in folders(root)? {
        if is_reserved(&context) {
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
        names => names.map_err(store_error_at(path)),
    }
}

/// The files of a mailbox, in order; removes locks from before `stale_before`.
pub(super) fn list_files(
    mailbox: &Path,
    stale_before: SystemTime,
) -> Result<Vec<ScannedFile>, StoreError> {
    let (mut scanned, mut folders) = (Vec::new(), vec![PathBuf::new()]);
    while let Some(folder) = folders.pop() {
        let path = mailbox.join(&folder);
        for entry in fs::read_dir(&path).map_err(store_error_at(&path))? {
            let entry = entry.map_err(store_error_at(&path))?;
            let (name, kind) = (
                entry.file_name(),
                entry.file_type().map_err(store_error_at(&path))?,
            );
            if is_lock(&name) {
                remove_stale_lock(&entry, stale_before);
            }
            if is_temporary(&name) {
                continue;
            }
            let relative_path = folder.join(&name);
            if kind.is_dir() && folder.as_os_str().is_empty() {
                folders.push(relative_path);
            } else if kind.is_file() {
                match entry.metadata() {
                    Ok(metadata) => scanned.push(ScannedFile {
                        relative_path: relative_path.into(),
                        state: FileVersion::of(&metadata),
                        digest: None,
                    }),
                    Err(error) if error.kind() == ErrorKind::NotFound => {}
                    Err(error) => return Err(store_error_at(&path)(error)),
                }
            }
        }
    }
    scanned.sort_unstable_by(|one, other| one.relative_path.cmp(&other.relative_path));
    Ok(scanned)
}

/// A lock left by a killed Asterisk would block the folder for every later Asterisk.
fn remove_stale_lock(lock: &DirEntry, stale_before: SystemTime) {
    let locked_at = lock.metadata().and_then(|metadata| metadata.modified());
    if locked_at.is_ok_and(|locked_at| locked_at < stale_before)
        && fs::remove_file(lock.path()).is_ok()
    {
        tracing::info!(lock = %lock.path().display(), "removed a stale mailbox lock");
    }
}

/// Hashes a file in the given state. A file too large to replicate is identified by its state alone.
pub(super) fn digest(path: &Path, state: FileVersion) -> Result<Digest, StoreError> {
    let mut hasher = Sha256::new();
    if state.bytes > MAX_FILE_BYTES {
        hasher.update(format!("{state:?}"));
        return Ok(finish_digest(hasher));
    }
    let changed = || StoreError::Changed(path.to_owned());
    let mut file = match open(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Err(changed()),
        file => file.map_err(store_error_at(path))?,
    };
    let mut buffer = vec![0; BUFFER_BYTES];
    loop {
        match file.read(&mut buffer).map_err(store_error_at(path))? {
            0 => break,
            length => hasher.update(&buffer[..length]),
        }
    }
    if FileVersion::of(&file.metadata().map_err(store_error_at(path))?) != state {
        return Err(changed());
    }
    Ok(finish_digest(hasher))
}

pub(super) fn finish_digest(hasher: Sha256) -> Digest {
    let bytes = hasher.finalize();
    let number = |index: usize| {
        let bytes = bytes[index * 8..][..8].try_into();
        u64::from_be_bytes(bytes.expect("it has 32 bytes"))
    };
    std::array::from_fn(number)
}
