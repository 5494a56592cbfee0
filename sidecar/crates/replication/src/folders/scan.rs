//! Compares the folders with the index: at once what inotify names, and everything at the start and every few minutes. It works in slices, so that a new
//! message does not wait for 200,000 recordings.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::{OsStr, OsString};
use std::fs::{self, Metadata};
use std::io::{self, ErrorKind};
use std::ops::Bound;
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;
use std::time::{Duration, Instant, SystemTime};

use pbx_core::BootTime;
use pbx_crds::copied_folders::{ALWAYS, CALL_RECORDS, VOICEMAIL};
use pbx_crds::error_chain::chain;
use pbx_guard::writers::has_writer;
use pbx_support::clock::now;

use super::inotify::Event;
use super::item::{FileItem, Stamp};
use super::layout::{Folder, Leaf, LinkKind, MAILBOX_DEPTH};
use super::mailbox::{Identified, Listing, parse_name};
use super::store::FolderStore;
use super::volumes::{self, Volumes};
use super::wav;
use crate::call_records::is_followed;
use crate::disk::{DiskError, STAGING_DIR, create_dirs, io_error_at, is_reserved, open};
use crate::engine::Scan;
use crate::rules::{Entry, Index, Key, Origin, Replica};
use crate::voicemail::names::{is_lock, is_temporary};

/// Limit on the items of one store.
pub const MAX_ITEMS: usize = 200_000;
/// Events are collected for this long: Asterisk moves a message in several steps.
const DEBOUNCE_DELAY: Duration = Duration::from_millis(100);
const SLICE: Duration = Duration::from_millis(50);
const FULL_SCAN_INTERVAL: Duration = Duration::from_mins(5);
/// The same where inotify does not cover every folder; but scans take at most 1/`CPU_SHARE_DIVISOR` of a processor.
const UNWATCHED_SCAN_INTERVAL: Duration = Duration::from_secs(1);
const CPU_SHARE_DIVISOR: u32 = 50;
/// A disk that is mounted over a root raises no event.
const VOLUME_CHECK_INTERVAL: Duration = Duration::from_secs(30);
/// What was open for writing, locked or unreadable is looked at again after this, if no event comes first.
const RETRY_INTERVAL: Duration = Duration::from_secs(2);
/// The kernel does not report the writers of another user's file. That counts as complete when it is closed, or after this long without a write.
const OPEN_IDLE_TIME: Duration = Duration::from_mins(1);
/// The same if no event has told that it is open, as in a new folder. Should it grow after all, it is copied again.
const UNKNOWN_IDLE_TIME: Duration = Duration::from_secs(1);
/// No Asterisk holds a lock for so long; it gives up after five seconds itself.
const STALE_LOCK_AGE: Duration = Duration::from_mins(1);
/// Beyond this, whole folders are scanned instead of their files, and further retries are left to the full scan.
const MAX_TASKS: usize = 5000;

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Task {
    /// The messages of a mailbox. They are taken last, when its folders are watched.
    Mailbox(Folder),
    /// A folder and all below it.
    Folder(Folder),
    File(Folder, OsString),
}

impl Task {
    fn folder(&self) -> &Folder {
        let (Self::Mailbox(folder) | Self::Folder(folder) | Self::File(folder, _)) = self;
        folder
    }
}

/// Tasks, each with the most that its findings can count for.
type Tasks = BTreeMap<Task, Origin>;

#[allow(clippy::struct_excessive_bools, reason = "each is a fact of its own")]
#[derive(Debug, Default)]
pub struct Schedule {
    /// What has changed, and what the first scan of a root has yet to read.
    urgent: Tasks,
    /// The rest of a periodic scan.
    background: Tasks,
    /// Each with the origin at its first attempt.
    retries: Tasks,
    retry_at: BootTime,
    /// Whether files are open for writing, as far as events have told.
    is_open: BTreeMap<Task, bool>,
    pub events_since: Option<BootTime>,
    pub is_requested: bool,
    full_scan_at: BootTime,
    /// The time that the present periodic scan has taken.
    full_scan_cost: Duration,
    volume_check_at: BootTime,
    is_unwatched: bool,
    was_active: bool,
}

impl Schedule {
    pub fn has_work(&self) -> bool {
        !self.urgent.is_empty() || !self.background.is_empty()
    }

    pub fn next_at(&self) -> BootTime {
        let events_at = self.events_since.map(|since| since.after(DEBOUNCE_DELAY));
        let retry_at = (!self.retries.is_empty()).then_some(self.retry_at);
        let optional = [events_at, retry_at].into_iter().flatten();
        optional.fold(self.full_scan_at.min(self.volume_check_at), Ord::min)
    }

    pub fn push(&mut self, task: Task) {
        let task = match task {
            Task::File(folder, _) if self.urgent.len() >= MAX_TASKS => Task::Folder(folder),
            task => task,
        };
        self.urgent.entry(task).or_insert(Origin::Service);
    }

    fn retry(&mut self, task: Task, origin: Origin) {
        if self.retries.is_empty() {
            self.retry_at = now().after(RETRY_INTERVAL);
        }
        if self.retries.len() < MAX_TASKS {
            self.retries.insert(task, origin);
        }
    }

    /// A file that was begun in service counts as this node's own whenever it is closed.
    fn origin_for(&mut self, task: &Task, present: Origin) -> Origin {
        match self.retries.remove(task) {
            Some(first) if first >= Origin::Unwatched => first,
            Some(_) => present.min(Origin::Unwatched),
            None => present,
        }
    }
}

impl FolderStore {
    pub(super) fn scan_some(&mut self, replica: &mut Replica<FileItem>) -> Scan {
        self.plan(replica);
        let (started_at, present) = (Instant::now(), replica.origin());
        while started_at.elapsed() < SLICE {
            let is_urgent = !self.schedule.urgent.is_empty();
            let next = self.schedule.urgent.pop_last();
            let Some((task, max_origin)) = next.or_else(|| self.schedule.background.pop_last())
            else {
                break;
            };
            let task_started_at = Instant::now();
            let origin = self.schedule.origin_for(&task, present.min(max_origin));
            let subtasks = self.run_task(&mut replica.index, &task, origin);
            // Below a folder that could not be read at first, nothing is known of the time in between.
            let max_origin = if origin < present {
                origin.max(Origin::Unwatched)
            } else {
                max_origin
            };
            let subtasks = subtasks.into_iter().map(|task| (task, max_origin));
            if is_urgent {
                self.schedule.urgent.extend(subtasks);
            } else {
                self.schedule.background.extend(subtasks);
                self.on_background_task(task_started_at.elapsed());
            }
        }
        if !self.schedule.urgent.is_empty() {
            return Scan::Running;
        }
        let Schedule {
            is_open, retries, ..
        } = &mut self.schedule;
        is_open.retain(|task, _| retries.contains_key(task));
        for root in 0..self.roots.len() {
            if std::mem::replace(&mut self.roots[root].max_origin, Origin::Service)
                != Origin::Service
            {
                self.renew_marker(&replica.index, root);
            }
        }
        Scan::Complete
    }

    fn on_background_task(&mut self, cost: Duration) {
        let schedule = &mut self.schedule;
        schedule.full_scan_cost += cost;
        if schedule.is_unwatched && schedule.background.is_empty() {
            let pause = UNWATCHED_SCAN_INTERVAL.max(schedule.full_scan_cost * CPU_SHARE_DIVISOR);
            schedule.full_scan_at = now().after(pause);
        }
    }

    /// Has the next flush write a root's marker, unless it is right or there is nothing to mark.
    fn renew_marker(&mut self, index: &Index<FileItem>, root: usize) {
        let path = self.layout.roots[root].path.clone();
        let expected = index.header.markers.get(&self.marker_key(root));
        if expected.is_some_and(|number| {
            volumes::max_origin(&path, self.seat, (index.header.id, *number)) != Origin::Unwatched
        }) {
            self.touch(root, &path);
        }
    }

    /// Turns what is due into tasks.
    fn plan(&mut self, replica: &Replica<FileItem>) {
        let (now, index) = (now(), &replica.index);
        let is_requested = std::mem::take(&mut self.schedule.is_requested);
        let is_promoted = !std::mem::replace(&mut self.schedule.was_active, index.is_active())
            && index.is_active();
        // The timers may end a tenth early.
        let is_due = |at: BootTime, interval: Duration| now.after(interval / 8) >= at;
        if is_promoted {
            // On a shared volume, the previous active's locks are here too.
            self.died_at = SystemTime::now();
        }
        if is_due(self.schedule.volume_check_at, VOLUME_CHECK_INTERVAL) {
            self.schedule.volume_check_at = now.after(VOLUME_CHECK_INTERVAL);
            (0..self.roots.len()).for_each(|root| self.check_volumes(index, root));
        }
        let has_events = self
            .schedule
            .events_since
            .is_some_and(|since| now >= since.after(DEBOUNCE_DELAY));
        if has_events || is_requested {
            self.schedule.events_since = None;
            let events = self.inotify.as_mut().map(super::inotify::Inotify::drain);
            events
                .into_iter()
                .flatten()
                .for_each(|event| self.on_event(event));
        }
        if is_requested || is_due(self.schedule.retry_at, RETRY_INTERVAL) {
            self.schedule.retry_at = now.after(RETRY_INTERVAL);
            let retries = self
                .schedule
                .retries
                .keys()
                .map(|task| (task.clone(), Origin::Service));
            self.schedule.urgent.extend(retries);
        }
        for root in 0..self.roots.len() {
            if is_requested && self.schedule.is_unwatched
                || is_promoted && self.roots[root].is_shared
            {
                self.schedule.push(Task::Folder(Folder::root(root)));
            }
        }
        if is_due(self.schedule.full_scan_at, UNWATCHED_SCAN_INTERVAL)
            && self.schedule.background.is_empty()
        {
            let interval = if self.schedule.is_unwatched {
                UNWATCHED_SCAN_INTERVAL
            } else {
                FULL_SCAN_INTERVAL
            };
            (self.schedule.full_scan_at, self.schedule.full_scan_cost) =
                (now.after(interval), Duration::ZERO);
            for root in 0..self.roots.len() {
                if self.roots[root].max_origin == Origin::Service {
                    self.renew_marker(index, root);
                    self.schedule
                        .background
                        .insert(Task::Folder(Folder::root(root)), Origin::Service);
                }
            }
        }
    }

    fn on_event(&mut self, event: Event) {
        match event {
            Event::Overflow => {
                (0..self.roots.len())
                    .for_each(|root| self.schedule.push(Task::Folder(Folder::root(root))));
            }
            Event::Folder(folder) => {
                if let Some(mailbox) = self.mailbox_of(&folder) {
                    self.schedule.push(Task::Mailbox(mailbox));
                }
                if !folder
                    .relative
                    .file_name()
                    .is_some_and(|name| self.is_ignored(name))
                {
                    self.schedule.push(Task::Folder(folder));
                }
            }
            Event::File(folder, name, is_open) => match self.mailbox_of(&folder) {
                Some(mailbox) if is_lock(&name) || parse_name(&name).is_some() => {
                    self.schedule.push(Task::Mailbox(mailbox));
                }
                _ => {
                    let task = Task::File(folder, name);
                    let known = &mut self.schedule.is_open;
                    if known.len() < MAX_TASKS || known.contains_key(&task) {
                        known.extend(is_open.map(|is_open| (task.clone(), is_open)));
                    }
                    self.schedule.push(task);
                }
            },
        }
    }

    /// The mailbox, if this is one of its folders of messages.
    fn mailbox_of(&self, folder: &Folder) -> Option<Folder> {
        let is_of_mailbox = self.layout.is_voicemail && folder.depth() == MAILBOX_DEPTH + 1;
        folder.parent().filter(|_| is_of_mailbox)
    }

    fn is_ignored(&self, name: &OsStr) -> bool {
        is_reserved(name) || self.layout.is_voicemail && is_temporary(name)
    }

    /// Begins anew with a root that has not been scanned, or is on another disk than it was.
    pub(super) fn check_volumes(&mut self, index: &Index<FileItem>, root: usize) {
        let (path, name) = (
            self.layout.roots[root].path.clone(),
            self.layout.roots[root].name.clone(),
        );
        let volumes = self.roots[root].volumes.as_mut();
        let is_first = volumes.is_none();
        if volumes.is_some_and(|volumes| {
            volumes.are_unchanged(&path) && (volumes.exists() || fs::create_dir(&path).is_err())
        }) {
            return;
        }
        // Inotify reports the first recording only if its folder is there.
        let is_optional = ALWAYS
            .iter()
            .chain([&VOICEMAIL])
            .any(|always| name == Path::new(always));
        match create_dirs(&path, Path::new(STAGING_DIR)) {
            Err(error) if !path.is_dir() && (!is_optional || path.is_symlink()) => {
                self.skip(
                    &path,
                    format!("{}; or correct asterisk.copiedFolders", chain(&error)),
                );
            }
            _ => drop(self.skipped.remove(&path)),
        }
        let expected = index.header.markers.get(&self.marker_key(root));
        let found = expected
            .map(|number| volumes::max_origin(&path, self.seat, (index.header.id, *number)));
        let prefix = self.marker_key(root);
        let had_items = index
            .with_prefix(&prefix)
            .any(|(_, entry)| entry.stored().is_some());
        if found == Some(Origin::Rollback)
            || had_items && (!is_first || found == Some(Origin::Damage))
        {
            let what = format!(
                "{} was emptied, unmounted, replaced or rolled back: it gets its files back from the other nodes",
                name.display()
            );
            self.reset.set(now(), what);
        }
        let state = &mut self.roots[root];
        state.volumes = Some(Volumes::new(&path));
        // Without a marker nothing was ever stored here, so all that is here is new.
        state.max_origin = found.unwrap_or(Origin::Unwatched);
        state.keeps_old_marker = found == Some(Origin::Rollback);
        self.schedule.push(Task::Folder(Folder::root(root)));
    }

    /// `origin`, or less if the root's disks are not what they were. Call it after reading the disk, and before believing that something is gone.
    fn checked_origin(&mut self, index: &Index<FileItem>, root: usize, origin: Origin) -> Origin {
        self.check_volumes(index, root);
        // Each node writes segments of its own there, in any role.
        let has_own_files = self.layout.roots[root].name == Path::new(CALL_RECORDS);
        match &self.roots[root] {
            state if has_own_files && state.max_origin > Origin::Rollback => {
                origin.min(state.max_origin).max(Origin::Unwatched)
            }
            // What another node has deleted there is deleted.
            state if state.is_shared && state.max_origin == Origin::Service => Origin::Service,
            state => origin.min(state.max_origin),
        }
    }

    fn run_task(&mut self, index: &mut Index<FileItem>, task: &Task, origin: Origin) -> Vec<Task> {
        if self.roots[task.folder().root].is_shared && !index.is_active() {
            return Vec::new();
        }
        let path = match task {
            Task::File(folder, name) => self.layout.path(&folder.join(name)),
            Task::Folder(folder) => self.layout.path(folder),
            Task::Mailbox(folder) => self.layout.path(folder).join("*"),
        };
        let was_skipped = self.skipped.contains_key(&path);
        if self.roots[task.folder().root]
            .volumes
            .as_ref()
            .is_some_and(Volumes::exists)
        {
            self.skipped.remove(&path);
        }
        let result = match task {
            Task::File(folder, name) => self.scan_entry(index, folder, name, origin),
            Task::Folder(folder) => self.scan_folder(index, folder, origin),
            Task::Mailbox(folder) => self
                .scan_mailbox(index, folder, origin)
                .map(|()| Vec::new()),
        };
        result.unwrap_or_else(|error| {
            match error {
                ScanError::Unsettled => {}
                ScanError::Skipped(why) => {
                    if !was_skipped && self.skipped.is_empty() {
                        tracing::warn!(why, "something is not replicated");
                    }
                    self.skip(&path, why);
                }
                ScanError::TooMany(why) => {
                    if !was_skipped && self.skipped.is_empty() {
                        tracing::error!(why, "too many files");
                    }
                    self.skip(&path, why);
                    // Too costly to repeat before the next full scan.
                    return Vec::new();
                }
            }
            self.schedule.retry(task.clone(), origin);
            Vec::new()
        })
    }

    /// Returns the tasks for its subfolders, and for the entries that differ from the index.
    fn scan_folder(
        &mut self,
        index: &mut Index<FileItem>,
        folder: &Folder,
        origin: Origin,
    ) -> Result<Vec<Task>, ScanError> {
        let path = self.layout.path(folder);
        let mut entries = BTreeMap::new();
        match self
            .layout
            .enter(folder, false)
            .and_then(|path| self.read_folder(folder, &path))
        {
            Ok(found) => {
                for entry in found {
                    let entry = entry.map_err(io_error_at(&path))?;
                    if entries.len() == MAX_ITEMS {
                        let why = format!(
                            "{} has more than {MAX_ITEMS} files: move old ones elsewhere",
                            path.display()
                        );
                        return Err(ScanError::TooMany(why));
                    }
                    entries.insert(
                        entry.file_name(),
                        entry.file_type().is_ok_and(|kind| kind.is_dir()),
                    );
                }
            }
            Err(error) if is_gone(&error) => self.check_link(folder)?,
            Err(error) => return Err(error.into()),
        }
        entries.retain(|name, _| !self.is_ignored(name));
        let prefix = self.layout.prefix(folder);
        let known_folders = subfolders(index, &prefix).into_iter();
        let mut tasks: Vec<Task> = known_folders
            .map(|name| Task::Folder(folder.join(name)))
            .collect();
        let files = self.layout.key(folder, Leaf::File(OsStr::new("")));
        let stored = index
            .with_prefix(&files)
            .filter(|(_, entry)| entry.stored().is_some());
        let names = stored.map(|(key, _)| OsStr::from_bytes(&key[files.len()..]));
        let gone = names.filter(|name| {
            !name.as_bytes().starts_with(b"/") && entries.get(*name) != Some(&false)
        });
        tasks.extend(gone.map(|name| Task::File(folder.clone(), name.to_owned())));
        let has_messages = self.mailbox_of(folder).is_some();
        for (name, is_folder) in entries {
            if is_folder {
                tasks.push(Task::Folder(folder.join(name)));
            } else if !(has_messages && parse_name(&name).is_some()) {
                let key = [&files, name.as_bytes()].concat();
                let found = fs::symlink_metadata(path.join(&name))
                    .ok()
                    .filter(Metadata::is_file);
                let found = found.map(|found| FileItem::File(Stamp::of(&found)));
                if found.is_none() || found.as_ref() != index.get(&key).and_then(Entry::stored) {
                    tasks.push(Task::File(folder.clone(), name));
                }
            }
        }
        if self.layout.is_voicemail && folder.depth() == MAILBOX_DEPTH {
            tasks.push(Task::Mailbox(folder.clone()));
        }
        self.checked_origin(index, folder.root, origin);
        Ok(tasks)
    }

    fn read_folder(&mut self, folder: &Folder, path: &Path) -> Result<fs::ReadDir, DiskError> {
        let is_watched = self
            .inotify
            .as_mut()
            .is_some_and(|inotify| inotify.add(path, folder));
        if !is_watched && !std::mem::replace(&mut self.schedule.is_unwatched, true) {
            tracing::warn!(folder = %path.display(), "cannot watch a folder, so all are polled: raise fs.inotify.max_user_watches");
            self.schedule.full_scan_at = now().after(UNWATCHED_SCAN_INTERVAL);
        }
        if let Some(volumes) = self.roots[folder.root]
            .volumes
            .as_mut()
            .filter(|_| folder.depth() > 0)
        {
            volumes.on_folder(path, path.is_symlink());
        }
        fs::read_dir(path).map_err(io_error_at(path))
    }

    /// Fails if `folder` is, or lies in, a mailbox on a disk that is away.
    fn check_link(&self, folder: &Folder) -> Result<(), ScanError> {
        for part in std::iter::successors(Some(folder.clone()), Folder::parent) {
            let path = self.layout.path(&part);
            let target = fs::read_link(&path).ok().filter(|_| part.depth() > 0);
            if let Some(target) = target.filter(|target| {
                self.layout.link_kind(&part, target) == LinkKind::UnreachableFolder
            }) {
                return Err(ScanError::Skipped(format!(
                    "{} is not replicated, since the sidecar finds no folder {}: mount that disk for it too, or remove the link",
                    path.display(),
                    target.display()
                )));
            }
        }
        Ok(())
    }

    /// Compares one entry of a folder with the index.
    fn scan_entry(
        &mut self,
        index: &mut Index<FileItem>,
        folder: &Folder,
        name: &OsStr,
        origin: Origin,
    ) -> Result<Vec<Task>, ScanError> {
        let (key, entry) = (self.layout.key(folder, Leaf::File(name)), folder.join(name));
        if self.is_ignored(name) || is_followed(&self.layout.name(&entry)) {
            return Ok(Vec::new());
        }
        let found = self.read_entry(folder, name)?;
        let origin = self.checked_origin(index, folder.root, origin);
        let path = self.layout.path(&entry);
        if let Some(FileItem::Link(_)) = found {
            self.report_linked_folder(&path);
        }
        let known = index.get(&key);
        let known = [known.and_then(Entry::stored), known.and_then(Entry::wanted)];
        let mut found = found.map(|found| found.unrounded(known.into_iter().flatten()));
        // It may be, or have been, a mailbox that is a link.
        let may_be_folder = self.layout.is_voicemail && entry.depth() <= MAILBOX_DEPTH;
        let tasks = Vec::from_iter(may_be_folder.then_some(Task::Folder(entry)));
        if found.as_ref() == known[0] {
            return Ok(tasks);
        }
        if found.is_some() {
            check_limit(index, &key, &self.layout.path(folder))?;
        }
        if let Some(FileItem::File(stamp)) = &mut found {
            let file = open(&path).map_err(io_error_at(&path))?;
            let task = Task::File(folder.clone(), name.to_owned());
            let idle_time = match self.schedule.is_open.get(&task) {
                Some(true) => OPEN_IDLE_TIME,
                Some(false) => Duration::ZERO,
                None => UNKNOWN_IDLE_TIME,
            };
            if has_writer(&file).unwrap_or_else(|| is_written_within(*stamp, idle_time)) {
                return Err(ScanError::Unsettled);
            }
            if origin >= Origin::Unwatched && wav::repair(&file, &path).unwrap_or_default() {
                tracing::warn!(file = %path.display(), "repaired the header of a recording that was cut off");
                *stamp = Stamp::of(&file.metadata().map_err(io_error_at(&path))?);
            }
        }
        self.touch(folder.root, &path);
        index.observe(&key, found, origin);
        Ok(tasks)
    }

    /// Whoever moves a subfolder to another disk and links it back is left with one copy.
    fn report_linked_folder(&mut self, link: &Path) {
        let Some(target) = fs::canonicalize(link).ok().filter(|target| target.is_dir()) else {
            return;
        };
        let mut roots = self
            .layout
            .roots
            .iter()
            .filter_map(|root| fs::canonicalize(&root.path).ok());
        if !self.layout.is_voicemail && !roots.any(|root| target.starts_with(root)) {
            let (name, target) = (link.display(), target.display());
            self.skip(link, format!("{name} is copied as a link, but not the files of {target}: add that folder to asterisk.copiedFolders, or mount it in the link's place"));
        }
    }

    /// What an entry of a folder is; `None` if it is missing or a folder.
    pub(super) fn read_entry(
        &self,
        folder: &Folder,
        name: &OsStr,
    ) -> Result<Option<FileItem>, ScanError> {
        let entry = folder.join(name);
        let path = self.layout.path(&entry);
        let read = |_| fs::symlink_metadata(&path).map_err(io_error_at(&path));
        let metadata = match self.layout.enter(folder, false).and_then(read) {
            Err(error) if is_gone(&error) => return self.check_link(folder).map(|()| None),
            metadata => metadata?,
        };
        if metadata.is_file() {
            return Ok(Some(FileItem::File(Stamp::of(&metadata))));
        }
        if metadata.is_symlink() {
            let target = fs::read_link(&path).map_err(io_error_at(&path))?;
            let is_plain = self.layout.link_kind(&entry, &target) == LinkKind::Plain;
            return Ok(is_plain.then(|| FileItem::Link(target.as_os_str().as_bytes().into())));
        }
        if metadata.is_dir() {
            return Ok(None);
        }
        let why = format!(
            "{} is a socket, pipe or device, which is not replicated: move it out of the folder",
            path.display()
        );
        Err(ScanError::Skipped(why))
    }

    fn scan_mailbox(
        &mut self,
        index: &mut Index<FileItem>,
        mailbox: &Folder,
        origin: Origin,
    ) -> Result<(), ScanError> {
        let path = self.layout.path(mailbox);
        let read = || match self.layout.enter(mailbox, false) {
            Err(error) if is_gone(&error) => self.check_link(mailbox).map(|()| Listing::default()),
            path => Ok(Listing::read(&path?)?),
        };
        let listing = read()?;
        let stale_before = self.died_at.max(SystemTime::now() - STALE_LOCK_AGE);
        listing
            .locks
            .iter()
            .for_each(|lock| remove_stale_lock(lock, stale_before));
        let (identified, prefix) = (
            listing.identify(&self.layout, mailbox, index),
            self.layout.key(mailbox, Leaf::Message(b"")),
        );
        let present: BTreeSet<&Key> = identified.iter().map(|one| &one.key).collect();
        let stored = index
            .with_prefix(&prefix)
            .filter(|(key, entry)| entry.stored().is_some() && !present.contains(key));
        let gone: Vec<(Key, Option<FileItem>)> =
            stored.map(|(key, _)| (key.clone(), None)).collect();
        // A draining Asterisk's order is of no account: it would be argued with the active's for ever.
        let keeps_order = index.is_active() || origin < Origin::Service;
        let found = ranked(&identified, index, keeps_order);
        let is_changed = |(one, item): &(&Identified, FileItem)| {
            index.get(&one.key).and_then(Entry::stored) != Some(item)
        };
        let changed: Vec<_> = identified.iter().zip(found).filter(is_changed).collect();
        if !listing.locks.is_empty() {
            return Err(ScanError::Unsettled);
        }
        if changed.is_empty() && gone.is_empty() {
            return Ok(());
        }
        // Asterisk renames the files of a message one after the other.
        if read()? != listing {
            return Err(ScanError::Unsettled);
        }
        let origin = self.checked_origin(index, mailbox.root, origin);
        let mut result = Ok(());
        for (one, item) in changed {
            let paths: Vec<_> = one
                .found
                .paths()
                .iter()
                .map(|file| path.join(file))
                .collect();
            match check_limit(index, &one.key, &path)
                .and_then(|()| paths.iter().try_for_each(|path| check_closed(path)))
            {
                Ok(()) => {
                    for path in &paths {
                        self.touch(mailbox.root, path);
                    }
                    index.observe(&one.key, Some(item), origin);
                }
                Err(error) => result = Err(error),
            }
        }
        for (key, found) in gone {
            let stored = index
                .get(&key)
                .and_then(Entry::stored)
                .and_then(FileItem::message);
            let folder = stored.map(|message| path.join(OsStr::from_bytes(&message.folder)));
            self.touch(mailbox.root, &folder.unwrap_or_default());
            index.observe(&key, found, origin);
        }
        result
    }
}

/// The messages as items. A new one gets the next rank of its folder; with `keeps_order`, so does one whose known rank does not fit its number.
fn ranked(identified: &[Identified], index: &Index<FileItem>, keeps_order: bool) -> Vec<FileItem> {
    let mut items = Vec::with_capacity(identified.len());
    for folder in
        identified.chunk_by(|one, next| one.found.message.folder == next.found.message.folder)
    {
        let mut last: Option<(u32, &Key)> = None;
        for one in folder {
            // On a standby two messages have one rank until both changes have arrived.
            let follows = |rank: &u32| {
                last.is_none_or(|last| {
                    *rank > last.0 || !index.is_active() && (*rank, &one.key) > last
                })
            };
            let rank = one.rank.filter(|rank| !keeps_order || follows(rank));
            let rank = rank.unwrap_or_else(|| last.map_or(0, |(last, _)| last.saturating_add(1)));
            last = last.max(Some((rank, &one.key)));
            let mut found = one.found.clone();
            found.message.rank = rank;
            let known = index.get(&one.key);
            let known = [known.and_then(Entry::stored), known.and_then(Entry::wanted)];
            items.push(found.item().unrounded(known.into_iter().flatten()));
        }
    }
    items
}

/// Why a task was not finished.
#[derive(Debug)]
pub enum ScanError {
    /// Somebody is writing there.
    Unsettled,
    Skipped(String),
    TooMany(String),
}

impl From<DiskError> for ScanError {
    fn from(error: DiskError) -> Self {
        if is_gone(&error) {
            Self::Unsettled
        } else {
            Self::Skipped(chain(&error))
        }
    }
}

fn is_gone(error: &DiskError) -> bool {
    let is_gone =
        |error: &io::Error| matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory);
    matches!(error, DiskError::Io { source, .. } if is_gone(source))
}

fn check_limit(index: &Index<FileItem>, key: &Key, folder: &Path) -> Result<(), ScanError> {
    if index.counts().live < MAX_ITEMS || index.get(key).and_then(Entry::wanted).is_some() {
        return Ok(());
    }
    Err(ScanError::TooMany(format!(
        "new files in {} are not replicated, since there are {MAX_ITEMS} already: move old ones elsewhere",
        folder.display()
    )))
}

/// Fails if a file of a message is unreadable or still being written.
fn check_closed(path: &Path) -> Result<(), ScanError> {
    match has_writer(&open(path).map_err(io_error_at(path))?) {
        Some(true) => Err(ScanError::Unsettled),
        _ => Ok(()),
    }
}

/// A modification time in the future comes from another clock.
fn is_written_within(stamp: Stamp, time: Duration) -> bool {
    let modified = SystemTime::UNIX_EPOCH + Duration::from_nanos(stamp.modified_ns);
    modified.elapsed().is_ok_and(|age| age < time)
}

/// A lock left by a killed Asterisk would block the folder for every later Asterisk.
fn remove_stale_lock(lock: &Path, stale_before: SystemTime) {
    let locked_at = fs::symlink_metadata(lock).and_then(|metadata| metadata.modified());
    if locked_at.is_ok_and(|locked_at| locked_at < stale_before) && fs::remove_file(lock).is_ok() {
        tracing::info!(lock = %lock.display(), "removed a stale mailbox lock");
    }
}

/// The names of the subfolders in which the index has entries.
fn subfolders(index: &Index<FileItem>, prefix: &[u8]) -> Vec<OsString> {
    let (mut names, mut from) = (Vec::new(), prefix.to_vec());
    while let Some((key, _)) = index.range(Bound::Included(&from)).next()
        && let Some(rest) = key.strip_prefix(prefix)
    {
        let name = rest.split(|byte| *byte == 0).next().unwrap_or_default();
        // `0` follows `/` in ASCII.
        let next = if rest.starts_with(b"/") {
            b"0".to_vec()
        } else {
            names.push(OsStr::from_bytes(name).to_owned());
            [name, &[1]].concat()
        };
        from = [prefix, &next].concat();
    }
    names
}
