//! The Kubernetes Lease as the core sees it: the witness, and the seat map (R9, R13).

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::{Epoch, Incarnation, MAX_NODES, Occupant, Seat};

/// The Lease as it was read.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct LeaseView {
    /// The object's UID: a recreated Lease is a different Lease (R9).
    pub uid: u128,
    /// Its resourceVersion.
    pub version: u64,
    /// Its content.
    pub content: LeaseContent,
}

/// A compare-and-swap write. It must include the time (`renewTime`): an unchanged object gets no new version from the API server, and
/// observers detect a renewal only by the version (R9, R14).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct LeaseWrite {
    /// UID of the object read.
    pub uid: u128,
    /// resourceVersion read.
    pub version: u64,
    /// The new content.
    pub content: LeaseContent,
}

/// The Lease's content.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct LeaseContent {
    /// The holder of the witness.
    pub holder: Holder,
    /// The highest epoch that was written.
    pub epoch: Epoch,
    /// How long the holder counts on it from its send time; others observe it `r` times as long.
    pub hold: Duration,
    /// The seats: the configured number of them, never the live one.
    pub seats: Seats,
}

/// The holder of the witness.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Holder {
    /// Free: any candidate may take the witness.
    Nobody,
    /// The operator recreated the Lease: observe it for `hold * r` (R9).
    Created,
    /// One incarnation of a node.
    Node {
        /// Its seat.
        seat: Seat,
        /// Its identity.
        occupant: Occupant,
        /// Its incarnation.
        incarnation: Incarnation,
    },
}

/// The seat map: occupants and requests to vacate.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Seats {
    /// The configured number of nodes.
    pub count: u8,
    /// The occupant of each seat; `None`: empty, to be filled by a plain CAS.
    pub occupants: [Option<Occupant>; MAX_NODES],
    /// Seats whose occupant is requested to vacate: it is barred from the witness, and leaves for good on reading this.
    pub requested: [bool; MAX_NODES],
}
