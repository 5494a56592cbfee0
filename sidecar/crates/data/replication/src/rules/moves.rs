//! A move is a deletion and a new item with the same content, its *successor*. The two travel apart, so a node keeps its copy until it knows all
//! successors and has them in place.
//!
//! | the deletion may come first because | so |
//! |---|---|
//! | a scan sees it first | the scan is repeated, and until then no batch is the last: [`Replica::on_scan_step`] |
//! | it is in an earlier batch | it waits for the last batch: [`Obstacle::Listing`] |
//! | its sender fails before the last batch of this move, or of the successor's next one | it waits for that node: [`Obstacle::Uncovered`] |
//! | the successor takes time, or cannot be stored | it waits for that: [`Obstacle::Successor`] |

use std::cmp::{Ordering, Reverse};
use std::collections::BTreeSet;

use super::backlog::{Backlog, Obstacle};
use super::index::Index;
use super::item::{Entry, Key, Value};
use super::replica::Replica;
use super::version::Position;

/// Of the items with one content ID, so many are looked at for a decision: an unpacked archive may have thousands.
const MAX_COMPARED: usize = 64;
/// While deletions never cease, the peers must still get a position.
const MAX_RESCANS: u8 = 3;

/// What an item has to do with a content.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    /// It should have the content, and the disk does not.
    Lacking,
    Staying,
    /// The disk has the content, and is to get another.
    Replaced,
    /// The disk has the content, and the item is deleted.
    Deleted,
}

/// A key in the order of its end, which the move of a folder leaves as it is.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct BySuffix(Key);

impl Ord for BySuffix {
    fn cmp(&self, other: &Self) -> Ordering {
        self.0.iter().rev().cmp(other.0.iter().rev())
    }
}

impl PartialOrd for BySuffix {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

/// The items of an index by [`Value::content_id`].
#[derive(Debug, Default)]
pub(super) struct Moves {
    /// By [`State`].
    items: [BTreeSet<(u64, BySuffix)>; 4],
    /// The newest change of each timeline that an entry has had. Unlike the index's position, it may have gaps.
    pub newest: Position,
    /// The present scan has found a deletion.
    has_own_deletion: bool,
    pub rescans: u8,
    /// The index may have only one half of a move on this node's disk.
    pub is_half_seen: bool,
}

fn states<V: Value>(entry: Option<&Entry<V>>) -> [Option<(State, u64)>; 2] {
    let stored = entry.and_then(Entry::stored).and_then(V::content_id);
    let wanted = entry.and_then(Entry::wanted).map(V::content_id);
    let state = match wanted {
        None => State::Deleted,
        Some(wanted) if wanted == stored => State::Staying,
        Some(_) => State::Replaced,
    };
    let lacking = wanted.flatten().filter(|_| state != State::Staying);
    [
        stored.map(|id| (state, id)),
        lacking.map(|id| (State::Lacking, id)),
    ]
}

impl Moves {
    /// An entry changes.
    pub fn update<V: Value>(
        &mut self,
        key: &Key,
        before: Option<&Entry<V>>,
        after: Option<&Entry<V>>,
        backlog: &mut Backlog,
    ) {
        if let Some(change) = after.and_then(|entry| entry.item.version.latest()) {
            self.newest.add(change);
        }
        let (before, after) = (states(before), states(after));
        for (state, id) in before.into_iter().flatten() {
            self.items[state as usize].remove(&(id, BySuffix(key.clone())));
        }
        for (state, id) in after.into_iter().flatten() {
            self.items[state as usize].insert((id, BySuffix(key.clone())));
        }
        self.has_own_deletion |=
            after == [None, None] && before[0].is_some_and(|(state, _)| state != State::Deleted);
        if let Some((_, id)) = before[1].filter(|_| before[1] != after[1]) {
            self.resume(id, backlog);
        }
        // A successor that no peer supplies can now be made by a rename.
        if let Some((State::Deleted, id)) = after[0].filter(|_| before[0] != after[0]) {
            for (_, successor) in self.nearest(State::Lacking, id, key) {
                if backlog.obstacle(successor) == Some(Obstacle::Unavailable) {
                    backlog.push(successor.clone());
                }
            }
        }
    }

    /// A successor with this content is no longer on its way: queues what may have waited for it.
    pub fn resume(&self, id: u64, backlog: &mut Backlog) {
        let is_last = self.keys(State::Lacking, id).next().is_none();
        let deleted = self.keys(State::Deleted, id).take_while(|_| is_last);
        let replaced =
            self.keys(State::Replaced, id)
                .take(if is_last { usize::MAX } else { MAX_COMPARED });
        for key in deleted.chain(replaced) {
            if backlog.obstacle(key) == Some(Obstacle::Successor) {
                backlog.push(key.clone());
            }
        }
    }

    fn keys(&self, state: State, id: u64) -> impl Iterator<Item = &Key> {
        let from = self.items[state as usize].range((id, BySuffix::default())..);
        from.map_while(move |(other, key)| (*other == id).then_some(&key.0))
    }

    /// The keys that end most like `key`, each with the length of the common end, the longest first.
    fn nearest(&self, state: State, id: u64, key: &Key) -> Vec<(usize, &Key)> {
        let (items, own) = (&self.items[state as usize], (id, BySuffix(key.clone())));
        let around = items
            .range(..&own)
            .rev()
            .take(2)
            .chain(items.range(&own..).take(2));
        let common = |other: &Key| {
            let pairs = key.iter().rev().zip(other.iter().rev());
            pairs.take_while(|(one, other)| one == other).count()
        };
        let mut nearest: Vec<_> = around
            .filter(|(other, _)| *other == id)
            .map(|(_, other)| (common(&other.0), &other.0))
            .collect();
        nearest.sort_by_key(|(length, _)| Reverse(*length));
        nearest
    }

    /// The same, if one ends more like `key` than all others.
    fn sole_nearest(&self, state: State, id: u64, key: &Key) -> Option<&Key> {
        match self.nearest(state, id, key)[..] {
            [(best, _), (second, _), ..] if best == second => None,
            [(_, key), ..] => Some(key),
            [] => None,
        }
    }
}

impl<V: Value> Index<V> {
    pub(super) fn lacked_content(&self, key: &Key) -> Option<u64> {
        states(self.get(key))[1].map(|(_, id)| id)
    }

    /// The item on this node's disk that most likely has the content which `key` lacks.
    pub fn predecessor(&self, key: &Key) -> Option<(&Key, &Entry<V>)> {
        let id = self.lacked_content(key)?;
        // Of equals the last wins.
        let states = [State::Staying, State::Replaced, State::Deleted].into_iter();
        let nearest = states.flat_map(|state| self.moves.nearest(state, id, key));
        let (_, best) = nearest.max_by_key(|(length, _)| *length)?;
        Some((best, self.get(best)?))
    }

    /// The item in its place from which `value`, found at `key`, has most likely come.
    pub fn holder(&self, key: &Key, value: &V) -> Option<&Key> {
        let nearest = self.moves.nearest(State::Staying, value.content_id()?, key);
        nearest.first().map(|(_, old)| *old)
    }

    /// Some of the items in their places that have the content of `value`.
    pub fn holders(&self, value: &V) -> impl Iterator<Item = &Key> + use<'_, V> {
        let id = value.content_id().into_iter();
        id.flat_map(|id| self.moves.keys(State::Staying, id))
            .take(MAX_COMPARED)
    }

    /// The deleted predecessor of `key`, if neither of the two could be paired with another item as well.
    pub fn sole_predecessor(&self, key: &Key) -> Option<&Key> {
        let id = self.lacked_content(key)?;
        let old = self.moves.sole_nearest(State::Deleted, id, key)?;
        (self.moves.sole_nearest(State::Lacking, id, old) == Some(key)).then_some(old)
    }

    /// Whether a deleted item stays on the disk until `key` is there.
    pub(super) fn is_awaited(&self, key: &Key) -> bool {
        let id = self.lacked_content(key);
        id.is_some_and(|id| self.moves.keys(State::Deleted, id).next().is_some())
    }

    /// Items that lack the content which the disk has for `key`.
    pub fn successors(&self, key: &Key) -> impl Iterator<Item = &Key> + use<'_, V> {
        let stored = states(self.get(key))[0].into_iter();
        stored
            .flat_map(|(_, id)| self.moves.keys(State::Lacking, id))
            .take(MAX_COMPARED)
    }

    /// Whether `key` may be among its own successors' successors, as when two files are swapped.
    fn may_be_in_cycle(&self, key: &Key) -> bool {
        let mut open = vec![key];
        for _ in 0..2 * MAX_COMPARED {
            let Some(next) = open.pop() else { return false };
            open.extend(self.successors(next));
        }
        true
    }
}

impl<V: Value> Replica<V> {
    /// A step of a scan has ended; returns whether another scan must follow, to find where deleted items have gone.
    pub fn on_scan_step(&mut self, is_running: bool) -> bool {
        let is_writing = self.index.header.is_writing;
        let moves = &mut self.index.moves;
        if !is_running {
            let repeats =
                std::mem::take(&mut moves.has_own_deletion) && moves.rescans < MAX_RESCANS;
            moves.rescans = if repeats { moves.rescans + 1 } else { 0 };
        }
        moves.is_half_seen = is_running && is_writing || moves.rescans > 0;
        !is_running && moves.rescans > 0
    }

    /// Why a pending item, which may be one half of a move, must not be written yet.
    pub fn obstacle_of_move(&self, key: &Key) -> Option<Obstacle> {
        let (index, entry) = (&self.index, self.index.get(key)?);
        let version = &entry.item.version;
        let is_uncovered = || {
            // A deletion that was inferred from a listing has no version: it may be any change that this node has heard of.
            if !entry.item.has_version() {
                return entry.to_keep().is_empty() && !index.header.position.includes(&self.heard);
            }
            // A later change of the same node may be half of the successor's next move.
            let position = &index.header.position;
            position.is_behind_in_timeline(&index.moves.newest, version)
                && !self.is_level_with_all()
        };
        // A new content does not wait for a successor that may never come.
        let is_on_its_way = |key| index.backlog.obstacle(key).is_none_or(Obstacle::is_of_move);
        match states(Some(entry))[0].map(|(state, _)| state) {
            Some(State::Deleted) if index.successors(key).next().is_some() => {
                Some(Obstacle::Successor)
            }
            Some(State::Deleted) if self.awaits_batches() => Some(Obstacle::Listing),
            Some(State::Deleted) if is_uncovered() => Some(Obstacle::Uncovered),
            Some(State::Replaced)
                if index.successors(key).any(is_on_its_way) && !index.may_be_in_cycle(key) =>
            {
                Some(Obstacle::Successor)
            }
            // Should the predecessor's deletion follow, a rename saves the room for a copy.
            _ => index
                .predecessor(key)
                .filter(|(_, old)| !old.is_pending() && self.awaits_batches())
                .map(|_| Obstacle::Listing),
        }
    }
}
