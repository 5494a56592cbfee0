//! The state that a node must keep across a restart of its sidecar (R4, R7).

use serde::{Deserialize, Serialize};

use crate::attestation::Votes;
use crate::{Cause, Epoch, Incarnation, MAX_NODES, Occupant, Seat, Seats};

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
    /// Set while this node has an Asterisk that has served, and is not being killed.
    #[serde(
        default,
        skip_serializing_if = "Option::is_none",
        with = "only_in_text"
    )]
    pub resumable: Option<Resumable>,
}

/// What the next sidecar needs in order to resume an Asterisk that it finds suspended (R18).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Resumable {
    /// The epoch under which it serves, or has served.
    pub epoch: Epoch,
    /// Why it is suspended, or will have been if this sidecar does not see that.
    pub cause: Cause,
    /// By seat: the last vote that was counted before the authority ended.
    pub votes: Votes,
}

/// A record is also part of a flight recording's entries, whose binary format is fixed. There the field takes no room.
mod only_in_text {
    use serde::{Deserialize, Deserializer, Serialize, Serializer};

    pub(super) fn serialize<T: Serialize, S: Serializer>(
        value: &T,
        to: S,
    ) -> Result<S::Ok, S::Error> {
        if to.is_human_readable() {
            value.serialize(to)
        } else {
            to.serialize_unit()
        }
    }

    pub(super) fn deserialize<'de, T: Deserialize<'de> + Default, D: Deserializer<'de>>(
        from: D,
    ) -> Result<T, D::Error> {
        if from.is_human_readable() {
            T::deserialize(from)
        } else {
            Ok(T::default())
        }
    }
}
