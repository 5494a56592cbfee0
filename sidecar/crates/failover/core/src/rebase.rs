//! For the model checker alone (feature `model`): the same node, seen from another moment.
//!
//! Two nodes that differ only in how long ago everything happened behave alike. So the checker keeps every node's clock at one value, and
//! moves all stamps back when time passes. Stamps too old to affect any rule are clamped, data used only for the history is dropped, and
//! calls are renumbered. That makes the state space finite.

use std::time::Duration;

use crate::former_active::Wait;
use crate::node::Node;
use crate::{BootTime, CallId, Cause, MAX_NODES, Timing};

/// The time shift to apply to a node.
pub struct Rebase<'a> {
    /// The node's clock after the shift.
    pub now: BootTime,
    /// How far its own stamps go back.
    pub by: Duration,
    /// How far the stamps of the peer in each seat go back: their clocks may run at other rates.
    pub peers_by: [Duration; MAX_NODES],
    /// New numbers for the Lease's versions, in the same order.
    pub version: &'a dyn Fn(u64) -> u64,
}

impl Rebase<'_> {
    /// Shifts one of the node's own stamps, clamping its age to `horizon`.
    pub(crate) fn shift_own(&self, at: BootTime, horizon: Duration) -> BootTime {
        shift_back(at, self.by).max(self.now.before(horizon))
    }

    fn shift_due(&self, at: BootTime) -> BootTime {
        self.shift_own(at, Duration::ZERO)
    }
}

/// Moves a stamp back by `by`; the far future stays unchanged.
pub fn shift_back(at: BootTime, by: Duration) -> BootTime {
    if at == BootTime::FAR_FUTURE {
        at
    } else {
        at.before(by)
    }
}

/// How long silence of the API, a restart and an API backoff matter.
const MAX_TIMEOUT: Duration = Duration::from_secs(3);
/// The backoff of calls grows no further.
const MAX_FAILURES: u32 = 6;

impl Node {
    /// The open call to the API, by its number.
    pub fn pending_call(&self) -> Option<CallId> {
        self.witness.call.map(|call| call.id)
    }

    /// The version of the Lease that it saw last.
    pub fn seen_version(&self) -> Option<u64> {
        self.witness.seen.map(|seen| seen.lease.version)
    }

    /// Moves all its stamps. The number of an open call becomes 1.
    pub fn rebase(&mut self, rebase: &Rebase<'_>) {
        let timing = *self.longest();
        self.stepped_at = rebase.now;
        self.booted_at = rebase.shift_own(self.booted_at, timing.quarantine());
        let awaited = self.suspension.limit + timing.quarantine() + timing.keepalive;
        let is_awaited = self
            .suspension
            .last_vote
            .is_some_and(|vote| vote.wait != Wait::Over);
        let horizon = if is_awaited {
            awaited
        } else {
            timing.quarantine()
        };
        self.last_granted_at = rebase.shift_own(self.last_granted_at, horizon);
        let deferral = timing.rank_delay * MAX_NODES as u32;
        self.quarantine_until = rebase.shift_own(self.quarantine_until, deferral);
        self.may_bid_at = rebase.shift_own(self.may_bid_at, deferral);
        self.next_beat_at = rebase.shift_due(self.next_beat_at);
        self.vacancy.cause = Cause::Startup;
        self.vacancy.from = None;
        self.vacancy.since = rebase.now;
        self.known_active = None;
        self.rebase_votes(rebase, &timing);
        self.rebase_peers(rebase, &timing);
        self.rebase_witness(rebase, &timing);
        let stop_horizon = if self.is_suspension_enabled() {
            timing.warntime
        } else {
            Duration::ZERO
        };
        self.asterisk
            .rebase(rebase, timing.kill_margin * 2, MAX_TIMEOUT, stop_horizon);
        self.rebase_suspension(rebase);
        if let crate::Force::Listening(until) = &mut self.force {
            *until = rebase.shift_due(*until);
        }
        let leave_limit = self.leave_limit();
        if let Some(leaving) = &mut self.leaving {
            leaving.rebase(rebase, leave_limit + MAX_TIMEOUT);
        }
    }

    fn rebase_votes(&mut self, rebase: &Rebase<'_>, timing: &Timing) {
        let vote = |at: BootTime| rebase.shift_own(at, timing.kill_margin);
        if let Some(grant) = &mut self.grant {
            grant.expires_at = vote(grant.expires_at);
        }
        let counted = self.bid.map_or_default(|bid| bid.counted);
        for (extra, until) in self.long_votes.extra.iter_mut().zip(counted) {
            if shift_back(until, rebase.by) <= rebase.now {
                *extra = Duration::ZERO;
            }
        }
        if let Some(successor) = &mut self.successor {
            successor.rebase(rebase);
        }
        if let Some(bid) = &mut self.bid {
            bid.last_quorum_at = rebase.shift_own(bid.last_quorum_at, timing.deadtime);
            bid.counted = bid.counted.map(vote);
            bid.witness_until = vote(bid.witness_until);
            bid.origin.cause = Cause::Startup;
            bid.origin.from = None;
            bid.origin.detection = Duration::ZERO;
            bid.origin.decided_at = rebase.shift_own(bid.origin.decided_at, timing.warntime);
            bid.raise_at = bid.raise_at.map(|at| rebase.shift_due(at));
            bid.promoted_at = bid.promoted_at.map(|_| rebase.now);
        }
    }

    fn rebase_peers(&mut self, rebase: &Rebase<'_>, timing: &Timing) {
        let silence = timing
            .max_silence()
            .max(timing.keepalive * 3)
            .max(timing.deadtime);
        for (peer, by) in self.peers.iter_mut().zip(rebase.peers_by) {
            peer.last_seen_at = peer.last_seen_at.map(|at| rebase.shift_own(at, silence));
            // Beyond the latest hello.
            peer.last_sent_to_at = rebase.shift_own(peer.last_sent_to_at, timing.keepalive * 4);
            peer.last_sent_at =
                shift_back(peer.last_sent_at, by).max(rebase.now.before(timing.deadtime));
            peer.ready_since = peer.ready_since.map(|_| BootTime::default());
        }
    }

    fn rebase_witness(&mut self, rebase: &Rebase<'_>, timing: &Timing) {
        let witness = &mut self.witness;
        let longest_hold = timing.observed_hold(timing.witness_hold_alone * 2);
        witness.next_id = CallId(1);
        if let Some(call) = &mut witness.call {
            call.id = CallId(1);
            call.sent_at = rebase.shift_own(call.sent_at, timing.deadtime);
            witness.next_id = CallId(2);
        }
        if let Some(seen) = &mut witness.seen {
            seen.since = rebase.shift_own(seen.since, longest_hold);
            seen.lease.version = (rebase.version)(seen.lease.version);
        }
        witness.next_call_at = rebase.shift_due(witness.next_call_at);
        witness.next_poll_at = rebase.shift_due(witness.next_poll_at);
        witness.next_hint_at = rebase.shift_due(witness.next_hint_at);
        let alone_after = timing.deadtime * 5;
        witness.renewed_at = witness
            .renewed_at
            .map(|at| rebase.shift_own(at, timing.witness_hold_alone));
        witness.wanted_since = witness
            .wanted_since
            .map(|at| rebase.shift_own(at, alone_after));
        witness.answered_at = witness
            .answered_at
            .map(|at| rebase.shift_own(at, MAX_TIMEOUT));
        witness.failures = witness.failures.min(MAX_FAILURES);
    }
}
