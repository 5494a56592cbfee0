//! What goes wrong in a history.

use super::content::{Content, ITEMS, Kind, key};
use super::disk::{Data, Place, Writer};
use super::ledger::{Exemption, Write};
use super::network::State;
use super::node::Phase;
use super::world::World;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    /// The role moves at once.
    Move,
    /// The sidecar dies; its Asterisk may go on.
    Kill,
    PowerCut,
    /// All nodes lose power, and epochs begin anew.
    Blackout,
    BreakStream,
    Partition,
    /// An item is removed, truncated or overwritten on a node that does not serve.
    Damage,
    EmptyDisk,
    EmptyData,
    LoseIndex,
    /// These take a snapshot the first time, and put it back the next.
    RestoreData,
    RestoreIndex,
    RestoreDisk,
    /// The same with the data, while the sidecar and Asterisk run. Not with the marker that the node has: that is a write.
    RollBack,
    /// The same, from a disk that has no marker.
    Mount,
    /// The data is gone, while they run.
    Unmount,
    /// A release without versions has run on the node.
    Downgrade,
    GiveUp,
}

/// Tests name seeds, whose histories depend on the places in this list.
pub const FAULTS: [Fault; 19] = [
    Fault::Move,
    Fault::Kill,
    Fault::PowerCut,
    Fault::Blackout,
    Fault::BreakStream,
    Fault::Partition,
    Fault::Damage,
    Fault::EmptyDisk,
    Fault::EmptyData,
    Fault::LoseIndex,
    Fault::RestoreData,
    Fault::RestoreIndex,
    Fault::RestoreDisk,
    Fault::RollBack,
    Fault::Mount,
    Fault::Unmount,
    Fault::Downgrade,
    Fault::Downgrade,
    Fault::GiveUp,
];

impl<const IS_INLINE: bool> World<IS_INLINE> {
    pub fn inject(&mut self, fault: Fault) {
        let seat = self.any_seat();
        self.ledger.note(|| format!("{seat}: {fault:?}"));
        match fault {
            Fault::Move => self.promote(seat),
            Fault::Kill => {
                self.kill(seat);
                if self.random.bool() {
                    self.stop_asterisk(seat);
                }
            }
            Fault::PowerCut => self.cut_power(seat),
            Fault::Blackout => {
                (0..self.nodes.len()).for_each(|seat| self.cut_power(seat));
                self.epoch = 0;
            }
            Fault::BreakStream => {
                let other = self.any_seat();
                self.streams[seat][other].cut(&mut self.random);
            }
            Fault::Partition => self.partition(),
            Fault::GiveUp => {
                let deletes = self.random.bool();
                self.give_up(deletes);
            }
            _ if !self.nodes[seat].holds_data => {}
            Fault::Damage => self.damage(seat),
            Fault::EmptyDisk | Fault::EmptyData | Fault::LoseIndex => self.erase(seat, fault),
            // Asterisk keeps its database open.
            Fault::Mount | Fault::Unmount if IS_INLINE => {}
            Fault::Unmount => {
                self.nodes[seat].disk.mounts += 1;
                self.put_back(seat, Data::default());
            }
            Fault::RestoreData
            | Fault::RestoreIndex
            | Fault::RestoreDisk
            | Fault::RollBack
            | Fault::Mount => {
                self.restore(seat, fault);
            }
            Fault::Downgrade => {
                self.cut_power(seat);
                self.start(seat);
                self.forget_versions(seat);
            }
        }
    }

    fn kill(&mut self, seat: usize) {
        if let Some(sidecar) = self.nodes[seat].sidecar.take() {
            self.ledger
                .note(|| format!("{seat} dies before {:?}", sidecar.phase));
        }
        for other in 0..self.nodes.len() {
            let incoming = &mut self.streams[other][seat];
            incoming.cut(&mut self.random);
            incoming.events.clear();
            let outgoing = &mut self.streams[seat][other];
            outgoing.cut(&mut self.random);
            outgoing.state = State::Closed;
            if self.random.bool() {
                outgoing.time_out();
            }
        }
    }

    fn stop_asterisk(&mut self, seat: usize) {
        self.nodes[seat].stop_writing();
        self.active.take_if(|active| *active == seat);
    }

    /// A database returns to its last flush. A file that Asterisk was writing may also be there, whole or truncated.
    fn cut_power(&mut self, seat: usize) {
        self.kill(seat);
        self.stop_asterisk(seat);
        let disk = &mut self.nodes[seat].disk;
        let unflushed = std::mem::replace(&mut disk.data, disk.flushed);
        for (place, mut new) in disk.data.places.iter_mut().zip(unflushed.places) {
            let is_new = matches!(new.writer, Writer::Asterisk(_)) && new.writer != place.writer;
            // It has replaced what was flushed, and not something that the sidecar had put there since.
            let old = place.content.map(|old| old.write);
            let is_direct = old.is_none_or(|old| unflushed.overwritten.has(old));
            if IS_INLINE || !is_new || !is_direct || self.random.bool() {
                continue;
            }
            if self.kind == Kind::Files && new.content.is_some() && self.random.bool() {
                new = Place::new(new.content.map(truncated), Writer::Damage);
            }
            disk.data.overwritten |= old.into_iter().collect();
            *place = new;
        }
        disk.flush(&mut self.ledger);
    }

    fn partition(&mut self) {
        let count = self.nodes.len();
        self.cut_off = (0..count).filter(|_| self.random.bool()).collect();
        self.ledger
            .note(|| format!("one side is {:?}", self.cut_off));
        for (from, to) in (0..count * count).map(|pair| (pair / count, pair % count)) {
            if !self.can_connect(from, to) {
                self.streams[from][to].cut(&mut self.random);
            }
        }
    }

    fn damage(&mut self, seat: usize) {
        let (node, item) = (&self.nodes[seat], self.random.usize(..ITEMS));
        // Where Asterisk may have written since the last scan, nobody can tell damage from a write. Only files that are missing at a start are repaired.
        let committed = node.disk.index.as_ref().map(|file| &file.header);
        let was_writing = committed.is_some_and(|header| header.is_writing);
        let is_watched = node.sidecar.as_ref().is_some_and(|sidecar| {
            sidecar.replica.is_writing() || sidecar.replica.index.header.is_writing
        });
        if node.is_writing || is_watched || IS_INLINE && was_writing {
            return;
        }
        let before = node.disk.data.places[item].content;
        let content = match self.random.u8(..3) {
            0 if self.kind == Kind::Files => before.map(truncated),
            1 if self.kind != Kind::Voicemail => self.new_content(Write {
                item,
                is_by_asterisk: false,
                creates: before.is_none(),
                watched_by: None,
            }),
            _ => None,
        };
        self.change(seat, item, Place::new(content, Writer::Damage));
        let disk = &mut self.nodes[seat].disk;
        before.inspect(|old| disk.data.owed.remove(old.write));
        disk.flush(&mut self.ledger);
        self.ledger
            .note(|| format!("{seat}: damage sets {:?} = {content:?}", key(item)));
    }

    fn erase(&mut self, seat: usize, fault: Fault) {
        self.cut_power(seat);
        let disk = &mut self.nodes[seat].disk;
        if fault != Fault::EmptyData {
            disk.index = None;
            disk.forget(Exemption::NoVersions);
        }
        if fault != Fault::LoseIndex {
            disk.data = Data::default();
        }
        disk.flush(&mut self.ledger);
    }

    fn restore(&mut self, seat: usize, fault: Fault) {
        let disk = &mut self.nodes[seat].disk;
        let Some((mut data, index)) = disk.snapshot.take() else {
            disk.snapshot = Some((disk.flushed, disk.index.clone()));
            return self
                .ledger
                .note(|| format!("{seat}: the snapshot is taken"));
        };
        for place in &mut data.places {
            place.is_recent = false;
        }
        let marker = data.marker;
        match fault {
            Fault::Mount => (data.marker, disk.mounts) = (None, disk.mounts + 1),
            Fault::RollBack if !self.nodes[seat].would_notice(marker) => return,
            Fault::RollBack => {}
            _ => self.cut_power(seat),
        }
        match fault {
            Fault::RestoreIndex => {}
            Fault::RestoreDisk => self.nodes[seat].disk.data = data,
            _ => self.put_back(seat, data),
        }
        let disk = &mut self.nodes[seat].disk;
        if matches!(fault, Fault::RestoreIndex | Fault::RestoreDisk) {
            disk.index = index;
            disk.forget(Exemption::IndexRestored);
        }
        let id = disk.index.as_ref().map(|file| file.header.id);
        let marker = if fault == Fault::Mount {
            marker
        } else {
            disk.data.marker
        };
        if marker.is_none_or(|(marked, _)| Some(marked) != id) {
            disk.forget(Exemption::NoVersions);
        }
        disk.flushed = disk.data;
    }

    /// Older data takes the place of a node's, whose index stays.
    fn put_back(&mut self, seat: usize, mut data: Data) {
        let node = &mut self.nodes[seat];
        // What the node had since replaced or moved is gone with the newer data.
        let unchanged = node.disk.data.in_place().without(node.disk.data.outdated);
        data.outdated |= data.in_place().without(unchanged);
        data.owed = data.owed & (data.kept | data.in_place().without(data.outdated));
        (node.disk.data, node.disk.flushed) = (data, data);
        if let Some(sidecar) = &mut node.sidecar {
            sidecar.unscanned = (0..ITEMS).collect();
            let mut entries = sidecar.replica.index.with_prefix(b"");
            node.has_forgotten |= entries.any(|(_, entry)| !entry.item.has_version());
        }
    }

    fn forget_versions(&mut self, seat: usize) {
        let node = &mut self.nodes[seat];
        let is_waiting = |phase| phase == Phase::Receive;
        if node
            .sidecar
            .as_ref()
            .is_some_and(|sidecar| is_waiting(sidecar.phase))
            && !node.index().is_active()
        {
            node.sidecar().replica.forget_versions();
            node.disk.forget(Exemption::NoVersions);
            node.has_forgotten = true;
            node.sidecar().unread.clear();
            // What a drain writes around that time is data without versions.
            let sidecar = node.sidecar();
            (sidecar.instance, sidecar.is_watching) = (self.random.u64(..), false);
            self.ledger.note(|| format!("{seat} forgets its versions"));
        }
    }
}

fn truncated(content: Content) -> Content {
    Content {
        is_truncated: true,
        ..content
    }
}
