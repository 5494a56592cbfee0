//! A deadtime that adapts (R21, R22). A node may want the longer one at any moment, whatever the others want.

use std::time::Duration;

use pbx_core::{Input, Node, drop_rule};

use super::pod::{NOW, Pod};
use super::scenario::Scenario;
use super::state::{Packet, State};

impl Scenario {
    /// Gives the node its timings if they have changed, and begins a write to the disk.
    pub(super) fn follow_timings(&self, state: &mut State, index: usize) {
        let before = &state.pods[index];
        let (Some(mut timings), Some(mut deadtime)) = (before.timings, before.deadtime) else {
            return;
        };
        drop_rule(self.dropped_rule);
        let seats = before.node.as_ref().and_then(Node::seats);
        let wanted = deadtime.wanted;
        let next = (
            timings.poll(NOW, seats),
            deadtime.lengthening.poll(NOW, wanted, seats),
        );
        let is_new = std::mem::replace(&mut deadtime.passed_on, next) != next;
        if !self.max_deadtime.is_zero() {
            let write = deadtime.lengthening.begin_write(false);
            deadtime.writing = deadtime.writing.or(write);
        }
        if (before.timings, before.deadtime) != (Some(timings), Some(deadtime)) {
            state.change(index, |pod| {
                (pod.timings, pod.deadtime) = (Some(timings), Some(deadtime));
            });
        }
        if is_new {
            self.input(state, index, Input::of_timings(&next.0, next.1));
        }
    }

    /// A stall begins to count, or is forgotten.
    pub(super) fn change_wish(&self, state: &mut State, index: usize) {
        state.change(index, |pod| {
            if let Some(it) = &mut pod.deadtime {
                let is_short = it.wanted.is_zero();
                it.wanted = if is_short {
                    self.max_deadtime
                } else {
                    Duration::ZERO
                };
            }
        });
        self.follow_timings(state, index);
    }

    /// The write reaches the disk.
    pub(super) fn store(&self, state: &mut State, index: usize) {
        state.change(index, |pod| {
            if let Some(it) = &mut pod.deadtime {
                pod.disk = it.writing.take();
                it.lengthening.on_stored();
            }
        });
        self.follow_timings(state, index);
    }

    pub(super) fn deliver(&self, state: &mut State, packet: &Packet) {
        let Packet { to, message, .. } = *packet;
        let is_addressed = |node: &Node| node.view(NOW).incarnation == message.to_incarnation;
        if !self.max_deadtime.is_zero() && state.pods[to].node.as_ref().is_some_and(is_addressed) {
            state.change(to, |pod| {
                if let Some(it) = &mut pod.deadtime {
                    it.lengthening
                        .on_message(&message, packet.counts_long_votes);
                }
            });
            self.follow_timings(state, to);
        }
        self.input(state, to, Input::of_message(&message, packet.lends_for));
    }
}

impl Pod {
    pub(super) fn is_writing(&self) -> bool {
        self.deadtime.is_some_and(|it| it.writing.is_some())
    }
}
