//! When an active that cannot write, cannot reach its database or sets up no call gives its role away. Pure.
//!
//! It still carries calls, so the move is a planned one, and is made only where it helps.

use std::time::Duration;

use pbx_core::BootTime;

/// The pause after a move of this node, doubled each time: a disk that fails only in service must not send the role back and forth.
const MIN_BACKOFF: Duration = Duration::from_secs(30);
const MAX_DOUBLINGS: u32 = 5;
/// This long after the last move, the backoff is reset.
const RECOVERED_AFTER: Duration = Duration::from_hours(1);
/// For a standby's level to reach the active.
const REPORT_TIME: Duration = Duration::from_secs(1);

/// A deadlock within this time after another node has left the role for one of the same part probably has the same cause.
const SAME_DEADLOCK_TIME: Duration = Duration::from_mins(10);

/// A node cannot write.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WriteFault {
    /// The path and the error.
    pub text: String,
    /// How long the sensor takes to count a fault.
    pub detection_time: Duration,
}

/// What an active does that cannot write, and has a healthier standby.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WriteDecision {
    /// The standby may be about to find the same fault: it shares the volume, or has just started.
    WatchSuccessor,
    /// This node has tried such a move a short time ago.
    BackOff,
    /// Begin the move.
    Move,
}

/// Remembers earlier moves.
#[derive(Debug, Default)]
pub struct WritePolicy {
    successor: Option<(usize, BootTime)>,
    /// The last move, and how many came shortly before it.
    moved: Option<(BootTime, u32)>,
    /// When another node last left the role for a deadlock, and what its calls waited for.
    peer_deadlock: Option<(BootTime, String)>,
}

impl WritePolicy {
    /// `successor` is the seat of the healthier standby, which would find the same fault within `detection_time`.
    pub fn decide(
        &mut self,
        now: BootTime,
        detection_time: Duration,
        successor: usize,
    ) -> WriteDecision {
        self.successor.take_if(|(seat, _)| *seat != successor);
        let (_, since) = *self.successor.get_or_insert((successor, now));
        let is_recent =
            |(at, repeats): (BootTime, u32)| now.since(at) < MIN_BACKOFF * (1 << repeats);
        if self.moved.is_some_and(is_recent) {
            WriteDecision::BackOff
        } else if now.since(since) < detection_time + REPORT_TIME {
            WriteDecision::WatchSuccessor
        } else {
            WriteDecision::Move
        }
    }

    /// Another node leaves the role, since it sets up no call.
    pub fn on_peer_deadlock(&mut self, now: BootTime, cause: String) {
        self.peer_deadlock = Some((now, cause));
    }

    /// Whether a deadlock here has followed the role.
    pub fn follows_deadlock(&self, now: BootTime, cause: &str) -> bool {
        let last = self.peer_deadlock.as_ref();
        last.is_some_and(|(at, its_cause)| {
            now.since(*at) < SAME_DEADLOCK_TIME && its_cause == cause
        })
    }

    /// The fault is over, or no move is possible.
    pub fn forget_successor(&mut self) {
        self.successor = None;
    }

    /// A move no longer waits for calls. It counts even if it is refused, since it unregisters the trunks.
    pub fn on_move(&mut self, now: BootTime) {
        let recent = self
            .moved
            .filter(|(at, _)| now.since(*at) < RECOVERED_AFTER);
        let repeats = recent.map_or(0, |(_, repeats)| MAX_DOUBLINGS.min(repeats + 1));
        self.moved = Some((now, repeats));
    }
}

#[cfg(test)]
mod tests {
    use super::WriteDecision::{BackOff, Move, WatchSuccessor};
    use super::*;

    const DETECTION: Duration = Duration::from_secs(4);

    fn at(seconds: u64) -> BootTime {
        BootTime(0).after(Duration::from_secs(seconds))
    }

    #[test]
    fn one_successor_has_to_stay_healthy_for_longer_than_its_sensor_takes() {
        let mut policy = WritePolicy::default();
        assert_eq!(policy.decide(at(0), DETECTION, 1), WatchSuccessor);
        assert_eq!(policy.decide(at(5), DETECTION, 2), WatchSuccessor);
        policy.forget_successor();
        assert_eq!(policy.decide(at(10), DETECTION, 2), WatchSuccessor);
        assert_eq!(policy.decide(at(14), DETECTION, 2), WatchSuccessor);
        assert_eq!(policy.decide(at(15), DETECTION, 2), Move);
    }

    #[test]
    fn moves_become_rarer_until_an_hour_has_passed_without_one() {
        let (mut policy, mut second) = (WritePolicy::default(), 0);
        policy.decide(at(0), DETECTION, 1);
        for pause in [30, 60, 120, 240, 480, 960, 960] {
            policy.on_move(at(second));
            second += pause;
            assert_eq!(policy.decide(at(second - 1), DETECTION, 1), BackOff);
            assert_eq!(policy.decide(at(second), DETECTION, 1), Move);
        }
        policy.on_move(at(second + 3600));
        assert_eq!(policy.decide(at(second + 3630), DETECTION, 1), Move);
    }
}
