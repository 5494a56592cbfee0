//! Planned moves of the role, and the end of this node. [`planning`] asks the planner, [`switchover_steps`] orders the steps, and [`switchover_tasks`] waits for each.
//!
//! [`call_survey`] says which calls a move would cut. [`shutdown`] has the stages of a stop, and [`last_calls`] ends the calls that no successor takes.

pub(super) mod call_survey;
pub(super) mod last_calls;
pub(super) mod planning;
pub(super) mod shutdown;
pub(super) mod switchover_steps;
pub(super) mod switchover_tasks;

use jiff::Timestamp;
use pbx_call_state::tracker::HandoverForecast;
use pbx_core::BootTime;

use super::{Controller, earliest, now};

/// The result of a task of this part.
pub enum MoveEvent {
    /// Trunks are unregistered: the node may leave.
    ReadyToLeave,
    /// Whether the successor of a planned move was brought up to date in time, and the calls at that moment.
    SuccessorSynced(bool, pbx_planner::facts::Calls),
    /// This ending node's last changes have reached the active, or the time for that is over.
    Delivered,
    /// Trunks are unregistered for a planned move; whether Asterisk's last writes are safe.
    TrunksUnregistered(bool),
    /// The peers have acknowledged the calls to take over; `None` if they did not in time.
    CallsReplicated(Option<HandoverForecast>),
    /// Number of calls left on this node.
    CallCount(u32),
    /// The calls, for a move that nobody has asked for.
    CallsSurveyed(Box<call_survey::CallSurvey>),
}

impl Controller {
    pub(super) fn on_move_event(&mut self, event: MoveEvent) {
        match event {
            MoveEvent::ReadyToLeave => self.on_ready_to_leave(),
            MoveEvent::SuccessorSynced(synced, calls) => self.on_successor_synced(synced, calls),
            MoveEvent::Delivered => self.shutdown.on_delivered(),
            MoveEvent::TrunksUnregistered(is_flushed) => self.on_trunks_unregistered(is_flushed),
            MoveEvent::CallsReplicated(forecast) => self.on_calls_replicated(forecast),
            MoveEvent::CallCount(calls) => self.on_call_count(calls),
            MoveEvent::CallsSurveyed(survey) => self.on_calls_surveyed(&survey),
        }
    }

    pub(super) fn move_deadline(&self) -> Option<BootTime> {
        let until_drill = self.settings.drills.wait(Timestamp::now());
        earliest([
            self.switchover.next_deadline(),
            self.shutdown.next_deadline(),
            self.successor_wait.next_deadline(now()),
            until_drill.map(|wait| now().after(wait)),
        ])
    }
}
