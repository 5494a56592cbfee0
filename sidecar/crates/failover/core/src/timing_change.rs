//! R16: nodes whose timings differ, as they do while a change of the timings reaches them one by one.
//!
//! A datagram says for how long a vote is lent only while the deadtime is lengthened. So a node that starts with new timings counts votes and beats by the shortest timings that any node
//! may be using, and lends its vote, stays in quarantine and judges silence by the longest. [`TimingChange`] says which these are, and the shell passes
//! them on as [`crate::Input::Timings`].

use serde::{Deserialize, Serialize};

use crate::node::Node;
use crate::rule::{Rule, holds};
use crate::{BootTime, Deadtimes, MAX_NODES, Occupant, Seat, Seats, Timing};

/// The timings that nodes of the cluster may be using.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct TimingRange {
    /// By which a node counts votes and beats.
    pub shortest: Timing,
    /// By which a node lends its vote, and waits.
    pub longest: Timing,
}

impl TimingRange {
    /// The smallest range that has all of these.
    pub fn of(first: Timing, others: impl IntoIterator<Item = Timing>) -> Self {
        let (mut shortest, mut longest) = (first, first);
        for other in others {
            shortest = shortest.combine(&other, Ord::min);
            longest = longest.combine(&other, Ord::max);
        }
        Self { shortest, longest }
    }

    pub(crate) fn lengthened(&self, deadtimes: Deadtimes) -> Self {
        Self {
            shortest: self.shortest.lengthened(deadtimes.in_force),
            longest: self.longest.lengthened(deadtimes.kept),
        }
    }
}

/// Follows the timings of all nodes, from their reports. Pure, like the [`Node`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct TimingChange {
    configured: Timing,
    range: TimingRange,
    own: Seat,
    /// By seat: who has reported the configured timings for it. A pod that waits for the seat does not speak for the one that still has it.
    agreed_by: [Option<Occupant>; MAX_NODES],
    /// When the change ends, once all nodes agree.
    ends_at: Option<BootTime>,
}

impl TimingChange {
    /// `previous`: this node's range before its restart, and the timings that other nodes may still have.
    pub fn new(seat: Seat, configured: Timing, previous: impl IntoIterator<Item = Timing>) -> Self {
        let previous = previous.into_iter().filter(|_| holds(Rule::TimingRange));
        let range = TimingRange::of(configured, previous);
        Self {
            configured,
            range,
            own: seat,
            agreed_by: [None; MAX_NODES],
            ends_at: None,
        }
    }

    /// The timings of this node's file.
    pub fn configured(&self) -> Timing {
        self.configured
    }

    /// The present range. A [`Node`] starts with its longest timings, and gets the range before any other input.
    pub fn range(&self) -> TimingRange {
        self.range
    }

    /// Takes a peer's configured timings, if it tells any. Shorter ones need nothing: that peer counts by them.
    pub fn on_report(&mut self, seat: Seat, from: Occupant, reported: Option<Timing>) {
        self.agreed_by[usize::from(seat.0)] = (reported == Some(self.configured)).then_some(from);
        if let Some(reported) = reported.filter(|_| holds(Rule::TimingRange)) {
            self.range.longest = self.range.longest.combine(&reported, Ord::max);
        }
    }

    /// By seat: the change waits for that node. `None` without a change, and until this node has a seat map.
    pub fn awaited(&self, seats: Option<&Seats>) -> Option<[bool; MAX_NODES]> {
        let seats = seats?;
        let agrees = |seat: usize| {
            seat == usize::from(self.own.0)
                || self.agreed_by[seat].is_some_and(|by| seats.occupants[seat] == Some(by))
        };
        let is_awaited = |seat: usize| seat < usize::from(seats.count) && !agrees(seat);
        (self.range.shortest != self.range.longest).then(|| std::array::from_fn(is_awaited))
    }

    /// The range from now on. A change ends when the occupants of all `seats` have agreed for so long that no earlier vote counts.
    pub fn poll(&mut self, now: BootTime, seats: Option<&Seats>) -> TimingRange {
        let do_all_agree = self.awaited(seats) == Some([false; MAX_NODES]);
        let ends_at = || now.after(self.range.longest.quarantine());
        self.ends_at = do_all_agree.then(|| self.ends_at.unwrap_or_else(ends_at));
        if self.ends_at.take_if(|at| now >= *at).is_some() {
            self.range = TimingRange::of(self.configured, None);
        }
        self.range
    }

    /// As [`Node::rebase`].
    #[cfg(feature = "model")]
    pub fn rebase(&mut self, by: std::time::Duration) {
        self.ends_at = self.ends_at.map(|at| crate::shift_back(at, by));
    }
}

impl Node {
    /// The timings by which this node lends its vote, and waits.
    pub(crate) fn longest(&self) -> &Timing {
        self.longest.as_ref().unwrap_or(&self.settings.timing)
    }

    /// The longest timings during a change. They are no part of the serialised node, whose format is fixed.
    pub fn longest_timing(&self) -> Option<Timing> {
        self.longest
    }

    /// Completes a deserialised node with its [`Node::longest_timing`].
    pub fn restore_longest_timing(&mut self, longest: Timing) {
        self.longest = Some(longest);
    }

    pub(crate) fn on_timings(&mut self, now: BootTime, range: &TimingRange, deadtimes: Deadtimes) {
        let (lent, counted) = (self.longest().deadtime, self.configured_grant());
        let TimingRange { shortest, longest } = range.lengthened(deadtimes);
        self.settings.timing = shortest;
        self.longest = Some(longest).filter(|longest| *longest != shortest);
        self.long_votes.configured = (deadtimes != Deadtimes::default()).then_some(*range);
        if let Some(grant) = &mut self.grant {
            let longer_by = longest.deadtime.saturating_sub(lent);
            grant.expires_at = grant.expires_at.after(longer_by);
        }
        // The longest timings shrink only once no vote can count by them.
        if now < self.quarantine_until {
            self.quarantine_until = self.booted_at.after(longest.quarantine());
        }
        // Votes count for longer only at the end of a change, when each live one was lent for that long.
        let longer_by = self.configured_grant().saturating_sub(counted);
        let votes = self.bid.iter_mut().flat_map(|bid| &mut bid.counted);
        for (until, extra) in votes.zip(&mut self.long_votes.extra) {
            if until.before(*extra) > now {
                *until = until.after(longer_by.saturating_sub(*extra));
                *extra = extra.saturating_sub(longer_by);
            }
        }
        self.asterisk.inherit_deadline();
        self.next_beat_at = self.next_beat_at.min(now);
    }
}
