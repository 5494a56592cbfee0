//! Backup and restore of all data that cannot be regenerated, as one tar.gz archive.
//!
//! ```text
//!  user's files, astdb's replica, phones' replica, folder of voicemail ── save ──► archive ── entries ──► restore ──► the same, but the files
//! ```
//!
//! Reading order: [`format`] (what is in an archive), [`save`], [`folders`] (by choice), [`entries`] (reading one that nobody vouches for), [`restore`], [`report`] (what
//! became of everything), [`pace`]. Each works on a thread of its own, streams, and keeps some hundred kilobytes in memory; a restore also all
//! keys and registrations. Not here: who may ask (`doors/http/backup.rs`), and what Kubernetes has.

mod entries;
pub mod folders;
mod format;
mod pace;
mod report;
mod restore;
mod revisions;
#[cfg(test)]
mod sample_tests;
mod save;
#[cfg(test)]
mod tests;

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use pbx_asterisk::Life;
use pbx_support::role::Office;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, watch};

pub use self::format::Manifest;
pub use self::restore::Refusal as RestoreRefusal;
pub use self::revisions::Revisions;
pub use self::save::{Archive, Refusal as SaveRefusal};
use crate::task_queue::JobLine;
use crate::voicemail::restoring;
use crate::{Settings, astdb, registrations};

/// Idle timeout for a client.
const PATIENCE: Duration = Duration::from_mins(1);

/// The sources of backups and targets of restores. Cheap to clone.
#[derive(Clone)]
pub struct Backups {
    settings: Arc<Settings>,
    /// This node's role.
    role: watch::Receiver<Office>,
    /// The running Asterisk.
    asterisk: watch::Receiver<Option<Life>>,
    /// The replica of Asterisk's database.
    keys: JobLine<astdb::KeyReplica>,
    phones: JobLine<registrations::PhoneReplica>,
    /// The last configurations of this node.
    pub revisions: Revisions,
    /// One archive at a time is written or read.
    place: Arc<Semaphore>,
}

impl Backups {
    /// Also removes files left by a restore that a sidecar exit interrupted.
    pub(crate) fn new(
        settings: Arc<Settings>,
        role: watch::Receiver<Office>,
        asterisk: watch::Receiver<Option<Life>>,
        keys: JobLine<astdb::KeyReplica>,
        phones: JobLine<registrations::PhoneReplica>,
        revisions: Revisions,
    ) -> Self {
        let backups = Self {
            settings,
            role,
            asterisk,
            keys,
            phones,
            revisions,
            place: Arc::new(Semaphore::new(1)),
        };
        let folder = backups.voicemail();
        tokio::task::spawn_blocking(move || restoring::clear(&folder));
        backups
    }

    fn voicemail(&self) -> PathBuf {
        self.settings.asterisk.voicemail_folder()
    }

    fn spool(&self) -> PathBuf {
        let voicemail = self.voicemail();
        voicemail.parent().unwrap_or(&voicemail).to_owned()
    }

    fn is_active(&self) -> bool {
        self.role.borrow().is_active
    }

    fn take_place(&self) -> Option<OwnedSemaphorePermit> {
        self.place.clone().try_acquire_owned().ok()
    }
}
