//! The user's newest files while they are not the running ones: what has been tried with them, and what the status says of that.

use std::time::Duration;

use pbx_asterisk_config::{ACCEPT_FILE, ChangeNeed, NO_TRIAL_WORD};
use pbx_core::BootTime;
use pbx_crds::Reason;
use pbx_crds::backoff::Backoff;
use pbx_crds::report::Problem;

use super::signals::{Candidate, Config, Permit};

/// Files are refused once this many of their trials were killed.
pub(super) const MAX_KILLED_TRIALS: u32 = 3;
/// Files with which Asterisk has stalled are tried again after these pauses.
const STALL_PAUSES: Backoff = Backoff::new(Duration::from_mins(1), Duration::from_hours(17));
/// After this time a node reports that the files wait.
const WAITING_LIMIT: Duration = Duration::from_mins(2);
/// The same for an active that hears no standby. One that starts or tries the files has usually spoken by then.
const WAITING_LIMIT_ALONE: Duration = Duration::from_secs(20);

#[derive(Debug)]
pub(super) struct Edit<C> {
    pub(super) files: Candidate<C>,
    pub(super) since: BootTime,
    pub(super) standing: Standing,
    pub(super) part: Part,
    /// A start for the baseline was made, and none has been known since. It is not repeated, since it may fail each time.
    pub(super) has_tried_baseline: bool,
    pub(super) killed_trials: u32,
    stall_pauses: Backoff,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Standing {
    /// For its trial, or on the active for a standby's word.
    Waiting,
    /// The active has asked at this time for the move or the moment that it needs.
    Asked(BootTime),
    /// At this time the moment was right for a renewal.
    Cleared(BootTime),
    Rejected {
        problem: Problem,
        retry_at: Option<BootTime>,
    },
}

/// The changes that a plain reload applies, in an edit that needs more. A busy PBX may never be idle, and they must not wait for that.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Part {
    Unwanted,
    Wanted,
    Ordered,
}

impl<C: Config> Edit<C> {
    pub(super) fn new(now: BootTime, files: Candidate<C>) -> Self {
        Self {
            files,
            since: now,
            standing: Standing::Waiting,
            part: Part::Unwanted,
            has_tried_baseline: false,
            killed_trials: 0,
            stall_pauses: STALL_PAUSES,
        }
    }

    pub(super) fn hash(&self) -> &str {
        self.files.config.hash()
    }

    pub(super) fn skips_trial(&self) -> bool {
        self.files.permit == Permit::NoTrial
    }

    /// The same files were built again. Their owner's word gets rejected ones another trial.
    pub(super) fn on_built_again(&mut self, files: Candidate<C>) {
        if files.permit > self.files.permit {
            self.standing = Standing::Waiting;
        }
        self.files.config = files.config;
        self.files.permit = files.permit;
    }

    pub(super) fn reject(&mut self, node: &str, why: &str, retry_at: Option<BootTime>) {
        let hash = self.hash();
        tracing::error!(hash, why, "the new configuration failed: rolling back");
        let why = format!("{why}; see Asterisk's log on {node}, and mend the files");
        let problem = rejected(hash, &why);
        self.standing = Standing::Rejected { problem, retry_at };
        self.part = Part::Unwanted;
    }

    pub(super) fn next_stall_pause(&mut self) -> Duration {
        self.stall_pauses.pause()
    }

    /// Whether the files have failed here, and are not due for another trial.
    pub(super) fn is_rejected(&self, now: BootTime) -> bool {
        matches!(self.standing, Standing::Rejected { retry_at, .. } if retry_at.is_none_or(|at| now < at))
    }

    /// Whether the files have failed here, and get no other trial.
    pub(super) fn has_failed(&self) -> bool {
        matches!(self.standing, Standing::Rejected { retry_at: None, .. })
    }

    pub(super) fn rejection(&self) -> Option<&Problem> {
        match &self.standing {
            Standing::Rejected { problem, .. } => Some(problem),
            _ => None,
        }
    }

    /// The change that needs a restart, once only that keeps the files from being used.
    pub(super) fn restart_reason(&self) -> Option<&str> {
        let is_known = self.skips_trial() && self.part == Part::Ordered
            || matches!(self.standing, Standing::Asked(_));
        match &self.files.need {
            ChangeNeed::Restart(what) if is_known => Some(what),
            _ => None,
        }
    }

    /// Whether a new certificate only waits for its moment.
    pub(super) fn awaits_renewal(&self) -> bool {
        self.files.need == ChangeNeed::Renewal
            && matches!(self.standing, Standing::Asked(_) | Standing::Cleared(_))
    }

    /// `is_alone`: this node is active, and hears no standby.
    pub(super) fn waiting_problem(&self, now: BootTime, is_alone: bool) -> Option<Problem> {
        let limit = if is_alone {
            WAITING_LIMIT_ALONE
        } else {
            WAITING_LIMIT
        };
        if now.since(self.since) < limit {
            return None;
        }
        let hash = self.hash();
        let others = "see the problems of the other nodes, and on servers without asterisk.managedDir save the same files on each";
        let why = match (&self.standing, self.restart_reason()) {
            _ if self.awaits_renewal() => {
                "Asterisk can hang when it loads a new certificate, so that waits until a switchover would cut no call; to apply it now, run switchover, by kubectl pbx or pbxctl, which says what becomes of the calls".to_owned()
            }
            (Standing::Asked(_), _) => {
                "it needs a restart of Asterisk, which follows a switchover and may wait for the last call; to apply it now, run switchover --cancel and then switchover, by kubectl pbx or pbxctl, which says what becomes of the calls".to_owned()
            }
            (_, Some(what)) => format!(
                "{what} needs a restart, and no standby runs it yet; {others}; to apply your other changes without a trial, take that one back first"
            ),
            _ => format!(
                "no standby runs it yet; {others}; to do without a trial, run kubectl pbx apply --no-trial (pbxctl with asterisk.managedDir), or add a file {ACCEPT_FILE} with the text `{hash} {NO_TRIAL_WORD}` to your files"
            ),
        };
        let message = format!("configuration {hash} waits: {why}");
        Some(Problem::new(Reason::ConfigWaiting, message))
    }
}

/// The problem of a configuration that is refused.
pub fn rejected(hash: &str, why: &str) -> Problem {
    Problem::new(
        Reason::ConfigRejected,
        format!("configuration {hash} is not applied: {why}"),
    )
}
