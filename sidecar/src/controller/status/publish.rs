//! Publishes this node's condition to the core, its report to clients, and its history to the metrics.

use std::sync::Arc;

use k8s_openapi::jiff::Timestamp;
use pbx_asterisk::sip_readiness::SipReadiness;
use pbx_asterisk::supervisor::Phase;
use pbx_core::{BootTime, Condition, Input, LeaseView, Role, Seat};
use pbx_crds::cluster::StandbyMode;
use pbx_crds::health::{HealthLevel, HealthStatus};
use pbx_crds::managed_dir::{ManagedDirReport, VersionState};
use pbx_crds::report::{Problem, Report};
use pbx_crds::status::AsteriskStatus;
use pbx_crds::switchover::{FailoverMode, HookEvent, SwitchoverStatus};
use pbx_support::watch::{Latest as _, LatestAndUpdate as _, Publish as _};

use super::hooks::HookPayload;
use super::quorum_diagnosis::QuorumDiagnosis;
use super::redundancy::Redundancy;
use super::report::{ReportInputs, ServerInputs, build_report};
use crate::config::ValidatedConfig;
use crate::controller::configuration::managed_version::ManagedVersion;
use crate::controller::requests::force;
use crate::controller::{Controller, data, now};
use crate::daemon::CoreView;
use crate::state_store::history::History;
use crate::switchover::status::StatusReporter;

/// Worse than any health level, but better than a node that answers no SIP.
const PARTIAL_RANK: u8 = HealthLevel::Failure as u8 + 1;

/// What was last published, so that only changes are.
#[derive(Default)]
pub(crate) struct Published {
    /// The condition last sent to the core, which forgets readiness whenever Asterisk exits.
    sent_condition: Option<Condition>,
    quorum_diagnosis: QuorumDiagnosis,
    redundancy: Redundancy,
    switchover_reporter: StatusReporter,
}

impl Published {
    pub(crate) fn forget_condition(&mut self) {
        self.sent_condition = None;
    }

    pub(crate) fn on_lease(&mut self, own: Seat, lease: &LeaseView) {
        self.quorum_diagnosis.on_lease(now(), own, lease);
    }

    pub(crate) fn next_deadline(&self) -> Option<BootTime> {
        self.redundancy.next_deadline()
    }
}

impl Controller {
    pub(crate) fn condition(&mut self) -> Condition {
        Condition {
            is_ready: self.is_ready() && !self.data_wait.is_waiting(),
            is_api_reachable: self.api.is_reachable(),
            rank: self.rank(),
            is_held_back: self.settings.is_held_back()
                || self.serving.fault_follows_role(&self.context)
                || self.restart_in_place_reason().is_some(),
        }
    }

    pub(crate) fn send_condition(&mut self) {
        let condition = self.condition();
        if self.published.sent_condition != Some(condition) {
            self.published.sent_condition = Some(condition);
            self.context.send_input(&Input::Condition(condition));
        }
    }

    /// On the active, updates the redundancy gauge and notifies hooks when redundancy is lost or restored.
    pub(crate) fn tick_redundancy(&mut self) {
        let is_active = self.context.is_active();
        // An active that needs the witness gets no votes from its standbys: it may receive their heartbeats, but they do not receive its own.
        let is_redundant = self.context.has_successor(None) && !self.context.view().holds_witness;
        self.context
            .metrics
            .redundant
            .set(i64::from(is_active && is_redundant));
        if let Some(event) = self
            .published
            .redundancy
            .on_tick(now(), is_active, is_redundant)
        {
            tracing::warn!(event = event.as_str(), "redundancy changed");
            self.notify_hooks(event, None, None);
        }
    }

    /// Whether this node knows of nothing that keeps a new call from reaching its Asterisk, and from being set up there.
    fn answers_phones(&self) -> bool {
        let assessment = self.health.assessment();
        self.asterisk.supervisor.phase() == Phase::Booted
            && !self.serving.lacks_transports()
            && self
                .serving
                .listener_problem(&self.context, &self.asterisk)
                .is_none()
            && !self.asterisk.graceful_stop.refuses_calls()
            && !assessment.is_hung
            && assessment.waiting_calls.is_none()
            && assessment.overload.is_none()
            && self.database_fault().is_none()
            && !self.traffic.is_known_to_miss(&self.context)
    }

    fn update_role_metrics(&self, view: &CoreView) {
        self.context
            .metrics
            .active
            .set(i64::from(view.role == Role::Active));
        self.context
            .metrics
            .without_quorum
            .set((view.is_forced || view.is_without_quorum).into());
        self.context
            .metrics
            .answering
            .set((view.role == Role::Active && self.answers_phones()).into());
        self.context.metrics.epoch.set(view.epoch.cast_signed());
        self.context
            .metrics
            .paused
            .set(self.settings.live().paused.into());
    }

    /// It still takes over if no better one can: calls may need none of what it lacks.
    fn standby_lacks_database(&self) -> bool {
        !self.context.is_active()
            && (self.database_fault().is_some() || self.asterisk.may_lack_database())
    }

    /// With the problems of a service, of pending edits, and of the host.
    fn server_inputs(&mut self) -> (ServerInputs, [Option<Problem>; 3]) {
        let context = &self.context;
        // Read first: a node that has caught up has got its version before.
        let is_catching_up = context.replication().is_catching_up(now());
        let managed_dir = self.managed_version.report(context, &self.asterisk);
        let is_pending = managed_dir
            .as_ref()
            .is_some_and(|it| it.state == VersionState::Pending);
        self.managed_version
            .on_report(is_catching_up, is_pending && !context.is_active());
        let pending = ManagedVersion::problem(context, managed_dir.as_ref(), &self.asterisk.config);
        let (host, replication) = (context.channels.host.latest(), context.replication());
        let inputs = ServerInputs {
            managed_dir,
            service_positions: replication.service_positions.clone(),
            blocked_ports: host.blocked_ports,
            surroundings: host.surroundings,
        };
        (
            inputs,
            [
                replication.service_problem.clone(),
                self.change_problem(pending),
                host.problem,
            ],
        )
    }

    /// Whether this node could win an election, and the problem if it waits for votes.
    fn diagnose_quorum(&mut self, view: &CoreView) -> (bool, Option<Problem>) {
        let (config, has_api) = (&self.context.config, self.api.is_reachable());
        let quorum = &mut self.published.quorum_diagnosis;
        quorum.on_view(view);
        if quorum.can_win_election(config, view, has_api) {
            return (true, None);
        }
        let has_data = config.file.asterisk.managed_dir.is_some()
            || data::data_report(&self.context).is_some_and(|it| it.has_items);
        let no_majority =
            force::no_majority_problem(config, view).filter(|_| has_data || view.has_force_lapsed);
        (false, quorum.problem(config, view, has_api).or(no_majority))
    }

    pub(crate) fn publish(&mut self) {
        let view = self.context.channels.view.latest_and_update();
        // The core can send a notice and its view in the middle of a tick. The report then waits for the next one, which follows at once: otherwise
        // it would name a new active without its entry in the history.
        if !view.has_started || !self.context.channels.from_core.is_empty() {
            return;
        }
        self.update_role_metrics(&view);
        let switchover = self.switchover_status();
        let (server, of_server) = self.server_inputs();
        let warnings = self.warnings(&view);
        let (can_win_election, silent_peers) = self.diagnose_quorum(&view);
        let (context, config) = (&self.context, &self.context.config);
        let effective = self.asterisk.config.effective(context.is_active());
        let (replication, behind) = data::copies(context);
        let silent_peers = silent_peers.map(|it| force::with_remedy(config, &view, it));
        let found = of_server
            .into_iter()
            .chain([silent_peers, behind])
            .flatten();
        let problems = self.problems(&view, found.chain(warnings.problems));
        let inputs = ReportInputs {
            view,
            replication: &replication,
            data_problems: &warnings.data_problems,
            data: data::data_report(context),
            backups: context.channels.data.backups.latest().status(),
            is_on_trial: self.asterisk.config.is_on_trial(),
            lacks_database: self.standby_lacks_database(),
            is_catching_up: self.managed_version.is_awaited(),
            server,
            floating_address: self.traffic.vips.oldest_address(),
            phase: self.asterisk.supervisor.phase(),
            is_ready: self.is_ready() && !self.traffic.address.awaits_first_check(),
            sip_readiness: self.serving.sip_readiness(),
            refuses_calls: self.asterisk.graceful_stop.refuses_calls(),
            has_call_fault: self.health.assessment().call_fault.is_some(),
            can_win_election,
            is_terminating: self.shutdown.is_started(),
            is_paused: self.settings.live().paused,
            is_manual: self.settings.live().mode == FailoverMode::Manual,
            files: self.asterisk.files.judged_config_maps(),
            is_fenced: self.asterisk.lockout.is_set(),
            asterisk: &warnings.asterisk,
            sounds: self.diagnosis.local_files.sounds.as_ref(),
            acknowledged: &warnings.acknowledged,
            config_hash: effective.map(|built_config| built_config.snapshot.hash.as_str()),
            problems: &problems,
            health: &self.health.assessment().status,
            switchover: switchover.as_ref(),
            is_cold: config.file.asterisk.standby == StandbyMode::Cold,
            ledger: self.history.ledger(),
        };
        self.send_report(&inputs);
    }

    fn send_report(&self, inputs: &ReportInputs<'_>) {
        if let Some(settled) = self.asterisk.config.settled() {
            let manager = Some(settled.snapshot.manager.clone());
            let channel = &self.context.channels.configuration.manager;
            channel.publish(manager);
        }
        self.context.channels.report.send_if_modified(|before| {
            let report = build_report(&self.context.config, inputs, Some(before));
            let is_new = **before != report;
            if is_new {
                self.context.metrics.set_problems(before, &report);
                self.context.metrics.set_deadtime(before, &report);
                *before = Arc::new(report);
            }
            is_new
        });
    }

    /// The rank by which the core compares nodes; lower is better.
    pub(crate) fn rank(&self) -> u8 {
        match self.serving.sip_readiness() {
            _ if self.serving.is_overdue() => Condition::LAST_RESORT,
            SipReadiness::NoSip => Condition::LAST_RESORT,
            SipReadiness::Partial => PARTIAL_RANK,
            SipReadiness::Complete
                if self.context.replication().is_outdated(now())
                    || self.asterisk.database.is_unread()
                    || self.traffic.address.has_failing_commands(&self.context) =>
            {
                self.health
                    .assessment()
                    .status
                    .level
                    .max(HealthLevel::Warning) as u8
            }
            SipReadiness::Complete => self.health.assessment().status.level as u8,
        }
    }

    /// Notifies the hooks of `event`.
    pub(crate) fn notify_hooks(
        &self,
        event: HookEvent,
        cause: Option<String>,
        from: Option<String>,
    ) {
        let payload = HookPayload {
            event: event.as_str(),
            cluster: self.context.config.file.cluster.clone(),
            node: self.context.config.node.clone(),
            time: Timestamp::now(),
            epoch: self.context.view().epoch,
            cause,
            from,
            health: self.health.assessment().status.level.as_str(),
        };
        self.settings.hooks().notify(event, payload);
    }

    /// The status of the current or last move.
    fn switchover_status(&mut self) -> Option<SwitchoverStatus> {
        let progress = self.switchover.progress()?;
        let to = progress
            .request
            .to
            .map(|seat| self.context.config.name_of(seat));
        let wall_time = Timestamp::now();
        Some(
            self.published
                .switchover_reporter
                .status(now(), wall_time, progress, to),
        )
    }
}

/// The report of a node of which nothing is known yet.
pub fn initial_report(config: &ValidatedConfig, history: &History) -> Report {
    let inputs = ReportInputs {
        acknowledged: &[],
        is_on_trial: false,
        view: crate::daemon::view_before_start(config.settings.timing),
        replication: &[],
        data_problems: &[],
        data: None,
        backups: None,
        // Peers must not take a sidecar that starts for one without the setting.
        server: ServerInputs {
            managed_dir: config
                .file
                .asterisk
                .managed_dir
                .as_ref()
                .filter(|_| !config.file.vote_only)
                .map(|_| ManagedDirReport::default()),
            ..ServerInputs::default()
        },
        floating_address: None,
        lacks_database: false,
        is_catching_up: false,
        phase: Phase::Stopped,
        is_ready: false,
        sip_readiness: SipReadiness::default(),
        refuses_calls: false,
        has_call_fault: false,
        can_win_election: false,
        is_terminating: false,
        is_paused: config.file.paused,
        is_manual: config.file.failover.mode == FailoverMode::Manual,
        files: None,
        is_fenced: false,
        asterisk: &AsteriskStatus::default(),
        sounds: None,
        config_hash: None,
        problems: &[],
        health: &HealthStatus::default(),
        switchover: None,
        is_cold: false,
        ledger: history.ledger(),
    };
    build_report(config, &inputs, None)
}
