//! When the folders are scanned: at once what inotify names, and everything at the start and every few minutes. A scan works in slices, so that a new
//! message does not wait for 200,000 recordings.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::time::{Duration, Instant, SystemTime};

use pbx_core::BootTime;
use pbx_support::clock::now;

use super::inotify::Event;
use super::item::FileItem;
use super::layout::Folder;
use super::mailbox::parse_name;
use super::store::FolderStore;
use crate::engine::Scan;
use crate::rules::{Origin, Replica};
use crate::voicemail::names::is_lock;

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
    /// The rest of a periodic scan.
    background: Tasks,
    /// Each with the origin at its first attempt.
    retries: Tasks,
    retry_at: BootTime,
    /// Whether files are open for writing, as far as events have told.
    pub is_open: BTreeMap<Task, bool>,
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

    /// A folder cannot be watched, so all are polled from now on. Returns whether that is new.
    pub fn on_unwatched(&mut self) -> bool {
        let is_new = !std::mem::replace(&mut self.is_unwatched, true);
        if is_new {
            self.full_scan_at = now().after(UNWATCHED_SCAN_INTERVAL);
        }
        is_new
    }

    pub(super) fn retry(&mut self, task: Task, origin: Origin) {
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
}
