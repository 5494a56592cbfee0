//! The bid: when a node asks for votes, how it counts them, and when it backs off (R6, R10, R11).

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::node::Node;
use crate::rule::{Rule, holds};
use crate::{
    Body, BootTime, Cause, Effect, Epoch, MAX_NODES, Message, Notice, Refusal, Seat, Suppression,
    Timing,
};

/// A candidate's, or the active's, claim to an epoch.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct Bid {
    pub(crate) epoch: Epoch,
    /// When the bid began, or last had a quorum.
    #[serde(rename = "fruitful_at")]
    pub(crate) last_quorum_at: BootTime,
    /// Until when each peer's vote counts.
    pub(crate) counted: [BootTime; MAX_NODES],
    /// Until when the witness counts.
    pub(crate) witness_until: BootTime,
    pub(crate) origin: Origin,
    /// When this node was promoted.
    pub(crate) promoted_at: Option<BootTime>,
    /// When to raise the epoch above a newer one found in the API, unless a rival's message arrives first (R15).
    pub(crate) raise_at: Option<BootTime>,
    /// Asterisk served under this bid, at this or an earlier epoch: it may be started again in place.
    pub(crate) has_served: bool,
}

/// Why a bid was made, for the history.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct Origin {
    pub(crate) cause: Cause,
    pub(crate) from: Option<Seat>,
    pub(crate) detection: Duration,
    pub(crate) decided_at: BootTime,
}

/// Why nobody is active, or would not be if the known active fell silent now.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct Vacancy {
    pub(crate) cause: Cause,
    pub(crate) from: Option<Seat>,
    pub(crate) since: BootTime,
}

impl Bid {
    /// The time at which the bid will have lacked a quorum for T.
    pub(crate) fn times_out_at(&self, timing: &Timing) -> BootTime {
        self.last_quorum_at.after(timing.deadtime)
    }
}

impl Node {
    /// R2, R6: an ack counts for exactly the epoch of the present bid, from the beat's send time. `since` is what it attests (R18).
    pub(crate) fn on_ack(
        &mut self,
        now: BootTime,
        ack: &Message,
        (beat_sent_at, lent): (BootTime, Duration),
        since: Option<Epoch>,
    ) {
        let counted_from = if holds(Rule::SendTime) {
            beat_sent_at
        } else {
            now
        };
        let is_for_bid = self.bid.is_some_and(|bid| bid.epoch == ack.epoch);
        if is_for_bid && beat_sent_at <= now && !self.is_struck(ack.from) {
            if self.count_vote(ack.from, counted_from, lent) {
                self.note_vote_counted(ack, since);
            }
            if self.has_earlier_rules {
                self.postpone_beat_if_acked(beat_sent_at);
            }
        }
    }

    /// R10: a newer epoch exists; a bid is raised above it and keeps its votes.
    ///
    /// The active raises its epoch only for `EpochTooLow`: raising it above a serving rival's would stop the wrong node (R15).
    pub(crate) fn on_nack(
        &mut self,
        now: BootTime,
        nack: &Message,
        because: Refusal,
        effects: &mut Vec<Effect>,
    ) {
        if because != Refusal::EpochTooLow {
            self.forget_planned_vacancy(now);
        }
        let should_raise = because == Refusal::EpochTooLow || self.asterisk.is_idle();
        if should_raise && !self.asterisk.is_giving_way() {
            self.on_epoch_seen(now, nack.epoch, effects);
        }
    }

    /// I3: a vote that is another's more than T after a planned move means that a node which this one does not hear has succeeded. The next
    /// promotion is then a failover.
    fn forget_planned_vacancy(&mut self, now: BootTime) {
        let Vacancy { cause, since, .. } = self.vacancy;
        let is_move = cause.is_planned() && cause != Cause::Startup;
        if !is_move || now.since(since) <= self.longest().deadtime {
            return;
        }
        self.vacancy = Vacancy {
            cause: Cause::NodeSilent,
            from: None,
            since: now,
        };
        if let Some(bid) = self.bid.as_mut().filter(|bid| !bid.has_served) {
            (bid.origin.cause, bid.origin.from) = (Cause::NodeSilent, None);
        }
    }

    /// Handles a newer epoch in the Lease or the EndpointSlice. The active waits for its voters' answers before raising: after a pause of
    /// this whole machine the writer may be serving too, and outbidding it would stop the wrong node (R15).
    pub(crate) fn on_epoch_in_api(
        &mut self,
        now: BootTime,
        epoch: Epoch,
        effects: &mut Vec<Effect>,
    ) {
        if !self.is_serving() {
            return self.on_epoch_seen(now, epoch, effects);
        }
        self.raise_highest_epoch(epoch, None);
        let raise_delay = self.settings.timing.keepalive * 2;
        if let Some(bid) = self.bid.as_mut().filter(|bid| bid.epoch < epoch) {
            bid.raise_at = bid.raise_at.or(Some(now.after(raise_delay)));
        }
    }

    /// Records an epoch from any source, and raises this node's bid above it if it is newer (I2).
    pub(crate) fn on_epoch_seen(&mut self, now: BootTime, epoch: Epoch, effects: &mut Vec<Effect>) {
        self.raise_highest_epoch(epoch, None);
        if self.bid.is_some_and(|bid| bid.epoch < epoch) {
            self.raise_epoch(now, effects);
        }
    }

    /// Raises the bid's epoch above all seen. Votes are kept: they belong to the incarnation, not to the epoch.
    pub(crate) fn raise_epoch(&mut self, now: BootTime, effects: &mut Vec<Effect>) {
        let epoch = self.next_epoch();
        self.raise_highest_epoch(epoch, Some((self.settings.seat, self.incarnation)));
        let bid = self.bid.as_mut().expect("only a bid is raised");
        bid.epoch = epoch;
        bid.raise_at = None;
        if bid.promoted_at.is_some() {
            effects.push(Effect::Notice(Notice::EpochRaised { epoch }));
        }
        self.next_beat_at = now;
    }

    /// This seat's lowest epoch above all seen.
    pub(crate) fn next_epoch(&self) -> Epoch {
        self.highest_epoch.next_of(self.settings.seat)
    }

    /// Begins a bid; the beats leave in the same step.
    pub(crate) fn start_bid(&mut self, now: BootTime, epoch: Epoch, origin: Origin) {
        self.raise_highest_epoch(epoch, Some((self.settings.seat, self.incarnation)));
        self.bid = Some(Bid {
            epoch,
            last_quorum_at: now,
            counted: [BootTime::default(); MAX_NODES],
            witness_until: BootTime::default(),
            origin,
            promoted_at: None,
            raise_at: None,
            has_served: false,
        });
        self.grant = None;
        self.successor = None;
        self.known_active = None;
        self.next_beat_at = now;
        self.witness.poll_soon(now);
    }

    /// Restores the recorded bid, with no votes counted.
    pub(crate) fn resume_bid(&mut self, now: BootTime, epoch: Epoch, is_serving: bool) {
        let (from, detection) = (None, Duration::ZERO);
        let cause = Cause::SidecarRestarted;
        self.start_bid(
            now,
            epoch,
            Origin {
                cause,
                from,
                detection,
                decided_at: now,
            },
        );
        let bid = self.bid.as_mut().expect("just started");
        bid.has_served = is_serving;
        bid.promoted_at = is_serving.then_some(now);
    }

    /// Drops the bid and releases all voters. Asterisk must not be serving under it (R4).
    pub(crate) fn drop_bid(&mut self, now: BootTime, effects: &mut Vec<Effect>) {
        let Some(bid) = self.bid.take() else { return };
        self.end_force_with_bid(effects);
        // Otherwise the peers would report the release as a lost quorum.
        if self.is_leaving() {
            self.send_to_others(now, None, self.highest_epoch, Body::Leave, effects);
        }
        self.send_to_others(now, None, bid.epoch, Body::Release, effects);
        self.next_beat_at = now.after(self.settings.timing.keepalive);
    }

    /// Starts, keeps or drops a bid, depending on the timers.
    pub(crate) fn tick_bid(&mut self, now: BootTime, effects: &mut Vec<Effect>) {
        if self.bid.is_none() {
            if self.may_bid(now) && now >= self.bid_due_at() {
                self.bid_for_vacancy(now);
            }
            return;
        }
        // A suspended node that hears no peer asks none for its vote, so there is nothing to back off for.
        if self.authority(now) > now
            || self.is_forced()
            || (self.awaits_resumption() && !self.hears_any_peer(now))
        {
            self.bid.as_mut().expect("checked").last_quorum_at = now;
        }
        let is_raise_due = |bid: Bid| bid.raise_at.is_some_and(|at| now >= at);
        if self.bid.is_some_and(is_raise_due) && !self.asterisk.is_giving_way() {
            self.raise_epoch(now, effects);
        }
        if !self.asterisk.is_idle() {
            return;
        }
        if !self.has_asterisk_ready() || self.is_leaving() {
            return self.tick_unready_bid(now, effects);
        }
        if self.has_bid_timed_out(now) {
            self.back_off_bid(now, effects);
        }
    }

    /// The number of ready, recently seen peers that rank above this node.
    pub(crate) fn better_peer_count(&self) -> u32 {
        let warntime = self.longest().warntime;
        let is_ahead = |seat: &Seat| {
            let peer = self.peer(*seat);
            peer.condition.is_ready
                && peer.is_seen_within(self.stepped_at, warntime)
                && self.is_better(*seat)
        };
        self.peer_seats().filter(is_ahead).count() as u32
    }

    /// When this node may bid: it waits one rank delay for each better peer.
    pub(crate) fn bid_due_at(&self) -> BootTime {
        let earliest = self.may_bid_at.max(self.quarantine_until);
        earliest.after(self.settings.timing.rank_delay * self.better_peer_count())
    }

    fn may_bid(&self, now: BootTime) -> bool {
        self.can_vote(now)
            && (self.grant.is_none() || !holds(Rule::OneGrant))
            && self.asterisk.is_idle()
            && self.has_asterisk_ready()
            && !self.is_leaving()
            && !self.is_held_back_from_vacancy()
            && self.waits_for_former_active_until().is_none()
    }

    /// Whether Asterisk would serve with a deadline. The shell cannot judge a suspended one.
    pub(crate) fn has_asterisk_ready(&self) -> bool {
        self.condition.is_ready || self.awaits_resumption()
    }

    fn hears_any_peer(&self, now: BootTime) -> bool {
        self.peer_seats().any(|seat| self.hears(now, seat))
    }

    /// Whether another node has failed and automatic takeover is held back.
    fn is_held_back_from_vacancy(&self) -> bool {
        let Vacancy { cause, from, .. } = self.vacancy;
        let is_own_role = from == Some(self.settings.seat);
        self.condition.is_held_back && !cause.is_planned() && !is_own_role
    }

    pub(crate) fn bid_for_vacancy(&mut self, now: BootTime) {
        let Vacancy { cause, from, since } = self.vacancy;
        let detection = now.since(since);
        let origin = Origin {
            cause,
            from,
            detection,
            decided_at: now,
        };
        self.start_bid(now, self.next_epoch(), origin);
    }

    /// With Asterisk idle and the node not ready or leaving: hands over, restarts in place under the remaining authority, or drops the bid.
    fn tick_unready_bid(&mut self, now: BootTime, effects: &mut Vec<Effect>) {
        let bid = self.bid.expect("checked by the caller");
        if !bid.has_served {
            return self.drop_bid(now, effects);
        }
        let cause = if self.is_leaving() {
            Cause::PodDeleted
        } else {
            Cause::AsteriskExited
        };
        // After a suspension nobody has served for all its length.
        let is_vacant = matches!(bid.origin.cause, Cause::QuorumLost | Cause::GuardExpired);
        // The shell boots a replacement by itself, unless it has to ask the API server first.
        let lacks_api = self.settings.traffic_needs_api && !self.condition.is_api_reachable;
        let boots_as_standby = is_vacant && !lacks_api && !self.has_earlier_rules;
        match self.choose_successor_for(cause, now, None) {
            Ok(successor) => {
                let since = if is_vacant { self.vacancy.since } else { now };
                self.hand_over(now, successor, bid.origin.cause, since, effects);
            }
            Err(_) if self.is_leaving() => self.drop_bid(now, effects),
            // The standbys come back from the same outage, and may be ready in a moment. An armed replacement would then have to be killed.
            Err(Suppression::NoSuccessor | Suppression::SuccessorNotReady)
                if boots_as_standby && self.has_time_to_serve(now) =>
            {
                self.drop_bid(now, effects);
            }
            Err(reason) if self.has_time_to_serve(now) => {
                self.restart_in_place(now, reason, effects);
            }
            Err(_) if self.has_bid_timed_out(now) => self.back_off_bid(now, effects),
            Err(_) => {}
        }
    }

    /// Whether the bid has lacked a quorum for T. A ready candidate that reaches the API keeps bidding, since it may get the witness.
    fn has_bid_timed_out(&self, now: BootTime) -> bool {
        let timing = &self.settings.timing;
        let is_overdue = self.bid.is_some_and(|bid| now >= bid.times_out_at(timing));
        is_overdue
            && !(self.has_witness() && self.has_asterisk_ready() && self.has_recent_api_answer(now))
    }

    /// Drops a failed bid and backs off, which frees its voters for another candidate.
    fn back_off_bid(&mut self, now: BootTime, effects: &mut Vec<Effect>) {
        self.drop_bid(now, effects);
        let timing = &self.settings.timing;
        // Deterministic jitter per node and bid, so that two candidates do not collide repeatedly.
        let mixed = (self.incarnation.0 ^ self.highest_epoch.0.rotate_left(17))
            .wrapping_add(u64::from(self.settings.seat.0) << 32)
            .wrapping_mul(0x9E37_79B9_7F4A_7C15);
        let jitter = timing.warntime * (mixed >> 48) as u32 / (1 << 16);
        self.may_bid_at = now.after(timing.keepalive + jitter);
    }
}
