//! Which deadlines are accepted, and when the guard itself must act. Pure: the caller brings the
//! time. Left out: the kernel's timer (`timer.rs`).
//!
//! All moments are absolute `CLOCK_BOOTTIME` nanoseconds.

use std::time::Duration;

/// How long after a confirmed deadline the guard kills by itself. The kernel kills the leash within a fraction of a millisecond; a process
/// still alive this much later has escaped the timer.
pub const BACKUP_KILL_DELAY: Duration = Duration::from_millis(50);

/// How long before the end of the grace period the guard stops an Asterisk that is still running, so that its death is still reported
/// before kubelet kills everything.
pub const STOP_BEFORE_GRACE_ENDS: Duration = Duration::from_secs(2);

/// The deadline of one run of Asterisk. It only ever moves to later moments.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Deadline {
    /// 0: unarmed, no deadline was ever given.
    at_ns: u64,
}

/// Whether and when the leash suspends Asterisk instead of letting the kernel kill it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SuspendPolicy {
    /// How long before the deadline it begins to stop the threads.
    pub lead_ns: u64,
    /// How long after the last thread has stopped the kernel kills; 0: nothing is suspended.
    pub limit_ns: u64,
}

impl SuspendPolicy {
    /// When the threads are to be stopped, if at all.
    pub fn suspend_at_ns(self, deadline: Deadline) -> Option<u64> {
        let applies = self.limit_ns != 0 && !deadline.is_unarmed();
        applies.then(|| deadline.at_ns.saturating_sub(self.lead_ns))
    }

    /// Whether a suspended Asterisk may run under this deadline: not if it would have to be stopped again at once.
    pub fn allows_resumption(self, deadline_ns: u64, now_ns: u64) -> bool {
        self.suspend_at_ns(Deadline::at(deadline_ns))
            .is_some_and(|at_ns| at_ns > now_ns)
    }
}

/// The decision on a requested deadline.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// Later than the current deadline: set the timer.
    Later,
    /// Not later than the current deadline: leave the timer alone.
    Covered,
    /// The requested or the current deadline has passed: refuse.
    Passed,
}

impl Deadline {
    /// No deadline: a standby.
    pub const UNARMED: Self = Self { at_ns: 0 };

    /// A deadline; 0 is [`Deadline::UNARMED`].
    pub fn at(at_ns: u64) -> Self {
        Self { at_ns }
    }

    /// The moment; 0 while unarmed.
    pub fn as_ns(self) -> u64 {
        self.at_ns
    }

    /// Whether no deadline was given yet.
    pub fn is_unarmed(self) -> bool {
        self.at_ns == 0
    }

    /// Judges a requested deadline. Once the current one has passed, all are refused: the authority has expired and the kernel is killing Asterisk.
    pub fn check(self, requested_ns: u64, now_ns: u64) -> Verdict {
        let is_expired = !self.is_unarmed() && self.at_ns <= now_ns;
        if is_expired || requested_ns <= now_ns {
            Verdict::Passed
        } else if requested_ns <= self.at_ns {
            Verdict::Covered
        } else {
            Verdict::Later
        }
    }

    /// Moves to `at_ns` unless that is earlier.
    pub fn raise(&mut self, at_ns: u64) {
        self.at_ns = self.at_ns.max(at_ns);
    }

    /// When the guard kills by itself; `None` while unarmed.
    pub fn backup_kill_at_ns(self) -> Option<u64> {
        (!self.is_unarmed()).then(|| self.at_ns.saturating_add(nanoseconds(BACKUP_KILL_DELAY)))
    }
}

/// A termination request and its grace period.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Termination {
    /// When the signal came.
    pub at_ns: u64,
    /// When kubelet kills everything.
    pub grace_ends_ns: u64,
}

impl Termination {
    /// A termination that begins now and has `grace` time.
    pub fn begin(now_ns: u64, grace: Duration) -> Self {
        Self {
            at_ns: now_ns,
            grace_ends_ns: now_ns.saturating_add(nanoseconds(grace)),
        }
    }

    /// When the guard stops Asterisk by itself.
    pub fn stop_at_ns(self) -> u64 {
        self.grace_ends_ns
            .saturating_sub(nanoseconds(STOP_BEFORE_GRACE_ENDS))
            .max(self.at_ns)
    }
}

fn nanoseconds(duration: Duration) -> u64 {
    u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unarmed_leash_accepts_any_future_deadline() {
        assert_eq!(Deadline::UNARMED.check(11, 10), Verdict::Later);
    }

    #[test]
    fn a_passed_deadline_is_refused() {
        assert_eq!(Deadline::UNARMED.check(10, 10), Verdict::Passed);
        assert_eq!(Deadline::UNARMED.check(0, 10), Verdict::Passed);
        assert_eq!(Deadline::at(50).check(9, 10), Verdict::Passed);
    }

    #[test]
    fn a_deadline_never_moves_backwards() {
        let mut deadline = Deadline::at(100);
        assert_eq!(deadline.check(99, 10), Verdict::Covered);
        assert_eq!(deadline.check(100, 10), Verdict::Covered);
        assert_eq!(deadline.check(101, 10), Verdict::Later);
        deadline.raise(99);
        assert_eq!(deadline, Deadline::at(100));
        deadline.raise(101);
        assert_eq!(deadline, Deadline::at(101));
    }

    #[test]
    fn no_deadline_is_accepted_after_expiry() {
        assert_eq!(Deadline::at(100).check(1_000, 99), Verdict::Later);
        assert_eq!(Deadline::at(100).check(1_000, 100), Verdict::Passed);
    }

    #[test]
    fn only_an_armed_asterisk_with_a_limit_is_suspended() {
        let policy = |limit_ns| SuspendPolicy {
            lead_ns: 10,
            limit_ns,
        };
        assert_eq!(policy(500).suspend_at_ns(Deadline::at(100)), Some(90));
        assert_eq!(policy(500).suspend_at_ns(Deadline::UNARMED), None);
        assert_eq!(policy(0).suspend_at_ns(Deadline::at(100)), None);
        assert!(policy(500).allows_resumption(100, 89));
        assert!(!policy(500).allows_resumption(100, 90));
        assert!(!policy(0).allows_resumption(100, 1));
    }

    #[test]
    fn the_backup_kill_is_due_50_ms_after_the_deadline() {
        assert_eq!(Deadline::UNARMED.backup_kill_at_ns(), None);
        assert_eq!(Deadline::at(1).backup_kill_at_ns(), Some(50_000_001));
        assert_eq!(Deadline::at(u64::MAX).backup_kill_at_ns(), Some(u64::MAX));
    }

    #[test]
    fn the_guard_stops_2_s_before_the_grace_ends() {
        let termination = Termination::begin(5_000_000_000, Duration::from_secs(30));
        assert_eq!(termination.grace_ends_ns, 35_000_000_000);
        assert_eq!(termination.stop_at_ns(), 33_000_000_000);
    }

    #[test]
    fn a_grace_shorter_than_2_s_stops_at_once() {
        let termination = Termination::begin(5_000_000_000, Duration::from_secs(1));
        assert_eq!(termination.stop_at_ns(), 5_000_000_000);
    }
}
