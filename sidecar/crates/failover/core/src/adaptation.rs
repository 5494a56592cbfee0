//! The deadtime that adapts: follows the stalls, and turns the timings of the files (R16) and the [`Lengthening`] (R22) into the node's
//! input. Pure, like the [`Node`].

use std::time::Duration;

use crate::stall_watch::{Silence, StallWatch};
use crate::stalls::Stalls;
use crate::{
    BootTime, Deadtimes, FoundAtStart, Input, Lengthening, MAX_NODES, Message, Node, PastStall,
    Seat, Stall, StallKind, Start, TimingChange, TimingRange,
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
    watch: StallWatch,
    /// By seat: its last message came without a note.
    is_fixed: [bool; MAX_NODES],
    is_pause_unstored: bool,
    passed_on: (TimingRange, Deadtimes),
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
        // It is too old, or the deadtime is pinned now.
        let is_forgotten =
            (stored.and_then(|it| it.pause)).is_some_and(|it| !stalls.offer(now, it));
        let longest = stored.map(|it| it.longest);
        Self {
            own,
            stalls,
            lengthening: Lengthening::new(now, own, configured, max_deadtime, longest, deadline),
            watch: StallWatch::new(now),
            is_fixed: [false; MAX_NODES],
            is_pause_unstored: is_forgotten,
            passed_on: (
                TimingRange::of(timings.range().longest, None),
                Deadtimes::default(),
            ),
        }
    }

    /// The shell has woken, for whatever reason.
    pub fn on_wakeup(&mut self, now: BootTime, node: &Node) {
        let silence = self.watch.on_wakeup(now, node);
        self.on_silence(now, silence);
    }

    /// Takes a peer's message, before the node does. Returns the node's input for it.
    pub fn on_message(
        &mut self,
        now: BootTime,
        message: &Message,
        said: Option<&DeadtimeNote>,
        node: &Node,
    ) -> Input {
        let silence = self.watch.on_message(now, message, node);
        self.on_silence(now, silence);
        self.is_fixed[usize::from(message.from.0)] = said.is_none();
        let said = said.copied().unwrap_or_default();
        for stall in said.stalls.into_iter().flatten() {
            self.is_pause_unstored |= self.stalls.offer(now, stall);
        }
        if message.to_incarnation == node.incarnation {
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
        let adapts = |seat: Seat| !self.is_fixed[usize::from(seat.0)];
        let wanted = self.stalls.wanted(now);
        let wanted = wanted.filter(|_| node.peer_seats().all(adapts));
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

    /// What to write to the disk, if anything. The shell repeats a write until it succeeds, and then calls [`Adaptation::on_stored`].
    pub fn begin_write(&mut self, now: BootTime) -> Option<StoredDeadtime> {
        let longest = self.lengthening.begin_write(self.is_pause_unstored)?;
        self.is_pause_unstored = false;
        let pause = self.stalls.past(now)[1];
        Some(StoredDeadtime { longest, pause })
    }

    /// The write is on the disk.
    pub fn on_stored(&mut self) {
        self.lengthening.on_stored();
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

    fn on_silence(&mut self, now: BootTime, silence: Option<Silence>) {
        if let Some(silence) = silence {
            self.is_pause_unstored |= self.stalls.on_silence(now, self.own, silence);
        }
    }
}
