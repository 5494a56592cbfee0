//! Which deadtime the stalls of machines and links call for, and for how long. Pure. No safety rests on this.
//!
//! The deadtime moves in steps, each twice the one below. Nodes tell each other their stalls and not their deadtimes, since their files may differ.

use std::time::Duration;

use crate::stall_watch::Silence;
use crate::{BootTime, Seat, Timing};

/// Late beats announce worse: a starved machine's next stall is often several times as long.
const LATE_FACTOR: u32 = 8;
/// How long each step lasts after late beats or a slow link.
const RECENT_STEP: Duration = Duration::from_mins(5);
/// How long the highest step lasts after a pause: a weekly snapshot must find it.
const PAUSE_MEMORY: Duration = Duration::from_hours(8 * 24);
/// How long each lower step lasts then: a nightly snapshot must find it.
const PAUSE_STEP: Duration = Duration::from_hours(2 * 24);
/// A stall replaces another only if it outlasts it by this much. So one that nodes pass back and forth gains no time on the way.
const LEAST_GAIN: Duration = Duration::from_secs(30);

/// What has stalled.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StallKind {
    /// The active's beats were late, or the answers of its majority.
    LateBeats,
    /// A round trip takes too long.
    SlowLink,
    /// The active or its link stood still for so long that it lost the role, or would have.
    Pause,
}

/// One stall.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Stall {
    /// What has stalled.
    pub kind: StallKind,
    /// The node that was silent, or at the other end of the link.
    pub node: Seat,
    /// The node that has measured it. It is `node` itself for an active that did not run.
    pub seen_by: Seat,
    /// The time lost, or that of the round trip.
    pub length: Duration,
}

/// A stall as it is told to peers, and kept on the disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PastStall {
    /// The stall.
    pub stall: Stall,
    /// How long ago it was.
    pub age: Duration,
}

/// The stalls that still lengthen the deadtime.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Stalls {
    configured: Timing,
    max: Duration,
    /// The worst of late beats and slow links, then the worst pause.
    worst: [Option<Known>; 2],
}

#[derive(Clone, Copy, Debug)]
struct Known {
    /// With its age at `noted_at`.
    past: PastStall,
    noted_at: BootTime,
    /// The step that it has called for when it was new.
    first_step: u32,
}

impl Known {
    fn at(&self, now: BootTime) -> PastStall {
        let age = self.past.age + now.since(self.noted_at);
        PastStall { age, ..self.past }
    }

    /// The step that it calls for now, and the time left until it calls for none.
    fn demand(&self, now: BootTime) -> (u32, Duration) {
        let (first, each) = match self.past.stall.kind {
            StallKind::Pause => (PAUSE_MEMORY, PAUSE_STEP),
            StallKind::LateBeats | StallKind::SlowLink => (RECENT_STEP, RECENT_STEP),
        };
        let Some(lower_steps) = self.first_step.checked_sub(1) else {
            return (0, Duration::ZERO);
        };
        let left = (first + each * lower_steps).saturating_sub(self.at(now).age);
        let step = left.as_secs().div_ceil(each.as_secs()) as u32;
        (step.min(self.first_step), left)
    }
}

impl Stalls {
    pub(crate) fn new(configured: Timing, max_deadtime: Duration) -> Self {
        Self {
            configured,
            max: max_deadtime.max(configured.deadtime),
            worst: [None; 2],
        }
    }

    /// Takes a silence that the node in `seen_by` has measured. Returns whether the remembered pause has changed.
    pub(crate) fn on_silence(&mut self, now: BootTime, seen_by: Seat, silence: Silence) -> bool {
        let Silence {
            of: node,
            length,
            has_cost_role,
        } = silence;
        let timing = self.configured;
        // One lost beat is no stall, and no deadtime helps against an outage.
        let least = (timing.deadtime / 5).max(timing.keepalive * 3 / 2);
        if length <= least || length >= self.max {
            return false;
        }
        let past = |kind, length| PastStall {
            stall: Stall {
                kind,
                node,
                seen_by,
                length,
            },
            age: Duration::ZERO,
        };
        self.offer(now, past(StallKind::LateBeats, length));
        match self.past(now)[1] {
            _ if has_cost_role => self.offer(now, past(StallKind::Pause, length)),
            // The next snapshot costs nothing, and must be remembered all the same. It may have been an outage of the network, so it raises nothing.
            Some(known) if length > timing.tolerated_pause() => {
                self.offer(now, past(StallKind::Pause, length.min(known.stall.length)))
            }
            _ => false,
        }
    }

    /// Keeps the stall if it calls for more than the known one of its kind. Returns whether the remembered pause has changed.
    pub(crate) fn offer(&mut self, now: BootTime, offered: PastStall) -> bool {
        let is_pause = offered.stall.kind == StallKind::Pause;
        let slot = usize::from(is_pause);
        let known = self.worst[slot];
        // Each datagram repeats the stalls that all know.
        let same = known.filter(|it| it.past.stall == offered.stall);
        let offered = Known {
            past: offered,
            noted_at: now,
            first_step: same.map_or_else(|| self.first_step(&offered.stall), |it| it.first_step),
        };
        let is_worse = offered.demand(now.after(LEAST_GAIN))
            > known.map_or((0, Duration::ZERO), |it| it.demand(now));
        if is_worse {
            self.worst[slot] = Some(offered);
        }
        is_worse && is_pause
    }

    /// The recent stall and the pause, as far as they still lengthen the deadtime.
    pub(crate) fn past(&self, now: BootTime) -> [Option<PastStall>; 2] {
        let live = |known: Option<Known>| known.filter(|it| it.demand(now).0 > 0);
        self.worst.map(|known| Some(live(known)?.at(now)))
    }

    /// The deadtime that is called for, and why. Of two stalls that call for the same, the one that lasts longer is the cause.
    pub(crate) fn wanted(&self, now: BootTime) -> Option<(Duration, PastStall)> {
        let demands = self.worst.iter().flatten().map(|it| (it.demand(now), it));
        let ((step, _), cause) = demands.max_by_key(|(demand, _)| *demand)?;
        (step > 0).then(|| (self.deadtime_at(step), cause.at(now)))
    }

    /// The lowest step that bears this stall, or else the highest.
    fn first_step(&self, stall: &Stall) -> u32 {
        let is_enough = |step: &u32| {
            let timing = self.configured.lengthened(self.deadtime_at(*step));
            timing.deadtime == self.max
                || match stall.kind {
                    StallKind::LateBeats => timing.deadtime >= stall.length * LATE_FACTOR,
                    StallKind::SlowLink => timing.max_round_trip() >= stall.length,
                    StallKind::Pause => timing.tolerated_pause() >= stall.length * 3 / 2,
                }
        };
        (0..u32::BITS).find(is_enough).unwrap_or(0)
    }

    fn deadtime_at(&self, step: u32) -> Duration {
        let doubled = self.configured.deadtime.saturating_mul(1 << step);
        doubled.min(self.max)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DAY_SECONDS: u64 = 24 * 3600;

    fn stalls() -> Stalls {
        Stalls::new(Timing::default(), Duration::from_secs(10))
    }

    fn at(seconds: u64) -> BootTime {
        BootTime(0).after(Duration::from_secs(seconds))
    }

    fn late(stalls: &mut Stalls, now: BootTime, ms: u64, has_cost_role: bool) {
        let (of, length) = (Seat(0), Duration::from_millis(ms));
        stalls.on_silence(
            now,
            Seat(1),
            Silence {
                of,
                length,
                has_cost_role,
            },
        );
    }

    fn wanted_ms(stalls: &Stalls, now: BootTime) -> u128 {
        stalls.wanted(now).map_or(800, |(it, _)| it.as_millis())
    }

    #[test]
    fn late_beats_lengthen_but_a_lost_one_and_an_outage_do_not() {
        for (late_ms, expected_ms) in [
            (105, 800),
            (170, 1_600),
            (300, 3_200),
            (900, 10_000),
            (10_000, 800),
        ] {
            let mut stalls = stalls();
            late(&mut stalls, at(0), late_ms, false);
            assert_eq!(wanted_ms(&stalls, at(0)), expected_ms, "{late_ms} ms late");
        }
    }

    #[test]
    fn the_deadtime_shrinks_by_one_step_in_five_minutes() {
        let mut stalls = stalls();
        late(&mut stalls, at(0), 900, false);
        let seen = [4, 6, 11, 16, 21].map(|minutes| wanted_ms(&stalls, at(minutes * 60)));
        assert_eq!(seen, [10_000, 6_400, 3_200, 1_600, 800]);
    }

    #[test]
    fn a_weekly_snapshot_stays_remembered_and_is_forgotten_after_the_last() {
        let mut stalls = stalls();
        late(&mut stalls, at(0), 1_000, true);
        for week in 1..5 {
            let now = at(week * 7 * DAY_SECONDS);
            assert_eq!(wanted_ms(&stalls, now), 3_200, "week {week}");
            late(&mut stalls, now, 1_000, false);
        }
        assert_eq!(wanted_ms(&stalls, at((28 + 9) * DAY_SECONDS)), 1_600);
        assert_eq!(wanted_ms(&stalls, at((28 + 11) * DAY_SECONDS)), 800);
    }

    #[test]
    fn a_silence_that_has_cost_nothing_neither_begins_nor_raises_the_long_memory() {
        let mut stalls = stalls();
        late(&mut stalls, at(0), 5_000, false);
        assert_eq!(wanted_ms(&stalls, at(3_600)), 800);
        late(&mut stalls, at(3_600), 1_000, true);
        late(&mut stalls, at(7_200), 5_000, false);
        assert_eq!(wanted_ms(&stalls, at(DAY_SECONDS)), 3_200);
    }

    #[test]
    fn a_stall_that_goes_back_and_forth_over_a_slow_link_still_ends() {
        let mut nodes = [stalls(), stalls()];
        late(&mut nodes[0], at(0), 900, false);
        for second in 0..21 * 60 {
            let told = nodes.map(|node| node.past(at(second))[0]);
            for (node, past) in nodes.iter_mut().zip(told.into_iter().rev()) {
                past.map(|past| node.offer(at(second + 1), past));
            }
        }
        assert_eq!(nodes.map(|it| wanted_ms(&it, at(21 * 60))), [800, 800]);
    }

    #[test]
    fn equal_limits_pin_the_deadtime() {
        let mut stalls = Stalls::new(Timing::default(), Duration::from_millis(800));
        late(&mut stalls, at(0), 750, true);
        assert_eq!(stalls.wanted(at(0)), None);
    }
}
