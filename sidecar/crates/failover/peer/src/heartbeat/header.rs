//! The datagram header, authenticated but not encrypted: sender, session and link.

use pbx_core::{Occupant, Seat};
use ring::aead::{LessSafeKey, Nonce};

use super::{ClusterKey, MAX_LINKS, codec};

pub(super) const VERSION: u8 = 3;
/// Bytes before the ciphertext.
pub const HEADER_BYTES: usize = 42;
/// The link number occupies the bits above the counter, which no sender exhausts.
const LINK_SHIFT: u32 = 60;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Header {
    pub seat: Seat,
    pub occupant: Occupant,
    /// When the session began, by the sender's clock.
    pub started_us: u64,
    pub random: u64,
    pub link: u8,
    pub counter: u64,
}

impl Header {
    /// Derives the session key from a cluster key.
    pub fn session_key(&self, cluster: &ClusterKey) -> LessSafeKey {
        cluster.session(&[
            &self.occupant.0.to_le_bytes(),
            &self.started_us.to_le_bytes(),
            &self.random.to_le_bytes(),
        ])
    }

    /// Unique within the session and key: the message's counter, and the datagram's link.
    pub fn nonce(&self) -> Nonce {
        let mut bytes = [0; 12];
        bytes[4..].copy_from_slice(&self.link_and_counter().to_be_bytes());
        Nonce::assume_unique_for_key(bytes)
    }

    fn link_and_counter(&self) -> u64 {
        u64::from(self.link) << LINK_SHIFT | self.counter
    }

    pub fn encode(&self, out: &mut Vec<u8>) {
        out.extend([VERSION, self.seat.0]);
        out.extend(self.occupant.0.to_le_bytes());
        out.extend(self.started_us.to_le_bytes());
        out.extend(self.random.to_le_bytes());
        out.extend(self.link_and_counter().to_le_bytes());
    }

    /// `None` for a malformed header. Anybody can send `datagram`.
    pub fn decode(datagram: &[u8]) -> Option<Self> {
        let bytes: &[u8; HEADER_BYTES] = datagram.first_chunk()?;
        let u64_at = |at: usize| {
            bytes[at..]
                .first_chunk()
                .map(|chunk| u64::from_le_bytes(*chunk))
        };
        let occupant = bytes[2..]
            .first_chunk()
            .map(|chunk| u128::from_le_bytes(*chunk))?;
        if bytes[0] != VERSION {
            return None;
        }
        let seat = codec::seat(bytes[1]).ok()?;
        let link_and_counter = u64_at(34)?;
        let link = (link_and_counter >> LINK_SHIFT) as u8;
        if usize::from(link) >= MAX_LINKS {
            return None;
        }
        Some(Self {
            seat,
            occupant: Occupant(occupant),
            started_us: u64_at(18)?,
            random: u64_at(26)?,
            link,
            counter: link_and_counter & ((1 << LINK_SHIFT) - 1),
        })
    }

    pub fn is_same_session(&self, other: &Self) -> bool {
        (self.seat, self.started_us, self.random) == (other.seat, other.started_us, other.random)
    }
}
