//! Identifiers: seats, occupants, incarnations and epochs.

use serde::{Deserialize, Serialize};

/// The most nodes a cluster can have.
pub const MAX_NODES: usize = 5;

/// A place in the cluster, `0..nodes`: the ordinal of the pod, the position in a bare host's node list.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Seat(pub u8);

/// The identity of a seat's node: the UID of the pod, or of the installation on a bare host (R13).
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Occupant(pub u128);

/// Identifies one run of a sidecar; a restart with the record keeps it. Increasing: the shell derives it from the wall clock.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub struct Incarnation(pub u64);

/// Orders the actives of a cluster: grows with every promotion, and names one seat (I2). Each seat has numbers of its own (the seat is the
/// remainder by [`MAX_NODES`]), as the ballots of Paxos have: two candidates never choose the same epoch, even without contact.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub struct Epoch(pub u64);

impl Epoch {
    /// The next epoch that belongs to `seat`.
    #[must_use]
    pub fn next_of(self, seat: Seat) -> Self {
        let seats = MAX_NODES as u64;
        let ahead = (u64::from(seat.0) + seats - self.0 % seats) % seats;
        Self(self.0 + if ahead == 0 { seats } else { ahead })
    }

    /// The seat to which this epoch belongs.
    pub(crate) fn seat(self) -> Seat {
        Seat((self.0 % MAX_NODES as u64) as u8)
    }
}
