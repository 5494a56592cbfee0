//! What Asterisk made of its files at each start and reload ([`LoadReport`]): for the status, and for the trial, which refuses new errors.
//!
//! A node's first configuration has had no trial, and may be the very one that the other nodes have refused. So if it has errors, the node
//! asks its peers for theirs, and tries its own against that before it announces or offers it. A cold standby cannot know, and does so only when
//! the active waits for that very configuration.

use std::time::Duration;

use pbx_asterisk::config_change::ANNOUNCE_INTERVAL;
use pbx_asterisk::supervisor::Supervisor;
use pbx_asterisk::{BootedAsterisk, BuiltConfig, trial, unresolved_hosts};
use pbx_asterisk_config::{LoadReport, LogChannel, Snapshot, summarize};
use pbx_core::BootTime;
use pbx_crds::Reason;
use pbx_crds::report::Problem;
use tokio::task::AbortHandle;

use super::state::ConfigState;
use super::{ConfigurationEvent, last_good};
use crate::controller::context::Context;
use crate::controller::peer_message::PeerMessage;
use crate::controller::{TaskEvent, now};

/// Peers offer nothing while their Asterisk boots or is faulty, so they are asked again: soon at first, then ever more rarely.
const FIRST_RETRY: Duration = Duration::from_secs(1);
const LONGEST_RETRY: Duration = Duration::from_mins(5);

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
    trust: Trust,
    /// When this active last sent [`PeerMessage::ConfigAwaited`].
    awaited_at: Option<BootTime>,
    /// Asks the peers.
    fetch_task: Option<AbortHandle>,
    /// A message on the hosts that the running Asterisk could not resolve, and the task that has it try again.
    unresolved: Option<(String, AbortHandle)>,
}

/// The report on one configuration.
pub struct Load {
    hash: String,
    report: LoadReport,
    /// It is of a start. A reload skips unchanged files, and a sidecar that restarts finds only a part of the log.
    is_baseline: bool,
    /// Those of the report, in the order of the status.
    messages: Vec<String>,
    /// Of a reload: the errors that the files before did not have.
    new_errors: Vec<String>,
}

/// Whether peers may rely on the current configuration.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum Trust {
    #[default]
    Untried,
    /// They are asked after this pause, which is zero the first time.
    AskingPeers(Duration),
    Trusted,
}

/// The result of a task of this module.
pub enum LoadEvent {
    /// This Asterisk has started.
    Started(BootedAsterisk, Load),
    /// Asterisk has reloaded.
    Reloaded(Load),
    /// Asterisk has resolved the hosts that it could not before.
    HostsResolved,
    /// The configuration that a peer runs, if one has told.
    OfPeers(Option<Box<BuiltConfig>>),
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
            new_errors: Vec::new(),
        }
    }
}

impl LoadChecks {
    /// Whether the report on the running Asterisk's start is still missing.
    pub(crate) fn is_pending(&self) -> bool {
        self.is_pending
    }

    /// Whether this standby waits for the peers' first answer, which may replace its configuration.
    pub(crate) fn is_asking_peers(&self) -> bool {
        self.trust == Trust::AskingPeers(Duration::ZERO)
    }

    /// Whether this node may announce or offer its configuration.
    pub(crate) fn is_config_trusted(&self) -> bool {
        self.trust == Trust::Trusted
    }

    /// The current configuration has passed a trial, here or at a peer.
    pub(crate) fn trust_config(&mut self) {
        self.trust = Trust::Trusted;
        if let Some(task) = self.fetch_task.take() {
            task.abort();
        }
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
    pub(super) fn resolve_hosts(&mut self, context: &Context, configs: &ConfigState, load: &Load) {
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

    /// The pause before the peers are asked again, while they are being asked.
    pub(super) fn next_pause(&self) -> Option<Duration> {
        let Trust::AskingPeers(pause) = self.trust else {
            return None;
        };
        Some((pause * 2).clamp(FIRST_RETRY, LONGEST_RETRY))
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
        configs: &ConfigState,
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
            let report = trial::load_report(&booted.ami, snapshot.clone(), user_dirs).await;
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
    ) -> impl AsyncFnOnce(bool) -> Vec<String> + use<> {
        let earlier = self.of(before).map(|load| load.report.clone());
        let earlier = earlier.unwrap_or_default();
        let (old, new) = (before.snapshot.clone(), config.snapshot.clone());
        let user_dirs = pbx_asterisk::user_dirs(&context.config.file.asterisk);
        let (ami, task_events) = (booted.ami.clone(), context.task_events.clone());
        async move |has_reloaded| {
            let mut report = if has_reloaded {
                trial::load_report(&ami, new.clone(), user_dirs).await
            } else {
                earlier.without_errors()
            };
            report.keep_unchanged(&earlier, &old, &new);
            let new_errors = report.new_errors(&earlier);
            // The status shows only the first few, and a GUI's own files may have many that never change.
            let mut messages = report.messages();
            messages.sort_by_key(|message| !new_errors.contains(message));
            let event = LoadEvent::Reloaded(Load {
                messages,
                new_errors: new_errors.clone(),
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

    /// Whether it is known what Asterisk logs at a start with the current configuration.
    pub(super) fn has_baseline(&self, configs: &ConfigState) -> bool {
        self.current_load(configs)
            .is_some_and(|load| load.is_baseline)
    }

    /// The parts of the current configuration that have no effect.
    pub(crate) fn ignored_problem(
        &self,
        context: &Context,
        configs: &ConfigState,
    ) -> Option<Problem> {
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
    pub(super) fn errors_of_reload(&self, configs: &ConfigState) -> Vec<String> {
        self.current_load(configs)
            .map_or_default(|load| load.new_errors.clone())
    }

    fn current_load(&self, configs: &ConfigState) -> Option<&Load> {
        self.of(configs.current()?)
    }

    /// Decides whether this node's first configuration needs a trial after all.
    pub(super) fn tick_first_config(&mut self, context: &Context, configs: &ConfigState) {
        if self.is_config_trusted() || configs.current().is_none() {
            return;
        }
        let errors = self.current_load(configs).map(|load| &load.report.errors);
        let has_errors = errors.map(|errors| errors.iter().flatten().next().is_some());
        if context.is_active() || has_errors == Some(false) {
            return self.trust_config();
        }
        let has_active = context.view().active.is_some();
        if has_active && has_errors.is_some() && self.trust == Trust::Untried {
            self.ask_peers(context, Duration::ZERO);
        }
    }

    /// On the active, tells the standbys of changed files that wait for a trial.
    pub(super) fn announce_awaited_config(&mut self, context: &Context, configs: &ConfigState) {
        let hash = configs.candidate_hash();
        let Some(hash) = hash.filter(|_| context.is_active()) else {
            return;
        };
        let last = self.awaited_at;
        if last.is_some_and(|at| now().since(at) < ANNOUNCE_INTERVAL) {
            return;
        }
        self.awaited_at = Some(now());
        context.send_to_peers(&PeerMessage::ConfigAwaited {
            awaited_config: hash.to_owned(),
        });
    }

    /// The active waits for a standby to try the configuration with this hash.
    pub(crate) fn on_awaited(
        &mut self,
        context: &Context,
        configs: &ConfigState,
        supervisor: &Supervisor,
        hash: &str,
    ) {
        let own = configs.settled();
        let is_own = own.is_some_and(|own| own.snapshot.hash == hash);
        if is_own && supervisor.is_cold() && self.trust == Trust::Untried {
            self.ask_peers(context, Duration::ZERO);
        }
    }

    pub(super) fn ask_peers(&mut self, context: &Context, pause: Duration) {
        self.trust = Trust::AskingPeers(pause);
        let of_peers = last_good::config_of_peers(context);
        let task = context.spawn(async move {
            tokio::time::sleep(pause).await;
            let config = of_peers.await.map(|found| Box::new(found.built_config));
            let event = LoadEvent::OfPeers(config);
            TaskEvent::Configuration(ConfigurationEvent::LoadChecked(event.into()))
        });
        self.fetch_task = Some(task);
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
