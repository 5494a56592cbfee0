//! Authenticated encryption of datagrams (I6): ChaCha20-Poly1305 under a key of the sender's session, derived by HKDF-SHA-256
//! from a key of the cluster. A nonce is a counter that never repeats within a session, and a session never returns.
//!
//! ```text
//! version 1 | seat 1 | occupant 16 | started_us 8 | random 8 | link 4 bits, counter 60 bits | ciphertext | tag 16
//! ```
//!
//! The first 42 bytes are the additional data. A message sent over several links is sealed for each, under one counter: so the link is
//! authentic, no nonce is used twice, and the second copy is distinguished from a replay. The same holds during a key rotation, when a message is
//! sealed with the old and the new key. [`super::open`] is the other side. Out of scope: hiding who talks to whom; which key a peer has
//! ([`super::keyring`]).

use pbx_core::{Occupant, Seat};
use ring::aead::{Aad, LessSafeKey};
use ring::rand::{SecureRandom, SystemRandom};

use super::header::{HEADER_BYTES, Header};
use super::key::{ClusterKey, KeyError, KeyId};
use super::{MAX_LINKS, codec};

pub(super) const TAG_BYTES: usize = 16;
/// The largest datagram.
pub const MAX_DATAGRAM_BYTES: usize = HEADER_BYTES + codec::MAX_PAYLOAD_BYTES + TAG_BYTES;

/// Seals what this node sends.
pub struct Sealer {
    header: Header,
    keys: Vec<SealingKey>,
}

struct SealingKey {
    id: KeyId,
    cipher: LessSafeKey,
    /// The links that the present message was sealed for.
    sealed: u32,
}

impl Sealer {
    /// Begins a session of this node, at `started_us` by its clock: the later of two sessions is accepted at once.
    pub fn new(
        keys: &[ClusterKey],
        seat: Seat,
        occupant: Occupant,
        started_us: u64,
    ) -> Result<Self, KeyError> {
        let mut random = [0; 8];
        SystemRandom::new()
            .fill(&mut random)
            .map_err(|_| KeyError::NoRandom)?;
        let header = Header {
            seat,
            occupant,
            started_us,
            random: u64::from_le_bytes(random),
            link: 0,
            counter: 0,
        };
        let mut sealer = Self {
            header,
            keys: Vec::new(),
        };
        sealer.set_keys(keys);
        Ok(sealer)
    }

    /// Sets the keys available from the next message on. The counter continues, so a key that returns repeats no nonce.
    pub fn set_keys(&mut self, keys: &[ClusterKey]) {
        let sealing = keys.iter().map(|key| SealingKey {
            id: key.id(),
            cipher: self.header.session_key(key),
            sealed: u32::MAX,
        });
        self.keys = sealing.collect();
    }

    /// Begins the next message. All datagrams sealed until the next call are copies of it.
    pub fn begin(&mut self) {
        self.header.counter += 1;
        for key in &mut self.keys {
            key.sealed = 0;
        }
    }

    /// Seals the copy for `link` of the present message with `key`, into `datagram`; `write` appends its payload.
    pub fn seal(
        &mut self,
        link: usize,
        key: KeyId,
        datagram: &mut Vec<u8>,
        write: impl FnOnce(&mut Vec<u8>),
    ) {
        let key = self.keys.iter_mut().find(|known| known.id == key);
        let key = key.expect("the sealer has every key of the keyring");
        assert!(
            link < MAX_LINKS && key.sealed & 1 << link == 0,
            "a nonce is used once"
        );
        key.sealed |= 1 << link;
        let header = Header {
            link: link as u8,
            ..self.header
        };
        datagram.clear();
        header.encode(datagram);
        write(datagram);
        let (head, body) = datagram.split_at_mut(HEADER_BYTES);
        let tag = key
            .cipher
            .seal_in_place_separate_tag(header.nonce(), Aad::from(&head), body)
            .expect("a payload is far below the cipher's limit");
        datagram.extend(tag.as_ref());
    }
}

#[cfg(test)]
#[path = "seal_sample_tests.rs"]
mod sample_tests;
