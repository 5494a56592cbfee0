//! The deadtime that adapts: measures the active's silences, and turns the timings of the files (R16) and the [`Lengthening`] (R22) into the node's
//! input. Pure, like the [`Node`].

use std::time::Duration;

use crate::stalls::Stalls;
use crate::{
    Body, BootTime, Deadtimes, FoundAtStart, Incarnation, Input, Lengthening, MAX_NODES, Message,
    Node, PastStall, Seat, Stall, StallKind, Start, TimingChange, TimingRange,
};

/// What a datagram says of the deadtime. A node of 0.6.0 says nothing.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DeadtimeNote {
    /// The sender's [`Lengthening::lends_for`].
    pub lends_for: Duration,
    /// The sender's [`Lengthening::counts_long_votes`].
    pub counts_long_votes: bool,
    /// The stalls that lengthen the sender's deadtime.
    pub stalls: [Option<PastStall>; 2],
}

/// What a node keeps on its disk.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct StoredDeadtime {
    /// The longest deadtime that it may be using; zero: the configured one.
    pub longest: Duration,
    /// The pause that is remembered.
    pub pause: Option<PastStall>,
}

/// One node's part in adapting the deadtime.
///
/// At each wake-up the shell calls [`Adaptation::on_wakeup`], passes a datagram through [`Adaptation::on_message`], and gives the node the input of
/// [`Adaptation::poll`] ahead of all others.
#[derive(Clone, Copy, Debug)]
pub struct Adaptation {
    own: Seat,
    stalls: Stalls,
    lengthening: Lengthening,
    peers: [Option<Heard>; MAX_NODES],
    woke_at: BootTime,
    is_pause_unstored: bool,
    is_disk_failing: bool,
    passed_on: (TimingRange, Deadtimes),
}

/// A peer's newest message.
#[derive(Clone, Copy, Debug)]
struct Heard {
    incarnation: Incarnation,
    sent_at: BootTime,
    at: BootTime,
    is_active: bool,
    adapts: bool,
}

impl Adaptation {
    /// `stored` is what the disk has. The node starts with the longest of `timings`, and gets the first [`Adaptation::poll`] at the time of `start`.
    pub fn new(
        start: &Start,
        own: Seat,
        timings: &TimingChange,
        max_deadtime: Duration,
        stored: Option<StoredDeadtime>,
    ) -> Self {
        let (now, configured) = (start.now, timings.configured());
        let deadline = match start.guard {
            FoundAtStart::Running { deadline } => deadline,
            FoundAtStart::Nothing => None,
        };
        let mut stalls = Stalls::new(configured, max_deadtime);
        if let Some(pause) = stored.and_then(|it| it.pause) {
            stalls.offer(now, pause);
        }
        let longest = stored.map(|it| it.longest);
        Self {
            own,
            stalls,
            lengthening: Lengthening::new(now, own, configured, max_deadtime, longest, deadline),
            peers: [None; MAX_NODES],
            woke_at: now,
            is_pause_unstored: false,
            is_disk_failing: false,
            passed_on: (
                TimingRange::of(timings.range().longest, None),
                Deadtimes::default(),
            ),
        }
    }

    /// An active wakes for each beat, so it knows how long it did not run.
    pub fn on_wakeup(&mut self, now: BootTime, node: &Node) {
        let silence = now.since(std::mem::replace(&mut self.woke_at, now));
        if let Some(deadline) = node.asterisk.latest_deadline() {
            self.on_silence(now, self.own, silence, now >= deadline);
        }
    }

    /// Takes a peer's message, before the node does. Returns the node's input for it.
    pub fn on_message(
        &mut self,
        now: BootTime,
        message: &Message,
        said: Option<&DeadtimeNote>,
        node: &Node,
    ) -> Input {
        // A sidecar that has just started knows no incarnation: its silence was a restart.
        let is_addressed = message.to_incarnation == node.incarnation;
        let heard = &mut self.peers[usize::from(message.from.0)];
        let before = heard.filter(|it| it.incarnation == message.incarnation);
        if before.is_none_or(|it| it.sent_at <= message.sent_at) {
            *heard = Some(Heard {
                incarnation: message.incarnation,
                sent_at: message.sent_at,
                at: now,
                is_active: message.body == Body::Beat { is_active: true },
                adapts: said.is_some(),
            });
            if let Some(before) = before.filter(|it| it.is_active && is_addressed) {
                let is_replaced = node.active().is_some_and(|(seat, _)| seat != message.from);
                self.on_silence(now, message.from, now.since(before.at), is_replaced);
            }
        }
        let said = said.copied().unwrap_or_default();
        for stall in said.stalls.into_iter().flatten() {
            self.is_pause_unstored |= self.stalls.offer(now, stall);
        }
        if is_addressed {
            self.lengthening.on_message(message, said.counts_long_votes);
        }
        Input::of_message(message, said.lends_for)
    }

    /// Every link to this peer has been too slow for the configured timings for a while.
    pub fn on_slow_link(&mut self, now: BootTime, peer: Seat, round_trip: Duration) {
        let stall = Stall {
            kind: StallKind::SlowLink,
            node: peer,
            seen_by: self.own,
            length: round_trip,
        };
        let age = Duration::ZERO;
        self.stalls.offer(now, PastStall { stall, age });
    }

    /// The node's input, if its timings change. `range` is the [`TimingChange`]'s.
    pub fn poll(&mut self, now: BootTime, range: &TimingRange, node: &Node) -> Option<Input> {
        let adapts = |seat: Seat| self.peers[usize::from(seat.0)].is_none_or(|it| it.adapts);
        let wanted = self.stalls.wanted(now);
        let wanted = wanted.filter(|_| !self.is_disk_failing && node.peer_seats().all(adapts));
        let wanted = wanted.map_or(Duration::ZERO, |(deadtime, _)| deadtime);
        let deadtimes = self.lengthening.poll(now, wanted, node.seats());
        if self.passed_on.1 == deadtimes && self.passed_on.0 == *range {
            return None;
        }
        self.passed_on = (*range, deadtimes);
        Some(Input::of_timings(range, deadtimes))
    }

    /// The node's timings after the last [`Adaptation::poll`].
    pub fn timings(&self, range: &TimingRange) -> TimingRange {
        range.lengthened(self.lengthening.deadtimes())
    }

    /// What to write to the disk, if anything. The shell repeats a write until it succeeds, and reports each attempt to [`Adaptation::on_written`].
    pub fn begin_write(&mut self, now: BootTime) -> Option<StoredDeadtime> {
        let longest = self.lengthening.begin_write(self.is_pause_unstored)?;
        self.is_pause_unstored = false;
        let pause = self.stalls.past(now)[1];
        Some(StoredDeadtime { longest, pause })
    }

    /// A node whose write has failed wants no longer deadtime: it would wait longer for a lost active, and bear no longer pause.
    pub fn on_written(&mut self, is_stored: bool) {
        self.is_disk_failing = !is_stored;
        if is_stored {
            self.lengthening.on_stored();
        }
    }

    /// What goes with each message that the node's last step has sent.
    pub fn note(&self, now: BootTime) -> DeadtimeNote {
        DeadtimeNote {
            lends_for: self.lengthening.lends_for(),
            counts_long_votes: self.lengthening.counts_long_votes(),
            stalls: self.stalls.past(now),
        }
    }

    /// The stalls that lengthen the node's deadtime. The first calls for the one in force.
    pub fn causes(&self, now: BootTime) -> [Option<PastStall>; 2] {
        let is_lengthened = !self.lengthening.deadtimes().in_force.is_zero();
        let Some((_, first)) = self.stalls.wanted(now).filter(|_| is_lengthened) else {
            return [None; 2];
        };
        let mut all = self.stalls.past(now).into_iter().flatten();
        [Some(first), all.find(|it| *it != first)]
    }

    fn on_silence(&mut self, now: BootTime, of: Seat, silence: Duration, has_cost_role: bool) {
        self.is_pause_unstored |=
            self.stalls
                .on_silence(now, (of, self.own), silence, has_cost_role);
    }
}
