//! Publishes this node's condition to the core, its report to clients, and its history to the metrics.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use pbx_asterisk::sip_readiness::SipReadiness;
use pbx_asterisk::supervisor::Phase;
use pbx_core::{Condition, Input, Role};
use pbx_crds::cluster::StandbyMode;
use pbx_crds::copies::{CALL_RECORDS_FAILED, COPY_BEHIND, PATH_REFUSED, why_behind};
use pbx_crds::health::HealthStatus;
use pbx_crds::report::{Problem, Report};
use pbx_crds::status::AsteriskStatus;
use pbx_support::metrics::Reason;

use super::report::{
    ReportInputs, build_report, key_mismatch_problem, no_quorum_problem, slow_link_problem,
    timings_problem,
};
use super::{Controller, now};
use crate::config::ValidatedConfig;
use crate::daemon::CoreView;
use crate::state_store::history::History;

impl Controller {
    pub(super) fn send_condition(&mut self) {
        let condition = Condition {
            is_ready: self.is_ready() && !self.awaits_newer_data,
            is_api_reachable: self.is_api_reachable,
            rank: self.rank(),
            is_held_back: self.is_held_back()
                || self.fault_follows_role()
                || self.restarts_in_place(),
        };
        if self.sent_condition != Some(condition) {
            self.sent_condition = Some(condition);
            self.send_input(&Input::Condition(condition));
        }
    }

    /// On the active, updates the redundancy gauge and notifies hooks when redundancy is lost or restored.
    pub(super) fn tick_redundancy(&mut self) {
        let is_active = self.active_epoch.is_some();
        // An active that needs the witness gets no votes from its standbys: it may receive their heartbeats, but they do not receive its own.
        let is_redundant = self.has_successor(None) && !self.channels.view.borrow().holds_witness;
        self.metrics
            .redundant
            .set(i64::from(is_active && is_redundant));
        if let Some(event) = self.redundancy.on_tick(now(), is_active, is_redundant) {
            tracing::warn!(event = event.as_str(), "redundancy changed");
            self.notify_hooks(event, None, None);
        }
    }

    pub(super) fn update_ledger_metrics(&self) {
        self.metrics
            .ledger_digest
            .store(self.history.digest(), Ordering::Relaxed);
        // A cause whose last record has left the history must not keep its count.
        self.metrics.role_changes.clear();
        for record in self.history.ledger().entries.values() {
            let gauge = self.metrics.role_changes.get_or_create(&Reason {
                reason: record.cause.as_str(),
            });
            let count = self
                .history
                .ledger()
                .entries
                .values()
                .filter(|other| other.cause == record.cause)
                .count();
            gauge.set(i64::try_from(count).unwrap_or(i64::MAX));
        }
    }

    fn update_role_metrics(&self, view: &CoreView) {
        self.metrics
            .active
            .set(i64::from(view.role == Role::Active));
        self.metrics.epoch.set(view.epoch.cast_signed());
        self.metrics.paused.set(self.live_settings.paused.into());
    }

    fn call_records_problem(&self) -> Option<Problem> {
        let replication = self.channels.replication.borrow();
        let message = match &replication.call_records_error {
            Some(error) => format!("new call records stay on this node: {error}"),
            None if self.metrics.calls.has_dropped_records() => {
                "in the last hour Asterisk did not take some call records of a failover: \
                 add them to your records from the sidecar's log (\"a call record was not written\")"
                    .into()
            }
            None => return None,
        };
        Some(Problem {
            reason: CALL_RECORDS_FAILED.into(),
            message,
        })
    }

    pub(super) fn publish(&mut self) {
        let view = *self.channels.view.borrow_and_update();
        if !view.has_started {
            return;
        }
        self.update_role_metrics(&view);
        self.quorum_diagnosis.on_view(&view);
        let can_win_election =
            self.quorum_diagnosis
                .can_win_election(&self.config, &view, self.is_api_reachable);
        let silent_peers =
            self.quorum_diagnosis
                .problem(&self.config, &view, self.is_api_reachable);
        let slow = slow_link_problem(&self.config, &view);
        let timings = timings_problem(&self.config, &view);
        let no_quorum = no_quorum_problem(&view);
        let key_mismatch = key_mismatch_problem(&self.config, &view);
        let traffic = self.traffic_wait.problem(&self.config.node);
        let switchover = self.switchover_status();
        let has_asterisk = !self.config.file.vote_only;
        let serving = self.serving_problem().filter(|_| has_asterisk);
        let [elsewhere, check_failed] = self.address_problems();
        let ignored = self.ignored_problem();
        let unfenced = self.unfenced_problem();
        let not_saved = self.last_good_problem();
        let mut replication = self.channels.replication.borrow().status(now());
        replication.retain(|_| has_asterisk);
        let behind = why_behind(&self.config.node, &replication).map(|message| Problem {
            reason: COPY_BEHIND.into(),
            message,
        });
        let of_files = self.call_records_problem().or_else(refused_path_problem);
        let cannot_write = self.write_problem();
        let data_problems = self.data_problems();
        let of_data = data_problems.first();
        let of_data = of_data.map(|problem| problem.to_problem(&self.config.node));
        let asterisk = self.asterisk_status();
        let incomplete = asterisk.problem(&self.config.node);
        let inputs = ReportInputs {
            view,
            replication: &replication,
            data_problems: &data_problems,
            data: self.data_report(),
            is_catching_up: self.channels.replication.borrow().is_catching_up(now()),
            phase: self.supervisor.phase(),
            is_ready: self.is_ready() && !self.awaits_first_check(),
            sip_readiness: self.serving.sip_readiness(),
            refuses_calls: self.graceful_stop.refuses_calls(),
            can_win_election,
            is_terminating: self.shutdown.is_started(),
            is_paused: self.live_settings.paused,
            is_fenced: self.lockout.is_set(),
            asterisk: &asterisk,
            config_hash: self
                .asterisk_config
                .effective(self.active_epoch.is_some())
                .map(|built_config| built_config.snapshot.hash.as_str()),
            problem: self
                .asterisk
                .crash_loop()
                .or(self.asterisk_config.fatal_problem())
                .or_else(|| self.endpoints.as_ref()?.problem())
                .or(self.lockout.problem())
                .or_else(|| self.vip.as_ref()?.fence_problem())
                .or(serving.as_ref())
                .or_else(|| self.vip.as_ref()?.problem())
                .or(elsewhere.as_ref())
                .or(no_quorum.as_ref())
                .or(traffic.as_ref())
                .or(cannot_write.as_ref().filter(|_| view.is_writing))
                .or(key_mismatch.as_ref())
                .or(silent_peers.as_ref())
                .or(self.asterisk_config.problem())
                .or(check_failed.as_ref())
                .or(unfenced.as_ref())
                .or(self.drills.problem())
                .or(behind.as_ref())
                .or(cannot_write.as_ref())
                .or(of_files.as_ref())
                .or(slow.as_ref())
                .or(timings.as_ref())
                .or(self.asterisk_writes.problem())
                .or(ignored.as_ref())
                .or(not_saved.as_ref())
                .or(of_data.as_ref())
                .or(incomplete.as_ref())
                .or_else(|| self.vip.as_ref()?.warning()),
            health: &self.health.assessment.status,
            switchover: switchover.as_ref(),
            is_cold: self.config.file.asterisk.standby == StandbyMode::Cold,
            ledger: self.history.ledger(),
        };
        let config = self.config.clone();
        self.channels.report.send_if_modified(|before| {
            let report = build_report(&config, &inputs, Some(before));
            let is_new = **before != report;
            if is_new {
                *before = Arc::new(report);
            }
            is_new
        });
    }
}

fn refused_path_problem() -> Option<Problem> {
    pbx_support::fs::recent_refusal().map(|message| Problem {
        reason: PATH_REFUSED.into(),
        message,
    })
}

/// The report of a node of which nothing is known yet.
pub fn initial_report(config: &ValidatedConfig, history: &History) -> Report {
    let inputs = ReportInputs {
        view: crate::daemon::view_before_start(),
        replication: &[],
        data_problems: &[],
        data: None,
        is_catching_up: false,
        phase: Phase::Stopped,
        is_ready: false,
        sip_readiness: SipReadiness::default(),
        refuses_calls: false,
        can_win_election: false,
        is_terminating: false,
        is_paused: config.file.paused,
        is_fenced: false,
        asterisk: &AsteriskStatus::default(),
        config_hash: None,
        problem: None,
        health: &HealthStatus::default(),
        switchover: None,
        is_cold: false,
        ledger: history.ledger(),
    };
    build_report(config, &inputs, None)
}
