//! Settings that may change at run time. They apply at once and never restart a process.

use k8s_openapi::jiff::Timestamp;
use pbx_crds::switchover::LiveSettings;

use super::Controller;
use super::quorum_diagnosis::peer_seats;
use crate::controller::hooks::Hooks;
use crate::kubernetes::resource::DesiredState;

impl Controller {
    /// Applies the settings, ports and request read from the resource.
    pub(super) fn on_desired_state(&mut self, desired: DesiredState) {
        if desired.live_settings != self.live_settings {
            self.apply_settings(desired.live_settings);
        }
        self.on_ports(Some(desired.ports));
        if let Some(value) = self.manual_requests.on_annotation(desired.request) {
            self.on_manual_request(&value);
        }
    }

    /// Pauses or resumes this node only. For hosts, which have no resource with `spec.paused`.
    pub(super) fn set_paused(&mut self, is_paused: bool) {
        self.may_adopt_pause = false;
        let live = LiveSettings {
            paused: is_paused,
            ..self.live_settings.clone()
        };
        self.apply_settings(live);
    }

    /// A server that starts while all others are paused is paused too: a reboot is part of the maintenance.
    pub(super) fn adopt_pause(&mut self) {
        let states = *self.channels.peer_states.borrow();
        let peers = peer_seats(&self.config, &self.channels.view.borrow());
        let paused: Option<Vec<bool>> = peers.map(|seat| Some(states[seat]?.is_paused)).collect();
        if let Some(paused) = paused
            && std::mem::take(&mut self.may_adopt_pause)
            && !paused.contains(&false)
        {
            self.set_paused(true);
        }
    }

    /// Applies the schedule of the present settings.
    pub(super) fn apply_schedule(&mut self) {
        let schedule = self.live_settings.drills.schedule.as_deref();
        self.drills.apply(schedule, Timestamp::now());
    }

    fn apply_settings(&mut self, live: LiveSettings) {
        tracing::info!(paused = live.paused, mode = ?live.mode, "settings changed");
        let before = std::mem::replace(&mut self.live_settings, live);
        if before.health != self.live_settings.health {
            self.restart_sensors();
        }
        if before.hooks != self.live_settings.hooks {
            self.hooks = Hooks::start(self.live_settings.hooks.clone(), self.metrics.clone());
        }
        if before.drills.schedule != self.live_settings.drills.schedule {
            self.apply_schedule();
        }
    }
}
