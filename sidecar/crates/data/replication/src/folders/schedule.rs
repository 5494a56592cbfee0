//! When the folders are scanned: at once what inotify names, every few seconds the roots that it does not cover, and everything at the start and
//! every few minutes. A scan works in slices, so that a new message does not wait for 200,000 recordings.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsString;
use std::path::Path;
use std::time::{Duration, Instant, SystemTime};

use pbx_core::BootTime;
use pbx_support::clock::now;

use super::inotify::{Event, FileEvent, Inotify};
use super::item::FileItem;
use super::layout::{Folder, Leaf};
use super::on_standby::Novelty;
use super::store::FolderStore;
use crate::engine::Scan;
use crate::rules::{Entry, Index, Origin, Replica};
use crate::status::LastScan;
use crate::voicemail::names::is_lock;

/// Events are collected for this long: Asterisk moves a message in several steps.
const DEBOUNCE_DELAY: Duration = Duration::from_millis(100);
const SLICE: Duration = Duration::from_millis(50);
const FULL_SCAN_INTERVAL: Duration = Duration::from_mins(5);
/// The pause between two scans of the polled roots is `POLL_PAUSE_FACTOR` times what a scan takes, within these limits. The upper one is half of the time
/// for which a scan keeps a copy current.
const MIN_POLL_PAUSE: Duration = Duration::from_secs(1);
const MAX_POLL_PAUSE: Duration = Duration::from_secs(15);
const POLL_PAUSE_FACTOR: u32 = 50;
/// A mount, a renamed spool and a file system's own rollback raise no event.
const VOLUME_CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// What was open for writing, locked or unreadable is looked at again after this, if no event comes first.
const RETRY_INTERVAL: Duration = Duration::from_secs(2);
/// Beyond this, whole folders are scanned instead of their files, and further retries are left to the full scan.
pub const MAX_TASKS: usize = 5000;
/// How often the files of an overflowed folder are counted.
const COUNT_INTERVAL: Duration = Duration::from_secs(10);

/// Why changes of a root are not taken in at once. Each follows the root's name.
pub const NO_WATCHES: &str = "is polled, since it cannot be watched: raise fs.inotify.max_user_watches and fs.inotify.max_user_instances";
pub const ON_NETWORK: &str = "is polled, since it is on a network file system: check its server, keep fewer files there, or use a local disk";
const COPYING: &str = "is being copied to, perhaps from a snapshot: deletions and older contents wait for the end of that copy";

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Task {
    /// The messages of a mailbox. They are taken last, when its folders are watched.
    Mailbox(Folder),
    /// A folder and all below it.
    Folder(Folder),
    File(Folder, OsString),
}

impl Task {
    pub(super) fn folder(&self) -> &Folder {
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
    /// The urgent files that were named one by one, the latest last. They do not wait for the files of a large new folder.
    named: Vec<Task>,
    /// Folders whose files did not fit into `named`. Their scans wait for all urgent files: for as long as those come faster than they are flushed.
    overflowed: BTreeSet<Folder>,
    count_at: BootTime,
    /// The rest of a periodic scan.
    background: Tasks,
    /// Each with the origin at its first attempt.
    retries: Tasks,
    retry_at: BootTime,
    /// Whether files are open for writing, as far as events have told.
    pub is_open: BTreeMap<Task, bool>,
    pub events_since: Option<BootTime>,
    pub is_requested: bool,
    /// A planned move or a change of the role waits for the present scan, so it delays nothing.
    pub is_awaited: bool,
    /// What this node's role allows.
    pub present: Origin,
    full_scan_at: BootTime,
    volume_check_at: BootTime,
    /// The roots that inotify does not cover, and why.
    polled: BTreeMap<usize, &'static str>,
    poll_at: BootTime,
    /// The start of their present scan, and those in which it has found no cause yet.
    polling: Option<(BootTime, BTreeSet<usize>)>,
    /// The start and end of their last scan.
    last_poll: (BootTime, BootTime),
    was_active: bool,
}

impl Schedule {
    pub fn has_work(&self) -> bool {
        !self.urgent.is_empty() || !self.background.is_empty()
    }

    fn next_at(&self) -> BootTime {
        let events_at = self.events_since.map(|since| since.after(DEBOUNCE_DELAY));
        let retry_at = (!self.retries.is_empty()).then_some(self.retry_at);
        let poll_at = (!self.polled.is_empty()).then_some(self.poll_at);
        let optional = [events_at, retry_at, poll_at].into_iter().flatten();
        optional.fold(self.full_scan_at.min(self.volume_check_at), Ord::min)
    }

    pub fn push(&mut self, task: Task) {
        let task = match task {
            Task::File(folder, _) if self.named.len() >= MAX_TASKS => {
                self.overflowed.insert(folder.clone());
                Task::Folder(folder)
            }
            task => task,
        };
        if matches!(task, Task::File(..)) && !self.urgent.contains_key(&task) {
            self.named.push(task.clone());
        }
        self.urgent.entry(task).or_insert(Origin::Service);
    }

    pub fn scan_all_within(&mut self, time: Duration) {
        self.full_scan_at = self.full_scan_at.min(now().after(time));
    }

    fn pop_urgent(&mut self) -> Option<(Task, Origin)> {
        let named = std::iter::from_fn(|| self.named.pop())
            .find_map(|task| self.urgent.remove_entry(&task));
        named.or_else(|| self.urgent.pop_last())
    }

    /// The overflowed folders that still wait, if it is time to count their files.
    fn folders_to_count(&mut self, now: BootTime) -> BTreeSet<Folder> {
        if now < self.count_at {
            return BTreeSet::new();
        }
        self.count_at = now.after(COUNT_INTERVAL);
        self.overflowed
            .retain(|folder| self.urgent.contains_key(&Task::Folder(folder.clone())));
        self.overflowed.clone()
    }

    /// Changes of this folder may raise no event, so its root is polled.
    pub fn poll(&mut self, root: usize, folder: &Path, cause: &'static str) {
        if self.polled.is_empty() {
            (self.last_poll, self.poll_at) = ((now(), now()), now().after(MIN_POLL_PAUSE));
        }
        if self.polled.insert(root, cause).is_none() {
            tracing::warn!(folder = %folder.display(), cause, "changes of a folder are not seen at once");
        }
        if let Some((_, watched)) = &mut self.polling {
            watched.remove(&root);
        }
    }

    fn end_poll(&mut self) {
        if let Some((started_at, watched)) = self.polling.take() {
            self.polled.retain(|root, _| !watched.contains(root));
            self.last_poll = (started_at, now());
            let pause = now().since(started_at) * POLL_PAUSE_FACTOR;
            self.poll_at = now().after(pause.clamp(MIN_POLL_PAUSE, MAX_POLL_PAUSE));
        }
    }

    pub(super) fn retry(&mut self, task: Task, origin: Origin) {
        if self.retries.is_empty() {
            self.retry_at = now().after(RETRY_INTERVAL);
        }
        if self.retries.len() < MAX_TASKS {
            self.retries.entry(task).or_insert(origin);
        }
    }

    /// A file that was begun in service counts as this node's own whenever it is closed. What a reset could not read is still part of that reset.
    fn origin_for(&mut self, task: &Task, present: Origin) -> Origin {
        match self.retries.remove(task) {
            Some(first) if first != Origin::Damage => first,
            Some(_) => present.min(Origin::Unwatched),
            None => present,
        }
    }
}

impl FolderStore {
    pub(super) fn scan_some(&mut self, replica: &mut Replica<FileItem>) -> Scan {
        self.plan(replica);
        for folder in self.schedule.folders_to_count(now()) {
            if !self.is_shared(folder.root) || replica.index.is_active() {
                self.check_file_count(&folder);
            }
        }
        let (started_at, present) = (Instant::now(), replica.origin());
        self.schedule.present = present;
        while started_at.elapsed() < SLICE {
            let is_urgent = !self.schedule.urgent.is_empty();
            let next = self.schedule.pop_urgent();
            let Some((task, max_origin)) = next.or_else(|| self.schedule.background.pop_last())
            else {
                break;
            };
            let origin = self.schedule.origin_for(&task, present.min(max_origin));
            let subtasks = self.run_task(&mut replica.index, &task, origin);
            // Below a folder that could not be read at first, nothing is known of the time in between.
            let max_origin = if origin.is_reset() {
                origin
            } else if origin < present {
                origin.max(Origin::Unwatched)
            } else {
                max_origin
            };
            let subtasks = subtasks.into_iter().map(|task| (task, max_origin));
            if is_urgent {
                self.schedule.urgent.extend(subtasks);
            } else {
                self.schedule.background.extend(subtasks);
            }
        }
        if !self.schedule.urgent.is_empty() {
            return Scan::Running;
        }
        let Schedule {
            is_open, retries, ..
        } = &mut self.schedule;
        is_open.retain(|task, _| retries.contains_key(task));
        if retries.keys().all(|task| matches!(task, Task::File(..))) {
            self.removals.on_scanned();
        }
        self.schedule.is_awaited = false;
        if self.schedule.background.is_empty() {
            self.schedule.end_poll();
        }
        for root in 0..self.roots.len() {
            let state = &mut self.roots[root];
            state.past.on_scanned();
            // No other node has a copy of a shared root.
            if state.max_origin != Origin::Service
                && (state.is_shared || !state.past.prolongs_reset())
            {
                (state.max_origin, state.novelty) = (Origin::Service, Novelty::Known);
                self.renew_marker(&replica.index, root);
            }
            let volumes = self.roots[root].volumes.as_mut();
            if volumes.is_some_and(|it| !std::mem::take(&mut it.added).is_empty()) {
                self.renew_marker(&replica.index, root);
            }
        }
        Scan::Complete
    }

    pub(super) fn next_scan_at(&self) -> BootTime {
        let delays = self.roots.iter().filter_map(|root| root.past.next_at());
        delays.fold(self.schedule.next_at(), Ord::min)
    }

    /// Of the roots that are polled, or have delayed changes.
    pub(super) fn oldest_scan(&self) -> Option<LastScan> {
        let Schedule {
            polled, last_poll, ..
        } = &self.schedule;
        let polled = polled
            .iter()
            .map(|(root, cause)| (*last_poll, *root, *cause));
        let delayed = self.roots.iter().enumerate().filter_map(|(root, state)| {
            let since = state.past.delayed_since()?;
            Some(((since, since), root, COPYING))
        });
        let own = polled
            .chain(delayed)
            .filter(|(_, root, _)| !self.roots[*root].is_shared);
        own.min()
            .map(|((started_at, ended_at), root, cause)| LastScan {
                started_at,
                ended_at,
                cause: format!("{} {cause}", self.layout.roots[root].name.display()),
            })
    }

    /// Turns what is due into tasks.
    fn plan(&mut self, replica: &Replica<FileItem>) {
        let (now, index) = (now(), &replica.index);
        // A running scan may have delayed only one half of a move so far.
        let may_end_delays = self.schedule.urgent.is_empty() || self.schedule.is_awaited;
        let is_requested = std::mem::take(&mut self.schedule.is_requested);
        let is_promoted = !std::mem::replace(&mut self.schedule.was_active, index.is_active())
            && index.is_active();
        // The timers may end a tenth early.
        let is_due = |at: BootTime, interval: Duration| now.after(interval / 8) >= at;
        let may_be_shared =
            self.roots.iter().any(|root| root.is_shared) || !self.schedule.polled.is_empty();
        if is_promoted && may_be_shared {
            // The previous active's locks are there too. On any other volume a lock is that of this node's Asterisk, which serves already.
            self.stale_locks.on_death(SystemTime::now());
        }
        if is_requested || is_due(self.schedule.volume_check_at, VOLUME_CHECK_INTERVAL) {
            self.schedule.volume_check_at = now.after(VOLUME_CHECK_INTERVAL);
            (0..self.roots.len()).for_each(|root| self.check_volumes(index, root));
        }
        let has_events = self
            .schedule
            .events_since
            .is_some_and(|since| now >= since.after(DEBOUNCE_DELAY));
        if has_events || is_requested {
            self.schedule.events_since = None;
            self.read_events(index);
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
            if may_end_delays {
                let past = &mut self.roots[root].past;
                for task in past.take_due(root, self.schedule.is_awaited) {
                    self.schedule.urgent.entry(task).or_insert(Origin::Service);
                }
            }
            if is_requested && self.schedule.polled.contains_key(&root)
                || is_promoted && self.roots[root].is_shared
            {
                self.schedule.push(Task::Folder(Folder::root(root)));
            }
        }
        let schedule = &mut self.schedule;
        if !schedule.polled.is_empty()
            && schedule.polling.is_none()
            && is_due(schedule.poll_at, MIN_POLL_PAUSE)
        {
            self.inotify = self.inotify.take().or_else(|| Inotify::new().ok());
            schedule.polling = Some((now, schedule.polled.keys().copied().collect()));
            let tasks = schedule
                .polled
                .keys()
                .map(|root| Task::Folder(Folder::root(*root)));
            schedule
                .background
                .extend(tasks.map(|task| (task, Origin::Service)));
        }
        if is_due(schedule.full_scan_at, MIN_POLL_PAUSE) && schedule.background.is_empty() {
            schedule.full_scan_at = now.after(FULL_SCAN_INTERVAL);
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

    pub(super) fn read_events(&mut self, index: &Index<FileItem>) {
        let events = self.inotify.as_mut().map(Inotify::drain);
        for event in events.into_iter().flatten() {
            if self.layout.is_voicemail {
                self.removals.on_event(&event);
            }
            self.on_event(index, event);
        }
    }

    /// Whether events tell of all that has changed in a root since its last scan.
    pub(super) fn is_watched(&self, root: usize) -> bool {
        self.roots[root].max_origin == Origin::Service && !self.schedule.polled.contains_key(&root)
    }

    fn on_event(&mut self, index: &Index<FileItem>, event: Event) {
        if let Event::File(folder, name, what) = &event {
            if !self.layout.has_files_of(folder) {
                return;
            }
            self.on_file_event(index, (folder, name), *what == FileEvent::Closed);
        }
        match event {
            Event::Overflow => {
                (0..self.roots.len())
                    .for_each(|root| self.schedule.push(Task::Folder(Folder::root(root))));
            }
            Event::Folder(folder) | Event::FolderMoved(folder) => {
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
            Event::File(folder, name, what) => {
                let is_of_message = self.is_of_message(index, &folder, &name);
                let mailbox = self.mailbox_of(&folder);
                if let Some(mailbox) = mailbox.filter(|_| is_of_message || is_lock(&name)) {
                    self.schedule.push(Task::Mailbox(mailbox));
                    // It may have been an ordinary file so far.
                    let known = index.get(&self.layout.key(&folder, Leaf::File(&name)));
                    if known.and_then(Entry::stored).is_none() {
                        return;
                    }
                }
                let task = Task::File(folder, name);
                let is_open = (what != FileEvent::Attributes).then_some(what == FileEvent::Created);
                let known = &mut self.schedule.is_open;
                if known.len() < MAX_TASKS || known.contains_key(&task) {
                    known.extend(is_open.map(|is_open| (task.clone(), is_open)));
                }
                self.schedule.push(task);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn folder_that_fills_faster_than_it_is_scanned_is_counted_until_its_scan() {
        let (mut schedule, folder) = (Schedule::default(), Folder::root(0));
        let mut files = (0..).map(|name: u32| Task::File(folder.clone(), name.to_string().into()));
        let mut at = BootTime(0);
        for arrivals in [MAX_TASKS + 1, 2, 0] {
            for file in files.by_ref().take(arrivals) {
                schedule.push(file);
            }
            assert!(matches!(schedule.pop_urgent(), Some((Task::File(..), _))));
            assert_eq!(schedule.folders_to_count(at), [folder.clone()].into());
            assert!(schedule.folders_to_count(at).is_empty());
            at = at.after(COUNT_INTERVAL);
        }
        while schedule.pop_urgent().is_some() {}
        assert!(schedule.folders_to_count(at).is_empty());
    }
}
