//! The role stays for the first death of Asterisk within five minutes, with `failover.restartInPlace` or while the successor lacks data.
//! The core is told by the flag that also pauses failovers, so every other reason to move clears it first.

use std::time::Duration;

use pbx_core::BootTime;

/// A second death within this time moves the role.
const WINDOW: Duration = Duration::from_mins(5);
/// How long the restarted Asterisk may take to boot. Without the flag the core allows a second.
pub(super) const BOOT_TIMEOUT: Duration = Duration::from_secs(10);

/// This node's last restart in place. Pure.
#[derive(Debug, Default)]
pub(crate) struct RestartInPlace {
    restarted_at: Option<BootTime>,
    /// The first restart of the window is under way.
    is_booting: bool,
    /// Since when the active's health has been failing.
    failing_since: Option<BootTime>,
}

impl RestartInPlace {
    pub(crate) fn on_restarted(&mut self, now: BootTime) {
        self.is_booting = self.is_window_over(now);
        self.restarted_at = Some(now);
    }

    pub(crate) fn on_booted(&mut self) {
        self.is_booting = false;
    }

    /// Whether the first restart of the window is under way, however long it has taken.
    pub(crate) fn is_booting(&self) -> bool {
        self.is_booting
    }

    /// Whether a failing active may only be booting. After `core restart` Asterisk executes itself again, and only its sensors show that.
    pub(crate) fn may_be_restarting(&mut self, now: BootTime, is_failing: bool) -> bool {
        self.failing_since = is_failing.then(|| self.failing_since.unwrap_or(now));
        self.failing_since
            .is_some_and(|since| now.since(since) < BOOT_TIMEOUT)
    }

    /// When [`Self::keeps_role`] changes by itself.
    pub(crate) fn next_deadline(&self, now: BootTime) -> Option<BootTime> {
        let since = self.restarted_at?;
        let due = [BOOT_TIMEOUT, WINDOW].map(|time| since.after(time));
        due.into_iter().find(|at| *at > now)
    }

    pub(crate) fn keeps_role(&self, now: BootTime) -> bool {
        let may_boot = |since| self.is_booting && now.since(since) < BOOT_TIMEOUT;
        self.is_window_over(now) || self.restarted_at.is_some_and(may_boot)
    }

    fn is_window_over(&self, now: BootTime) -> bool {
        self.restarted_at
            .is_none_or(|since| now.since(since) >= WINDOW)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(seconds: u64) -> BootTime {
        BootTime(0).after(Duration::from_secs(seconds))
    }

    #[test]
    fn second_death_within_five_minutes_moves_the_role() {
        let mut restart = RestartInPlace::default();
        assert!(restart.keeps_role(at(0)));
        restart.on_restarted(at(0));
        restart.on_booted();
        assert_eq!(
            [1, 299, 300].map(|it| restart.keeps_role(at(it))),
            [false, false, true]
        );
        assert_eq!(restart.next_deadline(at(10)), Some(at(300)));
    }

    #[test]
    fn each_failure_counts_as_a_restart_for_ten_seconds() {
        let mut restart = RestartInPlace::default();
        let readings = [(0, true), (9, true), (10, true), (11, false), (12, true)];
        assert_eq!(
            readings.map(|(second, is_failing)| restart.may_be_restarting(at(second), is_failing)),
            [true, true, false, false, true]
        );
    }

    #[test]
    fn slow_boot_keeps_the_role_for_ten_seconds_and_a_failed_one_does_not() {
        let mut restart = RestartInPlace::default();
        restart.on_restarted(at(0));
        assert_eq!([9, 10].map(|it| restart.keeps_role(at(it))), [true, false]);
        restart.on_restarted(at(1));
        assert!(!restart.keeps_role(at(1)));
    }
}
