//! The calls about the Lease: one at a time, each with a deadline, and what their answers change (R2, R9, R14).
//!
//! Which call is wanted is decided in `witness` and `seats`.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::node::Node;
use crate::observation::Observation;
use crate::rule::{Rule, holds};
use crate::{
    ApiAnswer, ApiCall, BootTime, CallId, Effect, Epoch, Holder, LeaseContent, LeaseView,
    LeaseWrite,
};

/// A node's view of the Lease, and the outstanding API call.
#[derive(Clone, Copy, Debug, Hash, Serialize, Deserialize)]
pub(crate) struct Witness {
    pub(crate) seen: Option<Observation>,
    pub(crate) call: Option<PendingCall>,
    pub(crate) next_id: CallId,
    pub(crate) next_call_at: BootTime,
    pub(crate) next_poll_at: BootTime,
    pub(crate) poll_interval: Duration,
    /// The Lease may name this incarnation as holder. Stays set until an answer shows that it does not.
    pub(crate) may_own: bool,
    /// Send time of the last successful take or renewal.
    pub(crate) renewed_at: Option<BootTime>,
    /// Since when the votes of the nodes do not suffice.
    pub(crate) wanted_since: Option<BootTime>,
    pub(crate) answered_at: Option<BootTime>,
    pub(crate) failures: u32,
    /// The seat map needs a new read, for example after a message from an unknown occupant. Such reads are rate-limited (I6).
    pub(crate) hinted: bool,
    pub(crate) next_hint_at: BootTime,
    pub(crate) hint_interval: Duration,
}

#[derive(Clone, Copy, Debug, Hash, Serialize, Deserialize)]
pub(crate) struct PendingCall {
    pub(crate) id: CallId,
    pub(crate) purpose: CallPurpose,
    pub(crate) sent_at: BootTime,
}

/// The purpose of a call to the API server.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) enum CallPurpose {
    Read,
    /// Take or renew.
    Take {
        epoch: Epoch,
        hold: Duration,
    },
    Free,
    /// Fill, request or vacate the own seat.
    Seat,
}

const MIN_POLL_INTERVAL: Duration = Duration::from_millis(150);
const MAX_POLL_INTERVAL: Duration = Duration::from_secs(1);
const MIN_RETRY_DELAY: Duration = Duration::from_millis(20);
const MAX_HINT_INTERVAL: Duration = Duration::from_secs(2);
/// No answer for longer than two of the longest polls: the API counts as unreachable.
const API_UNREACHABLE_AFTER: Duration = Duration::from_millis(2500);

impl Witness {
    pub(crate) fn new(now: BootTime) -> Self {
        Self {
            seen: None,
            call: None,
            next_id: CallId(1),
            next_call_at: now,
            next_poll_at: now,
            poll_interval: MIN_POLL_INTERVAL,
            may_own: false,
            renewed_at: None,
            wanted_since: None,
            answered_at: None,
            failures: 0,
            hinted: false,
            next_hint_at: now,
            hint_interval: MIN_POLL_INTERVAL,
        }
    }

    /// The last known content of the Lease.
    pub(crate) fn content(&self) -> Option<LeaseContent> {
        self.seen.map(|seen| seen.lease.content)
    }

    /// Polls now and resets the poll interval to its minimum.
    pub(crate) fn poll_soon(&mut self, now: BootTime) {
        self.poll_interval = MIN_POLL_INTERVAL;
        self.next_poll_at = self.next_poll_at.min(now);
    }

    /// The seat map seems to have changed.
    pub(crate) fn request_seat_map_read(&mut self, now: BootTime) {
        self.hinted |= now >= self.next_hint_at;
    }

    /// Resets the hint backoff after a real change of the seat map.
    pub(crate) fn reset_hint_backoff(&mut self) {
        self.hint_interval = MIN_POLL_INTERVAL;
    }

    pub(crate) fn fresh_observation(&self) -> Option<&Observation> {
        self.seen.as_ref().filter(|seen| seen.is_fresh)
    }

    fn record_answer(&mut self, now: BootTime) {
        self.answered_at = Some(now);
        self.failures = 0;
        self.next_call_at = now;
    }

    fn back_off(&mut self, now: BootTime, max_delay: Duration) {
        let retry = MIN_RETRY_DELAY * (1 << self.failures.min(6));
        self.failures += 1;
        self.next_call_at = now.after(retry.min(max_delay));
        if let Some(seen) = &mut self.seen {
            seen.is_fresh = false;
        }
    }

    fn record_read(&mut self, now: BootTime) {
        self.next_poll_at = now.after(self.poll_interval);
        self.poll_interval = (self.poll_interval * 3 / 2).min(MAX_POLL_INTERVAL);
        if self.hinted {
            self.hinted = false;
            self.next_hint_at = now.after(self.hint_interval);
            self.hint_interval = (self.hint_interval * 2).min(MAX_HINT_INTERVAL);
        }
    }
}

impl Node {
    /// The answer to the open call; any other is late and discarded (R14).
    pub(crate) fn on_api(
        &mut self,
        now: BootTime,
        id: CallId,
        answer: &ApiAnswer,
        effects: &mut Vec<Effect>,
    ) {
        let Some(call) = self.witness.call.filter(|call| call.id == id) else {
            return;
        };
        self.witness.call = None;
        match answer {
            ApiAnswer::Lease(lease) => self.on_lease(now, call, lease, effects),
            ApiAnswer::Missing => {
                self.note_lease(None);
                self.witness.record_answer(now);
                self.witness.seen = None;
                self.witness.record_read(now);
                self.witness.next_call_at = self.witness.next_poll_at;
            }
            ApiAnswer::Conflict => {
                self.witness.record_answer(now);
                self.witness.back_off(now, self.conflict_delay());
                self.witness.failures = 0;
            }
            ApiAnswer::Failed => self.on_call_failed(now, call),
        }
    }

    /// Whether the API has answered lately.
    pub(crate) fn has_recent_api_answer(&self, now: BootTime) -> bool {
        self.witness
            .answered_at
            .is_some_and(|at| now.since(at) < API_UNREACHABLE_AFTER)
    }

    /// Sends the call that is wanted now, if any.
    pub(crate) fn tick_witness(&mut self, now: BootTime, effects: &mut Vec<Effect>) {
        self.track_witness_need(now);
        if let Some(call) = self.witness.call {
            if now < call.sent_at.after(self.settings.timing.api_deadline) {
                return;
            }
            self.witness.call = None;
            self.on_call_failed(now, call);
        }
        if now < self.witness.next_call_at || self.settings.fixed_seats.is_some() {
            return;
        }
        if let Some((purpose, content)) = self.next_call(now) {
            self.send_call(now, purpose, content, effects);
        }
    }

    fn on_lease(
        &mut self,
        now: BootTime,
        call: PendingCall,
        lease: &LeaseView,
        effects: &mut Vec<Effect>,
    ) {
        let is_stored = self.is_stored(lease);
        self.witness.record_answer(now);
        self.note_lease(Some(lease));
        self.observe(now, lease);
        match call.purpose {
            CallPurpose::Read => self.witness.record_read(now),
            CallPurpose::Take { epoch, hold } if is_stored => {
                self.record_written_holder(lease.content.holder);
                self.count_hold(call.sent_at, epoch, hold);
            }
            CallPurpose::Take { .. } => self.on_call_failed(now, call),
            CallPurpose::Free | CallPurpose::Seat => {}
        }
        let content = lease.content;
        self.witness.may_own = self.is_own_lease(&content);
        if let Some(read) = self.witness.content() {
            self.on_lease_holder(now, &read, effects);
        }
        self.on_lease_epoch(now, &content, effects);
    }

    /// R14: the API server answers a write that changes nothing with success and stores nothing. A peer that watches the Lease then finds
    /// the same version and takes the witness, so such a take counts for nothing.
    fn is_stored(&self, lease: &LeaseView) -> bool {
        let is_same_version =
            |seen: &Observation| (seen.lease.uid, seen.lease.version) == (lease.uid, lease.version);
        !self.witness.seen.as_ref().is_some_and(is_same_version) || !holds(Rule::CountStored)
    }

    /// "Unchanged" counts from the answer of the first read (R9).
    fn observe(&mut self, now: BootTime, lease: &LeaseView) {
        match &mut self.witness.seen {
            Some(seen) => seen.update(now, lease),
            None => self.witness.seen = Some(Observation::new(now, lease)),
        }
    }

    /// R13: the incarnation may have been raised while this node's take was on its way. The holder that the take wrote is no rival.
    fn record_written_holder(&mut self, holder: Holder) {
        if let Holder::Node { incarnation, .. } = holder
            && incarnation != self.incarnation
        {
            self.former_incarnation = Some(incarnation);
        }
    }

    /// R2: a hold counts from the send time, and only for the bid that it was taken for.
    fn count_hold(&mut self, sent_at: BootTime, epoch: Epoch, hold: Duration) {
        let counted_from = if holds(Rule::SendTime) {
            sent_at
        } else {
            self.stepped_at
        };
        if let Some(bid) = self.bid.as_mut().filter(|bid| bid.epoch == epoch) {
            bid.witness_until = bid.witness_until.max(counted_from.after(hold));
            self.witness.renewed_at = Some(sent_at);
        }
    }

    /// R10: raises the bid above a newer epoch in the Lease. A candidate also exceeds an equal epoch, so that each epoch names one active.
    fn on_lease_epoch(&mut self, now: BootTime, content: &LeaseContent, effects: &mut Vec<Effect>) {
        if self.asterisk.is_giving_way() {
            // This node is dropping its bid, but its next bid must still exceed this epoch.
            return self.raise_highest_epoch(content.epoch, None);
        }
        self.on_epoch_in_api(now, content.epoch, effects);
        let is_taken = |epoch: Epoch| epoch == content.epoch && !self.is_own_lease(content);
        let is_candidate = |bid: &crate::bid::Bid| bid.promoted_at.is_none();
        if self
            .bid
            .is_some_and(|bid| is_candidate(&bid) && is_taken(bid.epoch))
        {
            self.raise_epoch(now, effects);
        }
    }

    fn on_call_failed(&mut self, now: BootTime, call: PendingCall) {
        let max_delay = if self.bid.is_some() {
            self.settings.timing.api_deadline
        } else {
            MAX_POLL_INTERVAL
        };
        if call.purpose == CallPurpose::Read {
            self.witness.record_read(now);
        }
        self.witness.back_off(now, max_delay);
    }

    fn send_call(
        &mut self,
        now: BootTime,
        purpose: CallPurpose,
        content: Option<LeaseContent>,
        effects: &mut Vec<Effect>,
    ) {
        match purpose {
            CallPurpose::Take { .. } => self.witness.may_own = true,
            // R8: stop counting the witness before the write is sent.
            CallPurpose::Free => self.uncount_witness(),
            CallPurpose::Read | CallPurpose::Seat => {}
        }
        let call = match (content, self.witness.fresh_observation()) {
            (Some(content), Some(seen)) => ApiCall::Write(LeaseWrite {
                uid: seen.lease.uid,
                version: seen.lease.version,
                content,
            }),
            _ => ApiCall::Read,
        };
        let id = self.witness.next_id;
        self.witness.next_id = CallId(id.0 + 1);
        self.witness.call = Some(PendingCall {
            id,
            purpose,
            sent_at: now,
        });
        self.save_record(effects);
        effects.push(Effect::Call { id, call });
    }

    pub(crate) fn uncount_witness(&mut self) {
        self.witness.renewed_at = None;
        if let Some(bid) = &mut self.bid {
            bid.witness_until = BootTime::default();
        }
    }

    /// Differs by seat, so that two writers do not conflict repeatedly.
    fn conflict_delay(&self) -> Duration {
        Duration::from_millis(10) * u32::from(self.settings.seat.0 % 5)
    }
}
