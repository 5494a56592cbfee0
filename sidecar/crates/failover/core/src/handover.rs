//! The handover: the vote goes to the successor in one packet (R5, R12), and the successor's side of it.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::asterisk::AfterStop;
use crate::bid::{Bid, Origin, Vacancy};
use crate::node::Node;
use crate::rule::{Rule, holds};
use crate::{Body, BootTime, Cause, Condition, Effect, Epoch, Message, Notice, Seat, Suppression};

/// The target of a handover, tracked until its first beat.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct Successor {
    pub(crate) seat: Seat,
    pub(crate) epoch: Epoch,
    pub(crate) next_send_at: BootTime,
    cause: Cause,
    since: BootTime,
}

#[cfg(feature = "model")]
impl Successor {
    pub(crate) fn rebase(&mut self, rebase: &crate::Rebase<'_>) {
        self.next_send_at = rebase.shift_own(self.next_send_at, Duration::ZERO);
        self.cause = Cause::Startup;
        self.since = rebase.now;
    }
}

fn is_for_health(cause: Cause) -> bool {
    matches!(cause, Cause::AsteriskHung | Cause::HealthFailed)
}

impl Node {
    /// Handles a switchover request from a user or from the sidecar.
    pub(crate) fn on_switchover(
        &mut self,
        now: BootTime,
        to: Option<Seat>,
        cause: Cause,
        effects: &mut Vec<Effect>,
    ) {
        let is_serving = self.bid.is_some_and(|bid| bid.promoted_at.is_some());
        if !is_serving || self.asterisk.is_stopping() {
            let reason = Suppression::NotActive;
            return effects.push(Effect::Notice(Notice::SwitchoverRefused { reason }));
        }
        match self.choose_successor_for(cause, now, to) {
            // A hung Asterisk serves nobody: without a successor it is started again in place.
            Err(reason) if cause != Cause::AsteriskHung => {
                effects.push(Effect::Notice(Notice::SwitchoverRefused { reason }));
            }
            chosen => {
                let is_settled = is_for_health(cause) && !self.is_before_0_7;
                let to = if is_settled { chosen.ok() } else { to };
                self.begin_stop(now, AfterStop::HandOver(to), cause, effects);
            }
        }
    }

    /// The shell could not move the traffic here: the role goes back.
    pub(crate) fn on_traffic_failed(
        &mut self,
        now: BootTime,
        epoch: Epoch,
        effects: &mut Vec<Effect>,
    ) {
        if self.bid.is_some_and(|bid| bid.epoch == epoch) {
            self.on_switchover(now, None, Cause::TrafficFailed, effects);
        }
    }

    /// R12: the best peer that acknowledged recently, or the reason why there is none.
    pub(crate) fn choose_successor(
        &self,
        now: BootTime,
        to: Option<Seat>,
    ) -> Result<Seat, Suppression> {
        let mut best = Err(Suppression::NoSuccessor);
        // R20: the word is for this node alone.
        if self.is_forced() {
            return best;
        }
        for seat in self
            .peer_seats()
            .filter(|seat| to.is_none_or(|to| to == *seat))
        {
            if self.is_reachable_successor(now, seat) {
                best = self.better_of(best, seat);
            }
        }
        best
    }

    /// Like `choose_successor`, restricted by cause: no unplanned move while those are held back, a move for health only to a healthier node,
    /// and after an Asterisk exit no move to a node of last resort.
    pub(crate) fn choose_successor_for(
        &self,
        cause: Cause,
        now: BootTime,
        to: Option<Seat>,
    ) -> Result<Seat, Suppression> {
        if self.condition.is_held_back && !cause.is_planned() {
            return Err(Suppression::HeldBack);
        }
        self.allow_move(cause, self.choose_successor(now, to)?)
    }

    fn allow_move(&self, cause: Cause, successor: Seat) -> Result<Seat, Suppression> {
        let rank = self.peer(successor).condition.rank;
        let is_last_resort = cause == Cause::AsteriskExited && rank == Condition::LAST_RESORT;
        if is_last_resort || (is_for_health(cause) && rank >= self.condition.rank) {
            return Err(Suppression::SuccessorSicker);
        }
        Ok(successor)
    }

    /// Gives the vote, and with it the role, to the successor. Asterisk is stopped (R4).
    pub(crate) fn hand_over(
        &mut self,
        now: BootTime,
        successor: Seat,
        cause: Cause,
        since: BootTime,
        effects: &mut Vec<Effect>,
    ) {
        let bid = self.bid.take().expect("only a bid is handed over");
        let epoch = self.pass_vote(now, successor, (cause, since), effects);
        let released = if self.is_before_0_6 { bid.epoch } else { epoch };
        self.send_to_others(now, Some(successor), released, Body::Release, effects);
        if bid.promoted_at.is_some() {
            effects.push(Effect::Notice(Notice::Demoted {
                epoch: bid.epoch,
                cause,
            }));
        }
        self.next_beat_at = now.after(self.settings.timing.keepalive);
    }

    /// R12: the vote that a successor has declined goes to the next best, for the same cause. The other voters are still waiting.
    pub(crate) fn on_declined(
        &mut self,
        now: BootTime,
        declined: Successor,
        effects: &mut Vec<Effect>,
    ) {
        let is_candidate = |seat: &Seat| *seat != declined.seat && self.is_staying(now, *seat);
        let mut best = Err(Suppression::NoSuccessor);
        for seat in self.peer_seats().filter(is_candidate) {
            best = self.better_of(best, seat);
        }
        let allowed = best.and_then(|seat| self.allow_move(declined.cause, seat));
        if let (Ok(seat), false) = (allowed, self.is_before_0_6) {
            self.pass_vote(now, seat, (declined.cause, declined.since), effects);
        }
    }

    /// Lends the free vote to the successor and tells it so. Returns the successor's epoch.
    fn pass_vote(
        &mut self,
        now: BootTime,
        successor: Seat,
        (cause, since): (Cause, BootTime),
        effects: &mut Vec<Effect>,
    ) -> Epoch {
        let epoch = self.highest_epoch.next_of(successor);
        let peer = *self.peer(successor);
        let occupant = peer.occupant.expect("a successor has sent a message");
        self.grant_vote(now, successor, occupant, peer.incarnation, epoch);
        let next_send_at = now;
        self.successor = Some(Successor {
            seat: successor,
            epoch,
            next_send_at,
            cause,
            since,
        });
        self.may_bid_at = now.after(self.longest().deadtime);
        self.vacancy = Vacancy {
            cause,
            from: Some(self.settings.seat),
            since,
        };
        self.tick_handover(now, effects);
        epoch
    }

    /// R5: a voter whose release names another node's epoch leaves that node warntime to ask for the vote. With four or five nodes the successor
    /// needs it. If the successor fails to ask, it is the node that fell silent.
    pub(crate) fn await_successor(&mut self, now: BootTime, release: &Message) {
        let successor = release.epoch.seat();
        if successor == release.from || successor == self.settings.seat || self.is_before_0_6 {
            return;
        }
        self.raise_highest_epoch(release.epoch, None);
        self.may_bid_at = now.after(self.longest().warntime);
        self.vacancy = Vacancy {
            cause: Cause::NodeSilent,
            from: Some(successor),
            since: now,
        };
    }

    /// R11: whether the former active votes for this node's new bid. A better node that has missed the release does not displace it.
    pub(crate) fn is_chosen_successor(&self, now: BootTime) -> bool {
        let is_chosen = |bid: Bid| {
            let is_new = now < bid.origin.decided_at.after(self.settings.timing.warntime);
            let has_vote = |former: Seat| bid.counted[usize::from(former.0)] > now;
            is_new && bid.origin.from.is_some_and(has_vote)
        };
        self.bid.is_some_and(is_chosen) && !self.is_before_0_6
    }

    /// After Asterisk has stopped: hands over to a successor, else restarts in place if authority remains, else demotes this node.
    pub(crate) fn hand_over_or_restart(
        &mut self,
        now: BootTime,
        to: Option<Seat>,
        (cause, since): (Cause, BootTime),
        effects: &mut Vec<Effect>,
    ) {
        // A healthier successor was found before the stop. This node's rank may have improved since, but only because its Asterisk is gone.
        let is_settled = is_for_health(cause) && to.is_some() && !self.is_before_0_7;
        let as_for = if is_settled {
            Cause::AsteriskExited
        } else {
            cause
        };
        let successor = self
            .choose_successor_for(as_for, now, to)
            .or_else(|_| self.choose_successor_for(as_for, now, None));
        match successor {
            Ok(successor) => self.hand_over(now, successor, cause, since, effects),
            Err(reason) if !self.is_leaving() && self.has_time_to_serve(now) => {
                self.restart_in_place(now, reason, effects);
            }
            Err(_) => self.demote_and_keep_bid(now, cause, effects),
        }
    }

    /// Demotes this node and keeps bidding under a new epoch, so that each promotion has its own.
    pub(crate) fn demote_and_keep_bid(
        &mut self,
        now: BootTime,
        cause: Cause,
        effects: &mut Vec<Effect>,
    ) {
        let seat = self.settings.seat;
        self.vacancy = Vacancy {
            cause,
            from: Some(seat),
            since: now,
        };
        let bid = self
            .bid
            .as_mut()
            .expect("a stop that keeps the bid has one");
        bid.has_served = true;
        let from = Some(seat);
        bid.origin = Origin {
            cause,
            from,
            detection: Duration::ZERO,
            decided_at: now,
        };
        if bid.promoted_at.take().is_some() {
            effects.push(Effect::Notice(Notice::Demoted {
                epoch: bid.epoch,
                cause,
            }));
        }
        self.raise_epoch(now, effects);
    }

    /// Repeats the handover until the successor beats, declines, falls silent or changes incarnation. A new incarnation does not know of the
    /// handover, and would be refused for as long as the vote is renewed for the old one.
    pub(crate) fn tick_handover(&mut self, now: BootTime, effects: &mut Vec<Effect>) {
        let Some(mut successor) = self.successor else {
            return;
        };
        if now < successor.next_send_at {
            return;
        }
        let timing = *self.longest();
        let peer = *self.peer(successor.seat);
        let grant = self.grant.as_mut().expect("the successor holds the vote");
        let is_same_incarnation = peer.incarnation == grant.incarnation;
        if !is_same_incarnation || !peer.is_seen_within(now, timing.max_silence()) {
            return self.forget_successor(now, successor);
        }
        grant.expires_at = now.after(timing.deadtime);
        self.last_granted_at = now;
        successor.next_send_at = now.after(self.settings.timing.handover_repeat());
        self.successor = Some(successor);
        let detected_after_us = now
            .since(successor.since)
            .as_micros()
            .min(u128::from(u32::MAX)) as u32;
        let (echo, cause) = (peer.last_sent_at, successor.cause);
        let body = Body::Handover {
            echo,
            cause,
            detected_after_us,
        };
        self.send(now, successor.seat, successor.epoch, body, effects);
    }

    /// R5: a successor that votes for a third node neither takes the role nor declines it. The vote that is renewed for it would never reach that active.
    pub(crate) fn end_overtaken_handover(&mut self, now: BootTime, beat_of_active: &Message) {
        let active = beat_of_active.from;
        let is_newest = beat_of_active.sent_at >= self.peer(active).last_sent_at;
        let overtaken = self.successor.filter(|it| it.seat != active && is_newest);
        if let Some(successor) = overtaken.filter(|_| !self.is_before_0_6) {
            self.forget_successor(now, successor);
        }
    }

    /// Stops tracking the handover without revoking the vote. If the successor falls silent later, that is an unplanned move.
    pub(crate) fn forget_successor(&mut self, now: BootTime, successor: Successor) {
        self.successor = None;
        if successor.cause.is_planned() {
            self.vacancy = Vacancy {
                cause: Cause::NodeSilent,
                from: Some(successor.seat),
                since: self.peer(successor.seat).last_seen_at.unwrap_or(now),
            };
        }
    }

    /// R5: receives the vote of a stopped active. The vote counts from this node's own echoed timestamp.
    pub(crate) fn on_handover(
        &mut self,
        now: BootTime,
        handover: &Message,
        (echo, lent): (BootTime, Duration),
        (cause, detection): (Cause, Duration),
        effects: &mut Vec<Effect>,
    ) {
        let epoch = handover.epoch;
        if self
            .grant
            .is_some_and(|grant| grant.matches_sender(handover) && grant.epoch < epoch)
        {
            self.grant = None;
            // The sender may have been this node's successor, whose beats were ignored because it was struck.
            if let Some(successor) = self.successor {
                self.forget_successor(now, successor);
            }
        }
        // With a bid this vote may be counted already: a release would free it under a running Asterisk (R4).
        if self.bid.is_none() && (!self.condition.is_ready || self.is_leaving()) {
            self.raise_highest_epoch(epoch, None);
            // Exceeds the handover's epoch if this node has already served under it, which marks the next promotion as a separate move.
            let epoch = self.highest_epoch;
            return self.send(now, handover.from, epoch, Body::Release, effects);
        }
        let counted_from = if holds(Rule::SendTime) { echo } else { now };
        let counts_until = counted_from.after(self.vote_time(lent));
        let is_valid = echo <= now && counts_until > now && !self.is_struck(handover.from);
        let is_free = self.grant.is_none() && self.bid.is_none() && self.asterisk.is_idle();
        if is_free && is_valid && epoch > self.highest_epoch {
            let from = Some(handover.from);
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
        }
        if is_valid && self.bid.is_some_and(|bid| bid.epoch == epoch) {
            self.count_vote(handover.from, counted_from, lent);
        }
    }

    /// The preferred node, once it has been ready for long enough and ranks no worse than this active. The shell then makes a planned move, which
    /// brings that node up to date first.
    pub(crate) fn failback_to(&self, now: BootTime) -> Option<Seat> {
        let preferred = self.settings.preferred_seat?;
        let promoted_at = self.bid?.promoted_at?;
        let failback_delay = self.settings.timing.deadtime * 10;
        let is_past_delay = |since: BootTime| now >= since.after(failback_delay);
        let peer = self.peer(preferred);
        let is_due = !self.condition.is_held_back
            && !self.asterisk.is_stopping()
            && is_past_delay(promoted_at)
            && peer.ready_since.is_some_and(is_past_delay)
            && peer.condition.rank <= self.condition.rank
            && self.choose_successor(now, Some(preferred)).is_ok();
        is_due.then_some(preferred)
    }

    /// Whether the peer acknowledged recently and is not leaving the cluster.
    fn is_reachable_successor(&self, now: BootTime, seat: Seat) -> bool {
        let silence = self.settings.timing.max_silence();
        let fresh = now.after(self.configured_grant()).before(silence);
        self.is_staying(now, seat) && self.configured_until(seat) > fresh
    }

    /// Whether the peer is heard, and is not leaving the cluster.
    fn is_staying(&self, now: BootTime, seat: Seat) -> bool {
        let peer = self.peer(seat);
        !peer.is_leaving
            && !self.is_struck(seat)
            && !self.is_requested(seat)
            && peer.is_seen_within(now, self.settings.timing.max_silence())
    }

    fn better_of(&self, best: Result<Seat, Suppression>, seat: Seat) -> Result<Seat, Suppression> {
        let condition = self.peer(seat).condition;
        let lacks_api = self.settings.traffic_needs_api && !condition.is_api_reachable;
        match best {
            _ if !condition.is_ready => {
                best.map_err(|reason| reason.max(Suppression::SuccessorNotReady))
            }
            _ if lacks_api => best.map_err(|reason| reason.max(Suppression::SuccessorWithoutApi)),
            Ok(other)
                if self.ranking_key(self.peer(other).condition, other)
                    < self.ranking_key(condition, seat) =>
            {
                Ok(other)
            }
            _ => Ok(seat),
        }
    }
}
