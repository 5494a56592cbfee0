//! Tells new writes from what a snapshot may have brought: a missing item, a deleted one that is back, an older content.
//!
//! | the root | a new write | a possible past state |
//! |---|---|---|
//! | is being [reset](super::volumes) | counts | is repaired |
//! | is as the index knows it | counts | counts after a delay |
//!
//! rsync, cp and tar put a snapshot back file by file, and its marker may come first or last. So both the reset and the delay last while such a program is
//! at work. The signs of that only prolong them: the marker alone decides.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsStr;
use std::io::ErrorKind;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use pbx_core::BootTime;
use pbx_support::clock::now;
use pbx_support::fs::{self, Metadata};

use super::item::FileItem;
use super::layout::{Folder, Leaf, parse};
use super::mailbox::{HASH_BYTES, parse_name};
use super::schedule::{MAX_TASKS, Task};
use super::store::FolderStore;
use super::volumes::Cause;
use crate::rules::{Entry, Index, Key, Origin};

/// Time for a copy to show a sign. With it a deletion still reaches the peers within two seconds.
const DELAY: Duration = Duration::from_millis(500);
/// A copy has ended this long after its last sign: rsync shows none in folders without a difference.
const COPY_IDLE_TIME: Duration = Duration::from_secs(10);
/// A job that copies all the time must not stop deletions for ever.
const MAX_COPY_TIME: Duration = Duration::from_mins(30);
/// An item that the index lacks, and that was written this shortly before a reset, has not been deleted and forgotten since.
const RECENT: Duration = Duration::from_mins(1);

/// The state of one root.
#[derive(Debug, Default)]
pub struct Past {
    /// Tasks whose findings wait, each with the folder in which a content has changed. They go on together, as the two halves of a move must.
    delayed: BTreeMap<Task, Option<PathBuf>>,
    /// Since when they wait, and until when at least.
    delay: Option<(BootTime, BootTime)>,
    /// Tasks of the present scan that have waited.
    released: BTreeSet<Task>,
    copy_ends_at: BootTime,
    /// The file that rsync has last begun.
    partial: Option<PathBuf>,
    /// When the reset began, while it waits for the end of a copy.
    reset_at: Option<BootTime>,
    /// In a reset, only what was written from then on is new.
    new_since: Option<SystemTime>,
    /// The copy gives all files the present time, as `cp -r` does.
    has_new_times: bool,
}

impl Past {
    pub fn on_reset(&mut self, cause: Cause, origin: Origin) {
        let is_running = cause != Cause::Start;
        // Asterisk is already using what only the other disk has.
        let takes_all = is_running && origin == Origin::Exchange;
        self.new_since = (!takes_all).then(|| SystemTime::now() - RECENT);
        self.has_new_times = cause == Cause::OtherMarker { keeps_times: false };
        if matches!(cause, Cause::OtherMarker { .. }) {
            self.on_copy();
        } else if is_running && origin == Origin::Rollback {
            self.copy_ends_at = self.copy_ends_at.max(now().after(DELAY));
        }
        self.reset_at = (now() < self.copy_ends_at).then(now);
        // The reset's scan finds it all again.
        (self.delayed, self.delay) = (BTreeMap::new(), None);
    }

    fn on_copy(&mut self) {
        self.copy_ends_at = now().after(COPY_IDLE_TIME);
    }

    /// Whether something that has waited for a copy `since` then goes on waiting.
    fn awaits_copy(&self, since: BootTime) -> bool {
        let partial = self.partial.as_ref();
        let partial = partial.and_then(|path| fs::symlink_metadata(path).ok());
        (now() < self.copy_ends_at || partial.is_some_and(|file| is_just_changed(&file)))
            && now().since(since) < MAX_COPY_TIME
    }

    pub fn prolongs_reset(&self) -> bool {
        self.reset_at.is_some()
    }

    pub fn delayed_since(&self) -> Option<BootTime> {
        self.delay.map(|(since, _)| since)
    }

    pub fn next_at(&self) -> Option<BootTime> {
        let reset_ends_at = self.reset_at.map(|_| now().after(DELAY));
        self.delay.map(|(_, until)| until).or(reset_ends_at)
    }

    /// The tasks that have waited long enough; with `takes_all`, all that are delayed.
    pub fn take_due(&mut self, root: usize, takes_all: bool) -> Vec<Task> {
        let mut tasks = Vec::new();
        if self.reset_at.is_some_and(|since| !self.awaits_copy(since)) {
            // The reset ends with a scan of its own, for what raised no event.
            self.reset_at = None;
            tasks.push(Task::Folder(Folder::root(root)));
        }
        let Some((since, _)) = self
            .delay
            .take_if(|(_, until)| takes_all || now() >= *until)
        else {
            return tasks;
        };
        let folders = self.delayed.values().filter_map(Option::as_deref);
        if now() >= self.copy_ends_at
            && folders
                .collect::<BTreeSet<_>>()
                .into_iter()
                .any(is_backdated)
        {
            self.on_copy();
        }
        if takes_all || !self.awaits_copy(since) {
            tasks.extend(std::mem::take(&mut self.delayed).into_keys());
            self.released.extend(tasks.clone());
        } else {
            self.delay = Some((since, now().after(DELAY)));
        }
        tasks
    }

    pub fn on_scanned(&mut self) {
        self.released.clear();
    }

    /// Returns false if the task has waited already.
    fn delay(&mut self, task: &Task, changed: Option<&Path>) -> bool {
        let whole = Task::Folder(task.folder().clone());
        if self.released.contains(task) || self.released.contains(&whole) {
            return false;
        }
        let has_room = self.delayed.len() < MAX_TASKS;
        let entry = self
            .delayed
            .entry(if has_room { task.clone() } else { whole });
        let folder = entry.or_default();
        *folder = changed.map(Path::to_owned).or(folder.take());
        self.delay.get_or_insert((now(), now().after(DELAY)));
        true
    }
}

impl FolderStore {
    /// What a finding of `task` counts for, given the root's [`Self::checked_origin`]. `None`: the task is repeated after the delay.
    pub(super) fn origin_of(
        &mut self,
        index: &Index<FileItem>,
        task: &Task,
        (key, found): (&Key, Option<&FileItem>),
        origin: Origin,
    ) -> Option<Origin> {
        let (root, present) = (task.folder().root, self.schedule.present);
        let entry = index.get(key);
        let stored = entry.and_then(Entry::stored);
        let may_be_past = index.may_be_past(key, found) || is_second_copy(index, key, found);
        let both = found.zip(stored);
        let keeps_content = both.is_some_and(|(found, stored)| found.has_content_of(stored));
        let mut folder = self.layout.path(task.folder());
        folder.extend(found.or(stored).and_then(FileItem::message_folder));
        let mut added = self.roots[root].volumes.iter().flat_map(|it| &it.added);
        if stored.is_none() && added.any(|disk| folder.starts_with(disk)) {
            return Some(Origin::Unwatched);
        }
        let is_moved =
            !may_be_past && present == Origin::Service && self.is_moved_here(index, key, found);
        // A call must not wait for its note, nor ring on a successor after its cancellation.
        let is_urgent = stored.is_some() && self.layout.roots[root].has_call_files();
        let (has_own_files, state) = (self.has_own_files(root), &mut self.roots[root]);
        if !origin.is_reset() {
            let is_delayed = (may_be_past || is_moved)
                && origin.min(present) == Origin::Service
                && !(state.is_shared || self.schedule.is_awaited || is_urgent)
                && (found.is_some() || !is_in_the_way(&folder, task))
                && state
                    .past
                    .delay(task, (!keeps_content && !is_moved).then_some(&folder));
            return (!is_delayed).then_some(origin);
        }
        let past = &mut state.past;
        if past.prolongs_reset() && !keeps_content && is_backdated(&folder) {
            past.on_copy();
        }
        // A repaired message is appended to its folder, and a serving node renumbers nothing.
        let is_reordered = keeps_content
            && entry.is_some_and(|entry| !entry.is_pending())
            && found
                .and_then(FileItem::message_folder)
                .is_some_and(|folder| stored.and_then(FileItem::message_folder) == Some(folder));
        let is_new = !may_be_past && found.and_then(FileItem::modified) >= past.new_since;
        let is_known = entry.is_some_and(|entry| entry.item.has_version());
        Some(match (is_new, is_reordered) {
            (true, _) if has_own_files => Origin::Unwatched,
            (true, _) if is_known && past.has_new_times => Origin::Damage,
            (true, _) | (_, true) => present.min(Origin::Unwatched),
            (false, false) => origin,
        })
    }

    /// Looks for the signs of a copy in an event. `is_closed`: its writer has closed the file.
    pub(super) fn on_file_event(
        &mut self,
        index: &Index<FileItem>,
        (folder, name): (&Folder, &OsStr),
        is_closed: bool,
    ) {
        let (layout, past) = (&self.layout, &mut self.roots[folder.root].past);
        let path = || layout.path(&folder.join(name));
        // gzip keeps the time too, but writes a new name.
        let is_known = || {
            parse_name(name).is_some() || index.get(&layout.key(folder, Leaf::File(name))).is_some()
        };
        if is_partial_of_rsync(name) {
            past.partial = Some(path());
            past.on_copy();
        } else if is_closed && is_known() && is_backdated(&path()) {
            past.on_copy();
        }
    }
}

/// Whether a deleted file has become a folder, or its folder a file. The peers cannot store the new item before the deletion.
fn is_in_the_way(folder: &Path, task: &Task) -> bool {
    let Task::File(_, name) = task else {
        return false;
    };
    !fs::metadata(folder.join(name)).is_err_and(|error| error.kind() == ErrorKind::NotFound)
}

/// Whether this is a known message under a new key, as when a snapshot has it under its former number.
fn is_second_copy(index: &Index<FileItem>, key: &Key, found: Option<&FileItem>) -> bool {
    let Some((_, Leaf::Message(id))) = parse(key) else {
        return false;
    };
    let same_text = &key[..key.len() - id.len().saturating_sub(HASH_BYTES)];
    let mut known = index.with_prefix(same_text);
    known.any(|(other, _)| index.may_be_past(other, found))
}

/// `.NAME.` and six random characters (`get_tmpname` in rsync's receiver.c).
fn is_partial_of_rsync(name: &OsStr) -> bool {
    matches!(name.as_encoded_bytes(), [b'.', .., b'.', _, _, _, _, _, _])
}

pub(super) fn changed_at(metadata: &Metadata) -> SystemTime {
    SystemTime::UNIX_EPOCH
        + Duration::from_secs(metadata.ctime().unsigned_abs())
        + Duration::from_nanos(metadata.ctime_nsec().unsigned_abs())
}

fn is_just_changed(metadata: &Metadata) -> bool {
    let age = changed_at(metadata).elapsed();
    age.is_ok_and(|age| age < COPY_IDLE_TIME)
}

/// Whether a path, or the nearest folder above it that exists, has just been given an old time. A write or a deletion leaves mtime and ctime equal.
fn is_backdated(path: &Path) -> bool {
    let found = path.ancestors().find_map(|path| fs::metadata(path).ok());
    found.filter(is_just_changed).is_some_and(|found| {
        let modified = found.modified();
        modified.is_ok_and(|modified| modified < changed_at(&found) - 2 * DELAY)
    })
}
