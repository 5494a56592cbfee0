//! Backup and restore of all data that cannot be regenerated, as one tar.gz archive.
//!
//! ```text
//!  configuration, AstDB, registrations, voicemail, folders ── save ──► archive ── restore ──► AstDB, registrations, voicemail, folders
//!                                        trash ── from_trash ──► archive ── forward ──┘
//! ```
//!
//! Reading order: `format` and `checkpoint` (what is in an archive); `save`, [`folders`], `folder_export`, `entry`, `amounts` and `archive_writer`; `archive_reader` (reading an untrusted archive),
//! `staged_archive`, `restore`, `folder_import`, `placing` and `report`; `from_trash` and `forward`; `identity` and `start` (for backups by schedule); `throttle`; [`store`] (where backups by schedule are kept); and `revisions` (the last
//! configurations). A backup or restore streams on a thread of its own and keeps some hundred kilobytes in memory; a restore also all keys and
//! registrations. Not here: the HTTP routes and their authorization, and Kubernetes' objects.

#![cfg_attr(test, allow(clippy::disallowed_methods))]

mod amounts;
mod archive_reader;
mod archive_writer;
mod checkpoint;
mod entry;
mod folder_export;
mod folder_import;
#[cfg(test)]
mod folder_tests;
pub mod folders;
mod format;
mod forward;
mod from_trash;
mod identity;
mod placing;
mod report;
mod restore;
mod revisions;
#[cfg(test)]
mod sample_tests;
mod save;
mod staged_archive;
mod start;
pub mod store;
#[cfg(test)]
mod tests;
mod throttle;
mod voicemail;

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;
use pbx_asterisk::AsteriskProcess;
use pbx_asterisk::disk_thread::DiskThread;
use pbx_peer::stream::{Dialer, Routes, Service};
use pbx_replication::Settings;
use pbx_replication::for_backups::{AstDbReplica, RegistrationReplica, Replicas};
use pbx_replication::trash::Trash;
use pbx_support::role::RoleState;
use pbx_support::task_queue::TaskQueue;
use pbx_support::watch::Latest as _;
use tokio::sync::{Mutex, OwnedSemaphorePermit, Semaphore, watch};

pub use self::amounts::Amounts;
pub use self::archive_writer::Chunks;
use self::folders::Folders;
pub use self::format::{Counts, Manifest};
use self::format::{FORMAT, LeftOut};
pub use self::from_trash::TrashError;
pub use self::identity::Lineage;
pub use self::report::{Part, RestoreReport};
pub use self::restore::{Checked, RestoreError, RestoreOptions};
pub use self::revisions::Revisions;
pub use self::save::{Archive, BackupError, Limit, Unattended, Written};
pub use self::throttle::BYTES_PER_SECOND;

/// Idle timeout for a client.
const CLIENT_TIMEOUT: Duration = Duration::from_mins(1);

/// The sources of backups and targets of restores. Cheap to clone.
#[derive(Clone)]
pub struct Backups {
    settings: Arc<Settings>,
    /// This node's role.
    role: watch::Receiver<RoleState>,
    /// The running Asterisk.
    asterisk: watch::Receiver<Option<AsteriskProcess>>,
    /// The replica of Asterisk's database.
    astdb: TaskQueue<AstDbReplica>,
    registrations: TaskQueue<RegistrationReplica>,
    /// The last configurations of this node.
    pub revisions: Revisions,
    /// One archive at a time is written.
    saving: Arc<Semaphore>,
    /// One at a time is read. No backup begins meanwhile, since it would have half of it.
    restoring: Arc<Semaphore>,
    trash: Trash,
    /// One request at a time lists or empties the trash.
    trash_turn: Arc<Mutex<()>>,
    /// Reaches the active, for a restore from the trash.
    dialer: Dialer,
}

impl Backups {
    /// Also serves the peers' restores from their trash, and removes files left by a restore that a sidecar exit interrupted.
    pub fn start(replicas: Replicas, dialer: &Dialer, routes: &mut Routes) -> Self {
        let backups = Self {
            settings: Arc::new(replicas.settings),
            role: replicas.role,
            asterisk: replicas.asterisk,
            astdb: replicas.astdb,
            registrations: replicas.registrations,
            revisions: Revisions::follow(replicas.configuration),
            saving: Arc::new(Semaphore::new(1)),
            restoring: Arc::new(Semaphore::new(1)),
            trash: replicas.trash,
            trash_turn: Arc::default(),
            dialer: dialer.clone(),
        };
        let restores = routes.subscribe(Service::Restore);
        let folders = backups
            .folders()
            .replicated
            .into_iter()
            .map(|folder| folder.path);
        let roots: Vec<PathBuf> = folders.chain([backups.voicemail_dir()]).collect();
        let permit = backups.try_begin_restore();
        tokio::spawn(on_disk_thread("restore", move || {
            let _permit = permit;
            for root in roots {
                let _ = placing::clear(&root);
            }
        }));
        tokio::spawn(forward::serve(backups.clone(), restores));
        backups
    }

    fn voicemail_dir(&self) -> PathBuf {
        self.settings.asterisk.voicemail_folder()
    }

    fn folders(&self) -> Folders {
        Folders::new(&self.settings.asterisk)
    }

    fn manifest(&self, counts: Counts, left_out: Vec<LeftOut>) -> Manifest {
        let role = if self.is_active() {
            "active"
        } else {
            "standby"
        };
        Manifest {
            format: FORMAT,
            version: env!("CARGO_PKG_VERSION").into(),
            cluster: self.settings.cluster.clone(),
            identity: None,
            node: self.settings.node.clone(),
            role: role.into(),
            created_at: Timestamp::now(),
            has_modes: true,
            counts,
            left_out,
            gaps: Vec::new(),
        }
    }

    fn is_active(&self) -> bool {
        self.role.latest().is_active
    }

    fn try_begin_restore(&self) -> Option<OwnedSemaphorePermit> {
        self.restoring.clone().try_acquire_owned().ok()
    }

    fn try_begin_save(&self) -> Option<OwnedSemaphorePermit> {
        let permit = self.saving.clone().try_acquire_owned().ok();
        permit.filter(|_| self.restoring.available_permits() > 0)
    }
}

/// Runs `job` on a new thread that may use Asterisk's folders; `None` if there is none to be had. The job goes on if the future is dropped.
async fn on_disk_thread<T: Send + 'static>(
    name: &'static str,
    job: impl FnOnce() -> T + Send + 'static,
) -> Option<T> {
    let disk = DiskThread::start(name, ()).ok()?;
    Some(disk.run(move |()| job()).await)
}
