//! Runs the actions requested by clients: one job at a time, with every change of its state broadcast.
//!
//! ```text
//!  request ──► Pending ──► Running ──► Finished        a step's code: 0 done, 1 refused by the core, 2 not done in time
//! ```

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use k8s_openapi::jiff::Timestamp;
use pbx_api::{Action, Job, JobState, Refusal, Request, Step, Strategy};
use pbx_asterisk::supervisor::Phase;
use pbx_core::{BootTime, Cause};
use pbx_crds::switchover::SwitchoverStrategy;
use tokio::sync::{broadcast, mpsc};

use super::job_completion::{ActiveNode, JobOutcome, Observed, WaitFor};
use super::{Controller, now};
use crate::daemon::ToCore;
use crate::switchover::state_machine::SwitchoverError;

const DONE: i32 = 0;
const REFUSED: i32 = 1;
const TIMED_OUT: i32 = 2;
const FENCED: &str = "it is kept out until it is unfenced";

/// The ends of the queues to the listeners, and the job under way.
pub struct Jobs {
    requests: mpsc::Receiver<Request>,
    updates: broadcast::Sender<Arc<Job>>,
    next_id: Arc<AtomicU64>,
    running: Option<RunningJob>,
    /// The changes of this turn of the controller's loop.
    unsent: Vec<Arc<Job>>,
}

struct RunningJob {
    job: Job,
    wait_for: WaitFor,
}

/// The immediate result of starting an action.
enum ActionStart {
    /// The action is still running.
    Pending(WaitFor),
    /// The action has finished.
    Done(&'static str),
}

impl Jobs {
    /// Receives `requests` and broadcasts jobs on `updates`, with IDs from `next_id`.
    pub fn new(
        requests: mpsc::Receiver<Request>,
        updates: broadcast::Sender<Arc<Job>>,
        next_id: Arc<AtomicU64>,
    ) -> Self {
        Self {
            requests,
            updates,
            next_id,
            running: None,
            unsent: Vec::new(),
        }
    }

    /// The next request; stays pending once the listeners are gone. Cancel-safe.
    pub(super) async fn next_request(&mut self) -> Request {
        match self.requests.recv().await {
            Some(request) => request,
            None => std::future::pending().await,
        }
    }

    /// When the job under way must have ended.
    pub(super) fn next_deadline(&self) -> Option<BootTime> {
        self.running.as_ref()?.wait_for.deadline()
    }

    fn begin(&mut self, request: Request, command: String, wait_for: WaitFor) {
        let id = self.next_id.fetch_add(1, Ordering::Relaxed);
        let mut job = Job {
            id,
            action: request.action,
            who: request.who,
            state: JobState::Pending,
            steps: vec![Step {
                command,
                log: String::new(),
                return_code: None,
            }],
            started_at: None,
            finished_at: None,
        };
        // Reply before the job's first broadcast. The requester may be gone.
        let _ = request.reply.send(Ok(id));
        self.publish(&job);
        job.state = JobState::Running { current: 0 };
        job.started_at = Some(Timestamp::now());
        self.publish(&job);
        self.running = Some(RunningJob { job, wait_for });
    }

    fn end(&mut self, outcome: &JobOutcome) {
        match outcome {
            JobOutcome::Done(log) => self.finish(DONE, log),
            JobOutcome::Refused(log) => self.finish(REFUSED, log),
            JobOutcome::TimedOut(log) => self.finish(TIMED_OUT, log),
        }
    }

    fn finish(&mut self, return_code: i32, log: &str) {
        let Some(RunningJob { mut job, .. }) = self.running.take() else {
            return;
        };
        tracing::info!(job = job.id, return_code, log, "an action ended");
        job.state = JobState::Finished;
        job.finished_at = Some(Timestamp::now());
        for step in &mut job.steps {
            log.clone_into(&mut step.log);
            step.return_code = Some(return_code);
        }
        self.publish(&job);
    }

    fn publish(&mut self, job: &Job) {
        self.unsent.push(Arc::new(job.clone()));
    }

    /// Follows the report, so that a client that sees a job's end finds its effect in the status. Having no subscribers is fine.
    pub(super) fn broadcast(&mut self) {
        for job in self.unsent.drain(..) {
            let _ = self.updates.send(job);
        }
    }
}

impl Controller {
    pub(super) fn on_request(&mut self, request: Request) {
        let command = command_name(&request.action);
        match self.begin_action(&request.action, &request.who) {
            Ok(ActionStart::Pending(wait_for)) => self.jobs.begin(request, command, wait_for),
            Ok(ActionStart::Done(log)) => {
                self.jobs.begin(request, command, WaitFor::Reload);
                self.jobs.finish(DONE, log);
            }
            Err(refusal) => drop(request.reply.send(Err(refusal))),
        }
    }

    /// Ends the current job once its awaited condition is met or has timed out.
    pub(super) fn tick_job(&mut self) {
        let Some(RunningJob { wait_for, .. }) = &mut self.jobs.running else {
            return;
        };
        let view = *self.channels.view.borrow();
        let own = self.config.settings.seat;
        let name = view.active.map(|seat| self.config.name_of(seat));
        let active = match &name {
            None => ActiveNode::Nobody,
            Some(_) if view.active == Some(own) => ActiveNode::Own,
            Some(name) => ActiveNode::Other(name),
        };
        let progress = self
            .switchover
            .progress()
            .filter(|_| !self.switchover.is_busy());
        let observed = Observed {
            now: now(),
            active,
            epoch: view.epoch,
            finished_switchover: progress.map(|ended| (ended.state, ended.message.as_str())),
        };
        if let Some(outcome) = wait_for.check(observed) {
            self.end_job(outcome);
        }
    }

    /// Ends a reload job, with the reason if the reload failed.
    pub(super) fn end_reload_job(&mut self, failure: Option<&str>) {
        let is_awaited = self
            .jobs
            .running
            .as_ref()
            .is_some_and(|running| running.wait_for == WaitFor::Reload);
        if is_awaited {
            let code = failure.map_or(DONE, |_| REFUSED);
            self.jobs.finish(code, failure.unwrap_or("reloaded"));
        }
    }

    /// Ends the job. If its handover was for a fence action, the node is fenced now.
    fn end_job(&mut self, outcome: JobOutcome) {
        let running = self.jobs.running.as_ref();
        let is_fence = running.is_some_and(|running| running.job.action == Action::Fence);
        let outcome = match outcome {
            JobOutcome::Done(log) if is_fence => match self.set_fenced(true) {
                Ok(()) => JobOutcome::Done(log),
                Err(refusal) => JobOutcome::Refused(refusal.to_string()),
            },
            other => other,
        };
        self.jobs.end(&outcome);
    }

    fn begin_action(&mut self, action: &Action, who: &str) -> Result<ActionStart, Refusal> {
        if self.shutdown.is_started() {
            return Err(Refusal::Ending);
        }
        if let Action::CancelSwitchover = action {
            self.switchover.cancel().map_err(to_refusal)?;
            // The job of that switchover ends, before this one takes its place.
            self.tick_job();
            return Ok(ActionStart::Done("called off"));
        }
        if *action == Action::Fence && self.supervisor.phase() == Phase::Draining {
            self.set_fenced(true)?;
            self.send(ToCore::EndDrain);
            self.switchover.on_fenced();
            // The job of that switchover ends, before this one takes its place.
            self.jobs.finish(
                DONE,
                "the role has moved; the action fence has ended the drain",
            );
            return Ok(ActionStart::Done(FENCED));
        }
        if let Some(running) = &self.jobs.running {
            return Err(Refusal::Busy(running.job.id));
        }
        match action {
            Action::Demote => self.begin_switchover_action(None, None, who),
            Action::Switchover { to, strategy } => {
                self.begin_switchover_action(to.as_deref(), strategy.map(to_crd_strategy), who)
            }
            Action::Drill => {
                let started = self.begin_drill(who);
                started.map_err(|reason| Refusal::NotPossible(format!("skipped: {reason}")))?;
                Ok(ActionStart::Pending(WaitFor::Switchover))
            }
            Action::Promote => self.begin_promotion(),
            Action::Fence => self.begin_fence(who),
            Action::Unfence => {
                self.set_fenced(false)?;
                Ok(ActionStart::Done("it may be active again"))
            }
            Action::Pause => self.begin_pause(true),
            Action::Resume => self.begin_pause(false),
            Action::ReloadAsterisk => self.begin_reload(),
            Action::StartAsterisk | Action::StopAsterisk | Action::RestartAsterisk => {
                self.begin_process_action(action)
            }
            Action::CancelSwitchover => unreachable!("answered above"),
        }
    }

    fn begin_switchover_action(
        &mut self,
        to: Option<&str>,
        strategy: Option<SwitchoverStrategy>,
        who: &str,
    ) -> Result<ActionStart, Refusal> {
        let started = self.begin_switchover(to, strategy, Cause::Switchover, who);
        started.map_err(to_refusal)?;
        Ok(ActionStart::Pending(WaitFor::Switchover))
    }

    /// The dispatcher requests this only while no node is active.
    fn begin_promotion(&mut self) -> Result<ActionStart, Refusal> {
        if self.lockout.is_set() {
            return Err(fenced_refusal());
        }
        self.allow_manual_takeover();
        Ok(ActionStart::Pending(WaitFor::promotion(now())))
    }

    fn begin_pause(&mut self, is_paused: bool) -> Result<ActionStart, Refusal> {
        if self.config.resource_namespace().is_some() {
            let message = "spec.paused of the PbxCluster says so: change it there";
            return Err(Refusal::NotPossible(message.into()));
        }
        self.set_paused(is_paused);
        Ok(ActionStart::Done("this node alone: each has its own word"))
    }

    fn begin_reload(&mut self) -> Result<ActionStart, Refusal> {
        let is_idle = self.supervisor.phase() == Phase::Booted;
        if !is_idle || self.asterisk_config.settled().is_none() {
            let message = "Asterisk is not fully booted, or is reloading";
            return Err(Refusal::NotPossible(message.into()));
        }
        self.reload();
        Ok(ActionStart::Pending(WaitFor::Reload))
    }

    /// An active hands over first, and is not fenced if no node can take over.
    fn begin_fence(&mut self, who: &str) -> Result<ActionStart, Refusal> {
        if self.active_epoch.is_some() {
            return self.begin_switchover_action(None, None, who);
        }
        self.set_fenced(true)?;
        Ok(ActionStart::Done(FENCED))
    }

    fn set_fenced(&mut self, is_fenced: bool) -> Result<(), Refusal> {
        let written = self.lockout.set(is_fenced);
        written.map_err(|error| Refusal::NotPossible(error.to_string()))?;
        self.supervisor.set_halted(is_fenced);
        if is_fenced {
            self.send(ToCore::StopStandby);
        }
        Ok(())
    }

    fn begin_process_action(&mut self, action: &Action) -> Result<ActionStart, Refusal> {
        if self.active_epoch.is_some() {
            let message = "it serves: switch over first";
            return Err(Refusal::NotPossible(message.into()));
        }
        if self.lockout.is_set() {
            return Err(fenced_refusal());
        }
        self.supervisor.set_halted(*action == Action::StopAsterisk);
        if *action != Action::StartAsterisk {
            self.send(ToCore::StopStandby);
        }
        Ok(ActionStart::Done("ordered"))
    }
}

fn fenced_refusal() -> Refusal {
    Refusal::NotPossible("it is fenced: unfence it first".into())
}

fn command_name(action: &Action) -> String {
    match action {
        Action::Promote => "promote".into(),
        Action::Demote => "demote".into(),
        Action::Switchover { to: None, .. } => "switchover".into(),
        Action::Switchover { to: Some(node), .. } => format!("switchover {node}"),
        Action::CancelSwitchover => "cancel".into(),
        Action::Drill => "drill".into(),
        Action::StartAsterisk => "start".into(),
        Action::StopAsterisk => "stop".into(),
        Action::RestartAsterisk => "restart".into(),
        Action::ReloadAsterisk => "reload".into(),
        Action::Fence => "fence".into(),
        Action::Unfence => "unfence".into(),
        Action::Pause => "pause".into(),
        Action::Resume => "resume".into(),
    }
}

fn to_refusal(error: SwitchoverError) -> Refusal {
    match error {
        SwitchoverError::NoSuchNode(name) => Refusal::NoSuchNode(name),
        other => Refusal::NotPossible(other.to_string()),
    }
}

fn to_crd_strategy(strategy: Strategy) -> SwitchoverStrategy {
    match strategy {
        Strategy::Immediate => SwitchoverStrategy::Immediate,
        Strategy::Drain => SwitchoverStrategy::Drain,
        Strategy::WhenIdle => SwitchoverStrategy::WhenIdle,
        Strategy::Move => SwitchoverStrategy::Move,
    }
}
