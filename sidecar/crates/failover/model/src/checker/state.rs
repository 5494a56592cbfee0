//! The state that the checker explores: pods, messages on their way, the Lease and the calls about it.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::time::Duration;

use pbx_core::{ApiAnswer, ApiCall, Body, CallId, LeaseView, Message, Node, Role, shift_back};

use super::pod::{HashedPod, NOW, Pod, Process};
use super::scenario::{FaultCounts, Scenario, Ticks};

/// Everything at one moment. All clocks show [`NOW`].
#[derive(Clone, Debug, PartialEq, Hash)]
pub struct State {
    /// A replacement pod comes after the one that it replaces.
    pub pods: Vec<HashedPod>,
    /// In no order that matters.
    pub packets: Vec<Packet>,
    /// The object in the API.
    pub lease: Option<LeaseView>,
    /// Calls that may still take effect, or be answered.
    pub calls: Vec<Call>,
    /// Faults so far.
    pub fault_counts: FaultCounts,
    /// A node broke one of its own invariants.
    pub has_violated_invariant: bool,
    /// A node kept serving after a beat of an active with a higher epoch (R15).
    pub has_ignored_rival: bool,
    /// An Asterisk was resumed after another had served (I8).
    pub has_resumed_after_another: bool,
}

/// A message on its way.
#[derive(Clone, Debug, PartialEq, Hash)]
pub struct Packet {
    /// To which pod.
    pub to: usize,
    /// The message.
    pub message: Message,
    /// As [`pbx_core::Lengthening::lends_for`].
    pub lends_for: Duration,
    /// As [`pbx_core::Lengthening::counts_long_votes`].
    pub counts_long_votes: bool,
}

/// A call on its way.
#[derive(Clone, Debug, PartialEq, Hash)]
pub struct Call {
    /// The calling pod.
    pub pod: usize,
    /// 0 once the node has given it up: it may still take effect.
    pub id: CallId,
    /// The request.
    pub call: ApiCall,
    /// The answer, held up by a pause.
    pub answer: Option<ApiAnswer>,
}

impl State {
    /// The number of serving pods. Excludes pods whose clock was recently stopped, which cannot know until a peer's message arrives, and pods that
    /// deliberately serve without a quorum.
    pub fn serving(&self) -> usize {
        let has_quorum = |node: &Node| !node.view(NOW).is_without_quorum;
        self.pods
            .iter()
            .filter(|pod| pod.process.is_serving() && pod.behind_for == 0)
            .filter(|pod| pod.node.as_ref().is_none_or(has_quorum))
            .count()
    }

    /// Whether the packet shows an active that another active outranks it.
    pub fn reveals_rival(&self, packet: &Packet) -> bool {
        let Packet { to, message, .. } = packet;
        let is_sender =
            |pod: &&HashedPod| pod.occupant == message.occupant && pod.process.is_serving();
        let receiver = &self.pods[*to];
        let view = receiver.node.as_ref().map(|node| node.view(NOW));
        let is_outranked = view.is_some_and(|view| {
            view.role == Role::Active
                && view.epoch < Some(message.epoch)
                && view.incarnation == message.to_incarnation
        });
        matches!(message.body, Body::Beat { is_active: true })
            && is_outranked
            && self.pods.iter().any(|pod| is_sender(&pod))
    }

    /// Whether the pod is still active.
    pub fn is_active(&self, pod: usize) -> bool {
        let role = |node: &Node| node.view(NOW).role;
        self.pods[pod].node.as_ref().map(role) == Some(Role::Active)
    }

    /// Changes one pod.
    pub fn change(&mut self, index: usize, change: impl FnOnce(&mut Pod)) {
        let mut pod = Pod::clone(&self.pods[index]);
        change(&mut pod);
        self.pods[index] = HashedPod::new(pod);
    }

    /// A message leaves; the oldest on a full link is lost.
    pub fn send(&mut self, scenario: &Scenario, from: usize, message: &Message) {
        let sender = &self.pods[from];
        let lends_for = sender.deadtime.map(|it| it.lengthening.lends_for());
        let counts_long_votes =
            (sender.deadtime).is_some_and(|it| it.lengthening.counts_long_votes());
        for to in 0..self.pods.len() {
            if self.pods[to].seat == message.to {
                self.packets.push(Packet {
                    to,
                    message: *message,
                    lends_for: lends_for.unwrap_or_default(),
                    counts_long_votes,
                });
                self.keep_newest(scenario.packets_per_link, to, message);
            }
        }
    }

    fn keep_newest(&mut self, limit: usize, to: usize, message: &Message) {
        let is_same_link =
            |packet: &Packet| packet.to == to && packet.message.occupant == message.occupant;
        while self
            .packets
            .iter()
            .filter(|packet| is_same_link(packet))
            .count()
            > limit
        {
            let oldest = self
                .packets
                .iter()
                .enumerate()
                .filter(|(_, packet)| is_same_link(packet))
                .min_by_key(|(index, packet)| (packet.message.sent_at, *index))
                .map(|(index, _)| index);
            self.packets
                .remove(oldest.expect("there is more than none"));
        }
    }

    /// Notes of each suspended Asterisk whether another serves.
    pub fn mark_superseded(&mut self) {
        let is_served = self.pods.iter().any(|pod| pod.process.is_serving());
        for index in (0..self.pods.len()).filter(|_| is_served) {
            if let Process::Suspended {
                deadline,
                is_superseded: false,
            } = self.pods[index].process
            {
                let is_superseded = true;
                self.change(index, |pod| {
                    pod.process = Process::Suspended {
                        deadline,
                        is_superseded,
                    }
                });
            }
        }
    }

    /// Sorts and deduplicates the packets, so that their order does not distinguish states.
    pub fn normalize(&mut self) {
        let key = |packet: &Packet| {
            let mut hasher = DefaultHasher::new();
            packet.hash(&mut hasher);
            hasher.finish()
        };
        self.packets.sort_by_cached_key(key);
        self.packets.dedup();
    }

    /// Ages each stamp in the packets by the clock that made it.
    pub fn age_packets(&mut self, scenario: &Scenario, ticks: &Ticks) {
        let oldest = NOW.before(scenario.longest_deadtime());
        let pods = &self.pods;
        for Packet { to, message, .. } in &mut self.packets {
            let by_receiver = ticks[usize::from(pods[*to].seat.0)];
            let by_sender = ticks[usize::from(message.from.0)];
            message.sent_at = shift_back(message.sent_at, by_sender).max(oldest);
            match &mut message.body {
                Body::Ack { beat_sent_at: echo }
                | Body::Attestation {
                    beat_sent_at: echo, ..
                }
                | Body::Handover { echo, .. } => {
                    *echo = shift_back(*echo, by_receiver).max(oldest);
                }
                _ => {}
            }
            if let Body::Handover {
                detected_after_us, ..
            } = &mut message.body
            {
                *detected_after_us = 0;
            }
        }
    }

    /// The Lease versions still referenced anywhere, sorted.
    pub fn versions(&self) -> Vec<u64> {
        let of_pods = self
            .pods
            .iter()
            .filter_map(|pod| pod.node.as_ref()?.seen_version());
        let of_calls = self.calls.iter().flat_map(|call| {
            let written = match &call.call {
                ApiCall::Write(write) => Some(write.version),
                ApiCall::Read => None,
            };
            let answered = match &call.answer {
                Some(ApiAnswer::Lease(lease)) => Some(lease.version),
                _ => None,
            };
            [written, answered].into_iter().flatten()
        });
        let current = self.lease.iter().map(|lease| lease.version);
        let mut versions: Vec<u64> = of_pods.chain(of_calls).chain(current).collect();
        versions.sort_unstable();
        versions.dedup();
        versions
    }

    /// Numbers the versions anew.
    pub fn renumber(&mut self, version: &dyn Fn(u64) -> u64) {
        if let Some(lease) = &mut self.lease {
            lease.version = version(lease.version);
        }
        for call in &mut self.calls {
            if let ApiCall::Write(write) = &mut call.call {
                write.version = version(write.version);
            }
            if let Some(ApiAnswer::Lease(lease)) = &mut call.answer {
                lease.version = version(lease.version);
            }
        }
    }
}
