//! The local Asterisk as the guard confirms it: armed, stopping, or out of service (R3, R4).
//!
//! A standby's Asterisk runs without a deadline and takes no traffic, so it counts as idle here. Once a deadline has been ordered, Asterisk
//! may be serving until the guard reports its exit.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::node::Node;
use crate::rule::{Rule, holds};
use crate::{BootTime, Cause, Effect, GuardEvent, Notice, Seat, Suppression};

/// For so long a standby must have been ready before an Asterisk that is still starting is killed for it.
const STEADY_READINESS: Duration = Duration::from_secs(1);

/// Tracks whether the local Asterisk may be serving.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct Asterisk {
    /// The latest deadline ordered: an upper bound of the kernel's timer.
    ordered: Option<BootTime>,
    /// The latest deadline confirmed: a lower bound of the kernel's timer.
    confirmed: Option<BootTime>,
    /// A stop is ordered and not confirmed.
    stopping: Option<Stopping>,
    /// When the current restart in place began.
    restarting: Option<BootTime>,
    /// The deadline was found at the start of the sidecar, or set under other timings; the present votes need not cover it.
    is_inherited: bool,
}

/// The steps that follow the confirmation of a stop.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct Stopping {
    pub(crate) then: AfterStop,
    pub(crate) cause: Cause,
    pub(crate) since: BootTime,
}

/// The action that follows a confirmed stop.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) enum AfterStop {
    /// Hand over to this seat, or to the best standby.
    HandOver(Option<Seat>),
    /// The authority ends; the bid goes on without serving.
    KeepBid,
    /// Another node serves: drop the bid (R15).
    GiveWay,
    /// No action: Asterisk was armed by an unknown earlier incarnation.
    Nothing,
    /// The leash is suspending Asterisk by itself, and no stop is ordered (R17).
    Suspend,
}

impl Asterisk {
    /// Whether the local Asterisk is certainly not serving.
    pub(crate) fn is_idle(&self) -> bool {
        self.ordered.is_none() && self.stopping.is_none()
    }

    pub(crate) fn is_stopping(&self) -> bool {
        self.stopping.is_some()
    }

    /// Whether this node is stopping because a rival serves. It then no longer raises its epoch.
    pub(crate) fn is_giving_way(&self) -> bool {
        self.stopping
            .is_some_and(|stopping| stopping.then == AfterStop::GiveWay)
    }

    /// Whether this node waits for the leash to suspend Asterisk.
    pub(crate) fn is_suspending(&self) -> bool {
        self.suspending_for().is_some()
    }

    /// No stop is ordered: the leash's report is awaited.
    pub(crate) fn await_suspension(&mut self, cause: Cause, since: BootTime) {
        let then = AfterStop::Suspend;
        self.stopping = Some(Stopping { then, cause, since });
    }

    /// Whether a stop is ordered and not confirmed.
    pub(crate) fn is_being_killed(&self) -> bool {
        self.is_stopping() && !self.is_suspending()
    }

    pub(crate) fn suspending_for(&self) -> Option<Cause> {
        let stopping = self.stopping?;
        (stopping.then == AfterStop::Suspend).then_some(stopping.cause)
    }

    pub(crate) fn is_restarting(&self) -> bool {
        self.restarting.is_some()
    }

    pub(crate) fn is_inherited(&self) -> bool {
        self.is_inherited
    }

    /// The latest time at which the kernel's timer can fire.
    pub(crate) fn latest_deadline(&self) -> Option<BootTime> {
        self.ordered
    }

    /// The earliest time at which the kernel's timer can fire.
    pub(crate) fn confirmed_deadline(&self) -> Option<BootTime> {
        self.confirmed
    }

    /// Adopts a deadline that is already set in the kernel.
    pub(crate) fn resume(&mut self, deadline: BootTime) {
        self.ordered = Some(deadline);
        self.confirmed = Some(deadline);
        self.is_inherited = true;
    }

    /// The timings have changed under the present deadline, if there is one.
    pub(crate) fn inherit_deadline(&mut self) {
        self.is_inherited = self.ordered.is_some();
    }

    #[cfg(feature = "model")]
    pub(crate) fn rebase(
        &mut self,
        rebase: &crate::Rebase<'_>,
        deadline_horizon: Duration,
        restart_horizon: Duration,
        stop_horizon: Duration,
    ) {
        self.ordered = self
            .ordered
            .map(|at| rebase.shift_own(at, deadline_horizon));
        self.confirmed = self
            .confirmed
            .map(|at| rebase.shift_own(at, deadline_horizon));
        self.restarting = self
            .restarting
            .map(|at| rebase.shift_own(at, restart_horizon));
        if let Some(stopping) = &mut self.stopping {
            stopping.cause = Cause::Startup;
            stopping.since = rebase.shift_own(stopping.since, stop_horizon);
        }
    }

    /// A deadline is on its way to the guard.
    pub(crate) fn order(&mut self, deadline: BootTime) {
        debug_assert!(self.ordered < Some(deadline), "deadlines only grow");
        self.ordered = Some(deadline);
        self.is_inherited = false;
    }
}

impl Node {
    /// Handles an event from the guard.
    pub(crate) fn on_guard(&mut self, now: BootTime, event: GuardEvent, effects: &mut Vec<Effect>) {
        match event {
            GuardEvent::Armed { deadline } => self.on_armed(now, deadline, effects),
            GuardEvent::Exited { at } => self.on_asterisk_gone(now, at, effects),
            GuardEvent::Stopped => self.on_asterisk_gone(now, now, effects),
            GuardEvent::Adopted { deadline } => self.on_adopted(now, deadline, effects),
            GuardEvent::Silent => self.on_guard_silent(now, effects),
            GuardEvent::Suspended { deadline } => self.on_suspended(now, deadline, effects),
        }
    }

    /// Orders the stop that has to come before anything is given up (R4).
    pub(crate) fn begin_stop(
        &mut self,
        now: BootTime,
        then: AfterStop,
        cause: Cause,
        effects: &mut Vec<Effect>,
    ) {
        effects.push(Effect::Stop);
        let stopping = Stopping {
            then,
            cause,
            since: now,
        };
        if holds(Rule::StopFirst) {
            self.asterisk.stopping = Some(stopping);
        } else {
            self.after_stop(now, stopping, effects);
        }
    }

    /// Stops an armed Asterisk for which this incarnation has no bid.
    pub(crate) fn stop_orphaned_asterisk(&mut self, now: BootTime, effects: &mut Vec<Effect>) {
        self.begin_stop(now, AfterStop::Nothing, Cause::SidecarRestarted, effects);
    }

    /// Restarts Asterisk under the remaining authority, because there is no suitable successor.
    pub(crate) fn restart_in_place(
        &mut self,
        now: BootTime,
        reason: Suppression,
        effects: &mut Vec<Effect>,
    ) {
        let deadline = self.deadline_to_arm(now);
        self.save_record(effects);
        self.order_deadline(deadline);
        self.asterisk.restarting = Some(now);
        effects.push(Effect::RestartInPlace { deadline });
        let bid = self.bid.as_ref().expect("authority needs a bid");
        if bid.promoted_at.is_some() {
            let epoch = bid.epoch;
            effects.push(Effect::Notice(Notice::RestartedInPlace { epoch, reason }));
        }
    }

    /// A deadline is on its way to the guard. From here on this node may serve, so it attests nothing for another (R18).
    pub(crate) fn order_deadline(&mut self, deadline: BootTime) {
        self.asterisk.order(deadline);
        self.choose_stop_lead(deadline);
        self.suspension.last_vote = None;
    }

    /// When this node stops waiting for the guard's word on a stop or a suspension.
    ///
    /// A confirmed timer fires at the deadline at the latest, and the guard refuses an order once its deadline has passed (R3). So after the kill
    /// margin Asterisk is dead or suspended. A suspended one is to be dead before this node votes (R17), which only the guard can confirm. If
    /// that stays silent, the order to kill precedes any later order, and so this Asterisk never runs again.
    fn stop_times_out_at(&self) -> Option<BootTime> {
        let (stopping, timing) = (self.asterisk.stopping?, &self.settings.timing);
        let deadline = self.asterisk.ordered.unwrap_or_default();
        let may_be_suspended = self.suspension.suspended.is_some()
            || (self.is_suspension_enabled() && self.is_stop_due(stopping.since, deadline));
        let answered_by = if may_be_suspended {
            stopping.since.after(timing.warntime)
        } else {
            BootTime::default()
        };
        Some(deadline.after(timing.kill_margin).max(answered_by))
    }

    /// Stops Asterisk before the authority expires, or leaves it to the leash. If the guard confirms neither, relies on the kernel's timer.
    pub(crate) fn tick_asterisk(&mut self, now: BootTime, effects: &mut Vec<Effect>) {
        if let Some(times_out_at) = self.stop_times_out_at() {
            if now >= times_out_at && self.asterisk.is_suspending() {
                self.begin_stop(now, AfterStop::KeepBid, Cause::QuorumLost, effects);
            } else if now >= times_out_at {
                self.on_asterisk_gone(now, now, effects);
            }
            return;
        }
        let Some(deadline) = self.asterisk.ordered else {
            return;
        };
        if self.asterisk.restarting.is_some() && self.asterisk.confirmed.is_some() {
            self.tick_restart(now, effects);
        }
        let is_expiring = self.is_stop_due(now, deadline);
        let can_extend = self.has_time_to_serve(now) && self.deadline_to_arm(now) > deadline;
        if !is_expiring || can_extend || self.asterisk.is_stopping() {
            return;
        }
        if self.may_suspend() {
            // A sidecar that runs sees its votes end before the deadline.
            let cause = if now < deadline {
                Cause::QuorumLost
            } else {
                Cause::GuardExpired
            };
            self.asterisk.await_suspension(cause, now);
        } else {
            self.begin_stop(now, AfterStop::KeepBid, Cause::QuorumLost, effects);
        }
    }

    /// Schedules ticks for the orderly stop, the kernel's kill and the restart timeout.
    pub(crate) fn schedule_asterisk_ticks(&self, schedule: &mut impl FnMut(BootTime)) {
        let timing = &self.settings.timing;
        if let Some(deadline) = self.asterisk.ordered {
            schedule(deadline.before(self.stop_lead()));
            schedule(deadline.after(timing.kill_margin));
        }
        if let Some(times_out_at) = self.stop_times_out_at() {
            schedule(times_out_at);
        }
        if let Some(since) = self.asterisk.restarting {
            schedule(since.after(self.restart_timeout()));
        }
    }

    fn on_armed(&mut self, now: BootTime, deadline: BootTime, effects: &mut Vec<Effect>) {
        let Some(ordered) = self.asterisk.ordered else {
            return;
        };
        if self.precedes_resumption(deadline) {
            return;
        }
        self.asterisk.ordered = Some(ordered.max(deadline));
        self.asterisk.confirmed = self.asterisk.confirmed.max(Some(deadline));
        if !self.asterisk.is_stopping() && self.leaves_time_to_serve(now, deadline) {
            self.promote(now, effects);
        }
    }

    /// Serving begins with the confirmed deadline, not before (R3).
    fn promote(&mut self, now: BootTime, effects: &mut Vec<Effect>) {
        if self.suspension.suspended.is_some() {
            return self.on_resumed(now, effects);
        }
        let Some(bid) = &mut self.bid else { return };
        if bid.promoted_at.is_some() {
            return;
        }
        bid.promoted_at = Some(now);
        bid.has_served = true;
        let origin = bid.origin;
        effects.push(Effect::Notice(Notice::Promoted {
            epoch: bid.epoch,
            from: origin.from,
            cause: origin.cause,
            detection_us: origin.detection.as_micros() as u64,
            promotion_us: now.since(origin.decided_at).as_micros() as u64,
        }));
        self.next_beat_at = now;
    }

    /// Handles the state that the guard reports after a reconnect.
    fn on_adopted(&mut self, now: BootTime, deadline: Option<BootTime>, effects: &mut Vec<Effect>) {
        match deadline {
            Some(deadline) if self.asterisk.ordered.is_some() => {
                self.on_armed(now, deadline, effects);
            }
            Some(_) if self.suspension.suspended.is_some() => {}
            Some(deadline) => {
                self.asterisk.resume(deadline);
                let then = if self.bid.is_some() {
                    AfterStop::KeepBid
                } else {
                    AfterStop::Nothing
                };
                self.begin_stop(now, then, Cause::SidecarRestarted, effects);
            }
            // A timer is never disarmed, so the armed Asterisk must have exited.
            None if self.asterisk.confirmed.is_some() || self.suspension.suspended.is_some() => {
                self.on_asterisk_gone(now, now, effects);
            }
            None => {}
        }
    }

    /// A node whose deadline is never confirmed would keep the votes without serving. The guard may still carry out the orders that it has, so the
    /// votes are passed on only once the last of them has expired (R4). A confirmed deadline ends by itself.
    fn on_guard_silent(&mut self, now: BootTime, effects: &mut Vec<Effect>) {
        let is_unconfirmed = self.asterisk.ordered.is_some() && self.asterisk.confirmed.is_none();
        if is_unconfirmed && !self.asterisk.is_stopping() {
            self.begin_stop(now, AfterStop::HandOver(None), Cause::GuardExpired, effects);
        }
    }

    /// Asterisk has certainly exited: runs the pending action in the same step.
    fn on_asterisk_gone(&mut self, now: BootTime, at: BootTime, effects: &mut Vec<Effect>) {
        self.condition.is_ready = false;
        if let Some(suspended) = self.suspension.suspended.take() {
            let stopping = std::mem::take(&mut self.asterisk).stopping;
            return self.after_suspended_stop(now, suspended, stopping, effects);
        }
        if self.asterisk.is_idle() {
            return;
        }
        let is_expired = self
            .asterisk
            .confirmed
            .is_some_and(|deadline| at >= deadline);
        let stopping = self.asterisk.stopping.unwrap_or(Stopping {
            then: AfterStop::HandOver(None),
            cause: if is_expired {
                Cause::GuardExpired
            } else {
                Cause::AsteriskExited
            },
            since: at.min(now),
        });
        self.after_stop(now, stopping, effects);
    }

    fn after_stop(&mut self, now: BootTime, stopped: Stopping, effects: &mut Vec<Effect>) {
        self.asterisk = Asterisk::default();
        if let Some(suspended) = self.suspension.suspended.take() {
            return self.after_suspended_stop(now, suspended, Some(stopped), effects);
        }
        self.suspension.evidence.forget_lapse();
        let Stopping { then, cause, since } = stopped;
        match then {
            AfterStop::HandOver(to) => {
                self.hand_over_or_restart(now, to, (cause, since), effects);
            }
            AfterStop::KeepBid | AfterStop::Suspend => {
                self.demote_and_keep_bid(now, cause, effects);
            }
            AfterStop::GiveWay => self.give_up_bid(now, cause, effects),
            AfterStop::Nothing => {}
        }
    }

    /// Completes a restart once Asterisk is ready. If that takes too long and there is a successor, hands over.
    fn tick_restart(&mut self, now: BootTime, effects: &mut Vec<Effect>) {
        if self.condition.is_ready {
            self.asterisk.restarting = None;
            return;
        }
        let is_late = self
            .asterisk
            .restarting
            .is_some_and(|since| now >= since.after(self.restart_timeout()));
        // A standby is ready for a moment between two trials of a configuration, and would decline once this Asterisk is dead.
        let is_steady = |seat: Seat| {
            let ready_since = self.peer(seat).ready_since;
            ready_since.is_some_and(|since| now >= since.after(STEADY_READINESS))
                || self.is_before_0_7
        };
        if is_late
            && self
                .choose_successor_for(Cause::AsteriskExited, now, None)
                .is_ok_and(is_steady)
        {
            self.begin_stop(
                now,
                AfterStop::HandOver(None),
                Cause::AsteriskExited,
                effects,
            );
        }
    }

    /// Asterisk boots in 0.25 to 0.45 s (measured); a busy machine gets some more.
    fn restart_timeout(&self) -> Duration {
        let configured = self.configured().shortest;
        configured.deadtime.max(Duration::from_secs(1))
    }
}
