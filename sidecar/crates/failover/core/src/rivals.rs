//! R15: resolving a split brain. While clocks run, votes and margins prevent two actives. Two cases remain: a whole machine was paused,
//! including its clock and kernel timers (its votes then appear valid), and a node that deliberately serves without
//! votes (`onQuorumLoss: Continue`, R20).
//!
//! An active stops only on newer evidence from others, never for a higher epoch alone (R10). A voter that bids, or has voted for another
//! node, no longer votes for this one, whatever this node's clock says. Of two actives, the one with the higher epoch was promoted later,
//! so the other stops.
//!
//! ```text
//!  Active ── outranked by one that serves, or a vote is void ──► Stopping ── confirmed (R4) ──► Standby
//!         └─ the votes that are left cover the deadline: goes on
//! ```

use std::time::Duration;

use crate::asterisk::AfterStop;
use crate::bid::Vacancy;
use crate::node::Node;
use crate::rule::{Rule, holds};
use crate::{BootTime, Cause, Effect, Epoch, Holder, LeaseContent, Message, Notice, Seat};

/// The fields of a rival's message beside its epoch.
#[derive(Clone, Copy)]
pub(crate) struct Claim {
    /// The sender serves.
    pub(crate) serves: bool,
    /// This is the sender's newest message, so any of its acks that still count are older.
    pub(crate) is_newest: bool,
    /// The claim to serve may be stale: the message was delayed for longer than `claim_lifetime`, or is the first of a new incarnation.
    pub(crate) may_be_stale: bool,
}

impl Node {
    /// Handles a peer's latest message if it is a bid, or a refusal because the peer's vote is taken.
    pub(crate) fn on_rival_claim(
        &mut self,
        now: BootTime,
        message: &Message,
        claim: Claim,
        effects: &mut Vec<Effect>,
    ) {
        if !holds(Rule::YieldToRivals) {
            return;
        }
        if claim.is_newest {
            self.void_vote(now, message.from);
        }
        if !self.is_serving() || self.is_deadline_expiring(now) {
            return;
        }
        let is_outranked = claim.serves
            && !claim.may_be_stale
            && self.is_outranked_by(message.from, message.epoch);
        if is_outranked || self.has_lost_votes(now) {
            self.stop_for_rival(now, effects);
        }
    }

    /// For how long a claim to serve may be delayed. One that was sent before this node's promotion tells of its predecessor, unless that may serve
    /// on without a quorum.
    pub(crate) fn claim_lifetime(&self, now: BootTime) -> Duration {
        let deadtime = self.longest().deadtime;
        match self.bid.and_then(|bid| bid.promoted_at) {
            Some(at) if !self.may_serve_without_quorum() => deadtime.min(now.since(at)),
            _ => deadtime,
        }
    }

    /// Stops counting the witness if another node has taken the Lease, and gives way if that loses the quorum.
    pub(crate) fn on_lease_holder(
        &mut self,
        now: BootTime,
        content: &LeaseContent,
        effects: &mut Vec<Effect>,
    ) {
        // This node may have raised its incarnation several times since it wrote the Lease.
        let own = self.settings.occupant;
        let is_held_by_other =
            matches!(content.holder, Holder::Node { occupant, .. } if occupant != own);
        let counts = self.bid.is_some_and(|bid| bid.witness_until > now);
        if !is_held_by_other || !counts || !holds(Rule::YieldToRivals) {
            return;
        }
        self.uncount_witness();
        if self.is_serving() && self.has_lost_votes(now) {
            self.stop_for_rival(now, effects);
        }
    }

    /// Drops the bid once Asterisk has stopped for a rival.
    pub(crate) fn give_up_bid(&mut self, now: BootTime, cause: Cause, effects: &mut Vec<Effect>) {
        let Some(bid) = self.bid else { return };
        self.vacancy = Vacancy {
            cause,
            from: Some(self.settings.seat),
            since: now,
        };
        // Wait for the rival's beat before bidding again.
        let rebid_delay = self.settings.timing.keepalive * 2;
        self.may_bid_at = self.may_bid_at.max(now.after(rebid_delay));
        self.drop_bid(now, effects);
        if bid.promoted_at.is_some() {
            let epoch = bid.epoch;
            effects.push(Effect::Notice(Notice::Demoted { epoch, cause }));
        }
    }

    /// Messages queued during a process pause arrive after the kernel's kill. That is an expired deadline, not contention.
    fn is_deadline_expiring(&self, now: BootTime) -> bool {
        let deadline = self.asterisk.latest_deadline();
        deadline.is_none_or(|deadline| self.is_stop_due(now, deadline))
    }

    /// Both actives compare the same values, so exactly one is outranked.
    fn is_outranked_by(&self, seat: Seat, epoch: Epoch) -> bool {
        let own = self.settings.seat;
        self.bid.is_some_and(|bid| (epoch, own) > (bid.epoch, seat))
    }

    fn void_vote(&mut self, now: BootTime, seat: Seat) {
        if let Some(bid) = &mut self.bid {
            let counted = &mut bid.counted[usize::from(seat.0)];
            if *counted > now {
                *counted = BootTime::default();
            }
        }
    }

    /// Never true for an inherited deadline, whose votes are unknown, or for a node configured to continue without a quorum.
    fn has_lost_votes(&self, now: BootTime) -> bool {
        !self.may_serve_without_quorum()
            && !self.asterisk.is_inherited()
            && !self.covers_deadline(self.authority(now))
    }

    fn stop_for_rival(&mut self, now: BootTime, effects: &mut Vec<Effect>) {
        self.begin_stop(now, AfterStop::GiveWay, Cause::Contention, effects);
    }
}
