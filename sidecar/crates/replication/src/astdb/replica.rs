//! The AstDB replica's state machine: tracks keys, replicates them to the peers, and updates the local Asterisk. Pure: time and events in, steps out.
//!
//! Nothing is deleted when in doubt. Each database records the epoch in which it last matched the active's ([`EPOCH_KEY`]), and an active announces the
//! epoch whose data it inherited. A peer deletes or overwrites keys only if the active inherited the peer's data; otherwise it sets them aside first
//! ([`KEPT_FAMILY`]). So a node with an empty or old database can serve without destroying saved data.
//!
//! [`EPOCH_KEY`]: super::queries::EPOCH_KEY
//! [`KEPT_FAMILY`]: super::families::KEPT_FAMILY

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use pbx_core::BootTime;
use pbx_support::role::{REPLICATION_DELAY, RoleState, SCAN_DELAY};

use super::change_log::{ChangeLog, LocalValue, MAX_KEYS};
use super::cursors::{Batch, Cursors};
use super::families::is_replicated;
use super::queries::{AstDbRow, MAX_KEY_BYTES, MAX_VALUE_BYTES, QueryResult, ReadPosition};

/// How often the active polls for changes.
const POLL_INTERVAL: Duration = Duration::from_millis(1200);
/// Interval of full reads, which catch values updated in place. Asterisk itself never updates in place.
const FULL_READ_INTERVAL: Duration = Duration::from_mins(10);
/// Retry delay after a failed request to Asterisk.
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// Keys that are written at a time.
const WRITE_BATCH_SIZE: usize = 64;
/// A replica does not count as inherited if the active served this long without replicating.
const MAX_REPLICATION_GAP: Duration = Duration::from_secs(10);

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    /// Send the batch to this peer, then call [`AstDbReplica::on_sent`].
    Replicate(usize, Batch),
    /// Ask Asterisk; the answer goes to [`AstDbReplica::on_query_result`].
    Read(ReadPosition),
    /// Write the changes to Asterisk, then call [`AstDbReplica::on_done`].
    Write(Vec<Change>),
    /// Record this epoch in the database, then call [`AstDbReplica::on_done`].
    RecordEpoch(u64),
}

/// A pending write to Asterisk's database.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Change {
    pub key: Arc<str>,
    /// The current value.
    pub before: Option<Box<str>>,
    /// The new value; none deletes the key.
    pub value: Option<Box<str>>,
    /// The existing value is set aside first.
    pub keeps_old_value: bool,
}

/// State for one Asterisk process.
#[derive(Debug)]
struct ProcessState {
    position: ReadPosition,
    /// A full read has completed.
    was_read: bool,
    /// In this read the database is authoritative; otherwise the change log is. On a standby, keys that the active has sent meanwhile are excepted.
    is_authoritative: bool,
    /// The last read failed.
    is_unreadable: bool,
    in_flight: Option<Step>,
    /// Earliest time of the next write.
    write_at: BootTime,
    /// Earliest time at which the epoch is recorded. Asterisk looks up no contact while it commits, and the first calls after a promotion need theirs.
    record_epoch_at: BootTime,
    /// Earliest time of the next read.
    poll_at: BootTime,
    /// Time of the last full read.
    full_read_at: BootTime,
}

/// The active that sent the last full list.
#[derive(Clone, Copy, Debug)]
struct Source {
    epoch: u64,
    successor_of: u64,
}

/// The result of restoring a key from a backup.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RestoreOutcome {
    /// The key will be written to Asterisk and replicated.
    Written,
    /// The key already has this value.
    Unchanged,
    /// The key exists with another value.
    Conflict,
    /// The key is specific to a node, or too long.
    Ineligible,
    /// There are too many keys.
    Full,
}

#[derive(Debug, Default)]
pub struct AstDbReplica {
    role: RoleState,
    change_log: ChangeLog,
    peers: Cursors,
    process: Option<ProcessState>,
    /// Keys whose value in Asterisk differs from the wanted one.
    pending: BTreeSet<Arc<str>>,
    source: Option<Source>,
    /// A full list is being received.
    is_listing: bool,
    /// The epoch recorded in this node's database.
    synced_epoch: u64,
    /// On the active: the epoch whose data it inherited, once known.
    successor_of: Option<u64>,
    disconnected_since: Option<BootTime>,
    /// Another node served until then.
    other_active_until: BootTime,
    pending_since: Option<BootTime>,
    has_logged_error: bool,
}

impl AstDbReplica {
    /// The role or the epoch may have changed.
    pub fn on_role_change(&mut self, now: BootTime, role: RoleState) {
        let before = std::mem::replace(&mut self.role, role);
        if before.has_active && !before.is_active {
            self.other_active_until = now;
        }
        if !role.is_active {
            if before.is_active {
                self.peers = Cursors::default();
            }
            return;
        }
        if before.is_active && before.epoch == role.epoch {
            return;
        }
        let missed = self
            .disconnected_since
            .map(|since| self.other_active_until.since(since));
        let is_behind = missed.is_some_and(|missed| missed > MAX_REPLICATION_GAP);
        self.successor_of = is_behind.then_some(0);
        self.is_listing = false;
        if let Some(process) = self.process.as_mut().filter(|process| process.was_read) {
            process.position = ReadPosition::START;
            process.record_epoch_at = now.after(REPLICATION_DELAY);
            process.poll_at = now.after(SCAN_DELAY);
        }
    }

    /// Asterisk is fully booted, or has ended.
    pub fn on_asterisk(&mut self, now: BootTime, is_running: bool) {
        self.pending.clear();
        for (_, entry) in self.change_log.iter_mut() {
            entry.local = LocalValue::Current;
        }
        self.process = is_running.then_some(ProcessState {
            position: ReadPosition::START,
            was_read: false,
            is_authoritative: true,
            is_unreadable: false,
            in_flight: None,
            write_at: now,
            record_epoch_at: now,
            poll_at: now,
            full_read_at: now,
        });
    }

    /// The answer to a [`Step::Read`].
    pub fn on_query_result(&mut self, now: BootTime, result: QueryResult) {
        let Some(process) = &mut self.process else {
            return;
        };
        let request = process.in_flight.take();
        let before = process.position;
        if request != Some(Step::Read(before)) {
            return;
        }
        process.is_unreadable = false;
        process.position = before.after(&result);
        process.poll_at = now;
        if before == ReadPosition::START {
            self.synced_epoch = result.synced_epoch;
            process.full_read_at = now;
            let is_older = self
                .source
                .is_some_and(|source| self.synced_epoch < source.epoch);
            process.is_authoritative =
                self.source.is_none() || self.role.is_active && (process.was_read || !is_older);
            for (_, entry) in self.change_log.iter_mut() {
                entry.row_id = 0;
            }
        }
        match (before, process.position) {
            (ReadPosition::FullScan(_, since), after) => {
                let (is_authoritative, since) =
                    (process.is_authoritative, since.unwrap_or(result.counts));
                for row in result.rows {
                    // A row written since the read began is newer than the change log's value.
                    let is_new = self.role.is_active && row.row_id > since.max_row_id;
                    self.on_row(row, is_authoritative || is_new);
                }
                if let ReadPosition::Complete(_) = after {
                    self.on_full_read(now, is_authoritative);
                }
            }
            (_, after) => {
                if matches!(after, ReadPosition::Complete(_)) && before.has_deletions(&result) {
                    self.find_deleted(&result);
                }
                for row in result.rows {
                    self.on_row(row, true);
                }
                if !matches!(after, ReadPosition::Incremental(..))
                    && let Some(process) = &mut self.process
                {
                    process.poll_at = now.after(POLL_INTERVAL);
                }
            }
        }
    }

    fn on_row(&mut self, row: AstDbRow, is_authoritative: bool) {
        if !is_replicated(&row.key) {
            return;
        }
        let value = row.value.filter(|_| row.key.len() <= MAX_KEY_BYTES);
        let Some(value) = value else {
            self.log_error_once(&row.key, "it is too long");
            if let Some(entry) = self.change_log.get_mut(&row.key) {
                entry.row_id = row.row_id;
            }
            return;
        };
        let known = self.change_log.get_mut(&row.key);
        let found = Some(value.as_str());
        let is_from_active =
            !self.role.is_active && known.as_ref().is_some_and(|entry| entry.is_listed);
        let is_authoritative = is_authoritative && !is_from_active;
        match known {
            Some(entry) if entry.value.as_deref() == found => entry.local = LocalValue::Current,
            // The write that replaces this value is still pending.
            Some(entry) if matches!(&entry.local, LocalValue::Outdated(old) if old.as_deref() == found) =>
            {
                entry.row_id = row.row_id;
                return;
            }
            Some(entry) if !is_authoritative => {
                entry.local = LocalValue::Outdated(Some(value.into()));
                entry.row_id = row.row_id;
                self.enqueue(&row.key);
                return;
            }
            None if !is_authoritative => {
                self.change_log
                    .add_local_only(&row.key, row.row_id, value.into());
                self.enqueue(&row.key);
                return;
            }
            _ => {
                if self.change_log.put_local(&row.key, &value).is_none() {
                    return self.log_error_once(&row.key, "there are too many keys");
                }
            }
        }
        if let Some(entry) = self.change_log.get_mut(&row.key) {
            entry.local = LocalValue::Current;
            entry.row_id = row.row_id;
        }
        self.pending.remove(&*row.key);
    }

    /// Ends a full read: keys that were not seen are absent from the database.
    fn on_full_read(&mut self, now: BootTime, is_authoritative: bool) {
        let mut deleted = Vec::new();
        for (key, entry) in self
            .change_log
            .iter_mut()
            .filter(|(_, entry)| entry.row_id == 0)
        {
            let is_authoritative = is_authoritative && (self.role.is_active || !entry.is_listed);
            if entry.value.is_none() {
                entry.local = LocalValue::Current;
            } else if is_authoritative && entry.local == LocalValue::Current {
                deleted.push(key.clone());
            } else {
                entry.local = LocalValue::Outdated(None);
                self.pending.insert(key.clone());
            }
        }
        for key in deleted {
            self.change_log.delete(&key);
            if let Some(entry) = self.change_log.get_mut(&key) {
                entry.local = LocalValue::Current;
            }
        }
        if let Some(process) = &mut self.process {
            process.was_read = true;
            process.poll_at = now.after(POLL_INTERVAL);
        }
    }

    /// Rows that are gone, or whose number another key has now.
    fn find_deleted(&mut self, result: &QueryResult) {
        let existing: BTreeSet<i64> = result.row_ids.iter().copied().collect();
        let new: BTreeMap<i64, &str> = result
            .rows
            .iter()
            .map(|row| (row.row_id, &*row.key))
            .collect();
        let is_gone = |key: &str, row: i64| {
            row != 0
                && (!existing.contains(&row) || new.get(&row).is_some_and(|other| *other != key))
        };
        let all = self.change_log.iter();
        let gone = all.filter(|(key, entry)| is_gone(key, entry.row_id));
        let gone: Vec<Arc<str>> = gone.map(|(key, _)| key.clone()).collect();
        for key in gone {
            let is_pending = self.pending.contains(&key);
            if !is_pending {
                self.change_log.delete(&key);
            }
            if let Some(entry) = self.change_log.get_mut(&key) {
                entry.row_id = 0;
                entry.local = if is_pending {
                    LocalValue::Outdated(None)
                } else {
                    LocalValue::Current
                };
            }
        }
    }

    /// Applies a batch from the active.
    pub fn on_batch(&mut self, batch: Batch) {
        let is_stale = self.source.is_some_and(|source| source.epoch > batch.epoch);
        if self.role.is_active || is_stale {
            return;
        }
        self.disconnected_since = None;
        if batch.begins_list {
            self.is_listing = true;
            self.change_log.begin_list();
        }
        for (key, value) in batch.keys {
            if !is_replicated(&key) {
                continue;
            }
            match self.change_log.put(&key, &value) {
                Some(true) => self.enqueue(&key),
                Some(false) => {}
                None => self.log_error_once(&key, "there are too many keys"),
            }
        }
        for key in batch.deleted {
            if self.change_log.delete(&key) {
                self.enqueue(&key);
            }
        }
        if batch.ends_list {
            self.is_listing = false;
            self.pending.extend(self.change_log.end_list());
            let (epoch, successor_of) = (batch.epoch, batch.successor_of);
            self.source = Some(Source {
                epoch,
                successor_of,
            });
            if let Some(process) = &mut self.process {
                process.is_authoritative = false;
            }
        }
    }

    /// The active's stream has ended.
    pub fn on_stream_ended(&mut self, now: BootTime) {
        self.disconnected_since.get_or_insert(now);
    }

    /// A peer has connected.
    pub fn on_opened(&mut self, seat: usize) {
        self.peers.on_opened(seat);
    }

    /// The previous batch has been sent to the peer.
    pub fn on_sent(&mut self, seat: usize) {
        self.peers.on_sent(seat);
    }

    /// The peer's stream has closed.
    pub fn on_closed(&mut self, seat: usize) {
        self.peers.on_closed(seat);
    }

    /// Handles the result of a request to Asterisk. A failed write is retried shortly.
    pub fn on_done(&mut self, now: BootTime, succeeded: bool) {
        let Some(process) = &mut self.process else {
            return;
        };
        let done = process.in_flight.take();
        if !succeeded {
            process.write_at = now.after(RETRY_DELAY);
            process.poll_at = process.poll_at.max(process.write_at);
        }
        match done {
            Some(Step::Read(_)) => process.is_unreadable = true,
            Some(Step::RecordEpoch(epoch)) if succeeded => self.synced_epoch = epoch,
            Some(Step::Write(changes)) => {
                for change in changes {
                    self.on_written(change, succeeded);
                }
            }
            _ => {}
        }
    }

    fn on_written(&mut self, change: Change, succeeded: bool) {
        let Some(entry) = self.change_log.get_mut(&change.key) else {
            return;
        };
        if succeeded {
            entry.row_id = 0;
            entry.local = if entry.value == change.value {
                LocalValue::Current
            } else {
                LocalValue::Outdated(change.value)
            };
        }
        if entry.local != LocalValue::Current {
            self.pending.insert(change.key);
        }
    }

    /// The next step, until there is none.
    pub fn next_step(&mut self, now: BootTime) -> Option<Step> {
        if let Some((seat, batch)) = self.next_batch() {
            return Some(Step::Replicate(seat, batch));
        }
        let process = self
            .process
            .as_ref()
            .filter(|process| process.in_flight.is_none())?;
        let (write_at, poll_at) = (process.write_at, process.poll_at);
        let mut step = None;
        if write_at <= now {
            step = self.next_write(now);
        }
        if step.is_none() && poll_at <= now && self.is_reading() {
            step = self.next_read(now);
        }
        self.process.as_mut()?.in_flight.clone_from(&step);
        step
    }

    fn next_batch(&mut self) -> Option<(usize, Batch)> {
        let process = self.process.as_ref().filter(|_| self.role.is_active)?;
        let (epoch, is_unreadable) = (self.role.epoch, process.is_unreadable);
        let (seat, batch) = if let Some(seat) = self.peers.next_uninformed(is_unreadable) {
            (seat, Batch::default())
        } else if process.was_read {
            let source_epoch = self.source.map_or(0, |source| source.epoch);
            let successor_of = *self
                .successor_of
                .get_or_insert(self.synced_epoch.max(source_epoch));
            let (seat, batch) = self.peers.next(&self.change_log)?;
            (
                seat,
                Batch {
                    successor_of,
                    ..batch
                },
            )
        } else {
            return None;
        };
        Some((
            seat,
            Batch {
                epoch,
                is_unreadable,
                ..batch
            },
        ))
    }

    /// The epoch to record once all writes are done; none while the wanted content is unknown.
    fn target_epoch(&self) -> Option<u64> {
        self.process.as_ref().filter(|process| process.was_read)?;
        if self.role.is_active {
            return Some(self.role.epoch);
        }
        let source = self.source.filter(|_| !self.is_listing)?;
        Some(source.epoch)
    }

    fn next_write(&mut self, now: BootTime) -> Option<Step> {
        let epoch = self.target_epoch()?;
        let changes = self.next_changes();
        if !changes.is_empty() {
            return Some(Step::Write(changes));
        }
        let is_due = self.process.as_ref()?.record_epoch_at <= now;
        (self.synced_epoch != epoch && is_due).then_some(Step::RecordEpoch(epoch))
    }

    /// A standby's database is read once: only this replica writes to it.
    fn is_reading(&self) -> bool {
        let is_complete =
            |process: &ProcessState| matches!(process.position, ReadPosition::Complete(_));
        self.role.is_active || !self.process.as_ref().is_some_and(is_complete)
    }

    fn next_read(&mut self, now: BootTime) -> Option<Step> {
        let process = self.process.as_mut()?;
        if now.since(process.full_read_at) > FULL_READ_INTERVAL
            && matches!(process.position, ReadPosition::Complete(_))
        {
            process.position = ReadPosition::START;
        }
        Some(Step::Read(process.position))
    }

    fn next_changes(&mut self) -> Vec<Change> {
        let keeps_old_value = !self.role.is_active && !self.may_replace();
        let mut changes = Vec::new();
        while changes.len() < WRITE_BATCH_SIZE
            && let Some(key) = self.pending.pop_first()
        {
            let Some(entry) = self.change_log.get_mut(&key) else {
                continue;
            };
            let LocalValue::Outdated(before) = &entry.local else {
                continue;
            };
            if *before == entry.value {
                entry.local = LocalValue::Current;
                continue;
            }
            changes.push(Change {
                keeps_old_value: keeps_old_value && before.is_some(),
                before: before.clone(),
                value: entry.value.clone(),
                key,
            });
        }
        let kept = changes
            .iter()
            .filter(|change| change.keeps_old_value)
            .count();
        if kept > 0 {
            tracing::warn!(
                keys = kept,
                "AstDB had data unknown to the active: it was set aside, see family pbx-ha-kept"
            );
        }
        changes
    }

    /// Whether the active had all of this database's data when it was promoted.
    fn may_replace(&self) -> bool {
        let is_successor = |source: Source| {
            self.synced_epoch <= source.successor_of || self.synced_epoch == source.epoch
        };
        self.synced_epoch != 0 && self.source.is_some_and(is_successor)
    }

    /// Keys that this node knows.
    pub fn count(&self) -> usize {
        self.change_log.len()
    }

    /// Whether this node has all of the active's keys.
    pub fn is_complete(&self) -> bool {
        if self.role.is_active {
            return self
                .process
                .as_ref()
                .is_some_and(|process| process.was_read);
        }
        self.source.is_some() && !self.is_listing
    }

    /// Whether this node's Asterisk has all of the active's keys.
    pub fn is_applied(&self) -> bool {
        let was_read = self
            .process
            .as_ref()
            .is_some_and(|process| process.was_read);
        was_read && self.is_complete() && self.pending_writes() == 0
    }

    /// Whether a running Asterisk has keys still to write, or cannot read its database.
    pub fn waits_for_asterisk(&self) -> bool {
        let waits = |process: &ProcessState| process.is_unreadable || self.pending_writes() > 0;
        self.process.as_ref().is_some_and(waits)
    }

    /// About `bytes` of keys and values following `after`, in order; empty at the end.
    pub fn page(&self, after: Option<&Arc<str>>, bytes: usize) -> Vec<(Arc<str>, Box<str>)> {
        let (mut page, mut length) = (Vec::new(), 0);
        for (key, entry) in self.change_log.after(after) {
            let Some(value) = &entry.value else { continue };
            if length >= bytes {
                break;
            }
            length += key.len() + value.len();
            page.push((key.clone(), value.clone()));
        }
        page
    }

    /// Restores a key from a backup, on the active.
    pub fn restore(&mut self, key: &str, value: &str, replaces: bool) -> RestoreOutcome {
        let is_within_limits = key.len() <= MAX_KEY_BYTES && value.len() <= MAX_VALUE_BYTES;
        if !is_within_limits || !is_replicated(key) {
            return RestoreOutcome::Ineligible;
        }
        let known = self
            .change_log
            .get(key)
            .and_then(|entry| entry.value.as_deref());
        match known {
            Some(known) if known == value => return RestoreOutcome::Unchanged,
            Some(_) if !replaces => return RestoreOutcome::Conflict,
            _ => {}
        }
        if self.change_log.put(key, value).is_none() {
            return RestoreOutcome::Full;
        }
        self.enqueue(key);
        RestoreOutcome::Written
    }

    /// How many keys this node's Asterisk has still to write.
    pub fn pending_writes(&self) -> usize {
        let in_flight = self
            .process
            .as_ref()
            .and_then(|process| process.in_flight.as_ref());
        let written = match in_flight {
            Some(Step::Write(changes)) => changes.len(),
            _ => 0,
        };
        self.pending.len() + written
    }

    /// How long changes have been waiting for a connected peer or for this node's Asterisk.
    pub fn lag(&mut self, now: BootTime) -> Duration {
        let is_writing = |process: &ProcessState| matches!(process.in_flight, Some(Step::Write(_)));
        let is_written = self.pending.is_empty() && !self.process.as_ref().is_some_and(is_writing);
        let are_peers_up_to_date =
            !self.role.is_active || self.peers.are_up_to_date(&self.change_log);
        if self.process.is_none() || is_written && are_peers_up_to_date {
            self.pending_since = None;
            return Duration::ZERO;
        }
        now.since(*self.pending_since.get_or_insert(now))
    }

    /// When the next timer expires.
    pub fn next_deadline(&self) -> Option<BootTime> {
        let process = self
            .process
            .as_ref()
            .filter(|process| process.in_flight.is_none())?;
        let epoch = self.target_epoch();
        let writes = epoch.is_some() && !self.pending.is_empty();
        let records_epoch = epoch.is_some_and(|epoch| self.synced_epoch != epoch);
        let due = [
            writes.then_some(process.write_at),
            records_epoch.then_some(process.write_at.max(process.record_epoch_at)),
            self.is_reading().then_some(process.poll_at),
        ];
        due.into_iter().flatten().min()
    }

    fn enqueue(&mut self, key: &str) {
        if self.process.is_some() {
            self.pending.insert(key.into());
        }
    }

    fn log_error_once(&mut self, key: &str, why: &'static str) {
        if !std::mem::replace(&mut self.has_logged_error, true) {
            tracing::error!(
                key,
                why,
                most = MAX_KEYS,
                "cannot replicate an AstDB key (logged once): it will be missing after a failover"
            );
        }
    }
}

#[cfg(test)]
#[path = "replica_tests.rs"]
mod tests;
