//! An Asterisk that somebody else has told `core stop gracefully` or `core restart gracefully` answers new calls with 503 until its last call ends.
//! Its node is not ready. An active hands over if its calls can stay (Drain) or go along (Move), and otherwise waits.

use std::time::Duration;

use pbx_asterisk::drain::{self, ShutdownEvent};
use pbx_asterisk::supervisor::{Phase, Supervisor};
use pbx_core::BootTime;
use pbx_crds::Reason;
use pbx_crds::report::Problem;
use tokio::task::{AbortHandle, spawn_local};

use super::AsteriskEvent;
use crate::controller::configuration::Change;
use crate::controller::context::Context;
use crate::controller::{TaskEvent, now};

/// `core stop now` refuses calls too, for the second that it waits after hanging up its channels (`can_safely_quit` in main/asterisk.c). Its end is
/// no planned move, and is recorded with its exit code.
const FIRST_TRY_DELAY: Duration = Duration::from_millis(1500);
/// How often an active that waits tries to hand over.
const RETRY_INTERVAL: Duration = Duration::from_secs(2);
/// Asterisk refuses AMI too, so what is known of its calls grows old: after this time Move could undo a mute, or repeat a step of the dialplan.
const MOVE_WINDOW: Duration = Duration::from_secs(10);
/// The requester in the switchover's status.
pub(crate) const REQUESTER: &str = "graceful shutdown of Asterisk";

/// Tracks whether Asterisk is shutting down.
#[derive(Default)]
pub(crate) struct GracefulStop {
    task: Option<(Task, AbortHandle)>,
    refusal: Option<Refusal>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Task {
    Watch,
    KeepClosed,
}

/// Asterisk refuses new calls.
struct Refusal {
    since: BootTime,
    retry_at: BootTime,
    /// Why this active does not hand over.
    obstacle: Option<String>,
}

impl GracefulStop {
    /// Whether Asterisk refuses new calls, other than for a drain.
    pub(crate) fn refuses_calls(&self) -> bool {
        self.refusal.is_some()
    }

    /// When the next handover is tried.
    pub(crate) fn next_deadline(&self) -> Option<BootTime> {
        self.refusal.as_ref().map(|refusal| refusal.retry_at)
    }

    /// The problem to report while Asterisk refuses new calls.
    pub(crate) fn problem(&self, node: &str) -> Option<Problem> {
        let obstacle = self.refusal.as_ref()?.obstacle.as_ref();
        let obstacle = obstacle.map_or_else(String::new, |why| format!("; the role stays: {why}"));
        Some(Problem {
            reason: Reason::AsteriskShuttingDown,
            message: format!(
                "Asterisk on {node} was told to stop or restart gracefully, and refuses new calls until its last call ends: \
                 `core abort shutdown` at its console undoes that{obstacle}"
            ),
        })
    }

    pub(crate) fn is_handover_due(&self, at: BootTime) -> bool {
        self.refusal.as_ref().is_some_and(|one| at >= one.retry_at)
    }

    /// Whether what is known of the calls is too old for Move.
    pub(crate) fn are_calls_outdated(&self, at: BootTime) -> bool {
        let refusal = self.refusal.as_ref();
        refusal.is_some_and(|one| at.since(one.since) >= MOVE_WINDOW)
    }

    pub(crate) fn on_handover_tried(&mut self, at: BootTime, obstacle: Option<String>) {
        if let Some(refusal) = &mut self.refusal {
            (refusal.retry_at, refusal.obstacle) = (at.after(RETRY_INTERVAL), obstacle);
        }
    }

    /// Returns whether Asterisk has restarted itself.
    pub(crate) fn on_event(&mut self, event: ShutdownEvent) -> bool {
        if !matches!(self.task, Some((Task::Watch, _))) {
            return false;
        }
        self.refusal = (event == ShutdownEvent::RefusesCalls).then(|| Refusal {
            since: now(),
            retry_at: now().after(FIRST_TRY_DELAY),
            obstacle: None,
        });
        match event {
            ShutdownEvent::RefusesCalls => tracing::warn!("Asterisk refuses new calls"),
            ShutdownEvent::TakesCalls => {}
            ShutdownEvent::Restarted => {
                tracing::warn!("Asterisk has restarted itself");
            }
        }
        event == ShutdownEvent::Restarted
    }

    pub(crate) fn update_task(
        &mut self,
        context: &Context,
        configs: &Change,
        supervisor: &Supervisor,
    ) {
        let wanted = match supervisor.phase() {
            // A sidecar that starts beside such an Asterisk never sees it booted.
            Phase::Starting | Phase::Booted => Some(Task::Watch),
            Phase::Draining => Some(Task::KeepClosed),
            Phase::Stopped | Phase::StartRequested | Phase::Exiting => None,
        };
        if wanted == self.task.as_ref().map(|(task, _)| *task) {
            return;
        }
        if let Some((_, running)) = std::mem::take(self).task {
            running.abort();
        }
        let (Some(task), Some(built_config)) = (wanted, configs.current().cloned()) else {
            return;
        };
        let running = match task {
            Task::Watch => spawn_local(drain::watch_shutdown(
                built_config,
                context.task_events.clone(),
                |event| TaskEvent::Asterisk(AsteriskEvent::Shutdown(event)),
            )),
            Task::KeepClosed => spawn_local(drain::keep_closed(built_config)),
        };
        self.task = Some((task, running.abort_handle()));
    }
}
