//! AstDB as a [`Store`]. The index holds the values, so a node without a running Asterisk has them too, and a damaged database is repaired from it.

use std::collections::BTreeSet;
use std::io::ErrorKind;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use data_encoding::HEXLOWER;
use pbx_asterisk::AsteriskProcess;
use pbx_core::BootTime;
use pbx_crds::error_chain::chain;
use pbx_support::clock::coalescing_timer::sleep_coalesced;
use pbx_support::clock::now;
use pbx_support::watch::{Latest as _, LatestAndUpdate as _};
use sha2::{Digest as _, Sha256};
use tokio::sync::{Notify, watch};

use super::action::Action;
use super::asterisk_client::{AsteriskClient, ClientError};
use super::families::{KEPT_FAMILY, is_short_lived};
use super::marker::{Lineage, Marker};
use super::queries::{Expected, MARKER_KEY, MAX_KEY_BYTES, MAX_VALUE_BYTES, ReadPosition, Write};
use super::reader::Reader;
use super::runtime_state::{QUEUE_MEMBERS, actions, loaded_part, member_additions, stasis_device};
use super::{FileStamp, KeyValue, MAX_KEYS, database_file, key_text};
use crate::engine::{Notice, Scan, Store};
use crate::rules::{Entry, Index, Key, Origin, Replica, StoreState};
use crate::status::DataProblem;
use crate::trash::Trash;

/// How often a serving Asterisk is asked for changes.
const POLL_INTERVAL: Duration = Duration::from_millis(1200);
/// How often a standby's is, where a change is damage.
const STANDBY_POLL_INTERVAL: Duration = Duration::from_secs(12);
/// Interval of full reads, which catch values updated in place. Asterisk itself never updates in place.
const FULL_READ_INTERVAL: Duration = Duration::from_mins(5);
/// Retry delay after a failed request to Asterisk.
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// Keys that are written at a time.
const WRITE_BATCH_SIZE: usize = 256;
/// Asterisk takes this many keys in milliseconds, so a booting node does not wait for them.
const FEW_KEYS: usize = 64;
const UNREADABLE_MESSAGE: &str = "the active's Asterisk cannot read its database: see its log, move the role away, and delete its astdb.sqlite3 if that is corrupt";
const UNWRITABLE_MESSAGE: &str = "Asterisk cannot read or write its database: free its disk, or delete its astdb.sqlite3 if its log calls that corrupt";

/// Where the sidecar sees the database, and a folder for its copy.
pub struct DatabasePaths {
    pub database: PathBuf,
    pub scratch: PathBuf,
}

/// One Asterisk process.
#[allow(clippy::struct_excessive_bools, reason = "each is a fact of its own")]
struct Session {
    number: u64,
    client: AsteriskClient,
    reader: Reader,
    /// The last query succeeded, and nothing has been written since.
    is_fresh: bool,
    was_read: bool,
    /// Keys of which this Asterisk has loaded only a part.
    partly_loaded: BTreeSet<Key>,
    queue_members_lost: Arc<Notify>,
    keys_written: pbx_asterisk::upkeep::WrittenKeys,
    /// Keys of queues whose members this Asterisk may lack.
    lost_queues: BTreeSet<Key>,
    read_error: Option<ClientError>,
    write_error: Option<ClientError>,
    polled_at: BootTime,
    poll_at: BootTime,
    full_read_at: BootTime,
    write_at: BootTime,
}

#[allow(clippy::struct_excessive_bools, reason = "each is a fact of its own")]
pub struct AstDbStore {
    asterisk: watch::Receiver<Option<AsteriskProcess>>,
    /// As it is now. The replica learns of a change only between two scans.
    is_writing: watch::Receiver<bool>,
    paths: Option<DatabasePaths>,
    trash: Trash,
    session: Option<Session>,
    /// While Asterisk drains: when to look at the file next, and its stamp at the last reading.
    drain_poll: Option<(BootTime, Option<FileStamp>)>,
    /// The marker at the last reading. While it stays, the database is the same.
    marker: Option<Marker>,
    is_scan_requested: bool,
    /// The queues' keys are to be applied again.
    are_members_lost: bool,
    /// A hot standby's Asterisk has not had the keys yet.
    awaits_asterisk: bool,
    was_downgraded: bool,
    /// A key that did not fit into the index.
    refused: Option<Box<str>>,
    reset: Notice,
}

impl AstDbStore {
    /// `is_hot`: this node runs an Asterisk as a standby too.
    pub fn new(
        asterisk: watch::Receiver<Option<AsteriskProcess>>,
        is_writing: watch::Receiver<bool>,
        paths: Option<DatabasePaths>,
        is_hot: bool,
        trash: Trash,
    ) -> Self {
        Self {
            asterisk,
            is_writing,
            paths,
            trash,
            session: None,
            drain_poll: None,
            marker: None,
            is_scan_requested: true,
            are_members_lost: false,
            awaits_asterisk: is_hot,
            was_downgraded: false,
            refused: None,
            reset: Notice::default(),
        }
    }

    /// Whether the running Asterisk's database has been read.
    pub fn was_read(&self) -> bool {
        self.session
            .as_ref()
            .is_some_and(|session| session.was_read)
    }

    /// Whether a release without versions has run on the database since the index was written.
    pub fn was_downgraded(&self) -> bool {
        self.was_downgraded
    }

    /// `None` if the sidecar does not see the database's file.
    pub fn file_stamp(&self) -> Option<FileStamp> {
        database_file::stamp(&self.paths.as_ref()?.database)
    }

    /// What Asterisk has committed of a family.
    pub fn read_family(&self, family: &str) -> Option<Vec<(String, String)>> {
        let paths = self.paths.as_ref()?;
        let rows = database_file::read_family(&paths.database, &paths.scratch, family);
        rows.inspect_err(|error| tracing::warn!(%error, family, "cannot read astdb.sqlite3"))
            .ok()
    }

    /// A drain may last for an hour, and the new active needs the keys now.
    fn poll_during_drain(&mut self, replica: &mut Replica<KeyValue>) {
        if self.session.is_some() || !replica.is_writing() || replica.index.is_active() {
            return self.drain_poll = None;
        }
        let next_at = now().after(POLL_INTERVAL);
        let (due_at, known) = *self.drain_poll.get_or_insert((next_at, None));
        if now() >= due_at {
            let stamp = self.file_stamp();
            let is_read = stamp == known || self.read_file(replica) == Scan::Complete;
            self.drain_poll = Some((next_at, stamp.filter(|_| is_read)));
        }
    }

    fn follow_asterisk(&mut self) {
        let process = self.asterisk.latest_and_update();
        let number = process.as_ref().map(|process| process.number);
        if number == self.session.as_ref().map(|session| session.number) {
            return;
        }
        self.is_scan_requested = true;
        self.session = process.map(|process| Session {
            number: process.number,
            client: AsteriskClient::new(process.built_config),
            reader: Reader::default(),
            is_fresh: false,
            was_read: false,
            partly_loaded: BTreeSet::new(),
            queue_members_lost: process.queue_members_lost,
            keys_written: process.keys_written,
            lost_queues: BTreeSet::new(),
            read_error: None,
            write_error: None,
            polled_at: now(),
            poll_at: now(),
            full_read_at: now().after(FULL_READ_INTERVAL),
            write_at: now(),
        });
    }

    fn read_file(&mut self, replica: &mut Replica<KeyValue>) -> Scan {
        let Some(paths) = self.paths.as_ref().filter(|paths| paths.database.exists()) else {
            return Scan::Unreadable;
        };
        match database_file::read(&paths.database, &paths.scratch) {
            Ok(mut reader) => {
                self.observe(replica, &mut reader, false);
                Scan::Complete
            }
            Err(error) => {
                if error.kind() != ErrorKind::ResourceBusy {
                    tracing::warn!(%error, "cannot read astdb.sqlite3: its last changes are replicated once Asterisk runs again");
                }
                Scan::Unreadable
            }
        }
    }

    async fn poll(
        &mut self,
        replica: &mut Replica<KeyValue>,
        session: &mut Session,
    ) -> Result<(), ClientError> {
        let started_at = now();
        // The first calls after a promotion need the processor.
        if started_at >= session.full_read_at && !replica.needs_scan() {
            session.full_read_at = started_at.after(FULL_READ_INTERVAL);
            session.reader.position = ReadPosition::START;
        }
        loop {
            let reader = &mut session.reader;
            while !reader.on_result(session.client.read(reader.position).await?) {}
            // SQLite counts no changes when the file is overwritten by a snapshot.
            if reader.reading.is_full || self.marker == Some(reader.reading.marker) {
                break;
            }
            reader.position = ReadPosition::START;
        }
        // The reading may have the first writes of the service, which a standby would take for damage.
        if self.was_promoted_unseen(replica) {
            session.reader.position = ReadPosition::START;
            return Ok(());
        }
        let reading = &session.reader.reading;
        let index = &mut replica.index;
        let has_new_values = reading.values.iter().any(|(key, value)| {
            let stored = index.get(key.as_bytes()).and_then(Entry::stored);
            stored.map(|stored| &stored.0) != value.as_ref()
        });
        let has_changes =
            has_new_values || reading.is_full && vanished(index, &session.reader).next().is_some();
        let marker = reading.marker;
        // Asterisk shows what it has not committed yet. Were it killed before that, the older values would look like new ones.
        let commits = has_changes && marker.lineage(&index.header) == Lineage::Same;
        let written = if commits {
            let committed = write_with_marker(session, index, &[], Vec::new()).await;
            // What was read may have been rolled back, and SQLite counts no change for a row that returns.
            Some(committed.inspect_err(|_| session.reader.position = ReadPosition::START)?)
        } else {
            None
        };
        if let Some((written, _)) = written {
            session.reader.reading.marker = written;
        }
        let has_booted = !session.was_read && self.marker.is_some();
        self.observe(replica, &mut session.reader, has_booted);
        if !session.was_read {
            session.partly_loaded = partly_loaded(&replica.index);
            for key in &session.partly_loaded {
                replica.index.backlog.push(key.clone());
            }
        }
        (session.was_read, session.is_fresh, session.polled_at) = (true, true, started_at);
        Ok(())
    }

    fn was_promoted_unseen(&self, replica: &Replica<KeyValue>) -> bool {
        self.is_writing.latest() && !replica.is_writing()
    }

    /// Gives a complete reading to the index. `has_booted`: Asterisk has started since the reading before.
    fn observe(&mut self, replica: &mut Replica<KeyValue>, reader: &mut Reader, has_booted: bool) {
        let marker = reader.reading.marker;
        let lineage = match marker.lineage(&replica.index.header) {
            _ if self.marker.replace(marker) == Some(marker) => Lineage::Same,
            lineage => lineage,
        };
        self.was_downgraded |= lineage == Lineage::Downgraded;
        match lineage {
            Lineage::Downgraded => replica.forget_versions(),
            Lineage::Replaced | Lineage::RolledBack => {
                let what = "astdb.sqlite3 was deleted, replaced or rolled back: it gets its keys back from this node's index and from the other nodes";
                self.reset.set(now(), what.into());
            }
            _ => {}
        }
        let origin = replica.origin().min(lineage.max_origin());
        let index = &mut replica.index;
        if std::mem::take(&mut reader.reading.is_full) {
            self.refused = None;
            for key in vanished(index, reader).cloned().collect::<Vec<Key>>() {
                // At its start Asterisk deletes the key of a queue that it does not find, as while its database is away (`reload_queue_members`).
                let is_dropped = has_booted && key.starts_with(QUEUE_MEMBERS.as_bytes());
                index.observe(
                    &key,
                    None,
                    if is_dropped {
                        origin.min(Origin::Unwatched)
                    } else {
                        origin
                    },
                );
            }
        }
        for (key, value) in std::mem::take(&mut reader.reading.values) {
            let is_added =
                value.is_some() && index.get(key.as_bytes()).and_then(Entry::wanted).is_none();
            if is_added && index.counts().live >= MAX_KEYS {
                self.refused = Some(key);
            } else {
                index.observe(&key.as_bytes().into(), value.map(KeyValue), origin);
            }
        }
    }

    /// Whether the database has to be written, and may be.
    fn has_writes(&self, index: &Index<KeyValue>, session: &Session) -> bool {
        let is_marked = self
            .marker
            .is_some_and(|marker| marker.lineage(&index.header) == Lineage::Same);
        // A marker on a replaced database, without the index that knows what it lacks, would turn that into deletions.
        let may_write = is_marked
            || !index.header.markers.contains_key(&Key::default())
            || index.uncommitted().len() == 0;
        session.was_read
            && session.read_error.is_none()
            && may_write
            && (index.backlog.has_queued() || !is_marked)
    }

    async fn write_batch(
        &mut self,
        index: &mut Index<KeyValue>,
        session: &mut Session,
    ) -> Result<(), ClientError> {
        let keys: Vec<Key> = std::iter::from_fn(|| index.backlog.pop())
            .take(WRITE_BATCH_SIZE)
            .collect();
        session.is_fresh = false;
        let written = self.write_keys(index, session, &keys).await;
        if !keys.is_empty() {
            session.keys_written.add(keys.iter().map(|it| it.to_vec()));
        }
        if !matches!(written, Ok(true)) {
            // Any part of the batch may have been written, or Asterisk has what the index does not know.
            session.reader.position = ReadPosition::START;
            session.write_at = now().after(RETRY_DELAY);
        }
        if written.is_err() {
            for key in keys {
                index.backlog.push(key);
            }
        }
        written.map(drop)
    }

    /// Returns whether all were written. A key that Asterisk has changed since the last reading stays pending, and the next reading decides on it.
    async fn write_keys(
        &mut self,
        index: &mut Index<KeyValue>,
        session: &mut Session,
        keys: &[Key],
    ) -> Result<bool, ClientError> {
        let entries = keys
            .iter()
            .filter_map(|key| Some((key, index.get(key)?.clone())));
        let entries: Vec<(&Key, Entry<KeyValue>)> = entries.collect();
        let (mut all_actions, mut kept, mut writes) = (Vec::new(), Vec::new(), Vec::new());
        let mut changed = BTreeSet::new();
        for (key, entry) in &entries {
            let own_actions = session.actions_for(key, entry);
            let (key, stored, value) = (key_text(key), text(entry.stored()), text(entry.wanted()));
            for (number, KeyValue(value)) in entry
                .to_keep()
                .iter()
                .filter(|_| !is_short_lived(key))
                .enumerate()
            {
                kept.push((kept_key(key, value, number == 0, &session.reader), &**value));
            }
            let expected = if session.reader.is_too_long(key) {
                Expected::Any
            } else if own_actions.is_empty() && stasis_device(key).is_none() {
                stored.map_or(Expected::Absent, Expected::Value)
            } else {
                // The actions write the key themselves, so it can only be compared before them.
                let serves = self.is_writing.latest();
                if serves && session.client.value(key).await?.as_deref() != stored {
                    changed.insert(key);
                    continue;
                }
                Expected::Any
            };
            all_actions.extend(own_actions);
            if value.is_some() {
                session.reader.on_written(key);
            }
            writes.push(Write {
                key,
                value,
                expected,
            });
        }
        let kept_writes = kept.iter().map(|(key, value)| {
            session.reader.on_written(key);
            Write {
                key,
                value: Some(value),
                expected: Expected::Any,
            }
        });
        let writes = kept_writes.chain(writes).collect();
        let (marker, skipped) = write_with_marker(session, index, &all_actions, writes).await?;
        self.marker = Some(marker);
        changed.extend(skipped);
        if let Some((first, _)) = kept.first() {
            tracing::warn!(
                keys = kept.len(),
                first,
                "AstDB had data unknown to the active: it was set aside, see family pbx-ha-kept"
            );
        }
        let mut deleted = Vec::new();
        for (key, entry) in &entries {
            if changed.contains(key_text(key)) {
                index.on_written(key, entry.stored().cloned(), entry.to_keep());
                index.backlog.push((*key).clone());
                continue;
            }
            if let (Some(stored), None, []) = (entry.stored(), entry.wanted(), entry.to_keep())
                && !is_short_lived(key_text(key))
            {
                deleted.push((key_text(key).to_owned(), stored.0.to_string()));
            }
            session.partly_loaded.remove(*key);
            session.lost_queues.remove(*key);
            index.on_written(key, entry.wanted().cloned(), entry.to_keep());
        }
        self.trash.discard_keys(&deleted);
        Ok(changed.is_empty())
    }
}

impl Session {
    /// What makes this Asterisk follow the write of a key.
    fn actions_for(&self, key: &Key, entry: &Entry<KeyValue>) -> Vec<Action> {
        let (name, wanted) = (key_text(key), text(entry.wanted()));
        let loaded = text(entry.stored()).map(|stored| {
            if self.partly_loaded.contains(key) {
                loaded_part(name, stored)
            } else {
                stored
            }
        });
        let mut all = actions(name, loaded, wanted);
        if self.lost_queues.contains(key) {
            all.extend(member_additions(name, wanted));
        }
        all
    }
}

impl Store for AstDbStore {
    type Value = KeyValue;

    async fn ready(&mut self, replica: &Replica<KeyValue>) {
        let due_at = self.session.as_ref().map(|session| {
            let write_at = self
                .has_writes(&replica.index, session)
                .then_some(session.write_at);
            write_at.map_or(session.poll_at, |write_at| write_at.min(session.poll_at))
        });
        let drain_poll_in = self.drain_poll.map(|(at, _)| at.since(now()));
        let members_lost = self
            .session
            .as_ref()
            .map(|it| it.queue_members_lost.clone());
        tokio::select! {
            Ok(()) = self.asterisk.changed() => {}
            Some(()) = async { members_lost?.notified().await; Some(()) } => self.are_members_lost = true,
            () = tokio::time::sleep(drain_poll_in.unwrap_or_default()), if drain_poll_in.is_some() => {}
            () = sleep_coalesced(due_at.unwrap_or_default().since(now())), if due_at.is_some() => {
                // The timer may end early.
                if let Some(session) = self.session.as_mut().filter(|session| Some(session.poll_at) == due_at) {
                    session.poll_at = now();
                }
            }
            else => std::future::pending().await,
        }
    }

    fn request_scan(&mut self) {
        self.is_scan_requested = true;
    }

    async fn scan(&mut self, replica: &mut Replica<KeyValue>) -> Scan {
        self.follow_asterisk();
        self.poll_during_drain(replica);
        let is_requested = std::mem::take(&mut self.is_scan_requested);
        let Some(mut session) = self.session.take() else {
            let has_exited = replica.needs_scan() && !replica.is_writing();
            return if !replica.is_loaded() || is_requested && has_exited {
                self.read_file(replica)
            } else {
                Scan::Unreadable
            };
        };
        if std::mem::take(&mut self.are_members_lost) {
            let queues = replica.index.with_prefix(QUEUE_MEMBERS.as_bytes());
            let queues = queues.filter(|(_, entry)| entry.wanted().is_some());
            session.lost_queues = queues.map(|(key, _)| key.clone()).collect();
            for key in &session.lost_queues {
                replica.index.backlog.push(key.clone());
            }
        }
        // A merged key must not overwrite a change that has not been seen yet, nor its marker that of a snapshot.
        let is_before_write = (replica.origin() == Origin::Service || session.read_error.is_none())
            && replica.index.backlog.has_queued()
            && now() >= session.write_at;
        session.is_fresh = false;
        if is_requested || is_before_write || now() >= session.poll_at {
            let error = self.poll(replica, &mut session).await.err();
            let interval = if replica.is_writing() || error.is_some() {
                POLL_INTERVAL
            } else {
                STANDBY_POLL_INTERVAL
            };
            session.poll_at = now().after(interval);
            replace_error(&mut session.read_error, error);
        }
        let scan = if self.was_promoted_unseen(replica) {
            Scan::Running
        } else if session.read_error.is_none() {
            Scan::Complete
        } else {
            Scan::Unreadable
        };
        self.session = Some(session);
        scan
    }

    fn unscanned_since(&self) -> Option<BootTime> {
        self.session.as_ref().map(|session| session.polled_at)
    }

    async fn apply(&mut self, replica: &mut Replica<KeyValue>) {
        let Some(mut session) = self.session.take() else {
            return;
        };
        let is_unseen = replica.origin() == Origin::Service
            && !session.is_fresh
            && replica.index.backlog.has_queued();
        if self.has_writes(&replica.index, &session) && now() >= session.write_at && !is_unseen {
            let error = self
                .write_batch(&mut replica.index, &mut session)
                .await
                .err();
            // A promotion then finds little to read.
            if !replica.is_writing() || error.is_some() {
                session.poll_at = now().after(RETRY_DELAY);
            }
            replace_error(&mut session.write_error, error);
        }
        self.awaits_asterisk &=
            !(session.was_read && replica.is_level_with_active() && replica.index.is_applied());
        self.session = Some(session);
    }

    fn is_applied(&self, index: &Index<KeyValue>) -> bool {
        // Only a reading shows whether the database still has what the index says.
        let is_unread = self.awaits_asterisk && self.marker.is_none();
        match &self.session {
            _ if is_unread && index.counts().live > FEW_KEYS => false,
            Some(_) => index.is_applied(),
            None => !self.awaits_asterisk || index.counts().pending <= FEW_KEYS,
        }
    }

    fn state_for(&self, _seat: usize) -> StoreState {
        let is_unreadable = self
            .session
            .as_ref()
            .is_some_and(|session| session.read_error.is_some());
        StoreState {
            unreadable: is_unreadable.then(|| UNREADABLE_MESSAGE.into()),
            ..StoreState::default()
        }
    }

    fn failure(&self, index: &Index<KeyValue>) -> Option<String> {
        let session = self.session.as_ref()?;
        let write_error = session.write_error.as_ref().filter(|_| !index.is_applied());
        // An Asterisk that stops or drains closes AMI before the sidecar learns of that.
        let mut errors = [session.read_error.as_ref(), write_error]
            .into_iter()
            .flatten();
        errors.find_map(|error| match error {
            ClientError::Ami(_) => None,
            ClientError::TimedOut => {
                Some(format!("{error}: see whether it hangs, or its disk does"))
            }
            ClientError::CommandFailed => Some(UNWRITABLE_MESSAGE.into()),
        })
    }

    fn problems(&self) -> Vec<(DataProblem, String)> {
        let reader = self.session.as_ref().map(|session| &session.reader);
        let too_long = reader.and_then(Reader::first_too_long).map(|key| {
            format!("the AstDB key {key} is not replicated: shorten it to {MAX_KEY_BYTES} bytes, and its value to {MAX_VALUE_BYTES}")
        });
        let refused = self.refused.as_ref().map(|key| {
            format!("the AstDB key {key} is not replicated, since there are {MAX_KEYS} keys: delete some")
        });
        let kept = reader.and_then(Reader::first_kept).map(|key| {
            format!("{key} holds a value that differed from the active's: put back on the active what you need of `database show pbx-ha-kept`, then run `database deltree pbx-ha-kept` on this node")
        });
        let all = [
            (DataProblem::Skipped, too_long.or(refused)),
            (DataProblem::KeptAside, kept),
            (DataProblem::Reset, self.reset.message(now())),
        ];
        all.into_iter()
            .filter_map(|(kind, message)| Some((kind, message?)))
            .collect()
    }

    fn describe(key: &Key) -> String {
        format!("the AstDB key {}", key_text(key))
    }

    fn count(&self, index: &Index<KeyValue>) -> usize {
        index.counts().live
    }
}

fn text(value: Option<&KeyValue>) -> Option<&str> {
    value.map(|value| &*value.0)
}

/// Keys that the index believes in the database, and a full reading lacks.
fn vanished<'a>(index: &'a Index<KeyValue>, reader: &'a Reader) -> impl Iterator<Item = &'a Key> {
    let stored = index
        .with_prefix(b"")
        .filter(|(_, entry)| entry.stored().is_some());
    stored
        .map(|(key, _)| key)
        .filter(|key| !reader.has(key_text(key)))
}

fn partly_loaded(index: &Index<KeyValue>) -> BTreeSet<Key> {
    let entries = index.with_prefix(b"").filter(|(key, entry)| {
        text(entry.stored()).is_some_and(|value| loaded_part(key_text(key), value) != value)
    });
    entries.map(|(key, _)| key.clone()).collect()
}

/// Where a value is set aside. It never replaces another that is there.
fn kept_key(key: &str, value: &str, is_first: bool, reader: &Reader) -> String {
    let plain = format!("{KEPT_FAMILY}{key}");
    if is_first && reader.can_keep(&plain, value) {
        return plain;
    }
    format!("{plain}~{}", HEXLOWER.encode(&Sha256::digest(value)[..4]))
}

/// Returns the marker, and the keys that were not written since they had changed.
async fn write_with_marker<'a>(
    session: &mut Session,
    index: &mut Index<KeyValue>,
    actions: &[Action],
    writes: Vec<Write<'a>>,
) -> Result<(Marker, BTreeSet<&'a str>), ClientError> {
    let (value, number) = Marker::next(&index.header);
    let marker = Write {
        key: MARKER_KEY,
        value: Some(&value),
        expected: Expected::Any,
    };
    let all: Vec<Write> = writes.iter().copied().chain([marker]).collect();
    let skipped = session.client.write(actions, &all).await?;
    let skipped = skipped
        .into_iter()
        .filter_map(|at| Some(writes.get(at)?.key));
    index.header.markers.insert(Key::default(), number);
    Ok((Marker::parse(&value), skipped.collect()))
}

/// Logs the first of a row of errors.
fn replace_error(slot: &mut Option<ClientError>, error: Option<ClientError>) {
    if let (None, Some(error)) = (&slot, &error) {
        tracing::warn!(error = %chain(error), "cannot replicate AstDB: retrying every second");
    }
    *slot = error;
}
