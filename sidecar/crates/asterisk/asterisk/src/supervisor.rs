//! Decides when a standby's Asterisk may run: a pure state machine.
//!
//! In Pod mode stale paths (kube-proxy, conntrack) lead to a demoted node for up to a second, so a demoted Asterisk starts again
//! only after an uncached read has shown the traffic pointing elsewhere, and a settling time. While the API is down, it stays
//! stopped. A node that the traffic points to while nobody serves is ready all the same: its promotion starts Asterisk armed.
//!
//! ```text
//!            traffic read, elsewhere, settled            FullyBooted
//!   Stopped ────────────────────────────────► Starting ─────────────► Booted
//!    ▲            (or the core starts it)         │                      │
//!    └──────────────── exited ────────────────────┴──────────────────────┘
//! ```

use std::time::Duration;

use pbx_core::BootTime;
use pbx_crds::backoff::Backoff;

/// kube-proxy syncs at most once a second; a little more covers its work.
pub const TRAFFIC_SETTLE_TIME: Duration = Duration::from_millis(1_300);
const MAX_RESTART_DELAY: Duration = Duration::from_secs(30);

/// The next action.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SupervisorAction {
    /// Read where the traffic points, uncached, and report it to [`Supervisor::on_traffic`].
    ReadTraffic,
    /// Start Asterisk without a deadline.
    StartStandby,
    /// Connect to it and wait for FullyBooted.
    Boot,
}

/// The lifecycle phase of Asterisk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Phase {
    /// Not running.
    Stopped,
    /// Not running, a start is ordered.
    StartRequested,
    /// Running, not booted yet.
    Starting,
    /// Fully booted.
    Booted,
    /// Takes no new calls any more, and ends with its last one.
    Draining,
    /// No longer executing, but the process has not exited yet.
    Exiting,
}

/// Decides when to start a standby's Asterisk.
#[derive(Debug)]
#[expect(
    clippy::struct_excessive_bools,
    reason = "independent facts, each learnt and asked alone"
)]
pub struct Supervisor {
    phase: Phase,
    /// The guard, which starts Asterisk, is connected.
    has_guard: bool,
    /// Traffic is moved by an EndpointSlice, and no fence keeps it from a standby.
    needs_traffic_read: bool,
    /// Cold standby: Asterisk runs only on the active.
    is_cold: bool,
    /// Even a cold standby runs it, to take the keys of a backup.
    is_restoring: bool,
    /// An administrator wants Asterisk stopped.
    is_halted: bool,
    /// The fence is missing, so a standby's Asterisk would answer phones, or lack the addresses that it binds.
    is_unfenced: bool,
    has_config: bool,
    is_active: bool,
    is_leaving: bool,
    /// Asterisk served in its last run, so stale flows may still arrive.
    has_served: bool,
    traffic: TrafficTarget,
    may_start_at: BootTime,
    may_read_at: BootTime,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum TrafficTarget {
    Unknown,
    Reading,
    Elsewhere,
    Here,
}

impl Supervisor {
    /// Nothing runs yet, as far as is known.
    pub fn new(needs_traffic_read: bool, is_cold: bool) -> Self {
        Self {
            is_cold,
            is_restoring: false,
            is_halted: false,
            is_unfenced: false,
            phase: Phase::Stopped,
            has_guard: false,
            needs_traffic_read,
            has_config: false,
            is_active: false,
            is_leaving: false,
            has_served: false,
            traffic: if needs_traffic_read {
                TrafficTarget::Unknown
            } else {
                TrafficTarget::Elsewhere
            },
            may_start_at: BootTime(0),
            may_read_at: BootTime(0),
        }
    }

    /// The state of the standby's Asterisk.
    pub fn phase(&self) -> Phase {
        self.phase
    }

    /// Whether this node could be promoted now.
    pub fn is_ready(&self) -> bool {
        let may_be_stopped =
            (self.is_cold && !self.is_active) || self.traffic == TrafficTarget::Here;
        let is_cold_ready = self.phase == Phase::Stopped && may_be_stopped && self.has_config;
        let may_serve = self.has_guard && !self.is_leaving && !self.is_halted;
        may_serve && (self.phase == Phase::Booted || is_cold_ready)
    }

    /// Whether a standby's Asterisk is not started, for a reason that does not pass by itself.
    pub fn is_blocked(&self) -> bool {
        let has_traffic = self.phase == Phase::Stopped && self.traffic == TrafficTarget::Here;
        !self.may_start() || has_traffic
    }

    /// A standby's Asterisk does not run.
    pub fn is_cold(&self) -> bool {
        self.is_cold
    }

    /// Sets whether a start from a backup needs Asterisk.
    pub fn set_restoring(&mut self, is_restoring: bool) {
        self.is_restoring = is_restoring;
    }

    /// Sets whether an administrator wants the standby's Asterisk to stay stopped.
    pub fn set_halted(&mut self, is_halted: bool) {
        self.is_halted = is_halted;
    }

    /// Sets whether the fence is missing. No standby's Asterisk is started meanwhile.
    pub fn set_unfenced(&mut self, is_unfenced: bool) {
        self.is_unfenced = is_unfenced;
    }

    /// Whether the guard is connected.
    pub fn has_guard(&self) -> bool {
        self.has_guard
    }

    /// The guard is connected, or is gone and Asterisk with it.
    pub fn on_guard(&mut self, is_connected: bool) {
        self.has_guard = is_connected;
        if !is_connected {
            self.phase = Phase::Stopped;
        }
    }

    /// The start that was due has to wait.
    pub fn delay_start(&mut self, until: BootTime) {
        self.phase = Phase::Stopped;
        self.may_start_at = until;
    }

    /// The configuration directory is there.
    pub fn on_config(&mut self) {
        self.has_config = true;
    }

    /// This node won or lost the role.
    pub fn on_role(&mut self, is_active: bool) {
        self.is_active = is_active;
        self.has_served |= is_active;
    }

    /// The pod is terminating: nothing is started any more.
    pub fn on_leaving(&mut self) {
        self.is_leaving = true;
    }

    /// The guard started Asterisk.
    pub fn on_started(&mut self) -> SupervisorAction {
        self.phase = Phase::Starting;
        SupervisorAction::Boot
    }

    /// Asterisk is fully booted.
    pub fn on_booted(&mut self) {
        if self.phase == Phase::Starting {
            self.phase = Phase::Booted;
        }
    }

    /// Asterisk takes no new calls any more.
    pub fn on_draining(&mut self) {
        self.phase = Phase::Draining;
    }

    /// Asterisk does nothing any more; [`Supervisor::on_exited`] follows.
    pub fn on_exiting(&mut self) {
        self.phase = Phase::Exiting;
    }

    /// Asterisk exited, or was found not running. `quick_exits` counts consecutive exits shortly after a start.
    pub fn on_exited(&mut self, now: BootTime, quick_exits: u32) {
        self.phase = Phase::Stopped;
        self.may_start_at = now.after(restart_delay(quick_exits));
        if self.needs_traffic_read {
            self.traffic = TrafficTarget::Unknown;
        }
    }

    /// An uncached read of the traffic was answered, or failed (`None`).
    pub fn on_traffic(&mut self, now: BootTime, is_here: Option<bool>) {
        match is_here {
            None => {
                self.traffic = TrafficTarget::Unknown;
                self.may_read_at = now.after(RETRY);
            }
            Some(true) => {
                self.has_served = true;
                self.traffic = TrafficTarget::Here;
                self.may_read_at = now.after(RETRY);
            }
            Some(false) => {
                self.traffic = TrafficTarget::Elsewhere;
                if std::mem::take(&mut self.has_served) {
                    self.may_start_at = self.may_start_at.max(now.after(TRAFFIC_SETTLE_TIME));
                }
            }
        }
    }

    /// When [`Supervisor::on_tick`] has something to do.
    pub fn next_deadline(&self) -> Option<BootTime> {
        self.wants_start().then_some(self.due_at())
    }

    /// The action that has become due, if any.
    pub fn on_tick(&mut self, now: BootTime) -> Option<SupervisorAction> {
        if !self.wants_start() || now < self.due_at() {
            return None;
        }
        if self.traffic == TrafficTarget::Elsewhere {
            self.phase = Phase::StartRequested;
            return Some(SupervisorAction::StartStandby);
        }
        // A node that the traffic points to stays ready while it asks again.
        if self.traffic == TrafficTarget::Unknown {
            self.traffic = TrafficTarget::Reading;
        }
        self.may_read_at = now.after(RETRY);
        Some(SupervisorAction::ReadTraffic)
    }

    fn due_at(&self) -> BootTime {
        if self.traffic == TrafficTarget::Elsewhere {
            self.may_start_at
        } else {
            self.may_read_at
        }
    }

    fn wants_start(&self) -> bool {
        let is_reading = self.traffic == TrafficTarget::Reading;
        self.phase == Phase::Stopped
            && self.may_start()
            && (!self.is_cold || self.is_restoring)
            && !self.is_active
            && !is_reading
    }

    fn may_start(&self) -> bool {
        self.has_guard
            && self.has_config
            && !self.is_halted
            && !self.is_unfenced
            && !self.is_leaving
    }
}

const RETRY: Duration = Duration::from_millis(250);

/// The restart backoff of a standby's Asterisk that keeps exiting.
fn restart_delay(quick_exits: u32) -> Duration {
    match quick_exits {
        0 => Duration::ZERO,
        more => Backoff::new(Duration::from_millis(500), MAX_RESTART_DELAY).after(more - 1),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: BootTime = BootTime(1_000_000_000_000);

    fn at(seconds: u64) -> BootTime {
        NOW.after(Duration::from_secs(seconds))
    }

    fn stopped() -> Supervisor {
        let mut supervisor = Supervisor::new(true, false);
        supervisor.on_guard(true);
        supervisor.on_config();
        supervisor
    }

    fn demoted() -> Supervisor {
        let mut supervisor = stopped();
        supervisor.on_role(true);
        supervisor.on_role(false);
        supervisor.on_exited(NOW, 0);
        supervisor
    }

    #[test]
    fn a_new_standby_starts_once_the_traffic_is_seen_elsewhere() {
        let mut supervisor = stopped();
        assert_eq!(supervisor.on_tick(NOW), Some(SupervisorAction::ReadTraffic));
        assert_eq!(supervisor.on_tick(NOW), None);
        supervisor.on_traffic(NOW, Some(false));
        assert_eq!(
            supervisor.on_tick(NOW),
            Some(SupervisorAction::StartStandby)
        );
        assert_eq!(supervisor.on_tick(NOW), None, "it is ordered once");
        assert_eq!(supervisor.on_started(), SupervisorAction::Boot);
        assert!(!supervisor.is_ready());
        supervisor.on_booted();
        assert!(supervisor.is_ready());
    }

    #[test]
    fn a_demoted_one_settles_first() {
        let mut supervisor = demoted();
        assert_eq!(supervisor.on_tick(NOW), Some(SupervisorAction::ReadTraffic));
        supervisor.on_traffic(NOW, Some(false));
        assert_eq!(supervisor.on_tick(NOW), None);
        assert_eq!(
            supervisor.on_tick(NOW.after(TRAFFIC_SETTLE_TIME)),
            Some(SupervisorAction::StartStandby)
        );
    }

    #[test]
    fn while_the_api_is_down_a_demoted_one_stays_stopped() {
        let mut supervisor = demoted();
        for second in 0..60 {
            let now = NOW.after(Duration::from_secs(second));
            assert_ne!(
                supervisor.on_tick(now),
                Some(SupervisorAction::StartStandby)
            );
            supervisor.on_traffic(now, None);
        }
        assert!(!supervisor.is_ready());
    }

    #[test]
    fn a_node_that_the_traffic_points_to_is_ready_while_stopped() {
        let mut supervisor = demoted();
        supervisor.on_tick(NOW);
        supervisor.on_traffic(NOW, Some(true));
        assert!(supervisor.is_ready());
        assert_eq!(supervisor.on_tick(NOW), None);
        assert_eq!(
            supervisor.on_tick(NOW.after(RETRY)),
            Some(SupervisorAction::ReadTraffic)
        );
        assert!(supervisor.is_ready(), "it stays ready while it asks again");
    }

    #[test]
    fn a_leaving_node_starts_nothing() {
        let mut supervisor = stopped();
        supervisor.on_leaving();
        assert_eq!(supervisor.on_tick(NOW), None);
        assert!(!supervisor.is_ready());
    }

    #[test]
    fn a_cold_standby_is_ready_and_not_started() {
        let mut supervisor = Supervisor::new(true, true);
        supervisor.on_guard(true);
        assert!(!supervisor.is_ready(), "without a configuration");
        supervisor.on_config();
        assert_eq!(supervisor.on_tick(NOW), None);
        assert!(supervisor.is_ready());
        supervisor.on_role(true);
        supervisor.on_started();
        assert!(!supervisor.is_ready());
        supervisor.on_booted();
        assert!(supervisor.is_ready());
    }

    #[test]
    fn a_draining_one_is_not_ready_and_settles_when_it_has_ended() {
        let mut supervisor = stopped();
        supervisor.on_started();
        supervisor.on_booted();
        supervisor.on_role(true);
        supervisor.on_draining();
        supervisor.on_role(false);
        assert!(!supervisor.is_ready());
        assert_eq!(supervisor.on_tick(NOW), None);
        supervisor.on_exited(NOW, 0);
        assert_eq!(supervisor.on_tick(NOW), Some(SupervisorAction::ReadTraffic));
    }

    #[test]
    fn a_bare_host_starts_at_once() {
        let mut supervisor = Supervisor::new(false, false);
        supervisor.on_guard(true);
        supervisor.on_config();
        assert_eq!(
            supervisor.on_tick(NOW),
            Some(SupervisorAction::StartStandby)
        );
    }

    #[test]
    fn without_its_guard_nothing_is_started_and_nobody_is_ready() {
        let mut supervisor = stopped();
        supervisor.on_started();
        supervisor.on_booted();
        supervisor.on_guard(false);
        assert!(!supervisor.is_ready());
        assert_eq!(supervisor.on_tick(NOW), None);
        supervisor.on_guard(true);
        supervisor.on_exited(NOW, 0);
        assert_eq!(supervisor.on_tick(NOW), Some(SupervisorAction::ReadTraffic));
    }

    #[test]
    fn a_start_that_has_to_wait_is_made_later() {
        let mut supervisor = Supervisor::new(false, false);
        supervisor.on_guard(true);
        supervisor.on_config();
        assert_eq!(
            supervisor.on_tick(NOW),
            Some(SupervisorAction::StartStandby)
        );
        supervisor.delay_start(at(1));
        assert_eq!(supervisor.on_tick(NOW), None);
        assert_eq!(supervisor.next_deadline(), Some(at(1)));
        assert_eq!(
            supervisor.on_tick(at(1)),
            Some(SupervisorAction::StartStandby)
        );
    }
}
