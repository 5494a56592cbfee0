//! The files that survive a restart of the sidecar: the core's record (R7), its timings (R16) and the ledger, on tmpfs.
//!
//! Each has a spare, which is overwritten and then exchanged with it. So a kill leaves no half file, and a vote needs no new room when /run is full.
//!
//! A record from another boot is ignored. A reboot clears tmpfs; where the folder is on a disk, the stored boot ID reveals it.

use std::io::{self, Write as _};
use std::path::{Path, PathBuf};

use pbx_core::{BootTime, Record, TimingRange};
use pbx_crds::ledger::Ledger;
use pbx_support::fs;
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use thiserror::Error;

/// The types that statfs(2) gives tmpfs and ramfs.
const MEMORY_FS_TYPES: [rustix::fs::FsWord; 2] = [0x0102_1994, 0x8584_58f6];

const RECORD: &str = "record.json";
const TIMINGS: &str = "timings.json";
const FORCED: &str = "forced.json";
const SESSION: &str = "session.json";
/// Each fits into one block of a file system. The ledger does not, but the peers have it too.
const RESERVED: [&str; 4] = [RECORD, TIMINGS, FORCED, SESSION];

/// Why the folder of the record cannot be used.
#[derive(Debug, Error)]
pub enum RecordError {
    /// It does not exist and cannot be made.
    #[error(
        "cannot make the record folder {path}: make it, or set recordDir to a folder on tmpfs that this user may write"
    )]
    MakeFolder {
        /// The folder.
        path: PathBuf,
        /// The I/O error.
        #[source]
        source: io::Error,
    },
    /// There is no room for the files.
    #[error(
        "cannot reserve {path} for the record of votes: free some space there, and let this user write"
    )]
    Reserve {
        /// The file.
        path: PathBuf,
        /// The I/O error.
        #[source]
        source: io::Error,
    },
    /// A write failed.
    #[error("cannot write {path}")]
    Write {
        /// The file.
        path: PathBuf,
        /// The I/O error.
        #[source]
        source: io::Error,
    },
}

/// The folder with the record.
#[derive(Clone, Debug)]
pub struct RecordStore {
    folder: PathBuf,
    boot_id: String,
}

#[derive(Serialize, Deserialize)]
struct Stored<T> {
    boot_id: String,
    content: T,
}

/// The content of [`FORCED`].
#[derive(Serialize, Deserialize)]
#[serde(untagged, rename_all_fields = "camelCase")]
enum Forced {
    /// Format 1, which has no time.
    Undated(bool),
    /// Format 2: when a sidecar last ran with the word, by the boot clock.
    Dated { ran_at: BootTime },
}

/// The boot of this machine, as its Kubernetes node shows it. `PBXHA_BOOT_ID` names it where several nodes share one kernel.
#[expect(
    clippy::disallowed_methods,
    reason = "Asterisk cannot change this path"
)]
pub fn boot_id() -> String {
    let from_env = std::env::var("PBXHA_BOOT_ID").ok();
    let from_kernel = || std::fs::read_to_string("/proc/sys/kernel/random/boot_id").ok();
    let found = from_env.filter(|id| !id.is_empty()).or_else(from_kernel);
    found.unwrap_or_default().trim().to_owned()
}

impl RecordStore {
    /// Uses `folder`, making it if need be, and takes the room that votes need.
    pub fn open(folder: &Path) -> Result<Self, RecordError> {
        let failed = |source| RecordError::MakeFolder {
            path: folder.to_owned(),
            source,
        };
        fs::create_dir_all(folder).map_err(failed)?;
        if !is_in_memory(folder) {
            tracing::warn!(
                folder = %folder.display(),
                "the record is on a disk, and a failover waits while that is busy: set recordDir to a folder on tmpfs, such as /run/pbx-ha/record"
            );
        }
        for name in RESERVED {
            for path in [folder.join(name), spare_of(folder, name)] {
                reserve(&path).map_err(|source| RecordError::Reserve { path, source })?;
            }
        }
        Ok(Self {
            folder: folder.to_owned(),
            boot_id: boot_id(),
        })
    }

    /// The core's record of this boot, if there is one.
    pub fn read_record(&self) -> Option<Record> {
        self.read(RECORD)
    }

    /// Writes the core's record.
    pub fn write_record(&self, record: &Record) -> Result<(), RecordError> {
        self.write(RECORD, record)
    }

    /// The timings with which the last sidecar of this boot ran.
    pub fn read_timings(&self) -> Option<TimingRange> {
        self.read(TIMINGS)
    }

    /// Writes the core's timings.
    pub fn write_timings(&self, range: &TimingRange) -> Result<(), RecordError> {
        self.write(TIMINGS, range)
    }

    /// When a sidecar last ran with the word to serve without a majority (R20), if that was given in this boot and has not ended.
    pub fn read_forced(&self, now: BootTime) -> Option<BootTime> {
        match self.read(FORCED)? {
            Forced::Dated { ran_at } => Some(ran_at),
            // A sidecar that is stopped writes its record last. One without a usable time counts as old.
            Forced::Undated(is_forced) => is_forced.then(|| {
                let written = fs::metadata(self.folder.join(RECORD)).and_then(|it| it.modified());
                let age = written.ok().and_then(|it| it.elapsed().ok());
                age.map_or(BootTime::default(), |age| now.before(age))
            }),
        }
    }

    /// Keeps that word, or ends it.
    pub fn write_forced(&self, ran_at: Option<BootTime>) -> Result<(), RecordError> {
        let forced = ran_at.map_or(Forced::Undated(false), |ran_at| Forced::Dated { ran_at });
        self.write(FORCED, &forced)
    }

    /// The ledger of this boot, or an empty one.
    pub fn read_ledger(&self) -> Ledger {
        self.read("ledger.json").unwrap_or_default()
    }

    /// Writes the ledger.
    pub fn write_ledger(&self, ledger: &Ledger) -> Result<(), RecordError> {
        self.write("ledger.json", ledger)
    }

    /// The start time of a new heartbeat session: `wall_us`, but always later than the previous session's, even if the clock was set back.
    pub fn begin_session(&self, wall_us: u64) -> u64 {
        let before: u64 = self.read(SESSION).unwrap_or(0);
        let begins = wall_us.max(before + 1);
        if let Err(error) = self.write(SESSION, &begins) {
            // Peers can still recognise the next session as new by its echo.
            tracing::warn!(
                error = %pbx_crds::error_chain::chain(&error),
                "cannot record the start of the heartbeat session"
            );
        }
        begins
    }

    fn read<T: DeserializeOwned>(&self, name: &str) -> Option<T> {
        let text = fs::read(self.folder.join(name)).ok()?;
        let stored: Stored<T> = serde_json::from_slice(&text).ok()?;
        (stored.boot_id == self.boot_id).then_some(stored.content)
    }

    fn write<T: Serialize>(&self, name: &str, content: &T) -> Result<(), RecordError> {
        let path = self.folder.join(name);
        let failed = |source| RecordError::Write {
            path: path.clone(),
            source,
        };
        let stored = Stored {
            boot_id: self.boot_id.clone(),
            content,
        };
        let text = serde_json::to_vec(&stored).map_err(|error| failed(error.into()))?;
        let spare = spare_of(&self.folder, name);
        overwrite(&spare, &text).map_err(failed)?;
        // The file may not exist yet, and not every file system can exchange.
        fs::exchange(&spare, &path)
            .or_else(|_| fs::rename(&spare, &path))
            .map_err(failed)
    }
}

fn spare_of(folder: &Path, name: &str) -> PathBuf {
    folder.join(format!(".{name}"))
}

/// Gives an empty file a block. A blank line reads as no content.
fn reserve(path: &Path) -> io::Result<()> {
    let mut file = fs::open_or_create(path)?;
    if file.metadata()?.len() == 0 {
        file.write_all(b"\n")?;
    }
    Ok(())
}

/// Does not empty the file first: another program could take its block.
fn overwrite(path: &Path, bytes: &[u8]) -> io::Result<()> {
    let mut file = fs::open_or_create(path)?;
    file.write_all(bytes)?;
    file.set_len(bytes.len() as u64)
}

/// On a disk each vote, and so each move of the role, waits for whatever else is written there.
fn is_in_memory(folder: &Path) -> bool {
    let kind = rustix::fs::statfs(folder).map(|found| found.f_type);
    kind.is_ok_and(|kind| MEMORY_FS_TYPES.contains(&kind))
}

#[cfg(test)]
#[path = "record_sample_tests.rs"]
mod sample_tests;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tmpfs_is_distinguished_from_other_file_systems() {
        let is_in_memory = |folder: &str| is_in_memory(Path::new(folder));
        assert!(is_in_memory("/dev/shm") && !is_in_memory("/proc"));
        assert!(!is_in_memory("/none"));
    }

    #[test]
    fn a_later_session_begins_later_whatever_the_clock_says() {
        let folder = tempfile::tempdir().unwrap();
        let store = RecordStore::open(folder.path()).unwrap();
        let begins = [5_000, 7_000, 3_000, 7_001, 8_000].map(|wall| store.begin_session(wall));
        assert_eq!(begins, [5_000, 7_000, 7_001, 7_002, 8_000]);
    }

    #[test]
    fn writes_use_only_the_files_that_the_start_has_reserved() {
        use std::os::unix::fs::MetadataExt as _;

        let folder = tempfile::tempdir().unwrap();
        let store = RecordStore::open(folder.path()).unwrap();
        let entries = || fs::read_dir(folder.path()).unwrap().flatten();
        let reserved: Vec<_> = entries().map(|it| fs::open(it.path()).unwrap()).collect();
        assert_eq!(store.read_record(), None);
        // Longer and shorter contents, in both files.
        for at in [Some(1 << 60), Some(1 << 50), Some(1), None, Some(2)] {
            store.write_forced(at.map(BootTime)).unwrap();
            let restarted = RecordStore::open(folder.path()).unwrap();
            assert_eq!(restarted.read_forced(BootTime(0)), at.map(BootTime));
        }
        assert_eq!(entries().count(), reserved.len());
        for file in reserved {
            let found = file.metadata().unwrap();
            assert!(found.nlink() == 1 && found.len() > 0);
        }
    }

    #[test]
    fn the_record_keeps_the_votes_that_can_resume_asterisk() {
        let folder = tempfile::tempdir().unwrap();
        let store = RecordStore::open(folder.path()).unwrap();
        let earlier = include_str!("samples/0.5.0/record.json");
        let mut record = serde_json::from_str::<Stored<Record>>(earlier)
            .unwrap()
            .content;
        assert_eq!(record.resumable, None);
        let resumable = r#"{"epoch":5,"cause":"QuorumLost","votes":[null,[7,5],null,null,null]}"#;
        record.resumable = Some(serde_json::from_str(resumable).unwrap());
        store.write_record(&record).unwrap();
        assert_eq!(store.read_record(), Some(record));
    }

    #[test]
    fn a_record_of_another_boot_is_none() {
        let folder = tempfile::tempdir().unwrap();
        let mut store = RecordStore::open(folder.path()).unwrap();
        let mut ledger = Ledger::default();
        ledger.own.insert(
            "a".into(),
            pbx_crds::ledger::OwnCounts {
                asterisk_restarts: 1,
                suppressed: 0,
            },
        );
        store.write_ledger(&ledger).unwrap();
        assert_eq!(store.read_ledger(), ledger);
        store.boot_id = "another".into();
        assert_eq!(store.read_ledger(), Ledger::default());
    }
}
