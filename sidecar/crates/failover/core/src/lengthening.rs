//! R22: when a node may lend its vote for longer than the configured deadtime. Pure, like the [`Node`](crate::Node).
//!
//! The record of a vote is on tmpfs, so a node that has rebooted knows only from its disk that it may have lent one for longer.
//! Counting a long vote needs no disk: a reboot ends Asterisk. So a starved active is safe as soon as a standby has written.
//!
//! ```text
//!  configured ── a longer one is wanted ──► in force ── the disk is written ──► votes say so
//!      ▲                                                                           │ no longer wanted
//!      └──────────── the disk is written ◄──── kept for one quarantine ◄───────────┘
//! ```

use std::time::Duration;

use crate::rule::{Rule, holds};
use crate::{BootTime, Deadtimes, MAX_NODES, Message, Occupant, Seat, Seats, Timing};

/// Follows the deadtime that is wanted, as fast as is safe. Zero stands for the configured deadtime throughout.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Lengthening {
    own: Seat,
    configured: Timing,
    /// `maxDeadtime`.
    max: Duration,
    deadtimes: Deadtimes,
    /// A deadtime that was in force, and until when its votes may last.
    former: Option<(Duration, BootTime)>,
    /// The longest deadtime that the disk allows; `None`: it says nothing.
    stored: Option<Duration>,
    /// The write that is under way.
    storing: Option<Duration>,
    unknown_past: Option<UnknownPast>,
}

/// The disk said nothing at the start, so an earlier machine in this seat may have lent its vote for `maxDeadtime`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct UnknownPast {
    until: BootTime,
    /// By seat: who has said since the start that it counts no long vote.
    cleared_by: [Option<Occupant>; MAX_NODES],
}

impl Lengthening {
    /// `stored` is what the disk says, and `deadline` that of an Asterisk which an earlier sidecar has armed.
    pub fn new(
        now: BootTime,
        own: Seat,
        configured: Timing,
        max_deadtime: Duration,
        stored: Option<Duration>,
        deadline: Option<BootTime>,
    ) -> Self {
        let is_adaptive = max_deadtime > configured.deadtime;
        let max = if is_adaptive {
            max_deadtime
        } else {
            Duration::ZERO
        };
        let until = |deadtime| now.after(configured.lengthened(deadtime).quarantine());
        let is_unknown = stored.is_none() && is_adaptive && holds(Rule::WaitWithoutDisk);
        let rests_on_long_votes = deadline.is_some_and(|at| at > now.after(configured.deadtime));
        let former = stored.max(rests_on_long_votes.then_some(max));
        let former = former.filter(|it| !it.is_zero());
        Self {
            own,
            configured,
            max,
            deadtimes: Deadtimes::default(),
            former: former.map(|deadtime| (deadtime, until(deadtime))),
            stored,
            storing: None,
            unknown_past: is_unknown.then(|| UnknownPast {
                until: until(max),
                cleared_by: [None; MAX_NODES],
            }),
        }
    }

    /// The deadtimes of the last [`Lengthening::poll`].
    pub fn deadtimes(&self) -> Deadtimes {
        self.deadtimes
    }

    /// What this node's messages say about its vote (R21): for how long it is lent.
    pub fn lends_for(&self) -> Duration {
        let stored = self.stored.unwrap_or_default();
        let allowed = self.storing.map_or(stored, |it| it.min(stored));
        if holds(Rule::DiskFirst) {
            self.deadtimes.in_force.min(allowed)
        } else {
            self.deadtimes.in_force
        }
    }

    /// Whether this node may be counting on a vote for longer than the configured deadtime. Its messages say so.
    pub fn counts_long_votes(&self) -> bool {
        !self.deadtimes.in_force.is_zero() || self.former.is_some()
    }

    /// Takes a message that addresses this node's present incarnation, and so was sent after its start.
    pub fn on_message(&mut self, message: &Message, counts_long_votes: bool) {
        if let Some(past) = self.unknown_past.as_mut().filter(|_| !counts_long_votes) {
            past.cleared_by[usize::from(message.from.0)] = Some(message.occupant);
        }
    }

    /// The deadtimes from now on.
    pub fn poll(&mut self, now: BootTime, wanted: Duration, seats: Option<&Seats>) -> Deadtimes {
        let own = self.own;
        self.unknown_past.take_if(|past| {
            now >= past.until || seats.is_some_and(|seats| past.is_cleared(own, seats))
        });
        self.former.take_if(|(_, until)| now >= *until);
        let in_force = wanted.min(self.max);
        if in_force < self.deadtimes.in_force && holds(Rule::KeepLongVotes) {
            let former = self.former_deadtime().max(self.deadtimes.in_force);
            let quarantine = self.configured.lengthened(former).quarantine();
            self.former = Some((former, now.after(quarantine)));
        }
        let unknown = self.unknown_past.map_or(Duration::ZERO, |_| self.max);
        self.deadtimes = Deadtimes {
            in_force,
            kept: in_force.max(self.former_deadtime()).max(unknown),
        };
        self.deadtimes
    }

    /// What to write to the disk now, if that has changed or `is_forced`. It is `maxDeadtime` for any lengthening, so that only the first step waits
    /// for the disk. Report the end of the write to [`Lengthening::on_stored`].
    pub fn begin_write(&mut self, is_forced: bool) -> Option<Duration> {
        let is_lengthened = !self.deadtimes.in_force.is_zero();
        let content = match self.former {
            Some((former, _)) => former.max(self.max),
            None if is_lengthened => self.max,
            None if self.unknown_past.is_some() => return None,
            None => Duration::ZERO,
        };
        if self.storing.is_some() || (self.stored == Some(content) && !is_forced) {
            return None;
        }
        self.storing = Some(content);
        self.storing
    }

    /// The write is on the disk.
    pub fn on_stored(&mut self) {
        self.stored = self.storing.take().or(self.stored);
    }

    /// As [`Node::rebase`](crate::Node::rebase).
    #[cfg(feature = "model")]
    pub fn rebase(&mut self, now: BootTime, by: Duration) {
        let former = self.former.iter_mut().map(|(_, until)| until);
        for until in former.chain(self.unknown_past.iter_mut().map(|past| &mut past.until)) {
            *until = until.before(by).max(now);
        }
    }

    fn former_deadtime(&self) -> Duration {
        self.former.map_or(Duration::ZERO, |(deadtime, _)| deadtime)
    }
}

impl UnknownPast {
    /// Only the occupant of a seat can count a vote (R13).
    fn is_cleared(&self, own: Seat, seats: &Seats) -> bool {
        let mut others = (0..usize::from(seats.count)).filter(|seat| *seat != usize::from(own.0));
        others.all(|seat| seats.occupants[seat].is_none_or(|it| self.cleared_by[seat] == Some(it)))
    }
}
