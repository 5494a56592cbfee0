//! Connects the two tasks that follow what Asterisk writes itself: voicemail PINs ([`voicemail_pins`]), and files of its configuration
//! ([`config_watch::watch_snapshot`]).

use std::sync::Arc;

use pbx_asterisk::config::Snapshot;
use pbx_asterisk::config_watch;
use pbx_asterisk::voicemail_pins::{self, PinInputs};
use pbx_crds::report::Problem;
use tokio::sync::watch;
use tokio::task::spawn_local;

use super::{Controller, TaskEvent};

/// The inputs of both tasks, and their problems.
#[derive(Default)]
pub(super) struct AsteriskWrites {
    snapshot: watch::Sender<Option<Arc<Snapshot>>>,
    pin_inputs: watch::Sender<Option<PinInputs>>,
    pub(super) overwritten: Option<Problem>,
    pub(super) pin_problem: Option<Problem>,
}

impl AsteriskWrites {
    pub(super) fn problem(&self) -> Option<&Problem> {
        self.pin_problem.as_ref().or(self.overwritten.as_ref())
    }
}

impl Controller {
    pub(super) fn watch_asterisk_writes(&self) {
        spawn_local(config_watch::watch_snapshot(
            self.config.node.clone(),
            self.asterisk_writes.snapshot.subscribe(),
            self.task_events.clone(),
            TaskEvent::ConfigOverwritten,
        ));
        spawn_local(voicemail_pins::run(
            self.config.file.asterisk.voicemail_folder(),
            self.asterisk_writes.pin_inputs.subscribe(),
            self.channels.asterisk.subscribe(),
            self.task_events.clone(),
            TaskEvent::PinProblem,
        ));
    }

    /// Gives the tasks the current configuration and role.
    pub(super) fn tick_asterisk_writes(&self) {
        let Some(built_config) = self.asterisk_config.current() else {
            return;
        };
        let (snapshot, writes) = (&built_config.snapshot, &self.asterisk_writes);
        let known = writes.snapshot.borrow().clone();
        let is_new = known.is_none_or(|known| known.hash != snapshot.hash);
        if is_new {
            writes
                .snapshot
                .send_replace(Some(Arc::new(snapshot.clone())));
        }
        let may_write = self.active_epoch.is_some() && self.asterisk_config.settled().is_some();
        let could_write = writes
            .pin_inputs
            .borrow()
            .as_ref()
            .map(|inputs| inputs.may_write);
        if is_new || could_write == Some(!may_write) {
            let configured = snapshot.configured_pins.clone();
            let inputs = configured.map(|configured| PinInputs {
                configured,
                may_write,
            });
            writes.pin_inputs.send_replace(inputs);
        }
    }
}
