//! Adds batches to the trash and removes them. Memory holds their sizes alone, and a discarded file costs a `stat` and a `rename`.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::{OsStr, OsString};
use std::fs::{File, Metadata};
use std::io::{self, ErrorKind, Write as _};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use jiff::{SignedDuration, Timestamp};
use pbx_support::fs::{self, OpenConfined as _};
use pbx_support::metrics::Reason;

use super::batch::{Batch, BatchName, DeletedKey, FOLDER_FILE, KEYS_FILE};
use super::metrics::TrashMetrics;
use crate::disk::copy_entry;
use crate::disk::{DiskError, io_error_at};
use crate::folders::move_file;

/// As many files as are replicated.
const MAX_FILES: u64 = 200_000;
/// Keys have limits of their own, or a dialplan that deletes a key after each call would displace the recordings.
const MAX_KEYS: u64 = 100_000;
/// They are held in memory to be restored.
const MAX_KEY_BYTES: u64 = 16 << 20;
/// The trash takes at most half of its disk.
const MAX_SHARE_DIVISOR: u64 = 2;
/// The shares of free space below which something happens: the sensor `Disk` warns and kubelet evicts pods; replication stops; the sensor is critical.
const FREE_SHARE_DIVISORS: [u64; 3] = [10, 20, 33];
/// It leaves an eighth of the inodes free.
const FREE_INODES_DIVISOR: u64 = 8;
/// What a file or folder may take beyond its length.
const BLOCK_BYTES: u64 = 4096;
/// On a small disk it leaves more free than replication and restores need.
const MIN_FREE_BYTES: u64 = 128 << 20;
/// A batch is removed as a whole.
const MAX_BATCH_ITEMS: u64 = 1000;
const MAX_BATCH_BYTES: u64 = 64 << 20;
/// Keys that are deleted one by one share a batch for this long.
const KEY_BATCH_SPAN: SignedDuration = SignedDuration::from_mins(1);
/// Files of another file system must be copied, while replication waits: at most so much in a minute.
const COPY_BYTES_PER_MINUTE: u64 = 256 << 20;
/// What it costs to create a file, in bytes copied.
const MIN_COPY_BYTES: u64 = 16 << 10;

/// The size of a batch, or of all.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Usage {
    pub files: u64,
    pub keys: u64,
    pub file_bytes: u64,
    /// Of keys and values.
    pub key_bytes: u64,
}

impl Usage {
    fn of(files: impl Iterator<Item = u64>, keys: &[DeletedKey]) -> Self {
        let (files, file_bytes) =
            files.fold((0, 0), |(count, sum), bytes| (count + 1, sum + bytes));
        let key_bytes = keys.iter().map(|key| key.key.len() + key.value.len());
        Self {
            files,
            keys: keys.len() as u64,
            file_bytes,
            key_bytes: key_bytes.sum::<usize>() as u64,
        }
    }

    fn combine(&mut self, other: Self, operation: fn(u64, u64) -> u64) {
        self.files = operation(self.files, other.files);
        self.keys = operation(self.keys, other.keys);
        self.file_bytes = operation(self.file_bytes, other.file_bytes);
        self.key_bytes = operation(self.key_bytes, other.key_bytes);
    }

    pub fn bytes(self) -> u64 {
        self.file_bytes + self.key_bytes
    }

    fn is_full_batch(self) -> bool {
        self.files + self.keys >= MAX_BATCH_ITEMS || self.bytes() >= MAX_BATCH_BYTES
    }
}

/// The disk of the trash, as `df` shows it.
#[derive(Clone, Copy, Debug)]
pub struct DiskSpace {
    pub bytes: u64,
    pub free_bytes: u64,
    pub lacks_inodes: bool,
}

impl DiskSpace {
    /// What a trash of this size leaves free: a quarter more than the highest share that the disk would have without it.
    fn reserve(self, trash_bytes: u64) -> u64 {
        let mut shares = FREE_SHARE_DIVISORS.into_iter();
        let reachable =
            shares.find(|divisor| self.free_bytes + trash_bytes >= self.bytes / divisor);
        reachable
            .map_or(0, |divisor| self.bytes / 4 * 5 / divisor)
            .max(MIN_FREE_BYTES)
    }
}

/// The batch that takes further files.
#[derive(Debug)]
struct OpenBatch {
    name: BatchName,
    folder: PathBuf,
    file_names: BTreeSet<OsString>,
}

/// A file to be discarded.
struct Discarded<'a> {
    path: &'a Path,
    name: &'a OsStr,
    metadata: Metadata,
}

#[derive(Debug)]
pub struct Store {
    root: PathBuf,
    pub retention: Duration,
    metrics: TrashMetrics,
    is_loaded: bool,
    batches: BTreeMap<BatchName, Usage>,
    total: Usage,
    next_number: u64,
    open_files: Option<OpenBatch>,
    open_keys: Option<BatchName>,
    /// A minute since the Unix epoch, and the bytes copied in it.
    copied: (i64, u64),
    /// Files and keys that were not kept for their time, by reason.
    pub dropped: BTreeMap<&'static str, u64>,
}

impl Store {
    pub fn new(root: PathBuf, retention: Duration, metrics: TrashMetrics) -> Self {
        Self {
            root,
            retention,
            metrics,
            is_loaded: false,
            batches: BTreeMap::new(),
            total: Usage::default(),
            next_number: 0,
            open_files: None,
            open_keys: None,
            copied: (0, 0),
            dropped: BTreeMap::new(),
        }
    }

    /// Measures what an earlier run left.
    pub fn load_once(&mut self) {
        if std::mem::replace(&mut self.is_loaded, true) {
            return;
        }
        for entry in fs::read_dir(&self.root).into_iter().flatten().flatten() {
            let Some(name) = entry.file_name().to_str().and_then(BatchName::parse) else {
                continue;
            };
            let batch = Batch::read(&entry.path()).unwrap_or_default();
            let files = batch.files.iter().map(|(_, metadata)| metadata.len());
            self.add(name, Usage::of(files, &batch.keys));
            self.next_number = self.next_number.max(name.number.saturating_add(1));
        }
    }

    pub fn is_empty(&self) -> bool {
        self.batches.is_empty()
    }

    pub fn discard_files(
        &mut self,
        files: &[(PathBuf, PathBuf)],
        now: Timestamp,
    ) -> Result<(), DiskError> {
        let is_kept = !self.retention.is_zero()
            && files
                .chunk_by(|(_, one), (_, next)| one.parent() == next.parent())
                .filter(|files| !self.keep(files, now))
                .count()
                == 0;
        if is_kept {
            return Ok(());
        }
        for (path, _) in files {
            match fs::remove_file(path) {
                Err(error) if error.kind() == ErrorKind::NotFound => {}
                removed => removed.map_err(io_error_at(path))?,
            }
        }
        Ok(())
    }

    /// Moves files of one folder into one batch; returns whether they are gone from their place.
    fn keep(&mut self, files: &[(PathBuf, PathBuf)], now: Timestamp) -> bool {
        let folder = files[0].1.parent().unwrap_or(Path::new("/"));
        let mut found = Vec::with_capacity(files.len());
        for (path, seen_as) in files {
            match (fs::symlink_metadata(path), seen_as.file_name()) {
                (Ok(metadata), Some(name)) if !metadata.is_dir() => found.push(Discarded {
                    path,
                    name,
                    metadata,
                }),
                (Err(error), _) if error.kind() == ErrorKind::NotFound => {}
                _ => return false,
            }
        }
        if found.is_empty() {
            return true;
        }
        let moved = self.move_in(folder, &found, now);
        self.enforce_limits();
        let Err(error) = moved else { return true };
        let reason = match error.kind() {
            ErrorKind::CrossesDevices => "OtherFileSystem",
            ErrorKind::StorageFull => "NoRoom",
            _ => "Unwritable",
        };
        if let Some(open) = self.open_files.take()
            && self.batches.get(&open.name) == Some(&Usage::default())
        {
            self.remove(open.name);
        }
        self.count_dropped(reason, found.len() as u64, &error);
        false
    }

    fn move_in(&mut self, folder: &Path, files: &[Discarded], now: Timestamp) -> io::Result<()> {
        let name = self.batch_for(folder, files, now)?;
        let batch = self.path_of(name);
        for (index, file) in files.iter().enumerate() {
            let to = batch.join(file.name);
            match fs::rename(file.path, &to) {
                Err(error) if error.kind() == ErrorKind::CrossesDevices => {
                    return self.copy_in(name, &files[index..], now);
                }
                moved => moved?,
            }
            self.add(name, Usage::of([file.metadata.len()].into_iter(), &[]));
        }
        Ok(())
    }

    /// Copies all of the files or none, then removes them.
    fn copy_in(&mut self, name: BatchName, files: &[Discarded], now: Timestamp) -> io::Result<()> {
        let lengths = || files.iter().map(|file| file.metadata.len());
        let cost: u64 = lengths().map(|bytes| bytes.max(MIN_COPY_BYTES)).sum();
        let minute = now.as_second() / 60;
        let copied = cost
            + if self.copied.0 == minute {
                self.copied.1
            } else {
                0
            };
        if copied > COPY_BYTES_PER_MINUTE {
            return Err(ErrorKind::CrossesDevices.into());
        }
        let space = self.disk_space();
        if space.is_some_and(|space| space.free_bytes < MIN_FREE_BYTES + cost) {
            return Err(ErrorKind::StorageFull.into());
        }
        self.copied = (minute, copied);
        let batch = self.path_of(name);
        let copy = |file: &Discarded| copy_entry(file.path, &batch.join(file.name));
        if let Err(error) = files.iter().try_for_each(copy) {
            for file in files {
                let _ = fs::remove_file(batch.join(file.name));
            }
            return Err(error);
        }
        self.add(name, Usage::of(lengths(), &[]));
        files.iter().try_for_each(|file| fs::remove_file(file.path))
    }

    /// The open batch if it is of this second and this folder and lacks these names, or else a new one.
    fn batch_for(
        &mut self,
        folder: &Path,
        files: &[Discarded],
        now: Timestamp,
    ) -> io::Result<BatchName> {
        let open = self.open_files.take().filter(|open| {
            open.name.created_at.as_second() == now.as_second()
                && open.folder == folder
                && self.has_room(open.name)
                && !files.iter().any(|file| open.file_names.contains(file.name))
        });
        let mut open = if let Some(open) = open {
            open
        } else {
            let name = self.create_batch(now)?;
            let folder_file = self.path_of(name).join(FOLDER_FILE);
            fs::write(folder_file, folder.as_os_str().as_bytes())?;
            OpenBatch {
                name,
                folder: folder.to_owned(),
                file_names: BTreeSet::new(),
            }
        };
        let names = files.iter().map(|file| file.name.to_owned());
        open.file_names.extend(names);
        Ok(self.open_files.insert(open).name)
    }

    pub fn take_out(&mut self, file: &Path, to: &Path) -> io::Result<()> {
        let usage = Usage::of([fs::symlink_metadata(file)?.len()].into_iter(), &[]);
        move_file(file, to)?;
        let name = file.parent().and_then(Path::file_name);
        if let Some(name) = name.and_then(|name| BatchName::parse(name.to_str()?))
            && let Some(batch) = self.batches.get_mut(&name)
        {
            batch.combine(usage, u64::saturating_sub);
            self.total.combine(usage, u64::saturating_sub);
            if *batch == Usage::default() {
                self.remove(name);
            }
            self.publish();
        }
        Ok(())
    }

    pub fn discard_keys(&mut self, keys: &[(String, String)], now: Timestamp) {
        if self.retention.is_zero() {
            return;
        }
        for keys in keys.chunks(MAX_BATCH_ITEMS as usize) {
            let deleted = |(key, value): &(String, String)| DeletedKey {
                key: key.clone(),
                value: value.clone(),
                deleted_at: whole_seconds(now),
            };
            let keys: Vec<DeletedKey> = keys.iter().map(deleted).collect();
            if let Err(error) = self.append_keys(&keys, now) {
                self.count_dropped("Unwritable", keys.len() as u64, &error);
            }
            self.enforce_limits();
        }
    }

    fn append_keys(&mut self, keys: &[DeletedKey], now: Timestamp) -> io::Result<()> {
        let open = self.open_keys.take().filter(|name| {
            now.duration_since(name.created_at).abs() < KEY_BATCH_SPAN
                && self.has_room(*name)
                && self.path_of(*name).is_dir()
        });
        let name = open.map_or_else(|| self.create_batch(now), Ok)?;
        let mut text = Vec::new();
        for key in keys {
            serde_json::to_writer(&mut text, key)?;
            text.push(b'\n');
        }
        let path = self.path_of(name).join(KEYS_FILE);
        let mut file = File::options()
            .create(true)
            .append(true)
            .open_confined(path)?;
        file.write_all(&text)?;
        self.add(name, Usage::of(std::iter::empty(), keys));
        self.open_keys = Some(name);
        Ok(())
    }

    fn has_room(&self, name: BatchName) -> bool {
        let usage = self.batches.get(&name);
        usage.is_some_and(|usage| !usage.is_full_batch())
    }

    fn create_batch(&mut self, now: Timestamp) -> io::Result<BatchName> {
        match fs::create_dir_with_mode(&self.root, 0o700) {
            Err(error) if error.kind() == ErrorKind::AlreadyExists => {}
            created => created?,
        }
        let name = BatchName {
            created_at: whole_seconds(now),
            number: self.next_number,
        };
        self.next_number = self.next_number.wrapping_add(1);
        fs::create_dir(self.path_of(name))?;
        self.add(name, Usage::default());
        Ok(name)
    }

    /// The oldest first.
    pub fn batch_names(&self) -> Vec<BatchName> {
        self.batches.keys().copied().collect()
    }

    pub fn path_of(&self, name: BatchName) -> PathBuf {
        self.root.join(name.to_string())
    }

    fn add(&mut self, name: BatchName, usage: Usage) {
        let batch = self.batches.entry(name).or_default();
        batch.combine(usage, u64::saturating_add);
        self.total.combine(usage, u64::saturating_add);
        self.publish();
    }

    fn remove(&mut self, name: BatchName) -> Usage {
        let path = self.path_of(name);
        if let Err(error) = fs::remove_dir_all(&path)
            && error.kind() != ErrorKind::NotFound
        {
            self.count_dropped("Unwritable", 0, &io_error_at(&path)(error));
        }
        let usage = self.batches.remove(&name).unwrap_or_default();
        self.total.combine(usage, u64::saturating_sub);
        self.publish();
        usage
    }

    fn enforce_limits(&mut self) {
        loop {
            let has_many_files = self.total.files > MAX_FILES;
            let has_many_keys = self.total.keys > MAX_KEYS || self.total.key_bytes > MAX_KEY_BYTES;
            if !has_many_files && !has_many_keys {
                return;
            }
            let mut batches = self.batches.iter();
            let oldest = batches.find(|(_, usage)| (usage.keys > 0) == has_many_keys);
            let Some((&name, _)) = oldest else { return };
            let usage = self.remove(name);
            self.count_dropped("TooMany", usage.files + usage.keys, &"the trash is full");
        }
    }

    /// Removes the oldest batch if its time is over.
    pub fn expire_oldest(&mut self, now: Timestamp) -> bool {
        let is_expired = |name: &BatchName| {
            let age = Duration::try_from(now.duration_since(name.created_at));
            age.unwrap_or_default() >= self.retention
        };
        let oldest = self.batches.keys().next().copied().filter(is_expired);
        oldest.map(|name| self.remove(name)).is_some()
    }

    pub fn remove_oldest(&mut self) -> Option<Usage> {
        Some(self.remove(*self.batches.keys().next()?))
    }

    /// Removes whatever the folder still has. It stays itself, since it may be a mount point.
    pub fn remove_rest(&mut self) -> io::Result<()> {
        while self.remove_oldest().is_some() {}
        if !self.root.exists() {
            return Ok(());
        }
        fs::read_dir(&self.root)?.try_for_each(|entry| {
            let entry = entry?;
            if entry.file_type()?.is_dir() {
                fs::remove_dir_all(entry.path())
            } else {
                fs::remove_file(entry.path())
            }
        })
    }

    /// Removes the oldest batch for lack of room; returns its bytes.
    pub fn drop_oldest(&mut self) -> Option<u64> {
        let usage = self.remove_oldest()?;
        self.count_dropped(
            "NoRoom",
            usage.files + usage.keys,
            &"the disk is nearly full",
        );
        Some(usage.bytes())
    }

    pub fn disk_space(&self) -> Option<DiskSpace> {
        let disk = rustix::fs::statvfs(&self.root).ok()?;
        let blocks = disk.f_blocks.saturating_sub(disk.f_bfree) + disk.f_bavail;
        Some(DiskSpace {
            bytes: blocks.saturating_mul(disk.f_frsize),
            free_bytes: disk.f_bavail.saturating_mul(disk.f_frsize),
            lacks_inodes: disk.f_favail < disk.f_files / FREE_INODES_DIVISOR,
        })
    }

    /// What emptying the trash would free on the disk of `path`.
    pub fn bytes_on_disk_of(&self, path: &Path) -> u64 {
        match (fs::metadata(path), fs::metadata(&self.root)) {
            (Ok(other), Ok(own)) if other.dev() == own.dev() => self.total.bytes(),
            _ => 0,
        }
    }

    /// How much has to go.
    pub fn excess_bytes(&self, space: DiskSpace) -> u64 {
        let bytes = self.total.bytes();
        let above_share = bytes.saturating_sub(space.bytes / MAX_SHARE_DIVISOR);
        let blocks = self.total.files + 2 * self.batches.len() as u64;
        let lacking = space
            .reserve(bytes + blocks * BLOCK_BYTES)
            .saturating_sub(space.free_bytes);
        // A part at each check, until there are inodes enough.
        let for_inodes = u64::from(space.lacks_inodes) * (bytes / 4 + 1);
        above_share.max(lacking).max(for_inodes)
    }

    fn count_dropped(&mut self, reason: &'static str, count: u64, cause: &dyn std::fmt::Display) {
        if !self.dropped.contains_key(reason) {
            tracing::warn!(reason, %cause, trash = %self.root.display(), "the trash cannot keep all deleted items for their time (logged once)");
        }
        *self.dropped.entry(reason).or_default() += count;
        let counter = self.metrics.dropped.get_or_create(&Reason { reason });
        counter.inc_by(count);
    }

    fn publish(&self) {
        self.metrics.files.set(self.total.files.cast_signed());
        self.metrics.keys.set(self.total.keys.cast_signed());
        self.metrics.bytes.set(self.total.bytes().cast_signed());
    }
}

fn whole_seconds(time: Timestamp) -> Timestamp {
    Timestamp::from_second(time.as_second()).unwrap_or(time)
}
