//! An active that cannot write still carries calls. It hands over by a planned move: at once if the calls can stay (Drain) or go along (Move), and
//! otherwise when it has none.

use std::time::Duration;

use pbx_core::{BootTime, Cause, Seat};
use pbx_crds::health::CANNOT_WRITE;
use pbx_crds::report::Problem;
use pbx_crds::switchover::{SwitchoverState, SwitchoverStrategy};
use pbx_health::{WriteDecision, WritePolicy};

use super::quorum_diagnosis::peer_seats;
use super::{Controller, now};
use crate::switchover::state_machine::{COUNT_INTERVAL, SwitchoverRequest};

/// The requester in the switchover's status.
const REQUESTER: &str = "Asterisk cannot write";
/// A move that began without calls is called off by the next one, so this never cuts any.
const IDLE_TIMEOUT: Duration = Duration::from_mins(1);

/// What this node does about its fault.
#[derive(Default)]
pub(super) struct WriteFaultState {
    policy: WritePolicy,
    /// Why this active does not hand over.
    obstacle: Option<String>,
    /// The move to begin when no call is left. One that waited in the state machine would block every other move, and the end of the pod.
    when_idle: Option<SwitchoverRequest>,
    check_at: Option<BootTime>,
    was_moving: bool,
}

impl WriteFaultState {
    pub(super) fn next_deadline(&self) -> Option<BootTime> {
        self.check_at
    }
}

impl Controller {
    /// Hands over if that is due.
    pub(super) fn tick_write_fault(&mut self) {
        let is_moving = self.write_fault_move() == Some(SwitchoverState::Moving);
        let state = &mut self.write_fault;
        if !std::mem::replace(&mut state.was_moving, is_moving) && is_moving {
            state.policy.on_move(now());
        }
        if self.active_epoch.is_none() || self.health.assessment.write_fault.is_none() {
            state.policy.forget_successor();
            (state.obstacle, state.when_idle, state.check_at) = (None, None, None);
        } else if state.check_at.is_none_or(|at| at <= now()) {
            (state.when_idle, state.check_at) = (None, Some(now().after(COUNT_INTERVAL)));
            self.write_fault.obstacle = self.hand_over_for_write_fault().err();
        }
    }

    /// Begins the move that waits for the end of calls, or calls it off for a call that has begun during its sync.
    pub(super) fn on_calls_with_write_fault(&mut self, calls: u32) {
        if calls > 0 && self.write_fault_move() == Some(SwitchoverState::Waiting) {
            let _ = self.switchover.cancel();
        } else if let Some(request) = self.write_fault.when_idle.take_if(|_| calls == 0) {
            self.begin_write_fault_move(request);
        }
    }

    /// The state of such a move, while one is under way.
    pub(super) fn write_fault_move(&self) -> Option<SwitchoverState> {
        let progress = self.switchover.progress()?;
        let is_ours = self.switchover.is_busy() && progress.request.cause == Cause::HealthFailed;
        is_ours.then_some(progress.state)
    }

    /// The problem to report while this node cannot write, in any role.
    pub(super) fn write_problem(&self) -> Option<Problem> {
        let fault = self.health.assessment.write_fault.as_ref()?;
        let obstacle = self.write_fault.obstacle.as_ref();
        let obstacle = obstacle.map_or_else(String::new, |why| format!("; the role stays: {why}"));
        Some(Problem {
            reason: CANNOT_WRITE.into(),
            message: format!(
                "Asterisk on {} cannot write ({}): free or repair the disk, or give Asterisk's user the right to write there{obstacle}",
                self.config.node, fault.text
            ),
        })
    }

    /// The error says why the role stays.
    fn hand_over_for_write_fault(&mut self) -> Result<(), String> {
        let fault = self.health.assessment.write_fault.clone();
        let Some(fault) = fault.filter(|_| self.write_fault_move().is_none()) else {
            return Ok(());
        };
        let (seat, request) = self
            .plan_write_fault_move()
            .inspect_err(|_| self.write_fault.policy.forget_successor())?;
        match self.write_fault.policy.decide(now(), &fault, seat) {
            WriteDecision::WatchSuccessor => {}
            WriteDecision::BackOff => {
                return Err(
                    "this node began such a move a short time ago, and waits before the next"
                        .into(),
                );
            }
            WriteDecision::Move if request.strategy == SwitchoverStrategy::WhenIdle => {
                self.write_fault.when_idle = Some(SwitchoverRequest {
                    timeout: IDLE_TIMEOUT,
                    ..request
                });
                self.count_calls();
                return Err("it moves once no call is left, since neither Drain nor Move is possible; a switchover moves it now, and cuts the calls".into());
            }
            WriteDecision::Move => self.begin_write_fault_move(request),
        }
        Ok(())
    }

    /// The successor's seat and the move to it. A standby with the same fault has no better rank.
    fn plan_write_fault_move(&mut self) -> Result<(usize, SwitchoverRequest), String> {
        if self.is_held_back() && !self.live_settings.paused {
            return Err("failover.mode is Manual: ask for a switchover".into());
        }
        if self.fault_follows_role() {
            return Err("another fault follows the role".into());
        }
        let view = *self.channels.view.borrow();
        // To serve without the keys and messages is worse than to save no new ones.
        let seat = peer_seats(&self.config, &view)
            .filter(|seat| !self.may_lack_data(*seat))
            .filter(|seat| view.is_peer_ready[*seat] && view.peer_ranks[*seat] < self.rank())
            .min_by_key(|seat| view.peer_ranks[*seat])
            .ok_or("no ready standby is healthier and has the data")?;
        let to = Some(Seat(seat as u8));
        let preconditions = self.switchover_preconditions(to);
        // Drain keeps the calls that cannot be recovered too.
        let prefers_move = self.live_settings.switchover.strategy == SwitchoverStrategy::Move;
        let strategy = match (&preconditions.drain_blocker, preconditions.recovers_calls) {
            (None, can_move) if !(can_move && prefers_move) => SwitchoverStrategy::Drain,
            (_, true) => SwitchoverStrategy::Move,
            (_, false) => SwitchoverStrategy::WhenIdle,
        };
        let request =
            self.build_switchover_request(to, Some(strategy), Cause::HealthFailed, REQUESTER);
        match self.switchover.objection(&request, &preconditions) {
            Some(objection) => Err(objection.to_string()),
            None => Ok((seat, request)),
        }
    }

    fn begin_write_fault_move(&mut self, request: SwitchoverRequest) {
        // `pbxctl why` reads the sensors from this line.
        let sensors = &self.health.assessment.status.sensors;
        tracing::error!(who = REQUESTER, strategy = ?request.strategy, ?sensors, "a switchover begins");
        self.begin_if_possible(request);
    }
}
