//! The controller's side of health: gives the sensors their context, and assesses their readings.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use pbx_asterisk::AsteriskProcess;
use pbx_crds::health::HealthSpec;
use pbx_health::{
    Assessment, Decision, HealthMonitor, HealthPolicy, PolicyInput, Reading, Scoreboard,
    SensorContext,
};
use pbx_support::metrics::Reason;
use pbx_support::watch::Latest as _;
use tokio::sync::mpsc;

use super::HealthEvent;
use crate::config::ValidatedConfig;
use crate::controller::asterisk::lifecycle::AsteriskLifecycle;
use crate::controller::configuration::Change;
use crate::controller::context::Context;
use crate::controller::{TaskEvent, data, now};
use crate::metrics::Metrics;

/// How long a node at level Failure waits for its standbys to be up to date. They get the rest after the move.
const SYNC_TIMEOUT: Duration = Duration::from_millis(500);

/// The sensors and their readings.
pub(crate) struct HealthState {
    sensors: HealthMonitor,
    scoreboard: Scoreboard,
    policy: HealthPolicy,
    assessment: Assessment,
    boot_count: u64,
    /// The core was asked for a move for health, and has not answered yet.
    is_switchover_requested: bool,
    /// The last writes are being saved for such a move.
    is_preparing_move: bool,
}

impl HealthState {
    /// Starts the sensors.
    pub(crate) fn start(
        spec: &HealthSpec,
        config: &ValidatedConfig,
        metrics: &Metrics,
        task_events: &mpsc::Sender<TaskEvent>,
    ) -> Self {
        let vips: Arc<[IpAddr]> = config
            .vip_plan
            .as_ref()
            .map_or_default(|plan| plan.addresses.iter().map(|address| address.ip).collect());
        let context = SensorContext {
            vips,
            file_system: (!config.file.vote_only)
                .then(|| config.file.asterisk.file_system().into()),
            record_dir: Some(config.file.record_dir.as_path().into()),
            ..SensorContext::default()
        };
        let (sensors, scoreboard) = HealthMonitor::start(
            spec,
            context,
            &metrics.health,
            task_events,
            |name, reading| TaskEvent::Health(HealthEvent::Sensor(name, reading)),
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

    pub(crate) fn assessment(&self) -> &Assessment {
        &self.assessment
    }

    pub(crate) fn sensor_context(&self) -> SensorContext {
        self.sensors.context()
    }

    /// A starved machine delays Asterisk's answers as it delays the heartbeats. Its successor would have to start the calls again, and may be as slow.
    pub(super) fn update_machine_speed(&self, context: &Context) {
        let mut stalls = context.view().stalls.into_iter().flatten();
        let is_slow = stalls.any(|it| it.stall.kind == pbx_core::StallKind::LateBeats);
        if is_slow != self.sensor_context().is_machine_slow {
            self.sensors
                .update_context(|context| context.is_machine_slow = is_slow);
        }
    }

    /// Gives the sensors the databases of the files that Asterisk has loaded last, and the state of this node's own.
    pub(super) fn update_sensor_databases(&self, context: &Context, configs: &Change) {
        let is_read_only = context.replication().do_services_follow;
        if is_read_only != self.sensor_context().is_database_read_only {
            self.sensors
                .update_context(|context| context.is_database_read_only = is_read_only);
        }
        let loaded = configs
            .effective(context.is_active())
            .map(|it| &it.snapshot.databases);
        if let Some(loaded) = loaded.filter(|it| !Arc::ptr_eq(it, &self.sensor_context().databases))
        {
            self.sensors
                .update_context(|context| context.databases = loaded.clone());
        }
    }

    pub(super) fn decide(&mut self, situation: &PolicyInput<'_>) -> Option<Decision> {
        self.policy.decide(now(), situation)
    }

    pub(crate) fn on_refused(&mut self, reason: &'static str) -> Option<Decision> {
        self.policy.on_refused(reason)
    }

    pub(super) fn on_move_requested(&mut self) {
        self.is_switchover_requested = true;
    }

    pub(super) fn is_switchover_requested(&self) -> bool {
        self.is_switchover_requested
    }

    /// The core has answered. Returns whether it had been asked for a move for health.
    pub(crate) fn take_move_request(&mut self) -> bool {
        std::mem::take(&mut self.is_switchover_requested)
    }

    /// The last writes are saved. Returns whether a move still waited for that.
    pub(super) fn take_prepared_move(&mut self) -> bool {
        std::mem::take(&mut self.is_preparing_move)
    }

    /// Replaces the sensors after their settings changed.
    pub(crate) fn restart_sensors(
        &mut self,
        context: &Context,
        asterisk: &AsteriskLifecycle,
        spec: &HealthSpec,
    ) {
        let health = HealthState::start(
            spec,
            &context.config,
            &context.metrics,
            &context.task_events,
        );
        *self = HealthState {
            boot_count: self.boot_count,
            ..health
        };
        self.update_sensor_role(context);
        if asterisk.booted().is_some() {
            self.publish_asterisk_process(context, &asterisk.config);
        }
    }

    pub(super) fn on_sensor(&mut self, name: &str, reading: Reading) {
        tracing::debug!(sensor = name, verdict = ?reading.verdict, text = reading.text, "sensor");
        self.scoreboard.on_reading(now(), name, reading);
    }

    /// Asterisk is fully booted: the sensors start probing it.
    pub(crate) fn publish_asterisk_process(&mut self, context: &Context, configs: &Change) {
        let Some(built_config) = configs.current().cloned() else {
            return;
        };
        self.boot_count += 1;
        let process = AsteriskProcess {
            number: self.boot_count,
            built_config: Arc::new(built_config),
            queue_members_lost: Arc::default(),
            keys_written: pbx_asterisk::upkeep::WrittenKeys::default(),
        };
        context
            .channels
            .asterisk
            .send_replace(Some(process.clone()));
        self.scoreboard.on_asterisk_restart(now());
        self.sensors
            .update_context(|context| context.asterisk = Some(process));
    }

    /// Asterisk is stopping or draining: the sensors stop probing it.
    pub(crate) fn clear_asterisk_process(&mut self, context: &Context) {
        context.channels.asterisk.send_replace(None);
        self.sensors
            .update_context(|context| context.asterisk = None);
    }

    /// Asterisk is suspended: the sensors stop probing it. Replication and calls keep their connections.
    pub(crate) fn pause_sensors(&mut self) {
        self.sensors
            .update_context(|context| context.asterisk = None);
    }

    /// What the sensors found while Asterisk stood still says nothing of it.
    pub(crate) fn resume_sensors(&mut self, context: &Context) {
        let process = context.channels.asterisk.latest();
        self.scoreboard.on_asterisk_restart(now());
        self.sensors
            .update_context(|context| context.asterisk = process);
    }

    pub(crate) fn update_sensor_role(&mut self, context: &Context) {
        let is_active = context.is_active();
        self.sensors
            .update_context(|context| context.is_active = is_active);
    }

    /// This Asterisk still answers, so it may have acknowledged writes that a kill would lose.
    pub(super) fn prepare_move(&mut self, context: &Context, asterisk: &AsteriskLifecycle) {
        if std::mem::replace(&mut self.is_preparing_move, true) {
            return;
        }
        let (sync, flushed) = (
            data::sync(context, asterisk, None),
            data::flush_asterisk(context, asterisk),
        );
        let epoch = context.active_epoch;
        context.spawn(async move {
            let _ = tokio::time::timeout(SYNC_TIMEOUT, sync).await;
            flushed.await;
            TaskEvent::Health(HealthEvent::ReadyToMove(epoch))
        });
    }

    /// When a level falls, or a refused move is asked for again.
    pub(crate) fn next_deadline(&self) -> Option<pbx_core::BootTime> {
        let health = &self;
        let deadlines = [
            health.scoreboard.next_deadline(),
            health.policy.next_deadline(),
        ];
        let now = now();
        deadlines.into_iter().flatten().filter(|at| *at > now).min()
    }

    fn update_metrics(&self, context: &Context) {
        let Assessment { score, status, .. } = &self.assessment;
        context.metrics.health.score.set(i64::from(*score));
        context.metrics.health.level.set(status.level as i64);
    }

    pub(crate) fn on_restarted_in_place(&mut self, context: &Context, reason: &'static str) {
        self.is_switchover_requested = false;
        context
            .metrics
            .suppressed
            .get_or_create(&Reason { reason })
            .inc();
    }

    /// Returns whether the level has changed.
    pub(super) fn reassess(&mut self, context: &Context) -> bool {
        let before = self.assessment.status.level;
        self.assessment = self.scoreboard.assess(now());
        let level = self.assessment.status.level;
        self.update_metrics(context);
        before != level
    }
}
