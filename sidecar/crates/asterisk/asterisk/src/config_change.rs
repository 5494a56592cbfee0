//! Puts a changed configuration to use: a standby tries it first, then the active applies it. A pure state machine; each node has one, and all see the same files.
//!
//! ```text
//!                  standby: starts with it                     stable and healthy
//!  Settled ──new──────────────────────────► Trying ──────────────────────────────► Settled, announced to the peers
//!     │                                        │ exited, timed out, unhealthy
//!     │                                        └────────────► rolls back: Rejected until the files change again
//!     │ active: waits until another node has verified it
//!     └──────────────► Waiting ──► reload ──► Settled            (or hands over, and tries it as a standby)
//! ```
//!
//! A trial compares Asterisk's errors with those of a start with the current files, the *baseline*. A standby that has seen no such start (it is
//! cold, or its sidecar has restarted) makes one first.
//!
//! An interrupted trial says nothing about the files: the standby returns to the previous ones, and tries again. One in which Asterisk stalls
//! refuses them, but only for a time.
//!
//! So a configuration reaches a working active only after a standby has run it successfully. Standbys try it in seat order, so that one remains able
//! to take over: the next starts when another has succeeded or used up its turn.

use std::collections::BTreeMap;
use std::time::Duration;

use pbx_core::BootTime;

use super::ami_client::AmiError;

/// A start takes half a second; a busy machine gets a lot more.
const TRIAL_TIMEOUT: Duration = Duration::from_secs(30);
/// How long Asterisk must stay fully booted and healthy. Modules fail immediately if at all, and the sensors have run by then.
const TRIAL_STABLE_TIME: Duration = Duration::from_secs(3);
/// Files are refused once this many of their trials have ended in [`RunEnd::Killed`].
pub const MAX_KILLED_TRIALS: u32 = 3;
/// Files with which Asterisk has stalled are tried again after this time, which doubles: a name server or a database may have been silent.
const STALL_RETRY: Duration = Duration::from_mins(1);
/// How long a peer's announcement is valid. Peers repeat it every few seconds.
const ANNOUNCEMENT_TTL: Duration = Duration::from_secs(30);
/// How often a standby announces the configuration that it runs.
pub const ANNOUNCE_INTERVAL: Duration = Duration::from_secs(8);
/// Retry interval when the switchover for a new configuration was refused.
const SWITCHOVER_RETRY: Duration = Duration::from_secs(30);
/// How long a standby waits for each standby before it: one trial plus the announcement.
const TRIAL_STAGGER: Duration = Duration::from_secs(40);
/// After this time the active reports that no standby has tried the candidate.
const WAITING_LIMIT: Duration = Duration::from_mins(2);
/// The same while no standby announces anything. One that starts or tries the files has usually done so by then.
const WAITING_LIMIT_ALONE: Duration = Duration::from_secs(20);

/// This node's state.
#[allow(clippy::struct_excessive_bools, reason = "each is a fact of its own")]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ChangeInputs {
    /// It serves.
    pub is_active: bool,
    /// Asterisk is fully booted and not being stopped.
    pub is_booted: bool,
    /// Asterisk is not running, because the standby is cold or Asterisk fails to start, so a trial costs nothing.
    pub is_stopped: bool,
    /// Whatever the files say, this standby's Asterisk may not run, or its network is not ready.
    pub is_blocked: bool,
    /// Asterisk's start waits, for the API server or after a crash.
    pub is_start_pending: bool,
    /// Its health is at level Failure.
    pub is_unhealthy: bool,
    /// Asterisk answers no SIP, so a new configuration risks nothing.
    pub has_no_sip: bool,
    /// A move is under way, or the node is shutting down.
    pub is_busy: bool,
    /// Asterisk could start with the current files, and what it logs then is not known.
    pub lacks_baseline: bool,
    /// Number of standbys with a lower seat, in any state.
    pub standbys_before: u32,
}

#[cfg(any(test, feature = "fixtures"))]
impl ChangeInputs {
    /// A healthy standby.
    pub const STANDBY: Self = Self {
        is_active: false,
        is_booted: true,
        is_stopped: false,
        is_blocked: false,
        is_start_pending: false,
        is_unhealthy: false,
        has_no_sip: false,
        is_busy: false,
        lacks_baseline: false,
        standbys_before: 0,
    };
    /// A healthy active.
    pub const ACTIVE: Self = Self {
        is_active: true,
        ..Self::STANDBY
    };
}

/// What ended a run of Asterisk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RunEnd {
    /// It crashed, or exited with an error.
    Failed,
    /// It stopped answering.
    Hung,
    /// The sidecar stopped it.
    Stopped,
    /// A signal, a command at its console, or the end of its guard. That is usually a person, but files that use up the memory end alike.
    Killed,
}

/// The next action.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ChangeAction {
    /// Start the standby's Asterisk with the current configuration, for the baseline.
    StartBaseline,
    /// That start is over, however it went.
    EndBaseline,
    /// Start the standby's Asterisk with the candidate.
    StartTrial,
    /// The candidate is proven here: keep it.
    Accept,
    /// Restart the standby's Asterisk with the previous configuration.
    RollBack,
    /// Restart the standby's Asterisk with the previous configuration, without a verdict: the trial will be repeated.
    Interrupt,
    /// Give the candidate to the active: by a reload, or by a switchover where that is not enough.
    Apply,
    /// Use the candidate at the next start of this active's Asterisk, which answers no SIP.
    UseAtNextStart,
}

/// How a reload ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ReloadOutcome {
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
pub enum ReloadVerdict {
    /// Keep the configuration: a standby has proven it, and Asterisk has read it or will at its next start.
    Keep,
    /// No verdict: retry the reload.
    Retry,
    /// Restore the previous configuration.
    RollBack,
}

impl ReloadOutcome {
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
    pub fn evaluate(&self, is_serving: bool) -> ReloadVerdict {
        match self {
            Self::Busy if is_serving => ReloadVerdict::Retry,
            Self::Refused(_) if is_serving => ReloadVerdict::RollBack,
            _ => ReloadVerdict::Keep,
        }
    }
}

/// The change's state machine. Configurations are identified by their hashes.
#[derive(Debug, Default)]
pub struct ConfigChange {
    candidate: Option<String>,
    rejected: Option<String>,
    trial: Option<Trial>,
    /// A start for the baseline was made for this candidate, and none has been known since. It is not repeated, since it may fail each time.
    has_tried_baseline: bool,
    killed_trials: u32,
    /// How many trials of the rejected files have stalled, and when the next is due.
    stalls: u32,
    retry_at: Option<BootTime>,
    waiting_since: Option<BootTime>,
    applied_at: Option<BootTime>,
    verified_by: BTreeMap<String, (String, BootTime)>,
}

#[derive(Clone, Copy, Debug)]
struct Trial {
    is_baseline: bool,
    until: BootTime,
    /// The previous Asterisk has exited, so a running one uses the candidate.
    has_restarted: bool,
    booted_at: Option<BootTime>,
    /// What ended the Asterisk on trial.
    end: Option<RunEnd>,
}

impl ConfigChange {
    /// The files now have `hash`; `running` is the hash that Asterisk uses.
    pub fn on_files(&mut self, now: BootTime, hash: &str, running: &str) {
        if self.rejected.as_deref() != Some(hash) {
            self.rejected = None;
            self.retry_at = None;
            if self.candidate.as_deref() != Some(hash) {
                self.stalls = 0;
            }
        }
        let is_new = hash != running;
        if self.candidate.as_deref() != Some(hash) {
            self.waiting_since = is_new.then_some(now);
            self.applied_at = None;
            self.has_tried_baseline = false;
            self.killed_trials = 0;
        }
        self.candidate = is_new.then(|| hash.to_owned());
    }

    /// Whether `hash` has failed here, and is not tried again.
    pub fn is_rejected(&self, hash: &str) -> bool {
        self.rejected.as_deref() == Some(hash)
    }

    /// The owner has accepted the files, so they get another trial.
    pub fn forget_rejection(&mut self) {
        self.rejected = None;
    }

    /// A peer announced that it runs `hash` successfully.
    pub fn on_peer_verified(&mut self, now: BootTime, node: &str, hash: &str) {
        self.verified_by
            .insert(node.to_owned(), (hash.to_owned(), now));
    }

    /// The peers whose last announcement named `hash`.
    pub fn verifiers(&self, hash: &str) -> impl Iterator<Item = &str> {
        let all = self.verified_by.iter();
        all.filter_map(move |(node, (verified, _))| (verified == hash).then_some(node.as_str()))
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

    /// Asterisk exited. A trial expects the previous process to exit; an exit of the new process ends it.
    pub fn on_exited(&mut self, end: RunEnd) {
        self.end_trial(end);
        if let Some(trial) = &mut self.trial {
            trial.has_restarted = true;
        }
    }

    /// Ends the trial at the next tick, if its Asterisk has been started. The first cause counts.
    pub fn end_trial(&mut self, end: RunEnd) {
        let is_running = |trial: &&mut Trial| trial.has_restarted && trial.end.is_none();
        let Some(trial) = self.trial.as_mut().filter(is_running) else {
            return;
        };
        self.killed_trials += u32::from(end == RunEnd::Killed);
        trial.end = Some(match end {
            RunEnd::Killed if self.killed_trials >= MAX_KILLED_TRIALS => RunEnd::Failed,
            end => end,
        });
    }

    /// Whether the trial that has failed is repeated later.
    pub fn will_retry(&self) -> bool {
        self.retry_at.is_some()
    }

    /// Whether [`MAX_KILLED_TRIALS`] is reached.
    pub fn is_killed_too_often(&self) -> bool {
        self.killed_trials >= MAX_KILLED_TRIALS
    }

    /// This standby is not to take over: its Asterisk is on trial.
    pub fn is_on_trial(&self) -> bool {
        self.trial.is_some()
    }

    /// The candidate, if it has waited too long for a trial.
    pub fn overdue(&self, now: BootTime) -> Option<&str> {
        let since = self.waiting_since?;
        (now.since(since) >= WAITING_LIMIT).then_some(self.candidate.as_deref()?)
    }

    /// The candidate of an active that has heard of no standby's Asterisk for longer than a trial takes.
    pub fn awaits_absent_standby(&self, now: BootTime) -> Option<&str> {
        let since = self.waiting_since?;
        let mut announced = self.verified_by.values();
        let longest_trial = ANNOUNCE_INTERVAL + TRIAL_TIMEOUT + TRIAL_STABLE_TIME;
        let is_alone = announced.all(|(_, at)| now.since(*at) > longest_trial);
        (is_alone && now.since(since) >= WAITING_LIMIT_ALONE).then_some(self.candidate.as_deref()?)
    }

    /// A standby has proven the candidate, and the active has asked for the switchover that it needs.
    pub fn awaits_switchover(&self) -> bool {
        self.applied_at.is_some()
    }

    /// The action that is due, which the caller must carry out at once.
    pub fn on_tick(&mut self, now: BootTime, state: ChangeInputs) -> Option<ChangeAction> {
        if let Some(trial) = &mut self.trial {
            let verdict = trial.evaluate(now, state);
            match verdict {
                Some(ChangeAction::Interrupt) if trial.is_baseline => {
                    self.has_tried_baseline = false;
                }
                Some(ChangeAction::RollBack) if trial.has_stalled() => {
                    self.retry_at = Some(now.after(STALL_RETRY * (1 << self.stalls.min(10))));
                    self.stalls += 1;
                }
                // Those were no runs with the candidate.
                Some(ChangeAction::EndBaseline) => self.killed_trials = 0,
                _ => {}
            }
            if verdict.is_some() {
                self.trial = None;
            }
            return verdict;
        }
        if self.retry_at.take_if(|at| *at <= now).is_some() {
            self.candidate = self.rejected.take().or(self.candidate.take());
        }
        let candidate = self.candidate.as_deref()?;
        if state.is_busy || state.is_blocked || self.is_rejected(candidate) {
            return None;
        }
        if !state.is_active {
            let may_try = state.is_stopped || (state.is_booted && self.has_turn(now, state));
            if !may_try {
                return None;
            }
            let is_baseline = state.lacks_baseline && !self.has_tried_baseline;
            self.has_tried_baseline = state.lacks_baseline;
            self.trial = Some(Trial {
                is_baseline,
                until: now.after(TRIAL_TIMEOUT),
                has_restarted: state.is_stopped,
                booted_at: None,
                end: None,
            });
            return Some(if is_baseline {
                ChangeAction::StartBaseline
            } else {
                ChangeAction::StartTrial
            });
        }
        if state.has_no_sip {
            return Some(ChangeAction::UseAtNextStart);
        }
        let may_retry = self
            .applied_at
            .is_none_or(|at| now.since(at) >= SWITCHOVER_RETRY);
        if state.is_booted && may_retry && self.is_verified(now, candidate) {
            self.applied_at = Some(now);
            return Some(ChangeAction::Apply);
        }
        None
    }

    /// When [`ConfigChange::on_tick`] has something to do.
    pub fn next_deadline(&self) -> Option<BootTime> {
        let trial = self.trial.as_ref()?;
        let stable_at = trial.booted_at.map(|at| at.after(TRIAL_STABLE_TIME));
        Some(stable_at.map_or(trial.until, |at| at.min(trial.until)))
    }

    /// Whether it is this standby's turn. Trials are staggered so that the active always has a standby.
    fn has_turn(&self, now: BootTime, state: ChangeInputs) -> bool {
        let waited = self.waiting_since.map(|since| now.since(since));
        let candidate = self.candidate.as_deref().unwrap_or_default();
        waited.is_none_or(|waited| waited >= TRIAL_STAGGER * state.standbys_before)
            || self.is_verified(now, candidate)
    }

    fn is_verified(&self, now: BootTime, candidate: &str) -> bool {
        let is_fresh = |at: BootTime| now.since(at) < ANNOUNCEMENT_TTL;
        let mut announced = self.verified_by.values();
        announced.any(|(hash, at)| hash == candidate && is_fresh(*at))
    }
}

impl Trial {
    fn has_stalled(&self) -> bool {
        self.end
            .map_or(self.booted_at.is_none(), |end| end == RunEnd::Hung)
    }

    fn evaluate(&mut self, now: BootTime, state: ChangeInputs) -> Option<ChangeAction> {
        match self.end {
            Some(RunEnd::Failed | RunEnd::Hung) if self.is_baseline => {
                return Some(ChangeAction::EndBaseline);
            }
            Some(RunEnd::Failed | RunEnd::Hung) => return Some(ChangeAction::RollBack),
            None if !state.is_blocked => {}
            _ => return Some(ChangeAction::Interrupt),
        }
        if state.is_start_pending {
            self.until = now.after(TRIAL_TIMEOUT);
        }
        let is_new_process = state.is_booted && self.has_restarted;
        if self.is_baseline {
            return (is_new_process || now >= self.until).then_some(ChangeAction::EndBaseline);
        }
        if is_new_process && self.booted_at.is_none() && now < self.until {
            self.booted_at = Some(now);
            self.until = self.until.max(now.after(TRIAL_STABLE_TIME));
        }
        if let Some(at) = self.booted_at
            && now.since(at) >= TRIAL_STABLE_TIME
        {
            return Some(if state.is_unhealthy {
                ChangeAction::RollBack
            } else {
                ChangeAction::Accept
            });
        }
        (now >= self.until).then_some(ChangeAction::RollBack)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: BootTime = BootTime(1_000_000_000_000);
    const STANDBY: ChangeInputs = ChangeInputs::STANDBY;
    const ACTIVE: ChangeInputs = ChangeInputs::ACTIVE;
    const DOWN: ChangeInputs = ChangeInputs {
        is_booted: false,
        ..STANDBY
    };

    fn at(seconds: u64) -> BootTime {
        NOW.after(Duration::from_secs(seconds))
    }

    fn with_new() -> ConfigChange {
        let mut change = ConfigChange::default();
        change.on_files(NOW, "new", "old");
        change
    }

    #[test]
    fn standby_accepts_config_after_successful_trial() {
        let mut change = with_new();
        assert_eq!(change.on_tick(NOW, STANDBY), Some(ChangeAction::StartTrial));
        assert!(change.is_on_trial());
        assert_eq!(
            change.on_tick(NOW, STANDBY),
            None,
            "that is the old process"
        );
        change.on_exited(RunEnd::Stopped);
        assert_eq!(change.on_tick(NOW, DOWN), None);
        assert_eq!(change.on_tick(at(1), STANDBY), None, "booted a moment ago");
        assert_eq!(change.next_deadline(), Some(at(4)));
        assert_eq!(change.on_tick(at(4), STANDBY), Some(ChangeAction::Accept));
        change.on_applied();
        assert_eq!(change.on_tick(at(5), STANDBY), None);
    }

    #[test]
    fn files_with_which_asterisk_stalls_are_tried_again_later_and_later() {
        let mut change = with_new();
        for (begins, end, refused_until) in [
            (0, None, 89),
            (90, Some(RunEnd::Hung), 239),
            (240, Some(RunEnd::Failed), 9999),
        ] {
            assert_eq!(
                change.on_tick(at(begins), STANDBY),
                Some(ChangeAction::StartTrial)
            );
            change.on_exited(RunEnd::Stopped);
            if let Some(end) = end {
                change.end_trial(end);
            }
            assert_eq!(
                change.on_tick(at(begins + 30), DOWN),
                Some(ChangeAction::RollBack)
            );
            change.on_failed();
            if end.is_some() {
                change.on_files(at(begins + 35), "new", "old");
            }
            assert_eq!(change.on_tick(at(refused_until), STANDBY), None);
        }
    }

    #[test]
    fn a_standby_without_a_baseline_starts_with_the_current_files_first_and_only_once() {
        let cold = ChangeInputs {
            is_stopped: true,
            lacks_baseline: true,
            ..DOWN
        };
        let mut change = with_new();
        assert_eq!(change.on_tick(NOW, cold), Some(ChangeAction::StartBaseline));
        assert!(change.is_on_trial());
        change.on_exited(RunEnd::Failed);
        assert_eq!(change.on_tick(at(1), cold), Some(ChangeAction::EndBaseline));
        assert_eq!(change.on_tick(at(1), cold), Some(ChangeAction::StartTrial));
    }

    #[test]
    fn active_without_sip_waits_for_no_trial() {
        let silent = ChangeInputs {
            has_no_sip: true,
            ..ACTIVE
        };
        assert_eq!(
            with_new().on_tick(NOW, silent),
            Some(ChangeAction::UseAtNextStart)
        );
        assert_eq!(with_new().on_tick(NOW, ACTIVE), None);
    }

    fn refused(message: &str) -> AmiError {
        AmiError::Refused {
            action: "Reload".into(),
            message: message.into(),
        }
    }

    /// Asterisk's messages: `action_reload` and `process_message` of main/manager.c.
    #[test]
    fn another_reload_under_way_is_no_verdict() {
        let busy = ReloadOutcome::of(Err(refused("A reload is in progress")));
        assert_eq!(busy.evaluate(true), ReloadVerdict::Retry);
        assert_eq!(busy.evaluate(false), ReloadVerdict::Keep);
        let bad = ReloadOutcome::of(Err(refused("An unknown error occurred")));
        assert_eq!(bad.evaluate(true), ReloadVerdict::RollBack);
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
            let end = ReloadOutcome::of(Err(error));
            assert_eq!(end.evaluate(true), ReloadVerdict::Keep, "{end:?}");
        }
        let late = ReloadOutcome::of(Err(AmiError::TimedOut {
            action: "Reload".into(),
            deadline: TRIAL_TIMEOUT,
        }));
        assert_eq!(late.evaluate(false), ReloadVerdict::Keep);
        assert_eq!(late.evaluate(true), ReloadVerdict::RollBack);
    }

    #[test]
    fn a_second_standby_waits_for_the_first_one_and_not_for_ever() {
        let second = ChangeInputs {
            standbys_before: 1,
            ..STANDBY
        };
        let mut change = with_new();
        assert_eq!(change.on_tick(at(39), second), None);
        let mut announced = with_new();
        announced.on_peer_verified(at(5), "a", "new");
        assert_eq!(
            announced.on_tick(at(5), second),
            Some(ChangeAction::StartTrial)
        );
        assert_eq!(
            change.on_tick(at(40), second),
            Some(ChangeAction::StartTrial)
        );
        let stopped = ChangeInputs {
            is_booted: false,
            is_stopped: true,
            ..second
        };
        assert_eq!(
            with_new().on_tick(NOW, stopped),
            Some(ChangeAction::StartTrial)
        );
    }

    #[test]
    fn failed_trial_rolls_back_and_is_not_retried() {
        let mut never = with_new();
        never.on_tick(NOW, STANDBY);
        assert_eq!(never.on_tick(at(30), DOWN), Some(ChangeAction::RollBack));
        never.on_failed();
        never.on_files(at(31), "new", "old");
        assert_eq!(never.on_tick(at(31), STANDBY), None);
        never.on_files(at(32), "newer", "old");
        assert_eq!(
            never.on_tick(at(32), STANDBY),
            Some(ChangeAction::StartTrial)
        );

        let mut dies = with_new();
        dies.on_tick(NOW, STANDBY);
        dies.on_exited(RunEnd::Stopped);
        dies.on_tick(at(1), STANDBY);
        dies.on_exited(RunEnd::Failed);
        assert_eq!(dies.on_tick(at(2), DOWN), Some(ChangeAction::RollBack));

        let mut unhealthy = with_new();
        unhealthy.on_tick(NOW, STANDBY);
        unhealthy.on_exited(RunEnd::Stopped);
        unhealthy.on_tick(at(1), STANDBY);
        let is_unhealthy = ChangeInputs {
            is_unhealthy: true,
            ..STANDBY
        };
        assert_eq!(
            unhealthy.on_tick(at(4), is_unhealthy),
            Some(ChangeAction::RollBack)
        );
    }

    #[test]
    fn active_waits_until_a_peer_has_verified_the_config() {
        let mut change = with_new();
        assert_eq!(change.on_tick(NOW, ACTIVE), None);
        change.on_peer_verified(NOW, "b", "old");
        assert_eq!(change.on_tick(NOW, ACTIVE), None);
        change.on_peer_verified(NOW, "b", "new");
        assert_eq!(
            change.on_tick(at(31), ACTIVE),
            None,
            "the announcement has expired"
        );
        change.on_peer_verified(at(31), "b", "new");
        assert_eq!(change.on_tick(at(31), ACTIVE), Some(ChangeAction::Apply));
        assert_eq!(change.on_tick(at(32), ACTIVE), None, "it is asked once");
        assert_eq!(change.overdue(at(100)), None);
        assert_eq!(change.overdue(at(120)), Some("new"));
    }

    /// Begins a trial, whose Asterisk ends by `end`.
    fn trial_ended_by(change: &mut ConfigChange, end: RunEnd) -> Option<ChangeAction> {
        assert_eq!(change.on_tick(NOW, STANDBY), Some(ChangeAction::StartTrial));
        change.on_exited(RunEnd::Stopped);
        change.end_trial(end);
        change.on_exited(RunEnd::Stopped);
        change.on_tick(NOW, DOWN)
    }

    #[test]
    fn a_stopped_trial_is_always_repeated_a_killed_one_twice_and_a_failed_one_never() {
        let (repeated, refused) = (Some(ChangeAction::Interrupt), Some(ChangeAction::RollBack));
        let mut change = with_new();
        for end in [RunEnd::Killed; 2].into_iter().chain([RunEnd::Stopped; 5]) {
            assert_eq!(trial_ended_by(&mut change, end), repeated);
        }
        assert_eq!(trial_ended_by(&mut change, RunEnd::Killed), refused);
        change.on_failed();
        change.on_files(NOW, "newer", "old");
        assert_eq!(trial_ended_by(&mut change, RunEnd::Killed), repeated);
        assert_eq!(trial_ended_by(&mut change, RunEnd::Failed), refused);
    }

    #[test]
    fn a_blocked_standby_tries_nothing_and_repeats_its_baseline_afterwards() {
        let mut change = with_new();
        for (is_blocked, expected) in [
            (true, None),
            (false, Some(ChangeAction::StartBaseline)),
            (true, Some(ChangeAction::Interrupt)),
            (false, Some(ChangeAction::StartBaseline)),
        ] {
            let state = ChangeInputs {
                is_blocked,
                lacks_baseline: true,
                ..STANDBY
            };
            assert_eq!(change.on_tick(NOW, state), expected);
        }
    }

    #[test]
    fn a_baseline_that_is_lost_between_two_trials_is_made_again() {
        let mut change = with_new();
        for (is_blocked, lacks_baseline, expected) in [
            (false, false, ChangeAction::StartTrial),
            (true, false, ChangeAction::Interrupt),
            (false, true, ChangeAction::StartBaseline),
        ] {
            let state = ChangeInputs {
                is_blocked,
                lacks_baseline,
                ..STANDBY
            };
            assert_eq!(change.on_tick(NOW, state), Some(expected));
        }
    }

    #[test]
    fn the_time_of_a_trial_counts_from_the_start_of_its_asterisk() {
        let mut change = with_new();
        change.on_tick(NOW, STANDBY);
        change.on_exited(RunEnd::Stopped);
        let waiting = ChangeInputs {
            is_start_pending: true,
            ..DOWN
        };
        assert_eq!(change.on_tick(at(100), waiting), None);
        assert_eq!(change.on_tick(at(129), DOWN), None);
        assert_eq!(change.on_tick(at(130), DOWN), Some(ChangeAction::RollBack));
    }

    #[test]
    fn reverted_files_end_the_change() {
        let mut change = with_new();
        change.on_files(at(1), "old", "old");
        assert_eq!(change.on_tick(at(1), STANDBY), None);
    }
}
