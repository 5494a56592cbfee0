//! R19: after a time without any majority, a standby waits for the former active, whose Asterisk may be suspended with all its calls. No safety
//! rests on it.
//!
//! A standby that is cut off goes on bidding: its beats and its calls to the API server are how it learns that the others are back. But it takes
//! no witness, and says that it is not ready, so that other such standbys refuse their votes: whoever has voted for another can attest nothing (R18).

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::node::Node;
use crate::{Body, BootTime, Effect, Message};

/// Linux repeats an unanswered ARP request or neighbour solicitation after this time (`retrans_time_ms`). So of links that come back together, one may
/// carry its first beat so much later than the others.
pub(crate) const NEIGHBOUR_RETRY: Duration = Duration::from_secs(1);

/// The ports of a switch that has rebooted begin to forward up to this far apart.
pub const PORT_SPREAD: Duration = Duration::from_secs(5);
/// No switch reboots faster, counted from the end of the votes. After a shorter time without a majority, no node waits for late ports.
pub(crate) const SHORTEST_REBOOT: Duration = Duration::from_secs(2);

/// Whether this node waits for the candidate of its last vote.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) enum Wait {
    /// That node has served, or is suspended.
    Possible,
    /// It is silent, and so is a majority.
    CutOff,
    /// A majority is back.
    Until(BootTime),
    /// That node has nothing to resume, or has been waited for.
    Over,
    /// That node serves again before the wait's end. If its port drops again, the wait goes on until then.
    Unsettled(BootTime),
    /// The majority is silent again before the wait's end, so the ports still come and go.
    CutOffAgain,
}

#[cfg(feature = "model")]
impl Wait {
    pub(crate) fn rebase(&mut self, rebase: &crate::Rebase<'_>) {
        if let Self::Until(until) | Self::Unsettled(until) = self {
            *until = rebase.shift_own(*until, Duration::ZERO);
        }
    }
}

impl Node {
    /// Runs before each input, which may end the silence.
    pub(crate) fn track_silence(&mut self, now: BootTime, effects: &mut Vec<Effect>) {
        if matches!(self.wait(), Some(Wait::Unsettled(until)) if now >= until) {
            self.set_wait(Wait::Possible);
        }
        let Some(wait) = self.wait().filter(|wait| *wait != Wait::Over) else {
            return;
        };
        let timing = self.longest();
        let killed_by = self.suspension.limit + timing.deadtime;
        // A node that did not run has heard nobody, and the others may have stood still with it.
        let has_stalled = now.since(self.next_beat_at) >= timing.warntime;
        match wait {
            _ if self.grant.is_some() => {}
            // A port may forward for a moment, and drop again.
            Wait::Until(_) | Wait::Unsettled(_)
                if !self.hears_majority(now) && !self.has_earlier_rules =>
            {
                self.set_wait(Wait::CutOffAgain);
            }
            Wait::Unsettled(until) => self.wait_until(now, until, effects),
            Wait::Until(until) if now < until => {}
            Wait::Until(_) => self.set_wait(Wait::Over),
            _ if now.since(self.last_granted_at) > killed_by => self.set_wait(Wait::Over),
            Wait::CutOffAgain if !self.hears_majority(now) => {}
            _ if !self.hears_majority(now) => self.set_wait(Wait::CutOff),
            _ if has_stalled => self.begin_wait(now, Duration::ZERO, effects),
            _ => {}
        }
    }

    /// Begins the wait if the last input has brought a majority back.
    pub(crate) fn wait_if_reconnected(&mut self, now: BootTime, effects: &mut Vec<Effect>) {
        if self.is_cut_off() && self.hears_majority(now) {
            let outage = now.since(self.last_granted_at.after(self.longest().deadtime));
            let spread = match self.wait() {
                Some(Wait::CutOffAgain) => PORT_SPREAD,
                _ => self.port_spread(outage),
            };
            self.begin_wait(now, NEIGHBOUR_RETRY + spread, effects);
        }
    }

    /// How much later than this node's port another may forward, after this time without a majority.
    pub(crate) fn port_spread(&self, outage: Duration) -> Duration {
        if outage >= SHORTEST_REBOOT && !self.has_earlier_rules {
            PORT_SPREAD
        } else {
            Duration::ZERO
        }
    }

    /// The newest message of the last vote's candidate tells whether that node has an Asterisk to resume.
    pub(crate) fn note_former_active(&mut self, message: &Message) {
        let last_vote = self.suspension.last_vote;
        let Some((seat, _, incarnation)) = last_vote.map(|vote| vote.candidate) else {
            return;
        };
        if seat != message.from || !self.is_suspension_enabled() {
            return;
        }
        match message.body {
            _ if incarnation != message.incarnation => self.set_wait(Wait::Over),
            Body::Beat { is_active: true } => self.set_wait(match self.wait() {
                Some(Wait::Until(until) | Wait::Unsettled(until)) if !self.has_earlier_rules => {
                    Wait::Unsettled(until)
                }
                _ => Wait::Possible,
            }),
            Body::SuspendedHello | Body::SuspendedBeat | Body::Nack { .. } | Body::Release => {}
            _ => self.set_wait(Wait::Over),
        }
    }

    /// Until then this node neither bids, nor votes for another candidate.
    pub(crate) fn waits_for_former_active_until(&self) -> Option<BootTime> {
        match self.wait() {
            Some(Wait::Until(until)) => Some(until),
            _ => None,
        }
    }

    /// Whether the former active is silent, and so is a majority.
    pub(crate) fn is_cut_off(&self) -> bool {
        matches!(self.wait(), Some(Wait::CutOff | Wait::CutOffAgain))
    }

    /// Whether this node asks for votes while it hears no majority. One that has voted for a candidate since the former active fell silent is not
    /// cut off by its own state, but must not get the vote of one that is.
    pub(crate) fn bids_in_minority(&self, now: BootTime) -> bool {
        self.bid.is_some()
            && self.asterisk.is_idle()
            && !self.hears_majority(now)
            && !self.is_before_0_7
    }

    /// Whether this node keeps its vote for the former active, although this candidate asks for it.
    pub(crate) fn keeps_vote_from(&self, candidate: &Message) -> bool {
        self.waits_for_former_active_until().is_some()
            || (self.is_cut_off() && !candidate.condition.is_ready)
    }

    fn begin_wait(&mut self, now: BootTime, more: Duration, effects: &mut Vec<Effect>) {
        self.wait_until(now, now.after(self.longest().deadtime + more), effects);
    }

    fn wait_until(&mut self, now: BootTime, until: BootTime, effects: &mut Vec<Effect>) {
        if self.asterisk.is_idle() {
            self.drop_bid(now, effects);
            self.set_wait(Wait::Until(until));
        }
    }

    /// Whether a majority has been heard within T. The API server is not called without need, so it counts until a call fails.
    pub(crate) fn hears_majority(&self, now: BootTime) -> bool {
        let deadtime = self.longest().deadtime;
        let is_heard = |seat: &_| self.peer(*seat).is_seen_within(now, deadtime);
        let has_answered = self.witness.failures == 0
            || (self.witness.answered_at).is_some_and(|at| now.since(at) < deadtime);
        let witness = usize::from(self.has_witness() && has_answered);
        1 + self.peer_seats().filter(is_heard).count() + witness >= self.quorum()
    }

    fn wait(&self) -> Option<Wait> {
        self.suspension.last_vote.map(|vote| vote.wait)
    }

    fn set_wait(&mut self, wait: Wait) {
        if let Some(vote) = &mut self.suspension.last_vote {
            vote.wait = wait;
        }
    }
}
