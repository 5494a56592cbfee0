//! The engine's loop on one node, a phase at a time, and the parts of it that involve other nodes: messages and contents.

use super::claims::{self, Truth};
use super::content::{Content, ITEMS, Indexed, item_of, key};
use super::disk::{Place, Writer};
use super::ledger::{Exemption, Promise};
use super::mutation::{Rule, holds};
use super::network::{Event, State};
use super::node::{Fetch, Phase};
use super::world::World;
use crate::rules::{Entry, Key, Obstacle, StoreState};

impl<const IS_INLINE: bool> World<IS_INLINE> {
    /// Runs a node's next phase, with at most `budget` messages of each peer, or items. Returns whether it did anything.
    pub fn run_phase(&mut self, seat: usize, budget: usize) -> bool {
        let node = &mut self.nodes[seat];
        let phase = node.sidecar().phase;
        let (next, is_busy) = match phase {
            Phase::Receive if node.holds_data => (Phase::Scan, self.receive(seat, budget)),
            Phase::Receive => (Phase::Send, self.receive(seat, budget)),
            Phase::Scan => {
                let is_resumed = !node.sidecar().unread.is_empty();
                let is_running = node.scan(budget, &mut self.ledger);
                let repeats = self.repeats_scan(seat, is_running);
                (Phase::FlushScanned, is_running || is_resumed || repeats)
            }
            Phase::FlushScanned => {
                node.flush(&mut self.ledger);
                (Phase::CommitScanned, false)
            }
            Phase::CommitScanned => (Phase::Apply, node.commit(&mut self.ledger)),
            Phase::Apply => (Phase::FlushApplied, self.apply(seat, budget)),
            Phase::FlushApplied => {
                node.flush(&mut self.ledger);
                (Phase::CommitApplied, false)
            }
            Phase::CommitApplied => (Phase::Send, node.commit(&mut self.ledger)),
            Phase::Send => (Phase::Receive, self.send(seat)),
        };
        self.nodes[seat].sidecar().phase = next;
        is_busy
    }

    /// Runs a node until it waits.
    pub fn run_loop(&mut self, seat: usize, budget: usize) -> bool {
        let mut is_busy = self.run_phase(seat, budget);
        while self.nodes[seat].sidecar().phase != Phase::Receive {
            is_busy |= self.run_phase(seat, budget);
        }
        is_busy
    }

    fn receive(&mut self, seat: usize, budget: usize) -> bool {
        let epoch = (self.active == Some(seat)).then_some(self.epoch);
        let timeline = match epoch {
            Some(epoch) if !holds(Rule::FreshTimelines) => epoch,
            _ => self.random.u64(..),
        };
        let (node, ledger) = (&mut self.nodes[seat], &mut self.ledger);
        let is_writing = node.is_writing;
        node.sidecar().saw_writing = is_writing;
        let drains = is_writing && holds(Rule::DrainOriginates);
        let sidecar = node.sidecar();
        let was_writing = sidecar.replica.is_writing();
        sidecar.replica.on_role(epoch, drains, timeline);
        if was_writing != sidecar.replica.is_writing() {
            sidecar.unread.clear();
        }
        node.record_base(ledger);
        let mut is_busy = false;
        for (from, streams) in self.streams.iter_mut().enumerate() {
            let events = &mut streams[seat].events;
            for event in events.drain(..budget.min(events.len())) {
                is_busy = true;
                let sidecar = node.sidecar();
                let Event::Received(received) = event else {
                    sidecar.replica.on_stream_ended(from);
                    continue;
                };
                let (mut message, truth) = *received;
                if epoch.is_some() && !holds(Rule::MergeHistories) {
                    message.batch = None;
                }
                if let Some(batch) = &mut message.batch {
                    batch.range.take_if(|_| !holds(Rule::InferDeletions));
                }
                let batch = message.batch.as_ref();
                let batch = batch.filter(|_| ledger.trace.is_some());
                let batch = batch.map(|batch| claims::describe_batch(batch, ledger));
                sidecar.replica.on_message(from, message);
                sidecar.heard.insert(from, truth);
                if let Some(batch) = batch {
                    let index = claims::describe_index(node.index(), ledger);
                    ledger.note(|| format!("{seat} gets from {from} {batch}, and has {index}"));
                }
            }
        }
        is_busy
    }

    fn apply(&mut self, seat: usize, budget: usize) -> bool {
        let sidecar = self.nodes[seat].sidecar();
        if !sidecar.replica.is_loaded() {
            return false;
        }
        sidecar.replica.index.backlog.retry(Obstacle::Failed);
        let fetches = std::mem::take(&mut sidecar.fetches);
        for fetch in &fetches {
            self.install(seat, fetch);
        }
        let backlog = &mut self.nodes[seat].sidecar().replica.index.backlog;
        let keys: Vec<Key> = std::iter::from_fn(|| backlog.pop()).take(budget).collect();
        for key in &keys {
            if self.waits_for_move(seat, key) {
                continue;
            }
            let entry = self.nodes[seat]
                .index()
                .get(key)
                .expect("a pending item has an entry");
            let is_here = |wanted: &Content| {
                entry
                    .stored()
                    .is_some_and(|stored| stored.0.supplies(*wanted))
            };
            let wanted = entry.wanted().map(|wanted| wanted.0);
            match wanted.filter(|wanted| !IS_INLINE && !is_here(wanted)) {
                Some(content) => self.fetch(seat, item_of(key), content),
                None => self.store(seat, item_of(key)),
            }
        }
        !keys.is_empty() || !fetches.is_empty()
    }

    fn fetch(&mut self, seat: usize, item: usize, content: Content) {
        let sources = self.nodes[seat].sidecar().replica.sources();
        let answers = |source: &usize| self.can_connect(seat, *source);
        let supplies = |source: &usize| answers(source) && self.supplies(*source, item, content);
        let answer = if sources.iter().any(supplies) || self.can_rename(seat, item) {
            Ok(())
        } else if sources.iter().all(answers) {
            Err(Obstacle::Unavailable)
        } else {
            Err(Obstacle::Failed)
        };
        self.ledger
            .note(|| format!("{seat} asks {sources:?} for {content:?}: {answer:?}"));
        self.nodes[seat].sidecar().fetches.push(Fetch {
            item,
            content,
            sources: sources.into_iter().collect(),
            answer,
        });
    }

    fn install(&mut self, seat: usize, fetch: &Fetch) {
        let can_rename = self.can_rename(seat, fetch.item);
        let (sidecar, key) = (self.nodes[seat].sidecar(), key(fetch.item));
        let index = &mut sidecar.replica.index;
        let pending = index.get(&key).filter(|entry| entry.is_pending());
        if pending.and_then(Entry::wanted) != Some(&Indexed(fetch.content)) {
            return;
        }
        if let Err(obstacle) = fetch.answer
            && !can_rename
        {
            sidecar.asked[fetch.item] = fetch.sources;
            return index.defer(&key, obstacle);
        }
        sidecar.fetched += u64::from(index.is_active());
        self.store(seat, fetch.item);
    }

    /// Makes the disk match a pending item, unless it has changed since the scan.
    fn store(&mut self, seat: usize, item: usize) {
        let (node, key) = (&mut self.nodes[seat], key(item));
        let entry = node.index().get(&key).expect("a pending item has an entry");
        let (stored, wanted) = (entry.stored().copied(), entry.wanted().copied());
        let (to_keep, content) = (entry.to_keep().to_vec(), wanted.map(|wanted| wanted.0));
        if node.disk.data.places[item].content.map(Indexed) != stored {
            let origin = node.checked_origin();
            return node.observe(item, origin, &mut self.ledger);
        }
        if holds(Rule::KeepOnConflict) {
            let whole = to_keep.iter().filter(|value| !value.0.is_truncated);
            node.disk.data.kept |= whole.map(|value| value.0.write).collect();
        }
        if stored != wanted {
            node.disk.data.places[item] = Place::new(content, Writer::Sidecar);
        }
        let index = &mut node.sidecar().replica.index;
        index.on_written(&key, wanted, &to_keep);
        let text = || format!("{seat} stores {key:?} = {content:?}, and keeps {to_keep:?}");
        self.ledger.note(text);
        if let (Some(Indexed(removed)), None) = (stored, wanted) {
            self.check_removal(seat, item, removed);
        }
    }

    fn supplies(&self, seat: usize, item: usize, wanted: Content) -> bool {
        let content = self.nodes[seat].disk.data.places[item].content;
        content.is_some_and(|content| content.supplies(wanted))
    }

    fn send(&mut self, seat: usize) -> bool {
        let node = &mut self.nodes[seat];
        claims::check(node, &mut self.ledger);
        let is_durable = node.index().is_applied();
        let mut truth = None;
        for (to, stream) in self.streams[seat].iter_mut().enumerate() {
            let sidecar = node.sidecar();
            let store = StoreState {
                fetched: sidecar.fetched,
                ..StoreState::default()
            };
            if stream.has_room()
                && let Some(message) = sidecar.replica.next_message(to, is_durable, store)
            {
                let truth = *truth.get_or_insert_with(|| Truth::of(node, &self.ledger));
                stream.send(Event::Received(Box::new((message, truth))));
            }
        }
        truth.is_some()
    }

    /// The engine asks again for unavailable contents on a timer. Here that runs only if a mount may have hidden one for a while, which no message
    /// tells: otherwise it would cover up for a rule that fails to ask at once.
    pub fn retry_after_mounts(&mut self) {
        if self.nodes.iter().any(|node| node.disk.mounts > 0) && self.settle() {
            for node in &mut self.nodes {
                let backlog = &mut node.sidecar().replica.index.backlog;
                backlog.retry(Obstacle::Unavailable);
            }
        }
    }

    /// The first call has the peers asked again.
    pub fn give_up(&mut self, deletes: bool) {
        self.call_give_up(deletes);
        self.call_give_up(deletes);
    }

    /// The engine gives up only when all peers have been connected for a while, so this waits until nothing else happens.
    fn call_give_up(&mut self, deletes: bool) {
        let seats = 0..self.nodes.len();
        let is_connected = |active: &usize| {
            let mut peers = seats.clone().filter(|peer| peer != active);
            peers.all(|peer| self.streams[peer][*active].state == State::Open)
        };
        let Some(seat) = self.active.filter(is_connected) else {
            return;
        };
        if !self.settle() {
            return;
        }
        let index = self.nodes[seat].index();
        let before: [_; ITEMS] = std::array::from_fn(|item| index.get(&key(item)).cloned());
        let replica = &mut self.nodes[seat].sidecar().replica;
        replica.give_up_unavailable(deletes);
        for (item, entry) in before.iter().enumerate() {
            let version = entry.as_ref().map(|entry| &entry.item.version);
            let parent = version.and_then(|version| self.ledger.find(item, version));
            let source = Err(Some(Exemption::GivenUp));
            if self.nodes[seat].record(item, parent, source, &mut self.ledger)
                && let Some(Indexed(wanted)) = entry.as_ref().and_then(Entry::wanted)
                && let Some(holder) = seats.clone().find(|at| self.supplies(*at, item, *wanted))
            {
                let what = format!("{seat} gives up on {wanted:?}, which {holder} has");
                self.ledger.fail(Promise::WritesTakeEffect, what);
            }
        }
    }
}
