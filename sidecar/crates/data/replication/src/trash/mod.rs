//! Keeps what was deleted on the active for a time, so that a wrong `rm -rf` can be undone.
//!
//! Reading order: `batch` (the format on disk), `store` (adding and removing, within the limits), `listing` (choosing items), `metrics`, and this file's loop. Not here: restoring,
//! which is a restore of an archive (`backup/`).

mod batch;
mod listing;
mod metrics;
mod store;
#[cfg(test)]
mod tests;

use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use jiff::Timestamp;
use pbx_asterisk::disk_thread::DiskThread;
use pbx_support::clock::coalescing_timer::sleep_coalesced;

pub use self::listing::{Item, TrashedFile};
pub use self::listing::{Listing, Selection};
pub(crate) use self::metrics::TrashMetrics;
use self::store::{DiskSpace, Store};
use crate::Settings;
use crate::disk::DiskError;

/// As Asterisk sees it.
pub const FOLDER: &str = "/var/spool/asterisk/pbx-ha-trash";
/// How often a trash that holds something checks its age and the free space. The sensor `Disk` reads every 10 s.
const CHECK_INTERVAL: Duration = Duration::from_millis(2400);

/// This node's trash. Its methods block on the disk, and need a thread of Asterisk's user. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Trash(Arc<Mutex<Store>>);

impl Trash {
    /// Starts the task that removes what has expired, or is in the way.
    pub fn start(settings: &Settings, metrics: TrashMetrics) -> Self {
        let retention = if settings.is_vote_only {
            Duration::ZERO
        } else {
            settings.asterisk.trash_retention()
        };
        let trash = Self::new(&settings.asterisk.file_system(), retention, metrics);
        match DiskThread::start("trash", trash.clone()) {
            Ok(disk) => drop(tokio::spawn(trash.clone().run(disk))),
            Err(error) => {
                tracing::error!(%error, "cannot start the disk thread: nothing in the trash expires");
            }
        }
        trash
    }

    /// A trash of a day below this root folder, without the task.
    #[cfg(any(test, feature = "fixtures"))]
    pub fn in_folder(file_system: &Path) -> Self {
        pbx_support::fs::create_dir_all(file_system.join("var/spool/asterisk"))
            .expect("the folder of a test");
        let retention = Duration::from_hours(24);
        Self::new(file_system, retention, TrashMetrics::default())
    }

    fn new(file_system: &Path, retention: Duration, metrics: TrashMetrics) -> Self {
        let root = file_system.join(FOLDER.trim_start_matches('/'));
        Self(Arc::new(Mutex::new(Store::new(root, retention, metrics))))
    }

    /// Takes one item: a file, a link, or the files of a message, each as the sidecar and as Asterisk see it. They are gone from their place afterwards,
    /// also if the trash cannot keep them.
    pub fn discard_files(&self, files: &[(PathBuf, PathBuf)]) -> Result<(), DiskError> {
        self.store().discard_files(files, Timestamp::now())
    }

    /// Moves a file out of the trash.
    pub fn take_out(&self, file: &TrashedFile, to: &Path) -> std::io::Result<()> {
        self.store().take_out(&file.in_trash, to)
    }

    /// Takes deleted keys of AstDB, with their last values.
    pub fn discard_keys(&self, keys: &[(String, String)]) {
        self.store().discard_keys(keys, Timestamp::now());
    }

    /// Removes the oldest items if that ends the lack of space which `error` tells of; returns whether it removed any.
    pub fn make_room(&self, error: &DiskError) -> bool {
        let DiskError::NoSpace { path, needed, free } = error else {
            return false;
        };
        let helps = self.store().bytes_on_disk_of(path) >= needed - free;
        if helps {
            self.drop_oldest(needed - free);
        }
        helps
    }

    fn drop_oldest(&self, bytes: u64) {
        let mut freed = 0;
        // One batch at a time, so that replication can go on between two.
        while freed < bytes
            && let Some(batch_bytes) = self.store().drop_oldest()
        {
            freed += batch_bytes;
        }
    }

    /// Whether the trash keeps nothing.
    pub fn is_empty(&self) -> bool {
        self.store().is_empty()
    }

    /// Removes everything, also what a person or another release has put there.
    pub fn empty(&self) -> std::io::Result<()> {
        while self.store().remove_oldest().is_some() {}
        self.store().remove_rest()
    }

    async fn run(self, disk: DiskThread<Self>) {
        loop {
            disk.run(|trash| trash.check(Timestamp::now())).await;
            sleep_coalesced(CHECK_INTERVAL).await;
            while self.0.try_lock().is_ok_and(|store| store.is_empty()) {
                sleep_coalesced(CHECK_INTERVAL).await;
            }
        }
    }

    fn check(&self, now: Timestamp) {
        while self.store().expire_oldest(now) {}
        let space = self.store().disk_space();
        if let Some(space) = space {
            self.give_way(space);
        }
    }

    fn give_way(&self, space: DiskSpace) {
        let excess = self.store().excess_bytes(space);
        self.drop_oldest(excess);
    }

    fn store(&self) -> MutexGuard<'_, Store> {
        let mut store = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        store.load_once();
        store
    }
}
