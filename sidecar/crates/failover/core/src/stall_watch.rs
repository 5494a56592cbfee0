//! Measures the silences that endanger the active's role. Pure.
//!
//! The active measures them itself: it knows when it did not run, and when no majority answered. One standby's hiccup is neither. A standby
//! measures only what the active cannot: a silence that has cost the role, and a pause that stopped the active's clock.

use std::time::Duration;

use crate::{Body, BootTime, Incarnation, MAX_NODES, Message, Node, Seat};

/// A time in which beats or their answers were missing.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Silence {
    /// The silent node: this one, if it did not run.
    pub(crate) of: Seat,
    /// Beyond the usual time between two beats.
    pub(crate) length: Duration,
    pub(crate) has_cost_role: bool,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct StallWatch {
    peers: [Option<Heard>; MAX_NODES],
    /// By seat: when it last answered a beat of this active.
    answered_at: [Option<BootTime>; MAX_NODES],
    woke_at: BootTime,
}

/// A peer's newest message.
#[derive(Clone, Copy, Debug)]
struct Heard {
    incarnation: Incarnation,
    sent_at: BootTime,
    at: BootTime,
    is_active: bool,
    /// The longest time since then in which this node did not wake.
    longest_sleep: Duration,
}

impl StallWatch {
    pub(crate) fn new(now: BootTime) -> Self {
        Self {
            peers: [None; MAX_NODES],
            answered_at: [None; MAX_NODES],
            woke_at: now,
        }
    }

    /// An active wakes for each beat, so it knows how long it did not run.
    pub(crate) fn on_wakeup(&mut self, now: BootTime, node: &Node) -> Option<Silence> {
        let sleep = now.since(std::mem::replace(&mut self.woke_at, now));
        for heard in self.peers.iter_mut().flatten() {
            heard.longest_sleep = heard.longest_sleep.max(sleep);
        }
        let deadline = node.asterisk.latest_deadline();
        if deadline.is_none() && !node.claims_suspension() {
            self.answered_at = [None; MAX_NODES];
        }
        Some(Silence {
            of: node.settings.seat,
            length: sleep.saturating_sub(node.timing().keepalive),
            has_cost_role: now >= deadline?,
        })
    }

    /// Takes a message before the node does.
    pub(crate) fn on_message(
        &mut self,
        now: BootTime,
        message: &Message,
        node: &Node,
    ) -> Option<Silence> {
        let seat = usize::from(message.from.0);
        let before = self.peers[seat].filter(|it| it.incarnation == message.incarnation);
        if before.is_some_and(|it| message.sent_at < it.sent_at) {
            return None;
        }
        self.peers[seat] = Some(Heard {
            incarnation: message.incarnation,
            sent_at: message.sent_at,
            at: now,
            is_active: message.body == Body::Beat { is_active: true },
            longest_sleep: Duration::ZERO,
        });
        // A sidecar that has just started knows no incarnation: its silence was a restart.
        let Some(before) = before.filter(|_| message.to_incarnation == node.incarnation) else {
            self.answered_at[seat] = None;
            return None;
        };
        if matches!(message.body, Body::Ack { .. } | Body::Attestation { .. }) {
            return self.on_answer(now, message.from, node);
        }
        before.is_active.then(|| before.silence(now, message, node))
    }

    fn on_answer(&mut self, now: BootTime, from: Seat, node: &Node) -> Option<Silence> {
        let before = self.majority_answered_at(node);
        self.answered_at[usize::from(from.0)] = Some(now);
        let (timing, silence) = (
            node.timing(),
            self.majority_answered_at(node)?.since(before?),
        );
        // The witness stands in for a silent node, unless it cannot be reached in time either.
        let holds_witness = node.bid.is_some_and(|bid| bid.witness_until > now);
        let is_covered =
            node.has_witness() && (holds_witness || silence < timing.tolerated_pause());
        (!is_covered).then(|| Silence {
            of: from,
            length: silence.saturating_sub(timing.keepalive),
            has_cost_role: false,
        })
    }

    /// Since when enough peers have answered to be a majority with this node.
    fn majority_answered_at(&self, node: &Node) -> Option<BootTime> {
        let mut times = self.answered_at;
        times.sort_unstable_by(|a, b| b.cmp(a));
        times[node.quorum() - 2]
    }
}

impl Heard {
    /// The silence between this beat of an active and its next message.
    fn silence(&self, now: BootTime, next: &Message, node: &Node) -> Silence {
        let silence = now.since(self.at);
        let has_cost_role = node.active().is_some_and(|(seat, _)| seat != next.from);
        // Lost beats show in their stamps, and beats that wait for this node in its sleep.
        let by_stopped_clock = silence.saturating_sub(next.sent_at.since(self.sent_at));
        let length = if has_cost_role {
            silence.saturating_sub(node.timing().keepalive)
        } else if self.longest_sleep < by_stopped_clock / 2 {
            by_stopped_clock
        } else {
            Duration::ZERO
        };
        Silence {
            of: next.from,
            length,
            has_cost_role,
        }
    }
}
