//! Sending beats and other timestamped messages. The record is written first (R7).

use std::time::Duration;

use crate::bid::Bid;
use crate::grant::Grant;
use crate::node::Node;
use crate::{Body, BootTime, Condition, Effect, Epoch, Message, PeerCondition, Record, Seat};

impl Node {
    /// Every keepalive, sends each peer a beat if this node has a bid, otherwise a hello or a leave.
    pub(crate) fn tick_beats(&mut self, now: BootTime, effects: &mut Vec<Effect>) {
        if now < self.next_beat_at {
            return;
        }
        self.next_beat_at = now.after(self.beat_interval(now));
        if self.claims_suspension() {
            return self.send_while_suspended(now, effects);
        }
        let (epoch, body) = match &self.bid {
            Some(bid) => (
                bid.epoch,
                Body::Beat {
                    is_active: self.is_serving(),
                },
            ),
            None if self.is_leaving() => (self.highest_epoch, Body::Leave),
            None => (self.highest_epoch, Body::Hello),
        };
        for seat in self.peer_seats() {
            if body != Body::Hello || self.needs_hello(now, seat) {
                self.send(now, seat, epoch, body, effects);
            }
        }
    }

    /// Asks only peers that it hears: votes whose acks do not arrive would be kept from a node that could serve.
    fn send_while_suspended(&mut self, now: BootTime, effects: &mut Vec<Effect>) {
        let epoch = self.bid.map_or(self.highest_epoch, |bid| bid.epoch);
        for seat in self.peer_seats() {
            let body = if self.bid.is_some() && self.hears(now, seat) {
                Body::SuspendedBeat
            } else {
                Body::SuspendedHello
            };
            self.send(now, seat, epoch, body, effects);
        }
    }

    /// Whether the peer is not silent.
    pub(crate) fn hears(&self, now: BootTime, seat: Seat) -> bool {
        self.peer(seat)
            .is_seen_within(now, self.longest().max_silence())
    }

    /// Any message proves liveness, so a standby's acks replace its hellos, which halves its packets.
    fn needs_hello(&self, now: BootTime, seat: Seat) -> bool {
        now >= self.hello_due_at(seat)
    }

    /// Delayed by half a keepalive, so that the next ack and its accompanying hellos go first. Without beats, hellos return to the normal
    /// rate, because the takeover order depends on them.
    fn hello_due_at(&self, seat: Seat) -> BootTime {
        let timing = &self.settings.timing;
        let last_sent_to_at = self.peer(seat).last_sent_to_at;
        let is_since_ack = |grant: Grant| last_sent_to_at <= grant.granted_at(self.longest());
        let interval = if self.grant.is_some_and(is_since_ack) {
            self.hello_interval()
        } else {
            timing.keepalive
        };
        last_sent_to_at.after(interval + timing.keepalive / 2)
    }

    /// It does not grow with the deadtime, since a peer's may be pinned.
    fn hello_interval(&self) -> Duration {
        match &self.long_votes.configured {
            Some(range) => range.shortest.relaxed_keepalive(),
            None => self.settings.timing.relaxed_keepalive(),
        }
    }

    /// Sends hellos that are nearly due together with an ack, which saves a wake-up at both ends.
    pub(crate) fn send_hellos_with_ack(
        &mut self,
        now: BootTime,
        acked: Seat,
        effects: &mut Vec<Effect>,
    ) {
        let timing = self.settings.timing;
        let idle_interval = self.hello_interval();
        let soon = idle_interval.saturating_sub(timing.keepalive / 2);
        for seat in self.peer_seats() {
            let is_due = now >= self.peer(seat).last_sent_to_at.after(soon);
            if seat != acked && is_due && !self.is_leaving() {
                self.send(now, seat, self.highest_epoch, Body::Hello, effects);
            }
        }
    }

    /// Releases before 0.5.0 postpone the active's next beat once every peer has acknowledged the latest one.
    pub(crate) fn postpone_beat_if_acked(&mut self, beat_sent_at: BootTime) {
        let timing = &self.settings.timing;
        let counts_until = beat_sent_at.after(self.counted_grant());
        let is_fully_acked = |bid: &Bid| {
            let mut seats = self.peer_seats();
            bid.promoted_at.is_some()
                && seats.all(|seat| bid.counted[usize::from(seat.0)] >= counts_until)
        };
        // No beat has left since, and the next was not postponed yet.
        let is_latest = self.next_beat_at > beat_sent_at
            && self.next_beat_at <= beat_sent_at.after(timing.keepalive);
        if is_latest && self.is_serving() && self.bid.as_ref().is_some_and(is_fully_acked) {
            self.next_beat_at = beat_sent_at.after(timing.relaxed_keepalive());
        }
    }

    /// Announces a changed condition at once, because peers choose the successor by it.
    pub(crate) fn on_condition(&mut self, now: BootTime, condition: Condition) {
        if self.condition == condition {
            return;
        }
        self.condition = condition;
        self.next_beat_at = self.next_beat_at.min(now);
        for peer in &mut self.peers {
            peer.last_sent_to_at = BootTime::default();
        }
    }

    /// A node without a bid need not wake for hellos while its acks replace them.
    fn postpone_hello(&mut self) {
        if self.bid.is_none() && !self.is_leaving() && !self.awaits_resumption() {
            let due_at = self.peer_seats().map(|seat| self.hello_due_at(seat)).min();
            self.next_beat_at = due_at.unwrap_or(self.next_beat_at);
        }
    }

    /// A new candidate retries quickly: a voter's grant to the old active may expire just after the candidate's own. So does an active whose
    /// votes are about to end, since its link may return at any moment.
    fn beat_interval(&self, now: BootTime) -> Duration {
        let timing = &self.settings.timing;
        let is_new = |bid: Bid| now < bid.origin.decided_at.after(timing.warntime);
        if self.bid.is_some_and(is_new) && self.asterisk.is_idle() || self.are_votes_ending(now) {
            timing.rank_delay.min(timing.keepalive)
        } else if self.has_earlier_rules && self.is_serving() && self.was_beat_postponed() {
            timing.relaxed_retry_delay()
        } else {
            timing.keepalive
        }
    }

    /// Whether a beat after one more keepalive could come too late to keep Asterisk running.
    fn are_votes_ending(&self, now: BootTime) -> bool {
        let timing = &self.settings.timing;
        let soon = timing.kill_margin + self.stop_lead() + timing.keepalive;
        let authority = self.authority(now);
        self.is_serving()
            && !self.has_earlier_rules
            && now < authority
            && authority <= now.after(soon)
    }

    /// A suspended node asks only the peers that it hears. The answer lets it ask before this node's vote for it expires.
    pub(crate) fn on_suspended_hello(
        &mut self,
        now: BootTime,
        hello: &Message,
        effects: &mut Vec<Effect>,
    ) {
        if self.grant.is_some_and(|grant| grant.matches_sender(hello)) && !self.has_earlier_rules {
            self.send(now, hello.from, self.highest_epoch, Body::Hello, effects);
        }
    }

    /// Whether the due beat was postponed. Uses the scheduled time, not the send time, because every timer fires a little late.
    fn was_beat_postponed(&self) -> bool {
        let keepalive = self.settings.timing.keepalive;
        let mut seats = self.peer_seats();
        seats.any(|seat| self.next_beat_at > self.peer(seat).last_sent_to_at.after(keepalive))
    }

    /// Whether this node claims to serve, which makes candidates yield (R11).
    pub(crate) fn is_serving(&self) -> bool {
        self.bid.is_some() && !self.asterisk.is_idle() && !self.asterisk.is_stopping()
    }

    /// Sends `body` to every peer but `except`.
    pub(crate) fn send_to_others(
        &mut self,
        now: BootTime,
        except: Option<Seat>,
        epoch: Epoch,
        body: Body,
        effects: &mut Vec<Effect>,
    ) {
        for seat in self.peer_seats() {
            if Some(seat) != except {
                self.send(now, seat, epoch, body, effects);
            }
        }
    }

    /// Sends one timestamped datagram, after writing the record (R7).
    pub(crate) fn send(
        &mut self,
        now: BootTime,
        to: Seat,
        epoch: Epoch,
        body: Body,
        effects: &mut Vec<Effect>,
    ) {
        self.save_record(effects);
        self.peers[usize::from(to.0)].last_sent_to_at = now;
        self.postpone_hello();
        effects.push(Effect::Send(Message {
            from: self.settings.seat,
            occupant: self.settings.occupant,
            to,
            incarnation: self.incarnation,
            to_incarnation: self.peer(to).incarnation,
            epoch,
            sent_at: now,
            condition: self.advertised_condition(now),
            body,
        }));
    }

    /// Writes the record if it changed since it was written last.
    pub(crate) fn save_record(&mut self, effects: &mut Vec<Effect>) {
        let record = Record {
            occupant: self.settings.occupant,
            incarnation: self.incarnation,
            highest_epoch: self.highest_epoch,
            grant: self.grant.map(|grant| {
                (
                    grant.candidate,
                    grant.occupant,
                    grant.incarnation,
                    grant.epoch,
                )
            }),
            bid: self.bid.map(|bid| bid.epoch),
            seats: self.membership.seats,
            struck: self.membership.struck,
            former: self.membership.former,
            has_left: self.has_departed(),
            // A checkpoint would lack it. So each step looks for a change of it by itself.
            resumable: None,
        };
        if self.recorded != Some(record) && self.may_record() {
            self.recorded = Some(record);
            let resumable = self.resumable();
            effects.push(Effect::Record(Record {
                resumable,
                ..record
            }));
        }
    }

    /// This node's condition, for comparison with its peers.
    pub(crate) fn own_condition(&self) -> PeerCondition {
        PeerCondition {
            is_ready: self.condition.is_ready,
            is_api_reachable: self.condition.is_api_reachable,
            rank: self.condition.rank,
        }
    }

    /// The condition advertised to peers. A node that cannot vote, is leaving, is suspended or is cut off (R19) reports not ready, so that it is not chosen as successor.
    fn advertised_condition(&self, now: BootTime) -> PeerCondition {
        let is_ready = self.condition.is_ready
            && !self.is_leaving()
            && self.can_vote(now)
            && !self.claims_suspension()
            && !self.is_cut_off()
            && !self.bids_in_minority(now);
        PeerCondition {
            is_ready,
            ..self.own_condition()
        }
    }

    /// A record lets a restarted sidecar skip the quarantine, so none is written during the quarantine (R7).
    fn may_record(&self) -> bool {
        self.stepped_at >= self.quarantine_until && (self.is_seated() || self.has_departed())
    }
}
