//! The one owner of the snapshots on disk: a task that notices changed files, and builds and deletes snapshots on blocking threads.
//!
//! It deletes only before a build, and the state machine has one order out at a time and says what it holds. So nothing that is used is deleted.

use std::sync::Arc;

use pbx_asterisk::change::{Built, Candidate, Files, Order, Permit, rejected};
use pbx_asterisk::config_watch::{Digests, FileWatch, digests};
use pbx_asterisk::{BuiltConfig, Settings};
use pbx_asterisk_config::{ChangeNeed, ConfigError, Port, is_linked_to_standby, need_of, prune};
use pbx_crds::Reason;
use pbx_crds::cluster::StandbyMode;
use pbx_crds::error_chain::chain;
use pbx_crds::managed_dir::VersionName;
use pbx_crds::report::Problem;
use pbx_support::watch::LatestAndUpdate as _;
use tokio::sync::{mpsc, watch};
use tokio::task::{spawn_blocking, spawn_local};

use super::ConfigurationEvent;
use super::last_good::LastGood;
use crate::controller::TaskEvent;
use crate::controller::context::Context;

/// An order, with what the controller knew when it gave it.
#[derive(Clone)]
pub(super) struct Job {
    pub(super) order: Order<BuiltConfig>,
    pub(super) held: Vec<BuiltConfig>,
    /// The ports to which the Service leads. `None` if phones come without one.
    pub(super) service_ports: Option<Vec<Port>>,
    pub(super) is_asterisk_running: bool,
}

/// The result of a job.
pub struct Answer {
    pub(super) built: Built<BuiltConfig>,
    /// If it has read the user's files: the digests of the mounted folders, and the version of the managed one.
    pub(super) read: Option<(Digests, Option<VersionName>)>,
}

/// Starts the task. A new `version` of the managed folder counts as a change at once.
pub(super) fn spawn(
    context: &Context,
    mut version: watch::Receiver<Option<VersionName>>,
) -> mpsc::UnboundedSender<Job> {
    let (sender, mut jobs) = mpsc::unbounded_channel::<Job>();
    let mut watch = FileWatch::new(context.config.file.asterisk.clone());
    let mut store = Store {
        settings: Arc::new(context.config.asterisk_settings()),
        last_good: LastGood::new(context),
        awaits_files: true,
        fallback: None,
    };
    let events = context.task_events.clone();
    spawn_local(async move {
        let mut has_begun = false;
        loop {
            let job = tokio::select! {
                biased;
                job = jobs.recv() => match job {
                    Some(job) => Some(job),
                    None => return,
                },
                Ok(()) = version.changed(), if has_begun => None,
                () = watch.changed(), if has_begun => None,
            };
            let event = if let Some(job) = job {
                has_begun = true;
                let answer = store.run(job, &mut watch, &mut version).await;
                ConfigurationEvent::Built(answer.into())
            } else {
                ConfigurationEvent::FilesChanged
            };
            let _ = events.send(TaskEvent::Configuration(event)).await;
        }
    });
    sender
}

struct Store {
    settings: Arc<Settings>,
    last_good: LastGood,
    /// This node has started without files, as a server that joins does, and has had none since.
    awaits_files: bool,
    /// The hash of the last good configuration that this node has started with, and where that came from.
    fallback: Option<(String, String)>,
}

type Own = Result<BuiltConfig, ConfigError>;

impl Store {
    async fn run(
        &mut self,
        job: Job,
        watch: &mut FileWatch,
        version: &mut watch::Receiver<Option<VersionName>>,
    ) -> Answer {
        let held = job.held.clone();
        self.blocking(move |settings| make_room(settings, &held))
            .await;
        let (built, read) = match &job.order {
            Order::First | Order::Files { .. } => {
                let version = version.latest_and_update();
                if job.held.is_empty() {
                    watch.take_as_known().await;
                } else {
                    watch.settle().await;
                }
                let (digests, own) =
                    (self.blocking(|it| (digests(it), pbx_asterisk::configure(it)))).await;
                self.awaits_files &= matches!(own, Err(ConfigError::NoFiles { .. }));
                let built = match &job.order {
                    Order::Files { running } => Built::Files(self.judge(own, running, &job).await),
                    _ => self.first(own, &job).await,
                };
                (built, Some((digests, version)))
            }
            Order::Part { running, edit } => {
                let (running, edit) = (running.clone(), edit.clone());
                let part = self.blocking(move |it| edit.without_restart(&running, it));
                (part.await.map_or(Built::Nothing, Built::Part), None)
            }
            Order::OfActive { active, running } => {
                let found = self.last_good.of_peers(Some(active.0.into())).await;
                let running = running.clone();
                let judged = self.blocking(move |_| candidate(found?.config, &running).ok());
                (judged.await.map_or(Built::Nothing, Built::OfActive), None)
            }
            Order::OfPeers { own } => match self.last_good.of_peers(None).await {
                Some(found) => {
                    let base = self.base(found.config, Origin::Peer, Ok(own.clone()), &job);
                    (base.await, None)
                }
                None => (Built::Nothing, None),
            },
        };
        Answer { built, read }
    }

    async fn blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Settings) -> T + Send + 'static,
    ) -> T {
        let settings = self.settings.clone();
        let done = spawn_blocking(move || work(&settings)).await;
        done.expect("building a configuration does not panic")
    }

    /// Chooses the configuration to begin with. A running Asterisk goes on with its own, and changed files get their trial against that.
    async fn first(&mut self, own: Own, job: &Job) -> Built<BuiltConfig> {
        let usable = own.as_ref().ok().cloned();
        if job.is_asterisk_running {
            let usable = usable.clone();
            if let Some(running) = self.blocking(move |it| in_use(it, usable.as_ref())).await {
                self.awaits_files = false;
                return self.base(running, Origin::Record, own, job).await;
            }
        }
        // Files without SIP may be a change that the other nodes have refused.
        let ports = job.service_ports.as_deref();
        let beyond_doubt = usable.clone().filter(|BuiltConfig { snapshot, .. }| {
            let has_sip = snapshot.listeners.has_own_sip(ports);
            snapshot.invalid_files.is_empty()
                && (has_sip || job.is_asterisk_running || snapshot.may_cut_off_phones)
        });
        let held = Vec::from_iter(usable.clone());
        self.blocking(move |it| make_room(it, &held)).await;
        let earlier = match &beyond_doubt {
            Some(_) if job.is_asterisk_running => None,
            Some(own) => self.last_good.before_untried_files(own).await,
            None => self.last_good.find().await.filter(|found| {
                // If the others have no SIP either, these files are as good.
                usable.as_ref().is_none_or(|BuiltConfig { snapshot, .. }| {
                    !snapshot.invalid_files.is_empty()
                        || (snapshot.listener_loss(&found.config.snapshot, ports)).is_some()
                })
            }),
        };
        let Some(earlier) = earlier else {
            return match own {
                Ok(own) => self.base(own.clone(), Origin::Files, Ok(own), job).await,
                Err(error) => Built::Files(refusal_of(&error, self.awaits_files)),
            };
        };
        let (hash, from) = (earlier.config.snapshot.hash.clone(), earlier.from);
        tracing::warn!(
            hash,
            from,
            "the user's files are untried or refused: Asterisk starts with the last good configuration"
        );
        self.fallback = Some((hash, from));
        self.base(earlier.config, Origin::LastGood, own, job).await
    }

    async fn base(
        &self,
        config: BuiltConfig,
        origin: Origin,
        own: Own,
        job: &Job,
    ) -> Built<BuiltConfig> {
        let snapshot = &config.snapshot;
        let runs_as_standby = job.is_asterisk_running && is_linked_to_standby(&snapshot.config_dir);
        // An active that has no record of its files is left alone: another release gives the same files another snapshot.
        let may_be_replaced = match origin {
            Origin::Peer => true,
            Origin::Record => job.is_asterisk_running,
            Origin::Files | Origin::LastGood => runs_as_standby,
        };
        // Nothing else would stop what is left of an earlier sidecar's trial.
        let is_left_over = runs_as_standby && self.settings.asterisk.standby == StandbyMode::Cold;
        Built::Base {
            is_tried: origin != Origin::Files,
            is_asterisk_outdated: is_left_over || may_be_replaced && !snapshot.is_linked(),
            files: self.judge(own, &config, job).await,
            config,
        }
    }

    async fn judge(&self, own: Own, running: &BuiltConfig, job: &Job) -> Files<BuiltConfig> {
        let fallback = self.fallback.as_ref();
        let fallback = fallback.filter(|(hash, _)| *hash == running.snapshot.hash);
        let (running, job, awaits_files) = (running.clone(), job.clone(), self.awaits_files);
        let mut files = self
            .blocking(move |settings| {
                let ports = job.service_ports.as_deref();
                let judged = own.and_then(|own| judge(own, &running, ports));
                let mut files = judged.unwrap_or_else(|error| refusal_of(&error, awaits_files));
                if let Files::Refused {
                    with_new_values, ..
                } = &mut files
                    && running.snapshot.has_values()
                {
                    make_room(
                        settings,
                        &[&job.held[..], std::slice::from_ref(&running)].concat(),
                    );
                    *with_new_values = (running.with_values_of(settings))
                        .filter(|it| it.snapshot.path != running.snapshot.path)
                        .and_then(|it| candidate(it, &running).ok());
                }
                files
            })
            .await;
        if let (Files::Refused { problem, .. }, Some((hash, from))) = (&mut files, fallback) {
            let (why, node) = (&problem.message, self.last_good.node());
            problem.message = format!(
                "{why}; until that is mended, {node} runs with the last good configuration, {hash} {from}"
            );
            if problem.reason == Reason::ConfigInvalid {
                problem.reason = Reason::ConfigRejected;
            }
        }
        files
    }
}

/// Where a configuration to begin with comes from.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Origin {
    /// The user's files.
    Files,
    /// An earlier sidecar has recorded it as the one in use.
    Record,
    /// It is the last good one, at a start.
    LastGood,
    /// A peer runs it, and this node's own had errors.
    Peer,
}

/// A failure leaves less room, which the build then reports.
fn make_room(settings: &Settings, held: &[BuiltConfig]) {
    let held: Vec<_> = held.iter().map(|it| &it.snapshot).collect();
    let _ = prune(&settings.asterisk.config_dir, &held);
}

/// The configuration of the running Asterisk, if that is not `own`.
fn in_use(settings: &Settings, own: Option<&BuiltConfig>) -> Option<BuiltConfig> {
    let recorded = pbx_asterisk::load_other_verified(&settings.asterisk, own)?;
    make_room(
        settings,
        &Vec::from_iter(own.into_iter().chain([&recorded]).cloned()),
    );
    // The record lacks the hash that all nodes share.
    let rebuilt = recorded.with_values_of(settings);
    let same = rebuilt.filter(|it| it.snapshot.path == recorded.snapshot.path);
    same.or(Some(recorded))
}

fn judge(
    own: BuiltConfig,
    running: &BuiltConfig,
    service_ports: Option<&[Port]>,
) -> Result<Files<BuiltConfig>, ConfigError> {
    let (new, old) = (&own.snapshot, &running.snapshot);
    let invalid = new.newly_invalid(old).map(|file| file.why.clone());
    let Some(why) = invalid.or_else(|| new.listener_loss(old, service_ports)) else {
        return candidate(own, running).map(Files::Usable);
    };
    Ok(Files::Refused {
        problem: rejected(&new.hash, &why),
        may_pass: false,
        with_new_values: None,
    })
}

fn candidate(
    config: BuiltConfig,
    running: &BuiltConfig,
) -> Result<Candidate<BuiltConfig>, ConfigError> {
    let new = &config.snapshot;
    let need = if new.hash == running.snapshot.hash {
        ChangeNeed::Reload
    } else {
        need_of(&running.snapshot, new)?
    };
    let permit = match (new.skips_trial, new.is_accepted) {
        (true, _) => Permit::NoTrial,
        (false, true) => Permit::Errors,
        (false, false) => Permit::None,
    };
    Ok(Candidate {
        config,
        need,
        permit,
    })
}

fn refusal_of(error: &ConfigError, awaits_files: bool) -> Files<BuiltConfig> {
    let may_pass = matches!(error, ConfigError::Read { .. } | ConfigError::Write { .. });
    let message = if may_pass {
        chain(error)
    } else {
        error.to_string()
    };
    let reason = if awaits_files {
        Reason::ConfigWaiting
    } else {
        Reason::ConfigInvalid
    };
    Files::Refused {
        problem: Problem::new(reason, message),
        may_pass,
        with_new_values: None,
    }
}
