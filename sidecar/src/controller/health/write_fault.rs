//! An active that cannot write, or does not reach its database, still carries calls. It hands over by a planned move: at once if the calls can stay (Drain) or go along (Move), and
//! otherwise when it has none. So does one that sets up no new call, but that waits only for [`CALL_FAULT_WAIT`].

use std::time::Duration;

use pbx_core::{BootTime, Cause};
use pbx_crds::Reason;
use pbx_crds::report::Problem;
use pbx_crds::switchover::SwitchoverState;
use pbx_health::{WriteDecision, WritePolicy};
use pbx_planner::rule::Trigger;

use super::monitor::HealthState;
use crate::controller::context::Context;
use crate::controller::now;
use crate::switchover::state_machine::{COUNT_INTERVAL, Switchover, SwitchoverRequest};

/// The requester in the switchover's status.
pub(crate) const REQUESTER: &str = "Asterisk cannot write";
pub(super) const DATABASE_REQUESTER: &str = "Asterisk does not reach its database";
pub(super) const CALL_REQUESTER: &str = "Asterisk sets up no call";
/// For the calls that began before that fault. Those that wait in the deadlock never end.
pub(super) const CALL_FAULT_WAIT: Duration = Duration::from_secs(30);
/// A standby probes its database at least this often while the active has that fault.
pub(super) const DATABASE_DETECTION_TIME: Duration = Duration::from_secs(2);
/// A move that began without calls is called off by the next one, so this never cuts any.
const IDLE_TIMEOUT: Duration = Duration::from_mins(1);

/// What this node does about its fault.
#[derive(Default)]
pub(crate) struct WriteFaultState {
    policy: WritePolicy,
    /// Why this active does not hand over.
    obstacle: Option<String>,
    /// The move to begin when no call is left. One that waited in the state machine would block every other move, and the end of the pod.
    when_idle: Option<SwitchoverRequest>,
    check_at: Option<BootTime>,
    was_moving: bool,
}

impl WriteFaultState {
    pub(crate) fn next_deadline(&self) -> Option<BootTime> {
        self.check_at
    }

    pub(crate) fn obstacle(&self) -> Option<&str> {
        self.obstacle.as_deref()
    }

    pub(super) fn set_obstacle(&mut self, obstacle: Option<String>) {
        self.obstacle = obstacle;
    }

    pub(super) fn take_idle_move(&mut self, calls: u32) -> Option<SwitchoverRequest> {
        self.when_idle.take_if(|_| calls == 0)
    }

    pub(super) fn forget_successor(&mut self) {
        self.policy.forget_successor();
    }

    pub(super) fn decide(&mut self, detection_time: Duration, seat: usize) -> WriteDecision {
        self.policy.decide(now(), detection_time, seat)
    }

    pub(crate) fn on_peer_deadlock(&mut self, cause: String) {
        self.policy.on_peer_deadlock(now(), cause);
    }

    pub(super) fn follows_deadlock(&self, cause: &str) -> bool {
        self.policy.follows_deadlock(now(), cause)
    }

    /// The problem to report while this node sets up no call, in any role.
    pub(crate) fn call_problem(&self, context: &Context, health: &HealthState) -> Option<Problem> {
        let assessment = health.assessment();
        let cause = assessment
            .waiting_calls
            .as_ref()
            .or(assessment.overload.as_ref())?;
        let (state, next) = match (assessment.call_fault, context.is_active(), &self.obstacle) {
            (None, false, _) => return None,
            (Some(fault), true, Some(why)) if !fault.is_deadlock => (
                "wait",
                format!(
                    "the role stays: {why}. Look at the back ends of cdr.conf. A switchover would lose the records that wait"
                ),
            ),
            (None, true, _) => (
                "wait",
                "if that lasts without any progress, a ready standby takes over".into(),
            ),
            (Some(_), false, _) => (
                "would fail",
                "without any progress, Asterisk is started again".into(),
            ),
            (Some(_), true, None) => ("fail", "a ready standby takes over".into()),
            (Some(_), true, Some(why)) => (
                "fail",
                format!(
                    "the role stays: {why}. To move it, and cut its calls: pbxctl switchover --strategy Immediate --yes"
                ),
            ),
        };
        Some(Problem {
            reason: Reason::AsteriskStalled,
            message: format!(
                "new calls {state} on {}: {cause}; {next}",
                context.config.node
            ),
        })
    }

    /// The problem to report while this node cannot write, in any role.
    pub(crate) fn problem(&self, context: &Context, health: &HealthState) -> Option<Problem> {
        let fault = health.assessment().write_fault.as_ref()?;
        let obstacle = self.obstacle.as_ref();
        let obstacle = obstacle.map_or_else(String::new, |why| format!("; the role stays: {why}"));
        Some(Problem {
            reason: Reason::CannotWrite,
            message: format!(
                "Asterisk on {} cannot write ({}): free or repair the disk, or give Asterisk's user the right to write there{obstacle}",
                context.config.node, fault.text
            ),
        })
    }

    /// Returns whether a handover is to be tried.
    pub(crate) fn tick(
        &mut self,
        context: &Context,
        has_fault: bool,
        switchover: &Switchover,
    ) -> bool {
        let is_moving = move_state(switchover) == Some(SwitchoverState::Moving);

        if !std::mem::replace(&mut self.was_moving, is_moving) && is_moving {
            self.policy.on_move(now());
        }
        if !context.is_active() || !has_fault {
            self.policy.forget_successor();
            (self.obstacle, self.when_idle, self.check_at) = (None, None, None);
        } else if self.check_at.is_none_or(|at| at <= now()) {
            (self.when_idle, self.check_at) = (None, Some(now().after(COUNT_INTERVAL)));
            return true;
        }
        false
    }

    pub(super) fn move_when_idle(&mut self, request: SwitchoverRequest) {
        self.when_idle = Some(SwitchoverRequest {
            timeout: IDLE_TIMEOUT,
            ..request
        });
    }
}

/// Whether the move under way is that of an Asterisk which sets up no call.
pub(super) fn is_for_call_fault(switchover: &Switchover) -> bool {
    let trigger = switchover.progress().map(|it| it.request.wish.trigger);
    switchover.is_busy() && trigger == Some(Trigger::CallFault)
}

/// The state of such a move, while one is under way.
pub(super) fn move_state(switchover: &Switchover) -> Option<SwitchoverState> {
    let progress = switchover.progress()?;
    let is_ours = switchover.is_busy() && progress.request.cause == Cause::HealthFailed;
    is_ours.then_some(progress.state)
}
