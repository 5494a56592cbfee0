//! Computes until when a node may serve, and the deadline given to the kernel (R1, R3).

use std::time::Duration;

use crate::node::Node;
use crate::seat_count::voter_count;
use crate::{BootTime, Confirmed, Effect, MAX_NODES, Seat};

impl Node {
    /// The number of seats in the seat map; the configured number until the map is read.
    pub(crate) fn node_count(&self) -> u8 {
        self.membership
            .seats
            .map_or(self.settings.nodes, |seats| seats.count)
    }

    /// An even number of nodes has the witness as its last voter.
    pub(crate) fn has_witness(&self) -> bool {
        self.node_count().is_multiple_of(2) && self.settings.fixed_seats.is_none()
    }

    /// When the quorum expires, counting all votes.
    pub(crate) fn authority(&self, now: BootTime) -> BootTime {
        let witness = self
            .bid
            .map_or(BootTime::default(), |bid| bid.witness_until);
        self.authority_by(now, witness, |_| true)
    }

    /// The authority left after freeing the witness (R8), not counting leaving peers. With two nodes, a peer whose seat is requested counts
    /// as leaving: it can be struck only once the witness covers the deadline (R13 2a).
    pub(crate) fn authority_without_witness(&self, now: BootTime) -> BootTime {
        let is_of_two = self.node_count() == 2;
        let is_leaving =
            |seat: Seat| self.peer(seat).is_leaving || (is_of_two && self.is_requested(seat));
        self.authority_by(now, BootTime::default(), |seat| !is_leaving(seat))
    }

    /// The authority left after retiring the witness (R13): the votes of all nodes.
    pub(crate) fn authority_of_nodes(&self, now: BootTime) -> BootTime {
        self.authority_by(now, BootTime::default(), |_| true)
    }

    /// The authority left after striking one peer (R13).
    pub(crate) fn authority_without(&self, now: BootTime, left_out: Seat) -> BootTime {
        self.authority_by(now, self.witness_until(), |seat| seat != left_out)
    }

    /// The authority left after dismissing a peer. Another leaver's vote does not count, since that one may have been dismissed already.
    pub(crate) fn authority_without_leavers(&self, now: BootTime) -> BootTime {
        self.authority_by(now, self.witness_until(), |seat| {
            !self.peer(seat).is_leaving
        })
    }

    fn witness_until(&self) -> BootTime {
        self.bid
            .map_or(BootTime::default(), |bid| bid.witness_until)
    }

    /// When a quorum last confirmed the bid. A vote counts from the send time of the message that it answers (R2).
    pub(crate) fn confirmed(&self, now: BootTime) -> Confirmed {
        let counted = self.configured_grant();
        let (own, vote) = (now.after(counted), |seat| self.configured_until(seat));
        let since = |witness| self.quorum_until(own, witness, vote).before(counted);
        Confirmed {
            by_nodes_at: since(BootTime::default()),
            beside_witness_at: since(own),
        }
    }

    /// Whether `authority` outlasts the kernel's deadline plus the kill margin.
    pub(crate) fn covers_deadline(&self, authority: BootTime) -> bool {
        match self.asterisk.latest_deadline() {
            Some(deadline) => authority >= deadline.after(self.kill_margin()),
            None => true,
        }
    }

    /// Whether the votes left out of `authority` can be dropped: the rest cover the deadline, or the node already serves without a quorum.
    pub(crate) fn is_authority_sufficient(&self, now: BootTime, authority: BootTime) -> bool {
        self.covers_deadline(authority) || self.is_without_quorum(now)
    }

    /// Whether more authority is left than an orderly stop needs.
    pub(crate) fn has_time_to_serve(&self, now: BootTime) -> bool {
        self.bid.is_some() && self.leaves_time_to_serve(now, self.deadline_to_arm(now))
    }

    /// Whether Asterisk could serve under this deadline before its orderly stop begins.
    pub(crate) fn leaves_time_to_serve(&self, now: BootTime, deadline: BootTime) -> bool {
        deadline > now.after(self.settings.timing.stop_lead())
    }

    /// Whether the orderly stop, or the suspension, is due under the deadline that was ordered last.
    pub(crate) fn is_stop_due(&self, now: BootTime, deadline: BootTime) -> bool {
        deadline <= now.after(self.stop_lead())
    }

    /// R3: the authority less the kill's latency; never more than T ahead (the lone active).
    pub(crate) fn deadline_to_arm(&self, now: BootTime) -> BootTime {
        let cap = now.after(self.settings.timing.deadtime);
        let authority = if self.is_continuing_without_votes(now) {
            now.after(self.counted_grant())
        } else {
            self.authority(now)
        };
        authority.before(self.kill_margin()).min(cap)
    }

    /// `onQuorumLoss: Continue` and R20: whether the active's votes are about to expire, so that it extends the deadline without them.
    fn is_continuing_without_votes(&self, now: BootTime) -> bool {
        let fresh = now
            .after(self.counted_grant())
            .before(self.settings.timing.warntime);
        let is_promoted = self.bid.is_some_and(|bid| bid.promoted_at.is_some());
        self.may_serve_without_quorum()
            && (is_promoted || self.is_forced())
            && !self.asterisk.is_stopping()
            && self.authority(now) < fresh
    }

    /// Whether the deadline exceeds the authority, which only `onQuorumLoss: Continue` and R20 allow.
    pub(crate) fn is_without_quorum(&self, now: BootTime) -> bool {
        self.may_serve_without_quorum() && !self.covers_deadline(self.authority(now))
    }

    /// Arms or extends the kernel's deadline when the votes allow it.
    pub(crate) fn push_deadline(&mut self, now: BootTime, effects: &mut Vec<Effect>) {
        if !self.has_time_to_serve(now) || self.asterisk.is_stopping() || self.awaits_resumption() {
            return;
        }
        let deadline = self.deadline_to_arm(now);
        let is_due = match self.asterisk.latest_deadline() {
            None => self.condition.is_ready && !self.is_leaving(),
            Some(current) => self.should_extend_deadline(now, current, deadline),
        };
        if is_due {
            self.save_record(effects);
            self.order_deadline(deadline);
            effects.push(Effect::Arm { deadline });
        }
    }

    /// Each beat's gain is sent, since a pause of the machine may last only until the deadline. Once acks are overdue, any gain is sent,
    /// so that no authority goes unused.
    fn should_extend_deadline(&self, now: BootTime, current: BootTime, deadline: BootTime) -> bool {
        let timing = &self.settings.timing;
        let gain = deadline.since(current);
        let fresh = now
            .after(self.counted_grant())
            .before(timing.keepalive * 3 / 2);
        let is_overdue = self.authority(now) < fresh && !self.is_continuing_without_votes(now);
        let least_gain = if self.has_earlier_rules {
            timing.keepalive * 7 / 4
        } else {
            timing.keepalive / 2
        };
        gain >= least_gain || (gain > Duration::ZERO && is_overdue)
    }

    /// The Q-th latest expiry (Q = quorum) among the votes of this node, the counted peers and the witness.
    pub(crate) fn authority_by(
        &self,
        now: BootTime,
        witness_until: BootTime,
        counts: impl Fn(Seat) -> bool,
    ) -> BootTime {
        let vote = |seat: Seat| match &self.bid {
            Some(bid) if counts(seat) => bid.counted[usize::from(seat.0)],
            _ => BootTime::default(),
        };
        self.quorum_until(now.after(self.counted_grant()), witness_until, vote)
    }

    fn quorum_until(
        &self,
        own_until: BootTime,
        witness_until: BootTime,
        vote: impl Fn(Seat) -> BootTime,
    ) -> BootTime {
        if self.bid.is_none() {
            return BootTime::default();
        }
        let mut votes = [BootTime::default(); MAX_NODES + 1];
        for seat in self.peer_seats() {
            votes[usize::from(seat.0)] = vote(seat);
        }
        votes[usize::from(self.settings.seat.0)] = own_until;
        if self.has_witness() {
            votes[MAX_NODES] = witness_until;
        }
        votes.sort_unstable_by(|a, b| b.cmp(a));
        votes[self.quorum() - 1]
    }

    /// Votes that make a majority.
    pub(crate) fn quorum(&self) -> usize {
        self.voters() / 2 + 1
    }

    /// The configured nodes, and the witness of an even number.
    pub(crate) fn voters(&self) -> usize {
        usize::from(voter_count(self.node_count()))
    }
}
