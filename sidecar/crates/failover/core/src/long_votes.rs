//! R21: votes that are lent for longer than the configured deadtime, and the timings of a node while its deadtime is lengthened.
//!
//! Each vote says for how long it is lent, so the nodes need not agree on a deadtime. [`crate::Lengthening`] decides on this node's.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::node::Node;
use crate::rule::{Rule, holds};
use crate::{BootTime, MAX_NODES, Seat, Timing, TimingRange};

/// The leash gets at most this part of the time until a deadline, which leaves the [tolerated pause](Timing::tolerated_pause) whole.
const LEAD_DIVISOR: u32 = 12;

/// A node's lengthened deadtimes. Zero stands for the configured one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Deadtimes {
    /// The longest time for which it counts another node's vote. Its own votes say no more.
    pub in_force: Duration,
    /// For how long it keeps a vote, stays in quarantine and bears silence. Never shorter than `in_force`.
    pub kept: Duration,
}

/// All that a node keeps for R21, and the leash's lead. It is no part of the serialised node, whose format is fixed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct LongVotes {
    /// The timings of the files, while the node's are lengthened.
    pub(crate) configured: Option<TimingRange>,
    /// By seat: how much longer its vote counts than the configured deadtime after the newest beat that it has answered.
    pub(crate) extra: [Duration; MAX_NODES],
    /// How often the configured lead is doubled for the present deadline.
    lead_doublings: u8,
}

impl Node {
    /// The timings by which this node beats and counts now.
    pub fn timing(&self) -> &Timing {
        &self.settings.timing
    }

    /// How long before the present deadline the leash begins to suspend Asterisk, or this node orders its stop.
    pub fn stop_lead(&self) -> Duration {
        self.settings.timing.stop_lead() * (1 << self.long_votes.lead_doublings)
    }

    /// The state that a serialised node lacks.
    pub fn long_votes(&self) -> LongVotes {
        self.long_votes
    }

    /// Completes a deserialised node with its [`Node::long_votes`].
    pub fn restore_long_votes(&mut self, state: &LongVotes) {
        self.long_votes = *state;
    }

    /// The timings as they are without a lengthening.
    pub(crate) fn configured(&self) -> TimingRange {
        self.long_votes.configured.unwrap_or(TimingRange {
            shortest: self.settings.timing,
            longest: *self.longest(),
        })
    }

    /// R1: for how long a vote counts that says nothing of its time.
    pub(crate) fn configured_grant(&self) -> Duration {
        match &self.long_votes.configured {
            Some(range) => counted_time(&range.shortest),
            None => self.counted_grant(),
        }
    }

    /// R21: for how long a vote counts that says `lent`.
    pub(crate) fn vote_time(&self, lent: Duration) -> Duration {
        let Some(range) = &self.long_votes.configured else {
            return self.counted_grant();
        };
        let own = self.settings.timing.deadtime;
        let deadtime = if holds(Rule::StatedTime) {
            lent.min(own)
        } else {
            own
        };
        counted_time(&range.shortest.lengthened(deadtime))
    }

    /// Counts a vote from the send time `from`. Returns whether it answers the newest beat of those that this seat has answered.
    pub(crate) fn count_vote(&mut self, seat: Seat, from: BootTime, lent: Duration) -> bool {
        let (index, before) = (usize::from(seat.0), self.configured_until(seat));
        let configured_until = from.after(self.configured_grant());
        let until = from.after(self.vote_time(lent));
        let Some(bid) = &mut self.bid else {
            return false;
        };
        bid.counted[index] = bid.counted[index].max(until);
        self.long_votes.extra[index] = bid.counted[index].since(configured_until.max(before));
        configured_until >= before
    }

    /// Until when this seat's vote would count without a lengthening. That tells how fresh the vote is, which its end does not.
    pub(crate) fn configured_until(&self, seat: Seat) -> BootTime {
        let index = usize::from(seat.0);
        self.bid.map_or(BootTime::default(), |bid| {
            bid.counted[index].before(self.long_votes.extra[index])
        })
    }

    /// R17: a machine that needs long votes also needs longer to run the leash. The lead follows the deadline and not the deadtime, since the
    /// votes may be shorter than that.
    pub(crate) fn choose_stop_lead(&mut self, deadline: BootTime) {
        let longest = deadline.since(self.stepped_at) / LEAD_DIVISOR;
        let times = longest
            .as_nanos()
            .checked_div(self.settings.timing.stop_lead().as_nanos());
        let doublings = times.and_then(u128::checked_ilog2).unwrap_or(0);
        let applies = self.is_suspension_enabled() && !self.is_before_0_7;
        self.long_votes.lead_doublings = if applies { doublings as u8 } else { 0 };
    }
}

/// R1: how long a candidate relies on a vote that is lent by these timings.
pub(crate) fn counted_time(timing: &Timing) -> Duration {
    if holds(Rule::DriftMargin) {
        timing.counted_grant()
    } else {
        timing.deadtime
    }
}
