//! Asterisk's files. [`pbx_asterisk::change`] decides each step of a change, and [`steps`] carries it out. [`snapshots`] builds the files, on behalf of
//! [`user_files`]. [`load_checks`] and [`served_certificates`] tell what Asterisk made of them.
//!
//! [`managed_version`] follows `asterisk.managedDir`, and [`asterisk_writes`] what Asterisk writes itself. [`last_good`] and [`last_good_writer`] keep a fallback.

pub(super) mod asterisk_writes;
pub(super) mod last_good;
pub(super) mod last_good_writer;
pub(super) mod load_checks;
pub(super) mod managed_version;
mod served_certificates;
mod snapshots;
mod steps;
pub(super) mod user_files;

use pbx_asterisk::reloads::ReloadOutcome;
use pbx_asterisk::{BootedAsterisk, BuiltConfig};
use pbx_core::BootTime;
use pbx_crds::report::Problem;

use super::{Controller, earliest, now};

/// The state machine of a change, with real files.
pub(crate) type Change = pbx_asterisk::change::Change<BuiltConfig>;

/// The result of a task of this part.
pub enum ConfigurationEvent {
    /// The user's files have changed, and have settled.
    FilesChanged,
    /// The owner of the snapshots has done its job.
    Built(Box<snapshots::Answer>),
    /// A check of the files that Asterisk has loaded is done.
    LoadChecked(Box<load_checks::LoadEvent>),
    /// The fault, if any, of the files that this standby's Asterisk started with.
    TrialChecked(BootedAsterisk, Option<String>),
    /// Whether the moment is right for a new certificate.
    RenewalSurveyed(bool),
    /// Files of the configuration in use were written to, or are as they were built.
    Overwritten(Option<Problem>),
    /// Why a changed voicemail PIN is not applied, if one is not.
    PinProblem(Option<Problem>),
    /// The result of saving the configuration with this hash.
    LastGoodSaved(String, last_good_writer::SaveOutcome),
    /// The result of a reload.
    Reloaded(ReloadOutcome),
}

impl Controller {
    pub(super) fn on_configuration_event(&mut self, event: ConfigurationEvent) {
        match event {
            ConfigurationEvent::LoadChecked(event) => self.on_load_event(*event),
            ConfigurationEvent::TrialChecked(booted, fault) => {
                self.on_trial_checked(&booted, fault);
            }
            ConfigurationEvent::FilesChanged => self.asterisk.config.on_files_changed(now()),
            ConfigurationEvent::Built(answer) => self.on_built(*answer),
            ConfigurationEvent::RenewalSurveyed(true) => self.asterisk.config.on_surveyed(now()),
            ConfigurationEvent::RenewalSurveyed(false) => {}
            ConfigurationEvent::Overwritten(problem) => {
                self.asterisk.writes.set_overwritten(problem);
            }
            ConfigurationEvent::PinProblem(problem) => {
                self.asterisk.writes.set_pin_problem(problem);
            }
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
        earliest([
            self.asterisk.config.next_deadline(now()),
            self.last_good_writer.next_deadline(),
        ])
    }
}
