//! Collects the call records that Asterisk writes into files (CDR, CEL, `queue_log`), so that every node has those of all nodes.
//!
//! ```text
//!  /var/log/asterisk ── collector ──► this node's segments ══ file replication ══► all nodes' segments ── reader ──► HTTP
//! ```
//!
//! Each node appends only to segments of its own, so no two nodes ever change the same file.
//!
//! Reading order: `log_files` (which of Asterisk's files hold records), `position` (how far one was read, through any rotation), `segment` (the
//! stored format), `collector`, `reader`, and this file's loop. Not here: the HTTP route, and pausing a standby's `queue_log` (`pbx_asterisk::queue_log`).

mod collector;
mod log_files;
mod position;
mod reader;
mod segment;
#[cfg(test)]
mod tests;

use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::time::Duration;

use axum::body::Bytes;
use futures::Stream;
use jiff::Timestamp;
use pbx_asterisk::disk_thread::DiskThread;
use pbx_asterisk::queue_log::QueueLog;
use pbx_crds::copied_folders::{CALL_RECORD_RETENTION_DAYS, CALL_RECORDS};
use pbx_crds::error_chain::chain;
use pbx_support::poll_gate::PollGate;
use pbx_support::role::{REPLICATION_DELAY, RoleState};
use pbx_support::watch::Latest as _;
use tokio::sync::watch;

use self::collector::Collector;
pub(crate) use self::log_files::is_followed;
use self::log_files::{LOG_DIR, is_kind};
use self::reader::Reader;
use crate::Settings;
use crate::status::ReplicationStatus;

const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Why a node serves no records.
#[derive(Debug, thiserror::Error)]
pub enum CallRecordsError {
    /// The name is not that of a file with records.
    #[error(
        "{0} is no file with call records: ask for cdr-csv/Master.csv, cdr-custom/NAME, cel-custom/NAME or queue_log"
    )]
    UnknownFile(String),
    /// This node has none.
    #[error(
        "this node keeps no call records: it only votes, asterisk.callRecordRetentionDays is 0, or the sidecar cannot see /var/spool/asterisk \
         (with network.mode Host set asterisk.storage)"
    )]
    NotCollected,
}

/// The call records of all nodes, as this node has them. Cheap to clone.
#[derive(Clone)]
pub struct CallRecords {
    /// None on a node without Asterisk's spool.
    disk: Option<DiskThread<Worker>>,
    is_enabled: bool,
}

/// What the disk thread owns.
struct Worker {
    collector: Collector,
    folder: PathBuf,
    queue_log: QueueLog,
    status: watch::Sender<ReplicationStatus>,
    has_failed: bool,
}

impl Worker {
    /// Copies some of the new records; returns whether more are waiting.
    fn collect(&mut self) -> bool {
        let queue_log = self.queue_log.settings();
        let queue_log = queue_log.map(|settings| settings.file_name.as_str());
        let result = self.collector.collect(queue_log, Timestamp::now());
        let problem = result.as_ref().err().map(|error| chain(error));
        self.status.send_if_modified(|status| {
            let has_changed = status.call_records_error != problem;
            if has_changed && let Some(error) = &problem {
                tracing::error!(%error, "cannot collect call records: they stay in Asterisk's files until this is corrected");
            }
            status.call_records_error = problem;
            has_changed
        });
        self.has_failed = result.is_err();
        result.unwrap_or(false)
    }

    /// Whether nothing is to be done until inotify reports a change.
    fn watch(&self) -> bool {
        !self.has_failed && self.collector.watch()
    }
}

impl CallRecords {
    /// Starts collecting, for as long as the sidecar lives.
    pub(crate) fn start(
        settings: &Settings,
        role: watch::Receiver<RoleState>,
        status: watch::Sender<ReplicationStatus>,
    ) -> Self {
        let asterisk = &settings.asterisk;
        let local = |path: &str| asterisk.file_system().join(path.trim_start_matches('/'));
        let (folder, days) = (local(CALL_RECORDS), asterisk.call_record_retention_days);
        let days = days.unwrap_or(CALL_RECORD_RETENTION_DAYS);
        let has_spool = !settings.is_vote_only && folder.parent().is_some_and(Path::is_dir);
        let worker = Worker {
            collector: Collector::new(local(LOG_DIR), folder.clone(), &settings.node, days),
            folder,
            queue_log: QueueLog::new(&asterisk.config_dir),
            status,
            has_failed: false,
        };
        let disk = has_spool.then(|| DiskThread::start("call-records", worker));
        let disk = disk.transpose().unwrap_or_else(|error| {
            tracing::error!(%error, "cannot start the disk thread: call records are not collected");
            None
        });
        let records = Self {
            disk,
            is_enabled: days > 0,
        };
        if has_spool {
            tokio::spawn(records.clone().run(role));
        }
        records
    }

    async fn run(self, mut role: watch::Receiver<RoleState>) {
        let Some(disk) = &self.disk else { return };
        let (mut was_active, mut gate) = (false, PollGate::default());
        loop {
            let is_active = role.latest().is_active;
            if std::mem::replace(&mut was_active, is_active) != is_active {
                tokio::time::sleep(REPLICATION_DELAY).await;
                self.flush().await;
            }
            // Only the active's deletions reach the other nodes.
            let poll = move |worker: &mut Worker| {
                if is_active {
                    worker.collector.remove_expired(Timestamp::now());
                }
                (worker.collect(), worker.watch())
            };
            if let (false, is_watched) = disk.run(poll).await {
                tokio::select! {
                    () = gate.wait(POLL_INTERVAL, is_watched) => {}
                    Ok(()) = role.changed(), if is_watched => {}
                }
            }
        }
    }

    /// Copies all records that Asterisk has written by now, durably, and closes the segment: later records go into a new file.
    pub(crate) async fn flush(&self) {
        let Some(disk) = &self.disk else { return };
        while disk.run(Worker::collect).await {}
        disk.run(|worker| worker.collector.close_segment()).await;
    }

    /// The records that were written to `file` (`cdr-csv/Master.csv`) on any node within `period`, oldest first. The stream ends with an error if
    /// some could not be read.
    pub fn read(
        &self,
        file: &str,
        period: Range<Timestamp>,
    ) -> Result<impl Stream<Item = io::Result<Bytes>> + use<>, CallRecordsError> {
        let disk = self.disk.clone().filter(|_| self.is_enabled);
        let disk = disk.ok_or(CallRecordsError::NotCollected)?;
        if !is_kind(file) {
            return Err(CallRecordsError::UnknownFile(file.to_owned()));
        }
        let reader = Reader::new(file.to_owned(), period);
        Ok(futures::stream::unfold(reader, move |mut reader| {
            let disk = disk.clone();
            async move {
                let next = move |worker: &mut Worker| {
                    let chunk = reader.next_chunk(&worker.folder)?;
                    Some((chunk.map(Bytes::from).map_err(io::Error::other), reader))
                };
                disk.run(next).await
            }
        }))
    }
}
