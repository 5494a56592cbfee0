//! Decides when an active that is not serving should give way to another node: its guard is gone, or its Asterisk takes unusually long to boot. Pure.

use std::time::Duration;

use pbx_core::BootTime;

/// Asterisk dies with its guard. A guard that is restarted immediately is back within this time.
const GUARD_PATIENCE: Duration = Duration::from_millis(200);
/// The assumed boot time until one is measured. An idle machine takes 0.25 to 0.45 s.
const UNKNOWN_BOOT: Duration = Duration::from_secs(1);
/// With cold standbys the other node would have to boot too, so only a hung boot justifies a move.
const BOOT_BESIDE_COLD: Duration = Duration::from_secs(30);

/// The state of this node's Asterisk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Presence {
    /// It serves, or its end is planned.
    Serves,
    /// It is being started.
    Boots,
    /// There is no guard to start it.
    WithoutGuard,
}

/// Tracks how long this active has not been serving.
#[derive(Clone, Copy, Debug)]
pub struct Attendance {
    deadtime: Duration,
    since: Option<BootTime>,
    presence: Presence,
    started_at: Option<BootTime>,
    least_boot: Duration,
    usual_boot: Duration,
}

impl Attendance {
    /// `is_beside_cold` is true if the standbys are cold.
    pub fn new(deadtime: Duration, is_beside_cold: bool) -> Self {
        let least_boot = if is_beside_cold {
            BOOT_BESIDE_COLD
        } else {
            UNKNOWN_BOOT
        };
        Self {
            deadtime,
            since: None,
            presence: Presence::Serves,
            started_at: None,
            least_boot,
            usual_boot: least_boot,
        }
    }

    /// Asterisk was started.
    pub fn on_started(&mut self, now: BootTime) {
        self.started_at = Some(now);
    }

    /// Asterisk is fully booted. The next boot may take twice as long as this one.
    pub fn on_booted(&mut self, now: BootTime) {
        if let Some(started_at) = self.started_at.take() {
            self.usual_boot = self.least_boot.max(now.since(started_at) * 2);
        }
    }

    /// Records the state of the active's Asterisk. A node that is not active counts as `Serves`.
    pub fn on_presence(&mut self, now: BootTime, presence: Presence) {
        self.presence = presence;
        if presence == Presence::Serves {
            self.since = None;
        } else {
            self.since.get_or_insert(now);
        }
    }

    /// Whether another node should serve instead.
    pub fn is_absent(&self, now: BootTime) -> bool {
        self.absent_at().is_some_and(|at| now >= at)
    }

    /// When `is_absent` becomes true if nothing else happens.
    pub fn next_deadline(&self, now: BootTime) -> Option<BootTime> {
        self.absent_at().filter(|at| *at > now)
    }

    fn absent_at(&self) -> Option<BootTime> {
        let patience = match self.presence {
            Presence::WithoutGuard => GUARD_PATIENCE,
            _ => self.deadtime + self.usual_boot,
        };
        Some(self.since?.after(patience))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DEADTIME: Duration = Duration::from_millis(800);

    fn at(millis: u64) -> BootTime {
        BootTime(1).after(Duration::from_millis(millis))
    }

    #[test]
    fn a_boot_may_take_as_long_as_boots_take_here() {
        let mut attendance = Attendance::new(DEADTIME, false);
        attendance.on_presence(at(0), Presence::Boots);
        assert!(!attendance.is_absent(at(1799)));
        assert!(attendance.is_absent(at(1800)));
        attendance.on_started(at(0));
        attendance.on_booted(at(5000));
        assert_eq!(attendance.next_deadline(at(2000)), Some(at(10_800)));
        attendance.on_presence(at(5000), Presence::Serves);
        assert!(!attendance.is_absent(at(99_000)));
        assert_eq!(attendance.next_deadline(at(5000)), None);
    }

    #[test]
    fn a_boot_is_waited_for_where_every_other_node_would_have_to_boot_too() {
        let mut attendance = Attendance::new(DEADTIME, true);
        attendance.on_presence(at(0), Presence::Boots);
        assert!(!attendance.is_absent(at(30_799)));
        assert!(attendance.is_absent(at(30_800)), "it hangs");
        attendance.on_presence(at(31_000), Presence::WithoutGuard);
        assert!(attendance.is_absent(at(31_000)), "it cannot boot");
    }

    #[test]
    fn without_a_guard_nobody_is_waited_for() {
        let mut attendance = Attendance::new(DEADTIME, false);
        attendance.on_presence(at(0), Presence::WithoutGuard);
        assert!(!attendance.is_absent(at(199)));
        assert!(attendance.is_absent(at(200)));
        attendance.on_presence(at(300), Presence::Boots);
        assert!(!attendance.is_absent(at(300)), "it is back and boots");
    }
}
