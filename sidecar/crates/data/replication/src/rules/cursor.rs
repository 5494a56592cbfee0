//! How far a subscriber has been served: first a listing in the order of the keys, then the change log. The next batch is built when the previous one has
//! been sent, so a slow peer costs one batch of memory.

use std::ops::Bound;

use super::index::Index;
use super::item::{Item, Key, Value};
use super::message::{Batch, KeyRange, Subscription};
use super::version::Position;

/// A batch ends with the item that exceeds this.
const BATCH_BYTES: usize = 64 << 10;
/// About what a version takes.
const VERSION_BYTES: usize = 32;

#[derive(Debug)]
pub struct Cursor {
    subscription: (u64, u64),
    /// What the subscriber is known to have taken in.
    known: Position,
    /// The position at which a full listing began. That shows all deletions up to here, so their tombstones may be dropped meanwhile.
    listed: Position,
    listing: Option<Listing>,
    /// The sequence number of the next logged change to send.
    next_change: u64,
    is_at_end: bool,
}

#[derive(Debug)]
struct Listing {
    after: Option<Key>,
    /// It has all items, not only those that the subscriber's position does not cover.
    is_full: bool,
}

impl Cursor {
    pub fn new<V: Value>(subscription: &Subscription, index: &Index<V>) -> Self {
        let mut cursor = Self {
            subscription: subscription.id,
            known: subscription.since.clone().unwrap_or_default(),
            listed: Position::default(),
            listing: None,
            next_change: 0,
            is_at_end: false,
        };
        cursor.begin_listing(index, subscription.since.is_none());
        cursor
    }

    pub fn subscription(&self) -> (u64, u64) {
        self.subscription
    }

    fn begin_listing<V: Value>(&mut self, index: &Index<V>, is_full: bool) {
        self.listing = Some(Listing {
            after: None,
            is_full,
        });
        self.next_change = index.logged().end;
        self.listed = if is_full {
            index.header.position.clone()
        } else {
            Position::default()
        };
    }

    /// The next batch; `None` if the subscriber has been sent everything.
    pub fn next<V: Value>(&mut self, index: &Index<V>) -> Option<Batch<V>> {
        let mut safe = self.known.clone();
        safe.merge(&self.listed);
        // Only a full listing shows deletions whose tombstones are gone or have left the log.
        if !safe.includes(&index.header.pruned) || self.next_change < index.logged().start {
            self.begin_listing(index, true);
        }
        let position = &index.header.position;
        let has_changes = self.next_change < index.logged().end;
        if self.is_at_end && self.listing.is_none() && !has_changes && self.known.includes(position)
        {
            return None;
        }
        let mut batch = Batch {
            subscription: self.subscription,
            items: Vec::new(),
            range: None,
            is_last: false,
        };
        // New changes go before the rest of a listing.
        if has_changes {
            self.add_changes(index, &mut batch);
        } else {
            self.add_listing(index, &mut batch);
        }
        self.is_at_end = self.listing.is_none() && self.next_change == index.logged().end;
        if self.is_at_end && index.moves.is_half_seen {
            self.is_at_end = false;
            return (!batch.items.is_empty() || batch.range.is_some()).then_some(batch);
        }
        if self.is_at_end {
            batch.is_last = true;
            self.known.merge(position);
        }
        Some(batch)
    }

    fn add_changes<V: Value>(&mut self, index: &Index<V>, batch: &mut Batch<V>) {
        let mut bytes = 0;
        while bytes < BATCH_BYTES
            && let Some(key) = index.logged_key(self.next_change)
        {
            self.next_change += 1;
            match index.get(key).filter(|entry| entry.item.has_version()) {
                Some(entry) => bytes += add(batch, key, &entry.item),
                None => return self.begin_listing(index, true),
            }
        }
    }

    fn add_listing<V: Value>(&mut self, index: &Index<V>, batch: &mut Batch<V>) {
        let Some(Listing { after, is_full }) = self.listing.take() else {
            return;
        };
        let from = after.as_deref().map_or(Bound::Unbounded, Bound::Excluded);
        let (mut bytes, mut last) = (0, None);
        for (key, entry) in index.range(from) {
            if entry.item.has_version() && (is_full || !self.known.covers(&entry.item.version)) {
                bytes += add(batch, key, &entry.item);
            }
            if bytes >= BATCH_BYTES {
                last = Some(key.clone());
                break;
            }
        }
        self.listing = last.is_some().then(|| Listing {
            after: last.clone(),
            is_full,
        });
        batch.range = is_full.then_some(KeyRange { after, last });
    }
}

/// Returns about how many bytes were added.
fn add<V: Value>(batch: &mut Batch<V>, key: &Key, item: &Item<V>) -> usize {
    batch.items.push((key.clone(), item.clone()));
    key.len() + item.value.size() + VERSION_BYTES
}
