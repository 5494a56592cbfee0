//! The state that a node must keep across a restart of its sidecar (R4, R7).

use serde::{Deserialize, Serialize};

use crate::{Epoch, Incarnation, MAX_NODES, Occupant, Seat, Seats};

/// Written to tmpfs before a grant is sent. Holds no times: a recorded grant lasts a full T from the restart.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Record {
    /// Whose record: another occupant's is ignored.
    pub occupant: Occupant,
    /// The incarnation to resume.
    pub incarnation: Incarnation,
    /// The highest epoch seen.
    pub highest_epoch: Epoch,
    /// The vote given to a peer.
    pub grant: Option<(Seat, Occupant, Incarnation, Epoch)>,
    /// The own bid.
    pub bid: Option<Epoch>,
    /// The seat map as last recorded.
    pub seats: Option<Seats>,
    /// Struck seats (R13 2a).
    pub struck: [bool; MAX_NODES],
    /// The last replaced occupant of each seat. It is never readmitted, even if an older Lease lists it (R9).
    pub former: [Option<Occupant>; MAX_NODES],
    /// Stopped, never to vote again (R13 2b).
    pub has_left: bool,
}
