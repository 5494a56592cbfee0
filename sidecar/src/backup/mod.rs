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

use tokio::sync::{OwnedSemaphorePermit, Semaphore, watch};

pub use self::format::Manifest;
pub use self::restore::Refusal as RestoreRefusal;
pub use self::revisions::Revisions;
pub use self::save::{Archive, Refusal as SaveRefusal};
use crate::config::Checked;
use crate::daemon::CoreView;
use crate::health::Life;
use crate::job_line::JobLine;
use crate::office::Office;
use crate::voicemail::restoring;
use crate::{astdb, phones};

/// Idle timeout for a client.
const PATIENCE: Duration = Duration::from_mins(1);

/// The sources of backups and targets of restores. Cheap to clone.
#[derive(Clone)]
pub struct Backups {
    pub checked: Arc<Checked>,
    pub core: watch::Receiver<CoreView>,
    /// The running Asterisk.
    pub asterisk: watch::Receiver<Option<Life>>,
    /// The replica of Asterisk's database.
    pub keys: JobLine<astdb::KeyReplica>,
    pub phones: JobLine<phones::PhoneReplica>,
    pub revisions: Revisions,
    /// One archive at a time is written or read.
    place: Arc<Semaphore>,
}

impl Backups {
    /// Also removes files left by a restore that a sidecar exit interrupted.
    pub fn new(
        checked: Arc<Checked>,
        core: watch::Receiver<CoreView>,
        asterisk: watch::Receiver<Option<Life>>,
        keys: JobLine<astdb::KeyReplica>,
        phones: JobLine<phones::PhoneReplica>,
        revisions: Revisions,
    ) -> Self {
        let backups = Self {
            checked,
            core,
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
        self.checked.file.asterisk.voicemail_folder()
    }

    fn spool(&self) -> PathBuf {
        let voicemail = self.voicemail();
        voicemail.parent().unwrap_or(&voicemail).to_owned()
    }

    fn is_active(&self) -> bool {
        Office::from(&*self.core.borrow()).is_active
    }

    fn take_place(&self) -> Option<OwnedSemaphorePermit> {
        self.place.clone().try_acquire_owned().ok()
    }
}
