//! A bounded set of the most recent entries. Pure.

use std::collections::{BTreeSet, VecDeque};
use std::ops::RangeFrom;

/// Limit on entries (3 MiB); the oldest is evicted.
const MAX_ENTRIES: usize = 20_000;

#[derive(Debug)]
pub struct RecentSet<T> {
    entries: BTreeSet<T>,
    order: VecDeque<T>,
}

impl<T> Default for RecentSet<T> {
    fn default() -> Self {
        Self {
            entries: BTreeSet::new(),
            order: VecDeque::new(),
        }
    }
}

impl<T: Clone + Ord> RecentSet<T> {
    pub fn add(&mut self, items: impl IntoIterator<Item = T>) {
        for item in items {
            if self.entries.insert(item.clone()) {
                self.order.push_back(item);
            }
        }
        while self.order.len() > MAX_ENTRIES {
            let oldest = self.order.pop_front();
            oldest.map(|oldest| self.entries.remove(&oldest));
        }
    }

    /// Removes these entries.
    pub fn remove<'a>(&mut self, items: impl IntoIterator<Item = &'a T>)
    where
        T: 'a,
    {
        let mut was_removed = false;
        for item in items {
            was_removed |= self.entries.remove(item);
        }
        if was_removed {
            self.order.retain(|item| self.entries.contains(item));
        }
    }

    /// The entries starting at `from`, in order.
    pub fn range(&self, from: RangeFrom<T>) -> impl Iterator<Item = &T> {
        self.entries.range(from)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn oldest_entries_are_evicted() {
        let mut recent = RecentSet::default();
        recent.add((0..=MAX_ENTRIES).chain([7, 7]));
        let entries: Vec<_> = recent.range(0..).copied().collect();
        assert_eq!((entries.len(), entries[0]), (MAX_ENTRIES, 1));
        recent.remove(&[5, 6, 0]);
        recent.add([MAX_ENTRIES + 1, MAX_ENTRIES + 2]);
        assert_eq!(recent.range(0..).count(), MAX_ENTRIES);
    }
}
