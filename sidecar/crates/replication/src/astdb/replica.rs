//! The key replica's state machine: tracks keys, replicates them to the peers, and updates the local Asterisk. Pure: time and events in, steps out.
//!
//! Nothing is deleted when in doubt. Each database records the epoch in which it last matched the active's ([`MARK`]), and an active announces the epoch
//! whose data it inherited. A peer deletes or overwrites keys only if the active inherited the peer's data; otherwise it sets them aside first ([`KEPT`]).
//! So a node with an empty or old database can serve without destroying saved data.
//!
//! [`MARK`]: super::queries::MARK
//! [`KEPT`]: super::families::KEPT

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use pbx_core::BootTime;
use pbx_support::role::{COPY_DELAY, Office, SCAN_DELAY};

use super::book::{Book, MAX_KEYS, Own};
use super::families::is_copied;
use super::peers::{Part, Peers};
use super::queries::{Answer, MAX_KEY_BYTES, MAX_VALUE_BYTES, Position, Row};

/// How often the active polls for changes.
const LOOK: Duration = Duration::from_millis(1200);
/// Interval of full reads, which catch values updated in place. Asterisk itself never updates in place.
const READ_ANEW: Duration = Duration::from_mins(10);
/// Retry delay after a failed request to Asterisk.
const RETRY: Duration = Duration::from_secs(1);
/// Keys that are written at a time.
const BATCH: usize = 64;
/// A copy does not count as inherited if the active served this long without replicating.
const PATIENCE: Duration = Duration::from_secs(10);

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    /// Send the part to this peer, then call [`KeyReplica::on_left`].
    Tell(usize, Part),
    /// Ask Asterisk; the answer goes to [`KeyReplica::on_answer`].
    Read(Position),
    /// Write the changes to Asterisk, then call [`KeyReplica::on_done`].
    Write(Vec<Change>),
    /// Record this epoch in the database, then call [`KeyReplica::on_done`].
    Mark(u64),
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
    pub keeps: bool,
}

/// State for one Asterisk process.
#[derive(Debug)]
struct Life {
    position: Position,
    /// A full read has completed.
    was_read: bool,
    /// In this read the database is authoritative; otherwise the book is. On a standby, keys that the active has told meanwhile are excepted.
    is_truth: bool,
    /// The last read failed.
    is_unreadable: bool,
    doing: Option<Step>,
    /// Earliest time of the next write.
    write_at: BootTime,
    /// Earliest time at which the epoch is recorded. Asterisk looks up no contact while it commits, and the first calls after a promotion need theirs.
    mark_at: BootTime,
    /// Earliest time of the next read.
    look_at: BootTime,
    /// Time of the last full read.
    read_at: BootTime,
}

/// The active that sent the last full list.
#[derive(Clone, Copy, Debug)]
struct Source {
    epoch: u64,
    heir_of: u64,
}

/// The result of restoring a key from a backup.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Restored {
    /// The key will be written to Asterisk and replicated.
    Put,
    /// The key already has this value.
    Same,
    /// The key exists with another value.
    Other,
    /// The key is specific to a node, or too long.
    Unfit,
    /// There are too many keys.
    Full,
}

#[derive(Debug, Default)]
pub struct KeyReplica {
    office: Office,
    book: Book,
    peers: Peers,
    life: Option<Life>,
    /// Keys whose value in Asterisk differs from the wanted one.
    waiting: BTreeSet<Arc<str>>,
    source: Option<Source>,
    /// A full list is being received.
    is_listing: bool,
    /// The epoch recorded in this node's database.
    mark: u64,
    /// On the active: the epoch whose data it inherited, once known.
    heir_of: Option<u64>,
    silent_since: Option<BootTime>,
    /// Another node served until then.
    served_until: BootTime,
    waiting_since: Option<BootTime>,
    has_complained: bool,
}

impl KeyReplica {
    /// The role or the epoch may have changed.
    pub fn on_office(&mut self, now: BootTime, office: Office) {
        let before = std::mem::replace(&mut self.office, office);
        if before.is_served && !before.is_active {
            self.served_until = now;
        }
        if !office.is_active {
            if before.is_active {
                self.peers = Peers::default();
            }
            return;
        }
        if before.is_active && before.epoch == office.epoch {
            return;
        }
        let missed = self
            .silent_since
            .map(|since| self.served_until.since(since));
        let is_behind = missed.is_some_and(|missed| missed > PATIENCE);
        self.heir_of = is_behind.then_some(0);
        self.is_listing = false;
        if let Some(life) = self.life.as_mut().filter(|life| life.was_read) {
            life.position = Position::START;
            life.mark_at = now.after(COPY_DELAY);
            life.look_at = now.after(SCAN_DELAY);
        }
    }

    /// Asterisk is fully booted, or has ended.
    pub fn on_asterisk(&mut self, now: BootTime, is_there: bool) {
        self.waiting.clear();
        for (_, entry) in self.book.iter_mut() {
            entry.own = Own::Same;
        }
        self.life = is_there.then_some(Life {
            position: Position::START,
            was_read: false,
            is_truth: true,
            is_unreadable: false,
            doing: None,
            write_at: now,
            mark_at: now,
            look_at: now,
            read_at: now,
        });
    }

    /// The answer to a [`Step::Read`].
    pub fn on_answer(&mut self, now: BootTime, answer: Answer) {
        let Some(life) = &mut self.life else { return };
        let asked = life.doing.take();
        let before = life.position;
        if asked != Some(Step::Read(before)) {
            return;
        }
        life.is_unreadable = false;
        life.position = before.after(&answer);
        life.look_at = now;
        if before == Position::START {
            self.mark = answer.mark;
            life.read_at = now;
            let is_older = self.source.is_some_and(|source| self.mark < source.epoch);
            life.is_truth =
                self.source.is_none() || self.office.is_active && (life.was_read || !is_older);
            for (_, entry) in self.book.iter_mut() {
                entry.row = 0;
            }
        }
        match (before, life.position) {
            (Position::Page(_, since), after) => {
                let (is_truth, since) = (life.is_truth, since.unwrap_or(answer.counts));
                for row in answer.rows {
                    // A row written since the read began is newer than the book's value.
                    let is_new = self.office.is_active && row.number > since.top;
                    self.on_row(row, is_truth || is_new);
                }
                if let Position::Whole(_) = after {
                    self.on_read(now, is_truth);
                }
            }
            (_, after) => {
                if matches!(after, Position::Whole(_)) && before.lacks_rows(&answer) {
                    self.find_deleted(&answer);
                }
                for row in answer.rows {
                    self.on_row(row, true);
                }
                if !matches!(after, Position::New(..))
                    && let Some(life) = &mut self.life
                {
                    life.look_at = now.after(LOOK);
                }
            }
        }
    }

    fn on_row(&mut self, row: Row, is_truth: bool) {
        if !is_copied(&row.key) {
            return;
        }
        let value = row.value.filter(|_| row.key.len() <= MAX_KEY_BYTES);
        let Some(value) = value else {
            self.complain(&row.key, "it is too long");
            if let Some(entry) = self.book.get_mut(&row.key) {
                entry.row = row.number;
            }
            return;
        };
        let known = self.book.get_mut(&row.key);
        let found = Some(value.as_str());
        let is_told = !self.office.is_active && known.as_ref().is_some_and(|entry| entry.is_told);
        let is_truth = is_truth && !is_told;
        match known {
            Some(entry) if entry.value.as_deref() == found => entry.own = Own::Same,
            // The write that replaces this value is still pending.
            Some(entry) if matches!(&entry.own, Own::Other(old) if old.as_deref() == found) => {
                entry.row = row.number;
                return;
            }
            Some(entry) if !is_truth => {
                entry.own = Own::Other(Some(value.into()));
                entry.row = row.number;
                self.look_at(&row.key);
                return;
            }
            None if !is_truth => {
                self.book.add_stray(&row.key, row.number, value.into());
                self.look_at(&row.key);
                return;
            }
            _ => {
                if self.book.put_own(&row.key, &value).is_none() {
                    return self.complain(&row.key, "there are too many keys");
                }
            }
        }
        if let Some(entry) = self.book.get_mut(&row.key) {
            entry.own = Own::Same;
            entry.row = row.number;
        }
        self.waiting.remove(&*row.key);
    }

    /// Ends a full read: keys that were not seen are absent from the database.
    fn on_read(&mut self, now: BootTime, is_truth: bool) {
        let mut deleted = Vec::new();
        for (key, entry) in self.book.iter_mut().filter(|(_, entry)| entry.row == 0) {
            let is_truth = is_truth && (self.office.is_active || !entry.is_told);
            if entry.value.is_none() {
                entry.own = Own::Same;
            } else if is_truth && entry.own == Own::Same {
                deleted.push(key.clone());
            } else {
                entry.own = Own::Other(None);
                self.waiting.insert(key.clone());
            }
        }
        for key in deleted {
            self.book.delete(&key);
            if let Some(entry) = self.book.get_mut(&key) {
                entry.own = Own::Same;
            }
        }
        if let Some(life) = &mut self.life {
            life.was_read = true;
            life.look_at = now.after(LOOK);
        }
    }

    /// Rows that are gone, or whose number another key has now.
    fn find_deleted(&mut self, answer: &Answer) {
        let there: BTreeSet<i64> = answer.numbers.iter().copied().collect();
        let new: BTreeMap<i64, &str> = answer
            .rows
            .iter()
            .map(|row| (row.number, &*row.key))
            .collect();
        let is_gone = |key: &str, row: i64| {
            row != 0 && (!there.contains(&row) || new.get(&row).is_some_and(|other| *other != key))
        };
        let all = self.book.iter();
        let gone = all.filter(|(key, entry)| is_gone(key, entry.row));
        let gone: Vec<Arc<str>> = gone.map(|(key, _)| key.clone()).collect();
        for key in gone {
            let is_waiting = self.waiting.contains(&key);
            if !is_waiting {
                self.book.delete(&key);
            }
            if let Some(entry) = self.book.get_mut(&key) {
                entry.row = 0;
                entry.own = if is_waiting {
                    Own::Other(None)
                } else {
                    Own::Same
                };
            }
        }
    }

    /// Applies a part from the active.
    pub fn on_part(&mut self, part: Part) {
        let is_old = self.source.is_some_and(|source| source.epoch > part.epoch);
        if self.office.is_active || is_old {
            return;
        }
        self.silent_since = None;
        if part.begins {
            self.is_listing = true;
            self.book.begin_list();
        }
        for (key, value) in part.keys {
            if !is_copied(&key) {
                continue;
            }
            match self.book.put(&key, &value) {
                Some(true) => self.look_at(&key),
                Some(false) => {}
                None => self.complain(&key, "there are too many keys"),
            }
        }
        for key in part.deleted {
            if self.book.delete(&key) {
                self.look_at(&key);
            }
        }
        if part.is_whole {
            self.is_listing = false;
            self.waiting.extend(self.book.end_list());
            let (epoch, heir_of) = (part.epoch, part.heir_of);
            self.source = Some(Source { epoch, heir_of });
            if let Some(life) = &mut self.life {
                life.is_truth = false;
            }
        }
    }

    /// The active's stream has ended.
    pub fn on_silent(&mut self, now: BootTime) {
        self.silent_since.get_or_insert(now);
    }

    /// A peer has connected.
    pub fn on_opened(&mut self, seat: usize) {
        self.peers.on_opened(seat);
    }

    /// The previous part has been sent to the peer.
    pub fn on_left(&mut self, seat: usize) {
        self.peers.on_left(seat);
    }

    /// The peer's stream has closed.
    pub fn on_closed(&mut self, seat: usize) {
        self.peers.on_closed(seat);
    }

    /// Handles the result of a request to Asterisk. A failed write is retried shortly.
    pub fn on_done(&mut self, now: BootTime, is_done: bool) {
        let Some(life) = &mut self.life else { return };
        let done = life.doing.take();
        if !is_done {
            life.write_at = now.after(RETRY);
            life.look_at = life.look_at.max(life.write_at);
        }
        match done {
            Some(Step::Read(_)) => life.is_unreadable = true,
            Some(Step::Mark(epoch)) if is_done => self.mark = epoch,
            Some(Step::Write(changes)) => {
                for change in changes {
                    self.on_written(change, is_done);
                }
            }
            _ => {}
        }
    }

    fn on_written(&mut self, change: Change, is_done: bool) {
        let Some(entry) = self.book.get_mut(&change.key) else {
            return;
        };
        if is_done {
            entry.row = 0;
            entry.own = if entry.value == change.value {
                Own::Same
            } else {
                Own::Other(change.value)
            };
        }
        if entry.own != Own::Same {
            self.waiting.insert(change.key);
        }
    }

    /// The next step, until there is none.
    pub fn next_step(&mut self, now: BootTime) -> Option<Step> {
        if let Some((seat, part)) = self.next_part() {
            return Some(Step::Tell(seat, part));
        }
        let life = self.life.as_ref().filter(|life| life.doing.is_none())?;
        let (write_at, look_at) = (life.write_at, life.look_at);
        let mut step = None;
        if write_at <= now {
            step = self.next_write(now);
        }
        if step.is_none() && look_at <= now && self.is_reading() {
            step = self.next_read(now);
        }
        self.life.as_mut()?.doing.clone_from(&step);
        step
    }

    fn next_part(&mut self) -> Option<(usize, Part)> {
        let life = self.life.as_ref().filter(|_| self.office.is_active)?;
        let (epoch, is_unreadable) = (self.office.epoch, life.is_unreadable);
        let (seat, part) = if let Some(seat) = self.peers.next_uninformed(is_unreadable) {
            (seat, Part::default())
        } else if life.was_read {
            let told = self.source.map_or(0, |source| source.epoch);
            let heir_of = *self.heir_of.get_or_insert(self.mark.max(told));
            let (seat, part) = self.peers.next(&self.book)?;
            (seat, Part { heir_of, ..part })
        } else {
            return None;
        };
        Some((
            seat,
            Part {
                epoch,
                is_unreadable,
                ..part
            },
        ))
    }

    /// The epoch to record once all writes are done; none while the wanted content is unknown.
    fn epoch_to_reach(&self) -> Option<u64> {
        self.life.as_ref().filter(|life| life.was_read)?;
        if self.office.is_active {
            return Some(self.office.epoch);
        }
        let source = self.source.filter(|_| !self.is_listing)?;
        Some(source.epoch)
    }

    fn next_write(&mut self, now: BootTime) -> Option<Step> {
        let epoch = self.epoch_to_reach()?;
        let changes = self.next_changes();
        if !changes.is_empty() {
            return Some(Step::Write(changes));
        }
        let is_due = self.life.as_ref()?.mark_at <= now;
        (self.mark != epoch && is_due).then_some(Step::Mark(epoch))
    }

    /// A standby's database is read once: only this replica writes to it.
    fn is_reading(&self) -> bool {
        let is_whole = |life: &Life| matches!(life.position, Position::Whole(_));
        self.office.is_active || !self.life.as_ref().is_some_and(is_whole)
    }

    fn next_read(&mut self, now: BootTime) -> Option<Step> {
        let life = self.life.as_mut()?;
        if now.since(life.read_at) > READ_ANEW && matches!(life.position, Position::Whole(_)) {
            life.position = Position::START;
        }
        Some(Step::Read(life.position))
    }

    fn next_changes(&mut self) -> Vec<Change> {
        let keeps = !self.office.is_active && !self.may_replace();
        let mut changes = Vec::new();
        while changes.len() < BATCH
            && let Some(key) = self.waiting.pop_first()
        {
            let Some(entry) = self.book.get_mut(&key) else {
                continue;
            };
            let Own::Other(before) = &entry.own else {
                continue;
            };
            if *before == entry.value {
                entry.own = Own::Same;
                continue;
            }
            changes.push(Change {
                keeps: keeps && before.is_some(),
                before: before.clone(),
                value: entry.value.clone(),
                key,
            });
        }
        let kept = changes.iter().filter(|change| change.keeps).count();
        if kept > 0 {
            tracing::warn!(
                keys = kept,
                "Asterisk's database had what the serving node never knew: it was set aside, see family pbx-ha-kept"
            );
        }
        changes
    }

    /// Whether the active had all of this database's data when it was promoted.
    fn may_replace(&self) -> bool {
        let is_heir = |source: Source| self.mark <= source.heir_of || self.mark == source.epoch;
        self.mark != 0 && self.source.is_some_and(is_heir)
    }

    /// Keys that this node knows.
    pub fn count(&self) -> usize {
        self.book.len()
    }

    /// Whether this node has all of the active's keys.
    pub fn is_whole(&self) -> bool {
        if self.office.is_active {
            return self.life.as_ref().is_some_and(|life| life.was_read);
        }
        self.source.is_some() && !self.is_listing
    }

    /// Whether this node's Asterisk has all of the active's keys.
    pub fn is_in_asterisk(&self) -> bool {
        let was_read = self.life.as_ref().is_some_and(|life| life.was_read);
        was_read && self.is_whole() && self.unwritten() == 0
    }

    /// Whether a running Asterisk has keys still to write, or cannot tell which keys it has.
    pub fn waits_for_asterisk(&self) -> bool {
        let waits = |life: &Life| life.is_unreadable || self.unwritten() > 0;
        self.life.as_ref().is_some_and(waits)
    }

    /// About `bytes` of keys and values following `after`, in order; empty at the end.
    pub fn page(&self, after: Option<&Arc<str>>, bytes: usize) -> Vec<(Arc<str>, Box<str>)> {
        let (mut page, mut length) = (Vec::new(), 0);
        for (key, entry) in self.book.after(after) {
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
    pub fn restore(&mut self, key: &str, value: &str, replaces: bool) -> Restored {
        let is_fit = key.len() <= MAX_KEY_BYTES && value.len() <= MAX_VALUE_BYTES;
        if !is_fit || !is_copied(key) {
            return Restored::Unfit;
        }
        let known = self.book.get(key).and_then(|entry| entry.value.as_deref());
        match known {
            Some(known) if known == value => return Restored::Same,
            Some(_) if !replaces => return Restored::Other,
            _ => {}
        }
        if self.book.put(key, value).is_none() {
            return Restored::Full;
        }
        self.look_at(key);
        Restored::Put
    }

    /// How many keys this node's Asterisk has still to write.
    pub fn unwritten(&self) -> usize {
        let doing = self.life.as_ref().and_then(|life| life.doing.as_ref());
        let written = match doing {
            Some(Step::Write(changes)) => changes.len(),
            _ => 0,
        };
        self.waiting.len() + written
    }

    /// How long changes have been waiting for a connected peer or for this node's Asterisk.
    pub fn lag(&mut self, now: BootTime) -> Duration {
        let is_writing = |life: &Life| matches!(life.doing, Some(Step::Write(_)));
        let is_written = self.waiting.is_empty() && !self.life.as_ref().is_some_and(is_writing);
        let is_told = !self.office.is_active || self.peers.are_told(&self.book);
        if self.life.is_none() || is_written && is_told {
            self.waiting_since = None;
            return Duration::ZERO;
        }
        now.since(*self.waiting_since.get_or_insert(now))
    }

    /// When the next timer expires.
    pub fn next_deadline(&self) -> Option<BootTime> {
        let life = self.life.as_ref().filter(|life| life.doing.is_none())?;
        let epoch = self.epoch_to_reach();
        let writes = epoch.is_some() && !self.waiting.is_empty();
        let marks = epoch.is_some_and(|epoch| self.mark != epoch);
        let due = [
            writes.then_some(life.write_at),
            marks.then_some(life.write_at.max(life.mark_at)),
            self.is_reading().then_some(life.look_at),
        ];
        due.into_iter().flatten().min()
    }

    fn look_at(&mut self, key: &str) {
        if self.life.is_some() {
            self.waiting.insert(key.into());
        }
    }

    fn complain(&mut self, key: &str, why: &'static str) {
        if !std::mem::replace(&mut self.has_complained, true) {
            tracing::error!(
                key,
                why,
                most = MAX_KEYS,
                "a key of Asterisk's database is not copied, and perhaps others: after a failover it is missing"
            );
        }
    }
}

#[cfg(test)]
#[path = "replica_tests.rs"]
mod tests;
