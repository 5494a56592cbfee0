//! Granting this node's vote, and its expiry or release (R5, R6, R7, R10, R11).

use serde::{Deserialize, Serialize};

use crate::bid::Vacancy;
use crate::handover::Successor;
use crate::node::Node;
use crate::rule::{Rule, holds};
use crate::{
    Body, BootTime, Cause, Effect, Epoch, Incarnation, Message, Occupant, Refusal, Seat, Timing,
};

/// A vote granted to a peer. No other node gets it until it expires or is released.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct Grant {
    pub(crate) candidate: Seat,
    pub(crate) occupant: Occupant,
    pub(crate) incarnation: Incarnation,
    pub(crate) epoch: Epoch,
    pub(crate) expires_at: BootTime,
}

impl Grant {
    /// When the vote was granted or last renewed.
    pub(crate) fn granted_at(&self, timing: &Timing) -> BootTime {
        self.expires_at.before(timing.deadtime)
    }

    /// When the candidate counts as silent.
    pub(crate) fn silent_at(&self, timing: &Timing) -> BootTime {
        self.granted_at(timing).after(timing.warntime)
    }

    /// Whether the grant belongs to the sender's exact incarnation.
    pub(crate) fn matches_sender(&self, message: &Message) -> bool {
        self.matches_occupant(message) && self.incarnation == message.incarnation
    }

    fn matches_occupant(&self, message: &Message) -> bool {
        self.candidate == message.from && self.occupant == message.occupant
    }
}

impl Node {
    /// A candidate, or the active, asks for the vote, or renews it.
    pub(crate) fn on_beat(
        &mut self,
        now: BootTime,
        beat: &Message,
        is_active: bool,
        effects: &mut Vec<Effect>,
    ) {
        let is_suspended = beat.body == Body::SuspendedBeat;
        let has_calls = is_active || is_suspended;
        if is_active {
            self.end_overtaken_handover(now, beat);
        }
        let is_too_early = !has_calls && self.keeps_vote_from(beat);
        if is_too_early || !self.yields_to(now, beat, has_calls, effects) || !self.may_grant(beat) {
            return self.refuse(now, beat, has_calls, effects);
        }
        if is_suspended {
            self.known_active = None;
        }
        if is_active {
            self.known_active = Some((beat.from, beat.epoch));
            self.vacancy = Vacancy {
                cause: Cause::NodeSilent,
                from: Some(beat.from),
                since: now,
            };
        }
        let is_accepted =
            |successor: &Successor| successor.seat == beat.from && beat.epoch >= successor.epoch;
        if let Some(successor) = self.successor.filter(is_accepted) {
            self.forget_successor(now, successor);
        }
        self.grant_vote(now, beat.from, beat.occupant, beat.incarnation, beat.epoch);
        self.note_former_active(beat);
        let beat_sent_at = beat.sent_at;
        let body = if is_suspended {
            let since = self.voted_since();
            Body::Attestation {
                beat_sent_at,
                since,
            }
        } else {
            Body::Ack { beat_sent_at }
        };
        self.send(now, beat.from, beat.epoch, body, effects);
        self.send_hellos_with_ack(now, beat.from, effects);
    }

    /// R6: frees only the grant of exactly the sender's incarnation, at or below that epoch.
    pub(crate) fn on_release(
        &mut self,
        now: BootTime,
        release: &Message,
        effects: &mut Vec<Effect>,
    ) {
        let is_exact = |grant: Grant| grant.matches_sender(release) && grant.epoch <= release.epoch;
        if !self.grant.is_some_and(is_exact) {
            return;
        }
        self.grant = None;
        // An epoch above a successor's means that it has served or another node has bid, so the next promotion is a separate move.
        let highest = self.highest_epoch.max(release.epoch);
        self.may_bid_at = now;
        self.witness.poll_soon(now);
        if self
            .known_active
            .is_some_and(|(seat, _)| seat == release.from)
        {
            self.known_active = None;
            self.vacancy = Vacancy {
                cause: self.cause_of_release(release),
                from: Some(release.from),
                since: now,
            };
        }
        match self.successor.take() {
            Some(successor) if highest > successor.epoch => self.forget_successor(now, successor),
            Some(successor) => self.on_declined(now, successor, effects),
            None => self.await_successor(now, release),
        }
    }

    /// A leaving active's release is planned, unless another node has bid since: that node may have served and then failed.
    fn cause_of_release(&self, release: &Message) -> Cause {
        let is_latest = release.epoch >= self.highest_epoch;
        if is_latest && self.peer(release.from).is_leaving {
            Cause::PodDeleted
        } else {
            Cause::QuorumLost
        }
    }

    /// Takes back a vote whose T has passed.
    pub(crate) fn expire_grant(&mut self, now: BootTime) {
        if self.grant.is_some_and(|grant| now >= grant.expires_at) {
            self.grant = None;
            if let Some(successor) = self.successor {
                self.forget_successor(now, successor);
            }
            self.known_active = None;
            self.may_bid_at = self.may_bid_at.max(now);
        }
    }

    /// Gives the vote, or renews it, for T from now.
    pub(crate) fn grant_vote(
        &mut self,
        now: BootTime,
        candidate: Seat,
        occupant: Occupant,
        incarnation: Incarnation,
        epoch: Epoch,
    ) {
        self.raise_highest_epoch(epoch, Some((candidate, incarnation)));
        self.note_vote_given((candidate, occupant, incarnation), epoch);
        self.last_granted_at = now;
        let expires_at = now.after(self.longest().deadtime);
        self.grant = Some(Grant {
            candidate,
            occupant,
            incarnation,
            epoch,
            expires_at,
        });
    }

    /// Remembers an epoch above all seen, and whose it is.
    pub(crate) fn raise_highest_epoch(&mut self, epoch: Epoch, owner: Option<(Seat, Incarnation)>) {
        if epoch > self.highest_epoch {
            self.highest_epoch = epoch;
            self.highest_epoch_of = owner;
        } else if epoch == self.highest_epoch && self.highest_epoch_of.is_none() {
            self.highest_epoch_of = owner;
        }
    }

    /// Restores a recorded grant, valid for a full T from the restart (R7).
    pub(crate) fn resumed_grant(
        &self,
        now: BootTime,
        (candidate, occupant, incarnation, epoch): (Seat, Occupant, Incarnation, Epoch),
    ) -> Grant {
        let expires_at = now.after(self.longest().deadtime);
        Grant {
            candidate,
            occupant,
            incarnation,
            epoch,
            expires_at,
        }
    }

    /// R11: a candidate that is not serving drops its bid for an active, a suspended node or a better candidate.
    fn yields_to(
        &mut self,
        now: BootTime,
        beat: &Message,
        has_calls: bool,
        effects: &mut Vec<Effect>,
    ) -> bool {
        if self.bid.is_none() {
            return true;
        }
        // The former active's last beat may arrive after its handover.
        if beat.sent_at < self.peer(beat.from).last_sent_at && !self.is_before_0_6 {
            return false;
        }
        let is_chosen = self.is_forced() || self.is_chosen_successor(now);
        if !self.asterisk.is_idle() || !(has_calls || (self.is_better(beat.from) && !is_chosen)) {
            return false;
        }
        self.drop_bid(now, effects);
        true
    }

    fn may_grant(&self, beat: &Message) -> bool {
        let is_free = match &self.grant {
            Some(grant) => grant.matches_sender(beat) || !holds(Rule::OneGrant),
            None => true,
        };
        is_free && beat.epoch >= self.highest_epoch && !self.is_epoch_taken(beat)
    }

    /// Two candidates may have chosen the same epoch; only the first one seen gets it.
    fn is_epoch_taken(&self, beat: &Message) -> bool {
        beat.epoch == self.highest_epoch
            && self
                .highest_epoch_of
                .is_some_and(|owner| owner != (beat.from, beat.incarnation))
    }

    /// R10: a refusal grants nothing. It tells the candidate which epoch to exceed, and gives it time to retry.
    fn refuse(
        &mut self,
        now: BootTime,
        beat: &Message,
        has_calls: bool,
        effects: &mut Vec<Effect>,
    ) {
        if self.bid.is_none() && self.grant.is_none() {
            if self.is_epoch_taken(beat) {
                self.highest_epoch = self.next_epoch();
                self.highest_epoch_of = None;
            }
            if has_calls || self.is_better(beat.from) {
                let raised_by = now.after(self.settings.timing.keepalive * 2);
                self.may_bid_at = self.may_bid_at.max(raised_by);
            }
        } else if self.bid.is_none() && self.is_better(beat.from) && !self.is_before_0_6 {
            // R11: the vote may expire in the next moment, and that node's next beat must come before this one's bid.
            let repeated_by = now.after(self.settings.timing.rank_delay);
            self.may_bid_at = self.may_bid_at.max(repeated_by);
        }
        let (because, epoch) = self.refusal(beat);
        self.send(now, beat.from, epoch, Body::Nack { because }, effects);
    }

    fn refusal(&self, beat: &Message) -> (Refusal, Epoch) {
        let highest = self.highest_epoch;
        match (&self.bid, &self.grant) {
            (Some(bid), _) if self.is_serving() => (Refusal::Serving, bid.epoch),
            (Some(_), _) => (Refusal::Committed, highest),
            (None, Some(grant)) if !grant.matches_occupant(beat) => (Refusal::Committed, highest),
            // Includes a candidate that raised its incarnation: it still counts the vote granted to the former one.
            (None, _) => (Refusal::EpochTooLow, highest),
        }
    }
}
