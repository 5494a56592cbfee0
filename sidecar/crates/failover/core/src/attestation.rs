//! R18: the proof that no other node has served since this node's authority ended, which a suspended Asterisk needs to go on.
//!
//! Any node that served had a majority, which shares a voter with this node's. So each member of this node's majority attests that it has done
//! nothing for another since a vote that this node got while its authority lasted. The proof needs no clock: a voter names the epoch at which
//! its unbroken row of votes for this node began. A vote for another, or serving, raises the voter's highest epoch, so a row that begins after that has a
//! higher epoch than any vote before it.

use serde::{Deserialize, Serialize};

use crate::former_active::Wait;
use crate::node::Node;
use crate::rule::{Rule, holds};
use crate::{BootTime, Epoch, Holder, Incarnation, LeaseView, MAX_NODES, Message, Occupant, Seat};

/// The candidate that this node has voted for last, unless this node has ordered a deadline since. Its own bids break no row.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct LastVote {
    pub(crate) candidate: (Seat, Occupant, Incarnation),
    /// The epoch of the first vote in the row.
    since: Epoch,
    pub(crate) wait: Wait,
}

/// By seat: the voter's incarnation, and the epoch of its vote.
pub(crate) type Votes = [Option<(Incarnation, Epoch)>; MAX_NODES];

/// What the voters have said, as the node with the Asterisk keeps it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct Evidence {
    /// This node has been without authority since its Asterisk last had a deadline.
    has_lapsed: bool,
    /// By seat: the last vote before that. `None`: this voter can attest nothing, and may have voted for another node.
    pub(crate) votes: Votes,
    /// By seat: the vote that counts now came with an attestation.
    is_attested: [bool; MAX_NODES],
    /// No other node can have counted on the witness since the authority ended.
    is_lease_unchanged: bool,
    /// Another node was seen to take the Lease since then.
    is_lease_taken: bool,
}

impl Evidence {
    pub(crate) fn forget_lapse(&mut self) {
        *self = Self {
            votes: self.votes,
            ..Self::default()
        };
    }

    /// The seat's occupant has changed, or has said that its vote is another node's.
    pub(crate) fn forget_voter(&mut self, seat: Seat) {
        self.votes[usize::from(seat.0)] = None;
        self.is_attested[usize::from(seat.0)] = false;
    }
}

impl Node {
    /// Notes a vote that this node gives.
    pub(crate) fn note_vote_given(
        &mut self,
        candidate: (Seat, Occupant, Incarnation),
        epoch: Epoch,
    ) {
        let last_vote = &mut self.suspension.last_vote;
        if last_vote.is_none_or(|vote| vote.candidate != candidate) {
            *last_vote = Some(LastVote {
                candidate,
                since: epoch,
                wait: Wait::Over,
            });
        }
    }

    /// The epoch since which all of this node's votes have gone to the candidate that has its vote now.
    pub(crate) fn voted_since(&self) -> Epoch {
        let last_vote = self.suspension.last_vote;
        last_vote.expect("a vote was just given").since
    }

    /// Runs before each input, which may bring new votes: so no gap in the authority goes unseen.
    pub(crate) fn track_lapse(&mut self, now: BootTime) {
        let has_asterisk = !self.asterisk.is_idle() || self.suspension.suspended.is_some();
        if !has_asterisk {
            return self.suspension.evidence.forget_lapse();
        }
        let is_covered = self.asterisk.latest_deadline().is_some_and(|at| at > now);
        if self.suspension.evidence.has_lapsed || is_covered || self.authority(now) > now {
            return;
        }
        // Another holder may count on the witness without a further write.
        let is_free_or_own = self
            .witness
            .content()
            .is_some_and(|content| content.holder == Holder::Nobody || self.is_own_lease(&content));
        let evidence = &mut self.suspension.evidence;
        evidence.has_lapsed = true;
        evidence.is_lease_unchanged = is_free_or_own;
    }

    /// Notes the vote that counts for its seat from now on. `since` is what it attests.
    pub(crate) fn note_vote_counted(&mut self, ack: &Message, since: Option<Epoch>) {
        let (evidence, seat) = (&mut self.suspension.evidence, usize::from(ack.from.0));
        if !evidence.has_lapsed {
            evidence.votes[seat] = Some((ack.incarnation, ack.epoch));
            return;
        }
        let is_unbroken = |since| {
            evidence.votes[seat].is_some_and(|(incarnation, epoch)| {
                incarnation == ack.incarnation && since <= epoch
            })
        };
        let has_restarted = evidence.votes[seat].is_some_and(|(it, _)| it != ack.incarnation);
        // A plain vote answers a beat from before the suspension.
        match since.map(is_unbroken) {
            Some(false) if !has_restarted => evidence.forget_voter(ack.from),
            is_unbroken => evidence.is_attested[seat] = is_unbroken == Some(true),
        }
    }

    /// Compares an answer of the API server with the Lease as it was known. Only this node writes itself as the holder, and only over a version that
    /// it has seen; so its own hold is no change, also where the answer to that write was lost.
    pub(crate) fn note_lease(&mut self, read: Option<&LeaseView>) {
        if !self.suspension.evidence.has_lapsed {
            return;
        }
        let known = self.witness.seen.map(|seen| seen.lease);
        let is_unchanged = read.zip(known).is_some_and(|(read, known)| {
            read.uid == known.uid
                && (read.version <= known.version || self.is_own_lease(&read.content))
        });
        let holder = read.map(|read| read.content.holder);
        let evidence = &mut self.suspension.evidence;
        evidence.is_lease_taken |= evidence.is_lease_unchanged
            && !is_unchanged
            && matches!(holder, Some(Holder::Node { seat, .. }) if seat != self.settings.seat);
        evidence.is_lease_unchanged &= is_unchanged;
    }

    pub(crate) fn has_other_taken_lease(&self) -> bool {
        self.suspension.evidence.is_lease_taken && holds(Rule::AttestWitness)
    }

    /// Whether Asterisk may be resumed: the authority has never ended, or rests on attested votes.
    pub(crate) fn has_attested_quorum(&self, now: BootTime) -> bool {
        let (evidence, Some(bid)) = (&self.suspension.evidence, &self.bid) else {
            return false;
        };
        if !evidence.has_lapsed {
            return self.has_time_to_serve(now);
        }
        let witness_until = if self.witness_attests() {
            bid.witness_until
        } else {
            BootTime::default()
        };
        let attests =
            |seat: Seat| evidence.is_attested[usize::from(seat.0)] || !holds(Rule::AttestVotes);
        let authority = self.authority_by(now, witness_until, attests);
        self.leaves_time_to_serve(now, authority.before(self.kill_margin()))
    }

    /// Whether the voters that could still attest are a majority with this node.
    pub(crate) fn may_be_attested(&self) -> bool {
        let evidence = &self.suspension.evidence;
        let may_attest = |seat: &Seat| {
            let vote = evidence.votes[usize::from(seat.0)];
            let peer = self.peer(*seat);
            // A new sidecar has not heard every voter yet.
            vote.is_some_and(|(it, _)| it == peer.incarnation || peer.last_seen_at.is_none())
                || !holds(Rule::AttestVotes)
        };
        let witness = usize::from(self.has_witness() && self.witness_attests());
        let voters = 1 + self.peer_seats().filter(may_attest).count() + witness;
        !evidence.has_lapsed || voters >= self.quorum()
    }

    /// Whether a voter that fell silent with the others has not answered yet. Where two votes are a majority, one for another node shows that
    /// it has served. Among more nodes it shows nothing: those that stay connected in an outage may vote before they notice it.
    pub(crate) fn awaits_attestation(&self, lapsed_at: BootTime) -> bool {
        let (votes, Some(bid)) = (&self.suspension.evidence.votes, &self.bid) else {
            return false;
        };
        let timing = self.longest();
        let fell_silent_at = lapsed_at.before(timing.deadtime + timing.warntime);
        let has_answered = |seat: Seat| bid.counted[usize::from(seat.0)] > self.stepped_at;
        let has_voted_for_another =
            |seat: Seat| votes[usize::from(seat.0)].is_none() && has_answered(seat);
        let is_awaited = |seat: Seat| {
            let peer = self.peer(seat);
            votes[usize::from(seat.0)].is_some_and(|(it, _)| it == peer.incarnation)
                && peer.last_seen_at >= Some(fell_silent_at)
                && !has_answered(seat)
        };
        let is_one_vote_enough = self.quorum() == 2 || self.is_before_0_7;
        let has_other_served = is_one_vote_enough && self.peer_seats().any(has_voted_for_another);
        self.peer_seats().any(is_awaited) && !has_other_served
    }

    fn witness_attests(&self) -> bool {
        self.suspension.evidence.is_lease_unchanged || !holds(Rule::AttestWitness)
    }
}
