//! Settings that may change at run time. They apply at once and never restart a process.

use k8s_openapi::jiff::Timestamp;
use pbx_crds::switchover::LiveSettings;
use pbx_support::watch::Latest as _;

use super::asterisk::lifecycle::AsteriskLifecycle;
use super::context::Context;
use super::health::monitor::HealthState;
use super::now;
use super::requests::manual_requests::ManualRequests;
use super::status::hooks::Hooks;
use super::status::quorum_diagnosis::peer_seats;
use crate::metrics::Metrics;
use crate::switchover::drills::Drills;

pub(crate) struct Settings {
    live: LiveSettings,
    /// A server takes a pause over from its peers once, after its start.
    may_adopt_pause: bool,
    hooks: Hooks,
    pub(super) manual_requests: ManualRequests,
    pub(super) drills: Drills,
    /// The nodes in the resource's `status.avoided`.
    pub(super) avoided: Vec<String>,
}

impl Settings {
    pub(super) fn start(live: LiveSettings, may_adopt_pause: bool, metrics: &Metrics) -> Self {
        Self {
            hooks: Hooks::start(live.hooks.clone(), metrics.clone()),
            live,
            may_adopt_pause,
            manual_requests: ManualRequests::default(),
            drills: Drills::default(),
            avoided: Vec::new(),
        }
    }

    pub(super) fn live(&self) -> &LiveSettings {
        &self.live
    }

    pub(super) fn hooks(&self) -> &Hooks {
        &self.hooks
    }

    /// Pauses or resumes this node only. For hosts, which have no resource with `spec.paused`.
    pub(super) fn set_paused(&mut self, is_paused: bool) {
        self.may_adopt_pause = false;
        self.live.paused = is_paused;
        tracing::info!(paused = is_paused, mode = ?self.live.mode, "settings changed");
    }

    /// A server that starts while all others are paused is paused too: a reboot is part of the maintenance.
    pub(super) fn adopt_pause(&mut self, context: &Context) {
        let peers = peer_seats(&context.config, &context.view());
        let paused: Option<Vec<bool>> = peers
            .map(|seat| Some(context.peer(seat)?.is_paused))
            .collect();
        if let Some(paused) = paused
            && std::mem::take(&mut self.may_adopt_pause)
            && !paused.contains(&false)
        {
            self.set_paused(true);
        }
    }

    /// Applies the schedule of the present settings.
    pub(super) fn apply_schedule(&mut self, context: &Context) {
        let schedule = self.live.drills.schedule.as_deref();
        self.drills
            .apply(schedule, &context.config.time_zone, Timestamp::now());
    }

    /// Applies the settings that servers share. A pause is none of them.
    pub(super) fn take_shared(
        &mut self,
        context: &Context,
        asterisk: &AsteriskLifecycle,
        health: &mut HealthState,
    ) {
        let live = LiveSettings {
            paused: self.live.paused,
            ..context.channels.live_settings.latest()
        };
        self.apply(context, asterisk, health, live);
    }

    pub(super) fn apply(
        &mut self,
        context: &Context,
        asterisk: &AsteriskLifecycle,
        health: &mut HealthState,
        live: LiveSettings,
    ) {
        tracing::info!(paused = live.paused, mode = ?live.mode, "settings changed");
        let before = std::mem::replace(&mut self.live, live);
        if before.health != self.live.health {
            health.restart_sensors(context, asterisk, &self.live.health);
        }
        if before.hooks != self.live.hooks {
            self.hooks = Hooks::start(self.live.hooks.clone(), context.metrics.clone());
        }
        if before.drills.schedule != self.live.drills.schedule {
            self.apply_schedule(context);
        }
    }

    /// Whether automatic failover is disabled.
    pub(super) fn is_held_back(&self) -> bool {
        self.manual_requests.is_held_back(now(), &self.live)
    }
}
