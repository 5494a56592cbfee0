//! A node's items: what it should have, what its disk has, and the log of recent changes.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Bound;

use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};

use super::backlog::{Backlog, Obstacle};
use super::item::{Entry, Item, Key, Value};
use super::merge::{Decision, Sides, decide};
use super::moves::Moves;
use super::version::{Change, Position, Version};

/// How much an index remembers.
#[derive(Clone, Copy, Debug)]
pub(super) struct Limits {
    /// A peer that is further behind gets a listing.
    pub logged_changes: usize,
    /// Beyond this the oldest tombstones are dropped; the position still shows that their items were deleted.
    pub tombstones: usize,
    /// Of one version. An older ancestor counts as a conflict, which loses nothing.
    pub timelines: usize,
}

const LIMITS: Limits = Limits {
    logged_changes: 10_000,
    tombstones: 20_000,
    timelines: 16,
};

/// What is stored beside the entries.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Header {
    /// Drawn when the index was made. The markers beside the data name it.
    pub id: u64,
    pub position: Position,
    /// Tombstones up to here may have been dropped.
    pub pruned: Position,
    /// The data may hold changes of this node's serving Asterisk that the index lacks.
    pub is_writing: bool,
    /// The number in each marker. A lower one on the disk shows a restored snapshot.
    pub markers: BTreeMap<Key, u64>,
}

/// What explains a difference between the disk and the index.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Origin {
    /// An older copy of the data was put back: what the index lacks was deleted since.
    Rollback,
    /// The data is on another disk, of unknown age: the difference is repaired.
    Exchange,
    /// This node does not serve: the difference is repaired.
    #[default]
    Damage,
    /// This node served, but was not watching: new and newer items count, missing ones are repaired.
    Unwatched,
    /// This node serves, or its Asterisk still drains.
    Service,
}

impl Origin {
    /// Whether the data is not the one that the index describes.
    pub fn is_reset(self) -> bool {
        self <= Self::Exchange
    }
}

/// Sizes of an index.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counts {
    /// Items that are not deleted.
    pub live: usize,
    /// Items on this node's disk.
    pub stored: usize,
    pub stored_messages: usize,
    pub pending: usize,
    unversioned: usize,
}

#[derive(Debug)]
pub struct Index<V> {
    pub header: Header,
    pub backlog: Backlog,
    pub(super) moves: Moves,
    entries: BTreeMap<Key, Entry<V>>,
    counts: Counts,
    /// The sum of the hashes of all live versions.
    digest: u64,
    timeline: u64,
    is_active: bool,
    /// Keys whose entry has changed since the last commit.
    uncommitted: BTreeSet<Key>,
    log: VecDeque<Key>,
    /// The sequence number of the oldest change in the log.
    log_start: u64,
    /// The oldest first. An item may have changed again since.
    tombstones: VecDeque<(Key, Change)>,
    /// Entries without a version may have been added.
    has_new_unversioned: bool,
    pub(super) limits: Limits,
}

impl<V: Value> Index<V> {
    /// An index without entries yet. `timeline` is a fresh random number.
    pub fn new(header: Header, timeline: u64) -> Self {
        Self {
            header,
            backlog: Backlog::default(),
            moves: Moves::default(),
            entries: BTreeMap::new(),
            counts: Counts::default(),
            digest: 0,
            timeline,
            is_active: false,
            uncommitted: BTreeSet::new(),
            log: VecDeque::new(),
            log_start: 0,
            tombstones: VecDeque::new(),
            has_new_unversioned: false,
            limits: LIMITS,
        }
    }

    /// Adds an entry that was read from the disk.
    pub fn load(&mut self, key: &Key, entry: Entry<V>) {
        self.set(key, Some(entry));
        self.uncommitted.clear();
    }

    pub fn get(&self, key: &[u8]) -> Option<&Entry<V>> {
        self.entries.get(key)
    }

    /// The entries from a bound on, in order.
    pub fn range(
        &self,
        from: Bound<&[u8]>,
    ) -> impl Iterator<Item = (&Key, &Entry<V>)> + use<'_, V> {
        self.entries.range::<[u8], _>((from, Bound::Unbounded))
    }

    pub fn with_prefix<'a>(
        &'a self,
        prefix: &'a [u8],
    ) -> impl Iterator<Item = (&'a Key, &'a Entry<V>)> {
        let entries = self.range(Bound::Included(prefix));
        entries.take_while(move |(key, _)| key.starts_with(prefix))
    }

    pub fn counts(&self) -> Counts {
        self.counts
    }

    pub(super) fn digest(&self) -> u64 {
        self.digest
    }

    pub fn is_active(&self) -> bool {
        self.is_active
    }

    pub(super) fn set_active(&mut self, is_active: bool, timeline: u64) {
        (self.is_active, self.timeline) = (is_active, timeline);
        self.has_new_unversioned = true;
    }

    /// The sequence numbers of the logged changes.
    pub fn logged(&self) -> std::ops::Range<u64> {
        self.log_start..self.log_start + self.log.len() as u64
    }

    pub fn logged_key(&self, sequence: u64) -> Option<&Key> {
        let offset = usize::try_from(sequence.checked_sub(self.log_start)?).ok()?;
        self.log.get(offset)
    }

    /// The entries that have changed since the last commit; `None` if one is gone.
    pub fn uncommitted(&self) -> impl ExactSizeIterator<Item = (&Key, Option<&Entry<V>>)> {
        self.uncommitted.iter().map(|key| (key, self.get(key)))
    }

    pub fn on_committed(&mut self) {
        self.uncommitted.clear();
    }

    /// Whether nothing is pending that this node could store.
    pub fn is_applied(&self) -> bool {
        let excused = [
            Obstacle::Unavailable,
            Obstacle::NotReplicated,
            Obstacle::Uncovered,
            Obstacle::Successor,
        ];
        let excused = excused.map(|obstacle| self.backlog.count(obstacle));
        self.counts.pending == excused.iter().sum::<usize>()
    }

    /// Whether an older copy of the data could explain what the disk has for a known item. Otherwise it is a new write.
    pub fn may_be_past(&self, key: &Key, found: Option<&V>) -> bool {
        let entry = self.get(key).filter(|entry| entry.item.has_version());
        entry.is_some_and(|entry| {
            found.is_none_or(|found| !found.is_written_after(&entry.item.value))
        })
    }

    /// Takes what the disk has for a key.
    pub fn observe(&mut self, key: &Key, found: Option<V>, origin: Origin) {
        let entry = self.entries.get(key);
        let stored = entry.and_then(Entry::stored);
        if stored == found.as_ref() {
            return;
        }
        let is_newer = found
            .as_ref()
            .is_some_and(|found| stored.is_none_or(|stored| found.is_newer_than(stored)));
        let both = found.as_ref().zip(stored);
        let is_shorter = both.is_some_and(|(found, stored)| found.is_shorter_than(stored));
        let is_own = match origin {
            Origin::Service => true,
            Origin::Unwatched => is_newer && !is_shorter,
            Origin::Damage | Origin::Exchange | Origin::Rollback => false,
        };
        let is_pending = entry.is_some_and(Entry::is_pending);
        let deletes_message = found.is_none() && stored.is_some_and(V::is_message);
        // On any other node a pending item is a change of the active's, which wins.
        let may_replace = self.is_active || !is_pending || deletes_message;
        // What was to be kept aside still is, in its new form.
        let is_to_keep = !V::IS_INLINE && entry.is_some_and(|entry| !entry.to_keep().is_empty());
        let moves_deleted =
            stored.is_some_and(V::is_message) && entry.is_some_and(|entry| entry.item.is_deleted);
        match entry {
            Some(entry) if entry.wanted() == found.as_ref() || moves_deleted => {
                self.set_stored(key, found, is_to_keep);
            }
            _ if is_own && may_replace => self.originate(key, found.clone(), found),
            Some(entry) if entry.item.has_version() || is_pending => {
                let was_deleted =
                    |found: &V| entry.item.is_deleted && found.resembles(&entry.item.value);
                let keeps = is_own
                    || is_to_keep
                    || is_newer
                        && origin != Origin::Rollback
                        && !found.as_ref().is_some_and(was_deleted);
                self.set_stored(key, found, keeps);
            }
            _ => {
                let entry = found.map(|found| unversioned(found, origin == Origin::Rollback));
                self.set(key, entry);
            }
        }
    }

    fn set_stored(&mut self, key: &Key, stored: Option<V>, keeps: bool) {
        let Some(entry) = self.entries.get(key) else {
            return;
        };
        let mut to_keep = entry.to_keep().to_vec();
        to_keep.extend(stored.clone().filter(|_| keeps));
        self.set(key, Some(Entry::new(entry.item.clone(), stored, to_keep)));
    }

    /// A pending item cannot be written for now.
    pub fn defer(&mut self, key: &Key, obstacle: Obstacle) {
        if self.get(key).is_some_and(Entry::is_pending) {
            self.backlog.defer(key.clone(), obstacle);
            if let Some(id) = self.lacked_content(key).filter(|_| !obstacle.is_of_move()) {
                self.moves.resume(id, &mut self.backlog);
            }
        }
    }

    /// The disk now has `stored`, and the values `kept` have been set aside.
    pub fn on_written(&mut self, key: &Key, stored: Option<V>, kept: &[V]) {
        let Some(entry) = self.entries.get(key) else {
            return;
        };
        let mut to_keep = entry.to_keep().to_vec();
        to_keep.retain(|value| !kept.contains(value));
        self.set(key, Some(Entry::new(entry.item.clone(), stored, to_keep)));
    }

    /// Makes a change that the disk does not have yet, such as a restored key.
    pub fn write(&mut self, key: &Key, value: Option<V>) {
        let stored = self.get(key).and_then(Entry::stored).cloned();
        self.originate(key, value, stored);
    }

    fn originate(&mut self, key: &Key, value: Option<V>, stored: Option<V>) {
        let entry = self.entries.get(key);
        let is_deleted = value.is_none();
        let Some(value) = value.or_else(|| Some(entry?.item.value.as_deleted())) else {
            return;
        };
        let change = self.header.position.advance(self.timeline);
        let before = entry.map(|entry| entry.item.version.clone());
        let item = Item {
            version: before.unwrap_or_default().followed_by(
                change,
                &self.header.position,
                self.limits.timelines,
            ),
            value,
            is_deleted,
        };
        let to_keep = entry.map(|entry| entry.to_keep().to_vec());
        self.set(
            key,
            Some(Entry::new(item, stored, to_keep.unwrap_or_default())),
        );
    }

    /// Takes a peer's item.
    pub(super) fn merge(&mut self, key: &Key, item: Item<V>, peer_position: &Position) {
        let sides = Sides {
            own_position: &self.header.position,
            peer_position,
            is_active: self.is_active,
        };
        match decide(self.get(key).map(|entry| &entry.item), &item, sides) {
            Decision::Ignore => {}
            decision => self.replace(key, item, decision == Decision::ReplaceAndKeep),
        }
    }

    fn replace(&mut self, key: &Key, item: Item<V>, keeps: bool) {
        let entry = self.entries.get(key);
        let stored = entry.and_then(Entry::stored).cloned();
        let mut to_keep = entry.map_or_else(Vec::new, |entry| entry.to_keep().to_vec());
        to_keep.extend(entry.and_then(Entry::wanted).filter(|_| keeps).cloned());
        self.set(key, Some(Entry::new(item, stored, to_keep)));
    }

    /// Deletes an item without a version for that. With `keeps`, its value is set aside.
    pub(super) fn delete_unversioned(&mut self, key: &Key, keeps: bool) {
        if let Some(value) = self.get(key).map(|entry| entry.item.value.as_deleted()) {
            let item = Item {
                version: Version::default(),
                value,
                is_deleted: true,
            };
            self.replace(key, item, keeps);
        }
    }

    /// A peer has no entry for this key: if it has known this node's version, the item was deleted. No tombstone stays, since the deletion's version is
    /// not known, and one with this node's would give way to any later version that was deleted too.
    pub(super) fn merge_absence(&mut self, key: &Key, peer_position: &Position) {
        let item = self.get(key).map(|entry| &entry.item);
        if item.is_some_and(|item| !item.is_deleted && peer_position.covers(&item.version)) {
            self.delete_unversioned(key, false);
        }
    }

    /// Decides on the items without a version. They are the base if this node has served with them and knows no better; otherwise they are set aside.
    pub(super) fn resolve_unversioned(&mut self, has_served: bool, is_base: bool) {
        if !std::mem::take(&mut self.has_new_unversioned) || self.counts.unversioned == 0 {
            return;
        }
        let entries = self.entries.iter();
        let entries =
            entries.filter(|(_, entry)| !entry.item.has_version() && !entry.item.is_deleted);
        let keys: Vec<Key> = entries.map(|(key, _)| key.clone()).collect();
        for key in keys {
            let Some(entry) = self.get(&key) else {
                continue;
            };
            let value = &entry.item.value;
            // Only the active asks its peers for a content that it lacks.
            let has_served = self.is_active || has_served && !entry.is_pending();
            match (has_served, value.stays_on_standby()) {
                (true, stays) if stays || is_base => self.write(&key, Some(value.clone())),
                // Nobody will supply a content that the active does not list.
                (false, true) if !entry.is_pending() => {}
                _ => self.delete_unversioned(&key, true),
            }
        }
        self.has_new_unversioned = false;
    }

    /// The data was changed by a release without versions. Pending items go too.
    pub(super) fn forget_versions(&mut self) {
        self.header.position = Position::default();
        self.header.pruned = Position::default();
        self.moves.newest = Position::default();
        self.header.is_writing = false;
        // Numbers begin at 1 again, and peers know those of the present timeline.
        self.timeline = self.timeline.wrapping_add(1);
        let keys: Vec<Key> = self.entries.keys().cloned().collect();
        for key in keys {
            let stored = self.entries[&key].stored().cloned();
            let entry = stored.map(|stored| unversioned(stored, false));
            self.set(&key, entry);
        }
    }

    /// Drops the oldest tombstones. One that the position does not cover, or whose item is still on the disk, has to stay.
    pub(super) fn prune(&mut self) {
        for _ in self.limits.tombstones..self.tombstones.len() {
            let Some((key, change)) = self.tombstones.pop_front() else {
                return;
            };
            let entry = self.get(&key).filter(|entry| !entry.is_pending());
            let Some(item) = entry
                .map(|entry| &entry.item)
                .filter(|item| item.is_deleted && item.version.latest() == Some(change))
            else {
                continue;
            };
            if self.header.position.covers_ancestors(&item.version) {
                self.header.pruned.add(change);
                self.set(&key, None);
            } else {
                self.tombstones.push_back((key, change));
            }
        }
    }

    /// Every change of an entry goes through here.
    fn set(&mut self, key: &Key, entry: Option<Entry<V>>) {
        let is_needed = |entry: &Entry<V>| {
            entry.item.has_version() || !entry.item.is_deleted || entry.is_pending()
        };
        let entry = entry.filter(is_needed);
        // One allocation of the key serves the map, the log and the backlog.
        let (key, before) = match self.entries.remove_entry(key) {
            Some((key, before)) => (key, Some(before)),
            None => (key.clone(), None),
        };
        if before != entry {
            self.uncommitted.insert(key.clone());
            self.moves
                .update(&key, before.as_ref(), entry.as_ref(), &mut self.backlog);
        }
        if let Some(before) = &before {
            self.count(&key, before, false);
        }
        let Some(entry) = entry else {
            return self.backlog.remove(&key);
        };
        self.count(&key, &entry, true);
        if entry.is_pending() {
            self.backlog.push(key.clone());
        } else {
            self.backlog.remove(&key);
            if entry.item.is_deleted && before.as_ref() != Some(&entry) {
                let change = entry.item.version.latest();
                self.tombstones
                    .extend(change.map(|change| (key.clone(), change)));
            }
        }
        if !entry.item.has_version() {
            self.has_new_unversioned |= !entry.item.is_deleted;
        } else if before.is_none_or(|before| before.item != entry.item) {
            self.log.push_back(key.clone());
            if self.log.len() > self.limits.logged_changes {
                self.log.pop_front();
                self.log_start += 1;
            }
        }
        self.entries.insert(key, entry);
    }

    fn count(&mut self, key: &Key, entry: &Entry<V>, is_added: bool) {
        let Counts {
            live,
            stored,
            stored_messages,
            pending,
            unversioned,
        } = &mut self.counts;
        for (count, applies) in [
            (live, !entry.item.is_deleted),
            (stored, entry.stored().is_some()),
            (stored_messages, entry.stored().is_some_and(V::is_message)),
            (pending, entry.is_pending()),
            (unversioned, !entry.item.has_version()),
        ] {
            if is_added {
                *count += usize::from(applies);
            } else {
                *count -= usize::from(applies);
            }
        }
        if let Some(change) = entry
            .item
            .version
            .latest()
            .filter(|_| !entry.item.is_deleted)
        {
            let hash = Sha256::new()
                .chain_update(change.timeline.to_be_bytes())
                .chain_update(change.number.to_be_bytes())
                .chain_update(&**key)
                .finalize();
            self.digest ^= u64::from_be_bytes(std::array::from_fn(|at| hash[at]));
        }
    }
}

/// An entry for something that only the disk has; with `is_set_aside`, it is to leave its place.
fn unversioned<V: Value>(found: V, is_set_aside: bool) -> Entry<V> {
    let item = Item {
        version: Version::default(),
        value: found.clone(),
        is_deleted: is_set_aside,
    };
    Entry::new(item, Some(found.clone()), vec![found])
}
