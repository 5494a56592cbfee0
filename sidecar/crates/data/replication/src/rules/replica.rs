//! One kind of data on one node: its index, and the exchange of items with the peers.
//!
//! All nodes send each other their summaries. Items travel only between the active and each other node, in both directions.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use super::backlog::Obstacle;
use super::cursor::Cursor;
use super::index::{Index, Origin};
use super::item::{Key, Value};
use super::message::{Batch, Message, StoreState, Subscription, Summary};
use super::version::{Position, Version};

/// Among the header's markers, which every release keeps: this node has served before its first scan had ended. The value is 1 if its data was the base.
/// No folder's key begins with a NUL.
pub(super) const SERVED_UNSCANNED: &[u8] = b"\0served";

#[derive(Debug, Default)]
struct Peer {
    /// Its last summary, while its stream is open.
    summary: Option<Summary>,
    /// This node's subscription to its items.
    subscription: Option<Subscription>,
    /// The subscription has had its last batch.
    is_caught_up: bool,
    /// Its full listing, until the last batch.
    listed: Option<Listed>,
    /// The difference of the digests for which a full listing was last asked, and the position then: at another, conflicts may be decided differently.
    compared: Option<(u64, Position)>,
    /// The summary that it was last sent on the present stream.
    sent: Option<Summary>,
    /// Serves its subscription.
    cursor: Option<Cursor>,
}

/// The part of a full listing that has come.
#[derive(Debug)]
struct Listed {
    /// The sender's, at the first batch.
    position: Position,
    /// `None`: all keys.
    last: Option<Key>,
}

impl Peer {
    fn on_batch<V>(&mut self, batch: &Batch<V>, position: &Position) {
        self.is_caught_up = batch.is_last;
        if batch.is_last {
            self.listed = None;
        } else if let Some(range) = &batch.range {
            let begun = self.listed.take().filter(|_| range.after.is_some());
            self.listed = Some(Listed {
                position: begun.map_or_else(|| position.clone(), |begun| begun.position),
                last: range.last.clone(),
            });
        }
    }

    /// Whether its unfinished listing would have brought this version, or a later one, unless the item was deleted.
    fn has_listed_past(&self, key: &Key, version: &Version) -> bool {
        self.listed.as_ref().is_some_and(|listed| {
            listed.position.covers(version) && listed.last.as_ref().is_none_or(|last| key <= last)
        })
    }
}

#[allow(clippy::struct_excessive_bools, reason = "each is a fact of its own")]
#[derive(Debug)]
pub struct Replica<V> {
    pub index: Index<V>,
    peers: BTreeMap<usize, Peer>,
    /// Seats from this one on are not filled.
    node_count: usize,
    holds_data: bool,
    active_epoch: Option<u64>,
    /// This node serves, or the Asterisk that served here still runs.
    is_writing: bool,
    /// The data has been compared with the index since the start.
    is_loaded: bool,
    /// This node knew no versions when it was promoted.
    is_base: bool,
    /// Changes that peers are known to have.
    pub(super) heard: Position,
    last_subscription: (u64, u64),
    /// Unavailable items that the peers are asked for a last time.
    asked_again: BTreeSet<Key>,
}

impl<V: Value> Replica<V> {
    /// `instance` is a fresh random number.
    pub fn new(index: Index<V>, seats: &[usize], holds_data: bool, instance: u64) -> Self {
        Self {
            index,
            peers: seats.iter().map(|seat| (*seat, Peer::default())).collect(),
            node_count: usize::MAX,
            holds_data,
            active_epoch: None,
            is_writing: false,
            is_loaded: !holds_data,
            is_base: false,
            heard: Position::default(),
            last_subscription: (instance, 0),
            asked_again: BTreeSet::new(),
        }
    }

    /// Takes the epoch in which this node serves, if it does, and whether its Asterisk may still write. `timeline` is a fresh random number.
    pub fn on_role(&mut self, active_epoch: Option<u64>, is_writing: bool, timeline: u64) {
        if self.index.is_active() != active_epoch.is_some() {
            self.index.set_active(active_epoch.is_some(), timeline);
            let header = &mut self.index.header;
            self.is_base =
                header.position.is_empty() || header.markers.get(SERVED_UNSCANNED) == Some(&1);
            if active_epoch.is_some() && !self.is_loaded {
                let is_base = self.is_base.into();
                header.markers.insert(SERVED_UNSCANNED.into(), is_base);
            }
            for peer in self.peers.values_mut() {
                peer.compared = None;
            }
        }
        self.active_epoch = active_epoch;
        self.is_writing = is_writing || active_epoch.is_some();
        self.update();
    }

    /// A cluster on Kubernetes has fewer nodes than seats.
    pub fn set_node_count(&mut self, node_count: usize) {
        self.node_count = node_count;
    }

    pub fn is_writing(&self) -> bool {
        self.is_writing
    }

    pub fn is_loaded(&self) -> bool {
        self.is_loaded
    }

    pub fn holds_data(&self) -> bool {
        self.holds_data
    }

    /// What explains the differences that a scan finds now.
    pub fn origin(&self) -> Origin {
        match (self.index.header.is_writing, self.is_writing) {
            (true, _) => Origin::Service,
            // What was removed before the promotion is no deletion.
            (false, true) => Origin::Unwatched,
            (false, false) => Origin::Damage,
        }
    }

    /// Whether the role has changed, and the data must be scanned before that counts.
    pub fn needs_scan(&self) -> bool {
        self.holds_data && (!self.is_loaded || self.index.header.is_writing != self.is_writing)
    }

    /// A scan has ended. `is_complete`: the index has all that was written before the last [`Self::on_role`]. Otherwise the data cannot be read for now.
    pub fn on_scanned(&mut self, is_complete: bool) {
        self.is_loaded = true;
        if is_complete {
            self.index.header.is_writing = self.is_writing;
        }
        self.update();
    }

    /// The data was changed by a release without versions. Pending items go too.
    pub fn forget_versions(&mut self) {
        self.index.forget_versions();
        self.index.header.markers.remove(SERVED_UNSCANNED);
        self.is_base = true;
        self.heard = Position::default();
        for peer in self.peers.values_mut() {
            (peer.subscription, peer.cursor, peer.listed) = (None, None, None);
        }
    }

    /// This node's stream to a peer has opened.
    pub fn on_opened(&mut self, seat: usize) {
        if let Some(peer) = self.peers.get_mut(&seat) {
            (peer.sent, peer.cursor) = (None, None);
        }
    }

    /// Each peer gets a message, even if the summary is the same.
    pub fn repeat_summary(&mut self) {
        self.peers.values_mut().for_each(|peer| peer.sent = None);
    }

    /// A peer's stream to this node has ended.
    pub fn on_stream_ended(&mut self, seat: usize) {
        if let Some(peer) = self.peers.get_mut(&seat) {
            peer.summary = None;
        }
        self.update();
    }

    pub fn on_message(&mut self, seat: usize, Message { summary, batch, .. }: Message<V>) {
        let Some(peer) = self.peers.get_mut(&seat) else {
            return;
        };
        let subscription = peer.subscription.as_ref().map(|own| own.id);
        let batch = batch.filter(|batch| Some(batch.subscription) == subscription);
        if let Some(batch) = &batch {
            peer.on_batch(batch, &summary.position);
        }
        if peer.summary.is_none() || batch.as_ref().is_some_and(|batch| batch.is_last) {
            self.index.backlog.retry(Obstacle::Uncovered);
        }
        let fetched = |summary: &Summary| summary.store.fetched;
        if peer.summary.as_ref().map(fetched) != Some(fetched(&summary)) {
            self.index.backlog.retry(Obstacle::Unavailable);
        }
        self.heard.merge(&summary.position);
        if let Some(mut batch) = batch {
            batch.items.retain(|(key, item)| {
                item.is_deleted || !self.is_deleted_by_listing(seat, key, &item.version)
            });
            merge_batch(&mut self.index, batch, &summary);
        }
        self.peers.entry(seat).or_default().summary = Some(summary);
        self.update();
    }

    /// Whether another peer's listing has shown that an item of `sender` was deleted. Until its last batch, neither a tombstone nor the position says so.
    fn is_deleted_by_listing(&self, sender: usize, key: &Key, version: &Version) -> bool {
        let mut others = self.peers.iter().filter(|(seat, _)| **seat != sender);
        others.any(|(_, peer)| peer.has_listed_past(key, version))
            && self
                .index
                .get(key)
                .is_none_or(|own| !own.item.has_version())
    }

    /// Draws the conclusions from any input.
    fn update(&mut self) {
        // What the scan has found since the role left was there while this node served, and nobody else has it.
        if self.is_loaded
            && let Some(was_base) = self.index.header.markers.remove(SERVED_UNSCANNED)
        {
            self.index.resolve_unversioned(true, was_base == 1);
        }
        let sources = self.sources();
        let (position, digest) = (&self.index.header.position, self.index.digest());
        let mut has_new_source = false;
        for (seat, peer) in &mut self.peers {
            let Some(summary) = peer.summary.as_ref().filter(|_| sources.contains(seat)) else {
                (peer.subscription, peer.is_caught_up, peer.compared) = (None, false, None);
                peer.listed = None;
                continue;
            };
            let difference = summary.digest ^ digest;
            let differs = peer.is_caught_up && summary.position == *position && difference != 0;
            let comparison = differs.then(|| (difference, position.clone()));
            let compares =
                differs && std::mem::replace(&mut peer.compared, comparison.clone()) != comparison;
            if peer.subscription.is_none() || compares {
                has_new_source = true;
                self.last_subscription.1 += 1;
                peer.is_caught_up = false;
                peer.subscription = Some(Subscription {
                    id: self.last_subscription,
                    since: (!compares).then(|| position.clone()),
                });
            }
        }
        if has_new_source {
            self.index.backlog.retry(Obstacle::Unavailable);
        }
        if !self.awaits_batches() {
            self.index.backlog.retry(Obstacle::Listing);
        }
        // With all nodes present, what none of them has is gone for good.
        if self.unheard().next().is_none() {
            let mut heard = Position::default();
            self.data_peers()
                .for_each(|(_, summary)| heard.merge(&summary.position));
            self.heard = heard;
        }
        if self.index.backlog.count(Obstacle::Uncovered) > 0 && self.is_level_with_all() {
            self.index.backlog.retry(Obstacle::Uncovered);
        }
        // An active that cannot read its data may have what it does not list.
        let follows_active = self.active().is_some_and(|(seat, active)| {
            self.peers[&seat].is_caught_up && active.store.unreadable.is_none()
        });
        if self.is_loaded && (self.index.is_active() || follows_active) {
            self.index
                .resolve_unversioned(self.index.is_active(), self.is_base);
        }
        self.index.prune();
    }

    /// The next message for a peer whose stream is open and idle. `is_durable`: the index and the data are flushed.
    pub fn next_message(
        &mut self,
        seat: usize,
        is_durable: bool,
        store: StoreState,
    ) -> Option<Message<V>> {
        let peer = self.peers.get_mut(&seat).filter(|_| self.is_loaded)?;
        let wanted = peer
            .summary
            .as_ref()
            .and_then(|summary| summary.subscription.as_ref());
        if peer.cursor.as_ref().map(Cursor::subscription) != wanted.map(|wanted| wanted.id) {
            peer.cursor = wanted.map(|wanted| Cursor::new(wanted, &self.index));
        }
        let batch = peer
            .cursor
            .as_mut()
            .and_then(|cursor| cursor.next(&self.index));
        let header = &self.index.header;
        let position = if self.holds_data {
            &header.position
        } else {
            &self.heard
        };
        // Only a source has been asked for the contents that this node lacks. Any other peer may have their last copy.
        let lacks_contents = self.index.backlog.count(Obstacle::Unavailable) > 0;
        let is_durable = is_durable && (peer.subscription.is_some() || !lacks_contents);
        let summary = Summary {
            active_epoch: self.active_epoch,
            holds_data: self.holds_data,
            position: position.clone(),
            pruned: header.pruned.clone(),
            digest: self.index.digest(),
            is_durable,
            subscription: peer.subscription.clone(),
            store,
        };
        if batch.is_none() && peer.sent.as_ref() == Some(&summary) {
            return None;
        }
        peer.sent = Some(summary.clone());
        Some(Message {
            summary,
            batch,
            scan_age: None,
        })
    }

    fn summaries(&self) -> impl Iterator<Item = (usize, &Summary)> {
        let peers = self.peers.iter();
        peers.filter_map(|(seat, peer)| Some((*seat, peer.summary.as_ref()?)))
    }

    /// The connected peers that hold data.
    pub fn data_peers(&self) -> impl Iterator<Item = (usize, &Summary)> {
        self.summaries().filter(|(_, summary)| summary.holds_data)
    }

    /// The peer that serves. The stream of a dead machine ends seconds after its successor's promotion.
    pub fn active(&self) -> Option<(usize, &Summary)> {
        let serving = self
            .summaries()
            .filter(|(_, summary)| summary.active_epoch.is_some());
        let newest = serving.max_by_key(|(_, summary)| summary.active_epoch);
        newest.filter(|_| !self.index.is_active())
    }

    /// The peers whose items this node takes, and which it asks for contents.
    pub fn sources(&self) -> Vec<usize> {
        let active = self.active().map(|(seat, _)| seat);
        let is_source = |seat: &usize| self.index.is_active() || Some(*seat) == active;
        let seats = self.data_peers().map(|(seat, _)| seat).filter(is_source);
        seats
            .filter(|_| self.holds_data && self.is_loaded)
            .collect()
    }

    /// Whether a source has yet to send its last batch, or this standby has no source.
    pub(super) fn awaits_batches(&self) -> bool {
        let sources = self.sources();
        sources.iter().any(|seat| !self.peers[seat].is_caught_up)
            || sources.is_empty() && !self.index.is_active()
    }

    /// Whether this active's index has the changes of that seat, or else of all nodes. A summary that claims the role is the last one of a machine that may be dead.
    pub fn has_heard(&self, seat: Option<usize>) -> bool {
        self.index.is_active()
            && self.is_loaded
            && self
                .unheard()
                .all(|other| seat.is_some_and(|it| it != other))
            && self.summaries().all(|(_, it)| it.active_epoch.is_none())
            && !self.awaits_batches()
    }

    /// The peers whose position is not known.
    pub fn unheard(&self) -> impl Iterator<Item = usize> {
        let peers = self.peers.range(..self.node_count);
        let peers = peers.filter(|(_, peer)| peer.summary.is_none());
        peers.map(|(seat, _)| *seat)
    }

    /// Whether no node can know more than this one. A summary that shows less does not prove that: it may be the last on a stream that has yet to time out.
    pub(super) fn is_level_with_all(&self) -> bool {
        let own = (&self.index.header.position, self.index.digest());
        self.unheard().next().is_none()
            && self
                .data_peers()
                .all(|(_, peer)| (&peer.position, peer.digest) == own)
    }

    /// The standbys that have all of this node's changes, and more.
    pub fn ahead(&self) -> impl Iterator<Item = usize> {
        let own = &self.index.header.position;
        let is_ahead = move |summary: &Summary| {
            summary.active_epoch.is_none()
                && summary.position != *own
                && summary.position.includes(own)
        };
        let ahead = self
            .data_peers()
            .filter(move |(_, summary)| is_ahead(summary));
        ahead.map(|(seat, _)| seat)
    }

    /// Whether changes are known to exist that no connected node has.
    pub fn misses_changes(&self) -> bool {
        let mut reachable = self.index.header.position.clone();
        self.data_peers()
            .for_each(|(_, summary)| reachable.merge(&summary.position));
        self.holds_data && !reachable.includes(&self.heard)
    }

    /// Whether this standby's index has all that the active's has.
    pub fn is_level_with_active(&self) -> bool {
        let own = &self.index.header.position;
        self.active().is_some_and(|(seat, active)| {
            let differs = *own == active.position && self.index.digest() != active.digest;
            // An active that does not hear this node sends it no items.
            let is_served = self.peers[&seat].is_caught_up && active.subscription.is_some();
            is_served && own.includes(&active.position) && !differs
        })
    }

    /// Whether a peer has flushed all changes up to `position`; `None` if it is not connected or holds no data.
    pub fn has_stored(&self, seat: usize, position: &Position) -> Option<bool> {
        let (_, summary) = self.data_peers().find(|(other, _)| *other == seat)?;
        Some(summary.is_durable && summary.position.includes(position))
    }

    /// On the active, gives up on contents that no node has, once all were asked: what the disk has takes their place. Items of which it has nothing are
    /// deleted only with `deletes`, since their disks may come back. A standby may have stored a content after it was asked, so this takes two calls: the
    /// first has them asked again.
    pub fn give_up_unavailable(&mut self, deletes: bool) {
        let asked_again = std::mem::take(&mut self.asked_again);
        if !self.index.is_active() || self.unheard().next().is_some() {
            return;
        }
        let keys = self.index.backlog.deferred(Obstacle::Unavailable);
        for key in keys.cloned().collect::<Vec<Key>>() {
            let stored = self
                .index
                .get(&key)
                .and_then(|entry| entry.stored())
                .cloned();
            if stored.is_none() && !deletes || self.index.is_awaited(&key) {
                continue;
            }
            if asked_again.contains(&key) {
                self.index.write(&key, stored);
            } else {
                self.index.backlog.push(key.clone());
                self.asked_again.insert(key);
            }
        }
    }
}

fn merge_batch<V: Value>(index: &mut Index<V>, batch: Batch<V>, sender: &Summary) {
    if let Some(range) = &batch.range {
        let listed: BTreeSet<&Key> = batch.items.iter().map(|(key, _)| key).collect();
        let from = range
            .after
            .as_deref()
            .map_or(Bound::Unbounded, Bound::Excluded);
        let own = index.range(from).map(|(key, _)| key);
        let own = own.take_while(|key| range.last.as_ref().is_none_or(|last| *key <= last));
        let absent: Vec<Key> = own.filter(|key| !listed.contains(key)).cloned().collect();
        for key in absent {
            index.merge_absence(&key, &sender.position);
        }
    }
    for (key, item) in batch.items {
        if item.has_version() {
            // A sender that knows a later version and still has this tombstone has inferred that version's deletion.
            let own = index.get(&key).map(|entry| &entry.item.version);
            if item.is_deleted && own.is_some_and(|own| own.descends_from(&item.version)) {
                index.merge_absence(&key, &sender.position);
            }
            index.merge(&key, item, &sender.position);
        }
    }
    if batch.is_last {
        index.header.position.merge(&sender.position);
        index.header.pruned.merge(&sender.pruned);
    }
}
