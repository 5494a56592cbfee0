//! Schedules the messages that end a dead PBX's calls and subscriptions, and their retransmissions.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use pbx_core::BootTime;

/// Interval between calls: a trunk with hundreds of calls does not overflow its buffers, and ten thousand are ended in a second.
pub const CALL_INTERVAL: Duration = Duration::from_micros(100);
/// Interval between subscriptions: each phone resubscribes at once, while the PBX also has calls to place.
pub const SUBSCRIPTION_INTERVAL: Duration = Duration::from_millis(2);
/// Subscriptions are ended this long after calls, so that the first callers have the PBX to themselves.
pub const SUBSCRIPTION_DELAY: Duration = Duration::from_millis(250);
/// Waits after each request (RFC 3261, 17.1.2.2); after the last of them the phone is given up.
const RETRANSMIT_INTERVALS: [Duration; 4] = [
    Duration::from_millis(500),
    Duration::from_secs(1),
    Duration::from_secs(2),
    Duration::from_secs(4),
];

/// The action that is due for a leg.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Due {
    /// Send the request that ends the leg.
    Send(Arc<str>),
    /// Stop retransmitting: the phone has not responded.
    GiveUp(Arc<str>),
}

/// The retransmission schedule. The entry of a phone that has answered stays until it is due; the tracker then skips it.
#[derive(Debug, Default)]
pub struct TeardownSchedule {
    due: BTreeSet<(BootTime, usize, Arc<str>)>,
}

impl TeardownSchedule {
    /// Schedules the legs from `first` on, one every `interval`.
    pub fn schedule(
        &mut self,
        first: BootTime,
        interval: Duration,
        names: impl IntoIterator<Item = Arc<str>>,
    ) {
        let mut at = first;
        for name in names {
            self.due.insert((at, 0, name));
            at = at.after(interval);
        }
    }

    /// Drops the schedule: this node is no longer active.
    pub fn clear(&mut self) {
        self.due.clear();
    }

    /// The next due action, if any.
    pub fn next(&mut self, now: BootTime) -> Option<Due> {
        let (at, attempts, name) = self.due.first()?.clone();
        if at > now {
            return None;
        }
        self.due.pop_first();
        let Some(wait) = RETRANSMIT_INTERVALS.get(attempts) else {
            return Some(Due::GiveUp(name));
        };
        self.due
            .insert((now.after(*wait), attempts + 1, name.clone()));
        Some(Due::Send(name))
    }

    /// When the next action is due.
    pub fn next_deadline(&self) -> Option<BootTime> {
        self.due.first().map(|(at, ..)| *at)
    }
}
