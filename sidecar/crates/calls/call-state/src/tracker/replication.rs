//! Both ends of the stream of legs: when the active sends a batch, and what a standby takes from one. [`crate::leg_store`] has each peer's queue.

use std::time::Duration;

use pbx_core::BootTime;

use super::predecessor::Succession;
use super::{Step, Tracker};
use crate::leg_store::{Batch, LegStore};

/// A leg changes several times while it is answered. This delay merges the changes into one update.
const DEBOUNCE_DELAY: Duration = Duration::from_millis(5);
/// If the role has not moved within this time, the switchover counts as refused.
const HANDOVER_TIMEOUT: Duration = Duration::from_secs(5);
/// An active sends a batch each minute. After a longer silence a standby does not know that there are no calls.
const SOURCE_TIMEOUT: Duration = Duration::from_secs(75);

/// What happens to this node's calls in a switchover.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HandoverMode {
    /// This node's PBX drains the calls; the next active must leave them alone.
    Drain,
    /// The successor takes them over.
    Recover,
}

/// The active's end.
#[derive(Debug, Default)]
pub(super) struct Outbox {
    /// This node gets the messages and the channels of its PBX.
    is_tracking: bool,
    /// Until then the role is expected to leave this node.
    handover: Option<(HandoverMode, BootTime)>,
    /// Until then changes are collected.
    send_at: Option<BootTime>,
}

impl Outbox {
    pub(super) fn handover(&self) -> Option<HandoverMode> {
        self.handover.map(|(mode, _)| mode)
    }

    pub(super) fn next_deadline(&self) -> Option<BootTime> {
        let handover = self.handover.map(|(_, until)| until);
        handover.into_iter().chain(self.send_at).min()
    }
}

/// What a standby knows of the active's stream.
#[derive(Debug, Default)]
pub(super) struct Source {
    /// The epoch of the last batch.
    epoch: u64,
    /// The revision of the last batch, if that was complete, and when it came.
    revision: Option<(u64, BootTime)>,
    is_listing: bool,
    /// The active has announced that it will drain its calls.
    is_draining: bool,
    /// The last epoch in which this node was the active itself.
    pub(super) own_epoch: u64,
    /// This sidecar has known the node as something else than the active.
    pub(super) has_stood_by: bool,
}

impl Source {
    /// The last epoch of whose calls this node knows.
    pub(super) fn known_epoch(&self) -> u64 {
        self.epoch.max(self.own_epoch)
    }

    /// Whether the legs are another node's, and wait for a successor.
    pub(super) fn is_to_be_taken_over(&self) -> bool {
        self.epoch > self.own_epoch && !self.is_draining
    }

    /// Whether this node had all of the active's legs a short time ago.
    pub(super) fn take_is_recent(&mut self, now: BootTime) -> bool {
        let revision = self.revision.take();
        revision.is_some_and(|(_, at)| now.since(at) < SOURCE_TIMEOUT)
    }

    pub(super) fn take_is_draining(&mut self) -> bool {
        std::mem::take(&mut self.is_draining)
    }

    /// Returns the number of legs that exceed the limits.
    fn apply(&mut self, now: BootTime, store: &mut LegStore, batch: Batch) -> u64 {
        let revision = batch.revision.filter(|_| batch.is_complete);
        (self.epoch, self.is_draining) = (batch.epoch, batch.is_draining);
        self.revision = revision.map(|it| (it, now));
        if batch.begins_list {
            self.is_listing = true;
            store.begin_list();
        }
        let mut refused = 0;
        for leg in batch.legs {
            if leg.is_within_limits() {
                store.upsert(leg, false);
            } else {
                refused += 1;
            }
        }
        for change in batch.ari_records {
            store.ari_records.apply(change, false);
        }
        for name in batch.ended {
            store.end(&name);
        }
        if batch.is_complete && std::mem::take(&mut self.is_listing) {
            store.end_list();
        }
        refused
    }
}

impl Tracker {
    /// Applies a batch from the active.
    pub fn on_batch(&mut self, now: BootTime, mut batch: Batch) {
        if self.role.is_active || batch.epoch < self.source.epoch {
            self.refused.state += batch.legs.len() as u64;
            return;
        }
        (self.confirmed_at, self.succession) = (now, Succession::None);
        if let Some(connections) = batch.connections.take() {
            self.resets.set_connections(connections);
        }
        self.refused.state += self.source.apply(now, &mut self.store, batch);
    }

    /// This node is a standby, and knows as much as its own PBX has told it.
    pub(super) fn stop_replication(&mut self, now: BootTime, was_active: bool) {
        if was_active && self.outbox.is_tracking {
            self.source.revision = Some((self.store.revision(), now));
        }
        (self.outbox.send_at, self.outbox.handover) = (None, None);
    }

    pub(super) fn next_batch(&mut self, now: BootTime) -> Option<Step> {
        let outbox = &mut self.outbox;
        if outbox
            .handover
            .take_if(|(_, until)| *until <= now)
            .is_some()
        {
            self.store.force_batch();
        }
        if outbox.send_at.is_some_and(|at| at > now) || !self.role.is_active {
            return None;
        }
        outbox.send_at = None;
        let handover = outbox.handover();
        let (seat, batch) = self.store.next_batch(self.role.epoch)?;
        let batch = Batch {
            is_draining: handover == Some(HandoverMode::Drain),
            needs_ack: batch.needs_ack || handover == Some(HandoverMode::Recover),
            revision: self.revision(),
            connections: self.resets.news_for(seat, batch.begins_list),
            ..batch
        };
        Some(Step::Replicate(seat, batch))
    }

    /// The peer in this seat is this node's own journal.
    pub fn set_journal_seat(&mut self, seat: usize) {
        self.store.journal_seat = Some(seat);
    }

    /// This node gets the messages and the channels of its PBX. Call it each minute: the peers are told.
    pub fn confirm_tracking(&mut self) {
        self.outbox.is_tracking = true;
        self.store.force_batch();
    }

    /// How often the active's legs have changed, as far as this node has all those changes.
    pub fn revision(&self) -> Option<u64> {
        if self.role.is_active {
            self.outbox.is_tracking.then(|| self.store.revision())
        } else {
            self.source.revision.map(|(revision, _)| revision)
        }
    }

    /// A switchover begins. The peers first need all pending changes, and whether the calls stay or move.
    pub fn on_handover(&mut self, now: BootTime, handover: HandoverMode) {
        self.outbox.handover = Some((handover, now.after(HANDOVER_TIMEOUT)));
        self.store.force_batch();
        self.outbox.send_at = None;
    }

    /// Whether every connected peer is up to date.
    pub fn is_replicated(&self) -> bool {
        self.store.is_replicated()
    }

    /// Lets pending changes go to the peers without waiting for further ones.
    pub fn flush(&mut self) {
        self.outbox.send_at = None;
    }

    /// The legs to return to an active that opens a stream: its sidecar may have restarted and lost them.
    pub fn greeting(&self) -> Vec<Batch> {
        self.store.batches(self.source.epoch)
    }

    /// The previous batch has been sent to the peer.
    pub fn on_sent(&mut self, seat: usize) {
        self.store.on_sent(seat);
        self.recovery.on_ack();
    }

    /// The peer's stream has closed.
    pub fn on_closed(&mut self, seat: usize) {
        self.store.on_closed(seat);
    }

    /// For a change without which a successor would ring a phone for nobody.
    pub(super) fn replicate_at_once(&mut self, now: BootTime) {
        if self.role.is_active {
            self.outbox.send_at = Some(now);
        }
    }

    pub(super) fn schedule_replication(&mut self, now: BootTime) {
        if self.role.is_active && self.store.has_pending() {
            self.outbox.send_at.get_or_insert(now.after(DEBOUNCE_DELAY));
        }
    }
}
