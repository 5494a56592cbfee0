//! One history: a random cluster, random steps and faults, and then a time without faults.

use fastrand::Rng;

use super::content::{Content, ITEMS, Kind, key};
use super::disk::{Disk, Place, Writer};
use super::faults::{FAULTS, Fault};
use super::ledger::{Ledger, Promise, Set, Write};
use super::moves::Moves;
use super::network::{State, Stream};
use super::node::{Node, Phase};
use crate::rules::index::Limits;

/// Each node runs its loop this often, at most, before the exchange must have ended.
const MAX_ROUNDS: usize = 100;

pub struct World<const IS_INLINE: bool> {
    pub random: Rng,
    pub kind: Kind,
    pub nodes: Vec<Node<IS_INLINE>>,
    /// By sender, then by receiver.
    pub streams: Vec<Vec<Stream<IS_INLINE>>>,
    /// The seats on one side of a partition.
    pub cut_off: Set,
    pub active: Option<usize>,
    pub epoch: u64,
    pub ledger: Ledger,
    /// `None`: no file is moved.
    pub moves: Option<Moves>,
    limits: Limits,
    deletion_percent: u8,
    /// Whether an item is made more than once. A message is only by a restore.
    recreates: bool,
}

/// Runs the history of a seed.
pub fn run(seed: u64, is_traced: bool) -> Ledger {
    let random = Rng::with_seed(seed);
    match [Kind::AstDb, Kind::Files, Kind::Voicemail][(seed % 3) as usize] {
        Kind::AstDb => World::<true>::new(random, Kind::AstDb, is_traced).run(),
        kind => World::<false>::new(random, kind, is_traced).run(),
    }
}

impl<const IS_INLINE: bool> World<IS_INLINE> {
    pub fn new(mut random: Rng, kind: Kind, is_traced: bool) -> Self {
        let (count, voters) = [
            (2, 0),
            (2, 0),
            (3, 0),
            (3, 0),
            (3, 0),
            (3, 1),
            (5, 0),
            (5, 2),
        ][random.usize(..8)];
        let limits = Limits {
            logged_changes: [1, 3, 100][random.usize(..3)],
            tombstones: [0, 1, 2, 100][random.usize(..4)],
            timelines: [1, 2, 16][random.usize(..3)],
        };
        let node = |seat| Node {
            seat,
            holds_data: seat < count - voters,
            disk: Disk::default(),
            sidecar: None,
            is_writing: false,
            has_forgotten: false,
        };
        let mut ledger = Ledger {
            trace: is_traced.then(Vec::new),
            ..Ledger::default()
        };
        ledger
            .note(|| format!("{kind:?} on {count} nodes, of which {voters} only vote; {limits:?}"));
        let streams = |_| (0..count).map(|_| Stream::default()).collect();
        Self {
            deletion_percent: random.u8(15..50),
            recreates: kind != Kind::Voicemail || random.u8(..3) == 0,
            random,
            kind,
            nodes: (0..count).map(node).collect(),
            streams: (0..count).map(streams).collect(),
            cut_off: Set::default(),
            active: None,
            moves: None,
            epoch: 0,
            ledger,
            limits,
        }
    }

    pub fn run(mut self) -> Ledger {
        // Each history has only some kinds of fault, so that those which excuse much do not hide the others.
        let mut faults = vec![Fault::Move];
        faults.extend(FAULTS.iter().filter(|_| self.random.u8(..5) < 2));
        faults.retain(|fault| self.moves.as_ref().is_none_or(|moves| moves.allows(*fault)));
        let fault_percent = self.random.u8(3..15);
        self.recover();
        for _ in 0..self.random.usize(40..300) {
            if self.random.u8(..100) < fault_percent {
                let fault = faults[self.random.usize(..faults.len())];
                self.inject(fault);
            } else {
                self.step();
            }
        }
        self.end();
        self.ledger
    }

    pub fn any_seat(&mut self) -> usize {
        self.random.usize(..self.nodes.len())
    }

    fn step(&mut self) {
        let (seat, other) = (self.any_seat(), self.any_seat());
        let is_running = self.nodes[seat].sidecar.is_some();
        let budget = self.random.usize(1..=2 * ITEMS);
        match self.random.u8(..100) {
            0..16 => self.write(self.active.unwrap_or(seat)),
            16..22 => self.write(seat),
            22..26 if !is_running => self.start(seat),
            22..24 if self.active != Some(seat) => self.nodes[seat].stop_writing(),
            26..28 => self.streams[seat][other].time_out(),
            28..30 => self.nodes[seat].disk.flush(&mut self.ledger),
            30..32 => self.cut_off = Set::default(),
            32..40 if self.active.is_none() => self.promote(seat),
            40..50 => {
                for other in 0..self.nodes.len() {
                    self.connect(seat, other);
                    self.connect(other, seat);
                }
            }
            50..60 => drop(self.run_all(budget)),
            60..72 if is_running => {
                for _ in 0..self.random.usize(1..8) {
                    self.run_phase(seat, budget);
                }
            }
            _ if is_running => drop(self.run_loop(seat, budget)),
            _ => {}
        }
    }

    /// A new entry of the ledger; `None` if that is full.
    pub fn new_content(&mut self, write: Write) -> Option<Content> {
        let number = self.ledger.writes.len();
        (number < Set::CAPACITY).then(|| {
            self.ledger.writes.push(write);
            Content {
                kind: self.kind,
                write: number,
                is_truncated: false,
                first_write: self.moves.is_some().then_some(number),
            }
        })
    }

    /// Asterisk writes, moves or deletes an item.
    fn write(&mut self, seat: usize) {
        if self.moves_instead_of_writing(seat) {
            return;
        }
        let (node, item) = (&self.nodes[seat], self.random.usize(..ITEMS));
        let before = node.disk.data.places[item].content;
        let is_again =
            before.is_none() && self.ledger.writes.iter().any(|write| write.item == item);
        if !node.is_writing || is_again && !self.recreates {
            return;
        }
        let is_unseen_creation = |old: Content| {
            self.ledger.writes[old.write].creates && !self.ledger.committed.has(old.write)
        };
        let watching = node.sidecar.as_ref().filter(|sidecar| sidecar.is_watching);
        let Some(new) = self.new_content(Write {
            item,
            is_by_asterisk: true,
            creates: before.is_none_or(is_unseen_creation),
            watched_by: watching.map(|sidecar| sidecar.instance),
        }) else {
            return;
        };
        let content =
            (before.is_none() || self.random.u8(..100) >= self.deletion_percent).then_some(new);
        self.nodes[seat].disk.data.overwritten |= before.iter().map(|old| old.write).collect();
        self.change(seat, item, Place::new(content, Writer::Asterisk(new.write)));
        self.ledger.note(|| {
            format!(
                "{seat}: Asterisk's {new:?} sets {:?} = {content:?}",
                key(item)
            )
        });
    }

    /// Something other than the sidecar changes an item.
    pub fn change(&mut self, seat: usize, item: usize, place: Place) {
        let node = &mut self.nodes[seat];
        node.disk.data.places[item] = place;
        if let Some(sidecar) = &mut node.sidecar {
            sidecar.unscanned.add(item);
        }
    }

    pub fn start(&mut self, seat: usize) {
        self.ledger.note(|| format!("{seat} starts"));
        let count = self.nodes.len();
        // Nodes do not drop the same tombstones at the same time.
        let mut limits = self.limits;
        limits.tombstones += [0, 0, 100][self.random.usize(..3)];
        self.nodes[seat].start(count, limits, &mut self.random);
    }

    /// Any node with data may serve, however stale or empty it is. The previous active drains.
    pub fn promote(&mut self, seat: usize) {
        let node = &mut self.nodes[seat];
        if node.holds_data && node.sidecar.is_some() && self.active != Some(seat) {
            (self.active, node.is_writing) = (Some(seat), true);
            self.epoch += 1;
            self.ledger.note(|| format!("{seat} serves"));
        }
    }

    pub fn can_connect(&self, from: usize, to: usize) -> bool {
        let run = [from, to]
            .iter()
            .all(|seat| self.nodes[*seat].sidecar.is_some());
        from != to && run && self.cut_off.has(from) == self.cut_off.has(to)
    }

    fn connect(&mut self, from: usize, to: usize) {
        if self.can_connect(from, to) && self.streams[from][to].state != State::Open {
            self.streams[from][to].open();
            self.nodes[from].sidecar().replica.on_opened(to);
            self.ledger.note(|| format!("{from} connects to {to}"));
        }
    }

    /// Runs each node's loop once; returns whether any did something.
    fn run_all(&mut self, budget: usize) -> bool {
        let mut is_busy = false;
        for seat in 0..self.nodes.len() {
            if let Some(sidecar) = &self.nodes[seat].sidecar {
                is_busy |= sidecar.phase != Phase::Receive;
                is_busy |= self.run_loop(seat, budget);
            }
        }
        is_busy
    }

    /// Runs the nodes until none has anything to do; returns whether that happened.
    pub fn settle(&mut self) -> bool {
        (0..MAX_ROUNDS).any(|_| !self.run_all(ITEMS))
    }

    /// Starts and connects all nodes. Streams that are open stay, since a new one would hide a subscription that is stuck.
    fn recover(&mut self) {
        self.cut_off = Set::default();
        let count = self.nodes.len();
        for seat in 0..count {
            if self.nodes[seat].sidecar.is_none() {
                self.start(seat);
            }
        }
        while self.active.is_none() {
            let seat = self.any_seat();
            self.promote(seat);
        }
        for pair in 0..count * count {
            self.connect(pair / count, pair % count);
        }
    }

    fn end(&mut self) {
        self.ledger.note(|| "the faults end".into());
        for seat in 0..self.nodes.len() {
            if self.nodes[seat].sidecar.is_some() {
                // The first ends the loop that has begun.
                self.run_loop(seat, 0);
                self.run_loop(seat, 0);
            }
        }
        for made in self.ledger.versions.iter_mut().flatten() {
            made.survives = false;
        }
        for index in self
            .nodes
            .iter()
            .filter_map(|node| node.disk.index.as_ref())
        {
            self.ledger.on_committed(index);
        }
        self.recover();
        for node in self
            .nodes
            .iter_mut()
            .filter(|node| Some(node.seat) != self.active)
        {
            node.stop_writing();
        }
        self.give_up(true);
        self.retry_after_mounts();
        if self.settle() {
            self.check_end();
        } else {
            let what = format!("the nodes still work after {MAX_ROUNDS} rounds");
            self.ledger.fail(Promise::ExchangeEnds, what);
        }
    }
}
