//! Settings that may change at run time. They apply at once and never restart a process.

use k8s_openapi::jiff::Timestamp;
use pbx_crds::switchover::LiveSettings;

use super::Services;
use crate::controller::hooks::Hooks;
use crate::kubernetes::resource::Wanted;

impl Services {
    /// Applies the settings, ports and request read from the resource.
    pub(super) fn on_wanted(&mut self, wanted: Wanted) {
        if wanted.live != self.live {
            self.apply_settings(wanted.live);
        }
        self.on_ports(Some(wanted.ports));
        if let Some(value) = self.wishes.on_annotation(wanted.request) {
            self.on_wish(&value);
        }
    }

    /// Pauses or resumes this node only. For hosts, which have no resource with `spec.paused`.
    pub(super) fn set_paused(&mut self, is_paused: bool) {
        let live = LiveSettings {
            paused: is_paused,
            ..self.live.clone()
        };
        self.apply_settings(live);
    }

    /// Applies the schedule of the present settings.
    pub(super) fn apply_schedule(&mut self) {
        let schedule = self.live.drills.schedule.as_deref();
        self.drills.apply(schedule, Timestamp::now());
    }

    fn apply_settings(&mut self, live: LiveSettings) {
        tracing::info!(paused = live.paused, mode = ?live.mode, "settings changed");
        let before = std::mem::replace(&mut self.live, live);
        if before.health != self.live.health {
            self.restart_sensors();
        }
        if before.hooks != self.live.hooks {
            self.hooks = Hooks::start(self.live.hooks.clone(), self.metrics.clone());
        }
        if before.drills.schedule != self.live.drills.schedule {
            self.apply_schedule();
        }
    }
}
