//! The keys as backups read and restore them.

use std::ops::Bound;
use std::sync::Arc;

use super::families::is_replicated;
use super::queries::{MAX_KEY_BYTES, MAX_VALUE_BYTES};
use super::{AstDbReplica, KeyValue, MAX_KEYS, key_text};
use crate::engine::Store as _;
use crate::rules::Entry;

/// The result of restoring a key from a backup.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RestoreOutcome {
    /// The key will be written to Asterisk and replicated.
    Written,
    /// The key already has this value.
    Unchanged,
    /// The key exists with another value.
    Conflict,
    /// The key is specific to a node, or too long.
    Ineligible,
    /// There are too many keys.
    Full,
}

impl AstDbReplica {
    /// Has Asterisk's database read before the next job, which otherwise knows it as of the last poll.
    pub fn refresh(&mut self) {
        self.store.request_scan();
    }

    /// Keys that this node knows.
    pub fn count(&self) -> usize {
        self.replica.index.counts().live
    }

    /// The value of one key.
    pub fn value(&self, key: &str) -> Option<Box<str>> {
        let entry = self.replica.index.get(key.as_bytes())?;
        entry.wanted().map(|value| value.0.clone())
    }

    /// Whether this node has all of the active's keys, or had them when that last served.
    pub fn is_complete(&self) -> bool {
        if self.replica.index.is_active() {
            return self.store.was_read();
        }
        self.was_level
    }

    /// About `bytes` of keys and values following `after`, in order; empty at the end.
    pub fn page(&self, after: Option<&Arc<str>>, bytes: usize) -> Vec<(Arc<str>, Box<str>)> {
        let from = after.map_or(Bound::Unbounded, |key| Bound::Excluded(key.as_bytes()));
        let (mut page, mut length) = (Vec::new(), 0);
        for (key, entry) in self.replica.index.range(from) {
            let Some(KeyValue(value)) = entry
                .wanted()
                .filter(|_| !super::families::is_short_lived(key_text(key)))
            else {
                continue;
            };
            if length >= bytes {
                break;
            }
            length += key.len() + value.len();
            page.push((key_text(key).into(), value.clone()));
        }
        page
    }

    /// Restores a key from a backup, on the active.
    pub fn restore(&mut self, key: &str, value: &str, replaces: bool) -> RestoreOutcome {
        let is_within_limits = key.len() <= MAX_KEY_BYTES && value.len() <= MAX_VALUE_BYTES;
        if !is_within_limits || !is_replicated(key) {
            return RestoreOutcome::Ineligible;
        }
        let index = &mut self.replica.index;
        match index.get(key.as_bytes()).and_then(Entry::wanted) {
            Some(known) if *known.0 == *value => RestoreOutcome::Unchanged,
            Some(_) if !replaces => RestoreOutcome::Conflict,
            None if index.counts().live >= MAX_KEYS => RestoreOutcome::Full,
            _ => {
                index.write(&key.as_bytes().into(), Some(KeyValue(value.into())));
                RestoreOutcome::Written
            }
        }
    }

    /// Deletes the keys that a backup would have, and that are not to be kept. Returns their number.
    pub fn delete_except(&mut self, is_kept: impl Fn(&str) -> bool) -> usize {
        let mut keys = self.page(None, usize::MAX);
        keys.retain(|(key, _)| !is_kept(key));
        for (key, _) in &keys {
            self.replica.index.write(&key.as_bytes().into(), None);
        }
        keys.len()
    }

    /// How many keys this node's Asterisk has still to write.
    pub fn pending_writes(&self) -> usize {
        self.replica.index.counts().pending
    }
}
