//! Key rotation: which keys this node uses for each peer, and when an old key is refused. Pure.
//!
//! ```text
//!  one key ── a second is read ──► both are accepted ── every other node has shown to have the new one ──► one key
//! ```
//!
//! No coordinator or agreement is needed: a datagram that decrypts proves that its sender has the key. Each message is sent with the newest
//! key that the receiver has shown to have, and again with every newer one, which the receiver may have by now. A peer not yet seen gets a
//! copy under every key.
//!
//! So the receiver can always decrypt with the newest key that both nodes share. Once all peers have used the newest key, older keys are
//! refused. A restarted node begins with the keys in its files. Not here: the keys themselves, files, the wire.

use pbx_core::{MAX_NODES, Seat};

use super::key::KeyId;

/// Reached only if keys are replaced faster than the nodes adopt them.
const MAX_KEYS: usize = 6;

/// The keys of a node.
#[derive(Clone, Debug)]
pub struct Keyring {
    own: Seat,
    /// The keys in the files, the newest last.
    listed: Vec<KeyId>,
    /// The accepted keys, the newest last; never empty.
    accepted: Vec<AcceptedKey>,
}

#[derive(Clone, Debug)]
struct AcceptedKey {
    id: KeyId,
    /// Which peers have used it since they were restarted.
    is_used_by: [bool; MAX_NODES],
}

impl Keyring {
    /// Creates the ring for seat `own` from the keys `listed` in its files, the newest last.
    pub fn new(own: Seat, listed: &[KeyId]) -> Self {
        assert!(!listed.is_empty(), "a node has a key");
        Self {
            own,
            listed: listed.to_vec(),
            accepted: listed.iter().copied().map(AcceptedKey::new).collect(),
        }
    }

    /// The key files changed. Held keys stay accepted until no peer needs them, so replacing a key outright works like a normal rotation.
    pub fn on_files_changed(&mut self, listed: &[KeyId]) {
        let Some((newest, older)) = listed.split_last() else {
            return;
        };
        for id in older {
            // A key that was listed before but is no longer held was retired, and stays retired.
            if !self.is_accepted(*id) && !self.listed.contains(id) {
                self.accepted.push(AcceptedKey::new(*id));
            }
        }
        if self.accepted.last().is_none_or(|last| last.id != *newest) {
            // If an old key returns, reset its state: peers may have retired it since they used it.
            self.accepted.retain(|accepted| accepted.id != *newest);
            self.accepted.push(AcceptedKey::new(*newest));
        }
        self.listed = listed.to_vec();
        if self.accepted.len() > MAX_KEYS {
            let is_unused = |accepted: &AcceptedKey| !accepted.is_used_by.contains(&true);
            let unused = self.accepted.iter().position(is_unused);
            let newest = self.accepted.len() - 1;
            self.accepted
                .remove(unused.filter(|at| *at < newest).unwrap_or(0));
        }
    }

    /// An authentic datagram of `seat` came with `key`.
    pub fn on_received(&mut self, seat: Seat, key: KeyId, is_new_session: bool) {
        for accepted in &mut self.accepted {
            let is_used_by = &mut accepted.is_used_by[usize::from(seat.0)];
            // A restarted peer may have gone back to an older key.
            *is_used_by = accepted.id == key || (*is_used_by && !is_new_session);
        }
    }

    /// Refuses the older keys once each of `nodes` has the newest; returns whether it did.
    pub fn retire_old_keys(&mut self, nodes: u8) -> bool {
        let is_due = self.accepted.len() > 1 && self.awaited(nodes).is_none();
        if is_due {
            self.accepted.drain(..self.accepted.len() - 1);
        }
        is_due
    }

    /// The keys to encrypt with when sending to `seat`.
    pub fn send_keys(&self, seat: Seat) -> impl Iterator<Item = KeyId> {
        let has = |accepted: &AcceptedKey| accepted.is_used_by[usize::from(seat.0)];
        let best = self.accepted.iter().rposition(has).unwrap_or(0);
        self.accepted[best..].iter().map(|accepted| accepted.id)
    }

    /// All accepted keys, the newest last.
    pub fn accepted(&self) -> impl Iterator<Item = KeyId> {
        self.accepted.iter().map(|accepted| accepted.id)
    }

    /// Whether `key` is accepted.
    pub fn is_accepted(&self, key: KeyId) -> bool {
        self.accepted.iter().any(|accepted| accepted.id == key)
    }

    /// While the files or the ring have several keys: the seats still awaited. If no seat is, only the newest key is accepted.
    pub fn rotation(&self, nodes: u8) -> Option<[bool; MAX_NODES]> {
        if self.accepted.len() == 1 {
            return (self.listed.len() > 1).then_some([false; MAX_NODES]);
        }
        Some(self.awaited(nodes).unwrap_or_default())
    }

    /// The peers that have not used the newest key yet; none if all have.
    fn awaited(&self, nodes: u8) -> Option<[bool; MAX_NODES]> {
        let newest = self.accepted.last().expect("a node has a key");
        let mut awaited = [false; MAX_NODES];
        for seat in (0..nodes).filter(|seat| *seat != self.own.0) {
            let seat = usize::from(seat);
            awaited[seat] = !newest.is_used_by[seat];
        }
        awaited.contains(&true).then_some(awaited)
    }
}

impl AcceptedKey {
    fn new(id: KeyId) -> Self {
        Self {
            id,
            is_used_by: Default::default(),
        }
    }
}

#[cfg(test)]
#[path = "keyring_tests.rs"]
mod tests;
