//! A node, and what the engine and a store do on its own disk: start, scan, flush and commit.

use std::collections::BTreeMap;

use fastrand::Rng;

use super::claims::Truth;
use super::content::{Content, ITEMS, Indexed, key};
use super::disk::{Disk, IndexFile, Writer};
use super::ledger::{Exemption, Ledger, Promise, Set};
use super::mutation::{Rule, holds};
use crate::rules::index::Limits;
use crate::rules::{Entry, Header, Index, Key, Obstacle, Origin, Replica};

/// What the engine does next. Asterisk can write, and the node can crash, between any two.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Phase {
    Receive,
    Scan,
    FlushScanned,
    CommitScanned,
    Apply,
    FlushApplied,
    CommitApplied,
    Send,
}

/// A content that the sources were asked for.
pub struct Fetch {
    pub item: usize,
    pub content: Content,
    pub sources: Set,
    pub answer: Result<(), Obstacle>,
}

#[allow(clippy::struct_excessive_bools, reason = "each is a fact of its own")]
pub struct Sidecar<const IS_INLINE: bool> {
    pub instance: u64,
    pub replica: Replica<Indexed<IS_INLINE>>,
    pub phase: Phase,
    /// The marker is this index's, or may become it: the index that knows what the data lacks is committed.
    may_mark: bool,
    /// Asterisk has been writing since the engine last looked at the role.
    pub saw_writing: bool,
    /// It has also scanned since.
    pub is_watching: bool,
    /// Items that others have changed since the last scan.
    pub unscanned: Set,
    /// Items that the present scan has yet to read.
    pub unread: Vec<usize>,
    /// How far the present scan may trust the data.
    max_origin: Origin,
    /// The disk and its marker, as they were last read or written.
    volume: Option<(u32, Option<(u64, u64)>)>,
    /// The answers are taken in the next loop.
    pub fetches: Vec<Fetch>,
    pub fetched: u64,
    /// For each item, the seats that were last asked for its content in vain.
    pub asked: [Set; ITEMS],
    /// For each seat, its state when it sent its last message.
    pub heard: BTreeMap<usize, Truth>,
}

pub struct Node<const IS_INLINE: bool> {
    pub seat: usize,
    pub holds_data: bool,
    pub disk: Disk<IS_INLINE>,
    pub sidecar: Option<Sidecar<IS_INLINE>>,
    /// Its Asterisk serves or drains.
    pub is_writing: bool,
    /// Its index may hold values without versions that its disk does not explain: `forget_versions` was called, or the disk was exchanged.
    pub has_forgotten: bool,
}

impl<const IS_INLINE: bool> Node<IS_INLINE> {
    pub fn sidecar(&mut self) -> &mut Sidecar<IS_INLINE> {
        self.sidecar.as_mut().expect("the sidecar runs")
    }

    pub fn index(&self) -> &Index<Indexed<IS_INLINE>> {
        let sidecar = self.sidecar.as_ref().expect("the sidecar runs");
        &sidecar.replica.index
    }

    pub fn start(&mut self, nodes: usize, limits: Limits, random: &mut Rng) {
        let file = self.disk.index.as_ref();
        let new_header = || Header {
            id: random.u64(..),
            ..Header::default()
        };
        let header = file.map_or_else(new_header, |file| file.header.clone());
        let mut index = Index::new(header, random.u64(..));
        index.limits = limits;
        for (key, entry) in file.iter().flat_map(|file| &file.entries) {
            index.load(key, entry.clone());
        }
        let seats: Vec<usize> = (0..nodes).filter(|seat| *seat != self.seat).collect();
        let instance = random.u64(..);
        self.sidecar = Some(Sidecar {
            instance,
            replica: Replica::new(index, &seats, self.holds_data, instance),
            phase: Phase::Receive,
            may_mark: false,
            saw_writing: false,
            is_watching: false,
            unscanned: Set::default(),
            unread: Vec::new(),
            max_origin: Origin::Service,
            volume: None,
            fetches: Vec::new(),
            fetched: 0,
            asked: Default::default(),
            heard: BTreeMap::new(),
        });
    }

    pub fn stop_writing(&mut self) {
        self.is_writing = false;
        if let Some(sidecar) = &mut self.sidecar {
            (sidecar.saw_writing, sidecar.is_watching) = (false, false);
        }
    }

    fn read_marker(&mut self) -> Origin {
        let marker = self.disk.data.marker;
        let header = &mut self.sidecar().replica.index.header;
        let own = header.markers.get(&Key::default()).copied();
        let Some((_, number)) = marker.filter(|(id, _)| *id == header.id) else {
            let is_new = marker.is_none() && own.is_none();
            return if is_new {
                Origin::Unwatched
            } else {
                Origin::Exchange
            };
        };
        let own = own.unwrap_or_default();
        header.markers.insert(Key::default(), own.max(number));
        if number < own && holds(Rule::Marker) {
            Origin::Rollback
        } else if IS_INLINE {
            Origin::Service
        } else {
            Origin::Unwatched
        }
    }

    /// Begins the scan anew if the disk or its marker is another; returns what differences count for.
    pub fn checked_origin(&mut self) -> Origin {
        let volume = (self.disk.mounts, self.disk.data.marker);
        let before = self.sidecar().volume.replace(volume);
        if before.is_none_or(|before| before != volume && holds(Rule::CheckWhileRunning)) {
            let limit = before.map_or(Origin::Service, |_| Origin::Exchange);
            let (origin, sidecar) = (self.read_marker().min(limit), self.sidecar());
            sidecar.max_origin = sidecar.max_origin.min(origin);
            (sidecar.unread, sidecar.may_mark) = ((0..ITEMS).collect(), false);
        }
        let sidecar = self.sidecar();
        sidecar.replica.origin().min(sidecar.max_origin)
    }

    /// Whether the running sidecar could tell data with this marker from its own.
    pub fn would_notice(&self, marker: Option<(u64, u64)>) -> bool {
        let volume = self.sidecar.as_ref().and_then(|sidecar| sidecar.volume);
        volume.is_some_and(|(_, own)| own != marker)
    }

    /// Reads up to `budget` items; returns whether the scan has to go on.
    pub fn scan(&mut self, budget: usize, ledger: &mut Ledger) -> bool {
        let (origin, sidecar) = (self.checked_origin(), self.sidecar());
        if sidecar.unread.is_empty() {
            sidecar.unread.extend(0..ITEMS);
        }
        for _ in 0..budget {
            let Some(item) = self.sidecar().unread.pop() else {
                break;
            };
            if origin != Origin::Damage || holds(Rule::RepairOnStandby) {
                self.observe(item, origin, ledger);
            }
            self.sidecar().unscanned.remove(item);
        }
        let sidecar = self.sidecar();
        if !sidecar.unread.is_empty() {
            return true;
        }
        sidecar.max_origin = Origin::Service;
        let markers = &sidecar.replica.index.header.markers;
        let has_served = markers.contains_key(crate::rules::replica::SERVED_UNSCANNED);
        sidecar.replica.on_scanned(true);
        sidecar.is_watching = sidecar.saw_writing;
        if has_served || self.index().is_active() {
            self.record_adopted(ledger);
        }
        false
    }

    /// Gives the index what the disk has, and checks that exactly Asterisk's writes get versions.
    pub fn observe(&mut self, item: usize, origin: Origin, ledger: &mut Ledger) {
        let known = self.index().get(&key(item));
        if origin == Origin::Exchange && known.is_none_or(|entry| !entry.item.has_version()) {
            for data in [&mut self.disk.data, &mut self.disk.flushed] {
                data.places[item].forgotten = Some(Exemption::NoVersions);
            }
        }
        let (seat, place) = (self.seat, self.disk.data.places[item]);
        let (key, found) = (key(item), place.content.map(Indexed));
        let sidecar = self.sidecar();
        let entry = sidecar.replica.index.get(&key);
        if entry.and_then(Entry::stored) == found.as_ref() {
            return;
        }
        let parent = entry.and_then(|entry| ledger.find(item, &entry.item.version));
        let was_pending = entry.is_some_and(Entry::is_pending);
        let is_new = !IS_INLINE
            && place.is_recent
            && !sidecar.replica.index.may_be_past(&key, found.as_ref());
        let is_reset = origin.is_reset();
        let origin = match origin {
            _ if is_reset && is_new => sidecar.replica.origin().min(Origin::Unwatched),
            Origin::Damage if !holds(Rule::OnlyServingNodesDelete) => Origin::Service,
            origin => origin,
        };
        sidecar.replica.index.observe(&key, found, origin);
        ledger.note(|| format!("{seat} finds {key:?} = {:?}: {origin:?}", place.content));
        let write = match place.writer {
            Writer::Asterisk(write) if !ledger.committed.has(write) => Some(write),
            _ => None,
        };
        let is_stray = place.writer == Writer::Damage && found.is_some();
        let exemption = place
            .forgotten
            .or(is_stray.then_some(Exemption::FoundUnwatched));
        let instance = sidecar.instance;
        let is_made = self.record(item, parent, write.ok_or(exemption), ledger);
        if origin.is_reset() {
            ledger.rolled_back |= found.iter().map(|found| found.0.write).collect();
        } else if let Some(write) = write.filter(|_| !is_made && !was_pending && !is_reset)
            && ledger.writes[write].watched_by == Some(instance)
        {
            let what = || format!("w{write} gets no version on {seat}");
            ledger.excuse(None, Promise::WritesTakeEffect, what);
        }
    }

    /// Records the versions that the active has given to data without any.
    pub fn record_base(&mut self, ledger: &mut Ledger) {
        if self.index().is_active() {
            self.record_adopted(ledger);
        }
    }

    fn record_adopted(&mut self, ledger: &mut Ledger) {
        for item in 0..ITEMS {
            let place = self.disk.data.places[item];
            // It may have been overwritten since the scan.
            let entry = self.index().get(&key(item));
            let Some(write) = entry.and_then(Entry::wanted).map(|value| value.0.write) else {
                continue;
            };
            let is_first = ledger.writes[write].is_by_asterisk && !ledger.committed.has(write);
            let is_explained =
                place.forgotten.is_some() || place.writer != Writer::Sidecar || self.has_forgotten;
            let exemption = is_explained.then_some(Exemption::NoVersions);
            self.record(
                item,
                None,
                is_first.then_some(write).ok_or(exemption),
                ledger,
            );
        }
    }

    /// Records an item's version if it is new, and returns whether it is. `source` is its write, or the exemption that allows it without one.
    pub fn record(
        &self,
        item: usize,
        parent: Option<usize>,
        source: Result<usize, Option<Exemption>>,
        ledger: &mut Ledger,
    ) -> bool {
        let (index, seat, key) = (self.index(), self.seat, key(item));
        let new = index.get(&key).map(|entry| &entry.item);
        let is_new = |version| ledger.find(item, version).is_none();
        let Some(new) = new.filter(|new| new.has_version() && is_new(&new.version)) else {
            return false;
        };
        let (number, content) = (
            ledger.versions[item].len(),
            new.live_value().map(|new| new.0),
        );
        ledger.note(|| {
            format!("{seat} makes {key:?}{number} = {content:?} from {parent:?}: {source:?}")
        });
        let source = source.map_err(|exemption| {
            exemption.unwrap_or_else(|| {
                let what = format!("{seat} makes {key:?} = {content:?}, which nobody wrote there");
                ledger.fail(Promise::OnlyWritesTravel, what);
                Exemption::NoVersions
            })
        });
        ledger.add_version(item, new, parent, &index.header.position, source);
        true
    }

    pub fn flush(&mut self, ledger: &mut Ledger) {
        self.checked_origin();
        let sidecar = self.sidecar.as_mut().expect("the sidecar runs");
        let index = &mut sidecar.replica.index;
        let own = index.header.markers.get(&Key::default()).copied();
        let own = own.unwrap_or_default();
        let is_marked = self.disk.data.marker == Some((index.header.id, own));
        if index.uncommitted().len() == 0 && is_marked {
            return;
        }
        if is_marked || sidecar.may_mark {
            index.header.markers.insert(Key::default(), own + 1);
            self.disk.data.marker = Some((index.header.id, own + 1));
            sidecar.volume = Some((self.disk.mounts, self.disk.data.marker));
        }
        if holds(Rule::FlushBeforeCommit) {
            self.disk.flush(ledger);
        }
    }

    /// Returns whether anything had changed.
    pub fn commit(&mut self, ledger: &mut Ledger) -> bool {
        let sidecar = self.sidecar.as_mut().expect("the sidecar runs");
        sidecar.may_mark = sidecar.max_origin == Origin::Service;
        let index = &mut sidecar.replica.index;
        let is_current = |file: &IndexFile<IS_INLINE>| file.header == index.header;
        if index.uncommitted().len() == 0 && self.disk.index.as_ref().is_some_and(is_current) {
            return false;
        }
        let file = self.disk.index.take();
        let mut entries = file.map_or_default(|file| file.entries);
        for (key, entry) in index.uncommitted() {
            match entry {
                Some(entry) => entries.insert(key.clone(), entry.clone()),
                None => entries.remove(key),
            };
        }
        index.on_committed();
        let header = index.header.clone();
        ledger.on_committed(self.disk.index.insert(IndexFile { header, entries }));
        true
    }
}
