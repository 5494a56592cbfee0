//! Decides which heartbeats also travel through the API server. Pure; `sidecar/src/kubernetes/detour.rs` carries them.
//!
//! Two nodes that cannot reach each other have the witness. Three or more have no majority then, so a network policy that forgets the heartbeat
//! port would end the service. To the core the detour is a slow network that duplicates messages: no voting rule knows of it.

use std::time::Duration;

use pbx_core::{Body, BootTime, MAX_NODES, Seat, Timing};

/// How often a peer that does not answer by any way is tried (I4).
const RETRY_INTERVAL: Duration = Duration::from_secs(7);

/// The state of the detour to all peers.
#[derive(Debug)]
pub struct Detour {
    timing: Timing,
    peers: [Peer; MAX_NODES],
    /// When this node last sent or received the beat of an active.
    served_at: Option<BootTime>,
}

#[derive(Clone, Copy, Debug, Default)]
struct Peer {
    /// When the answer to the oldest unanswered beat was due.
    answer_due_at: Option<BootTime>,
    answered_at: Option<BootTime>,
    /// When a message other than a hello last came by the detour.
    detoured_at: Option<BootTime>,
    /// A beat came by the detour, so the next message goes back the same way.
    awaits_answer: bool,
    tried_at: Option<BootTime>,
}

impl Detour {
    /// No message takes the detour yet.
    pub fn new(timing: Timing) -> Self {
        Self {
            timing,
            peers: Default::default(),
            served_at: None,
        }
    }

    /// A message came over a link.
    pub fn on_received(&mut self, now: BootTime, from: Seat, body: Body) {
        let peer = &mut self.peers[usize::from(from.0)];
        match body {
            Body::Ack { .. } | Body::Attestation { .. } | Body::Nack { .. } => {
                peer.answer_due_at = None;
                peer.answered_at = Some(now);
            }
            Body::Beat { is_active: true } => self.served_at = Some(now),
            _ => {}
        }
    }

    /// A message came by the detour; returns whether the core gets it. While a node serves, a candidate that is cut off is left without an
    /// answer, or its bids and their refusals would be written without end.
    pub fn admits(&mut self, now: BootTime, from: Seat, body: Body) -> bool {
        let is_served = is_within(self.served_at, now, self.timing.max_silence());
        if is_served && body == (Body::Beat { is_active: false }) {
            return false;
        }
        self.on_received(now, from, body);
        let peer = &mut self.peers[usize::from(from.0)];
        peer.awaits_answer |= asks_for_answer(body);
        if body != Body::Hello {
            peer.detoured_at = Some(now);
        }
        true
    }

    /// A message leaves over a link with this `round_trip`; returns whether it takes the detour too.
    pub fn should_carry(
        &mut self,
        now: BootTime,
        to: Seat,
        body: Body,
        nodes: u8,
        round_trip: Duration,
    ) -> bool {
        let lacks_votes = self.lacks_votes(now, nodes);
        let is_recent = |at| is_within(at, now, self.timing.deadtime * 2);
        let peer = &mut self.peers[usize::from(to.0)];
        let is_awaited = std::mem::take(&mut peer.awaits_answer);
        match body {
            Body::Hello | Body::Ack { .. } | Body::Attestation { .. } | Body::Nack { .. } => {
                is_awaited
            }
            Body::Handover { .. } | Body::Release | Body::Leave | Body::Dismiss => {
                is_recent(peer.detoured_at)
            }
            Body::Beat { .. } | Body::SuspendedBeat | Body::SuspendedHello => {
                if body == (Body::Beat { is_active: true }) {
                    self.served_at = Some(now);
                }
                // Just below the time after which the core repeats a beat, so that the first repetition takes the detour.
                let timeout = (self.timing.keepalive * 2 / 5).max(round_trip * 2);
                let is_overdue = now >= *peer.answer_due_at.get_or_insert(now.after(timeout));
                let is_alive = is_recent(peer.answered_at) || is_recent(peer.detoured_at);
                let may_try = is_alive || !is_within(peer.tried_at, now, RETRY_INTERVAL);
                let is_carried = lacks_votes && is_overdue && may_try;
                if is_carried {
                    peer.tried_at = Some(now);
                }
                is_carried
            }
        }
    }

    /// Whether the nodes that answer are no majority, even with the witness of an even number.
    fn lacks_votes(&self, now: BootTime, nodes: u8) -> bool {
        let peers = self.peers.iter().take(nodes.into());
        let overdue = peers.filter(|peer| peer.answer_due_at.is_some_and(|due| now >= due));
        overdue.count() > usize::from(nodes / 2)
    }
}

/// A suspended node beats only to peers that it hears, so its hello is answered too.
fn asks_for_answer(body: Body) -> bool {
    matches!(
        body,
        Body::Beat { .. } | Body::SuspendedBeat | Body::SuspendedHello
    )
}

fn is_within(at: Option<BootTime>, now: BootTime, limit: Duration) -> bool {
    at.is_some_and(|at| now.since(at) < limit)
}

#[cfg(test)]
mod tests {
    use super::*;

    const BEAT: Body = Body::Beat { is_active: true };
    const BID: Body = Body::Beat { is_active: false };
    const ACK: Body = Body::Ack {
        beat_sent_at: BootTime(0),
    };

    fn at(ms: u64) -> BootTime {
        BootTime(ms * 1_000_000)
    }

    /// The times of the beats that take the detour in 20 s, when only the first `answering` peers go on answering after the first beat.
    fn detours(nodes: u8, answering: u8) -> Vec<u64> {
        let mut detour = Detour::new(Timing::default());
        let mut times = Vec::new();
        for ms in (0..20_000).step_by(100) {
            for seat in 1..nodes {
                if detour.should_carry(at(ms), Seat(seat), BEAT, nodes, Duration::ZERO) {
                    times.push(ms);
                }
                if ms == 0 || seat <= answering {
                    detour.on_received(at(ms), Seat(seat), ACK);
                }
            }
        }
        times.dedup();
        times
    }

    #[test]
    fn i4_nothing_is_written_while_the_links_and_the_witness_give_a_majority() {
        for (nodes, answering) in [(2, 0), (3, 1), (4, 1), (5, 2)] {
            assert!(detours(nodes, answering).is_empty(), "{nodes} nodes");
        }
    }

    #[test]
    fn the_first_repeated_beat_takes_the_detour_and_dead_peers_are_tried_seldom() {
        for (nodes, answering) in [(3, 0), (4, 0), (5, 1)] {
            let times = detours(nodes, answering);
            assert_eq!(times[0], 200);
            assert!(times.ends_with(&[1500, 8500, 15_500]), "{times:?}");
        }
    }

    #[test]
    fn a_distant_peer_is_given_time_to_answer() {
        let mut detour = Detour::new(Timing::default());
        for (ms, seat) in [(0, 1), (0, 2), (50, 1), (50, 2)] {
            assert!(!detour.should_carry(at(ms), Seat(seat), BEAT, 3, Duration::from_millis(60)));
        }
    }

    #[test]
    fn a_beat_is_answered_once_the_way_it_came_and_a_bid_only_while_no_node_serves() {
        let mut detour = Detour::new(Timing::default());
        assert!(detour.admits(at(0), Seat(1), BEAT));
        assert!(detour.should_carry(at(0), Seat(1), ACK, 3, Duration::ZERO));
        assert!(!detour.should_carry(at(330), Seat(1), ACK, 3, Duration::ZERO));
        assert!(!detour.admits(at(400), Seat(2), BID));
        assert!(detour.admits(at(800), Seat(2), BID));
    }
}
