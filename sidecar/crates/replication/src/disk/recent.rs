//! A bounded set of the most recent entries. Pure.

use std::collections::{BTreeSet, VecDeque};
use std::ops::RangeFrom;

/// Limit on entries (3 MiB); the oldest is evicted.
const MAX: usize = 20_000;

#[derive(Debug)]
pub struct Recent<T> {
    known: BTreeSet<T>,
    order: VecDeque<T>,
}

impl<T> Default for Recent<T> {
    fn default() -> Self {
        Self {
            known: BTreeSet::new(),
            order: VecDeque::new(),
        }
    }
}

impl<T: Clone + Ord> Recent<T> {
    pub fn add(&mut self, all: impl IntoIterator<Item = T>) {
        for one in all {
            if self.known.insert(one.clone()) {
                self.order.push_back(one);
            }
        }
        while self.order.len() > MAX {
            let oldest = self.order.pop_front();
            oldest.map(|oldest| self.known.remove(&oldest));
        }
    }

    /// Removes these entries.
    pub fn forget<'a>(&mut self, all: impl IntoIterator<Item = &'a T>)
    where
        T: 'a,
    {
        let mut is_any = false;
        for one in all {
            is_any |= self.known.remove(one);
        }
        if is_any {
            self.order.retain(|one| self.known.contains(one));
        }
    }

    /// The entries starting at `from`, in order.
    pub fn range(&self, from: RangeFrom<T>) -> impl Iterator<Item = &T> {
        self.known.range(from)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_oldest_are_forgotten() {
        let mut recent = Recent::default();
        recent.add((0..=MAX).chain([7, 7]));
        let known: Vec<_> = recent.range(0..).copied().collect();
        assert_eq!((known.len(), known[0]), (MAX, 1));
        recent.forget(&[5, 6, 0]);
        recent.add([MAX + 1, MAX + 2]);
        assert_eq!(recent.range(0..).count(), MAX);
    }
}
