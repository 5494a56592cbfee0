//! Decides how to react to a health level. Pure.
//!
//! A hung Asterisk serves no calls: its node hands over to a healthier node, or restarts it in place. A node that is unhealthy but still serving
//! hands over to a healthier node, or carries on. The core knows whether there is a healthier node, and refuses the handover if not. Neither happens while
//! the standbys have the same fault ([`StandbyVerdict`]).

use std::time::Duration;

use pbx_asterisk::sip_readiness::SipReadiness;
use pbx_core::{BootTime, Cause};
use pbx_crds::backoff::Backoff;

use super::score::Assessment;
use super::standby_check::StandbyVerdict;

/// A refused handover is retried this often: a standby may have recovered.
const HANDOVER_RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// The backoff between restarts of a hung Asterisk, so that a node that keeps hanging does not spend all its time restarting.
const MIN_HANG_BACKOFF: Duration = Duration::from_secs(5);
const MAX_HANG_BACKOFF: Duration = Duration::from_secs(10);
/// The first delay before restarting a standby's Asterisk that has loaded less than it once did from the same files. Doubles each time.
const MIN_REPAIR_BACKOFF: Duration = Duration::from_secs(5);
const MAX_REPAIR_BACKOFF: Duration = Duration::from_mins(10);
/// How long an active without a successor may hang before it is restarted. It may only be short of processor time, and still carry its calls.
const HANG_GRACE_PERIOD: Duration = Duration::from_secs(10);
/// The same if it waits for its database. A restart helps only where its connections are dead, and the database is not.
const DATABASE_GRACE_PERIOD: Duration = Duration::from_mins(5);
/// With a successor, that is a planned move, which spares the calls. It gets this long.
const PLANNED_MOVE_TIME: Duration = Duration::from_secs(15);
/// A standby that waits for its database is restarted after this time, to see whether new connections get through. It doubles each time.
const MIN_EXPERIMENT_DELAY: Duration = Duration::from_mins(1);
const MAX_EXPERIMENT_DELAY: Duration = Duration::from_mins(16);
/// The reason counted while the standbys have the active's fault.
const SHARED_FAULT: &str = "SharedFault";
/// The reason counted during the grace periods.
const MAY_RECOVER: &str = "MayRecover";
/// The reason counted while a restart is held back.
const HUNG_AGAIN: &str = "HungAgain";
/// This long after the last hang, the backoff is reset.
const RECOVERED_AFTER: Duration = Duration::from_mins(1);

/// The inputs of a decision.
#[allow(clippy::struct_excessive_bools, reason = "each is a fact of its own")]
#[derive(Clone, Debug)]
pub struct PolicyInput<'a> {
    /// This node serves.
    pub is_active: bool,
    /// Asterisk is fully booted, and no planned stop is under way.
    pub is_booted: bool,
    /// The cluster is paused for maintenance.
    pub is_paused: bool,
    /// A healthier standby is able and allowed to take over.
    pub has_successor: bool,
    /// What the standbys have answered, while this active is hung or unhealthy.
    pub standbys: &'a StandbyVerdict,
    /// Asterisk answers AMI, and gets nothing from a database that calls need.
    pub awaits_database: bool,
    /// How much of its configuration Asterisk has loaded.
    pub readiness: SipReadiness,
    /// Asterisk has loaded the same files completely before.
    pub was_fully_loaded: bool,
    /// This node should be serving, but Asterisk has not booted.
    pub is_boot_overdue: bool,
    /// This node's health.
    pub assessment: &'a Assessment,
}

/// The next action.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Decision {
    /// Ask the core to hand over, for this cause.
    HandOver(Cause),
    /// Kill this standby's Asterisk: it is started again.
    RestartStandby,
    /// Count a suppressed failover under this reason.
    Suppress(&'static str),
}

/// Remembers earlier decisions, so that one incident leads to one decision.
#[derive(Debug, Default)]
pub struct HealthPolicy {
    requested_at: Option<BootTime>,
    suppressed: Option<&'static str>,
    /// Since when this hung active has had this verdict.
    hangs_since: Option<(BootTime, StandbyVerdict)>,
    /// When it last waited for its database.
    awaited_database_at: BootTime,
    /// When the grace period of that verdict ends.
    grace_ends_at: Option<BootTime>,
    /// Since when this standby has waited for its database.
    stalled_since: Option<BootTime>,
    /// The last restart for that, and the delay before the next.
    experiment: Option<(BootTime, Duration)>,
    hangs: u32,
    hung_at: Option<BootTime>,
    repairs: u32,
    repair_at: Option<BootTime>,
}

impl HealthPolicy {
    /// The action that is due, if any.
    pub fn decide(&mut self, now: BootTime, input: &PolicyInput<'_>) -> Option<Decision> {
        let hangs = input.assessment.is_hung && input.is_booted;
        self.hangs_since
            .take_if(|(_, verdict)| !hangs || verdict != input.standbys);
        if input.awaits_database {
            self.awaited_database_at = now;
        }
        self.grace_ends_at = hangs.then(|| {
            let (since, _) = self
                .hangs_since
                .get_or_insert((now, input.standbys.clone()));
            // The wait for a database does not use up the shorter period that follows it.
            let since = if input.awaits_database {
                *since
            } else {
                self.awaited_database_at.max(*since)
            };
            since.after(grace_period(input))
        });
        let may_recover = self.grace_ends_at.is_some_and(|at| now < at);
        if input.is_boot_overdue && !input.is_paused {
            return self.request_handover(now, Cause::HealthFailed);
        }
        let is_stalled =
            !input.is_active && input.is_booted && !input.is_paused && input.awaits_database;
        self.stalled_since = is_stalled.then(|| self.stalled_since.unwrap_or(now));
        if is_stalled {
            return self.experiment(now);
        }
        // An active's deadlock ends by a planned move, or not at all.
        let is_deadlocked = !input.is_active && input.assessment.is_deadlocked();
        let is_failed = input.assessment.is_failing
            || is_deadlocked
            || input.readiness != SipReadiness::Complete;
        if input.readiness == SipReadiness::Complete && input.is_booted {
            self.repairs = 0;
        }
        if input.is_active || input.readiness != SipReadiness::Partial {
            // A stale `repair_at` would hide the other deadlines in `next_deadline`.
            self.repair_at = None;
        }
        if !is_failed || !input.is_booted {
            self.suppressed = None;
            return None;
        }
        if input.is_paused {
            return self.suppress("Paused");
        }
        // An Asterisk without any SIP is as useless as a hung one.
        let is_hung =
            input.assessment.is_hung || is_deadlocked || input.readiness == SipReadiness::NoSip;
        // What Asterisk has not loaded is this node's own fault.
        if input.is_active && input.readiness == SipReadiness::Complete {
            match input.standbys {
                StandbyVerdict::Pending if is_hung || input.has_successor => return None,
                StandbyVerdict::Shared => return self.suppress(SHARED_FAULT),
                _ if may_recover => return self.suppress(MAY_RECOVER),
                StandbyVerdict::Alone if is_hung => return self.on_hung(now, true),
                StandbyVerdict::Alone if input.has_successor => return self.suppress(SHARED_FAULT),
                _ => {}
            }
        }
        match (is_hung, input.is_active) {
            // The backoff applies to restarts, not to a handover to a healthy node.
            (true, true) if input.has_successor => self.request_handover(now, Cause::AsteriskHung),
            (true, true) if may_recover => self.suppress(MAY_RECOVER),
            (true, is_active) => self.on_hung(now, is_active),
            (false, true) => self.request_handover(now, Cause::HealthFailed),
            (false, false)
                if input.was_fully_loaded && input.readiness == SipReadiness::Partial =>
            {
                self.repair(now)
            }
            (false, false) => None,
        }
    }

    /// The core refused the handover. A reason that repeats within an incident is counted once.
    pub fn on_refused(&mut self, reason: &'static str) -> Option<Decision> {
        self.suppress(reason)
    }

    /// When [`HealthPolicy::decide`] has something to do although nothing changed.
    pub fn next_deadline(&self) -> Option<BootTime> {
        let is_held = self.suppressed == Some(HUNG_AGAIN);
        let restart = self.hung_at.filter(|_| is_held);
        let restart = restart.map(|at| at.after(self.hang_backoff()));
        let retry = self
            .requested_at
            .map(|at| at.after(HANDOVER_RETRY_INTERVAL));
        let waiting = self
            .grace_ends_at
            .filter(|_| self.suppressed == Some(MAY_RECOVER));
        let restart = restart.or(waiting);
        // Take the later deadline: the earlier one may already have passed.
        let next = self.experiment_at().or(self.repair_at);
        next.or(restart.into_iter().chain(retry).max())
    }

    fn experiment_at(&self) -> Option<BootTime> {
        let since = self.stalled_since?;
        Some(since.after(self.experiment_delay(since)))
    }

    fn experiment_delay(&self, stalled_since: BootTime) -> Duration {
        let recent = self
            .experiment
            .filter(|(at, _)| stalled_since.since(*at) < MAX_EXPERIMENT_DELAY);
        recent.map_or(MIN_EXPERIMENT_DELAY, |(_, delay)| delay)
    }

    fn experiment(&mut self, now: BootTime) -> Option<Decision> {
        self.experiment_at().filter(|at| *at <= now)?;
        let since = self.stalled_since.take()?;
        self.experiment = Some((
            now,
            MAX_EXPERIMENT_DELAY.min(self.experiment_delay(since) * 2),
        ));
        Some(Decision::RestartStandby)
    }

    fn on_hung(&mut self, now: BootTime, is_active: bool) -> Option<Decision> {
        if let Some(at) = self.hung_at {
            if now.since(at) >= RECOVERED_AFTER {
                self.hangs = 0;
            } else if now.since(at) < self.hang_backoff() {
                return self.suppress(HUNG_AGAIN);
            }
        }
        self.hung_at = Some(now);
        self.hangs += 1;
        self.suppressed = None;
        Some(if is_active {
            Decision::HandOver(Cause::AsteriskHung)
        } else {
            Decision::RestartStandby
        })
    }

    /// Restarts a partly loaded standby, with backoff. It has no calls to lose, and a resource missing at the last boot, such as an address, may be back.
    fn repair(&mut self, now: BootTime) -> Option<Decision> {
        let backoff = Backoff::new(MIN_REPAIR_BACKOFF, MAX_REPAIR_BACKOFF).after(self.repairs);
        let due = *self.repair_at.get_or_insert(now.after(backoff));
        if now < due {
            return None;
        }
        self.repairs += 1;
        self.repair_at = None;
        Some(Decision::RestartStandby)
    }

    /// Requests a handover, at most once a second, until the role has moved or the node has recovered.
    fn request_handover(&mut self, now: BootTime, cause: Cause) -> Option<Decision> {
        if self
            .requested_at
            .is_some_and(|at| now.since(at) < HANDOVER_RETRY_INTERVAL)
        {
            return None;
        }
        self.requested_at = Some(now);
        Some(Decision::HandOver(cause))
    }

    fn suppress(&mut self, reason: &'static str) -> Option<Decision> {
        let is_new = self.suppressed != Some(reason);
        self.suppressed = Some(reason);
        is_new.then_some(Decision::Suppress(reason))
    }

    fn hang_backoff(&self) -> Duration {
        Backoff::new(MIN_HANG_BACKOFF, MAX_HANG_BACKOFF).after(self.hangs.saturating_sub(1))
    }
}

/// How long a hung active is left alone.
fn grace_period(input: &PolicyInput<'_>) -> Duration {
    match (input.standbys, input.awaits_database) {
        (StandbyVerdict::Successor(_), true) => PLANNED_MOVE_TIME,
        (StandbyVerdict::Successor(_), false) => Duration::ZERO,
        (_, true) => DATABASE_GRACE_PERIOD,
        (_, false) => HANG_GRACE_PERIOD,
    }
}

#[cfg(test)]
mod tests {
    use pbx_crds::health::{HealthLevel, HealthStatus};

    use super::*;

    const NOW: BootTime = BootTime(1_000_000_000_000);

    fn assessment(level: HealthLevel, is_hung: bool) -> Assessment {
        Assessment {
            score: 100,
            status: HealthStatus {
                level,
                sensors: Vec::new(),
            },
            is_hung,
            is_failing: level == HealthLevel::Failure,
            ..Assessment::default()
        }
    }

    fn at(seconds: u64) -> BootTime {
        NOW.after(Duration::from_secs(seconds))
    }

    fn input(assessment: &Assessment) -> PolicyInput<'_> {
        PolicyInput {
            is_active: true,
            is_booted: true,
            is_paused: false,
            has_successor: true,
            standbys: &StandbyVerdict::Successor(1),
            awaits_database: false,
            readiness: SipReadiness::Complete,
            was_fully_loaded: true,
            is_boot_overdue: false,
            assessment,
        }
    }

    #[test]
    fn below_failure_nothing_moves() {
        let critical = assessment(HealthLevel::Critical, false);
        assert_eq!(HealthPolicy::default().decide(NOW, &input(&critical)), None);
    }

    #[test]
    fn active_whose_sensors_pass_again_keeps_the_role() {
        let mut recovering = assessment(HealthLevel::Failure, false);
        recovering.is_failing = false;
        assert_eq!(
            HealthPolicy::default().decide(NOW, &input(&recovering)),
            None
        );
    }

    #[test]
    fn partly_loaded_standby_restarts_with_backoff() {
        let healthy = assessment(HealthLevel::Good, false);
        let partial = PolicyInput {
            is_active: false,
            readiness: SipReadiness::Partial,
            ..input(&healthy)
        };
        let mut policy = HealthPolicy::default();
        let restart = Some(Decision::RestartStandby);
        assert_eq!(policy.decide(NOW, &partial), None);
        assert_eq!(policy.next_deadline(), Some(at(5)));
        assert_eq!(policy.decide(at(5), &partial), restart);
        assert_eq!(policy.decide(at(6), &partial), None);
        assert_eq!(policy.decide(at(15), &partial), None);
        assert_eq!(policy.decide(at(16), &partial), restart);
        let promoted = PolicyInput {
            is_active: true,
            ..partial.clone()
        };
        assert_eq!(
            policy.decide(at(17), &partial),
            None,
            "the next one is due in 20 s"
        );
        let hand_over = Some(Decision::HandOver(Cause::HealthFailed));
        assert_eq!(policy.decide(at(18), &promoted), hand_over);
        assert_eq!(policy.next_deadline(), Some(at(19)));
        let never_loaded = PolicyInput {
            was_fully_loaded: false,
            ..partial.clone()
        };
        let mut other = HealthPolicy::default();
        assert_eq!(other.decide(NOW, &never_loaded), None);
        assert_eq!(
            other.decide(at(99), &never_loaded),
            None,
            "its files name what is not there"
        );
    }

    #[test]
    fn unhealthy_active_retries_handover_and_counts_refusal_once() {
        let unhealthy = assessment(HealthLevel::Failure, false);
        let mut policy = HealthPolicy::default();
        let handover = Some(Decision::HandOver(Cause::HealthFailed));
        assert_eq!(policy.decide(NOW, &input(&unhealthy)), handover);
        let counted = Some(Decision::Suppress("HeirSicker"));
        assert_eq!(policy.on_refused("HeirSicker"), counted);
        assert_eq!(policy.decide(NOW, &input(&unhealthy)), None);
        assert_eq!(policy.decide(at(1), &input(&unhealthy)), handover);
        assert_eq!(policy.on_refused("HeirSicker"), None);
        assert_eq!(
            policy.on_refused("NoHeir"),
            Some(Decision::Suppress("NoHeir"))
        );
    }

    #[test]
    fn a_hung_active_moves_and_a_hung_standby_is_started_again() {
        let hung = assessment(HealthLevel::Failure, true);
        let mut standby = input(&hung);
        standby.is_active = false;
        assert_eq!(
            HealthPolicy::default().decide(NOW, &input(&hung)),
            Some(Decision::HandOver(Cause::AsteriskHung))
        );
        assert_eq!(
            HealthPolicy::default().decide(NOW, &standby),
            Some(Decision::RestartStandby)
        );
    }

    #[test]
    fn hung_active_without_a_successor_gets_ten_seconds_to_answer_again() {
        let (hung, good) = (
            assessment(HealthLevel::Failure, true),
            Assessment::default(),
        );
        let alone = |assessment| PolicyInput {
            has_successor: false,
            standbys: &StandbyVerdict::Alone,
            ..input(assessment)
        };
        let mut policy = HealthPolicy::default();
        let waits = Some(Decision::Suppress("MayRecover"));
        assert_eq!(policy.decide(NOW, &alone(&hung)), waits);
        assert_eq!(policy.decide(at(9), &alone(&good)), None);
        assert_eq!(policy.decide(at(11), &alone(&hung)), waits);
        assert_eq!(policy.next_deadline(), Some(at(21)));
        let restart = Some(Decision::HandOver(Cause::AsteriskHung));
        assert_eq!(policy.decide(at(21), &alone(&hung)), restart);
    }

    #[test]
    fn active_is_not_killed_while_the_standbys_have_its_fault() {
        for is_hung in [true, false] {
            let failed = assessment(HealthLevel::Failure, is_hung);
            let with = |standbys| PolicyInput {
                standbys,
                ..input(&failed)
            };
            let mut policy = HealthPolicy::default();
            assert_eq!(policy.decide(NOW, &with(&StandbyVerdict::Pending)), None);
            let stays = Some(Decision::Suppress("SharedFault"));
            assert_eq!(policy.decide(at(1), &with(&StandbyVerdict::Shared)), stays);
            assert_eq!(
                policy.decide(at(9999), &with(&StandbyVerdict::Shared)),
                None
            );
        }
    }

    #[test]
    fn active_that_waits_for_its_database_is_killed_late() {
        let hung = assessment(HealthLevel::Failure, true);
        for (standbys, seconds) in [
            (&StandbyVerdict::Successor(1), 15),
            (&StandbyVerdict::Alone, 300),
        ] {
            let waiting = PolicyInput {
                standbys,
                awaits_database: true,
                ..input(&hung)
            };
            let mut policy = HealthPolicy::default();
            assert_eq!(
                policy.decide(NOW, &waiting),
                Some(Decision::Suppress("MayRecover"))
            );
            assert_eq!(policy.next_deadline(), Some(at(seconds)));
            assert_eq!(
                policy.decide(at(seconds), &waiting),
                Some(Decision::HandOver(Cause::AsteriskHung))
            );
        }
    }

    #[test]
    fn active_without_a_successor_gets_ten_seconds_after_its_database_is_back() {
        let hung = assessment(HealthLevel::Failure, true);
        let alone = |awaits_database| PolicyInput {
            standbys: &StandbyVerdict::Alone,
            awaits_database,
            ..input(&hung)
        };
        let mut policy = HealthPolicy::default();
        policy.decide(NOW, &alone(true));
        assert_eq!(policy.decide(at(60), &alone(true)), None);
        assert_eq!(policy.decide(at(69), &alone(false)), None);
        let restart = Some(Decision::HandOver(Cause::AsteriskHung));
        assert_eq!(policy.decide(at(70), &alone(false)), restart);
    }

    #[test]
    fn standby_that_waits_for_its_database_is_restarted_ever_more_rarely() {
        let hung = assessment(HealthLevel::Failure, true);
        let waiting = PolicyInput {
            is_active: false,
            awaits_database: true,
            ..input(&hung)
        };
        let (mut policy, mut second) = (HealthPolicy::default(), 0);
        for delay in [60, 120, 240, 480, 960, 960] {
            assert_eq!(policy.decide(at(second), &waiting), None);
            second += delay;
            assert_eq!(policy.next_deadline(), Some(at(second)));
            assert_eq!(
                policy.decide(at(second), &waiting),
                Some(Decision::RestartStandby)
            );
        }
    }

    #[test]
    fn repeated_starts_without_sip_restart_with_backoff() {
        let good = Assessment::default();
        let mut alone = input(&good);
        alone.readiness = SipReadiness::NoSip;
        alone.has_successor = false;
        let mut policy = HealthPolicy::default();
        assert!(policy.decide(NOW, &alone).is_some());
        let held = Some(Decision::Suppress("HungAgain"));
        assert_eq!(policy.decide(at(2), &alone), held);
        assert_eq!(policy.decide(at(3), &alone), None);
        let again = Some(Decision::HandOver(Cause::AsteriskHung));
        assert_eq!(policy.decide(at(5), &alone), again);
        assert_eq!(policy.decide(at(11), &alone), held);
        assert_eq!(policy.decide(at(15), &alone), again);
    }

    #[test]
    fn an_active_that_hangs_again_hands_over_at_once_while_there_is_a_standby() {
        let hung = assessment(HealthLevel::Failure, true);
        let mut policy = HealthPolicy::default();
        let handover = Some(Decision::HandOver(Cause::AsteriskHung));
        assert_eq!(policy.decide(NOW, &input(&hung)), handover);
        let retry = policy.decide(NOW.after(Duration::from_millis(500)), &input(&hung));
        assert_eq!(retry, None, "the answer is on its way");
        assert_eq!(policy.decide(at(2), &input(&hung)), handover);
    }

    #[test]
    fn no_sip_counts_as_hung_and_overdue_boot_hands_over() {
        let good = assessment(HealthLevel::Good, false);
        let mut silent = input(&good);
        silent.readiness = SipReadiness::NoSip;
        silent.has_successor = false;
        let hung = Some(Decision::HandOver(Cause::AsteriskHung));
        assert_eq!(HealthPolicy::default().decide(NOW, &silent), hung);
        silent.is_active = false;
        assert_eq!(
            HealthPolicy::default().decide(NOW, &silent),
            Some(Decision::RestartStandby)
        );
        let mut absent = input(&good);
        (absent.is_booted, absent.is_boot_overdue) = (false, true);
        let unhealthy = Some(Decision::HandOver(Cause::HealthFailed));
        assert_eq!(HealthPolicy::default().decide(NOW, &absent), unhealthy);
        let mut partial = input(&good);
        partial.readiness = SipReadiness::Partial;
        assert_eq!(HealthPolicy::default().decide(NOW, &partial), unhealthy);
    }

    #[test]
    fn pause_suppresses_action_and_is_reported_once() {
        let hung = assessment(HealthLevel::Failure, true);
        let mut paused = input(&hung);
        paused.is_paused = true;
        let mut policy = HealthPolicy::default();
        assert_eq!(
            policy.decide(NOW, &paused),
            Some(Decision::Suppress("Paused"))
        );
        assert_eq!(policy.decide(NOW, &paused), None);
    }

    #[test]
    fn unhealthy_standby_and_booting_node_are_left_alone() {
        let unhealthy = assessment(HealthLevel::Failure, false);
        let mut standby = input(&unhealthy);
        standby.is_active = false;
        assert_eq!(HealthPolicy::default().decide(NOW, &standby), None);
        let mut booting = input(&unhealthy);
        booting.is_booted = false;
        assert_eq!(HealthPolicy::default().decide(NOW, &booting), None);
    }

    #[test]
    fn deadlock_restarts_a_standby_and_kills_no_active() {
        let deadlocked = Assessment {
            call_fault: Some(crate::CallFault { is_deadlock: true }),
            ..Assessment::default()
        };
        let alone = PolicyInput {
            has_successor: false,
            standbys: &StandbyVerdict::Alone,
            ..input(&deadlocked)
        };
        let mut policy = HealthPolicy::default();
        assert_eq!([0, 600].map(|it| policy.decide(at(it), &alone)), [None; 2]);
        let standby = PolicyInput {
            is_active: false,
            ..alone
        };
        assert_eq!(
            policy.decide(at(601), &standby),
            Some(Decision::RestartStandby)
        );
    }
}
