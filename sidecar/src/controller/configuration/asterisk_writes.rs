//! Connects the two tasks that follow what Asterisk writes itself: voicemail PINs ([`voicemail_pins`]), and files of its configuration
//! ([`config_watch::watch_snapshot`]). [`LocalFiles`] takes the same inputs.

use std::cell::OnceCell;
use std::sync::Arc;

use pbx_asterisk::config_watch;
use pbx_asterisk::local_files::LocalFiles;
use pbx_asterisk::voicemail_pins::{self, PinInputs};
use pbx_asterisk_config::Snapshot;
use pbx_crds::report::Problem;
use pbx_support::watch::{Latest as _, Publish as _};
use tokio::sync::{mpsc, oneshot, watch};
use tokio::task::spawn_local;

use super::Change;
use super::ConfigurationEvent;
use crate::controller::TaskEvent;
use crate::controller::asterisk::AsteriskEvent;
use crate::controller::context::Context;

/// The inputs of both tasks, and their problems.
#[derive(Default)]
pub(crate) struct AsteriskWrites {
    snapshot: watch::Sender<Option<Arc<Snapshot>>>,
    /// `asterisk.managedDir`, while this node is active.
    managed_dir: watch::Sender<Option<std::path::PathBuf>>,
    flushes: OnceCell<mpsc::UnboundedSender<oneshot::Sender<()>>>,
    pin_inputs: watch::Sender<Option<PinInputs>>,
    overwritten: Option<Problem>,
    pin_problem: Option<Problem>,
}

impl AsteriskWrites {
    pub(crate) fn problem(&self) -> Option<&Problem> {
        self.pin_problem.as_ref().or(self.overwritten.as_ref())
    }

    pub(super) fn set_overwritten(&mut self, problem: Option<Problem>) {
        self.overwritten = problem;
    }

    pub(super) fn set_pin_problem(&mut self, problem: Option<Problem>) {
        self.pin_problem = problem;
    }

    /// Resolves once what Asterisk has saved so far is in the managed folder.
    pub(crate) fn flush(&self) -> impl Future<Output = ()> + use<> {
        let is_kept = self.managed_dir.latest().is_some();
        let flushes = self.flushes.get().filter(|_| is_kept).cloned();
        async move {
            let (done, answer) = oneshot::channel();
            if flushes.is_some_and(|it| it.send(done).is_ok()) {
                let _ = answer.await;
            }
        }
    }

    pub(crate) fn watch(&self, context: &Context) {
        let (requests, flushes) = mpsc::unbounded_channel();
        let _ = self.flushes.set(requests);
        spawn_local(config_watch::watch_snapshot(
            context.config.node.clone(),
            self.snapshot.subscribe(),
            self.managed_dir.subscribe(),
            flushes,
            context.task_events.clone(),
            |problem| TaskEvent::Configuration(ConfigurationEvent::Overwritten(problem)),
        ));
        let guard_socket = context.config.file.asterisk.guard_socket.clone();
        let copied_folders = &context.config.file.asterisk.copied_folders;
        let is_in_pod = context.config.resource_namespace().is_some();
        spawn_local(
            LocalFiles::new(guard_socket, copied_folders, is_in_pod).run(
                self.snapshot.subscribe(),
                context.channels.asterisk.subscribe(),
                context.task_events.clone(),
                |found| TaskEvent::Asterisk(AsteriskEvent::LocalFiles(found)),
            ),
        );
        spawn_local(voicemail_pins::run(
            context.config.file.asterisk.voicemail_folder(),
            self.pin_inputs.subscribe(),
            context.channels.asterisk.subscribe(),
            context.task_events.clone(),
            |problem| TaskEvent::Configuration(ConfigurationEvent::PinProblem(problem)),
        ));
    }

    /// Gives the tasks the current configuration and role.
    pub(crate) fn tick(&self, context: &Context, configs: &Change) {
        let Some(built_config) = configs.current() else {
            return;
        };
        let (snapshot, writes) = (&built_config.snapshot, &self);
        let known = writes.snapshot.latest();
        let is_new = known.is_none_or(|known| known.hash != snapshot.hash);
        if is_new {
            writes
                .snapshot
                .send_replace(Some(Arc::new(snapshot.clone())));
        }
        let managed_dir = context.config.file.asterisk.managed_dir.as_ref();
        writes
            .managed_dir
            .publish(managed_dir.filter(|_| context.is_active()).cloned());
        let may_write = context.is_active() && configs.settled().is_some();
        let could_write = writes
            .pin_inputs
            .latest()
            .as_ref()
            .map(|inputs| inputs.may_write);
        if is_new || could_write == Some(!may_write) {
            let configured = snapshot.configured_pins.clone();
            let inputs = configured.map(|configured| PinInputs {
                configured,
                may_write,
                managed_dir: context.config.file.asterisk.managed_dir.clone(),
            });
            writes.pin_inputs.send_replace(inputs);
        }
    }
}
