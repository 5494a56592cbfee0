//! An Asterisk that somebody else has told `core stop gracefully` or `core restart gracefully` answers new calls with 503 until its last call ends.
//! Its node is not ready. An active hands over if its calls can stay (Drain) or go along (Move), and otherwise waits.

use std::time::Duration;

use pbx_asterisk::drain::{self, ShutdownEvent};
use pbx_asterisk::rollout::RunEnd;
use pbx_asterisk::supervisor::Phase;
use pbx_core::{BootTime, Cause};
use pbx_crds::report::Problem;
use pbx_crds::switchover::SwitchoverStrategy;
use tokio::task::{AbortHandle, spawn_local};

use super::{Controller, TaskEvent, now};

/// `core stop now` refuses calls too, for the second that it waits after hanging up its channels (`can_safely_quit` in main/asterisk.c). Its end is
/// no planned move, and is recorded with its exit code.
const FIRST_TRY_DELAY: Duration = Duration::from_millis(1500);
/// How often an active that waits tries to hand over.
const RETRY_INTERVAL: Duration = Duration::from_secs(2);
/// Asterisk refuses AMI too, so what is known of its calls grows old: after this time Move could undo a mute, or repeat a step of the dialplan.
const MOVE_WINDOW: Duration = Duration::from_secs(10);
/// The requester in the switchover's status.
const REQUESTER: &str = "graceful shutdown of Asterisk";

/// Tracks whether Asterisk is shutting down.
#[derive(Default)]
pub(super) struct GracefulStop {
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
    pub(super) fn refuses_calls(&self) -> bool {
        self.refusal.is_some()
    }

    /// When the next handover is tried.
    pub(super) fn next_deadline(&self) -> Option<BootTime> {
        self.refusal.as_ref().map(|refusal| refusal.retry_at)
    }

    /// The problem to report while Asterisk refuses new calls.
    pub(super) fn problem(&self, node: &str) -> Option<Problem> {
        let obstacle = self.refusal.as_ref()?.obstacle.as_ref();
        let obstacle = obstacle.map_or_else(String::new, |why| format!("; the role stays: {why}"));
        Some(Problem {
            reason: "AsteriskShuttingDown".into(),
            message: format!(
                "Asterisk on {node} was told to stop or restart gracefully, and refuses new calls until its last call ends: \
                 `core abort shutdown` at its console undoes that{obstacle}"
            ),
        })
    }
}

impl Controller {
    pub(super) fn on_shutdown_event(&mut self, event: ShutdownEvent) {
        let state = &mut self.graceful_stop;
        if !matches!(state.task, Some((Task::Watch, _))) {
            return;
        }
        state.refusal = (event == ShutdownEvent::RefusesCalls).then(|| Refusal {
            since: now(),
            retry_at: now().after(FIRST_TRY_DELAY),
            obstacle: None,
        });
        match event {
            ShutdownEvent::RefusesCalls => tracing::warn!("Asterisk refuses new calls"),
            ShutdownEvent::TakesCalls => {}
            ShutdownEvent::Restarted => {
                tracing::warn!("Asterisk has restarted itself");
                self.asterisk_config.end_trial(RunEnd::Killed);
                self.clear_boot();
                self.boot();
            }
        }
    }

    /// Watches the running Asterisk, and hands over if that is due.
    pub(super) fn tick_graceful_stop(&mut self) {
        self.update_shutdown_task();
        let at = now();
        let refusal = self.graceful_stop.refusal.as_ref();
        let Some(since) = refusal
            .filter(|one| at >= one.retry_at)
            .map(|one| one.since)
        else {
            return;
        };
        let result = self.hand_over_keeping_calls(at.since(since) < MOVE_WINDOW);
        self.graceful_stop.refusal = Some(Refusal {
            since,
            retry_at: at.after(RETRY_INTERVAL),
            obstacle: result.err(),
        });
    }

    fn update_shutdown_task(&mut self) {
        let wanted = match self.supervisor.phase() {
            // A sidecar that starts beside such an Asterisk never sees it booted.
            Phase::Starting | Phase::Booted => Some(Task::Watch),
            Phase::Draining => Some(Task::KeepClosed),
            Phase::Stopped | Phase::StartRequested | Phase::Exiting => None,
        };
        if wanted == self.graceful_stop.task.as_ref().map(|(task, _)| *task) {
            return;
        }
        if let Some((_, running)) = std::mem::take(&mut self.graceful_stop).task {
            running.abort();
        }
        let (Some(task), Some(built_config)) = (wanted, self.asterisk_config.current().cloned())
        else {
            return;
        };
        let running = match task {
            Task::Watch => spawn_local(drain::watch_shutdown(
                built_config,
                self.task_events.clone(),
                TaskEvent::Shutdown,
            )),
            Task::KeepClosed => spawn_local(drain::keep_closed(built_config)),
        };
        self.graceful_stop.task = Some((task, running.abort_handle()));
    }

    /// Begins a move that keeps the calls, unless this node is a standby or is moving already. The error says why there is none.
    fn hand_over_keeping_calls(&mut self, are_calls_known: bool) -> Result<(), String> {
        if self.active_epoch.is_none() || self.switchover.is_moving() {
            return Ok(());
        }
        if self.is_held_back() && !self.live_settings.paused {
            return Err("failover.mode is Manual: ask for a switchover".to_owned());
        }
        let preconditions = self.switchover_preconditions(None);
        let can_move = preconditions.recovers_calls && are_calls_known;
        // Without AMI the trunks cannot be unregistered, and a draining Asterisk would go on refreshing them.
        let built_config = self.asterisk_config.current();
        let prefers_move = self.live_settings.switchover.strategy == SwitchoverStrategy::Move
            || built_config.is_some_and(|built| !built.snapshot.trunks.registrations.is_empty());
        let strategy = match &preconditions.drain_blocker {
            None if !(can_move && prefers_move) => SwitchoverStrategy::Drain,
            Some(why) if !can_move => {
                let of_move = if preconditions.recovers_calls {
                    "Move is too late"
                } else {
                    "Move needs calls.recover"
                };
                return Err(format!("{of_move}, and Drain is not possible ({why})"));
            }
            _ => SwitchoverStrategy::Move,
        };
        let request =
            self.build_switchover_request(None, Some(strategy), Cause::Switchover, REQUESTER);
        let begun = self
            .switchover
            .begin_instead_of_waiting(now(), request, &preconditions);
        if let Some(step) = begun.map_err(|error| error.to_string())? {
            tracing::info!(who = REQUESTER, ?strategy, "a switchover begins");
            self.run_switchover_step(step);
        }
        Ok(())
    }
}
