//! Asterisk's files. [`state`] decides each step of a change, [`reload`] carries it out, and [`load_checks`] tells what Asterisk made of it.
//!
//! [`managed_version`] follows `asterisk.managedDir`, and [`asterisk_writes`] what Asterisk writes itself. [`last_good`] and [`last_good_writer`] keep a fallback.

pub(super) mod asterisk_writes;
pub(super) mod last_good;
pub(super) mod last_good_writer;
pub(super) mod load_checks;
pub(super) mod managed_version;
pub(super) mod reload;
pub(super) mod state;

use pbx_asterisk::config_change::ReloadOutcome;
use pbx_asterisk::{BootedAsterisk, config_watch};
use pbx_core::BootTime;
use pbx_crds::managed_dir::VersionName;
use pbx_crds::report::Problem;

use self::last_good::FallbackConfig;
use super::{Controller, earliest, now};

/// The result of a task of this part.
pub enum ConfigurationEvent {
    /// A check of the files that Asterisk has loaded is done.
    LoadChecked(Box<load_checks::LoadEvent>),
    /// The fault, if any, of the files that this standby's Asterisk started with.
    TrialChecked(BootedAsterisk, Option<String>),
    /// The result of building the user's changed files, with their version if they are managed.
    Built(config_watch::BuildResult, Option<VersionName>),
    /// Files of the configuration in use were written to, or are as they were built.
    Overwritten(Option<Problem>),
    /// Why a changed voicemail PIN is not applied, if one is not.
    PinProblem(Option<Problem>),
    /// The last good configuration, if one was found.
    LastGood(Option<Box<FallbackConfig>>),
    /// The result of saving the configuration with this hash.
    LastGoodSaved(String, last_good_writer::SaveOutcome),
    /// The result of a reload.
    Reloaded(ReloadOutcome),
}

impl Controller {
    pub(super) fn on_configuration_event(&mut self, event: ConfigurationEvent) {
        let context = &self.context;
        match event {
            ConfigurationEvent::LoadChecked(event) => self.on_load_event(*event),
            ConfigurationEvent::TrialChecked(booted, fault) => {
                self.on_trial_checked(&booted, fault);
            }
            ConfigurationEvent::Built(built, version) => {
                self.managed_version.on_built(version);
                let (digests, built) = *built;
                self.asterisk.config.on_files_read(digests);
                self.on_config_built(built);
            }
            ConfigurationEvent::Overwritten(problem) => {
                self.asterisk.writes.set_overwritten(problem);
            }
            ConfigurationEvent::PinProblem(problem) => {
                self.asterisk.writes.set_pin_problem(problem);
            }
            ConfigurationEvent::LastGood(fallback) => self.asterisk.on_last_good(
                context,
                &self.traffic.vips,
                fallback.map(|fallback| *fallback),
            ),
            ConfigurationEvent::LastGoodSaved(hash, outcome) => {
                self.last_good_writer.on_finished(now(), hash, outcome);
            }
            ConfigurationEvent::Reloaded(outcome) => {
                self.on_reloaded(&outcome);
                self.traffic.endpoints.on_ports(None);
            }
        }
    }

    pub(super) fn configuration_deadline(&self) -> Option<BootTime> {
        // Its time may pass without anything to do.
        let announcement = self.asterisk.config.next_announcement_at();
        earliest([
            self.asterisk.config.next_deadline(),
            self.last_good_writer.next_deadline(),
            announcement.filter(|at| *at > now()),
        ])
    }
}
