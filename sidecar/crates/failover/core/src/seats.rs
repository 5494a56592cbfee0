//! The seat map: which occupant votes for each seat, and how a seat changes hands (R13).
//!
//! The operator also requests and vacates seats; it writes those changes itself.

use serde::{Deserialize, Serialize};

use crate::lease_calls::CallPurpose;
use crate::node::Node;
use crate::observation::Observation;
use crate::peer::Peer;
use crate::rule::{Rule, holds};
use crate::{
    BootTime, Effect, Holder, LeaseContent, MAX_NODES, Notice, Occupant, Record, Seat, Seats,
    Settings,
};

/// The seat map that this node has adopted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct Membership {
    /// `None` until the map is read; the node does not vote before that (R13).
    pub(crate) seats: Option<Seats>,
    /// No grants to these, and their acks do not count.
    pub(crate) struck: [bool; MAX_NODES],
    /// Replaced for good; an older Lease does not bring them back (R9).
    pub(crate) former: [Option<Occupant>; MAX_NODES],
}

impl Membership {
    pub(crate) fn new(settings: &Settings) -> Self {
        Self {
            seats: settings.fixed_seats,
            struck: [false; MAX_NODES],
            former: [None; MAX_NODES],
        }
    }

    /// The map of the same boot's record is durable enough to vote by.
    pub(crate) fn resume(&mut self, record: &Record) {
        self.seats = record.seats.or(self.seats);
        self.struck = record.struck;
        self.former = record.former;
    }
}

impl Node {
    /// The adopted map.
    pub fn seats(&self) -> Option<&Seats> {
        self.membership.seats.as_ref()
    }

    /// Whether the adopted map lists this node in its seat.
    pub(crate) fn is_seated(&self) -> bool {
        self.membership
            .seats
            .is_some_and(|seats| self.is_seated_in(&seats))
    }

    /// A struck peer gets no grants, and its acks do not count.
    pub(crate) fn is_struck(&self, seat: Seat) -> bool {
        self.membership.struck[usize::from(seat.0)]
    }

    /// Asked to vacate: barred from the witness, and never a successor.
    pub(crate) fn is_requested(&self, seat: Seat) -> bool {
        self.membership
            .seats
            .is_some_and(|seats| seats.requested[usize::from(seat.0)])
    }

    /// Whether this node sits in its seat in a map.
    pub(crate) fn is_seated_in(&self, seats: &Seats) -> bool {
        let own = self.settings.seat.0;
        own < seats.count && seats.occupants[usize::from(own)] == Some(self.settings.occupant)
    }

    /// Adopts the last map read, as far as the current votes allow.
    pub(crate) fn tick_seats(&mut self, now: BootTime, effects: &mut Vec<Effect>) {
        let Some(content) = self.witness.content() else {
            return;
        };
        let Some(seats) = self.membership.seats else {
            return self.take_seat(now, &content, effects);
        };
        if self.has_departed() {
            return;
        }
        if !self.is_seated_in(&content.seats) || content.seats.requested[self.own_index()] {
            return self.leave_seat(now, &content.seats, effects);
        }
        self.adopt_seat_count(now, &content.seats, effects);
        let mut seats = self.membership.seats.unwrap_or(seats);
        for seat in self.peer_seats() {
            self.adopt_seat_entry(now, seat, &content, &mut seats, effects);
        }
        self.membership.seats = Some(seats);
        for seat in self.peer_seats() {
            self.strike_if_requested(now, seat);
        }
    }

    /// The map to write with a take or renewal of the witness: struck seats are emptied by it (R13 2a).
    pub(crate) fn seats_to_write(&self, read: &Seats) -> Seats {
        let mut seats = *read;
        for seat in self
            .peer_seats()
            .filter(|seat| self.should_vacate(*seat, read))
        {
            seats.occupants[usize::from(seat.0)] = None;
            seats.requested[usize::from(seat.0)] = false;
        }
        seats
    }

    /// Whether the Lease still names an occupant that this node has struck, or knows as replaced.
    pub(crate) fn has_seat_to_vacate(&self, read: &Seats) -> bool {
        self.peer_seats().any(|seat| self.should_vacate(seat, read))
    }

    /// Adopts the first map that lists this node. If its seat is already requested, the node leaves at once.
    fn take_seat(&mut self, now: BootTime, content: &LeaseContent, effects: &mut Vec<Effect>) {
        if !self.is_seated_in(&content.seats) || self.replaces_unwatched_witness(content) {
            return;
        }
        self.membership.seats = Some(content.seats);
        effects.push(Effect::Notice(Notice::SeatsChanged));
        if content.seats.requested[self.own_index()] {
            self.leave_seat(now, &content.seats, effects);
        }
    }

    /// Adopts the Lease's entry for one seat.
    fn adopt_seat_entry(
        &mut self,
        now: BootTime,
        seat: Seat,
        content: &LeaseContent,
        seats: &mut Seats,
        effects: &mut Vec<Effect>,
    ) {
        let (index, read) = (usize::from(seat.0), &content.seats);
        let (old, new) = (seats.occupants[index], read.occupants[index]);
        if new.is_some() && new == self.membership.former[index] {
            if old.is_some() || !self.may_readmit(content) {
                return;
            }
            self.membership.former[index] = None;
        }
        if old == new {
            seats.requested[index] = read.requested[index];
            // The strike stands until a read shows the request withdrawn.
            self.membership.struck[index] &= read.requested[index];
        } else if old.is_none() || self.has_quorum_without(now, seat) {
            self.forget_occupant(seat, old, new);
            seats.occupants[index] = new;
            seats.requested[index] = read.requested[index];
            effects.push(Effect::Notice(Notice::SeatsChanged));
        }
    }

    /// A recreated Lease may list a struck occupant, which then serves with the witness and needs this node's vote (I4). Of two nodes, a newcomer
    /// that this one has never counted had only the lost Lease for a majority, and the holds of that are over once the new one has been taken or freed.
    fn may_readmit(&self, content: &LeaseContent) -> bool {
        self.node_count() == 2 && content.holder != Holder::Created && !self.is_before_0_6
    }

    /// R13 2a: the one remaining node of two strikes the other, once its deadline rests on other votes.
    fn strike_if_requested(&mut self, now: BootTime, seat: Seat) {
        let index = usize::from(seat.0);
        let should_strike = self.node_count() == 2
            && self.is_requested(seat)
            && !self.membership.struck[index]
            && holds(Rule::StrikeFirst);
        if should_strike && self.has_quorum_without(now, seat) {
            self.membership.struck[index] = true;
            self.uncount_vote(seat);
        }
    }

    fn has_quorum_without(&self, now: BootTime, seat: Seat) -> bool {
        self.is_authority_sufficient(now, self.authority_without(now, seat))
    }

    /// A replaced occupant never returns, and a struck one only by [`Self::may_readmit`]. One that is merely missing may: a Lease recreated from an older map lacks the newest occupant.
    pub(crate) fn forget_occupant(
        &mut self,
        seat: Seat,
        old: Option<Occupant>,
        new: Option<Occupant>,
    ) {
        let index = usize::from(seat.0);
        if old.is_some() {
            if new.is_some() || self.membership.struck[index] {
                self.membership.former[index] = old;
            }
            self.uncount_vote(seat);
        }
        self.membership.struck[index] = false;
        self.peers[index] = Peer::default();
        self.suspension.evidence.forget_voter(seat);
        self.witness.reset_hint_backoff();
    }

    fn uncount_vote(&mut self, seat: Seat) {
        if let Some(bid) = &mut self.bid {
            bid.counted[usize::from(seat.0)] = BootTime::default();
        }
    }

    fn should_vacate(&self, seat: Seat, read: &Seats) -> bool {
        let index = usize::from(seat.0);
        let is_former = read.occupants[index].is_some()
            && read.occupants[index] == self.membership.former[index];
        let is_struck = if holds(Rule::StrikeFirst) {
            self.membership.struck[index]
        } else {
            read.requested[index]
        };
        self.node_count() == 2 && (is_former || (is_struck && read.requested[index]))
    }

    /// R13: an empty seat is filled, an occupied one requested, by a plain write that keeps the holder.
    pub(crate) fn admission_call(
        &self,
        now: BootTime,
        seen: &Observation,
    ) -> Option<(CallPurpose, Option<LeaseContent>)> {
        let content = &seen.lease.content;
        let own = self.own_index();
        let mut written = *content;
        let is_outside = self.settings.seat.0 >= content.seats.count;
        match content.seats.occupants[own] {
            _ if is_outside || self.is_leaving() || self.membership.seats.is_some() => {}
            _ if !self.has_witness_hold_expired(now, seen) => {}
            None => {
                written.seats.occupants[own] = Some(self.settings.occupant);
                written.seats.requested[own] = false;
                if content.holder == Holder::Created && self.is_hold_expired(now, seen) {
                    // Any hold of the deleted Lease has expired, so the next newcomer need not wait again.
                    written.holder = Holder::Nobody;
                }
                return Some((CallPurpose::Seat, Some(written)));
            }
            Some(other) if other != self.settings.occupant && !content.seats.requested[own] => {
                written.seats.requested[own] = true;
                return Some((CallPurpose::Seat, Some(written)));
            }
            Some(_)
                if self.is_seated_in(&content.seats)
                    && self.replaces_unwatched_witness(content) =>
            {
                written.holder = Holder::Nobody;
                return Some((CallPurpose::Seat, Some(written)));
            }
            Some(_) => {}
        }
        (now >= self.witness.next_poll_at).then_some((CallPurpose::Read, None))
    }

    /// A Lease with an odd number of seats may have been recreated during a change from an even number. A hold of the deleted Lease may
    /// then still count, so no newcomer votes until that hold has expired (R9).
    fn has_witness_hold_expired(&self, now: BootTime, seen: &Observation) -> bool {
        let content = &seen.lease.content;
        let is_even = content.seats.count.is_multiple_of(2);
        is_even || content.holder != Holder::Created || self.is_hold_expired(now, seen)
    }

    /// The last of an odd number of seats has the vote that the witness had. The operator puts a present pod into that seat of a recreated Lease, but
    /// the pod still has to watch the Lease and free it before it votes (R9).
    pub(crate) fn replaces_unwatched_witness(&self, content: &LeaseContent) -> bool {
        let count = content.seats.count;
        content.holder == Holder::Created
            && !count.is_multiple_of(2)
            && self.settings.seat.0 + 1 == count
    }

    /// R13 2b: the leaver empties its own seat.
    pub(crate) fn vacate_call(
        &self,
        now: BootTime,
        content: &LeaseContent,
    ) -> Option<(CallPurpose, Option<LeaseContent>)> {
        if !self.may_vacate_own_seat(now) || !self.is_seated_in(&content.seats) {
            return None;
        }
        let mut written = if self.is_own_lease(content) {
            self.freed_content(content)
        } else {
            *content
        };
        // The newcomer replaces this voter, and must know the highest epoch that this node voted for (I2).
        written.epoch = written.epoch.max(self.highest_epoch);
        written.seats.occupants[self.own_index()] = None;
        written.seats.requested[self.own_index()] = false;
        Some((CallPurpose::Seat, Some(written)))
    }

    pub(crate) fn own_index(&self) -> usize {
        usize::from(self.settings.seat.0)
    }
}
