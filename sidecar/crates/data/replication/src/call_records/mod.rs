//! Collects the call records that Asterisk writes into files (CDR, CEL, `queue_log`), so that every node has those of all nodes.
//!
//! ```text
//!  /var/log/asterisk ── collector ──► this node's segments ══ file replication ══► all nodes' segments ── reader ──► HTTP
//! ```
//!
//! Each node appends only to segments of its own, so no two nodes ever change the same file.
//!
//! Reading order: `log_files` (which of Asterisk's files hold records), `position` (how far one was read, through any rotation), `segment` (the
//! stored format), `collector` (with `takeover` and `earlier`), `reader`, `upkeep` (joining and expiry), `merged` (a server's ordinary files), and this file's loop. Not here: the HTTP route, and pausing a standby's `queue_log` (`pbx_asterisk::queue_log`).

mod collector;
mod earlier;
mod log_files;
mod merged;
mod position;
mod queue_calls;
mod reader;
mod segment;
mod takeover;
#[cfg(test)]
mod tests;
mod upkeep;

use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use axum::body::Bytes;
use futures::Stream;
use jiff::Timestamp;
use pbx_asterisk::disk_thread::DiskThread;
use pbx_asterisk::queue_log::QueueLog;
use pbx_crds::Reason;
use pbx_crds::copied_folders::{CALL_RECORDS, EARLIER_RECORDS_WANTED};
use pbx_crds::error_chain::chain;
use pbx_support::poll_gate::{PollGate, watch_contents, watch_names};
use pbx_support::problems;
use pbx_support::role::{REPLICATION_DELAY, RoleState};
use pbx_support::watch::Latest as _;
use tokio::sync::watch;

use self::collector::{Collector, Scope};
pub(crate) use self::log_files::is_followed;
use self::log_files::{LOG_DIR, is_kind};
use self::merged::Merged;
use self::reader::{Reader, list_numbered};
use crate::Settings;

const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// How often old segments are joined.
const JOIN_HOURS: i64 = 6;
/// The pause after an update of a server's ordinary files, as a multiple of its time.
const MERGE_PAUSE_FACTOR: u32 = 50;
const MAX_MERGE_PAUSE: Duration = Duration::from_secs(30);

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
        "this node keeps no call records: it only votes, asterisk.callRecordRetentionDays is 0, or the sidecar cannot see /var/spool/asterisk"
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
    node: String,
    has_failed: bool,
    retention_days: Option<u32>,
    /// The hour of the last upkeep, and whether this node was active then.
    kept_up: Option<(i64, bool)>,
}

impl Worker {
    /// Copies some of the new records; returns whether more are waiting.
    fn collect(&mut self) -> bool {
        let queue_log = self.queue_log.settings();
        self.collector.has_utc_times = queue_log.map(|it| it.has_cdr_in_utc);
        let queue_log = queue_log.map(|settings| settings.file_name.as_str());
        let result = self.collector.collect(queue_log, Timestamp::now());
        let error = result.as_ref().err().map(|error| chain(error));
        let message =
            (error.as_ref()).map(|it| format!("new call records stay on this node: {it}"));
        if problems::publish(Reason::CallRecordsFailed, message)
            && let Some(error) = error
        {
            tracing::error!(%error, "cannot collect call records: they stay in Asterisk's files until this is corrected");
        }
        self.has_failed = result.is_err();
        result.unwrap_or(false)
    }

    /// Once an hour. Only the active's deletions reach the other nodes.
    fn keep_up(&mut self, is_active: bool, now: Timestamp) {
        let hour = segment::hour_of(now);
        if self.kept_up.replace((hour, is_active)) == Some((hour, is_active)) {
            return;
        }
        let expired = self.retention_days.filter(|_| is_active);
        let expired = expired.map(|days| upkeep::remove_expired(&self.folder, days, now));
        let joined =
            (is_active && hour % JOIN_HOURS == 0).then(|| upkeep::join_old(&self.folder, now));
        for error in expired.into_iter().chain(joined).filter_map(Result::err) {
            tracing::warn!(error = %chain(&error), "old call records stay as they are");
        }
        let message = upkeep::is_large(&self.folder).then(|| format!(
            "the call records on {} take more room than their disk has left: enlarge it, or set asterisk.callRecordRetentionDays",
            self.node
        ));
        problems::publish(Reason::CallRecordsLarge, message);
    }

    /// Whether nothing is to be done until inotify reports a change.
    fn watch(&self) -> bool {
        !self.has_failed && self.collector.watch()
    }
}

impl CallRecords {
    /// Starts collecting, for as long as the sidecar lives.
    pub(crate) fn start(settings: &Settings, role: watch::Receiver<RoleState>) -> Self {
        let asterisk = &settings.asterisk;
        let local = |path: &str| asterisk.file_system().join(path.trim_start_matches('/'));
        let (folder, days) = (local(CALL_RECORDS), asterisk.call_record_retention_days);
        let scope = match days {
            Some(0) => Scope::Nothing,
            _ if local(EARLIER_RECORDS_WANTED).exists() => Scope::All,
            _ => Scope::New,
        };
        let has_spool = !settings.is_vote_only && folder.parent().is_some_and(Path::is_dir);
        if has_spool && !settings.is_in_pod {
            tokio::spawn(merge(Merged::new(local(LOG_DIR)), folder.clone()));
        }
        let worker = Worker {
            collector: Collector::new(local(LOG_DIR), folder.clone(), &settings.node, scope),
            folder,
            queue_log: QueueLog::new(&asterisk.config_dir),
            node: settings.node.clone(),
            has_failed: false,
            retention_days: days,
            kept_up: None,
        };
        let disk = has_spool.then(|| DiskThread::start("call-records", worker));
        let disk = disk.transpose().unwrap_or_else(|error| {
            tracing::error!(%error, "cannot start the disk thread: call records are not collected");
            None
        });
        let records = Self {
            disk,
            is_enabled: scope != Scope::Nothing,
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
            let poll = move |worker: &mut Worker| {
                worker.keep_up(is_active, Timestamp::now());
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

/// Keeps a server's ordinary files up to date, on a thread of its own: a pass may read all records, and must not hold up a move's flush.
async fn merge(merged: Merged, folder: PathBuf) {
    let Ok(disk) = DiskThread::start("merged-records", (merged, folder)) else {
        return tracing::error!(
            "cannot start a thread: the call records of all servers are not kept as files"
        );
    };
    let update = |(merged, folder): &mut (Merged, PathBuf)| {
        let days = list_numbered(folder, segment::parse_day).unwrap_or_default();
        let is_watched = watch_names(folder) && days.last().is_none_or(|it| watch_contents(&it.1));
        (merged.update(folder).map_err(|it| chain(&it)), is_watched)
    };
    let (mut gate, mut before) = (PollGate::default(), Ok(()));
    loop {
        let began = Instant::now();
        let (result, is_watched) = disk.run(update).await;
        if let (Err(error), Ok(())) = (&result, &before) {
            tracing::error!(
                error,
                "the files with the call records of all servers are not up to date"
            );
        }
        let pause = (began.elapsed() * MERGE_PAUSE_FACTOR).clamp(POLL_INTERVAL, MAX_MERGE_PAUSE);
        gate.wait(pause, is_watched && result.is_ok()).await;
        before = result;
    }
}
