//! What the tracker tells of the calls that it knows: their numbers, and which of them a successor could take over. Changes nothing.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use pbx_core::{BootTime, MAX_NODES};

use super::{StasisCalls, Tracker};
use crate::leg_store::{Relayed, RelayedCall};
use crate::snapshot::ChannelSnapshot;

/// How many current calls the next active could not take over.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HandoverForecast {
    /// Calls that are up.
    pub calls: u32,
    /// Calls that the next active could only end.
    pub unrecoverable: u32,
}

/// The number of calls of one kind.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CallsOfKind {
    /// A description that follows "3 calls".
    pub kind: &'static str,
    /// How many.
    pub count: u32,
    /// Whether the next active could take them over.
    pub is_recoverable: bool,
    /// How much of each was recovered before.
    pub relayed: Relayed,
}

/// The answered calls, as a switchover needs to know them.
#[derive(Clone, Debug, Default)]
pub struct CallSummary {
    /// All of them.
    pub by_kind: Vec<CallsOfKind>,
    /// Those that were recovered before, by name.
    pub relayed: BTreeMap<Box<str>, RelayedCall>,
    /// The seats of the peers that get them.
    pub connected_seats: Vec<usize>,
    /// Those that a program controls.
    pub in_stasis: StasisCalls,
    /// The legs over TCP, TLS or a websocket.
    pub legs_with_connection: u32,
    /// The calls with a muted party.
    pub muted: u32,
    /// Those that are recorded.
    pub recorded: u32,
    /// As [`Tracker::lags`].
    pub lags: [Duration; MAX_NODES],
}

impl Tracker {
    /// How many current calls the next active could not take over.
    pub fn forecast(&self) -> HandoverForecast {
        let unrecoverable = self
            .calls_by_kind()
            .into_iter()
            .filter(|calls| !calls.is_recoverable);
        HandoverForecast {
            calls: self.calls() as u32,
            unrecoverable: unrecoverable.map(|calls| calls.count).sum(),
        }
    }

    /// The answered calls.
    pub fn summary(&self, now: BootTime) -> CallSummary {
        CallSummary {
            lags: self.lags(now),
            muted: self.calls_with(ChannelSnapshot::may_be_muted),
            recorded: self.calls_with(|it| !it.recordings.is_empty()),
            by_kind: self.calls_by_kind(),
            relayed: self.store.relayed_calls(),
            connected_seats: self.store.connected_seats(),
            in_stasis: self.stasis_calls(),
            legs_with_connection: self.store.legs_of_calls_with_connection() as u32,
        }
    }

    fn calls_with(&self, is_meant: impl Fn(&ChannelSnapshot) -> bool) -> u32 {
        let legs = self
            .store
            .iter()
            .filter(|it| it.snapshot.as_deref().is_some_and(&is_meant));
        let calls: BTreeSet<_> = legs.map(|it| &it.linkedid).collect();
        calls.len() as u32
    }

    fn calls_by_kind(&self) -> Vec<CallsOfKind> {
        let of_kind = |(kind, relayed), count, is_recoverable| CallsOfKind {
            kind,
            count,
            is_recoverable,
            relayed,
        };
        let recoverable = self.recovery.recoverable(&self.store).into_iter();
        let mut all: Vec<_> = recoverable
            .map(|(kind, count)| of_kind(kind, count, true))
            .collect();
        let kind = if self.recovery.is_enabled() {
            "that cannot be recovered, such as in AGI programs"
        } else {
            "in progress"
        };
        let mut others =
            (self.calls() as u32).saturating_sub(all.iter().map(|calls| calls.count).sum());
        let relayed_calls = self.store.relayed_calls();
        for relayed in [Relayed::Wholly, Relayed::Partly] {
            let calls = relayed_calls.values().filter(|it| it.share() == relayed);
            let counted = all.iter().filter(|calls| calls.relayed == relayed);
            let left = (calls.count() as u32).saturating_sub(counted.map(|it| it.count).sum());
            let count = left.min(others);
            others -= count;
            all.push(of_kind((kind, relayed), count, false));
        }
        all.push(of_kind((kind, Relayed::No), others, false));
        all.retain(|calls| calls.count > 0);
        all
    }

    /// Legs that this node knows.
    pub fn legs(&self) -> usize {
        self.store.legs()
    }

    /// Number of calls.
    pub fn calls(&self) -> usize {
        self.store.calls()
    }

    /// Number of ringing legs.
    pub fn ringing(&self) -> usize {
        self.store.ringing()
    }

    /// Number of subscriptions.
    pub fn subscriptions(&self) -> usize {
        self.store.subscriptions()
    }

    /// Whether a leg was ever dropped for lack of room.
    pub fn is_full(&self) -> bool {
        self.store.is_full()
    }
}
