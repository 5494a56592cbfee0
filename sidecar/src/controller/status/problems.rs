//! Gathers all of this node's problems for its report. Their order is that of the table of reasons.
//!
//! A part of the controller says at each tick what it has. A task or a thread uses [`pbx_support::problems`].

use pbx_call_state::tracker::REPORTED_LAG;
use pbx_core::BootTime;
use pbx_crds::Reason;
use pbx_crds::report::Problem;
use pbx_support::watch::Latest as _;

use super::report::{key_mismatch_problem, no_quorum_problem, timings_problem};
use crate::controller::asterisk::database;
use crate::controller::requests::force;
use crate::controller::{Controller, now};
use crate::daemon::CoreView;

impl Controller {
    /// With those that were `found` beside other parts of the report.
    pub(super) fn problems(
        &self,
        view: &CoreView,
        found: impl Iterator<Item = Problem>,
    ) -> Vec<Problem> {
        let (context, config) = (&self.context, &self.context.config);
        let (configs, vips) = (&self.asterisk.config, &self.traffic.vips);
        // What keeps Asterisk from running comes first, whatever its reason: much of the rest follows from it.
        let causes = [
            self.suspension_problem()
                .map(|it| force::with_remedy(config, view, it)),
            self.diagnosis.kill_problem(context),
            self.asterisk.crash_loop().cloned(),
            (configs.refusal().cloned()).filter(|_| configs.current().is_none()),
            self.traffic.endpoints.problem().cloned(),
            self.asterisk.lockout.problem().cloned(),
            vips.fence_problem().cloned(),
        ];
        let [database, database_warning] = self.database_problems();
        let [elsewhere, check_failed] = self.traffic.address.problems(context);
        let serving = self.serving.problem(context, &self.asterisk.graceful_stop);
        let of_hang = self.probes.problem(context, &self.health);
        let others = [
            database,
            database_warning,
            serving.filter(|_| !config.file.vote_only),
            self.serving.listener_problem(context, &self.asterisk),
            of_hang.or_else(|| self.write_fault.call_problem(context, &self.health)),
            self.write_fault.problem(context, &self.health),
            force::forced_problem(config, view).or_else(|| no_quorum_problem(view)),
            vips.problem().cloned(),
            vips.warning().cloned(),
            elsewhere,
            check_failed,
            self.traffic.wait.problem(&config.node),
            key_mismatch_problem(config, view),
            timings_problem(config, view),
            self.last_good_writer.problem(context, configs),
            self.asterisk.writes.problem().cloned(),
            self.asterisk.unfenced_problem(context),
            self.settings.drills.problem().cloned(),
            self.calls_behind_problem(),
            self.dropped_records_problem(),
            refused_path_problem(),
        ];
        let mut others: Vec<_> = (others.into_iter().flatten())
            .chain(found)
            .chain(pbx_support::problems::published())
            .collect();
        others.sort_by(|one, other| one.reason.cmp(&other.reason));
        let mut all: Vec<_> = causes.into_iter().flatten().collect();
        others.retain(|it| !all.contains(it));
        all.extend(others);
        all
    }

    /// Why changed files are not in use, or a move waits. The cause of a wait is preferred to the bare fact, which `pending` is too.
    pub(super) fn change_problem(&self, pending: Option<Problem>) -> Option<Problem> {
        let of_files = self
            .asterisk
            .config
            .problem(now(), self.context.is_active());
        let refusal = of_files
            .clone()
            .filter(|it| it.reason != Reason::ConfigWaiting);
        refusal
            .or_else(|| self.waiting_move_problem())
            .or(of_files)
            .or(pending)
    }

    fn dropped_records_problem(&self) -> Option<Problem> {
        self.context.metrics.calls.has_dropped_records().then(|| Problem {
            reason: Reason::CallRecordsFailed,
            message: "in the last hour Asterisk did not take some call records of a failover: \
                      add them to your records from the sidecar's log (\"a call record was not written\")".into(),
        })
    }

    fn calls_behind_problem(&self) -> Option<Problem> {
        let (context, seconds) = (&self.context, REPORTED_LAG.as_secs());
        let (behind, node) = (context.channels.calls.behind.latest(), &context.config.node);
        let mut seats = 0..context.config.names.len();
        let standby = seats.find(|seat| {
            behind.is_peer_behind[*seat] && context.has_ready_peer(|ready, _| ready == *seat)
        });
        let message = match standby {
            Some(seat) => format!(
                "{} knows the calls of {node} as they were more than {seconds} s ago, so a failover would end the newer ones: \
                 give it more processor time, and let TCP pass to its heartbeat port",
                context.config.names[seat]
            ),
            None if behind.are_events_late => format!(
                "Asterisk on {node} reports its calls more than {seconds} s late, so after a failover the newer ones would end or \
                 go on without their variables and recordings: give it more processor time, or fewer AMI clients"
            ),
            None => return None,
        };
        Some(Problem {
            reason: Reason::CallsBehind,
            message,
        })
    }

    /// When to look again at the problems that end by time alone.
    pub(super) fn problem_expiry_check(&self) -> Option<BootTime> {
        let has_any = self.context.metrics.calls.has_dropped_records()
            || pbx_support::fs::recent_refusal().is_some();
        has_any.then(|| now().after(std::time::Duration::from_secs(10)))
    }

    /// Of a database that calls need, and of another.
    fn database_problems(&self) -> [Option<Problem>; 2] {
        let (node, obstacle) = (&self.context.config.node, self.write_fault.obstacle());
        let warning = self.health.assessment().database_warning.as_ref();
        // A standby's own MariaDB is read-only, and no call of its own would end the warning.
        let warning = warning.filter(|it| {
            self.context.is_active() || matches!(it, pbx_health::DatabaseWarning::Unreachable(_))
        });
        [
            self.database_fault()
                .map(|why| database::unreachable_problem(node, &why, obstacle)),
            self.asterisk.database.warning(node, warning),
        ]
    }
}

fn refused_path_problem() -> Option<Problem> {
    pbx_support::fs::recent_refusal().map(|message| Problem {
        reason: Reason::PathRefused,
        message,
    })
}
