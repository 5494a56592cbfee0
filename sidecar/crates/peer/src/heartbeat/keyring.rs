//! Key rotation: which keys this node uses for each peer, and when an old key is refused. Pure.
//!
//! ```text
//!  one key ── a second is read ──► both are heard ── every other node has shown to have the new one ──► one key
//! ```
//!
//! No coordinator or agreement is needed: a datagram that decrypts proves that its sender has the key. Each message is sent with the newest
//! key that the receiver has shown to have, and again with every newer one, which the receiver may have by now. A peer not yet heard gets a
//! copy under every key.
//!
//! So the receiver can always decrypt with the newest key that both nodes share. Once all peers have used the newest key, older keys are
//! refused. A restarted node begins with the keys in its files. Not here: the keys themselves, files, the wire.

use pbx_core::{MAX_NODES, Seat};

use super::key::KeyId;

/// Reached only if keys are replaced faster than the nodes adopt them.
const MOST_HELD: usize = 6;

/// The keys of a node.
#[derive(Clone, Debug)]
pub struct Keyring {
    own: Seat,
    /// The keys in the files, the newest last.
    listed: Vec<KeyId>,
    /// The accepted keys, the newest last; never empty.
    held: Vec<Held>,
}

#[derive(Clone, Debug)]
struct Held {
    id: KeyId,
    /// Which peers have used it since they were restarted.
    is_shown: [bool; MAX_NODES],
}

impl Keyring {
    /// Creates the ring for seat `own` from the keys `listed` in its files, the newest last.
    pub fn new(own: Seat, listed: &[KeyId]) -> Self {
        assert!(!listed.is_empty(), "a node has a key");
        Self {
            own,
            listed: listed.to_vec(),
            held: listed.iter().copied().map(Held::new).collect(),
        }
    }

    /// The key files changed. Held keys stay accepted until no peer needs them, so replacing a key outright works like a normal rotation.
    pub fn on_listed(&mut self, listed: &[KeyId]) {
        let Some((newest, older)) = listed.split_last() else {
            return;
        };
        for id in older {
            // A key that was listed before but is no longer held was retired, and stays retired.
            if !self.is_held(*id) && !self.listed.contains(id) {
                self.held.push(Held::new(*id));
            }
        }
        if self.held.last().is_none_or(|last| last.id != *newest) {
            // If an old key returns, reset its state: peers may have retired it since they used it.
            self.held.retain(|held| held.id != *newest);
            self.held.push(Held::new(*newest));
        }
        self.listed = listed.to_vec();
        if self.held.len() > MOST_HELD {
            let is_unused = |held: &Held| !held.is_shown.contains(&true);
            let unused = self.held.iter().position(is_unused);
            let newest = self.held.len() - 1;
            self.held
                .remove(unused.filter(|at| *at < newest).unwrap_or(0));
        }
    }

    /// An authentic datagram of `seat` came with `key`.
    pub fn on_heard(&mut self, seat: Seat, key: KeyId, is_new_session: bool) {
        for held in &mut self.held {
            let is_shown = &mut held.is_shown[usize::from(seat.0)];
            // A restarted peer may have gone back to an older key.
            *is_shown = held.id == key || (*is_shown && !is_new_session);
        }
    }

    /// Refuses the older keys once each of `nodes` has the newest; returns whether it did.
    pub fn settle(&mut self, nodes: u8) -> bool {
        let is_due = self.held.len() > 1 && self.awaited(nodes).is_none();
        if is_due {
            self.held.drain(..self.held.len() - 1);
        }
        is_due
    }

    /// The keys to encrypt with when sending to `seat`.
    pub fn spoken_to(&self, seat: Seat) -> impl Iterator<Item = KeyId> {
        let has = |held: &Held| held.is_shown[usize::from(seat.0)];
        let best = self.held.iter().rposition(has).unwrap_or(0);
        self.held[best..].iter().map(|held| held.id)
    }

    /// All accepted keys, the newest last.
    pub fn held(&self) -> impl Iterator<Item = KeyId> {
        self.held.iter().map(|held| held.id)
    }

    /// Whether `key` is accepted.
    pub fn is_held(&self, key: KeyId) -> bool {
        self.held.iter().any(|held| held.id == key)
    }

    /// While the files or the ring have several keys: the seats still awaited. If no seat is, only the newest key is accepted.
    pub fn change(&self, nodes: u8) -> Option<[bool; MAX_NODES]> {
        if self.held.len() == 1 {
            return (self.listed.len() > 1).then_some([false; MAX_NODES]);
        }
        Some(self.awaited(nodes).unwrap_or_default())
    }

    /// The peers that have not used the newest key yet; none if all have.
    fn awaited(&self, nodes: u8) -> Option<[bool; MAX_NODES]> {
        let newest = self.held.last().expect("a node has a key");
        let mut awaited = [false; MAX_NODES];
        for seat in (0..nodes).filter(|seat| *seat != self.own.0) {
            let seat = usize::from(seat);
            awaited[seat] = !newest.is_shown[seat];
        }
        awaited.contains(&true).then_some(awaited)
    }
}

impl Held {
    fn new(id: KeyId) -> Self {
        Self {
            id,
            is_shown: Default::default(),
        }
    }
}

#[cfg(test)]
#[path = "keyring_tests.rs"]
mod tests;
