//! The safety rules that a test can drop, to see that the simulation notices (feature `mutation`).
//!
//! Without the feature every rule holds, as a constant: nothing of this is left in the product.

/// A safety rule, named where it is applied.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rule {
    /// R1: a candidate relies on a vote for less time than the voter keeps it; a node waiting for an expiry waits longer.
    DriftMargin,
    /// R2: votes count from the send time of the acknowledged message.
    SendTime,
    /// R4: Asterisk is confirmed stopped before anything is given up.
    StopFirst,
    /// R6: a live grant is not given to another.
    OneGrant,
    /// R7: a node that started without a record waits before voting.
    Quarantine,
    /// R8: the witness is freed only when the deadline rests on other votes.
    FreeCovered,
    /// R9: another node's hold is observed to expire before the witness is taken.
    WatchHold,
    /// R13: the old occupant is struck before its seat is emptied.
    StrikeFirst,
    /// R14: a take that the API server did not store counts for nothing.
    CountStored,
    /// R15: an active stops at once on learning of an active with a higher epoch, or that its votes went to another node.
    YieldToRivals,
    /// R16: while the timings change, a node counts by the shortest and lends by the longest.
    TimingRange,
    /// R17: a suspended Asterisk is killed before its node votes for another.
    KillBeforeVoting,
    /// R18: a suspended Asterisk is resumed only on votes that attest that no other node has served.
    AttestVotes,
    /// R18: the witness attests that only by an unchanged Lease.
    AttestWitness,
    /// R20: the word to serve without a majority lapses while no sidecar runs.
    ForceLapses,
    /// R21: a vote counts for no longer than it says.
    StatedTime,
    /// R21: after its deadtime has shrunk, a node keeps its vote for the former one until no vote can count for that long.
    KeepLongVotes,
    /// R22: a node says that it lends its vote for longer only once its disk says so.
    DiskFirst,
    /// R22: a node whose disk says nothing starts as one that has used `maxDeadtime`.
    WaitWithoutDisk,
}

#[cfg(not(feature = "mutation"))]
pub(crate) const fn holds(_rule: Rule) -> bool {
    true
}

#[cfg(feature = "mutation")]
pub use mutation::drop_rule;
#[cfg(feature = "mutation")]
pub(crate) use mutation::{all_hold, holds};

/// Whether no rule is dropped: only then do the invariants have to hold.
#[cfg(not(feature = "mutation"))]
pub(crate) const fn all_hold() -> bool {
    true
}

#[cfg(feature = "mutation")]
mod mutation {
    use std::cell::Cell;

    use super::Rule;

    thread_local!(static DROPPED: Cell<Option<Rule>> = const { Cell::new(None) });

    /// Drops one rule, or none, for all nodes of this thread.
    pub fn drop_rule(rule: Option<Rule>) {
        DROPPED.set(rule);
    }

    pub(crate) fn holds(rule: Rule) -> bool {
        DROPPED.get() != Some(rule)
    }

    pub(crate) fn all_hold() -> bool {
        DROPPED.get().is_none()
    }
}
