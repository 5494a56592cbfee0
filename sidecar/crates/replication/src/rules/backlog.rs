//! The pending items of an index, the newest first, and those that have to wait.

use std::collections::{BTreeMap, BTreeSet};

use super::item::Key;

/// Why a pending item waits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Obstacle {
    /// No node that could be asked has its content.
    Unavailable,
    /// This node could not store it.
    Failed,
    /// This node does not replicate its folder.
    NotReplicated,
}

/// An item that was taken comes back when it is written, changes or is deferred.
#[derive(Debug, Default)]
pub struct Backlog {
    stack: Vec<Key>,
    queued: BTreeSet<Key>,
    deferred: BTreeMap<Key, Obstacle>,
    /// How many are deferred, by [`Obstacle`].
    counts: [usize; 3],
    /// A peer may have got contents since items were last taken.
    has_new_source: bool,
}

impl Backlog {
    pub fn push(&mut self, key: Key) {
        self.undefer(&key);
        if self.queued.insert(key.clone()) {
            self.stack.push(key);
        }
    }

    pub fn remove(&mut self, key: &Key) {
        self.undefer(key);
        self.queued.remove(key);
        // The stack's leftovers are skipped by `pop`, which a node without Asterisk never calls.
        if self.stack.len() > 2 * self.queued.len() + 64 {
            let mut seen = BTreeSet::new();
            self.stack
                .retain(|key| self.queued.contains(key) && seen.insert(key.clone()));
        }
    }

    pub fn pop(&mut self) -> Option<Key> {
        self.has_new_source = false;
        std::iter::from_fn(|| self.stack.pop()).find(|key| self.queued.remove(key))
    }

    pub fn has_queued(&self) -> bool {
        !self.queued.is_empty()
    }

    /// An item that has changed since it was taken stays queued.
    pub fn defer(&mut self, key: Key, obstacle: Obstacle) {
        if obstacle == Obstacle::Unavailable && self.has_new_source {
            self.push(key);
        } else if !self.queued.contains(&key) {
            self.undefer(&key);
            self.counts[obstacle as usize] += 1;
            self.deferred.insert(key, obstacle);
        }
    }

    fn undefer(&mut self, key: &Key) {
        if let Some(obstacle) = self.deferred.remove(key) {
            self.counts[obstacle as usize] -= 1;
        }
    }

    pub fn count(&self, obstacle: Obstacle) -> usize {
        self.counts[obstacle as usize]
    }

    pub fn deferred(&self, obstacle: Obstacle) -> impl Iterator<Item = &Key> {
        let matching = self.deferred.iter();
        let matching = matching.filter(move |(_, other)| **other == obstacle);
        matching.map(|(key, _)| key).take(self.count(obstacle))
    }

    /// Queues again what waited for this reason, behind all else.
    pub fn retry(&mut self, obstacle: Obstacle) {
        self.has_new_source |= obstacle == Obstacle::Unavailable;
        let keys: Vec<Key> = self.deferred(obstacle).cloned().collect();
        let count = keys.len();
        for key in keys {
            self.push(key);
        }
        self.stack.rotate_right(count);
    }
}
