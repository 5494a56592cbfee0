//! A planned move of the role, from request to completion: a pure state machine that runs one move at a time.
//!
//! ```text
//!            WhenIdle             cancel
//!   begin ──────────► Waiting ───────────► Cancelled
//!     │                │   ▲
//!     │       no calls │   │ to count the calls again
//!     │ all others     ▼   │                                  the core demotes      closed, calls left
//!     └─────────────► Syncing ──► Unregistering ─────► Moving ──────────► Draining ─────► Done
//!                                    │              ▲    │ the core refuses
//!                               Move └► Replicating ┘    ▼
//!                                                     Refused
//! ```
//!
//! A move that nobody has asked for begins by Waiting too, and there counts only the calls that the best strategy would cut.
//!
//! Before the core is asked, the successor gets the newest data, which the phones do not notice. Then the trunks are unregistered and AstDB is committed. A move that
//! has waited counts the calls once more, and waits again for one that has begun. With Move the calls are then replicated to the other nodes. Only a move that waits for calls can be cancelled. Not here: whether it begins (`pbx-planner`) and is safe (the core),
//! what closes Asterisk (`drain.rs` in `pbx-asterisk`), how calls are taken over (`pbx-calls`).

use std::time::Duration;

use pbx_call_state::tracker::HandoverForecast;
use pbx_core::{BootTime, Cause, Seat};
use pbx_crds::switchover::{SwitchoverState, SwitchoverStrategy};
use pbx_planner::Wish;
use pbx_planner::objection::Objection;
use pbx_planner::rule::OnCalls;
use thiserror::Error;

/// Calls are counted this often while a move waits for them to end.
pub const COUNT_INTERVAL: Duration = Duration::from_millis(500);
/// The core answers at once; this is for an answer that was lost in a full queue.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(3);

/// The last count of calls is awaited for so long, since the trunks are unregistered meanwhile.
const LAST_COUNT_TIMEOUT: Duration = Duration::from_secs(1);

/// The guard ends a drain by its own timer, which may come a little before the timeout.
const DRAIN_END_MARGIN: Duration = Duration::from_secs(1);

const WAITING_MESSAGE: &str = "waits for the end of calls";
const SYNCING_MESSAGE: &str = "brings the successor up to date";

/// Added to the messages of a move whose sync ran out of time, or could not ask Asterisk.
const UNSYNCED_REMARK: &str = "; the successor was not confirmed to be up to date, and gets the remaining keys and files afterwards";

/// Added when Asterisk was killed without a last commit.
const UNFLUSHED_REMARK: &str =
    "; the old Asterisk could not commit AstDB, so keys of its last second may be lost";

/// A requested move.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SwitchoverRequest {
    /// What the planner was asked, and is asked again once the successor is up to date.
    pub wish: Wish,
    /// The successor; `None` picks the best standby.
    pub to: Option<Seat>,
    /// Switchover, Drill, or another planned cause.
    pub cause: Cause,
    /// How calls are handled.
    pub strategy: SwitchoverStrategy,
    /// Whether that strategy is chosen anew while the move waits.
    pub on_calls: OnCalls,
    /// The strategy with which the move goes on at its timeout.
    pub at_timeout: SwitchoverStrategy,
    /// How long to wait for calls to end.
    pub timeout: Duration,
    /// The requester; for the annotation, its value.
    pub requested_by: String,
}

/// Why a move is not begun. Nothing has changed.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum SwitchoverError {
    /// The planner's.
    #[error(transparent)]
    Objection(#[from] Objection),
    /// The named successor does not exist.
    #[error("there is no node {0}: see the list of nodes")]
    NoSuchNode(String),
    /// The request is malformed.
    #[error("{0}")]
    Malformed(String),
    /// There is nothing to cancel, or it is too late.
    #[error("no switchover is waiting for the end of calls: there is nothing to cancel")]
    NothingToCancel,
}

impl SwitchoverError {
    /// Stable, for metrics and the status.
    pub fn reason(&self) -> &'static str {
        match self {
            Self::Objection(objection) => objection.reason(),
            Self::NoSuchNode(_) => "NoSuchNode",
            Self::Malformed(_) => "NotUnderstood",
            Self::NothingToCancel => "NothingToCancel",
        }
    }
}

/// The next action.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SwitchoverStep {
    /// Count the calls, then call [`Switchover::on_call_count`].
    CountCalls,
    /// Bring the successor up to date, then call [`Switchover::on_synced`], within a time limit.
    Sync {
        /// The successor; `None`: all standbys.
        to: Option<Seat>,
    },
    /// Unregister the trunks and flush Asterisk's writes, then call [`Switchover::on_unregistered`].
    Unregister,
    /// Make sure that the peers know every call, then call [`Switchover::on_calls_replicated`].
    ReplicateCalls,
    /// Register the trunks again: the move is not made.
    Register,
    /// The move is given up, since it would cut calls.
    GiveUp,
    /// Ask the core to hand over.
    HandOver {
        /// The successor.
        to: Option<Seat>,
        /// The cause to record in the history.
        cause: Cause,
        /// With Drain: existing calls may continue until then.
        drain_until: Option<BootTime>,
    },
}

/// A move's progress, for the status.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Progress {
    /// The request.
    pub request: SwitchoverRequest,
    /// The move's state.
    pub state: SwitchoverState,
    /// The reason why the move waits, or why it ended.
    pub message: String,
    /// Calls that are still waited for.
    pub calls_left: Option<u32>,
}

/// The state machine of planned moves.
#[derive(Debug, Default)]
#[allow(clippy::struct_excessive_bools, reason = "each is a fact of its own")]
pub struct Switchover {
    stage: Stage,
    progress: Option<Progress>,
    /// The time for bringing the successor up to date ran out.
    is_sync_late: bool,
    /// Asterisk may be killed with uncommitted keys.
    is_unflushed: bool,
    /// The role is handed over, and the node that has taken it is not known yet.
    awaits_successor: bool,
    /// A node that was not asked for has taken it.
    has_missed: bool,
    /// When the calls of a drain are cut.
    drain_until: Option<BootTime>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Stage {
    #[default]
    Idle,
    /// Waiting for the calls to end.
    Waiting {
        until: BootTime,
        count_at: BootTime,
        /// The successor was just brought up to date, and no call has been counted since.
        is_synced: bool,
    },
    /// The successor is being brought up to date.
    Syncing {
        /// With `WhenIdle`: until when a call that begins meanwhile is waited for.
        waits_until: Option<BootTime>,
    },
    /// The trunks are being unregistered.
    Unregistering {
        /// As in [`Stage::Syncing`].
        waits_until: Option<BootTime>,
    },
    /// The calls are counted for the last time.
    Recounting {
        until: BootTime,
        answer_due_at: BootTime,
    },
    /// The calls are being replicated to the other nodes.
    ReplicatingCalls,
    /// The core has been asked to hand over.
    HandingOver {
        until: BootTime,
        /// With Move: how many calls there are, and how many cannot be taken along.
        forecast: Option<HandoverForecast>,
    },
    /// The role has moved, and the remaining calls continue here.
    Draining,
}

impl Switchover {
    /// Begins a move that the planner allows, also in the place of one that waits for the end of calls, and returns its first step. A waiting move gets its
    /// first step from [`Switchover::on_tick`] instead.
    pub fn begin(
        &mut self,
        now: BootTime,
        request: SwitchoverRequest,
    ) -> Result<Option<SwitchoverStep>, SwitchoverError> {
        if self.is_moving() {
            return Err(Objection::Busy.into());
        }
        let until = now.after(request.timeout);
        let waits = request.strategy == SwitchoverStrategy::WhenIdle
            || request.on_calls != OnCalls::FollowsStrategy;
        (self.is_sync_late, self.is_unflushed) = (false, false);
        (self.awaits_successor, self.has_missed) = (false, false);
        self.progress = Some(Progress {
            request,
            state: SwitchoverState::Waiting,
            message: WAITING_MESSAGE.to_owned(),
            calls_left: None,
        });
        if waits {
            self.stage = Stage::Waiting {
                until,
                count_at: now,
                is_synced: false,
            };
            return Ok(None);
        }
        Ok(Some(self.sync(None)))
    }

    /// The request of the move whose successor is being brought up to date.
    pub fn syncing(&self) -> Option<&SwitchoverRequest> {
        let is_syncing = matches!(self.stage, Stage::Syncing { .. });
        Some(&self.progress.as_ref().filter(|_| is_syncing)?.request)
    }

    /// Ends that move: the planner no longer allows it.
    pub fn call_off(&mut self, objection: &Objection) {
        if self.syncing().is_some() {
            self.end(SwitchoverState::Refused, &objection.to_string());
        }
    }

    /// Gives that move another strategy, now that its calls are known.
    pub fn change_strategy(&mut self, now: BootTime, strategy: SwitchoverStrategy) {
        let (Stage::Syncing { waits_until }, Some(progress)) =
            (&mut self.stage, &mut self.progress)
        else {
            return;
        };
        progress.request.strategy = strategy;
        if strategy == SwitchoverStrategy::WhenIdle {
            *waits_until = Some(now.after(progress.request.timeout));
            self.set_progress(SwitchoverState::Waiting, WAITING_MESSAGE);
        }
    }

    /// A move that waits for the end of calls goes ahead at `latest`, if its timeout is later.
    pub fn limit_wait(&mut self, latest: BootTime) {
        if let Stage::Waiting { until, .. }
        | Stage::Recounting { until, .. }
        | Stage::Syncing {
            waits_until: Some(until),
        }
        | Stage::Unregistering {
            waits_until: Some(until),
        } = &mut self.stage
        {
            *until = latest.min(*until);
        }
    }

    /// Calls a waiting move off.
    pub fn cancel(&mut self) -> Result<(), SwitchoverError> {
        let state = self.progress.as_ref().map(|progress| progress.state);
        if state != Some(SwitchoverState::Waiting) {
            return Err(SwitchoverError::NothingToCancel);
        }
        self.end(SwitchoverState::Cancelled, "called off; the active goes on");
        Ok(())
    }

    /// The request of the move that waits for calls, or counts them for the last time.
    pub fn waiting(&self) -> Option<&SwitchoverRequest> {
        let is_waiting = matches!(self.stage, Stage::Waiting { .. } | Stage::Recounting { .. });
        Some(&self.progress.as_ref().filter(|_| is_waiting)?.request)
    }

    /// Gives that move the strategy that the planner has chosen for the present calls. It waits for `awaited` of them, which `kinds` describes.
    pub fn on_calls_judged(
        &mut self,
        now: BootTime,
        strategy: SwitchoverStrategy,
        awaited: u32,
        kinds: &str,
    ) -> Option<SwitchoverStep> {
        self.waiting()?;
        self.progress.as_mut()?.request.strategy = strategy;
        if awaited > 0
            && self.gives_up()
            && matches!(self.stage, Stage::Waiting { until, .. } if now >= until)
        {
            let message = format!("given up at the timeout, since it would cut calls: {kinds}");
            self.end(SwitchoverState::Refused, &message);
            return Some(SwitchoverStep::GiveUp);
        }
        let step = self.on_call_count(now, awaited);
        if awaited > 0 {
            let timeout = self.progress.as_ref()?.request.timeout.as_secs();
            let message = format!(
                "{WAITING_MESSAGE}: {kinds}. It waits for {timeout} s at most, or until a switchover is asked for"
            );
            self.set_progress(SwitchoverState::Waiting, &message);
        } else if self.syncing().is_some() {
            self.set_progress(SwitchoverState::Waiting, SYNCING_MESSAGE);
        }
        step
    }

    /// Records how many calls are left on this node.
    pub fn on_call_count(&mut self, now: BootTime, calls: u32) -> Option<SwitchoverStep> {
        if let (Some(progress), false) = (&mut self.progress, self.stage == Stage::Idle) {
            progress.calls_left = Some(calls);
        }
        match self.stage {
            Stage::Recounting { .. } if calls == 0 => return self.replicate_or_hand_over(now),
            Stage::Recounting { until, .. } => return Some(self.wait_again(now, until)),
            _ => {}
        }
        let Stage::Waiting {
            until, is_synced, ..
        } = &mut self.stage
        else {
            return None;
        };
        match (calls, std::mem::take(is_synced), *until) {
            (0, true, until) => Some(self.unregister(Some(until))),
            (0, false, until) => Some(self.sync(Some(until))),
            _ => None,
        }
    }

    /// The successor is up to date, or the time for that is over.
    pub fn on_synced(&mut self, now: BootTime, is_in_time: bool) -> Option<SwitchoverStep> {
        let Stage::Syncing { waits_until } = self.stage else {
            return None;
        };
        self.is_sync_late = !is_in_time;
        let Some(until) = waits_until.filter(|until| self.may_wait(now, *until)) else {
            return Some(self.unregister(None));
        };
        self.wait(now, until, true);
        Some(SwitchoverStep::CountCalls)
    }

    fn wait(&mut self, now: BootTime, until: BootTime, is_synced: bool) {
        self.stage = Stage::Waiting {
            until,
            count_at: now.after(COUNT_INTERVAL),
            is_synced,
        };
    }

    fn wait_again(&mut self, now: BootTime, until: BootTime) -> SwitchoverStep {
        self.wait(now, until, false);
        self.set_progress(SwitchoverState::Waiting, WAITING_MESSAGE);
        SwitchoverStep::Register
    }

    /// Whether a call still keeps the move from going on.
    fn may_wait(&self, now: BootTime, until: BootTime) -> bool {
        now < until || self.gives_up()
    }

    fn gives_up(&self) -> bool {
        self.progress
            .as_ref()
            .is_some_and(|it| it.request.on_calls == OnCalls::WaitsOrGivesUp)
    }

    /// Asterisk did not commit AstDB. A drain may end with a kill too.
    pub fn on_flush_failed(&mut self) {
        self.is_unflushed = true;
    }

    /// The trunks are unregistered, as far as they could be.
    pub fn on_unregistered(&mut self, now: BootTime) -> Option<SwitchoverStep> {
        let Stage::Unregistering { waits_until } = self.stage else {
            return None;
        };
        // A drain keeps a call that has just begun.
        let is_drain = self.strategy() == Some(SwitchoverStrategy::Drain);
        let Some(until) = waits_until.filter(|until| self.may_wait(now, *until) && !is_drain)
        else {
            return self.replicate_or_hand_over(now);
        };
        self.stage = Stage::Recounting {
            until,
            answer_due_at: now.after(LAST_COUNT_TIMEOUT),
        };
        Some(SwitchoverStep::CountCalls)
    }

    fn replicate_or_hand_over(&mut self, now: BootTime) -> Option<SwitchoverStep> {
        if self.strategy() == Some(SwitchoverStrategy::Move) {
            self.stage = Stage::ReplicatingCalls;
            return Some(SwitchoverStep::ReplicateCalls);
        }
        self.hand_over(now, None)
    }

    /// The peers that could be reached know the calls. `forecast` is the calls' expected fate, if known.
    pub fn on_calls_replicated(
        &mut self,
        now: BootTime,
        forecast: Option<HandoverForecast>,
    ) -> Option<SwitchoverStep> {
        if self.stage != Stage::ReplicatingCalls {
            return None;
        }
        self.hand_over(now, forecast)
    }

    fn hand_over(
        &mut self,
        now: BootTime,
        forecast: Option<HandoverForecast>,
    ) -> Option<SwitchoverStep> {
        let request = &self.progress.as_ref()?.request;
        let is_drain = request.strategy == SwitchoverStrategy::Drain;
        self.drain_until = is_drain.then(|| now.after(request.timeout));
        let step = SwitchoverStep::HandOver {
            to: request.to,
            cause: request.cause,
            drain_until: self.drain_until,
        };
        self.stage = Stage::HandingOver {
            until: now.after(ANSWER_TIMEOUT),
            forecast,
        };
        Some(step)
    }

    /// The core refused a handover. Returns whether that was this move's; if so, the caller must register the trunks again.
    pub fn on_refused(&mut self, reason: &str) -> bool {
        let is_ours = matches!(self.stage, Stage::HandingOver { .. });
        if is_ours {
            let message = format!("{reason}: the active goes on");
            self.end(SwitchoverState::Refused, &message);
        }
        is_ours
    }

    /// This node has ceased to be active.
    pub fn on_demoted(&mut self) {
        self.awaits_successor = matches!(self.stage, Stage::HandingOver { .. });
        match self.stage {
            Stage::Idle | Stage::Draining => {}
            Stage::HandingOver { .. } if self.strategy() == Some(SwitchoverStrategy::Drain) => {
                self.stage = Stage::Draining;
                self.set_progress(
                    SwitchoverState::Draining,
                    "the role has moved; calls may end in peace",
                );
            }
            Stage::HandingOver { forecast, .. } => {
                self.end(SwitchoverState::Done, &completion_message(forecast));
            }
            Stage::Waiting { .. }
            | Stage::Syncing { .. }
            | Stage::Unregistering { .. }
            | Stage::Recounting { .. }
            | Stage::ReplicatingCalls => {
                self.end(
                    SwitchoverState::Refused,
                    "another cause moved the role first",
                );
            }
        }
    }

    /// Another node is active. If that is the first since the handover, and not one that was asked for, the move has failed.
    pub fn on_other_active(&mut self, active: Seat, name_of: impl Fn(Seat) -> String) {
        let is_first = std::mem::take(&mut self.awaits_successor);
        let Some(progress) = self.progress.as_mut().filter(|_| is_first) else {
            return;
        };
        let among = &progress.request.wish.among;
        let is_wished = among.is_empty() || among.contains(&usize::from(active.0));
        let Some(named) = progress.request.to.filter(|_| !is_wished) else {
            return;
        };
        let (active, named) = (name_of(active), name_of(named));
        progress.message = format!(
            "{named} did not take over, and {active} is active instead: see the status of {named}"
        );
        if self.stage == Stage::Draining {
            self.has_missed = true;
        } else {
            progress.state = SwitchoverState::Refused;
        }
    }

    /// The action `fence` ends the drain, and its calls.
    pub fn on_fenced(&mut self) {
        if self.stage == Stage::Draining {
            let message = "the role has moved; the action fence has ended the drain";
            self.end_drain(message);
        }
    }

    fn end_drain(&mut self, message: &str) {
        match self.progress.as_ref().filter(|_| self.has_missed) {
            Some(missed) => self.end(SwitchoverState::Refused, &missed.message.clone()),
            None => self.end(SwitchoverState::Done, message),
        }
    }

    /// Asterisk has gone; `is_orderly` if it has ended by itself with code 0, as after its last call. Returns how many calls of a drain were lost with it.
    pub fn on_exited(&mut self, now: BootTime, is_orderly: bool) -> u32 {
        if self.stage != Stage::Draining {
            return 0;
        }
        let left = self.progress.as_ref().and_then(|it| it.calls_left);
        let left = if is_orderly { Some(0) } else { left };
        let is_timeout = self
            .drain_until
            .is_some_and(|until| now.after(DRAIN_END_MARGIN) >= until);
        let message = match left {
            None => "the role has moved, and the old Asterisk has ended".to_owned(),
            Some(0) => "the role has moved, all calls have ended".to_owned(),
            Some(left) if is_timeout => {
                format!("the role has moved; calls cut at the timeout: {left}")
            }
            Some(left) => format!(
                "the role has moved; the old Asterisk has ended in the drain, and its calls are lost: {left}"
            ),
        };
        self.end_drain(&message);
        left.unwrap_or(0)
    }

    /// Returns the step that is due at `now`, if any.
    pub fn on_tick(&mut self, now: BootTime) -> Option<SwitchoverStep> {
        let gives_up = self.gives_up();
        match &mut self.stage {
            Stage::Waiting { until, .. } if now >= *until && !gives_up => {
                let request = &mut self.progress.as_mut()?.request;
                if request.on_calls == OnCalls::Waits {
                    request.strategy = request.at_timeout;
                }
                Some(self.sync(None))
            }
            // Calls that are not known are not taken for none.
            Stage::Recounting {
                until,
                answer_due_at,
            } if now >= *answer_due_at => {
                let until = *until;
                Some(self.wait_again(now, until))
            }
            Stage::Waiting { count_at, .. } if now >= *count_at => {
                *count_at = now.after(COUNT_INTERVAL);
                Some(SwitchoverStep::CountCalls)
            }
            Stage::HandingOver { until, .. } if now >= *until => {
                self.end(SwitchoverState::Refused, "no answer: the active goes on");
                Some(SwitchoverStep::Register)
            }
            _ => None,
        }
    }

    /// When [`Switchover::on_tick`] has something to do.
    pub fn next_deadline(&self) -> Option<BootTime> {
        match self.stage {
            // It gives up at a count.
            Stage::Waiting { count_at, .. } if self.gives_up() => Some(count_at),
            Stage::Waiting {
                until, count_at, ..
            } => Some(until.min(count_at)),
            Stage::Recounting { answer_due_at, .. } => Some(answer_due_at),
            Stage::HandingOver { until, .. } => Some(until),
            _ => None,
        }
    }

    /// A move is under way.
    pub fn is_busy(&self) -> bool {
        self.stage != Stage::Idle
    }

    /// A move is under way, and does not wait for the end of calls.
    pub fn is_moving(&self) -> bool {
        !matches!(self.stage, Stage::Idle | Stage::Waiting { .. })
    }

    /// Whether the core has been asked to hand over, or calls are draining. No other decision is made meanwhile.
    pub fn is_handing_over(&self) -> bool {
        matches!(self.stage, Stage::HandingOver { .. } | Stage::Draining)
    }

    /// The move that is under way, or the last one.
    pub fn progress(&self) -> Option<&Progress> {
        self.progress.as_ref()
    }

    /// Records a refused request, so that the requester finds the reason in the status.
    pub fn record_refusal(&mut self, request: SwitchoverRequest, error: &SwitchoverError) {
        if self.stage == Stage::Idle {
            self.progress = Some(Progress {
                request,
                state: SwitchoverState::Refused,
                message: error.to_string(),
                calls_left: None,
            });
        }
    }

    fn sync(&mut self, waits_until: Option<BootTime>) -> SwitchoverStep {
        self.stage = Stage::Syncing { waits_until };
        if waits_until.is_none() {
            self.set_progress(SwitchoverState::Moving, SYNCING_MESSAGE);
        }
        let progress = self.progress.as_ref();
        SwitchoverStep::Sync {
            to: progress.and_then(|progress| progress.request.to),
        }
    }

    fn unregister(&mut self, waits_until: Option<BootTime>) -> SwitchoverStep {
        self.stage = Stage::Unregistering { waits_until };
        self.set_progress(SwitchoverState::Moving, "hands over");
        SwitchoverStep::Unregister
    }

    /// The strategy of the move that is under way, or of the last one.
    pub fn strategy(&self) -> Option<SwitchoverStrategy> {
        let progress = self.progress.as_ref()?;
        Some(progress.request.strategy)
    }

    fn set_progress(&mut self, state: SwitchoverState, message: &str) {
        if let Some(progress) = &mut self.progress {
            progress.state = state;
            message.clone_into(&mut progress.message);
            let has_moved = matches!(state, SwitchoverState::Draining | SwitchoverState::Done);
            if has_moved && self.is_sync_late {
                progress.message.push_str(UNSYNCED_REMARK);
            }
            if has_moved && self.is_unflushed {
                progress.message.push_str(UNFLUSHED_REMARK);
            }
        }
    }

    fn end(&mut self, state: SwitchoverState, message: &str) {
        self.stage = Stage::Idle;
        self.set_progress(state, message);
    }
}

/// The final message of a move; there is a forecast if it took calls along. What follows a semicolon is a warning to `pbxctl`.
fn completion_message(forecast: Option<HandoverForecast>) -> String {
    match forecast {
        None | Some(HandoverForecast { calls: 0, .. }) => "the role has moved".to_owned(),
        Some(HandoverForecast {
            calls,
            unrecoverable: 0,
        }) => {
            format!("the role has moved, and the new active takes over all calls: {calls}")
        }
        Some(HandoverForecast {
            calls,
            unrecoverable: ending,
        }) => format!(
            "the role has moved; of {calls} calls the new active ends {ending}, which cannot be taken along: AGI programs and the like, phones that cannot be reached again"
        ),
    }
}

#[cfg(test)]
#[path = "state_machine_tests.rs"]
mod tests;
