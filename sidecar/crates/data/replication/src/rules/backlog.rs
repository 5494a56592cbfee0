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
    /// It may be one half of a move, and a source has yet to send its last batch.
    Listing,
    /// It is a deletion whose node's last changes came without a position, and another node may know where the item has gone.
    Uncovered,
    /// Another item lacks the content that the disk has for this one.
    Successor,
}

impl Obstacle {
    pub fn is_of_move(self) -> bool {
        matches!(self, Self::Listing | Self::Uncovered | Self::Successor)
    }
}

/// An item that was taken comes back when it is written, changes or is deferred.
#[derive(Debug, Default)]
pub struct Backlog {
    stack: Vec<Key>,
    queued: BTreeSet<Key>,
    deferred: BTreeMap<Key, Obstacle>,
    /// How many are deferred, by [`Obstacle`].
    counts: [usize; 6],
    /// How often a peer may have got contents: by now, and when items were last taken.
    source_changes: u64,
    source_changes_when_taken: u64,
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
        self.source_changes_when_taken = self.source_changes;
        std::iter::from_fn(|| self.stack.pop()).find(|key| self.queued.remove(key))
    }

    pub fn has_queued(&self) -> bool {
        !self.queued.is_empty()
    }

    /// An item that has changed since it was taken stays queued.
    pub fn defer(&mut self, key: Key, obstacle: Obstacle) {
        if obstacle == Obstacle::Unavailable
            && self.source_changes != self.source_changes_when_taken
        {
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

    /// For a store that takes further items while it asks for one: if this has grown meanwhile, it must ask again.
    pub fn source_changes(&self) -> u64 {
        self.source_changes
    }

    pub fn obstacle(&self, key: &Key) -> Option<Obstacle> {
        self.deferred.get(key).copied()
    }

    pub fn all_deferred(&self) -> impl Iterator<Item = &Key> {
        self.deferred.keys()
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
        self.source_changes += u64::from(obstacle == Obstacle::Unavailable);
        let keys: Vec<Key> = self.deferred(obstacle).cloned().collect();
        let count = keys.len();
        for key in keys {
            self.push(key);
        }
        self.stack.rotate_right(count);
    }
}
