//! Rolls out a new configuration: a standby tries it first, then the active applies it. A pure state machine; each node has one, and all see the same files.
//!
//! ```text
//!                  standby: starts with it                     lived, and is well
//!  Settled ──new──────────────────────────► Trying ──────────────────────────────► Settled, told to the others
//!     │                                        │ ended, too late, sick
//!     │                                        └────────────► goes back: Rejected until the files change again
//!     │ active: waits until another has told that it lives with it
//!     └──────────────► Waiting ──► reload ──► Settled            (or hands over, and tries it as a standby)
//! ```
//!
//! So a configuration reaches a working active only after a standby has run it successfully. Standbys try it in seat order, so that one remains able
//! to take over: the next starts when another has succeeded or used up its turn.

use std::collections::BTreeMap;
use std::time::Duration;

use pbx_core::BootTime;

use super::ami_client::AmiError;

/// A start takes half a second; a busy machine gets a lot more.
const TRIAL_LIMIT: Duration = Duration::from_secs(30);
/// How long Asterisk must stay fully booted and healthy. Modules fail immediately if at all, and the sensors have run by then.
const TRIAL_LIFE: Duration = Duration::from_secs(3);
/// How long a peer's announcement is valid. Peers repeat it every few seconds.
const TOLD_LIFE: Duration = Duration::from_secs(30);
/// How often a standby announces the configuration that it runs.
pub const TELL_INTERVAL: Duration = Duration::from_secs(8);
/// Retry interval when the switchover for a new configuration was refused.
const MOVE_RETRY: Duration = Duration::from_secs(30);
/// How long a standby waits for each standby before it: one trial plus the announcement.
const TURN: Duration = Duration::from_secs(40);
/// After this time the active reports that no standby has tried the candidate.
const WAITING_LIMIT: Duration = Duration::from_mins(2);

/// This node's state.
#[allow(clippy::struct_excessive_bools, reason = "each is a fact of its own")]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct State {
    /// It serves.
    pub is_active: bool,
    /// Asterisk is fully booted and not being stopped.
    pub is_booted: bool,
    /// Asterisk is not running, because the standby is cold or Asterisk fails to start, so a trial costs nothing.
    pub is_stopped: bool,
    /// Its health is at level Failure.
    pub is_sick: bool,
    /// Asterisk answers no SIP, so a new configuration risks nothing.
    pub is_silent: bool,
    /// A move is under way, or the node ends.
    pub is_busy: bool,
    /// Number of standbys with a lower seat, in any state.
    pub standbys_before: u32,
}

#[cfg(any(test, feature = "fixtures"))]
impl State {
    /// A standby that is well.
    pub const STANDBY: Self = Self {
        is_active: false,
        is_booted: true,
        is_stopped: false,
        is_sick: false,
        is_silent: false,
        is_busy: false,
        standbys_before: 0,
    };
    /// An active that is well.
    pub const ACTIVE: Self = Self {
        is_active: true,
        ..Self::STANDBY
    };
}

/// The next action.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    /// Start the standby's Asterisk with the candidate.
    Try,
    /// The candidate is proven here: keep it.
    Keep,
    /// Restart the standby's Asterisk with the previous configuration.
    GoBack,
    /// Give the candidate to the active: by a reload, or by a switchover where that is not enough.
    Apply,
    /// Use the candidate at the next start of this active's Asterisk, which answers no SIP.
    Take,
}

/// How a reload ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ReloadEnd {
    /// Asterisk has read its files.
    Read,
    /// The reload did not start, because another one did not finish in time.
    Busy,
    /// Asterisk exited or began to shut down before it answered.
    AsteriskEnded,
    /// The reload failed, for this reason.
    Refused(String),
}

/// The verdict on a configuration after its reload.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Judgement {
    /// Keep the configuration: a standby has proven it, and Asterisk has read it or will at its next start.
    Stays,
    /// No verdict: retry the reload.
    AskAgain,
    /// Restore the previous configuration.
    Bad,
}

impl ReloadEnd {
    /// Classifies Asterisk's response to the reload.
    pub fn of(answer: Result<(), AmiError>) -> Self {
        match answer {
            Ok(()) => Self::Read,
            Err(error) if error.is_reload_under_way() => Self::Busy,
            Err(error) if error.is_shutting_down() => Self::AsteriskEnded,
            Err(AmiError::Lost { .. } | AmiError::Connect { .. }) => Self::AsteriskEnded,
            Err(error) => Self::Refused(error.to_string()),
        }
    }

    /// Why the files were not read, if they were not.
    pub fn failure(&self) -> Option<&str> {
        match self {
            Self::Read => None,
            Self::Busy => Some("another reload of Asterisk has not ended: ask again later"),
            Self::AsteriskEnded => Some("Asterisk ended before it had read its files"),
            Self::Refused(why) => Some(why),
        }
    }

    /// `is_serving`: this node is still active and its Asterisk fully booted. If the role has moved meanwhile, the response came from an Asterisk
    /// that is shutting down and says nothing about the files.
    pub fn judge(&self, is_serving: bool) -> Judgement {
        match self {
            Self::Busy if is_serving => Judgement::AskAgain,
            Self::Refused(_) if is_serving => Judgement::Bad,
            _ => Judgement::Stays,
        }
    }
}

/// The rollout's state machine. Configurations are identified by their hashes.
#[derive(Debug, Default)]
pub struct Rollover {
    candidate: Option<String>,
    rejected: Option<String>,
    trial: Option<Trial>,
    waiting_since: Option<BootTime>,
    applied_at: Option<BootTime>,
    told: BTreeMap<String, (String, BootTime)>,
}

#[derive(Clone, Copy, Debug)]
struct Trial {
    until: BootTime,
    /// The previous Asterisk has exited, so a running one uses the candidate.
    has_restarted: bool,
    booted_at: Option<BootTime>,
}

impl Rollover {
    /// The files now have `hash`; `running` is the hash that Asterisk uses.
    pub fn on_files(&mut self, now: BootTime, hash: &str, running: &str) {
        if self.rejected.as_deref() != Some(hash) {
            self.rejected = None;
        }
        let is_new = hash != running;
        if self.candidate.as_deref() != Some(hash) {
            self.waiting_since = is_new.then_some(now);
            self.applied_at = None;
        }
        self.candidate = is_new.then(|| hash.to_owned());
    }

    /// A peer announced that it runs `hash` successfully.
    pub fn on_told(&mut self, now: BootTime, node: &str, hash: &str) {
        self.told.insert(node.to_owned(), (hash.to_owned(), now));
    }

    /// The candidate is what runs now.
    pub fn on_applied(&mut self) {
        self.candidate = None;
        self.trial = None;
        self.waiting_since = None;
    }

    /// The candidate could not be applied, or failed its trial.
    pub fn on_failed(&mut self) {
        self.rejected = self.candidate.take();
        self.trial = None;
        self.waiting_since = None;
    }

    /// Asterisk exited. A trial expects the previous process to exit; an exit of the new process fails it.
    pub fn on_exited(&mut self, now: BootTime) {
        let Some(trial) = &mut self.trial else { return };
        if std::mem::replace(&mut trial.has_restarted, true) {
            trial.booted_at = None;
            trial.until = now;
        }
    }

    /// This standby is not to take over: its Asterisk is on trial.
    pub fn is_trying(&self) -> bool {
        self.trial.is_some()
    }

    /// The candidate, if it has waited too long for a trial.
    pub fn overdue(&self, now: BootTime) -> Option<&str> {
        let since = self.waiting_since?;
        (now.since(since) >= WAITING_LIMIT).then_some(self.candidate.as_deref()?)
    }

    /// The action that is due, which the caller must carry out at once.
    pub fn on_tick(&mut self, now: BootTime, state: State) -> Option<Action> {
        if let Some(trial) = &mut self.trial {
            let verdict = trial.judge(now, state);
            if verdict.is_some() {
                self.trial = None;
            }
            return verdict;
        }
        let candidate = self.candidate.as_deref()?;
        if state.is_busy || self.rejected.as_deref() == Some(candidate) {
            return None;
        }
        if !state.is_active {
            let may_try = state.is_stopped || (state.is_booted && self.has_turn(now, state));
            if !may_try {
                return None;
            }
            self.trial = Some(Trial {
                until: now.after(TRIAL_LIMIT),
                has_restarted: state.is_stopped,
                booted_at: None,
            });
            return Some(Action::Try);
        }
        if state.is_silent {
            return Some(Action::Take);
        }
        let may_ask = self.applied_at.is_none_or(|at| now.since(at) >= MOVE_RETRY);
        if state.is_booted && may_ask && self.is_proven(now, candidate) {
            self.applied_at = Some(now);
            return Some(Action::Apply);
        }
        None
    }

    /// When [`Rollover::on_tick`] has something to do.
    pub fn next_deadline(&self) -> Option<BootTime> {
        let trial = self.trial.as_ref()?;
        let proof = trial.booted_at.map(|at| at.after(TRIAL_LIFE));
        Some(proof.map_or(trial.until, |at| at.min(trial.until)))
    }

    /// Whether it is this standby's turn. Trials are staggered so that the active always has a standby.
    fn has_turn(&self, now: BootTime, state: State) -> bool {
        let waited = self.waiting_since.map(|since| now.since(since));
        let candidate = self.candidate.as_deref().unwrap_or_default();
        waited.is_none_or(|waited| waited >= TURN * state.standbys_before)
            || self.is_proven(now, candidate)
    }

    fn is_proven(&self, now: BootTime, candidate: &str) -> bool {
        let is_fresh = |at: BootTime| now.since(at) < TOLD_LIFE;
        let mut told = self.told.values();
        told.any(|(hash, at)| hash == candidate && is_fresh(*at))
    }
}

impl Trial {
    fn judge(&mut self, now: BootTime, state: State) -> Option<Action> {
        let is_new_life = state.is_booted && self.has_restarted;
        if is_new_life && self.booted_at.is_none() && now < self.until {
            self.booted_at = Some(now);
            self.until = self.until.max(now.after(TRIAL_LIFE));
        }
        if let Some(at) = self.booted_at
            && now.since(at) >= TRIAL_LIFE
        {
            return Some(if state.is_sick {
                Action::GoBack
            } else {
                Action::Keep
            });
        }
        (now >= self.until).then_some(Action::GoBack)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: BootTime = BootTime(1_000_000_000_000);
    const STANDBY: State = State::STANDBY;
    const ACTIVE: State = State::ACTIVE;
    const DOWN: State = State {
        is_booted: false,
        ..STANDBY
    };

    fn at(seconds: u64) -> BootTime {
        NOW.after(Duration::from_secs(seconds))
    }

    fn with_new() -> Rollover {
        let mut rollover = Rollover::default();
        rollover.on_files(NOW, "new", "old");
        rollover
    }

    #[test]
    fn a_standby_tries_it_and_keeps_it_when_it_lives() {
        let mut rollover = with_new();
        assert_eq!(rollover.on_tick(NOW, STANDBY), Some(Action::Try));
        assert!(rollover.is_trying());
        assert_eq!(rollover.on_tick(NOW, STANDBY), None, "that is the old life");
        rollover.on_exited(NOW);
        assert_eq!(rollover.on_tick(NOW, DOWN), None);
        assert_eq!(
            rollover.on_tick(at(1), STANDBY),
            None,
            "booted a moment ago"
        );
        assert_eq!(rollover.next_deadline(), Some(at(4)));
        assert_eq!(rollover.on_tick(at(4), STANDBY), Some(Action::Keep));
        rollover.on_applied();
        assert_eq!(rollover.on_tick(at(5), STANDBY), None);
    }

    #[test]
    fn an_active_that_answers_nobody_waits_for_no_standby() {
        let silent = State {
            is_silent: true,
            ..ACTIVE
        };
        assert_eq!(with_new().on_tick(NOW, silent), Some(Action::Take));
        assert_eq!(with_new().on_tick(NOW, ACTIVE), None);
    }

    fn refused(message: &str) -> AmiError {
        AmiError::Refused {
            action: "Reload".into(),
            message: message.into(),
        }
    }

    /// Asterisk's words: `action_reload` and `process_message` of main/manager.c.
    #[test]
    fn another_reload_under_way_is_no_verdict() {
        let busy = ReloadEnd::of(Err(refused("A reload is in progress")));
        assert_eq!(busy.judge(true), Judgement::AskAgain);
        assert_eq!(busy.judge(false), Judgement::Stays);
        let bad = ReloadEnd::of(Err(refused("An unknown error occurred")));
        assert_eq!(bad.judge(true), Judgement::Bad);
    }

    #[test]
    fn a_switchover_in_the_middle_of_a_reload_is_no_verdict() {
        let lost = AmiError::Lost {
            action: "Reload".into(),
        };
        let log_in = AmiError::LogIn {
            user: "pbx-ha".into(),
            message: "Asterisk is shutting down".into(),
        };
        for error in [refused("Asterisk is shutting down"), log_in, lost] {
            let end = ReloadEnd::of(Err(error));
            assert_eq!(end.judge(true), Judgement::Stays, "{end:?}");
        }
        let late = ReloadEnd::of(Err(AmiError::TimedOut {
            action: "Reload".into(),
            deadline: TRIAL_LIMIT,
        }));
        assert_eq!(late.judge(false), Judgement::Stays);
        assert_eq!(late.judge(true), Judgement::Bad);
    }

    #[test]
    fn a_second_standby_waits_for_the_first_one_and_not_for_ever() {
        let second = State {
            standbys_before: 1,
            ..STANDBY
        };
        let mut rollover = with_new();
        assert_eq!(rollover.on_tick(at(39), second), None);
        let mut told = with_new();
        told.on_told(at(5), "a", "new");
        assert_eq!(told.on_tick(at(5), second), Some(Action::Try));
        assert_eq!(rollover.on_tick(at(40), second), Some(Action::Try));
        let stopped = State {
            is_booted: false,
            is_stopped: true,
            ..second
        };
        assert_eq!(with_new().on_tick(NOW, stopped), Some(Action::Try));
    }

    #[test]
    fn one_that_dies_or_never_boots_or_is_sick_goes_back_and_is_not_tried_again() {
        let mut never = with_new();
        never.on_tick(NOW, STANDBY);
        assert_eq!(never.on_tick(at(30), DOWN), Some(Action::GoBack));
        never.on_failed();
        never.on_files(at(31), "new", "old");
        assert_eq!(never.on_tick(at(31), STANDBY), None);
        never.on_files(at(32), "newer", "old");
        assert_eq!(never.on_tick(at(32), STANDBY), Some(Action::Try));

        let mut dies = with_new();
        dies.on_tick(NOW, STANDBY);
        dies.on_exited(NOW);
        dies.on_tick(at(1), STANDBY);
        dies.on_exited(at(2));
        assert_eq!(dies.on_tick(at(2), DOWN), Some(Action::GoBack));

        let mut sick = with_new();
        sick.on_tick(NOW, STANDBY);
        sick.on_exited(NOW);
        sick.on_tick(at(1), STANDBY);
        let is_sick = State {
            is_sick: true,
            ..STANDBY
        };
        assert_eq!(sick.on_tick(at(4), is_sick), Some(Action::GoBack));
    }

    #[test]
    fn the_active_waits_for_a_peer_that_lives_with_it() {
        let mut rollover = with_new();
        assert_eq!(rollover.on_tick(NOW, ACTIVE), None);
        rollover.on_told(NOW, "b", "old");
        assert_eq!(rollover.on_tick(NOW, ACTIVE), None);
        rollover.on_told(NOW, "b", "new");
        assert_eq!(rollover.on_tick(at(31), ACTIVE), None, "told long ago");
        rollover.on_told(at(31), "b", "new");
        assert_eq!(rollover.on_tick(at(31), ACTIVE), Some(Action::Apply));
        assert_eq!(rollover.on_tick(at(32), ACTIVE), None, "it is asked once");
        assert_eq!(rollover.overdue(at(100)), None);
        assert_eq!(rollover.overdue(at(120)), Some("new"));
    }

    #[test]
    fn files_that_go_back_end_it() {
        let mut rollover = with_new();
        rollover.on_files(at(1), "old", "old");
        assert_eq!(rollover.on_tick(at(1), STANDBY), None);
    }
}
