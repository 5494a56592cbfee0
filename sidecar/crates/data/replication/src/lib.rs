//! Replicates Asterisk's data between the nodes.
//!
//! AstDB, voicemail and files share one design: the pure `rules` say which version of an item stays, the `engine` runs them, and `astdb` and `folders` are
//! its stores. `registrations` need no disk, and travel over a `link`. [`status`] and [`metrics`] say how current a standby is. [`trash`] keeps what was
//! deleted.
//! [`call_records`] turns Asterisk's logs of calls into replicated files, and `call_files` lets only the active place those.
//! On servers, [`managed_dir`] replicates Asterisk's own files as a whole, and `service_copies` shows the services that follow the role as copies.
//! `migrate` knows what earlier releases have left.
//! Not here: backups (`pbx-backup`, which uses [`for_backups`]), calls (`pbx-calls`), building Asterisk's configuration.
//!
//! Invariants:
//! - Old data never keeps a node from taking over.
//! - An index names only what is flushed.
//! - Only a node whose Asterisk serves, or served and still runs, deletes.
//! - A moved file stays until its successor is in place.

#![cfg_attr(test, allow(clippy::disallowed_methods))]

mod astdb;
mod call_files;
pub mod call_records;
mod disk;
mod engine;
mod folders;
pub mod for_backups;
mod link;
pub mod managed_dir;
pub mod metrics;
mod migrate;
mod registrations;
mod rules;
mod service_copies;
mod service_lag;
pub mod status;
pub mod sync;
pub mod trash;
mod versioned;
mod voicemail;

use std::sync::Arc;
use std::time::SystemTime;

use pbx_api::View;
use pbx_asterisk::AsteriskProcess;
use pbx_asterisk_config::Snapshot;
use pbx_crds::cluster::StandbyMode;
use pbx_crds::role_services::RoleService;
use pbx_crds::sidecar_config::AsteriskConfig;
use pbx_peer::stream::{Dialer, Routes, Service};
use pbx_support::role::RoleState;
use pbx_support::task_queue::TaskQueue;
use pbx_support::watch::Latest as _;
use tokio::sync::{mpsc, watch};

use crate::call_files::CallFiles;
pub use crate::call_files::MAX_CALL_FILES_DELAY;
use crate::call_records::CallRecords;
pub use crate::folders::recording_parts;
use crate::for_backups::Replicas;
use crate::link::PeerLinks;
use crate::managed_dir::ManagedDir;
use crate::metrics::ReplicationMetrics;
use crate::registrations::Handover;
use crate::status::{DataKind, ProgressReporter, ReplicationStatus};
pub use crate::sync::SyncRequest;
use crate::trash::Trash;

/// This node, its peers, and where Asterisk keeps its data.
#[derive(Clone, Debug)]
pub struct Settings {
    /// The cluster's name, for backups.
    pub cluster: String,
    /// This node's name, for backups.
    pub node: String,
    /// This node's seat.
    pub seat: usize,
    /// The seats that other nodes have or may get: a cluster on Kubernetes grows while its pods run, so there some may never be filled.
    pub peer_seats: Vec<usize>,
    /// This node runs no Asterisk.
    pub is_vote_only: bool,
    /// This node is no server.
    pub is_in_pod: bool,
    /// The section `asterisk` of the sidecar's file.
    pub asterisk: AsteriskConfig,
}

/// What replication follows, and where it reports.
pub struct Inputs {
    /// Fixed while the sidecar runs.
    pub settings: Settings,
    /// The section `services` of the sidecar's file.
    pub services: Vec<RoleService>,
    /// The peers' reports.
    pub view: watch::Receiver<Arc<View>>,
    /// This node's role.
    pub role: watch::Receiver<RoleState>,
    /// From this node's promotion until the Asterisk that served here has exited, a drain included; false before a restart in place, which a slow
    /// reader may see only as a change from true to true. It is up to date whenever a [`SyncRequest`] arrives.
    pub is_writing: watch::Receiver<bool>,
    /// Requests to bring a peer up to date.
    pub sync_requests: mpsc::Receiver<SyncRequest>,
    /// When AstDB was last written before this sidecar started, if there is one.
    pub astdb_written_at: Option<SystemTime>,
    /// The running Asterisk, once it is fully booted.
    pub asterisk: watch::Receiver<Option<AsteriskProcess>>,
    /// The configuration that Asterisk runs with, for backups.
    pub configuration: watch::Receiver<Option<Arc<Snapshot>>>,
    /// How current this node's data is.
    pub status: watch::Sender<ReplicationStatus>,
    /// Sizes and lags.
    pub metrics: ReplicationMetrics,
}

/// What clients can ask of the replicated data.
#[derive(Clone)]
pub struct StoredData {
    /// For backups.
    pub replicas: Replicas,
    /// CDR, CEL and `queue_log` of all nodes.
    pub call_records: CallRecords,
    /// Set with `asterisk.managedDir`.
    pub managed_dir: Option<ManagedDir>,
}

/// Starts one task for each kind of data, on the current runtime. They run as long as the sidecar.
pub fn start(inputs: Inputs, dialer: &Dialer, routes: &mut Routes) -> StoredData {
    let Inputs {
        settings,
        services,
        view,
        role,
        is_writing,
        sync_requests,
        astdb_written_at,
        asterisk,
        configuration,
        status,
        metrics,
    } = inputs;
    let trash = Trash::start(&settings, metrics.trash.clone());
    let call_records = CallRecords::start(&settings, role.clone());
    let (registrations, registration_jobs) = TaskQueue::new();
    let is_hot = settings.asterisk.standby == StandbyMode::Hot && !settings.is_vote_only;
    let (registration_syncs, registration_sync_rx) = mpsc::channel(sync::QUEUE_CAPACITY);
    tokio::spawn(registrations::run(registrations::Inputs {
        progress: ProgressReporter::new(&status, DataKind::Registrations),
        role: role.clone(),
        asterisk: asterisk.clone(),
        is_hot,
        is_vote_only: settings.is_vote_only,
        seat: settings.seat,
        astdb_written_at,
        sync_requests: registration_sync_rx,
        links: PeerLinks {
            service: Service::Phones,
            dialer: dialer.clone(),
            incoming: routes.subscribe(Service::Phones),
            seats: settings.peer_seats.clone(),
        },
        jobs: registration_jobs,
        metrics: metrics.registrations.clone(),
    }));
    let mut syncs = vec![registration_syncs];
    let managed_dir = ManagedDir::start(
        &settings,
        &services,
        role.latest().is_active,
        &view,
        &status,
        (dialer, routes),
        &mut syncs,
    );
    syncs.extend(service_copies::start(&services, view.clone(), &status));
    let starter = versioned::Starter {
        settings: &settings,
        is_hot,
        role: &role,
        is_writing: is_writing.clone(),
        asterisk: &asterisk,
        configuration: &configuration,
        status: status.clone(),
        metrics,
        trash: &trash,
        syncs,
    };
    let (engines, syncs) = starter.start(dialer, routes);
    let records = call_records.clone();
    let call_files = call_files::Inputs {
        view,
        role: role.clone(),
        is_writing: is_writing.clone(),
        asterisk: asterisk.clone(),
        files: engines.files.clone(),
        status,
    };
    let call_files = CallFiles::start(&settings, call_files);
    let handover = Handover::start(
        registrations.clone(),
        engines.astdb.clone(),
        dialer.clone(),
        role.clone(),
        is_writing,
    );
    tokio::spawn(sync::fan_out(
        sync_requests,
        async move || tokio::join!(records.flush(), call_files.flush(), handover.before_sync()).1,
        syncs,
    ));
    StoredData {
        replicas: Replicas {
            settings,
            role,
            asterisk,
            configuration,
            astdb: engines.astdb,
            registrations,
            trash,
        },
        call_records,
        managed_dir,
    }
}

/// A number that no other node or process draws.
pub fn random() -> u64 {
    let bytes = ring::rand::generate(&ring::rand::SystemRandom::new());
    u64::from_ne_bytes(bytes.expect("the kernel has random numbers").expose())
}
