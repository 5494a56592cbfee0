//! The controller's side of health: gives the sensors their context, and acts on the health level.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use pbx_asterisk::AsteriskProcess;
use pbx_asterisk::faults::Fault;
use pbx_asterisk::flush::Commit;
use pbx_asterisk::rollout::RunEnd;
use pbx_asterisk::supervisor::Phase;
use pbx_core::{Cause, Command, Epoch, Input};
use pbx_crds::health::HealthSpec;
use pbx_crds::switchover::HookEvent;
use pbx_health::{
    Assessment, Decision, HealthMonitor, HealthPolicy, PolicyInput, Reading, Scoreboard,
    SensorContext,
};
use pbx_support::metrics::{Reason, count_reason};
use tokio::sync::mpsc;
use tokio::task::spawn_local;

use super::{Controller, TaskEvent, now};
use crate::config::ValidatedConfig;
use crate::daemon::ToCore;
use crate::metrics::Metrics;

/// How long a node at level Failure waits for its standbys to be up to date. They get the rest after the move.
const SYNC_TIMEOUT: Duration = Duration::from_millis(500);

/// The sensors and their readings.
pub(super) struct HealthState {
    sensors: HealthMonitor,
    scoreboard: Scoreboard,
    policy: HealthPolicy,
    pub(super) assessment: Assessment,
    boot_count: u64,
    /// The core was asked for a move for health, and has not answered yet.
    is_switchover_requested: bool,
    /// The last writes are being saved for such a move.
    is_preparing_move: bool,
}

impl HealthState {
    /// Starts the sensors.
    pub(super) fn start(
        spec: &HealthSpec,
        config: &ValidatedConfig,
        metrics: &Metrics,
        task_events: &mpsc::Sender<TaskEvent>,
    ) -> Self {
        let vips: Arc<[IpAddr]> = config
            .vip_plan
            .as_ref()
            .map(|plan| plan.addresses.iter().map(|address| address.ip).collect())
            .unwrap_or_default();
        let context = SensorContext {
            vips,
            file_system: (!config.file.vote_only)
                .then(|| config.file.asterisk.file_system().into()),
            ..SensorContext::default()
        };
        let (sensors, scoreboard) = HealthMonitor::start(
            spec,
            context,
            &metrics.health,
            task_events,
            TaskEvent::Sensor,
        );
        Self {
            sensors,
            scoreboard,
            policy: HealthPolicy::default(),
            assessment: Assessment::default(),
            boot_count: 0,
            is_switchover_requested: false,
            is_preparing_move: false,
        }
    }
}

impl Controller {
    /// Replaces the sensors after their settings changed.
    pub(super) fn restart_sensors(&mut self) {
        let health = HealthState::start(
            &self.live_settings.health,
            &self.config,
            &self.metrics,
            &self.task_events,
        );
        self.health = HealthState {
            boot_count: self.health.boot_count,
            ..health
        };
        self.update_sensor_role();
        if self.asterisk.booted().is_some() {
            self.publish_asterisk_process();
        }
    }

    pub(super) fn on_sensor(&mut self, name: &str, reading: Reading) {
        tracing::debug!(sensor = name, verdict = ?reading.verdict, text = reading.text, "sensor");
        self.health.scoreboard.on_reading(now(), name, reading);
    }

    /// Asterisk is fully booted: the sensors start probing it.
    pub(super) fn publish_asterisk_process(&mut self) {
        let Some(built_config) = self.asterisk_config.current().cloned() else {
            return;
        };
        self.health.boot_count += 1;
        let process = AsteriskProcess {
            number: self.health.boot_count,
            built_config: Arc::new(built_config),
        };
        self.channels.asterisk.send_replace(Some(process.clone()));
        self.health.scoreboard.on_asterisk_restart(now());
        self.health
            .sensors
            .update_context(|context| context.asterisk = Some(process));
    }

    /// Asterisk is stopping or draining: the sensors stop probing it.
    pub(super) fn clear_asterisk_process(&mut self) {
        self.channels.asterisk.send_replace(None);
        self.health
            .sensors
            .update_context(|context| context.asterisk = None);
    }

    pub(super) fn update_sensor_role(&mut self) {
        let is_active = self.active_epoch.is_some();
        self.health
            .sensors
            .update_context(|context| context.is_active = is_active);
    }

    pub(super) fn update_sensor_reloading(&mut self, is_reloading: bool) {
        self.health
            .sensors
            .update_context(|context| context.is_reloading = is_reloading);
    }

    /// Reassesses health and acts on the level.
    pub(super) fn tick_health(&mut self) {
        let before = self.health.assessment.status.level;
        self.health.assessment = self.health.scoreboard.assess(now());
        let level = self.health.assessment.status.level;
        self.update_health_metrics();
        if before != level {
            self.notify_health_change();
        }
        let is_following = self.fault_follows_role();
        let situation = PolicyInput {
            is_active: self.active_epoch.is_some(),
            is_booted: self.supervisor.phase() == Phase::Booted
                && !self.shutdown.is_started()
                && !self.switchover.is_handing_over(),
            is_paused: self.live_settings.paused,
            has_successor: !self.is_held_back()
                && !is_following
                && self.has_healthier_peer(self.rank()),
            readiness: self.serving.sip_readiness(),
            was_fully_loaded: self.has_passed_readiness(),
            is_boot_overdue: self.serving.is_overdue(),
            assessment: &self.health.assessment,
        };
        let can_prepare = situation.is_booted && situation.has_successor;
        match self.health.policy.decide(now(), &situation) {
            Some(Decision::HandOver(Cause::HealthFailed)) if can_prepare => {
                self.prepare_health_move();
            }
            Some(decision) => self.apply_health_decision(decision),
            None => {}
        }
    }

    /// This Asterisk still answers, so it may have acknowledged writes that a kill would lose.
    fn prepare_health_move(&mut self) {
        if std::mem::replace(&mut self.health.is_preparing_move, true) {
            return;
        }
        let (sync, flushed) = (self.sync(None), self.flush_asterisk(Commit::EachWrite));
        let (epoch, task_events) = (self.active_epoch, self.task_events.clone());
        spawn_local(async move {
            let _ = tokio::time::timeout(SYNC_TIMEOUT, sync).await;
            flushed.await;
            let _ = task_events.send(TaskEvent::ReadyForHealthMove(epoch)).await;
        });
    }

    pub(super) fn on_ready_for_health_move(&mut self, epoch: Option<Epoch>) {
        let is_awaited = std::mem::take(&mut self.health.is_preparing_move);
        if is_awaited && epoch == self.active_epoch && !self.switchover.is_handing_over() {
            self.apply_health_decision(Decision::HandOver(Cause::HealthFailed));
        }
    }

    /// Handles a move that the core refused. Returns whether the move was requested for health.
    pub(super) fn on_health_refused(&mut self, reason: &'static str) -> bool {
        let is_ours = std::mem::take(&mut self.health.is_switchover_requested);
        self.serving.clear_pending_fault(is_ours);
        if is_ours && self.fault_follows_role() {
            // The fault persists: record it again, so that the role stays here.
            self.record_fault(Fault::Sick);
        }
        if is_ours && let Some(decision) = self.health.policy.on_refused(reason) {
            self.apply_health_decision(decision);
        }
        is_ours
    }

    /// A move that is not made is counted, in the ledger and by its reason.
    pub(super) fn count_suppressed(&mut self, reason: &'static str) {
        count_reason(&self.metrics.suppressed, reason);
        self.history.on_suppressed();
        self.update_ledger_metrics();
    }

    /// When a level falls, or a refused move is asked for again.
    pub(super) fn health_deadline(&self) -> Option<pbx_core::BootTime> {
        let health = &self.health;
        let deadlines = [
            health.scoreboard.next_deadline(),
            health.policy.next_deadline(),
        ];
        let now = now();
        deadlines.into_iter().flatten().filter(|at| *at > now).min()
    }

    fn apply_health_decision(&mut self, decision: Decision) {
        match decision {
            Decision::HandOver(cause) => {
                tracing::error!(
                    ?cause,
                    score = self.health.assessment.score,
                    sensors = ?self.health.assessment.status.sensors,
                    "this node is unhealthy: handing over if another node is healthier"
                );
                self.health.is_switchover_requested = true;
                // The core compares the ranks.
                self.send_condition();
                self.serving.set_pending_fault(cause);
                self.send_input(&Input::Command(Command::Switchover { to: None, cause }));
            }
            Decision::RestartStandby => {
                tracing::error!(
                    "the standby's Asterisk is unresponsive or has lost a transport or module: restarting it"
                );
                self.asterisk_config.end_trial(RunEnd::Failed);
                self.send(ToCore::StopStandby);
            }
            Decision::Suppress(reason) => {
                tracing::warn!(reason, "health failover suppressed");
                self.count_suppressed(reason);
            }
        }
    }

    fn notify_health_change(&mut self) {
        let status = &self.health.assessment.status;
        tracing::warn!(health = status.level.as_str(), sensors = ?status.sensors, "health changed");
        let why = status.sensors.join(", ");
        self.notify_hooks(HookEvent::HealthChange, Some(why), None);
    }

    fn update_health_metrics(&self) {
        let Assessment { score, status, .. } = &self.health.assessment;
        self.metrics.health.score.set(i64::from(*score));
        self.metrics.health.level.set(status.level as i64);
    }

    pub(super) fn on_restarted_in_place(&mut self, reason: &'static str) {
        self.health.is_switchover_requested = false;
        self.metrics
            .suppressed
            .get_or_create(&Reason { reason })
            .inc();
    }

    pub(super) fn is_moving_for_health(&self) -> bool {
        self.health.is_switchover_requested || self.write_fault_move().is_some()
    }

    pub(super) fn clear_health_switchover(&mut self) {
        self.health.is_switchover_requested = false;
    }
}
