//! Backups by schedule, and a new cluster's start from one: tasks of the network thread.
//!
//! Reading order: this file (settings and state), [`schedule`] and [`status`] (the active's loop), [`standby`], [`start`] (a new node), [`transfer`] (the threads that wait for
//! the store). What is due and what may go is decided in `pbx-backup`, which also writes the archive.

mod schedule;
mod standby;
mod start;
mod status;
mod transfer;

use std::path::Path;
use std::sync::Arc;

use axum::body::Body;
use data_encoding::HEXLOWER;
use pbx_api::View;
use pbx_backup::store::listing::Listing;
use pbx_backup::store::name::IDENTITY_LENGTH;
use pbx_backup::store::series::Archive;
use pbx_backup::store::{Store, StoreError};
use pbx_backup::{BackupError, Backups, RestoreError};
use pbx_crds::Reason;
use pbx_crds::backups::{BackupsSpec, BackupsStatus, CLAIM_MOUNTS, SECRET_MOUNTS};
use pbx_crds::report::Problem;
use pbx_crds::report::Report;
use pbx_crds::sidecar_config::SidecarConfig;
use pbx_support::role::RoleState;
use pbx_support::watch::Latest as _;
use sha2::{Digest as _, Sha256};
use thiserror::Error;
use tokio::sync::{mpsc, oneshot, watch};

use self::transfer::Threads;
use crate::config::ValidatedConfig;
use crate::metrics::BackupMetrics;

/// Requests for a backup that wait for the one under way.
const REQUESTS: usize = 2;

/// The user's settings, and what only the resource knows.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct BackupSettings {
    pub spec: Option<BackupsSpec>,
    /// Of the PbxCluster. A clone of its volumes has another.
    pub uid: String,
    /// The status has a history.
    pub has_served: bool,
    /// The status tells of `DataLost` or `DataAway`.
    pub is_data_lost: bool,
}

impl BackupSettings {
    /// Those of a server's file. `None` in a pod, until the resource is read.
    pub fn at_start(config: &ValidatedConfig) -> Option<Self> {
        let is_server = config.resource_namespace().is_none();
        is_server.then(|| Self::of_server(&config.file))
    }

    pub fn of_server(file: &SidecarConfig) -> Self {
        Self {
            spec: file.backups.clone().filter(|_| !file.vote_only),
            ..Self::default()
        }
    }

    /// As names and manifests have it.
    fn identity(&self, number: &str) -> String {
        let hash = Sha256::digest(format!("{number} {}", self.uid));
        HEXLOWER.encode(&hash)[..IDENTITY_LENGTH].to_owned()
    }
}

/// What the controller needs of the backups.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct BackupState {
    /// This node may have to start from a backup, and must not bid.
    pub holds_bid: bool,
    /// The controller has not found this new cluster's floating addresses free.
    pub awaits_free_address: bool,
    /// This node restores, so its Asterisk has to run until a node serves.
    pub needs_asterisk: bool,
    /// How its start from a backup goes, or went.
    start: Option<Problem>,
    /// `None` unless backups are set.
    scheduled: Option<BackupsStatus>,
}

impl BackupState {
    /// A pod without a volume for backups has none to start from, and does not wait for the resource.
    pub fn at_start(config: &ValidatedConfig) -> Self {
        let holds_bid = match BackupSettings::at_start(config) {
            Some(settings) => settings.spec.is_some_and(|it| it.start_from.is_some()),
            None => [SECRET_MOUNTS, CLAIM_MOUNTS]
                .iter()
                .any(|it| Path::new(it).is_dir()),
        };
        Self {
            holds_bid,
            awaits_free_address: config.vip_plan.is_some(),
            ..Self::default()
        }
    }

    /// For the report.
    pub fn status(&self) -> Option<BackupsStatus> {
        let mut status = self.scheduled.clone()?;
        status.problems.extend(self.start.clone());
        Some(status)
    }
}

/// Why a backup was not made, listed or read.
#[derive(Debug, Error)]
pub enum Failure {
    #[error(
        "no destination is set: add the section backups to the PbxCluster or to a server's file, as backup.md of the manual shows"
    )]
    NotSet,
    #[error("in the section backups, {0}")]
    Undecided(&'static str),
    #[error("this node is not active: ask the one that is")]
    NotActive,
    #[error("other requests wait for the store: ask again when they are done")]
    Busy,
    #[error("the destination has no such archive: `backup --list` shows those that it has")]
    NoArchive,
    #[error("the destination or this node's disk does not go on: check both")]
    Stalled,
    #[error(
        "the recordings of the archive that the cluster has started from are not back yet: ask again when RestoringRecordings has ended"
    )]
    Restoring,
    #[error(transparent)]
    Restore(#[from] Box<RestoreError>),
    #[error(transparent)]
    Store(#[from] StoreError),
    #[error(transparent)]
    Save(#[from] BackupError),
}

type Reply<T> = oneshot::Sender<Result<T, Failure>>;

/// What only the active's loop does.
enum Request {
    Make(Reply<Made>),
    /// With the problem's reason.
    Acknowledge(Reason, Reply<()>),
}

/// A backup that has reached the store.
#[derive(Debug)]
pub struct Made {
    pub archive: Archive,
    /// What it should hold and does not.
    pub gaps: Vec<String>,
}

/// What the tasks follow, and where they report.
pub struct Inputs {
    pub config: Arc<ValidatedConfig>,
    pub settings: watch::Receiver<Option<BackupSettings>>,
    pub role: watch::Receiver<RoleState>,
    pub view: watch::Receiver<Arc<View>>,
    pub data: Backups,
    pub state: watch::Sender<BackupState>,
    pub metrics: BackupMetrics,
}

/// What clients can ask of the destination. Cheap to clone.
#[derive(Clone)]
pub struct StoredBackups {
    config: Arc<ValidatedConfig>,
    settings: watch::Receiver<Option<BackupSettings>>,
    role: watch::Receiver<RoleState>,
    data: Backups,
    /// Not those of the schedule, so no client keeps a backup from being made.
    threads: Threads,
    requests: mpsc::Sender<Request>,
}

/// Starts the tasks, on the current runtime.
pub fn start(inputs: Inputs) -> StoredBackups {
    let (requests, request_rx) = mpsc::channel(REQUESTS);
    let stored = StoredBackups {
        config: inputs.config.clone(),
        settings: inputs.settings.clone(),
        role: inputs.role.clone(),
        data: inputs.data.clone(),
        threads: Threads::default(),
        requests,
    };
    let inputs = Arc::new(inputs);
    tokio::spawn(start::run(inputs.clone()));
    tokio::spawn(schedule::run(inputs, request_rx));
    stored
}

impl StoredBackups {
    /// This cluster's name.
    pub fn cluster(&self) -> &str {
        &self.config.file.cluster
    }

    /// All archives, and this cluster's identity if it has one.
    pub async fn list(&self) -> Result<(Listing, Option<String>), Failure> {
        let archives = self.threads.call(&self.spec()?, Store::list).await?;
        let settings = self.settings.latest().unwrap_or_default();
        let identity = self.data.identity().await;
        Ok((archives, identity.map(|it| settings.identity(&it))))
    }

    /// An archive as it is stored, and its size.
    pub async fn read(&self, name: &str) -> Result<(Body, u64), Failure> {
        let (listing, _) = self.list().await?;
        let archive = listing.find(name).ok_or(Failure::NoArchive)?.stored.clone();
        let bytes = archive.bytes;
        let body = self.threads.download(&self.spec()?, archive, false).await?;
        Ok((body, bytes))
    }

    /// Makes a backup besides those of the schedule. It goes on if the future is dropped.
    pub async fn make(&self) -> Result<Made, Failure> {
        self.spec()?;
        let lineage = self.data.lineage(false).await;
        if lineage.is_ok_and(|it| it.restoring.is_some()) {
            return Err(Failure::Restoring);
        }
        self.ask(Request::Make).await
    }

    /// Ends the warning with this reason.
    pub async fn acknowledge(&self, reason: Reason) -> Result<(), Failure> {
        self.ask(|reply| Request::Acknowledge(reason, reply)).await
    }

    async fn ask<T>(&self, request: impl FnOnce(Reply<T>) -> Request) -> Result<T, Failure> {
        self.spec()?;
        if !self.role.latest().is_active {
            return Err(Failure::NotActive);
        }
        let (reply, answer) = oneshot::channel();
        self.requests
            .try_send(request(reply))
            .map_err(|_| Failure::Busy)?;
        answer.await.unwrap_or(Err(Failure::NotActive))
    }

    fn spec(&self) -> Result<BackupsSpec, Failure> {
        spec_of(self.settings.latest().as_ref())
            .cloned()
            .ok_or(Failure::NotSet)
    }
}

/// What an active knows to be missing from its data, and so from its archives.
pub fn why_data_may_be_old(report: &Report) -> Option<String> {
    let mut of_data = report.data_problems.iter();
    let doubt = of_data.find(|it| it.reason == Reason::DataMayBeOld)?;
    Some(format!("{}: {}", doubt.name, doubt.message))
}

fn spec_of(settings: Option<&BackupSettings>) -> Option<&BackupsSpec> {
    settings?.spec.as_ref()
}

impl Inputs {
    fn publish(&self, status: Option<BackupsStatus>) {
        self.metrics.set(status.as_ref());
        self.update(|state| state.scheduled = status);
    }

    fn update(&self, change: impl FnOnce(&mut BackupState)) {
        self.state.send_if_modified(|state| {
            let before = state.clone();
            change(state);
            *state != before
        });
    }

    /// Resolves when the section `backups` is no longer `spec`.
    async fn spec_differs(&self, spec: Option<&BackupsSpec>) {
        let mut settings = self.settings.clone();
        if settings
            .wait_for(|it| spec_of(it.as_ref()) != spec)
            .await
            .is_err()
        {
            std::future::pending::<()>().await;
        }
    }
}
