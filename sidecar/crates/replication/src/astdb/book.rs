//! All known keys in order of change, and the values in which the local Asterisk differs. Pure.
//!
//! A deleted key is kept as a tombstone for a while, so that peers learn of the deletion.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;

/// Limit on replicated keys: 10 MiB of the sidecar's memory with typical values.
pub const MAX_KEYS: usize = 50_000;
/// Limit on tombstones.
const MAX_DELETED: usize = 4096;

/// A key's value in the local Asterisk.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Own {
    /// The wanted value.
    Same,
    /// A different value, or `None` if the key is missing.
    Other(Option<Box<str>>),
}

#[derive(Debug)]
pub struct Entry {
    /// `None` for a tombstone.
    pub value: Option<Box<str>>,
    pub own: Own,
    /// The row ID in the local database; 0 if unknown.
    pub row: i64,
    /// The active has told this value since its last full list began.
    pub is_told: bool,
    changed: u64,
}

#[derive(Debug, Default)]
pub struct Book {
    entries: BTreeMap<Arc<str>, Entry>,
    order: BTreeMap<u64, Arc<str>>,
    next_change: u64,
    living: usize,
    /// Tombstones older than this change may have been dropped.
    complete_from: u64,
    /// Deletions since old ones were last forgotten.
    unswept: usize,
}

impl Book {
    /// Keys that were not deleted.
    pub fn len(&self) -> usize {
        self.living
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

    /// Sets a key. Returns whether it changed, or `None` if the book is full.
    pub fn put(&mut self, key: &str, value: &str) -> Option<bool> {
        if let Some(entry) = self.entries.get_mut(key) {
            entry.is_told = true;
            if entry.value.as_deref() == Some(value) {
                return Some(false);
            }
        }
        let lived = self.get(key).is_some_and(|entry| entry.value.is_some());
        if !lived && self.living == MAX_KEYS {
            return None;
        }
        self.living += usize::from(!lived);
        self.change(key, Some(value.into()));
        Some(true)
    }

    /// Like [`put`](Self::put), for a value from the local database. The key ends with the full list unless the active tells it too.
    pub fn put_own(&mut self, key: &str, value: &str) -> Option<bool> {
        let is_changed = self.put(key, value)?;
        self.entries.get_mut(key)?.is_told = false;
        Some(is_changed)
    }

    /// Marks a key as deleted; returns whether it existed.
    pub fn delete(&mut self, key: &str) -> bool {
        if self.get(key).is_none_or(|entry| entry.value.is_none()) {
            return false;
        }
        self.living -= 1;
        self.change(key, None);
        self.forget_deleted();
        true
    }

    /// Adds a tombstone for a key that only the local Asterisk has.
    pub fn add_stray(&mut self, key: &str, row: i64, value: Box<str>) {
        self.change(key, None);
        if let Some(entry) = self.entries.get_mut(key) {
            entry.own = Own::Other(Some(value));
            entry.row = row;
        }
    }

    /// Starts receiving a full list.
    pub fn begin_list(&mut self) {
        for entry in self.entries.values_mut() {
            entry.is_told = false;
        }
    }

    /// Ends a full list; deletes and returns the keys that were not in it.
    pub fn end_list(&mut self) -> Vec<Arc<str>> {
        let is_missing = |entry: &Entry| !entry.is_told && entry.value.is_some();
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
            self.order.remove(&entry.changed);
            if entry.own == Own::Same {
                entry.own = Own::Other(entry.value.take());
            }
            entry.value = value;
            entry.changed = number;
            entry.is_told = true;
            self.order.insert(number, name);
            return;
        }
        let name: Arc<str> = key.into();
        let entry = Entry {
            value,
            own: Own::Other(None),
            row: 0,
            is_told: true,
            changed: number,
        };
        self.entries.insert(name.clone(), entry);
        self.order.insert(number, name);
    }

    /// Drops the oldest tombstones once there are too many, except for keys that Asterisk still has.
    fn forget_deleted(&mut self) {
        // Not at every deletion: thousands that Asterisk has not carried out yet would be searched again each time.
        self.unswept += 1;
        let kept = self.entries.len() - self.living;
        if kept < 2 * MAX_DELETED || self.unswept < MAX_DELETED {
            return;
        }
        self.unswept = 0;
        let is_over = |entry: &Entry| {
            entry.value.is_none() && matches!(entry.own, Own::Same | Own::Other(None))
        };
        let deleted = self
            .order
            .values()
            .filter(|key| is_over(&self.entries[*key]));
        let oldest: Vec<Arc<str>> = deleted.take(kept - MAX_DELETED).cloned().collect();
        for key in oldest {
            if let Some(entry) = self.entries.remove(&key) {
                self.order.remove(&entry.changed);
                self.complete_from = self.complete_from.max(entry.changed + 1);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn since(book: &Book, change: u64) -> Vec<&str> {
        let all = book.since(change).unwrap();
        all.map(|(_, key, _)| &**key).collect()
    }

    #[test]
    fn all_keys_can_be_deleted_at_once_and_are_remembered_until_asterisk_has_deleted_them() {
        let mut book = Book::default();
        let keys: Vec<String> = (0..MAX_KEYS).map(|number| format!("/N/{number}")).collect();
        let written =
            |book: &mut Book| book.iter_mut().for_each(|(_, entry)| entry.own = Own::Same);
        for key in &keys {
            book.put(key, "1");
        }
        written(&mut book);
        assert!(keys.iter().all(|key| book.delete(key)));
        assert_eq!(book.entries.len(), MAX_KEYS);
        written(&mut book);
        for key in &keys[..MAX_DELETED] {
            book.put(key, "2");
            book.delete(key);
        }
        assert!(book.entries.len() <= 2 * MAX_DELETED);
    }

    #[test]
    fn keys_are_in_the_order_of_their_last_change() {
        let mut book = Book::default();
        for key in ["/a/1", "/a/2", "/a/3"] {
            assert_eq!(book.put(key, "x"), Some(true));
        }
        assert_eq!(book.put("/a/1", "x"), Some(false));
        assert_eq!(book.put("/a/1", "y"), Some(true));
        assert_eq!(since(&book, 0), ["/a/2", "/a/3", "/a/1"]);
        assert_eq!(since(&book, 3), ["/a/1"]);
        assert!(book.delete("/a/2") && !book.delete("/a/2"));
        assert_eq!(since(&book, 4), ["/a/2"]);
        assert_eq!(book.len(), 2);
    }

    #[test]
    fn a_key_missing_from_a_list_is_deleted() {
        let mut book = Book::default();
        book.put("/a/1", "x");
        book.put("/a/2", "x");
        book.begin_list();
        book.put("/a/2", "x");
        assert_eq!(book.end_list(), ["/a/1".into()]);
        assert_eq!(book.end_list(), []);
        assert_eq!(book.len(), 1);
    }

    #[test]
    fn old_deletions_are_forgotten_and_that_is_known() {
        let mut book = Book::default();
        let last = 2 * MAX_DELETED;
        for number in 0..=last {
            let key = format!("/a/{number}");
            book.put(&key, "x");
            book.get_mut(&key).unwrap().own = Own::Same;
            book.delete(&key);
            if let Some(entry) = book.get_mut(&key) {
                entry.own = Own::Same;
            }
        }
        assert!(book.since(1).is_none());
        assert!(book.since(book.next_change()).is_some());
        assert!(book.iter().count() <= last);
    }

    #[test]
    fn there_is_a_most() {
        let mut book = Book::default();
        for number in 0..MAX_KEYS {
            book.put(&number.to_string(), "");
        }
        assert_eq!(book.put("more", ""), None);
        assert_eq!(book.put("7", "x"), Some(true));
    }
}
