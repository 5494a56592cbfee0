//! What a replica's state means for the status and the metrics.

use std::collections::BTreeMap;
use std::time::Duration;

use pbx_core::{BootTime, MAX_NODES};

use super::{Node, Store};
use crate::rules::{Position, Replica, ScanAge, Value};
use crate::status::{DataProblem, Findings, LastScan, Progress};

/// A content that no peer has for this long is not just being replaced.
pub const MISSING_DELAY: Duration = Duration::from_secs(10);
/// An active that fetches for longer than this is not just getting the last changes of a move.
const FETCHING_DELAY: Duration = Duration::from_secs(3);
const NO_DATA_REASON: &str = "the sidecar does not see Asterisk's folders; with network.mode Host, set spec.asterisk.storage";

/// How long changes have waited for the peers.
#[derive(Debug, Default)]
pub struct Lag {
    /// For each peer that is behind: a position that it lacks, and when the first change that it lacks was written.
    awaited: BTreeMap<usize, (Position, BootTime)>,
    /// Since when this node's own store has been behind its index.
    unapplied_since: Option<BootTime>,
    /// Since when it has been behind its index or a peer. Between two batches of a peer the store is level with the index.
    fetching_since: Option<BootTime>,
}

impl Lag {
    /// `written_at`: the earliest time at which the changes since the last call were written.
    pub fn update<V: Value>(
        &mut self,
        replica: &Replica<V>,
        is_applied: bool,
        written_at: BootTime,
    ) {
        self.unapplied_since = (!is_applied).then(|| self.unapplied_since.unwrap_or(written_at));
        let own = &replica.index.header.position;
        let mut peers = replica.data_peers();
        let is_fetching = !is_applied || peers.any(|(_, peer)| !own.includes(&peer.position));
        self.fetching_since = is_fetching.then(|| self.fetching_since.unwrap_or(written_at));
        let lacks = |seat, position: &Position| {
            replica.index.is_active() && replica.has_stored(seat, position) == Some(false)
        };
        self.awaited
            .retain(|seat, (position, _)| lacks(*seat, position));
        let position = &replica.index.header.position;
        for (seat, _) in replica
            .data_peers()
            .filter(|(seat, _)| lacks(*seat, position))
        {
            self.awaited
                .entry(seat)
                .or_insert_with(|| (position.clone(), written_at));
        }
    }

    pub fn since(&self) -> Option<BootTime> {
        let peers = self.awaited.values().map(|(_, since)| *since);
        peers.chain(self.unapplied_since).min()
    }
}

/// The last scans of the nodes that do not take in changes at once.
#[derive(Debug, Default)]
pub struct Scans {
    own: Option<LastScan>,
    peers: BTreeMap<usize, Option<LastScan>>,
}

impl Scans {
    /// Returns whether it is another.
    pub fn on_own(&mut self, scan: Option<LastScan>) -> bool {
        std::mem::replace(&mut self.own, scan) != self.own
    }

    pub fn own_age(&self, now: BootTime) -> Option<ScanAge> {
        self.own.as_ref().map(|scan| ScanAge {
            since_start: now.since(scan.started_at),
            since_end: now.since(scan.ended_at),
            cause: scan.cause.clone(),
        })
    }

    /// The age grows here until the next message, so a peer that hangs on its disk is noticed too.
    pub fn on_message(&mut self, now: BootTime, seat: usize, age: Option<&ScanAge>) {
        let ago = |age| BootTime(0).after(now.since(BootTime(0)).saturating_sub(age));
        let scan = age.map(|age| LastScan {
            started_at: ago(age.since_start),
            ended_at: ago(age.since_end),
            cause: format!("on the active, {}", age.cause),
        });
        self.peers.insert(seat, scan);
    }

    /// Those on which this node's copy depends: its own, and the active's.
    pub fn relevant<V: Value>(&self, replica: &Replica<V>) -> impl Iterator<Item = &LastScan> {
        let active = replica.active().filter(|_| replica.holds_data());
        let of_active = active.and_then(|(seat, _)| self.peers.get(&seat)?.as_ref());
        self.own.iter().chain(of_active)
    }
}

impl<S: Store> Node<S> {
    pub(super) fn failure(&self) -> Option<String> {
        let failure = self.store.failure(&self.replica.index);
        failure.or_else(|| self.commit_error.clone())
    }

    /// Whether the disk has all that the index has, and both are flushed.
    pub(super) fn is_durable(&self) -> bool {
        self.commit_error.is_none() && self.store.is_applied(&self.replica.index)
    }

    /// Whether this node is active, and would lose nothing with the peer in `seat`.
    fn has_merged(&self, seat: usize) -> bool {
        let (replica, index) = (&self.replica, &self.replica.index);
        if !replica.holds_data() || self.store.why_not_replicated().is_some() {
            return true;
        }
        let mut peer = replica.data_peers().filter(|(other, _)| *other == seat);
        index.is_active()
            && index.is_applied()
            && replica.unheard().all(|other| other != seat)
            && peer.all(|(_, summary)| index.header.position.includes(&summary.position))
    }

    /// How far this node is as a standby.
    pub fn progress(&self) -> Progress {
        let reason = (!self.replica.holds_data()).then_some(NO_DATA_REASON);
        if let Some(reason) = reason.or_else(|| self.store.why_not_replicated()) {
            return Progress::NotReplicated(reason.into());
        }
        let Some((_, active)) = self.replica.active() else {
            return Progress::Disconnected;
        };
        match active.store.unreadable.clone().or_else(|| self.failure()) {
            Some(why) => Progress::Failed(why),
            None if self.replica.is_level_with_active() && self.is_durable() => self
                .store
                .why_incomplete()
                .map_or(Progress::Complete, Progress::Failed),
            None => Progress::Receiving,
        }
    }

    pub(super) fn findings(&self, now: BootTime, lag: &Lag) -> Findings {
        let (replica, index) = (&self.replica, &self.replica.index);
        let mut problems = self.store.problems();
        problems.extend(self.reset.message(now).map(|why| (DataProblem::Reset, why)));
        if index.is_active() {
            problems.extend(self.failure().map(|why| (DataProblem::Skipped, why)));
            if let Some((since, key)) = &self.unavailable
                && now.since(*since) >= MISSING_DELAY
            {
                let message = format!(
                    "{} is on no node that can be reached: start the nodes that are off, mount the disk that it was on, or restore it from a backup. What was deleted after it had been written may be in the trash: see `pbxctl trash` or `kubectl pbx trash`",
                    S::describe(key)
                );
                problems.push((DataProblem::Missing, message));
            }
            let is_fetching = |since| !S::Value::IS_INLINE && now.since(since) >= FETCHING_DELAY;
            if lag.fetching_since.is_some_and(is_fetching) {
                let message = match self.failure() {
                    None => {
                        "this node serves, and is still fetching some from other nodes: keep those running until this ends"
                    }
                    Some(_) => {
                        "this node serves, and cannot store some that other nodes have: keep those running, and see DataSkipped"
                    }
                };
                problems.push((DataProblem::MayBeOld, message.into()));
            }
            if replica.misses_changes() {
                let message = "a node that is off or unreachable has changes which this node lacks: they are merged when it returns";
                problems.push((DataProblem::MayBeOld, message.into()));
            }
        }
        Findings {
            is_loaded: replica.is_loaded(),
            has_versions: !index.header.position.is_empty(),
            index_id: index.header.id,
            unheard: replica.unheard().collect(),
            ahead: replica.ahead().filter(|_| replica.holds_data()).collect(),
            merged: (0..MAX_NODES)
                .filter(|seat| self.has_merged(*seat))
                .collect(),
            problems,
        }
    }
}

/// Something that has happened and needs no action. It stays in the status for a while.
#[derive(Debug, Default)]
pub struct Notice(Option<(BootTime, String)>);

impl Notice {
    const DURATION: Duration = Duration::from_mins(10);

    pub fn set(&mut self, now: BootTime, message: String) {
        tracing::warn!(what = message, "data was found changed, and is repaired");
        self.0 = Some((now, message));
    }

    pub fn message(&self, now: BootTime) -> Option<String> {
        let (since, message) = self.0.as_ref()?;
        (now.since(*since) < Self::DURATION).then(|| message.clone())
    }
}
