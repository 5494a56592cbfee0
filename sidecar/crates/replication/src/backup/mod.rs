//! Backup and restore of all data that cannot be regenerated, as one tar.gz archive.
//!
//! ```text
//!  configuration, AstDB, registrations, voicemail ── save ──► archive ── archive_reader ── restore ──► AstDB, registrations, voicemail
//! ```
//!
//! Reading order: `format` (what is in an archive), `save`, [`spool_folders`] (optional folders), `archive_reader` (reading an untrusted archive),
//! `restore`, `report` (the result of a restore), `throttle`; and `revisions` (the last configurations). A backup or restore streams on a thread of its
//! own and keeps some hundred kilobytes in memory; a restore also all keys and registrations. Not here: the HTTP routes and their authorization, and
//! Kubernetes' objects.

mod archive_reader;
mod format;
pub(crate) mod placing;
mod report;
mod restore;
mod revisions;
#[cfg(test)]
mod sample_tests;
mod save;
pub mod spool_folders;
#[cfg(test)]
mod tests;
mod throttle;

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use pbx_asterisk::AsteriskProcess;
use pbx_support::role::RoleState;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, watch};

pub use self::format::Manifest;
pub use self::restore::RestoreError;
pub use self::revisions::Revisions;
pub use self::save::{Archive, BackupError};
use crate::task_queue::TaskQueue;
use crate::voicemail::import;
use crate::{Settings, astdb, registrations};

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
    astdb: TaskQueue<astdb::AstDbReplica>,
    registrations: TaskQueue<registrations::RegistrationReplica>,
    /// The last configurations of this node.
    pub revisions: Revisions,
    /// One archive at a time is written or read.
    semaphore: Arc<Semaphore>,
}

impl Backups {
    /// Also removes files left by a restore that a sidecar exit interrupted.
    pub(crate) fn new(
        settings: Arc<Settings>,
        role: watch::Receiver<RoleState>,
        asterisk: watch::Receiver<Option<AsteriskProcess>>,
        astdb: TaskQueue<astdb::AstDbReplica>,
        registrations: TaskQueue<registrations::RegistrationReplica>,
        revisions: Revisions,
    ) -> Self {
        let backups = Self {
            settings,
            role,
            asterisk,
            astdb,
            registrations,
            revisions,
            semaphore: Arc::new(Semaphore::new(1)),
        };
        let folder = backups.voicemail_dir();
        tokio::task::spawn_blocking(move || import::clear(&folder));
        backups
    }

    fn voicemail_dir(&self) -> PathBuf {
        self.settings.asterisk.voicemail_folder()
    }

    fn spool_dir(&self) -> PathBuf {
        let voicemail_dir = self.voicemail_dir();
        voicemail_dir.parent().unwrap_or(&voicemail_dir).to_owned()
    }

    fn is_active(&self) -> bool {
        self.role.borrow().is_active
    }

    fn try_acquire(&self) -> Option<OwnedSemaphorePermit> {
        self.semaphore.clone().try_acquire_owned().ok()
    }
}
