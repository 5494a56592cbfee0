//! Takes each pending item from the backlog to its end: it waits, is written at once, or is fetched from one peer after the other.

use std::collections::{BTreeMap, BTreeSet};

use super::apply::{Change, fits, task_for};
use super::item::FileItem;
use super::queue::{Priority, Queue};
use super::staging::remove_staged;
use super::store::FolderStore;
use super::transfer::{Fetch, Locator, Outcome};
use crate::rules::{Entry, Index, Key, Obstacle, Replica};

/// What one step of the engine sorts, begins, and puts in place. The items of a step share their flushes.
const SORTED_ITEMS: usize = 16_384;
const STEP_ITEMS: usize = 1024;
/// A smaller file is fetched sooner than it is compared with one that stays.
pub const MIN_COPIED_BYTES: u64 = 16 << 10;

/// An item that the fetcher has.
#[derive(Debug)]
struct Started {
    priority: Priority,
    entry: Entry<FileItem>,
    /// The item whose files are its basis, if not its own.
    predecessor: Option<Key>,
    /// The peers to ask; the last is being asked.
    seats: Vec<usize>,
    /// Of the backlog, when it began.
    source_changes: u64,
    is_interrupted: bool,
}

#[derive(Debug, Default)]
pub struct Pending {
    /// An item that has changed is also here with its former priority.
    waiting: Queue,
    started: BTreeMap<Key, Started>,
    started_order: Queue,
    /// The fetcher's answers.
    pub results: Vec<Fetch>,
    staged: Vec<Fetch>,
    /// Items whose source has written to them since their version.
    changed_at_source: BTreeSet<Key>,
}

impl Pending {
    pub fn can_begin(&self) -> bool {
        self.waiting.first_beside(&self.started_order).is_some()
    }

    /// An item that this node lacks although its source has a file there.
    pub fn changed_at_source(&self) -> Option<&Key> {
        self.changed_at_source.first()
    }

    fn end(&mut self, index: &mut Index<FileItem>, key: &Key) -> Option<Started> {
        let started = self.started.remove(key)?;
        self.started_order.remove(started.priority, key);
        // Its turn was skipped while it was under way.
        if index
            .get(key)
            .is_some_and(|entry| entry.is_pending() && *entry != started.entry)
        {
            index.backlog.push(key.clone());
        }
        Some(started)
    }
}

impl FolderStore {
    pub(super) fn apply_some(&mut self, replica: &mut Replica<FileItem>) {
        self.fetcher.retain_sources(&replica.sources());
        self.staging.on_step();
        self.take_results(replica);
        self.begin_some(replica);
        let (index, pending) = (&replica.index, &mut self.pending);
        pending
            .changed_at_source
            .retain(|key| index.get(key).is_some_and(Entry::is_pending));
        if pending.started.is_empty() && !pending.can_begin() && !index.backlog.has_queued() {
            self.remove_unused_partials(index);
        }
        if index.is_applied() {
            (self.failure, self.changed) = (None, None);
        }
    }

    fn begin_some(&mut self, replica: &mut Replica<FileItem>) {
        for _ in 0..SORTED_ITEMS {
            let Some(key) = replica.index.backlog.pop() else {
                break;
            };
            if let Some(entry) = replica.index.get(&key) {
                self.pending.waiting.insert(Priority::of(entry), key);
            }
        }
        let (mut locator, mut changes) = (Locator::new(self.layout.clone()), Vec::new());
        for _ in 0..STEP_ITEMS {
            let pending = &mut self.pending;
            let Some((priority, key)) = pending.waiting.first_beside(&pending.started_order) else {
                break;
            };
            pending.waiting.remove(priority, &key);
            pending.waiting.charge(priority, 1);
            if let Some(entry) = replica.index.get(&key).cloned()
                && entry.is_pending()
                && Priority::of(&entry) == priority
                && !pending.started.contains_key(&key)
            {
                changes.extend(self.begin(replica, &mut locator, key, entry));
            }
        }
        self.write(replica, changes);
    }

    /// Returns the item if it can be written at once.
    fn begin(
        &mut self,
        replica: &mut Replica<FileItem>,
        locator: &mut Locator,
        key: Key,
        entry: Entry<FileItem>,
    ) -> Option<Change> {
        let Some((folder, leaf)) = self
            .layout
            .place(&key)
            .filter(|(_, leaf)| fits(*leaf, entry.wanted()))
        else {
            replica.index.defer(&key, Obstacle::NotReplicated);
            return None;
        };
        if self.roots[folder.root].is_shared {
            replica
                .index
                .on_written(&key, entry.wanted().cloned(), entry.to_keep());
            self.schedule.push(task_for(folder, leaf));
            return None;
        }
        if let Some(obstacle) = super::moves::obstacle(replica, &key) {
            replica.index.defer(&key, obstacle);
            return None;
        }
        let lacks = |wanted: &&FileItem| {
            !wanted.stamps().is_empty()
                && !entry
                    .stored()
                    .is_some_and(|stored| stored.has_content_of(wanted))
        };
        let Some(item) = entry.wanted().filter(lacks).cloned() else {
            return Some(Change {
                key,
                entry,
                staged: Vec::new(),
            });
        };
        let seats = replica.sources();
        if seats.is_empty() {
            self.on_unavailable(replica, &key);
            return None;
        }
        let index = &mut replica.index;
        // Files that are changed at one moment have one time, and each is still most like its own former content.
        let is_useful = |old: &Entry<FileItem>| {
            old.is_pending() || entry.stored().is_none() && item.bytes() >= MIN_COPIED_BYTES
        };
        let predecessor = index.predecessor(&key).filter(|(_, old)| is_useful(old));
        let is_move = predecessor.is_some_and(|(old, _)| self.movable(index, old, &item).is_some());
        let (basis_key, basis) = predecessor.unwrap_or((&key, &entry));
        let fetch = Fetch {
            basis: basis
                .stored()
                .and_then(|stored| locator.paths(basis_key, stored))
                .unwrap_or_default(),
            staged: Vec::new(),
            outcome: Outcome::Unavailable,
            key: key.clone(),
            item,
        };
        let started = Started {
            priority: Priority::of(&entry),
            predecessor: predecessor.map(|(old, _)| old.clone()),
            source_changes: index.backlog.source_changes(),
            is_interrupted: false,
            entry,
            seats,
        };
        self.ask(index, started, fetch, is_move);
        None
    }

    /// Gives an item to the fetcher. With `compares` its basis is only compared, which takes no room.
    fn ask(
        &mut self,
        index: &mut Index<FileItem>,
        started: Started,
        mut fetch: Fetch,
        compares: bool,
    ) {
        if !compares && let Err(error) = self.reserve(&mut fetch) {
            return self.on_error(index, &fetch.key, error.into());
        }
        let (seat, priority) = (
            *started.seats.last().expect("a peer is left to ask"),
            started.priority,
        );
        self.pending
            .started_order
            .insert(priority, fetch.key.clone());
        self.pending.started.insert(fetch.key.clone(), started);
        self.fetcher.fetch(seat, priority, fetch);
    }

    fn take_results(&mut self, replica: &mut Replica<FileItem>) {
        let mut results = std::mem::take(&mut self.pending.results);
        results
            .extend(std::iter::from_fn(|| self.fetcher.results.try_recv().ok()).take(STEP_ITEMS));
        for fetch in results {
            self.staging.release(&fetch.key);
            if matches!(fetch.outcome, Outcome::Staged) {
                self.pending.staged.push(fetch);
            } else if let Some(started) = self.pending.end(&mut replica.index, &fetch.key)
                && replica.index.get(&fetch.key) == Some(&started.entry)
            {
                self.on_outcome(replica, started, fetch);
            }
        }
        // A serving node cannot renumber, so it appends the messages together, in their order.
        let is_appending = self.layout.is_voicemail && replica.is_writing();
        if is_appending && self.pending.staged.len() < self.pending.started.len() {
            return;
        }
        let staged = std::mem::take(&mut self.pending.staged);
        for fetch in &staged {
            self.pending.end(&mut replica.index, &fetch.key);
        }
        self.install(replica, staged);
    }

    fn on_outcome(
        &mut self,
        replica: &mut Replica<FileItem>,
        mut started: Started,
        mut fetch: Fetch,
    ) {
        let (key, compares) = (fetch.key.clone(), fetch.is_comparison());
        match std::mem::replace(&mut fetch.outcome, Outcome::Unavailable) {
            Outcome::Equal
                if started
                    .predecessor
                    .as_ref()
                    .is_some_and(|old| self.rename(replica, old, &key)) =>
            {
                return;
            }
            Outcome::Equal | Outcome::Different => {
                return self.ask(&mut replica.index, started, fetch, false);
            }
            Outcome::Failed(error) => {
                remove_staged(&fetch.staged);
                return self.on_error(&mut replica.index, &key, error.into());
            }
            Outcome::Interrupted => started.is_interrupted = true,
            Outcome::Changed => drop(self.pending.changed_at_source.insert(key.clone())),
            Outcome::Unavailable | Outcome::Staged => {
                self.pending.changed_at_source.remove(&key);
            }
        }
        started.seats.pop();
        let index = &mut replica.index;
        if !started.seats.is_empty() {
            self.ask(index, started, fetch, compares);
        } else if started.is_interrupted || started.source_changes != index.backlog.source_changes()
        {
            index.backlog.push(key);
        } else {
            self.on_unavailable(replica, &key);
        }
    }

    fn on_unavailable(&mut self, replica: &mut Replica<FileItem>, key: &Key) {
        if !self.rename_uncompared(replica, key) {
            replica.index.defer(key, Obstacle::Unavailable);
        }
    }
}
