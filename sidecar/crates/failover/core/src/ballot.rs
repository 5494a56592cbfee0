//! A snapshot of a node's votes, from which the flight recorder explains decisions. No decision depends on it.

use std::time::Duration;

use crate::node::Node;
use crate::{BootTime, Cause, Epoch, MAX_NODES, Seat};

/// A node's bid, the vote that it has granted, and the votes that it counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Ballot {
    /// This node's bid.
    pub bid: Option<BidView>,
    /// The vote granted to a peer: seat, epoch and expiry.
    pub grant: Option<(Seat, Epoch, BootTime)>,
    /// The target of a handover, until its first beat arrives.
    pub successor: Option<(Seat, Epoch)>,
    /// The latest deadline sent to the guard.
    pub ordered_deadline: Option<BootTime>,
    /// The latest deadline that the kernel is known to keep.
    pub confirmed_deadline: Option<BootTime>,
    /// Votes that make a majority.
    pub quorum: usize,
    /// The number of voters, including the witness.
    pub voters: usize,
    /// Silence of a peer that is worth acting on.
    pub warntime: Duration,
    /// The interval of beats.
    pub keepalive: Duration,
}

/// A bid and its votes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BidView {
    /// The epoch of the bid.
    pub epoch: Epoch,
    /// Why the bid began.
    pub cause: Cause,
    /// The previous active, if known.
    pub from: Option<Seat>,
    /// From the cause to the decision.
    pub detection: Duration,
    /// Until when each peer's vote counts; past or zero: it does not.
    pub counted: [BootTime; MAX_NODES],
    /// Until when the witness counts.
    pub witness_until: BootTime,
}

impl Node {
    /// The time of the last step.
    pub fn stepped_at(&self) -> BootTime {
        self.stepped_at
    }

    /// The votes as they stand.
    pub fn ballot(&self) -> Ballot {
        let bid = self.bid.as_ref();
        Ballot {
            bid: bid.map(|bid| BidView {
                epoch: bid.epoch,
                cause: bid.origin.cause,
                from: bid.origin.from,
                detection: bid.origin.detection,
                counted: bid.counted,
                witness_until: bid.witness_until,
            }),
            grant: self
                .grant
                .map(|grant| (grant.candidate, grant.epoch, grant.expires_at)),
            successor: self
                .successor
                .map(|successor| (successor.seat, successor.epoch)),
            ordered_deadline: self.asterisk.latest_deadline(),
            confirmed_deadline: self.asterisk.confirmed_deadline(),
            quorum: self.quorum(),
            voters: self.voters(),
            keepalive: self.settings.timing.keepalive,
            warntime: self.settings.timing.warntime,
        }
    }
}
