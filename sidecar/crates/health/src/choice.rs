//! Decides how to react to a health level. Pure.
//!
//! A hung Asterisk serves no calls: its node hands over to a healthier node, or restarts it in place. A node that is sick but still serving
//! hands over to a healthier node, or carries on. The core knows whether there is a healthier node, and refuses the handover if not.

use std::time::Duration;

use pbx_asterisk::proof::Standing;
use pbx_core::{BootTime, Cause};
use pbx_crds::health::HealthLevel;

use super::score::Assessment;

/// A refused handover is retried this often: a standby may have recovered.
const ASK_AGAIN: Duration = Duration::from_secs(1);
/// The backoff between restarts of a hung Asterisk, so that a node that keeps hanging does not spend all its time restarting.
const FIRST_PATIENCE: Duration = Duration::from_secs(5);
const LONGEST_PATIENCE: Duration = Duration::from_secs(10);
/// The first delay before restarting a standby's Asterisk that has loaded less than it once did from the same files. Doubles each time.
const FIRST_MENDING: Duration = Duration::from_secs(5);
const LONGEST_MENDING: Duration = Duration::from_mins(10);
/// The reason counted while a restart is held back.
const HUNG_AGAIN: &str = "HungAgain";
/// This long after the last hang, the backoff is reset.
const RECOVERED_AFTER: Duration = Duration::from_mins(1);

/// The inputs of a decision.
#[allow(clippy::struct_excessive_bools, reason = "each is a fact of its own")]
#[derive(Clone, Debug)]
pub struct Situation<'a> {
    /// This node serves.
    pub is_active: bool,
    /// Asterisk is fully booted, and no planned stop is under way.
    pub is_booted: bool,
    /// Maintenance.
    pub is_paused: bool,
    /// A healthier standby is able and allowed to take over.
    pub has_heir: bool,
    /// How much of its configuration Asterisk has loaded.
    pub standing: Standing,
    /// Asterisk has loaded the same files completely before.
    pub was_whole: bool,
    /// This node should be serving, but Asterisk has not booted.
    pub is_absent: bool,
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
    /// Count a suppressed move under this reason.
    Suppress(&'static str),
}

/// Remembers earlier decisions, so that one incident leads to one decision.
#[derive(Debug, Default)]
pub struct Chooser {
    asked_at: Option<BootTime>,
    suppressed: Option<&'static str>,
    hangs: u32,
    hung_at: Option<BootTime>,
    mendings: u32,
    mend_at: Option<BootTime>,
}

impl Chooser {
    /// The action that is due, if any.
    pub fn decide(&mut self, now: BootTime, situation: &Situation<'_>) -> Option<Decision> {
        if situation.is_absent && !situation.is_paused {
            return self.ask(now, Cause::HealthFailed);
        }
        let is_sick = situation.assessment.status.level == HealthLevel::Failure;
        let is_failed = is_sick || situation.standing != Standing::Whole;
        if situation.standing == Standing::Whole && situation.is_booted {
            self.mendings = 0;
        }
        if situation.is_active || situation.standing != Standing::Partial {
            // A stale `mend_at` would hide the other deadlines in `next_deadline`.
            self.mend_at = None;
        }
        if !is_failed || !situation.is_booted {
            self.suppressed = None;
            return None;
        }
        if situation.is_paused {
            return self.suppress("Paused");
        }
        // An Asterisk without any SIP is as useless as a hung one.
        let is_hung = situation.assessment.is_hung || situation.standing == Standing::Silent;
        match (is_hung, situation.is_active) {
            // The backoff applies to restarts, not to a handover to a healthy node.
            (true, true) if situation.has_heir => self.ask(now, Cause::AsteriskHung),
            (true, is_active) => self.on_hung(now, is_active),
            (false, true) => self.ask(now, Cause::HealthFailed),
            (false, false) if situation.was_whole && situation.standing == Standing::Partial => {
                self.mend(now)
            }
            (false, false) => None,
        }
    }

    /// The core refused the handover. A reason that repeats within an incident is counted once.
    pub fn on_refused(&mut self, reason: &'static str) -> Option<Decision> {
        self.suppress(reason)
    }

    /// When [`Chooser::decide`] has something to do although nothing changed.
    pub fn next_deadline(&self) -> Option<BootTime> {
        let is_held = self.suppressed == Some(HUNG_AGAIN);
        let restart = self.hung_at.filter(|_| is_held);
        let restart = restart.map(|at| at.after(self.patience()));
        let asked = self.asked_at.map(|at| at.after(ASK_AGAIN));
        // Take the later deadline: the earlier one may already have passed.
        self.mend_at.or(restart.into_iter().chain(asked).max())
    }

    fn on_hung(&mut self, now: BootTime, is_active: bool) -> Option<Decision> {
        if let Some(at) = self.hung_at {
            if now.since(at) >= RECOVERED_AFTER {
                self.hangs = 0;
            } else if now.since(at) < self.patience() {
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
    fn mend(&mut self, now: BootTime) -> Option<Decision> {
        let patience = LONGEST_MENDING.min(FIRST_MENDING * (1 << self.mendings.min(7)));
        let due = *self.mend_at.get_or_insert(now.after(patience));
        if now < due {
            return None;
        }
        self.mendings += 1;
        self.mend_at = None;
        Some(Decision::RestartStandby)
    }

    /// Requests a handover, at most once a second, until the role has moved or the node has recovered.
    fn ask(&mut self, now: BootTime, cause: Cause) -> Option<Decision> {
        if self.asked_at.is_some_and(|at| now.since(at) < ASK_AGAIN) {
            return None;
        }
        self.asked_at = Some(now);
        Some(Decision::HandOver(cause))
    }

    fn suppress(&mut self, reason: &'static str) -> Option<Decision> {
        let is_new = self.suppressed != Some(reason);
        self.suppressed = Some(reason);
        is_new.then_some(Decision::Suppress(reason))
    }

    fn patience(&self) -> Duration {
        LONGEST_PATIENCE.min(FIRST_PATIENCE * (1 << self.hangs.saturating_sub(1).min(6)))
    }
}

#[cfg(test)]
mod tests {
    use pbx_crds::health::HealthStatus;

    use super::*;

    const NOW: BootTime = BootTime(1_000_000_000_000);

    fn assessment(level: HealthLevel, is_hung: bool) -> Assessment {
        Assessment {
            score: 0,
            status: HealthStatus {
                level,
                sensors: Vec::new(),
            },
            is_hung,
        }
    }

    fn at(seconds: u64) -> BootTime {
        NOW.after(Duration::from_secs(seconds))
    }

    fn situation(assessment: &Assessment) -> Situation<'_> {
        Situation {
            is_active: true,
            is_booted: true,
            is_paused: false,
            has_heir: true,
            standing: Standing::Whole,
            was_whole: true,
            is_absent: false,
            assessment,
        }
    }

    #[test]
    fn below_failure_nothing_moves() {
        let critical = assessment(HealthLevel::Critical, false);
        assert_eq!(Chooser::default().decide(NOW, &situation(&critical)), None);
    }

    #[test]
    fn a_standby_that_lacks_what_it_had_is_started_again_ever_later() {
        let well = assessment(HealthLevel::Good, false);
        let partial = Situation {
            is_active: false,
            standing: Standing::Partial,
            ..situation(&well)
        };
        let mut chooser = Chooser::default();
        let restart = Some(Decision::RestartStandby);
        assert_eq!(chooser.decide(NOW, &partial), None);
        assert_eq!(chooser.next_deadline(), Some(at(5)));
        assert_eq!(chooser.decide(at(5), &partial), restart);
        assert_eq!(chooser.decide(at(6), &partial), None);
        assert_eq!(chooser.decide(at(15), &partial), None);
        assert_eq!(chooser.decide(at(16), &partial), restart);
        let promoted = Situation {
            is_active: true,
            ..partial.clone()
        };
        assert_eq!(
            chooser.decide(at(17), &partial),
            None,
            "the next one is due in 20 s"
        );
        let hand_over = Some(Decision::HandOver(Cause::HealthFailed));
        assert_eq!(chooser.decide(at(18), &promoted), hand_over);
        assert_eq!(chooser.next_deadline(), Some(at(19)));
        let never_whole = Situation {
            was_whole: false,
            ..partial.clone()
        };
        let mut other = Chooser::default();
        assert_eq!(other.decide(NOW, &never_whole), None);
        assert_eq!(
            other.decide(at(99), &never_whole),
            None,
            "its files name what is not there"
        );
    }

    #[test]
    fn a_sick_active_asks_again_and_a_refusal_counts_once() {
        let sick = assessment(HealthLevel::Failure, false);
        let mut chooser = Chooser::default();
        let move_it = Some(Decision::HandOver(Cause::HealthFailed));
        assert_eq!(chooser.decide(NOW, &situation(&sick)), move_it);
        let counted = Some(Decision::Suppress("HeirSicker"));
        assert_eq!(chooser.on_refused("HeirSicker"), counted);
        assert_eq!(chooser.decide(NOW, &situation(&sick)), None);
        assert_eq!(chooser.decide(at(1), &situation(&sick)), move_it);
        assert_eq!(chooser.on_refused("HeirSicker"), None);
        assert_eq!(
            chooser.on_refused("NoHeir"),
            Some(Decision::Suppress("NoHeir"))
        );
    }

    #[test]
    fn a_hung_active_moves_and_a_hung_standby_is_started_again() {
        let hung = assessment(HealthLevel::Failure, true);
        let mut standby = situation(&hung);
        standby.is_active = false;
        assert_eq!(
            Chooser::default().decide(NOW, &situation(&hung)),
            Some(Decision::HandOver(Cause::AsteriskHung))
        );
        assert_eq!(
            Chooser::default().decide(NOW, &standby),
            Some(Decision::RestartStandby)
        );
    }

    #[test]
    fn one_that_hangs_again_and_again_is_restarted_at_a_slower_pace() {
        let hung = assessment(HealthLevel::Failure, true);
        let mut alone = situation(&hung);
        alone.has_heir = false;
        let mut chooser = Chooser::default();
        assert!(chooser.decide(NOW, &alone).is_some());
        let held = Some(Decision::Suppress("HungAgain"));
        assert_eq!(chooser.decide(at(2), &alone), held);
        assert_eq!(chooser.decide(at(3), &alone), None);
        let again = Some(Decision::HandOver(Cause::AsteriskHung));
        assert_eq!(chooser.decide(at(5), &alone), again);
        assert_eq!(chooser.decide(at(11), &alone), held);
        assert_eq!(chooser.decide(at(15), &alone), again);
    }

    #[test]
    fn an_active_that_hangs_again_hands_over_at_once_while_there_is_a_standby() {
        let hung = assessment(HealthLevel::Failure, true);
        let mut chooser = Chooser::default();
        let move_it = Some(Decision::HandOver(Cause::AsteriskHung));
        assert_eq!(chooser.decide(NOW, &situation(&hung)), move_it);
        let asked = chooser.decide(NOW.after(Duration::from_millis(500)), &situation(&hung));
        assert_eq!(asked, None, "the answer is on its way");
        assert_eq!(chooser.decide(at(2), &situation(&hung)), move_it);
    }

    #[test]
    fn one_without_sip_is_a_hung_one_and_one_that_never_boots_hands_over() {
        let good = assessment(HealthLevel::Good, false);
        let mut silent = situation(&good);
        silent.standing = Standing::Silent;
        silent.has_heir = false;
        let hung = Some(Decision::HandOver(Cause::AsteriskHung));
        assert_eq!(Chooser::default().decide(NOW, &silent), hung);
        silent.is_active = false;
        assert_eq!(
            Chooser::default().decide(NOW, &silent),
            Some(Decision::RestartStandby)
        );
        let mut absent = situation(&good);
        (absent.is_booted, absent.is_absent) = (false, true);
        let sick = Some(Decision::HandOver(Cause::HealthFailed));
        assert_eq!(Chooser::default().decide(NOW, &absent), sick);
        let mut partial = situation(&good);
        partial.standing = Standing::Partial;
        assert_eq!(Chooser::default().decide(NOW, &partial), sick);
    }

    #[test]
    fn paused_nothing_is_done_and_it_is_said() {
        let hung = assessment(HealthLevel::Failure, true);
        let mut paused = situation(&hung);
        paused.is_paused = true;
        let mut chooser = Chooser::default();
        assert_eq!(
            chooser.decide(NOW, &paused),
            Some(Decision::Suppress("Paused"))
        );
        assert_eq!(chooser.decide(NOW, &paused), None);
    }

    #[test]
    fn a_sick_standby_and_one_that_boots_are_left_alone() {
        let sick = assessment(HealthLevel::Failure, false);
        let mut standby = situation(&sick);
        standby.is_active = false;
        assert_eq!(Chooser::default().decide(NOW, &standby), None);
        let mut booting = situation(&sick);
        booting.is_booted = false;
        assert_eq!(Chooser::default().decide(NOW, &booting), None);
    }
}
