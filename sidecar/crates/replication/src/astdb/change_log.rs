//! All known keys in order of change, and the values in which the local Asterisk differs. Pure.
//!
//! A deleted key is kept as a tombstone for a while, so that peers learn of the deletion.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;

/// Limit on replicated keys: 10 MiB of the sidecar's memory with typical values.
pub const MAX_KEYS: usize = 50_000;
/// Limit on tombstones.
const MAX_TOMBSTONES: usize = 4096;

/// A key's value in the local Asterisk.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LocalValue {
    /// The wanted value.
    Current,
    /// A different value, or `None` if the key is missing.
    Outdated(Option<Box<str>>),
}

#[derive(Debug)]
pub struct Entry {
    /// `None` for a tombstone.
    pub value: Option<Box<str>>,
    pub local: LocalValue,
    /// The row ID in the local database; 0 if unknown.
    pub row_id: i64,
    /// The active has sent this value since its last full list began.
    pub is_listed: bool,
    sequence: u64,
}

#[derive(Debug, Default)]
pub struct ChangeLog {
    entries: BTreeMap<Arc<str>, Entry>,
    order: BTreeMap<u64, Arc<str>>,
    next_change: u64,
    live_count: usize,
    /// Tombstones older than this change may have been dropped.
    complete_from: u64,
    /// Deletions since old ones were last forgotten.
    deletions_since_prune: usize,
}

impl ChangeLog {
    /// Keys that were not deleted.
    pub fn len(&self) -> usize {
        self.live_count
    }

    pub fn get(&self, key: &str) -> Option<&Entry> {
        self.entries.get(key)
    }

    /// Entries after the given one, in sorted order.
    pub fn after(&self, key: Option<&Arc<str>>) -> impl Iterator<Item = (&Arc<str>, &Entry)> {
        let from = key.map_or(Bound::Unbounded, |key| Bound::Excluded(key.clone()));
        self.entries.range((from, Bound::Unbounded))
    }

    pub fn get_mut(&mut self, key: &str) -> Option<&mut Entry> {
        self.entries.get_mut(key)
    }

    /// All entries, including tombstones.
    pub fn iter(&self) -> impl Iterator<Item = (&Arc<str>, &Entry)> {
        self.entries.iter()
    }

    pub fn iter_mut(&mut self) -> impl Iterator<Item = (&Arc<str>, &mut Entry)> {
        self.entries.iter_mut()
    }

    /// The next change gets this number.
    pub fn next_change(&self) -> u64 {
        self.next_change
    }

    /// Keys last changed at or after `change`, oldest first; `None` if some of their tombstones were dropped.
    pub fn since(&self, change: u64) -> Option<impl Iterator<Item = (u64, &Arc<str>, &Entry)>> {
        let all = self.order.range(change..);
        let known = all.map(|(number, key)| (*number, key, &self.entries[key]));
        (change == 0 || change >= self.complete_from).then_some(known)
    }

    /// Sets a key. Returns whether it changed, or `None` if the change log is full.
    pub fn put(&mut self, key: &str, value: &str) -> Option<bool> {
        if let Some(entry) = self.entries.get_mut(key) {
            entry.is_listed = true;
            if entry.value.as_deref() == Some(value) {
                return Some(false);
            }
        }
        let was_live = self.get(key).is_some_and(|entry| entry.value.is_some());
        if !was_live && self.live_count == MAX_KEYS {
            return None;
        }
        self.live_count += usize::from(!was_live);
        self.change(key, Some(value.into()));
        Some(true)
    }

    /// Like [`put`](Self::put), for a value from the local database. The key ends with the full list unless the active sends it too.
    pub fn put_local(&mut self, key: &str, value: &str) -> Option<bool> {
        let is_changed = self.put(key, value)?;
        self.entries.get_mut(key)?.is_listed = false;
        Some(is_changed)
    }

    /// Marks a key as deleted; returns whether it existed.
    pub fn delete(&mut self, key: &str) -> bool {
        if self.get(key).is_none_or(|entry| entry.value.is_none()) {
            return false;
        }
        self.live_count -= 1;
        self.change(key, None);
        self.prune_tombstones();
        true
    }

    /// Adds a tombstone for a key that only the local Asterisk has.
    pub fn add_local_only(&mut self, key: &str, row_id: i64, value: Box<str>) {
        self.change(key, None);
        if let Some(entry) = self.entries.get_mut(key) {
            entry.local = LocalValue::Outdated(Some(value));
            entry.row_id = row_id;
        }
    }

    /// Starts receiving a full list.
    pub fn begin_list(&mut self) {
        for entry in self.entries.values_mut() {
            entry.is_listed = false;
        }
    }

    /// Ends a full list; deletes and returns the keys that were not in it.
    pub fn end_list(&mut self) -> Vec<Arc<str>> {
        let is_missing = |entry: &Entry| !entry.is_listed && entry.value.is_some();
        let missing = self.entries.iter().filter(|(_, entry)| is_missing(entry));
        let missing: Vec<Arc<str>> = missing.map(|(key, _)| key.clone()).collect();
        for key in &missing {
            self.delete(key);
        }
        missing
    }

    /// Changes the wanted value, and remembers the value that Asterisk still has.
    fn change(&mut self, key: &str, value: Option<Box<str>>) {
        let number = self.next_change;
        self.next_change += 1;
        if let Some((name, _)) = self.entries.get_key_value(key) {
            let name = name.clone();
            let entry = self.entries.get_mut(key).expect("it was just found");
            self.order.remove(&entry.sequence);
            if entry.local == LocalValue::Current {
                entry.local = LocalValue::Outdated(entry.value.take());
            }
            entry.value = value;
            entry.sequence = number;
            entry.is_listed = true;
            self.order.insert(number, name);
            return;
        }
        let name: Arc<str> = key.into();
        let entry = Entry {
            value,
            local: LocalValue::Outdated(None),
            row_id: 0,
            is_listed: true,
            sequence: number,
        };
        self.entries.insert(name.clone(), entry);
        self.order.insert(number, name);
    }

    /// Drops the oldest tombstones once there are too many, except for keys that Asterisk still has.
    fn prune_tombstones(&mut self) {
        // Not at every deletion: thousands that Asterisk has not carried out yet would be searched again each time.
        self.deletions_since_prune += 1;
        let tombstones = self.entries.len() - self.live_count;
        if tombstones < 2 * MAX_TOMBSTONES || self.deletions_since_prune < MAX_TOMBSTONES {
            return;
        }
        self.deletions_since_prune = 0;
        let is_prunable = |entry: &Entry| {
            entry.value.is_none()
                && matches!(
                    entry.local,
                    LocalValue::Current | LocalValue::Outdated(None)
                )
        };
        let deleted = self
            .order
            .values()
            .filter(|key| is_prunable(&self.entries[*key]));
        let oldest: Vec<Arc<str>> = deleted.take(tombstones - MAX_TOMBSTONES).cloned().collect();
        for key in oldest {
            if let Some(entry) = self.entries.remove(&key) {
                self.order.remove(&entry.sequence);
                self.complete_from = self.complete_from.max(entry.sequence + 1);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn since(change_log: &ChangeLog, change: u64) -> Vec<&str> {
        let all = change_log.since(change).unwrap();
        all.map(|(_, key, _)| &**key).collect()
    }

    #[test]
    fn tombstones_are_kept_until_asterisk_has_deleted_the_keys() {
        let mut change_log = ChangeLog::default();
        let keys: Vec<String> = (0..MAX_KEYS).map(|number| format!("/N/{number}")).collect();
        let written = |change_log: &mut ChangeLog| {
            change_log
                .iter_mut()
                .for_each(|(_, entry)| entry.local = LocalValue::Current);
        };
        for key in &keys {
            change_log.put(key, "1");
        }
        written(&mut change_log);
        assert!(keys.iter().all(|key| change_log.delete(key)));
        assert_eq!(change_log.entries.len(), MAX_KEYS);
        written(&mut change_log);
        for key in &keys[..MAX_TOMBSTONES] {
            change_log.put(key, "2");
            change_log.delete(key);
        }
        assert!(change_log.entries.len() <= 2 * MAX_TOMBSTONES);
    }

    #[test]
    fn keys_are_in_the_order_of_their_last_change() {
        let mut change_log = ChangeLog::default();
        for key in ["/a/1", "/a/2", "/a/3"] {
            assert_eq!(change_log.put(key, "x"), Some(true));
        }
        assert_eq!(change_log.put("/a/1", "x"), Some(false));
        assert_eq!(change_log.put("/a/1", "y"), Some(true));
        assert_eq!(since(&change_log, 0), ["/a/2", "/a/3", "/a/1"]);
        assert_eq!(since(&change_log, 3), ["/a/1"]);
        assert!(change_log.delete("/a/2") && !change_log.delete("/a/2"));
        assert_eq!(since(&change_log, 4), ["/a/2"]);
        assert_eq!(change_log.len(), 2);
    }

    #[test]
    fn a_key_missing_from_a_list_is_deleted() {
        let mut change_log = ChangeLog::default();
        change_log.put("/a/1", "x");
        change_log.put("/a/2", "x");
        change_log.begin_list();
        change_log.put("/a/2", "x");
        assert_eq!(change_log.end_list(), ["/a/1".into()]);
        assert_eq!(change_log.end_list(), []);
        assert_eq!(change_log.len(), 1);
    }

    #[test]
    fn pruned_tombstones_invalidate_old_positions() {
        let mut change_log = ChangeLog::default();
        let last = 2 * MAX_TOMBSTONES;
        for number in 0..=last {
            let key = format!("/a/{number}");
            change_log.put(&key, "x");
            change_log.get_mut(&key).unwrap().local = LocalValue::Current;
            change_log.delete(&key);
            if let Some(entry) = change_log.get_mut(&key) {
                entry.local = LocalValue::Current;
            }
        }
        assert!(change_log.since(1).is_none());
        assert!(change_log.since(change_log.next_change()).is_some());
        assert!(change_log.iter().count() <= last);
    }

    #[test]
    fn key_count_is_limited() {
        let mut change_log = ChangeLog::default();
        for number in 0..MAX_KEYS {
            change_log.put(&number.to_string(), "");
        }
        assert_eq!(change_log.put("more", ""), None);
        assert_eq!(change_log.put("7", "x"), Some(true));
    }
}
