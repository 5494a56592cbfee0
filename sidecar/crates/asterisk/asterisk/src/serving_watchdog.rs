//! Decides when an active that is not serving should give way to another node: its guard is gone, or its Asterisk takes unusually long to boot. Pure.

use std::time::Duration;

use pbx_core::BootTime;

/// Asterisk dies with its guard. A guard that is restarted immediately is back within this time.
const GUARD_TIMEOUT: Duration = Duration::from_millis(200);
/// The assumed boot time until one is measured. An idle machine takes 0.25 to 0.45 s.
const DEFAULT_BOOT_TIME: Duration = Duration::from_secs(1);
/// With cold standbys the other node would have to boot too, so only a hung boot justifies a move.
const COLD_STANDBY_BOOT_TIME: Duration = Duration::from_secs(30);
/// That time doubles up to this after each boot that it has cut short. Otherwise nodes with many phones would pass the role on for ever.
const MAX_COLD_BOOT_TIME: Duration = Duration::from_mins(8);
/// A sidecar that finds Asterisk running has this long to log in and to check it. That Asterisk most likely has calls.
const RECONNECT_TIME: Duration = Duration::from_secs(5);

/// The state of this node's Asterisk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ServingPhase {
    /// It serves, or its end is planned.
    Serving,
    /// It is being started.
    Booting,
    /// There is no guard to start it.
    GuardMissing,
}

/// Tracks how long this active has not been serving.
#[derive(Clone, Copy, Debug)]
pub struct ServingWatchdog {
    deadtime: Duration,
    has_cold_standbys: bool,
    not_serving_since: Option<BootTime>,
    phase: ServingPhase,
    started_at: Option<BootTime>,
    /// When a sidecar that has restarted began to connect to this Asterisk.
    found_at: Option<BootTime>,
    min_boot_time: Duration,
    allowed_boot_time: Duration,
}

impl ServingWatchdog {
    /// `has_cold_standbys` is true if the standbys are cold.
    pub fn new(deadtime: Duration, has_cold_standbys: bool) -> Self {
        let min_boot_time = if has_cold_standbys {
            COLD_STANDBY_BOOT_TIME
        } else {
            DEFAULT_BOOT_TIME
        };
        Self {
            deadtime,
            has_cold_standbys,
            not_serving_since: None,
            phase: ServingPhase::Serving,
            started_at: None,
            found_at: None,
            min_boot_time,
            allowed_boot_time: min_boot_time,
        }
    }

    /// Allows a boot at least this long.
    pub fn allow_boot_time(&mut self, time: Duration) {
        self.min_boot_time = self.min_boot_time.max(time);
        self.allow_next_boot_time(time);
    }

    /// The same, until Asterisk has booted.
    pub fn allow_next_boot_time(&mut self, time: Duration) {
        self.allowed_boot_time = self.allowed_boot_time.max(time);
    }

    /// Asterisk was started.
    pub fn on_started(&mut self, now: BootTime) {
        (self.started_at, self.found_at) = (Some(now), None);
    }

    /// That Asterisk ran before this sidecar did. The sidecar's own start, which a slow disk prolongs, is no fault of it.
    pub fn on_found_running(&mut self, now: BootTime) {
        self.found_at = Some(now);
    }

    /// Asterisk is fully booted. The next boot may take twice as long as this one.
    pub fn on_booted(&mut self, now: BootTime) {
        self.found_at = None;
        if let Some(started_at) = self.started_at.take() {
            self.allowed_boot_time = self.min_boot_time.max(now.since(started_at) * 2);
        }
    }

    /// Records the state of the active's Asterisk. A node that is not active counts as `Serving`.
    pub fn on_phase(&mut self, now: BootTime, phase: ServingPhase) {
        let is_cut_short = self.phase == ServingPhase::Booting
            && phase == ServingPhase::Serving
            && self.started_at.is_some()
            && self.is_overdue(now);
        if is_cut_short && self.has_cold_standbys {
            let doubled = MAX_COLD_BOOT_TIME.min(self.allowed_boot_time * 2);
            self.allowed_boot_time = self.allowed_boot_time.max(doubled);
        }
        self.phase = phase;
        if phase == ServingPhase::Serving {
            self.not_serving_since = None;
        } else {
            self.not_serving_since.get_or_insert(now);
        }
    }

    /// Whether another node should serve instead.
    pub fn is_overdue(&self, now: BootTime) -> bool {
        self.overdue_at().is_some_and(|at| now >= at)
    }

    /// When `is_overdue` becomes true if nothing else happens.
    pub fn next_deadline(&self, now: BootTime) -> Option<BootTime> {
        self.overdue_at().filter(|at| *at > now)
    }

    fn overdue_at(&self) -> Option<BootTime> {
        let since = self.not_serving_since?;
        if self.phase == ServingPhase::GuardMissing {
            return Some(since.after(GUARD_TIMEOUT));
        }
        let booted_by = since.after(self.deadtime + self.allowed_boot_time);
        Some(booted_by).max(self.found_at.map(|at| at.after(RECONNECT_TIME)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn chosen_boot_time_outlasts_a_quick_boot() {
        let (mut watchdog, start) = (ServingWatchdog::new(Duration::ZERO, false), BootTime(0));
        watchdog.allow_boot_time(Duration::from_secs(10));
        watchdog.on_started(start);
        watchdog.on_booted(start);
        watchdog.on_phase(start, ServingPhase::Booting);
        assert_eq!(
            watchdog.next_deadline(start),
            Some(start.after(Duration::from_secs(10)))
        );
    }

    const DEADTIME: Duration = Duration::from_millis(800);

    fn at(millis: u64) -> BootTime {
        BootTime(1).after(Duration::from_millis(millis))
    }

    #[test]
    fn time_for_the_next_boot_ends_with_that_boot() {
        let mut watchdog = ServingWatchdog::new(DEADTIME, false);
        watchdog.allow_next_boot_time(Duration::from_secs(10));
        watchdog.on_phase(at(0), ServingPhase::Booting);
        assert_eq!(watchdog.next_deadline(at(0)), Some(at(10_800)));
        watchdog.on_started(at(0));
        watchdog.on_booted(at(300));
        assert_eq!(watchdog.next_deadline(at(300)), Some(at(1800)));
    }

    #[test]
    fn boot_timeout_adapts_to_measured_boot_time() {
        let mut watchdog = ServingWatchdog::new(DEADTIME, false);
        watchdog.on_phase(at(0), ServingPhase::Booting);
        assert!(!watchdog.is_overdue(at(1799)));
        assert!(watchdog.is_overdue(at(1800)));
        watchdog.on_started(at(0));
        watchdog.on_booted(at(5000));
        assert_eq!(watchdog.next_deadline(at(2000)), Some(at(10_800)));
        watchdog.on_phase(at(5000), ServingPhase::Serving);
        assert!(!watchdog.is_overdue(at(99_000)));
        assert_eq!(watchdog.next_deadline(at(5000)), None);
    }

    #[test]
    fn a_boot_is_waited_for_where_every_other_node_would_have_to_boot_too() {
        let mut watchdog = ServingWatchdog::new(DEADTIME, true);
        watchdog.on_phase(at(0), ServingPhase::Booting);
        assert!(!watchdog.is_overdue(at(30_799)));
        assert!(watchdog.is_overdue(at(30_800)), "it hangs");
        watchdog.on_phase(at(31_000), ServingPhase::GuardMissing);
        assert!(watchdog.is_overdue(at(31_000)), "it cannot boot");
    }

    #[test]
    fn cold_boot_that_was_cut_short_gets_twice_the_time_next() {
        for (is_cold, allowed) in [(true, 60_800), (false, 1800)] {
            let mut watchdog = ServingWatchdog::new(DEADTIME, is_cold);
            watchdog.on_started(at(0));
            watchdog.on_phase(at(0), ServingPhase::Booting);
            watchdog.on_phase(at(31_000), ServingPhase::Serving);
            watchdog.on_phase(at(100_000), ServingPhase::Booting);
            assert_eq!(watchdog.next_deadline(at(0)), Some(at(100_000 + allowed)));
        }
    }

    #[test]
    fn slow_start_of_the_sidecar_does_not_count_against_a_running_asterisk() {
        let mut watchdog = ServingWatchdog::new(DEADTIME, false);
        watchdog.on_phase(at(0), ServingPhase::GuardMissing);
        watchdog.on_started(at(3000));
        watchdog.on_found_running(at(3000));
        watchdog.on_phase(at(3000), ServingPhase::Booting);
        assert!(!watchdog.is_overdue(at(7999)));
        assert!(watchdog.is_overdue(at(8000)));
        watchdog.on_started(at(4000));
        assert!(watchdog.is_overdue(at(4000)), "the next one has to boot");
    }

    #[test]
    fn missing_guard_is_overdue_after_short_timeout() {
        let mut watchdog = ServingWatchdog::new(DEADTIME, false);
        watchdog.on_phase(at(0), ServingPhase::GuardMissing);
        assert!(!watchdog.is_overdue(at(199)));
        assert!(watchdog.is_overdue(at(200)));
        watchdog.on_phase(at(300), ServingPhase::Booting);
        assert!(!watchdog.is_overdue(at(300)), "it is back and boots");
    }
}
