//! The TCP connections of the active, and when its successor resets each of them.
//!
//! A dead machine closes no connection, so an idle phone, browser or AMI client would wait until its next keepalive.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::Duration;

use pbx_core::BootTime;

/// The local and the remote address of a TCP connection.
pub type SocketPair = (SocketAddr, SocketAddr);

/// So many fit into a batch, also with IPv6.
pub const MAX_CONNECTIONS: usize = 8192;
/// Connections without a call wait this long, so that the calls have the PBX to themselves.
const IDLE_DELAY: Duration = Duration::from_millis(250);
/// Each of them costs the PBX a handshake and a registration.
const IDLE_INTERVAL: Duration = Duration::from_millis(3);
/// The peer's first ACK may go to the dead machine, and Linux sends one such ACK in half a second.
const RETRY_DELAYS: [Duration; 2] = [Duration::from_millis(600), Duration::from_secs(3)];

/// The connections, and the schedule of their resets.
#[derive(Debug, Default)]
pub struct Resets {
    /// The active's, be that this node or a peer.
    connections: Vec<SocketPair>,
    /// The seats that have them.
    informed: BTreeSet<usize>,
    /// The previous active's, until the traffic is here.
    dead: Vec<SocketPair>,
    /// All of the previous active's that this node has learnt of.
    inherited: BTreeSet<SocketPair>,
    due: BTreeSet<(BootTime, usize, SocketPair)>,
}

impl Resets {
    /// Sets the active's connections; returns whether they have changed.
    pub fn set_connections(&mut self, mut connections: Vec<SocketPair>) -> bool {
        // After a second failover the next active has to finish this one's work.
        let unsent = self.due.iter().filter(|(_, attempts, _)| *attempts == 0);
        connections.extend(unsent.map(|(.., pair)| pair).chain(&self.dead));
        connections.truncate(MAX_CONNECTIONS);
        connections.sort_unstable();
        let is_changed = connections != self.connections;
        if is_changed {
            (self.connections, self.informed) = (connections, BTreeSet::new());
        }
        is_changed
    }

    /// The connections for a batch to this seat, unless it has them.
    pub fn news_for(&mut self, seat: usize, begins_list: bool) -> Option<Vec<SocketPair>> {
        (self.informed.insert(seat) || begins_list).then(|| self.connections.clone())
    }

    /// This node has become the active, or is it no longer.
    pub fn on_role_change(&mut self, is_active: bool) {
        self.due.clear();
        self.dead = if is_active {
            self.connections.clone()
        } else {
            Vec::new()
        };
        self.inherited = self.dead.iter().copied().collect();
    }

    /// The connections that this node has had as the active, until another one has sent its own.
    pub fn connections(&self) -> &[SocketPair] {
        &self.connections
    }

    /// Adds connections of a former active, for the next [`Self::begin`].
    pub fn inherit(&mut self, connections: &[SocketPair]) {
        let connections = connections.iter().take(MAX_CONNECTIONS);
        self.dead
            .extend(connections.filter(|pair| self.inherited.insert(**pair)));
    }

    /// Schedules the resets: of calls at once, then of `others` and of the previous active's remaining connections.
    pub fn begin(&mut self, now: BootTime, of_calls: Vec<SocketPair>, others: Vec<SocketPair>) {
        let mut seen = BTreeSet::new();
        // A websocket's leg ends at the sidecar's proxy.
        let mut is_new = |(local, remote): &SocketPair| {
            !remote.ip().is_loopback() && seen.insert((local.port(), *remote))
        };
        self.due.extend(
            of_calls
                .into_iter()
                .filter(&mut is_new)
                .map(|pair| (now, 0, pair)),
        );
        let mut by_port = BTreeMap::<u16, Vec<SocketPair>>::new();
        for pair in std::mem::take(&mut self.dead)
            .into_iter()
            .chain(others)
            .filter(is_new)
        {
            by_port.entry(pair.0.port()).or_default().push(pair);
        }
        // A few trunks, browsers and AMI clients do not wait behind a thousand phones.
        let mut groups: Vec<_> = by_port.into_values().collect();
        groups.sort_by_key(Vec::len);
        for (place, pair) in (0..).zip(groups.concat()) {
            self.due
                .insert((now.after(IDLE_DELAY + IDLE_INTERVAL * place), 0, pair));
        }
    }

    /// The next connection whose reset is due.
    pub fn next(&mut self, now: BootTime) -> Option<SocketPair> {
        self.next_deadline().filter(|at| *at <= now)?;
        let (_, attempts, pair) = self.due.pop_first()?;
        let retry = RETRY_DELAYS.get(attempts);
        self.due
            .extend(retry.map(|delay| (now.after(*delay), attempts + 1, pair)));
        Some(pair)
    }

    /// When that is.
    pub fn next_deadline(&self) -> Option<BootTime> {
        self.due.first().map(|(at, ..)| *at)
    }
}
