//! Per-peer state, and the checks of a datagram before any rule is applied.

use std::cmp::Ordering;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::node::Node;
use crate::rivals::Claim;
use crate::{
    Body, BootTime, Effect, Holder, Incarnation, Message, Occupant, PeerCondition, Refusal, Seat,
};

/// A peer, by seat.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct Peer {
    pub(crate) occupant: Option<Occupant>,
    pub(crate) incarnation: Incarnation,
    /// The peer's newest timestamp, which a handover echoes (R5).
    pub(crate) last_sent_at: BootTime,
    #[serde(rename = "heard_at")]
    pub(crate) last_seen_at: Option<BootTime>,
    /// When this node last sent to the peer.
    #[serde(rename = "told_at")]
    pub(crate) last_sent_to_at: BootTime,
    pub(crate) condition: PeerCondition,
    /// Since when the peer has continuously reported ready.
    pub(crate) ready_since: Option<BootTime>,
    pub(crate) is_leaving: bool,
}

impl Peer {
    /// Whether its last message arrived less than `duration` ago.
    pub(crate) fn is_seen_within(&self, now: BootTime, duration: Duration) -> bool {
        self.last_seen_at
            .is_some_and(|last_seen_at| now.since(last_seen_at) < duration)
    }

    /// Orders a message against the newest one from this peer. An older message may describe stale state.
    fn compare_to_newest(&self, message: &Message) -> Ordering {
        if self.is_same_incarnation(message) {
            message.sent_at.cmp(&self.last_sent_at)
        } else {
            Ordering::Greater
        }
    }

    fn is_same_incarnation(&self, message: &Message) -> bool {
        self.occupant == Some(message.occupant) && self.incarnation == message.incarnation
    }

    /// A lower bound on how much longer this message was in transit than the newest earlier one of the same incarnation, allowing for
    /// maximum drift of both clocks.
    fn extra_delay(&self, now: BootTime, message: &Message, clock_drift_ppm: u32) -> Duration {
        let Some(last_seen_at) = self.last_seen_at else {
            return Duration::ZERO;
        };
        let sent_after = message.sent_at.since(self.last_sent_at);
        let drift = sent_after * 2 / 1_000_000 * clock_drift_ppm;
        now.since(last_seen_at).saturating_sub(sent_after + drift)
    }

    fn record_message(&mut self, now: BootTime, message: &Message) {
        if self.occupant != Some(message.occupant) || message.incarnation > self.incarnation {
            *self = Self {
                last_sent_at: message.sent_at,
                ..Self::default()
            };
        }
        self.occupant = Some(message.occupant);
        self.incarnation = message.incarnation;
        self.last_seen_at = Some(now);
        if message.sent_at < self.last_sent_at {
            return;
        }
        self.last_sent_at = message.sent_at;
        self.condition = message.condition;
        let is_ready = message.condition.is_ready;
        self.ready_since = is_ready.then_some(self.ready_since.unwrap_or(now));
    }
}

impl Node {
    /// Records a member's datagram. Acts on it only if it addresses this incarnation and this node can vote. `lent`: see [`crate::Lengthening::lends_for`].
    pub(crate) fn on_message(
        &mut self,
        now: BootTime,
        message: &Message,
        lent: Duration,
        effects: &mut Vec<Effect>,
    ) {
        let is_for_us = message.to == self.settings.seat && message.from != self.settings.seat;
        if !is_for_us {
            return;
        }
        if message.from.0 >= self.node_count() || !self.is_member(message) {
            return self.witness.request_seat_map_read(now);
        }
        self.raise_incarnation(now, message, effects);
        let (timing, claim_lifetime) = (*self.longest(), self.claim_lifetime(now));
        if self.claims_suspension() && !self.hears(now, message.from) {
            self.next_beat_at = now;
        }
        let peer = &mut self.peers[usize::from(message.from.0)];
        if peer.occupant == Some(message.occupant) && message.incarnation < peer.incarnation {
            return;
        }
        let order = peer.compare_to_newest(message);
        let is_known_incarnation = peer.is_same_incarnation(message);
        let is_overdue = peer.extra_delay(now, message, timing.clock_drift_ppm) > claim_lifetime;
        let claim = Claim {
            serves: false,
            // An incarnation starts with hellos, in quarantine. A claim without them may be a late packet of a dead incarnation.
            is_newest: is_known_incarnation && order == Ordering::Greater,
            may_be_stale: !is_known_incarnation || is_overdue,
        };
        // An overtaken message is no sign of life, and would make the next late one seem punctual.
        if order != Ordering::Less || self.is_before_0_6 {
            peer.record_message(now, message);
        }
        // A sidecar that is killed before it has recorded its leaving returns as the same incarnation. A leaving node is never ready.
        if order == Ordering::Greater && message.condition.is_ready && !self.is_before_0_7 {
            peer.is_leaving = false;
        }
        if self.on_message_while_listening(now, message, effects) {
            return;
        }
        if message.to_incarnation != self.incarnation {
            // This is how a struck node finds out: its peers consider the seat empty or reassigned.
            return self.witness.request_seat_map_read(now);
        }
        if !self.can_vote(now) {
            return self.await_next_beat_of_active(now, message);
        }
        if order != Ordering::Less {
            self.check_for_rival(now, message, claim, effects);
            self.note_former_active(message);
        }
        self.wait_if_reconnected(now, effects);
        if !self.awaits_resumption()
            || !self.on_message_while_suspended(now, message, claim, effects)
        {
            self.dispatch_message(now, message, lent, effects);
        }
    }

    /// The peer in a seat.
    pub(crate) fn peer(&self, seat: Seat) -> &Peer {
        &self.peers[usize::from(seat.0)]
    }

    /// The seats of the others.
    pub(crate) fn peer_seats(&self) -> impl Iterator<Item = Seat> + use<> {
        let own = self.settings.seat;
        (0..self.node_count())
            .map(Seat)
            .filter(move |seat| *seat != own)
    }

    /// Whether a peer would serve better than this node.
    pub(crate) fn is_better(&self, seat: Seat) -> bool {
        let peer = self.peer(seat).condition;
        self.ranking_key(peer, seat) < self.ranking_key(self.own_condition(), self.settings.seat)
    }

    /// How well a node could serve; less is better.
    pub(crate) fn ranking_key(
        &self,
        condition: PeerCondition,
        seat: Seat,
    ) -> (bool, bool, u8, bool, Seat) {
        let lacks_api = self.settings.traffic_needs_api && !condition.is_api_reachable;
        let is_preferred = self.settings.preferred_seat == Some(seat);
        (
            !condition.is_ready,
            lacks_api,
            condition.rank,
            !is_preferred,
            seat,
        )
    }

    /// R15, before any other rule: checks whether the message voids the sender's vote or reveals a rival.
    fn check_for_rival(
        &mut self,
        now: BootTime,
        message: &Message,
        claim: Claim,
        effects: &mut Vec<Effect>,
    ) {
        let serves = match message.body {
            Body::Beat { is_active } => is_active,
            Body::SuspendedBeat => false,
            Body::Nack { because } if because != Refusal::EpochTooLow => {
                if self.awaits_resumption() {
                    self.suspension.evidence.forget_voter(message.from);
                }
                because == Refusal::Serving
            }
            _ => return,
        };
        self.on_rival_claim(now, message, Claim { serves, ..claim }, effects);
    }

    fn dispatch_message(
        &mut self,
        now: BootTime,
        message: &Message,
        lent: Duration,
        effects: &mut Vec<Effect>,
    ) {
        match message.body {
            Body::Beat { is_active } if !self.is_struck(message.from) => {
                self.on_beat(now, message, is_active, effects);
            }
            Body::SuspendedBeat if !self.is_struck(message.from) => {
                self.on_beat(now, message, false, effects);
            }
            Body::SuspendedHello => self.on_suspended_hello(now, message, effects),
            Body::Hello | Body::Beat { .. } | Body::SuspendedBeat => {}
            Body::Ack { beat_sent_at } => self.on_ack(now, message, (beat_sent_at, lent), None),
            Body::Attestation {
                beat_sent_at,
                since,
            } => self.on_ack(now, message, (beat_sent_at, lent), Some(since)),
            Body::Nack { because } => self.on_nack(now, message, because, effects),
            Body::Handover {
                echo,
                cause,
                detected_after_us,
            } => {
                let detected_after = Duration::from_micros(detected_after_us.into());
                self.on_handover(now, message, (echo, lent), (cause, detected_after), effects);
            }
            Body::Release => self.on_release(now, message, effects),
            Body::Leave => self.on_leave(now, message, effects),
            Body::Dismiss => self.on_dismiss(message),
        }
    }

    /// R13: raises the incarnation above any that peers address this seat with; otherwise they would ignore this node (the wall clock may
    /// have gone back). No state is lost: grants stay valid and the bid keeps its votes. Voters treat the new incarnation as another
    /// candidate until their grants to the old one expire.
    fn raise_incarnation(&mut self, now: BootTime, message: &Message, effects: &mut Vec<Effect>) {
        if message.to_incarnation <= self.incarnation {
            return;
        }
        // Two pods in one seat keep raising above each other. Remember the incarnation that the Lease names.
        let in_lease = match self.witness.content().map(|content| content.holder) {
            Some(Holder::Node { incarnation, .. }) => Some(incarnation),
            _ => None,
        };
        if in_lease.is_none() || in_lease != self.former_incarnation {
            self.former_incarnation = Some(self.incarnation);
        }
        self.incarnation = Incarnation(message.to_incarnation.0 + 1);
        if self.bid.is_some() {
            self.raise_epoch(now, effects);
        }
    }

    /// R13: whether the sender is in the seat map. Until the map is read, every sender passes.
    fn is_member(&self, message: &Message) -> bool {
        match &self.membership.seats {
            Some(seats) => seats.occupants[usize::from(message.from.0)] == Some(message.occupant),
            None => true,
        }
    }
}
