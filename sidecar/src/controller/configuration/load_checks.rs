//! What Asterisk made of its files at each start and reload ([`LoadReport`]): for the status, and for the trial, which refuses new errors.

use pbx_asterisk::reloads::Reloaded;
use pbx_asterisk::{BootedAsterisk, BuiltConfig, change, trial, unresolved_hosts};
use pbx_asterisk_config::{LoadReport, LogChannel, Snapshot, summarize};
use pbx_crds::Reason;
use pbx_crds::report::Problem;
use tokio::task::AbortHandle;

use super::{Change, ConfigurationEvent};
use crate::controller::TaskEvent;
use crate::controller::context::Context;

/// The reports on the current configuration, and on the one before it.
#[derive(Default)]
pub(crate) struct LoadChecks {
    /// The newest is last.
    loads: Vec<Load>,
    /// This sidecar has seen that no Asterisk ran, so the log has all of the next start.
    has_seen_stop: bool,
    /// Asterisk is booted, and its report is on the way.
    is_pending: bool,
    /// The running Asterisk was told to stop, since it has read other files than the current ones.
    is_outdated: bool,
    /// A message on the hosts that the running Asterisk could not resolve, and the task that has it try again.
    unresolved: Option<(String, AbortHandle)>,
}

/// The report on one configuration.
pub struct Load {
    hash: String,
    report: LoadReport,
    /// It is of a start. A reload skips unchanged files, and a sidecar that restarts finds only a part of the log.
    is_baseline: bool,
    /// PJSIP has read its files, and so has looked up its hosts.
    has_pjsip: bool,
    /// Those of the report, in the order of the status.
    messages: Vec<String>,
    /// Of a reload: the errors that the files before did not have.
    new_errors: Vec<String>,
}

/// The result of a task of this module.
pub enum LoadEvent {
    /// This Asterisk has started.
    Started(BootedAsterisk, Load),
    /// Asterisk has reloaded.
    Reloaded(Load),
    /// Asterisk has resolved the hosts that it could not before.
    HostsResolved,
}

impl Load {
    pub(crate) fn lacks_database(&self) -> bool {
        self.report.lacks_database
    }

    fn new(snapshot: &Snapshot, report: LoadReport, is_baseline: bool) -> Self {
        Self {
            hash: snapshot.hash.clone(),
            messages: report.messages(),
            report,
            is_baseline,
            has_pjsip: true,
            new_errors: Vec::new(),
        }
    }
}

impl LoadChecks {
    /// Whether the report on the running Asterisk's start is still missing.
    pub(crate) fn is_pending(&self) -> bool {
        self.is_pending
    }

    fn of(&self, config: &BuiltConfig) -> Option<&Load> {
        let mut loads = self.loads.iter();
        loads.find(|load| load.hash == config.snapshot.hash)
    }

    /// Keeps only `load`, and the report on `previous`, to which a failed trial or reload returns.
    pub(crate) fn insert(&mut self, load: Load, previous: Option<&BuiltConfig>) {
        for remark in &load.report.messages() {
            tracing::warn!(remark, "Asterisk does not take a part of the configuration");
        }
        let previous = previous.map(|config| &config.snapshot.hash);
        self.loads
            .retain(|known| known.hash != load.hash && Some(&known.hash) == previous);
        self.loads.push(load);
    }

    /// The report on the running Asterisk's start has come. Returns whether it counts: that of an outdated Asterisk would replace the baseline.
    pub(crate) fn on_started(&mut self, load: Load, previous: Option<&BuiltConfig>) -> bool {
        self.is_pending = false;
        if !self.is_outdated {
            self.insert(load, previous);
        }
        !self.is_outdated
    }

    /// An exit can take a second on a busy machine, and reports still arrive meanwhile.
    pub(crate) fn set_outdated(&mut self, is_outdated: bool) {
        self.is_outdated = is_outdated;
    }

    /// Has Asterisk resolve again what it could not at this start or reload.
    pub(super) fn resolve_hosts(&mut self, context: &Context, configs: &Change, load: &Load) {
        if !load.has_pjsip {
            return;
        }
        let hosts = &load.report.unresolved_hosts;
        self.forget_unresolved_hosts();
        let Some(config) = configs.current().filter(|_| !hosts.is_empty()) else {
            return;
        };
        let messages: Vec<_> = hosts
            .iter()
            .map(|host| host.message(&context.config.node))
            .collect();
        let restored = unresolved_hosts::restore(config.clone(), hosts.clone());
        let task = context.spawn(async move {
            restored.await;
            TaskEvent::Configuration(ConfigurationEvent::LoadChecked(
                LoadEvent::HostsResolved.into(),
            ))
        });
        self.unresolved = Some((summarize(&messages), task));
    }

    pub(super) fn forget_unresolved_hosts(&mut self) {
        if let Some((_, task)) = self.unresolved.take() {
            task.abort();
        }
    }

    /// No Asterisk runs, so the next lines of its log are of a start.
    pub(crate) fn expect_start(&mut self, context: &Context) {
        LogChannel::new(&context.config.file.asterisk.config_dir).mark_load();
        self.has_seen_stop = true;
        self.forget_unresolved_hosts();
        self.is_pending = false;
        self.is_outdated = false;
    }

    /// Asterisk is fully booted.
    pub(crate) fn check_start(
        &mut self,
        context: &Context,
        configs: &Change,
        booted: &BootedAsterisk,
    ) {
        let Some(config) = configs.current() else {
            return;
        };
        let (snapshot, booted) = (config.snapshot.clone(), booted.clone());
        let user_dirs = pbx_asterisk::user_dirs(&context.config.file.asterisk);
        let is_baseline = self.has_seen_stop;
        self.is_pending = true;
        context.spawn(async move {
            // After a restart of the sidecar the last load may be that of one module, which writes no line.
            let report =
                trial::load_report(&booted.ami, snapshot.clone(), user_dirs, is_baseline).await;
            let event = LoadEvent::Started(booted, Load::new(&snapshot, report, is_baseline));
            TaskEvent::Configuration(ConfigurationEvent::LoadChecked(event.into()))
        });
    }

    /// To be awaited after the reload from `before` to `config`. Yields the errors that are new.
    pub(super) fn check_reload(
        &self,
        context: &Context,
        booted: &BootedAsterisk,
        before: &BuiltConfig,
        config: &BuiltConfig,
    ) -> impl AsyncFnOnce(Reloaded) -> Vec<String> + use<> {
        let earlier = self.of(before).map(|load| load.report.clone());
        let was_log_silent = earlier.as_ref().is_some_and(|it| it.errors.is_none());
        let earlier = earlier.unwrap_or_default();
        let (old, new) = (before.snapshot.clone(), config.snapshot.clone());
        let user_dirs = pbx_asterisk::user_dirs(&context.config.file.asterisk);
        let (ami, task_events) = (booted.ami.clone(), context.task_events.clone());
        async move |modules| {
            let expects_line = modules == Reloaded::All || was_log_silent;
            let mut report = trial::load_report(&ami, new.clone(), user_dirs, expects_line).await;
            report.keep_unchanged(&earlier, &old, &new);
            let new_errors = report.new_errors(&earlier);
            // The status shows only the first few, and a GUI's own files may have many that never change.
            let mut messages = report.messages();
            messages.sort_by_key(|message| !new_errors.contains(message));
            let event = LoadEvent::Reloaded(Load {
                messages,
                new_errors: new_errors.clone(),
                has_pjsip: modules != Reloaded::Others,
                ..Load::new(&new, report, false)
            });
            let _ = task_events
                .send(TaskEvent::Configuration(ConfigurationEvent::LoadChecked(
                    event.into(),
                )))
                .await;
            new_errors
        }
    }

    /// For the state machine.
    pub(super) fn of_current(&self, configs: &Change) -> Option<change::Load> {
        self.current_load(configs).map(|load| change::Load {
            is_baseline: load.is_baseline,
            has_errors: load.report.errors.iter().flatten().next().is_some(),
        })
    }

    /// The parts of the current configuration that have no effect.
    pub(crate) fn ignored_problem(&self, context: &Context, configs: &Change) -> Option<Problem> {
        let logged = self.current_load(configs).map(|load| &load.messages[..]);
        let of_asterisk = configs
            .current()
            .and_then(|built| built.snapshot.problem_with(logged.unwrap_or_default()));
        let unresolved = self.unresolved.as_ref().map(|(message, _)| message.clone());
        let messages = of_asterisk
            .map(|problem| problem.message)
            .into_iter()
            .chain(unresolved);
        let message = messages.reduce(|first, second| format!("{first}; {second}"));
        Some(Problem {
            reason: Reason::ConfigIgnored,
            message: message.or_else(|| context.config.unknown_fields.clone())?,
        })
    }

    /// The errors that the current configuration has brought, if it came by a reload.
    pub(super) fn errors_of_reload(&self, configs: &Change) -> Vec<String> {
        self.current_load(configs)
            .map_or_default(|load| load.new_errors.clone())
    }

    fn current_load(&self, configs: &Change) -> Option<&Load> {
        self.of(configs.current()?)
    }

    /// The errors of a start with `config` that one with `before` did not have, if both are known.
    pub(super) fn new_errors(
        &self,
        before: &BuiltConfig,
        config: &BuiltConfig,
    ) -> Option<Vec<String>> {
        let baseline = self.of(before).filter(|load| load.is_baseline);
        let loads = baseline.zip(self.of(config));
        loads.map(|(baseline, load)| load.report.new_errors(&baseline.report))
    }
}
