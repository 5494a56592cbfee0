//! The witness: when the Lease is read, taken, renewed and freed (R8, R9, the lone active).
//!
//! Only decisions; the calls themselves are in `lease_calls`.

use std::time::Duration;

use crate::lease_calls::CallPurpose;
use crate::node::Node;
use crate::observation::Observation;
use crate::rule::{Rule, holds};
use crate::{BootTime, Holder, LeaseContent};

impl Node {
    /// Whether to use the long hold: after depending on the witness for 5 T, or at once if all other seats are empty or the other node of two
    /// leaves. Then no node could take over sooner (a newcomer must fill a seat and finish its quarantine), and a rollout is keeping the API server busy.
    pub(crate) fn is_alone(&self, now: BootTime) -> bool {
        let alone_after = if self.is_only_occupant() || self.is_only_peer_leaving() {
            Duration::ZERO
        } else {
            self.settings.timing.deadtime * 5
        };
        self.witness
            .wanted_since
            .is_some_and(|since| now >= since.after(alone_after))
    }

    /// Whether the other node of two must go on voting: with the short hold alone, half a second without the API server ends the service.
    pub(crate) fn awaits_long_hold(&self, now: BootTime) -> bool {
        // A hold is renewed after a third of its time, so less than half is left only if renewals fail.
        let needed_until = now.after(self.settings.timing.witness_hold_alone / 2);
        let is_held_long = self.bid.is_some_and(|bid| bid.witness_until > needed_until);
        self.is_only_peer_leaving() && !is_held_long
    }

    fn is_only_peer_leaving(&self) -> bool {
        self.node_count() == 2 && self.peer_seats().all(|seat| self.peer(seat).is_leaving)
    }

    fn is_only_occupant(&self) -> bool {
        self.membership.seats.is_some_and(|seats| {
            self.peer_seats()
                .all(|seat| seats.occupants[usize::from(seat.0)].is_none())
        })
    }

    /// When a call is due, or its deadline.
    pub(crate) fn schedule_witness_ticks(&self, schedule: &mut impl FnMut(BootTime)) {
        let timing = &self.settings.timing;
        if let Some(call) = self.witness.call {
            schedule(call.sent_at.after(timing.api_deadline));
        }
        schedule(self.witness.next_call_at);
        schedule(self.witness.next_poll_at);
        if let Some(seen) = &self.witness.seen {
            schedule(
                seen.since
                    .after(timing.observed_hold(seen.lease.content.hold)),
            );
        }
        if let Some(bid) = &self.bid {
            let votes = self.authority_without_witness(self.stepped_at);
            schedule(votes.before(self.counted_grant()).after(timing.warntime));
            schedule(bid.origin.decided_at.after(timing.rank_delay));
            if let Some(renewed_at) = self.witness.renewed_at {
                schedule(renewed_at.after(self.renewal_interval()));
            }
        }
    }

    pub(crate) fn next_call(&self, now: BootTime) -> Option<(CallPurpose, Option<LeaseContent>)> {
        let Some(seen) = self.witness.fresh_observation() else {
            return self
                .needs_lease_read(now)
                .then_some((CallPurpose::Read, None));
        };
        let content = seen.lease.content;
        if self.has_departed() {
            self.vacate_call(now, &content)
        } else if !self.is_seated() {
            self.admission_call(now, seen)
        } else {
            self.next_witness_call(now, seen)
        }
    }

    /// Whether a read is needed now, given that there is no fresh copy of the Lease.
    fn needs_lease_read(&self, now: BootTime) -> bool {
        let is_polling = now >= self.witness.next_poll_at;
        let owns = self.has_witness() && self.witness.may_own;
        if self.has_departed() {
            return is_polling && self.may_vacate_own_seat(now);
        }
        let is_new = self
            .witness
            .content()
            .is_some_and(|read| self.is_recreated_lease(&read));
        self.needs_witness(now)
            || owns
            || (is_polling && is_new)
            || (is_polling
                && (!self.is_seated()
                    || self.should_prefetch_lease(now)
                    || self.lacks_votes_without_witness(now)))
            || self.witness.hinted
    }

    fn next_witness_call(
        &self,
        now: BootTime,
        seen: &Observation,
    ) -> Option<(CallPurpose, Option<LeaseContent>)> {
        let content = seen.lease.content;
        let read = Some((CallPurpose::Read, None));
        let is_polling = now >= self.witness.next_poll_at;
        if self.witness.hinted {
            read
        } else if self.needs_witness(now) {
            if self.may_take(now, seen) && !self.is_cut_off() {
                return self
                    .is_take_due(now, &content)
                    .then(|| self.take_call(now, &content));
            }
            read.filter(|_| is_polling)
        } else if self.has_witness() && self.is_own_lease(&content) {
            self.may_free(now)
                .then(|| (CallPurpose::Free, Some(self.freed_content(&content))))
        } else if self.is_recreated_lease(&content) {
            let can_free = self.may_take(now, seen) && self.may_free(now);
            can_free.then(|| (CallPurpose::Free, Some(self.freed_content(&content))))
        } else {
            read.filter(|_| {
                is_polling
                    && (self.should_prefetch_lease(now) || self.lacks_votes_without_witness(now))
            })
        }
    }

    /// The votes of the nodes are older than warntime.
    fn lacks_votes(&self, now: BootTime) -> bool {
        let warntime = self.settings.timing.warntime;
        let fresh = now.after(self.counted_grant()).before(warntime);
        self.bid.is_some() && self.authority_without_witness(now) < fresh
    }

    /// Votes are lacking and there is no witness. The Lease is still worth reading: the number of seats may just have been lowered, which adds one.
    fn lacks_votes_without_witness(&self, now: BootTime) -> bool {
        !self.has_witness() && self.lacks_votes(now)
    }

    /// Whether the bid needs the witness. A new candidate that has recently seen possible voters first gives them a moment to answer.
    fn needs_witness(&self, now: BootTime) -> bool {
        let timing = &self.settings.timing;
        let Some(bid) = &self.bid else { return false };
        let has_live_voters = || {
            let within = timing.keepalive * 2;
            self.peer_seats().any(|seat| {
                let peer = self.peer(seat);
                peer.is_seen_within(now, within) && !peer.is_leaving && !self.is_struck(seat)
            })
        };
        let is_new = now < bid.origin.decided_at.after(timing.rank_delay);
        self.has_witness() && self.lacks_votes(now) && !(is_new && has_live_voters())
    }

    /// Reads the Lease in advance, so that the compare-and-swap needs no read first.
    fn should_prefetch_lease(&self, now: BootTime) -> bool {
        let is_silent = match &self.grant {
            Some(grant) => now >= grant.silent_at(self.longest()),
            None => true,
        };
        self.has_witness()
            && self.bid.is_none()
            && !self.is_leaving()
            && (now < self.quarantine_until || (is_silent && self.condition.is_ready))
    }

    /// R9: the witness must be free, held by this node, or seen unchanged for longer than its hold. R13: this node must be in the seat map.
    fn may_take(&self, now: BootTime, seen: &Observation) -> bool {
        let content = &seen.lease.content;
        let is_barred =
            !self.is_seated_in(&content.seats) || content.seats.requested[self.own_index()];
        let is_hold_expired = self.is_hold_expired(now, seen);
        let is_still_counted = self.bid.is_some_and(|bid| bid.witness_until > now);
        let is_takeable = match content.holder {
            Holder::Nobody => true,
            Holder::Created => is_hold_expired || is_still_counted,
            Holder::Node { .. } => {
                self.is_own_lease(content) || is_hold_expired || !holds(Rule::WatchHold)
            }
        };
        !is_barred && is_takeable && self.agrees_on_count(&content.seats)
    }

    /// R9: whether the Lease has been seen unchanged for longer than its holder relies on it.
    pub(crate) fn is_hold_expired(&self, now: BootTime, seen: &Observation) -> bool {
        let hold = seen.lease.content.hold;
        now >= seen.since.after(self.settings.timing.observed_hold(hold))
    }

    /// R9: a recreated Lease must be observed before it is taken, or before a newcomer fills one of an odd number of seats. The active does
    /// this early and frees the Lease (take and free in one write), so that no node has to wait later.
    fn is_recreated_lease(&self, content: &LeaseContent) -> bool {
        self.bid.is_some() && content.holder == Holder::Created
    }

    fn is_take_due(&self, now: BootTime, content: &LeaseContent) -> bool {
        let is_renewal_due = match self.witness.renewed_at {
            Some(renewed_at) => now >= renewed_at.after(self.renewal_interval()),
            None => true,
        };
        !self.is_own_lease(content) || is_renewal_due || self.has_seat_to_vacate(&content.seats)
    }

    fn take_call(
        &self,
        now: BootTime,
        content: &LeaseContent,
    ) -> (CallPurpose, Option<LeaseContent>) {
        let bid = self.bid.as_ref().expect("the witness is wanted for a bid");
        let hold = self.hold_to_write(now, content);
        let Self {
            settings,
            incarnation,
            ..
        } = self;
        let holder = Holder::Node {
            seat: settings.seat,
            occupant: settings.occupant,
            incarnation: *incarnation,
        };
        let epoch = bid.epoch.max(content.epoch);
        let seats = self.seats_to_write(&content.seats);
        let purpose = CallPurpose::Take {
            epoch: bid.epoch,
            hold,
        };
        (
            purpose,
            Some(LeaseContent {
                holder,
                epoch,
                hold,
                seats,
            }),
        )
    }

    /// Shortening a hold amounts to freeing it. So a long hold that this node owns or still counts is renewed long until it is freed.
    fn hold_to_write(&self, now: BootTime, content: &LeaseContent) -> Duration {
        let timing = &self.settings.timing;
        let is_own_long = self.is_own_lease(content) && content.hold > timing.witness_hold;
        let counts_longer = self
            .bid
            .is_some_and(|bid| bid.witness_until > now.after(timing.witness_hold));
        if self.is_alone(now) || is_own_long || counts_longer {
            timing
                .witness_hold_alone
                .max(content.hold.min(timing.witness_hold_alone * 2))
        } else {
            timing.witness_hold
        }
    }

    /// A third of the hold in the Lease, or of the counted hold if that is shorter: a write whose answer was lost may be stored but does not count.
    fn renewal_interval(&self) -> Duration {
        let content = self.witness.content();
        let own = content.filter(|content| self.is_own_lease(content));
        let stored = own.map_or(self.settings.timing.witness_hold, |content| content.hold);
        let counted = self
            .bid
            .as_ref()
            .zip(self.witness.renewed_at)
            .map(|(bid, renewed_at)| bid.witness_until.since(renewed_at));
        counted.map_or(stored, |counted| counted.min(stored)) / 3
    }

    /// R8: the deadline rests on other votes, or nothing runs.
    fn may_free(&self, now: BootTime) -> bool {
        let is_covered = if self.bid.is_some() {
            self.covers_deadline(self.authority_without_witness(now))
        } else {
            self.asterisk.is_idle()
        };
        is_covered || !holds(Rule::FreeCovered)
    }

    pub(crate) fn freed_content(&self, content: &LeaseContent) -> LeaseContent {
        LeaseContent {
            holder: Holder::Nobody,
            epoch: self.highest_epoch.max(content.epoch),
            hold: self.settings.timing.witness_hold,
            ..*content
        }
    }

    pub(crate) fn track_witness_need(&mut self, now: BootTime) {
        if !self.needs_witness(now) {
            self.witness.wanted_since = None;
        } else if self.witness.wanted_since.is_none() {
            self.witness.wanted_since = Some(now);
        }
    }

    pub(crate) fn is_own_lease(&self, content: &LeaseContent) -> bool {
        let Holder::Node {
            seat,
            occupant,
            incarnation,
        } = content.holder
        else {
            return false;
        };
        let is_this_incarnation =
            incarnation == self.incarnation || Some(incarnation) == self.former_incarnation;
        is_this_incarnation && seat == self.settings.seat && occupant == self.settings.occupant
    }
}
