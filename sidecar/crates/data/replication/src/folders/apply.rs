//! Makes the disk match the pending items. Contents are staged in `pbx-ha-new/` of their root, flushed, and renamed. What is deleted goes to the trash; what
//! lost a conflict goes to `pbx-ha-kept/TIME/` of its root. Nothing is replaced that differs from what the last scan found.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::fs::Permissions;
use std::io::{self, ErrorKind, Read as _};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use pbx_crds::error_chain::chain;
use pbx_support::clock::now;
use pbx_support::fs::{self, symlink};

use super::flush::Unflushed;
use super::item::{FileItem, Stamp};
use super::layout::{Folder, Leaf};
use super::scan::ScanError;
use super::schedule::Task;
use super::staging::remove_staged;
use super::store::FolderStore;
use super::transfer::Fetch;
use crate::disk::{
    self, DiskError, KEPT_DIR, STAGING_DIR, create_dirs, inherit_owner, io_error_at,
};
use crate::engine::Store as _;
use crate::rules::{Entry, Index, Key, Obstacle, Replica, Value as _};

/// Left free on the disk of voicemail, which Asterisk needs for more than that.
const VOICEMAIL_RESERVE: u64 = 100 << 20;
/// Of any other disk a twentieth stays free: below 3 % the disk sensor of `pbx-health` is critical, and replication must not cause that.
const RESERVE_DIVISOR: u64 = 20;
/// Less than it takes a copy to count as behind.
const MAX_CHANGED_TIME: Duration = Duration::from_secs(12);

/// A pending item, and its staged files if it needs new contents.
#[derive(Debug)]
pub struct Change {
    pub key: Key,
    pub entry: Entry<FileItem>,
    pub staged: Vec<PathBuf>,
}

/// Why an item was not written.
#[derive(Debug)]
pub enum ApplyError {
    /// The disk has something that the index does not know yet.
    Changed,
    Failed(String),
}

impl From<DiskError> for ApplyError {
    fn from(error: DiskError) -> Self {
        Self::Failed(chain(&error))
    }
}

impl From<ScanError> for ApplyError {
    fn from(error: ScanError) -> Self {
        match error {
            ScanError::Unsettled => Self::Changed,
            ScanError::Skipped(why) | ScanError::TooMany(why) => Self::Failed(why),
        }
    }
}

impl FolderStore {
    /// Prepares a root for staging so many bytes. The trash makes room if need be.
    pub(super) fn make_room(&self, root: usize, bytes: u64) -> Result<(), DiskError> {
        let root = &self.layout.roots[root].path;
        if let Some(parent) = root.parent().filter(|parent| !parent.exists()) {
            fs::create_dir_all(parent).map_err(io_error_at(parent))?;
        }
        create_dirs(root, Path::new(STAGING_DIR))?;
        while let Err(error) = self.check_room(root, bytes) {
            if !self.trash.make_room(&error) {
                return Err(error);
            }
        }
        Ok(())
    }

    pub(super) fn check_room(&self, root: &Path, bytes: u64) -> Result<(), DiskError> {
        let reserve = |size| {
            if self.layout.is_voicemail {
                VOICEMAIL_RESERVE
            } else {
                size / RESERVE_DIVISOR
            }
        };
        disk::check_free_space(root, bytes, reserve)
    }

    /// Puts staged contents in their places, or else removes them.
    pub fn install(&mut self, replica: &mut Replica<FileItem>, batch: Vec<Fetch>) {
        let mut changes = Vec::new();
        for fetch in &batch {
            match entry_to_install(replica, fetch) {
                Some(entry) => changes.push(Change {
                    key: fetch.key.clone(),
                    entry,
                    staged: fetch.staged.clone(),
                }),
                None => remove_staged(&fetch.staged),
            }
        }
        let index = &mut replica.index;
        self.fetches_as_active += u64::from(index.is_active() && !changes.is_empty());
        // A rename may reach the disk before the content does.
        match flush_staged(&changes) {
            Ok(()) => self.write(replica, changes),
            Err(error) => {
                for change in changes {
                    self.on_error(index, &change.key, ApplyError::Failed(chain(&error)));
                }
            }
        }
        for fetch in batch {
            if replica.index.get(&fetch.key).is_some_and(Entry::is_pending) {
                remove_staged(&fetch.staged);
            }
        }
    }

    pub(super) fn write(&mut self, replica: &mut Replica<FileItem>, mut changes: Vec<Change>) {
        // A folder that has become a file is emptied first.
        changes.sort_by_key(|change| change.entry.wanted().is_some());
        let mut mailboxes: BTreeMap<Folder, Vec<Change>> = BTreeMap::new();
        let is_writing = replica.is_writing();
        for change in changes {
            let key = change.key.clone();
            let place = self.layout.place(&key);
            if let Some((folder, leaf)) = place.as_ref().filter(|_| !change.staged.is_empty()) {
                self.on_arrival(folder, *leaf);
            }
            match place {
                Some((mailbox, Leaf::Message(_))) => {
                    mailboxes.entry(mailbox).or_default().push(change);
                }
                Some((folder, Leaf::File(name))) => {
                    let result = self.write_file(&folder, name, &change);
                    if result.is_ok() && change.entry.wanted().is_none() && !is_writing {
                        self.remove_empty(&folder);
                    }
                    self.on_result(&mut replica.index, &change, result);
                }
                None => {}
            }
        }
        for (mailbox, mut changes) in mailboxes {
            changes.sort_by_key(|change| Some(change.entry.wanted()?.message()?.rank));
            self.write_mailbox(&mut replica.index, &mailbox, &changes, is_writing);
        }
    }

    pub(super) fn on_result(
        &mut self,
        index: &mut Index<FileItem>,
        change: &Change,
        result: Result<(), ApplyError>,
    ) {
        match result {
            Ok(()) => index.on_written(
                &change.key,
                change.entry.wanted().cloned(),
                change.entry.to_keep(),
            ),
            Err(error) => self.on_error(index, &change.key, error),
        }
    }

    pub(super) fn on_error(&mut self, index: &mut Index<FileItem>, key: &Key, error: ApplyError) {
        if let Some((folder, leaf)) = self.layout.place(key) {
            self.schedule.push(task_for(folder, leaf));
        }
        let why = match error {
            ApplyError::Failed(why) => Some(why),
            ApplyError::Changed => self.why_still_changed(index, key),
        };
        if let Some(why) = why
            && self.failure.is_none()
        {
            tracing::error!(
                error = why,
                "cannot store replicated files (logged once): retrying"
            );
            self.failure = Some(why);
        }
        index.defer(key, Obstacle::Failed);
    }

    /// A scan usually takes a change in before the next attempt. If none does, the status must not blame the network.
    fn why_still_changed(&mut self, index: &Index<FileItem>, key: &Key) -> Option<String> {
        let is_pending = |key: &Key| index.get(key).is_some_and(Entry::is_pending);
        self.changed.take_if(|(key, _)| !is_pending(key));
        let (first, since) = self.changed.get_or_insert_with(|| (key.clone(), now()));
        (first == key && now().since(*since) >= MAX_CHANGED_TIME).then(|| {
            format!(
                "{} cannot be replaced, since it is being written on this node: stop the program that does so here",
                Self::describe(key)
            )
        })
    }

    fn write_file(
        &mut self,
        folder: &Folder,
        name: &OsStr,
        change: &Change,
    ) -> Result<(), ApplyError> {
        let (stored, wanted) = (change.entry.stored(), change.entry.wanted());
        let found = self
            .read_entry(folder, name)?
            .map(|found| found.unrounded(stored));
        // A package's file gives way to the owner's.
        if found.as_ref() != stored
            && !(stored.is_none() && self.packages.has(&self.layout.path(&folder.join(name))))
        {
            return Err(ApplyError::Changed);
        }
        let root = self.layout.roots[folder.root].path.clone();
        let path = self.layout.enter(folder, true)?.join(name);
        self.touch(folder.root, &path);
        let is_kept_as_is = stored
            .zip(wanted)
            .is_some_and(|(stored, wanted)| stored.has_content_of(wanted));
        let files = [PathBuf::from(name)];
        if stored.is_some() && !is_kept_as_is {
            self.clear_away(folder, &files, change)?;
        }
        let written = match (wanted, &change.staged[..]) {
            (Some(FileItem::File(stamp)), staged) => {
                let moved = staged.first().map_or(Ok(()), |staged| {
                    move_file(staged, &path).or_else(|error| {
                        // It succeeds only for an empty folder, which the active has replaced.
                        fs::remove_dir(&path).or(Err(error))?;
                        move_file(staged, &path)
                    })
                });
                moved.and_then(|()| finish_file(&root, &path, *stamp))
            }
            (Some(FileItem::Link(target)), _) if !is_kept_as_is => {
                let _ = fs::remove_dir(&path).or_else(|_| fs::remove_file(&path));
                symlink(OsStr::from_bytes(target), &path).and_then(|()| inherit_owner(&root, &path))
            }
            _ => Ok(()),
        };
        Ok(written.map_err(io_error_at(&path))?)
    }

    /// Moves the present files of an item, below `folder`, to where they are kept or to the trash. Files that are simply outdated stay, to be replaced.
    pub(super) fn clear_away(
        &mut self,
        folder: &Folder,
        files: &[PathBuf],
        change: &Change,
    ) -> Result<(), DiskError> {
        let (path, name) = (self.layout.path(folder), self.layout.name(folder));
        let mut pairs = files.iter().zip(&change.staged);
        // An image's own music has another time on each node.
        let is_same = files.len() == change.staged.len()
            && pairs.all(|(file, staged)| are_equal(&path.join(file), staged).unwrap_or_default());
        // A message without its audio, a truncated file, or one that an older takes the place of, is as good as deleted.
        let both = change.entry.wanted().zip(change.entry.stored());
        let is_lost = both.is_none_or(|(wanted, stored)| {
            wanted.is_shorter_than(stored) || stored.is_written_after(wanted) && !is_same
        });
        let item = &change.entry.item;
        let is_deleted_content = item.is_deleted
            && item.has_version()
            && change
                .entry
                .stored()
                .is_some_and(|stored| stored.has_content_of(&item.value));
        if !change.entry.to_keep().is_empty() && !is_same && !is_deleted_content {
            self.set_aside(folder, files)
        } else if is_lost && self.layout.roots[folder.root].has_call_files() {
            let mut paths = files.iter().map(|file| path.join(file));
            paths.try_for_each(|path| fs::remove_file(&path).map_err(io_error_at(&path)))
        } else if is_lost {
            let files: Vec<_> = files
                .iter()
                .map(|file| (path.join(file), name.join(file)))
                .collect();
            self.trash.discard_files(&files)
        } else {
            Ok(())
        }
    }

    fn set_aside(&mut self, folder: &Folder, files: &[PathBuf]) -> Result<(), DiskError> {
        let (root, time) = (
            self.layout.roots[folder.root].path.clone(),
            disk::kept_dir_timestamp(),
        );
        let names =
            std::iter::once(time.clone()).chain((2..).map(|number| format!("{time}-{number}")));
        let mut places = names.map(|name| Path::new(KEPT_DIR).join(name).join(&folder.relative));
        let is_free = |place: &PathBuf| {
            files
                .iter()
                .all(|file| fs::symlink_metadata(root.join(place).join(file)).is_err())
        };
        let place = places.find(is_free).unwrap_or_default();
        for file in files {
            let (from, to) = (self.layout.path(folder).join(file), place.join(file));
            create_dirs(&root, to.parent().unwrap_or(&to))?;
            move_file(&from, &root.join(&to)).map_err(io_error_at(&from))?;
            self.touch(folder.root, &root.join(&to));
        }
        if self.kept.0.is_none() {
            tracing::warn!(folder = %root.join(&place).display(), "this node had files that differ from the active's: they were set aside");
            self.kept.1 = Some(now());
        }
        Ok(())
    }

    /// Removes a folder and those above it while they are empty, since the active may have removed them. A promoted Asterisk may be about to use them.
    pub(super) fn remove_empty(&self, folder: &Folder) {
        let folders = std::iter::successors(Some(folder.clone()), Folder::parent);
        let mut folders = folders.filter(|folder| folder.depth() > 0 && !self.is_writing_now());
        let _ = folders.try_for_each(|folder| fs::remove_dir(self.layout.path(&folder)));
    }
}

/// The entry that a staged content fulfils. A standby also takes a file that has grown again meanwhile, or it might never get any of it. Where Asterisk
/// writes, that file could pass for a new version after a crash.
fn entry_to_install(replica: &Replica<FileItem>, fetch: &Fetch) -> Option<Entry<FileItem>> {
    let entry = replica
        .index
        .get(&fetch.key)
        .filter(|entry| entry.is_pending())?;
    let (wanted, stored) = (entry.wanted()?, entry.stored());
    if fetch.item.has_content_of(wanted) {
        return Some(entry.clone());
    }
    let is_between = fetch.item.is_shorter_than(wanted)
        && stored.is_none_or(|stored| stored.is_shorter_than(&fetch.item));
    (is_between && !wanted.is_message() && !replica.is_writing()).then(|| {
        let mut item = entry.item.clone();
        item.value = fetch.item.clone();
        Entry::new(item, stored.cloned(), entry.to_keep().to_vec())
    })
}

/// Whether an item that a peer describes is of the kind that its key names.
pub fn fits(leaf: Leaf<'_>, item: Option<&FileItem>) -> bool {
    match (leaf, item.map(FileItem::message)) {
        (_, None) | (Leaf::File(_), Some(None)) => true,
        (Leaf::Message(_), Some(Some(message))) => super::mailbox::is_valid(message),
        _ => false,
    }
}

pub fn task_for(folder: Folder, leaf: Leaf<'_>) -> Task {
    match leaf {
        Leaf::File(name) => Task::File(folder, name.to_owned()),
        Leaf::Message(_) => Task::Mailbox(folder),
    }
}

fn flush_staged(changes: &[Change]) -> Result<(), DiskError> {
    let mut by_folder: BTreeMap<PathBuf, Unflushed> = BTreeMap::new();
    for path in changes.iter().flat_map(|change| &change.staged) {
        let folder = path.parent().unwrap_or(path).to_owned();
        by_folder.entry(folder).or_default().add(path, path);
    }
    by_folder
        .iter_mut()
        .try_for_each(|(folder, unflushed)| unflushed.flush([folder]))
}

/// Gives a file its mode and owner, and checks that the file system keeps what identifies it.
pub fn finish_file(root: &Path, path: &Path, stamp: Stamp) -> io::Result<()> {
    let found = |path| fs::symlink_metadata(path).map(|found| Stamp::of(&found));
    let mut own = found(path)?;
    if own.mode != stamp.mode {
        fs::set_permissions(path, Permissions::from_mode(stamp.mode & 0o777))?;
        own = found(path)?;
    }
    inherit_owner(root, path)?;
    match own {
        found if found.has_content_of(stamp) && found.mode == stamp.mode => Ok(()),
        _ => Err(io::Error::other(
            "its file system does not keep times and permissions",
        )),
    }
}

/// Renames a file or link; to another disk it is copied, under a name that is not replicated.
pub fn move_file(from: &Path, to: &Path) -> io::Result<()> {
    match fs::rename(from, to) {
        Err(error) if error.kind() == ErrorKind::CrossesDevices => {}
        renamed => return renamed,
    }
    // A restore may copy into the same folder meanwhile.
    let thread = std::thread::current();
    let copy = to.with_file_name(format!("{STAGING_DIR}.{}", thread.name().unwrap_or("part")));
    let _ = fs::remove_file(&copy);
    if let Ok(target) = fs::read_link(from) {
        symlink(target, &copy)?;
    } else {
        fs::copy(from, &copy)?;
        let file = disk::open(&copy)?;
        file.set_modified(fs::metadata(from)?.modified()?)?;
        file.sync_all()?;
    }
    fs::rename(&copy, to)?;
    fs::remove_file(from)
}

fn are_equal(one: &Path, other: &Path) -> io::Result<bool> {
    let mut files = [disk::open(one)?, disk::open(other)?];
    loop {
        let mut chunks = [Vec::new(), Vec::new()];
        for (file, chunk) in files.iter_mut().zip(&mut chunks) {
            file.take(64 << 10).read_to_end(chunk)?;
        }
        if chunks[0] != chunks[1] || chunks[0].is_empty() {
            return Ok(chunks[0] == chunks[1]);
        }
    }
}
