//! The action `force`, by which the last server serves without a majority (R20), and what the status says of it.

use pbx_api::{Action, Refusal};
use pbx_core::{FORCE_LAPSE, ForceEnd, Role};
use pbx_crds::Reason;
use pbx_crds::report::Problem;

use super::job_completion::JobOutcome;
use crate::config::ValidatedConfig;
use crate::controller::Controller;
use crate::daemon::{CoreView, ToCore};

impl Controller {
    /// The core decides by what it hears.
    pub(super) fn begin_force(&mut self) -> Result<(), Refusal> {
        let (config, view) = (&self.context.config, self.context.view());
        let obstacle = if config.file.kubernetes.is_some() {
            "this cluster votes through Kubernetes: see last_server.md of the manual"
        } else if config.file.vote_only {
            "it only votes"
        } else if view.role == Role::Active {
            "it serves already"
        } else if !view.is_suspended && !self.is_ready() {
            "its Asterisk is not ready: pbxctl status says why"
        } else {
            tracing::error!(
                "told to serve without a majority: the other servers must stay off, or reach this one"
            );
            self.data_wait.set_overruled(true);
            self.context.send(ToCore::Force);
            return Ok(());
        };
        Err(Refusal::NotPossible(obstacle.into()))
    }

    pub(crate) fn on_force_ended(&mut self, end: ForceEnd) {
        let job = self.jobs.running();
        let is_refused = job.is_some_and(|job| job.action == Action::Force);
        if is_refused || end == ForceEnd::Lapsed {
            // The others may have newer data.
            self.data_wait.set_overruled(false);
        }
        if is_refused {
            let reason = match end {
                ForceEnd::Majority => "it hears a majority, which chooses the active by itself",
                ForceEnd::OtherActive => {
                    "it hears another server that is active, suspended or forced"
                }
                ForceEnd::Lapsed => "its sidecar stood still meanwhile",
            };
            self.jobs.end(&JobOutcome::Refused(reason.into()));
        }
    }
}

pub(crate) fn forced_problem(config: &ValidatedConfig, view: &CoreView) -> Option<Problem> {
    view.is_forced.then(|| Problem {
        reason: Reason::Forced,
        message: format!(
            "{} was told to serve without a majority. Start the other servers only where they reach this one: their votes end this state",
            config.node
        ),
    })
}

/// For a server that has data, and has not heard all the others fail: after a boot, or beside one other of five.
pub(crate) fn no_majority_problem(config: &ValidatedConfig, view: &CoreView) -> Option<Problem> {
    let is_waiting = matches!(view.role, Role::Standby | Role::Bidding) && view.active.is_none();
    (is_waiting && config.file.kubernetes.is_none()).then(|| Problem {
        reason: Reason::NoMajority,
        message: format!(
            "{} hears no majority of the servers: start the others",
            config.node
        ),
    })
}

/// Adds the way out to the problem of a node without a majority. The verb refuses while a vote for the active lasts.
pub(crate) fn with_remedy(
    config: &ValidatedConfig,
    view: &CoreView,
    mut problem: Problem,
) -> Problem {
    if config.file.kubernetes.is_none() && !config.file.vote_only && view.active.is_none() {
        if view.has_force_lapsed {
            problem.message = format!(
                "{}. It was forced, but that has lapsed, since its sidecar did not run for {} s or more",
                problem.message,
                FORCE_LAPSE.as_secs()
            );
        }
        problem.message +=
            ". If the others are off and cannot be started, run `pbxctl force` on this server";
    }
    problem
}
