//! Leaving the cluster permanently: on command, or because the seat was requested or reassigned (R13 1, 2b).
//!
//! The leaver hands over if it is active, goes on voting as long as the active needs it (liveness only), and
//! then never votes again. Tq after its last grant it empties its own seat, so that a newcomer may fill it.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::asterisk::AfterStop;
use crate::node::Node;
use crate::{Body, BootTime, Cause, Effect, Message, Notice, Seats};

/// The progress of leaving the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct Leaving {
    since: BootTime,
    stage: Stage,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
enum Stage {
    /// Hands over and frees the witness, but still votes.
    #[serde(rename = "Told")]
    Announced {
        /// The active has said that it needs this vote no longer.
        is_dismissed: bool,
    },
    /// Never votes again.
    Departed {
        /// Tq after the last grant: the seat may be emptied.
        may_vacate_at: BootTime,
    },
    /// Has left: sends nothing.
    Gone,
}

#[cfg(feature = "model")]
impl Leaving {
    pub(crate) fn rebase(&mut self, rebase: &crate::Rebase<'_>, horizon: Duration) {
        self.since = rebase.shift_own(self.since, horizon);
        if let Stage::Departed { may_vacate_at } = &mut self.stage {
            *may_vacate_at = rebase.shift_own(*may_vacate_at, horizon);
        }
    }
}

/// How long a leaver tries to empty its seat before it leaves that to others.
const VACATE_TIMEOUT: Duration = Duration::from_secs(3);

impl Node {
    /// The pod ends.
    pub(crate) fn on_leave_command(&mut self, now: BootTime, effects: &mut Vec<Effect>) {
        if self.leaving.is_some() {
            return;
        }
        let stage = Stage::Announced {
            is_dismissed: false,
        };
        self.leaving = Some(Leaving { since: now, stage });
        self.next_beat_at = now;
        if self.bid.is_some() && !self.asterisk.is_idle() && !self.asterisk.is_stopping() {
            self.begin_stop(now, AfterStop::HandOver(None), Cause::PodDeleted, effects);
        }
    }

    /// Departs without waiting for a dismissal, or for the guard's word that Asterisk has stopped. So nothing is released (R4): the votes for this
    /// node expire, and Asterisk's deadline before them.
    pub(crate) fn on_depart_command(&mut self, now: BootTime, effects: &mut Vec<Effect>) {
        if self.has_departed() {
            return;
        }
        let cause = Cause::PodDeleted;
        if !self.asterisk.is_idle() {
            self.begin_stop(now, AfterStop::Nothing, cause, effects);
        }
        self.depart_at_once(now);
        self.end_force_with_bid(effects);
        if let Some(bid) = self.bid.take().filter(|bid| bid.promoted_at.is_some()) {
            let epoch = bid.epoch;
            effects.push(Effect::Notice(Notice::Demoted { epoch, cause }));
        }
        self.save_record(effects);
    }

    /// The Lease asks this node to go, or names another occupant in its seat.
    pub(crate) fn leave_seat(&mut self, now: BootTime, read: &Seats, effects: &mut Vec<Effect>) {
        self.on_leave_command(now, effects);
        if !self.is_seated_in(read) && self.bid.is_none() {
            self.depart(now);
        }
    }

    /// The node never votes again. One that resumes from a record with `has_left` assumes that its last grant was given just now.
    pub(crate) fn depart_at_once(&mut self, now: BootTime) {
        self.leaving = Some(Leaving {
            since: now,
            stage: Stage::Announced { is_dismissed: true },
        });
        self.depart(now);
    }

    /// Marks a peer as leaving. The active dismisses it once other votes cover the deadline; with two nodes, only once it has the long hold.
    pub(crate) fn on_leave(&mut self, now: BootTime, leave: &Message, effects: &mut Vec<Effect>) {
        self.peers[usize::from(leave.from.0)].is_leaving = true;
        let remaining_authority = self.authority_without_leavers(now);
        // Two servers have no other vote to wait for.
        let goes_on_alone =
            self.node_count() == 2 && !self.has_witness() && self.may_serve_without_quorum();
        let is_covered = self.covers_deadline(remaining_authority) && !self.awaits_long_hold(now);
        if !self.is_serving() || !(is_covered || goes_on_alone) {
            return;
        }
        let epoch = self.bid.expect("a serving node has a bid").epoch;
        self.send(now, leave.from, epoch, Body::Dismiss, effects);
    }

    /// The active no longer needs this node's vote.
    pub(crate) fn on_dismiss(&mut self, dismiss: &Message) {
        let is_of_grant = self
            .grant
            .is_some_and(|grant| grant.matches_sender(dismiss));
        if let Some(Leaving {
            stage: Stage::Announced { is_dismissed },
            ..
        }) = &mut self.leaving
        {
            *is_dismissed |= is_of_grant;
        }
    }

    /// Advances to the next stage when it is due.
    pub(crate) fn tick_leaving(&mut self, now: BootTime, effects: &mut Vec<Effect>) {
        let Some(leaving) = self.leaving else { return };
        match leaving.stage {
            Stage::Announced { is_dismissed } => {
                let is_overdue = now >= self.leave_deadline(&leaving);
                let is_needed = self.grant.is_some() && !is_dismissed;
                let is_busy =
                    self.bid.is_some() || !self.asterisk.is_idle() || self.successor.is_some();
                let is_holding = self.witness.may_own && self.has_witness();
                if is_needed
                    && self.node_count() == 2
                    && now >= leaving.since.after(self.configured().longest.deadtime)
                {
                    // This node's first read of a recreated Lease notes its boot there, which restarts the active's watch. That must not come late.
                    self.witness.request_seat_map_read(now);
                }
                if !is_busy && (is_overdue || !(is_needed || is_holding)) {
                    self.depart(now);
                    self.save_record(effects);
                }
            }
            Stage::Departed { may_vacate_at } => {
                let gives_up_at = may_vacate_at.after(VACATE_TIMEOUT);
                let is_watching = self
                    .witness
                    .content()
                    .is_some_and(|read| self.replaces_unwatched_witness(&read));
                let is_vacated = (self.membership.seats.is_none() && !is_watching)
                    || self.settings.fixed_seats.is_some()
                    || self
                        .witness
                        .content()
                        .is_some_and(|read| !self.is_seated_in(&read.seats));
                if self.asterisk.is_idle() && (is_vacated || now >= gives_up_at) {
                    self.set_stage(Stage::Gone);
                    effects.push(Effect::Notice(Notice::Left));
                }
            }
            Stage::Gone => {}
        }
    }

    /// R13 2b: a departed node may vacate its seat Tq after its last grant.
    pub(crate) fn may_vacate_own_seat(&self, now: BootTime) -> bool {
        matches!(
            self.leaving,
            Some(Leaving { stage: Stage::Departed { may_vacate_at }, .. }) if now >= may_vacate_at
        ) && self.asterisk.is_idle()
    }

    /// A leaving node neither bids nor accepts a handover.
    pub(crate) fn is_leaving(&self) -> bool {
        self.leaving.is_some()
    }

    /// Never votes again.
    pub(crate) fn has_departed(&self) -> bool {
        self.leaving
            .is_some_and(|leaving| !matches!(leaving.stage, Stage::Announced { .. }))
    }

    /// Whether the node has left: it sends and does nothing any more.
    pub(crate) fn has_left_cluster(&self) -> bool {
        self.leaving
            .is_some_and(|leaving| leaving.stage == Stage::Gone)
    }

    /// When a stage of the leaving is due.
    pub(crate) fn schedule_leaving_ticks(&self, schedule: &mut impl FnMut(BootTime)) {
        let Some(leaving) = self.leaving else { return };
        schedule(self.leave_deadline(&leaving));
        if let Stage::Departed { may_vacate_at } = leaving.stage {
            schedule(may_vacate_at);
            schedule(may_vacate_at.after(VACATE_TIMEOUT));
        }
    }

    fn leave_deadline(&self, leaving: &Leaving) -> BootTime {
        leaving.since.after(self.leave_limit())
    }

    /// How long a leaver waits for its dismissal. The other node of two stops without this vote, and may first have to watch the Lease (R9).
    /// A lengthened deadtime would not fit a pod's grace period.
    pub(crate) fn leave_limit(&self) -> Duration {
        let timing = self.configured().longest;
        let watch = if self.node_count() == 2 && self.has_witness() && self.grant.is_some() {
            timing.observed_hold(timing.witness_hold_alone)
        } else {
            Duration::ZERO
        };
        timing.deadtime * 5 + watch
    }

    fn depart(&mut self, now: BootTime) {
        self.grant = None;
        self.successor = None;
        let last = self.last_granted_at.max(self.booted_at);
        let may_vacate_at = last.after(self.longest().quarantine()).max(now);
        self.set_stage(Stage::Departed { may_vacate_at });
        self.witness.poll_soon(now);
    }

    fn set_stage(&mut self, stage: Stage) {
        if let Some(leaving) = &mut self.leaving {
            leaving.stage = stage;
        }
    }
}
