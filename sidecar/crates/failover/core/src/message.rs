//! Messages between nodes. The shell encrypts and authenticates them (I6); the core trusts its input.

use serde::{Deserialize, Serialize};

use crate::{BootTime, Cause, Epoch, Incarnation, Occupant, Seat};

/// One datagram between two nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Message {
    /// The sender's seat.
    pub from: Seat,
    /// The sender's identity. Messages from an occupant that is not in the seat map are ignored (R13).
    pub occupant: Occupant,
    /// The receiver's seat.
    pub to: Seat,
    /// The sender's incarnation.
    pub incarnation: Incarnation,
    /// The receiver's incarnation as the sender knows it; zero if unknown.
    pub to_incarnation: Incarnation,
    /// The sender's bid, or the highest epoch it has seen.
    pub epoch: Epoch,
    /// The send time on the sender's clock (R2).
    pub sent_at: BootTime,
    /// The sender's condition, by which the receiver chooses a successor.
    pub condition: PeerCondition,
    /// The payload.
    pub body: Body,
}

/// The condition that a node advertises in every message.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct PeerCondition {
    /// Asterisk is fully booted and could serve now.
    pub is_ready: bool,
    /// The node could write the Lease and move the traffic now.
    pub is_api_reachable: bool,
    /// Lower is better; compared before the seat.
    pub rank: u8,
}

/// The kinds of message.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Body {
    /// The sender is alive and has no bid.
    Hello,
    /// The sender bids for, or holds, this epoch.
    Beat {
        /// The sender serves.
        is_active: bool,
    },
    /// The sender grants its vote in answer to a beat.
    Ack {
        /// `sent_at` of the beat, the candidate's own clock.
        beat_sent_at: BootTime,
    },
    /// The sender refuses its vote. `epoch` is the highest that it has seen (R10), or that of its bid if it serves.
    Nack {
        /// Tells the candidate whether a higher epoch would help.
        because: Refusal,
    },
    /// The sender has stopped Asterisk and grants its vote to the receiver, its successor (R5).
    Handover {
        /// The last timestamp received from the successor. The vote counts from it.
        echo: BootTime,
        /// The cause of the move.
        cause: Cause,
        /// Time from the cause to the sending of this message.
        detected_after_us: u32,
    },
    /// The sender withdraws its bid up to this epoch, or declines a handover. After a handover the epoch is the successor's, and so names it (R5).
    Release,
    /// The sender leaves permanently: the active must cover its deadline with other votes (R13).
    Leave,
    /// Other votes cover the active's deadline, so the leaving receiver may stop voting.
    Dismiss,
    /// The sender's Asterisk is suspended, and the sender asks this receiver for no vote (R17).
    SuspendedHello,
    /// The sender's Asterisk is suspended, and the sender bids to resume it.
    SuspendedBeat,
    /// The answer to a [`Body::SuspendedBeat`]: a vote like [`Body::Ack`], with what the sender attests (R18).
    Attestation {
        /// `sent_at` of the beat, the candidate's own clock.
        beat_sent_at: BootTime,
        /// Since its vote at this epoch the sender has neither served nor voted for another node.
        since: Epoch,
    },
}

/// Why a vote is refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Refusal {
    /// The epoch is too low. With a higher one the candidate may get or keep the vote.
    EpochTooLow,
    /// The voter has voted for another node or is bidding itself, so its earlier vote is void (R15).
    Committed,
    /// The voter itself serves.
    Serving,
}
