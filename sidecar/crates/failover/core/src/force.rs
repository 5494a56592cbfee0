//! R20: on a person's word that the other nodes are off, a node serves without a majority.
//!
//! ```text
//!  Off ── the word ──► Listening ── T without an objection ──► Serving ── votes cover the deadline, or a rival outranks it (R15) ──► Off
//!                          └─ it hears a majority, or a node that serves or is suspended ──► Off
//! ```
//!
//! In both states the word lapses when no sidecar has run for [`FORCE_LAPSE`]. The shell keeps the time at which one last ran, since that has to outlive it.
//!
//! While it listens the node lends its vote to nobody, so a grant from before has expired by the end (R6). The rules for its own vote all hold, and so
//! the nodes that are not forced still serve one at a time.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::node::Node;
use crate::rule::{Rule, holds};
use crate::{Body, BootTime, Effect, Message, Notice, OnQuorumLoss, Refusal};

/// Longer than a restart or an upgrade takes. After that the others may have been started, since this node seemed to be off.
pub const FORCE_LAPSE: Duration = Duration::from_mins(1);

/// How far a node has come with that word. It is no part of the serialised node, whose format is fixed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Force {
    /// The node needs a majority.
    #[default]
    Off,
    /// It listens until then, and further until its Asterisk is ready.
    Listening(BootTime),
    /// It takes no notice of missing votes.
    Serving,
}

/// Why the word was refused, or has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum ForceEnd {
    /// A majority is there.
    Majority,
    /// Another node serves, or is suspended.
    OtherActive,
    /// No sidecar ran for [`FORCE_LAPSE`].
    Lapsed,
}

impl Node {
    /// The state that a serialised node lacks.
    pub fn force(&self) -> Force {
        self.force
    }

    /// Completes a deserialised node with its [`Node::force`].
    pub fn restore_force(&mut self, force: Force) {
        self.force = force;
    }

    /// Whether the word has lapsed, if a sidecar last ran with it at `ran_at`. The shell asks at its start and before each step, since it may have
    /// been frozen or its machine asleep, and then gives [`crate::Command::LapseForce`] before any other input.
    pub fn has_force_lapsed(&self, ran_at: BootTime, now: BootTime) -> bool {
        let deadline = self.asterisk.latest_deadline();
        let serves = self.is_serving() && deadline.is_some_and(|deadline| deadline > now);
        now.since(ran_at) >= FORCE_LAPSE && !serves && holds(Rule::ForceLapses)
    }

    pub(crate) fn is_forced(&self) -> bool {
        self.force == Force::Serving
    }

    /// The two exceptions of I1.
    pub(crate) fn may_serve_without_quorum(&self) -> bool {
        self.is_forced() || self.settings.on_quorum_loss == OnQuorumLoss::Continue
    }

    /// A restarted sidecar repeats the word. Its Asterisk may still serve, and would not outlast the listening.
    pub(crate) fn on_force(&mut self, now: BootTime) {
        if self.is_serving() {
            self.force = Force::Serving;
        } else if self.force == Force::Off {
            self.force = Force::Listening(now.after(self.longest().deadtime));
        }
    }

    /// Any datagram counts, also one of a node that does not hear this one. Returns whether the message needs no other rule.
    pub(crate) fn on_message_while_listening(
        &mut self,
        now: BootTime,
        message: &Message,
        effects: &mut Vec<Effect>,
    ) -> bool {
        if !matches!(self.force, Force::Listening(_)) {
            return false;
        }
        match message.body {
            Body::Beat { is_active: true }
            | Body::SuspendedHello
            | Body::SuspendedBeat
            | Body::Nack {
                because: Refusal::Serving,
            } => self.end_force(ForceEnd::OtherActive, effects),
            _ if self.hears_majority(now) => self.end_force(ForceEnd::Majority, effects),
            Body::Beat { .. } => return true,
            _ => {}
        }
        false
    }

    /// Two nodes that return together are a majority. They would elect one of themselves at the end of their quarantine, between two beats of a node
    /// that serves alone, and end its calls.
    pub(crate) fn await_next_beat_of_active(&mut self, now: BootTime, message: &Message) {
        if message.body == (Body::Beat { is_active: true }) {
            self.may_bid_at = self.may_bid_at.max(now.after(self.longest().warntime));
        }
    }

    pub(crate) fn tick_force(&mut self, now: BootTime, effects: &mut Vec<Effect>) {
        match self.force {
            Force::Listening(_) if self.hears_majority(now) => {
                self.end_force(ForceEnd::Majority, effects);
            }
            Force::Listening(until) if now >= until && self.may_begin_forced(now) => {
                self.force = Force::Serving;
                if self.bid.is_none() {
                    self.bid_for_vacancy(now);
                }
                // So that an Asterisk which dies now is started again in place.
                self.bid.as_mut().expect("it bids").has_served = true;
            }
            Force::Serving if self.is_serving() && self.covers_deadline(self.authority(now)) => {
                self.end_force(ForceEnd::Majority, effects);
            }
            _ => {}
        }
    }

    /// The node has given up its bid. If it only leaves, the word stands for its next start.
    pub(crate) fn end_force_with_bid(&mut self, effects: &mut Vec<Effect>) {
        if self.is_forced() && self.is_leaving() {
            self.force = Force::Off;
        } else if self.is_forced() {
            self.end_force(ForceEnd::OtherActive, effects);
        }
    }

    pub(crate) fn schedule_force_tick(&self, schedule: &mut impl FnMut(BootTime)) {
        if let Force::Listening(until) = self.force {
            schedule(until);
        }
    }

    fn may_begin_forced(&self, now: BootTime) -> bool {
        self.can_vote(now)
            && self.grant.is_none()
            && self.asterisk.is_idle()
            && self.has_asterisk_ready()
            && !self.is_leaving()
    }

    pub(crate) fn end_force(&mut self, end: ForceEnd, effects: &mut Vec<Effect>) {
        self.force = Force::Off;
        effects.push(Effect::Notice(Notice::ForceEnded { end }));
    }
}
