//! R17: an active without a quorum has its Asterisk suspended instead of killed, and resumes it if no other node has served meanwhile.
//!
//! A suspended Asterisk executes nothing, and only [`Effect::Resume`] ends that. So it counts as idle for every other rule, and the node bids like
//! any candidate. The proof that nobody has served is in `attestation`.
//!
//! ```text
//!  Active ── the votes end ──► Stopping ── all threads stand ──► Waiting ── attested quorum ──► Resuming ── confirmed ──► Active
//!                                 │                                 └─ limit, doubt, another active ──► Killing ──► demoted
//!                                 └─ the kernel kills at the deadline ──► demoted
//! ```

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::asterisk::{AfterStop, Asterisk, Stopping};
use crate::attestation::{Evidence, LastVote};
use crate::bid::Vacancy;
use crate::former_active::NEIGHBOUR_RETRY;
use crate::node::Node;
use crate::rivals::Claim;
use crate::rule::{Rule, holds};
use crate::{Body, BootTime, Cause, Effect, Epoch, Message, Notice, Refusal, Resumable};

/// All that a node keeps for R17 to R19. It is no part of the serialised node, whose format is fixed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct SuspensionState {
    /// How long an Asterisk may stay suspended; zero: it is killed at once, and this node waits for no other.
    pub(crate) limit: Duration,
    pub(crate) suspended: Option<Suspended>,
    pub(crate) evidence: Evidence,
    pub(crate) last_vote: Option<LastVote>,
}

/// This node's suspended Asterisk.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct Suspended {
    /// The epoch under which it has served.
    pub(crate) epoch: Epoch,
    pub(crate) since: BootTime,
    /// The leash's last deadline, which it never moves back. One from before a restart of the sidecar may rest on votes that this node does not know.
    pub(crate) deadline: BootTime,
    pub(crate) cause: Cause,
    pub(crate) stage: Stage,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) enum Stage {
    Waiting {
        /// Since when this node has a quorum that is not attested.
        doubted_since: Option<BootTime>,
    },
    /// [`Effect::Resume`] is ordered with this deadline, and not confirmed.
    Resuming {
        deadline: BootTime,
    },
    Killing(SuspensionEnd),
}

/// How a suspension has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum SuspensionEnd {
    /// Asterisk serves again, with its calls.
    Resumed,
    /// Killed: the limit has passed.
    Limit,
    /// Killed: the voters cannot attest that no other node has served, or the guard does not answer.
    Doubt,
    /// Killed: another node serves, or has served.
    OtherActive,
    /// Killed: this node leaves the cluster.
    Leaving,
    /// Something else has ended it, or has woken it.
    Exited,
}

const WAITING: Stage = Stage::Waiting {
    doubted_since: None,
};

impl Node {
    /// The state that a serialised node lacks.
    pub fn suspension_state(&self) -> SuspensionState {
        self.suspension
    }

    /// Completes a deserialised node with its [`Node::suspension_state`].
    pub fn restore_suspension_state(&mut self, state: SuspensionState) {
        self.suspension = state;
    }

    pub(crate) fn is_suspension_enabled(&self) -> bool {
        !self.suspension.limit.is_zero()
    }

    /// Whether Asterisk is suspended and may yet be resumed.
    pub(crate) fn awaits_resumption(&self) -> bool {
        self.suspension.suspended.is_some() && self.asterisk.is_idle()
    }

    /// Whether peers are told that Asterisk is suspended: also while the leash is still stopping it.
    pub(crate) fn claims_suspension(&self) -> bool {
        self.awaits_resumption() || self.asterisk.is_suspending()
    }

    /// Whether the end of the votes is left to the leash. Only an Asterisk that has served has anything to keep.
    pub(crate) fn may_suspend(&self) -> bool {
        let has_served = self.bid.is_some_and(|bid| bid.promoted_at.is_some())
            && self.asterisk.confirmed_deadline().is_some()
            && !self.asterisk.is_restarting();
        self.is_suspension_enabled() && (has_served || self.suspension.suspended.is_some())
    }

    /// The guard confirms that all threads stand. `deadline` is the last one that the leash has taken, or was asked to resume under.
    pub(crate) fn on_suspended(
        &mut self,
        now: BootTime,
        deadline: BootTime,
        effects: &mut Vec<Effect>,
    ) {
        if self.asterisk.is_idle()
            || self.asterisk.is_being_killed()
            || self.precedes_resumption(deadline)
        {
            return;
        }
        // A sidecar that runs has seen its votes end before the leash reports.
        let cause = self
            .asterisk
            .suspending_for()
            .unwrap_or(Cause::GuardExpired);
        if !self.may_suspend() {
            return self.begin_stop(now, AfterStop::KeepBid, cause, effects);
        }
        self.asterisk = Asterisk::default();
        self.next_beat_at = now;
        if let Some(suspended) = &mut self.suspension.suspended {
            (suspended.stage, suspended.deadline) = (WAITING, deadline);
            return;
        }
        let bid = self
            .bid
            .as_mut()
            .expect("an Asterisk that served has a bid");
        bid.promoted_at = None;
        (bid.origin.decided_at, bid.last_quorum_at) = (now, now);
        let epoch = bid.epoch;
        self.begin_suspension(now, (epoch, cause), deadline, effects);
    }

    /// What the record keeps for the next sidecar. This node votes for no other while that is set (R17), so it stays a member of its own majority.
    pub(crate) fn resumable(&self) -> Option<Resumable> {
        if !self.may_suspend() || self.asterisk.is_being_killed() || self.is_before_0_7 {
            return None;
        }
        let (epoch, cause) = if let Some(suspended) = self.suspension.suspended {
            (suspended.epoch, suspended.cause)
        } else {
            let cause = self.asterisk.suspending_for();
            (self.bid?.epoch, cause.unwrap_or(Cause::GuardExpired))
        };
        let votes = self.suspension.evidence.votes;
        Some(Resumable {
            epoch,
            cause,
            votes,
        })
    }

    /// A new sidecar has found Asterisk beyond its deadline. It counts as suspended for the other rules once the guard confirms that.
    pub(crate) fn adopt_suspended(
        &mut self,
        now: BootTime,
        &Resumable { epoch, cause, .. }: &Resumable,
        deadline: BootTime,
        effects: &mut Vec<Effect>,
    ) {
        self.asterisk.resume(deadline);
        self.asterisk.await_suspension(cause, now);
        self.begin_suspension(now, (epoch, cause), deadline, effects);
    }

    fn begin_suspension(
        &mut self,
        now: BootTime,
        (epoch, cause): (Epoch, Cause),
        deadline: BootTime,
        effects: &mut Vec<Effect>,
    ) {
        self.suspension.suspended = Some(Suspended {
            epoch,
            // A sidecar that did not run learns of it late.
            since: now.min(deadline),
            deadline,
            cause,
            stage: WAITING,
        });
        self.vacancy = Vacancy {
            cause,
            from: Some(self.settings.seat),
            since: now,
        };
        effects.push(Effect::Notice(Notice::Suspended { epoch, cause }));
    }

    /// Whether the guard made a report with this deadline before it got the order to resume.
    pub(crate) fn precedes_resumption(&self, reported: BootTime) -> bool {
        let stage = self.suspension.suspended.map(|suspended| suspended.stage);
        matches!(stage, Some(Stage::Resuming { deadline }) if reported < deadline)
    }

    /// Resumes Asterisk once that is safe, and kills it once it cannot become so.
    pub(crate) fn tick_suspension(&mut self, now: BootTime, effects: &mut Vec<Effect>) {
        let Some(suspended) = self.suspension.suspended else {
            return;
        };
        let (Stage::Waiting { doubted_since }, true) = (suspended.stage, self.asterisk.is_idle())
        else {
            return;
        };
        let doubted_since = self
            .has_time_to_serve(now)
            .then(|| doubted_since.unwrap_or(now));
        self.set_suspension_stage(Stage::Waiting { doubted_since });
        let is_doubt_over = |since: BootTime| now >= self.doubt_ends_at(&suspended, since);
        let end = if self.is_leaving() {
            SuspensionEnd::Leaving
        } else if now >= suspended.since.after(self.suspension.limit) {
            SuspensionEnd::Limit
        } else if (self.has_attested_quorum(now) || self.is_forced())
            && self.deadline_to_arm(now) >= suspended.deadline
        {
            return self.resume_asterisk(now, effects);
        } else if self.has_other_taken_lease() {
            SuspensionEnd::OtherActive
        } else if !self.may_be_attested() || doubted_since.is_some_and(is_doubt_over) {
            SuspensionEnd::Doubt
        } else {
            return;
        };
        self.kill_suspended(now, end, effects);
    }

    /// Until when a quorum that is not attested waits for the answers of further voters: for two more beats, and after the reboot of a switch for
    /// a voter's late port (R19).
    fn doubt_ends_at(&self, suspended: &Suspended, doubted_since: BootTime) -> BootTime {
        let spread = self.port_spread(doubted_since.since(suspended.since));
        let is_port_late = suspended.cause == Cause::QuorumLost
            && !spread.is_zero()
            && self.awaits_attestation(suspended.since);
        let two_beats = doubted_since.after(self.settings.timing.keepalive * 2);
        if is_port_late {
            two_beats.after(spread + NEIGHBOUR_RETRY)
        } else {
            two_beats
        }
    }

    fn resume_asterisk(&mut self, now: BootTime, effects: &mut Vec<Effect>) {
        let deadline = self.deadline_to_arm(now);
        self.save_record(effects);
        self.order_deadline(deadline);
        self.suspension.evidence.forget_lapse();
        self.set_suspension_stage(Stage::Resuming { deadline });
        effects.push(Effect::Resume { deadline });
    }

    /// R3: the resumed Asterisk's deadline is confirmed. That is no promotion.
    pub(crate) fn on_resumed(&mut self, now: BootTime, effects: &mut Vec<Effect>) {
        let (Some(suspended), Some(bid)) = (self.suspension.suspended.take(), &mut self.bid) else {
            return;
        };
        bid.promoted_at = Some(now);
        bid.has_served = true;
        let epoch = bid.epoch;
        if epoch != suspended.epoch {
            effects.push(Effect::Notice(Notice::EpochRaised { epoch }));
        }
        effects.push(suspended.ended(now, epoch, SuspensionEnd::Resumed));
        self.next_beat_at = now;
    }

    /// R17: a node with a suspended Asterisk votes for nobody. Returns whether the message needs no other rule.
    pub(crate) fn on_message_while_suspended(
        &mut self,
        now: BootTime,
        message: &Message,
        claim: Claim,
        effects: &mut Vec<Effect>,
    ) -> bool {
        if !holds(Rule::KillBeforeVoting) {
            return false;
        }
        let because = Refusal::Serving;
        // Of two suspended nodes one has served after the other, and neither would vote.
        let is_rival = matches!(message.body, Body::SuspendedBeat)
            || message.body == Body::Beat { is_active: true }
            || message.body == Body::Nack { because };
        if is_rival && claim.is_newest && !claim.may_be_stale {
            self.kill_suspended(now, SuspensionEnd::OtherActive, effects);
            return true;
        }
        match message.body {
            Body::Beat { .. } | Body::SuspendedBeat => {
                let (epoch, because) = (self.highest_epoch, Refusal::Committed);
                self.send(now, message.from, epoch, Body::Nack { because }, effects);
                true
            }
            Body::Handover { .. } => true,
            _ => false,
        }
    }

    fn kill_suspended(&mut self, now: BootTime, end: SuspensionEnd, effects: &mut Vec<Effect>) {
        let Some(Suspended { cause, .. }) = self.suspension.suspended else {
            return;
        };
        let then = match end {
            SuspensionEnd::OtherActive => AfterStop::GiveWay,
            _ => AfterStop::KeepBid,
        };
        self.set_suspension_stage(Stage::Killing(end));
        self.begin_stop(now, then, cause, effects);
    }

    /// The suspended Asterisk is gone: only now is this node demoted.
    pub(crate) fn after_suspended_stop(
        &mut self,
        now: BootTime,
        suspended: Suspended,
        stopping: Option<Stopping>,
        effects: &mut Vec<Effect>,
    ) {
        // The leash counts the limit from a moment before the deadline.
        let limit_at = suspended.since.after(self.suspension.limit);
        let end = match suspended.stage {
            Stage::Killing(end) => end,
            _ if stopping.is_some() => SuspensionEnd::Doubt,
            _ if now.after(self.longest().deadtime) >= limit_at => SuspensionEnd::Limit,
            _ => SuspensionEnd::Exited,
        };
        // A restart in place may follow in this very step.
        self.suspension.evidence.forget_lapse();
        let Suspended { epoch, cause, .. } = suspended;
        effects.push(suspended.ended(now, epoch, end));
        effects.push(Effect::Notice(Notice::Demoted { epoch, cause }));
        if stopping.is_some_and(|stopping| stopping.then == AfterStop::GiveWay) {
            self.give_up_bid(now, cause, effects);
        } else if self.bid.is_some() {
            self.demote_and_keep_bid(now, cause, effects);
        }
        // The next promotion's pause counts from when the service ended.
        self.vacancy.since = suspended.since;
        if let Some(bid) = &mut self.bid {
            bid.origin.detection = now.since(suspended.since);
        }
    }

    pub(crate) fn schedule_suspension_ticks(&self, schedule: &mut impl FnMut(BootTime)) {
        if let Some(suspended) = self.suspension.suspended {
            schedule(suspended.since.after(self.suspension.limit));
            if let Stage::Waiting {
                doubted_since: Some(since),
            } = suspended.stage
            {
                schedule(self.doubt_ends_at(&suspended, since));
            }
        }
        if let Some(until) = self.waits_for_former_active_until() {
            schedule(until);
        }
    }

    fn set_suspension_stage(&mut self, stage: Stage) {
        if let Some(suspended) = &mut self.suspension.suspended {
            suspended.stage = stage;
        }
    }

    #[cfg(feature = "model")]
    pub(crate) fn rebase_suspension(&mut self, rebase: &crate::Rebase<'_>) {
        let limit = self.suspension.limit;
        // The wait for a late port is reached only by a limit that outlasts a switch's reboot.
        let doubt_timeout = if limit > crate::former_active::SHORTEST_REBOOT {
            limit
        } else {
            self.settings.timing.keepalive * 2
        };
        let deadtime = self.longest().deadtime;
        if let Some(suspended) = &mut self.suspension.suspended {
            suspended.since = rebase.shift_own(suspended.since, limit);
            suspended.deadline = rebase.shift_own(suspended.deadline, Duration::ZERO);
            suspended.cause = Cause::QuorumLost;
            suspended.stage = match suspended.stage {
                Stage::Waiting { doubted_since } => Stage::Waiting {
                    doubted_since: doubted_since.map(|at| rebase.shift_own(at, doubt_timeout)),
                },
                Stage::Resuming { deadline } => Stage::Resuming {
                    deadline: rebase.shift_own(deadline, deadtime * 4),
                },
                Stage::Killing(_) => Stage::Killing(SuspensionEnd::Doubt),
            };
        }
        if let Some(last_vote) = &mut self.suspension.last_vote {
            last_vote.wait.rebase(rebase);
        }
    }
}

impl Suspended {
    fn ended(self, now: BootTime, epoch: Epoch, end: SuspensionEnd) -> Effect {
        Effect::Notice(Notice::SuspensionEnded {
            epoch,
            end,
            suspended_us: now.since(self.since).as_micros() as u64,
        })
    }
}
