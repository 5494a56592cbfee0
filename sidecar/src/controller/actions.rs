//! Runs the actions requested through the doors: one job at a time, with every change of its state broadcast.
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

use super::awaited::{Active, Awaits, Facts, Outcome};
use super::{Services, now};
use crate::daemon::ToCore;
use crate::switchover::mover::Objection;

const DONE: i32 = 0;
const REFUSED: i32 = 1;
const NOT_IN_TIME: i32 = 2;

/// The ends of the queues to the doors, and the job under way.
pub struct Jobs {
    requests: mpsc::Receiver<Request>,
    told: broadcast::Sender<Arc<Job>>,
    numbers: Arc<AtomicU64>,
    under_way: Option<UnderWay>,
}

struct UnderWay {
    job: Job,
    awaits: Awaits,
}

/// The immediate result of starting an action.
enum Begun {
    /// The action is still running.
    Awaits(Awaits),
    /// The action has finished.
    Done(&'static str),
}

impl Jobs {
    /// Receives `requests` and broadcasts jobs on `told`, with IDs from `numbers`.
    pub fn new(
        requests: mpsc::Receiver<Request>,
        told: broadcast::Sender<Arc<Job>>,
        numbers: Arc<AtomicU64>,
    ) -> Self {
        Self {
            requests,
            told,
            numbers,
            under_way: None,
        }
    }

    /// The next request; stays pending once the doors are gone. Cancel-safe.
    pub(super) async fn next_request(&mut self) -> Request {
        match self.requests.recv().await {
            Some(request) => request,
            None => std::future::pending().await,
        }
    }

    /// When the job under way must have ended.
    pub(super) fn next_deadline(&self) -> Option<BootTime> {
        self.under_way.as_ref()?.awaits.deadline()
    }

    fn begin(&mut self, request: Request, command: String, awaits: Awaits) {
        let id = self.numbers.fetch_add(1, Ordering::Relaxed);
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
        self.tell(&job);
        job.state = JobState::Running { current: 0 };
        job.started_at = Some(Timestamp::now());
        self.tell(&job);
        self.under_way = Some(UnderWay { job, awaits });
    }

    fn end(&mut self, outcome: &Outcome) {
        match outcome {
            Outcome::Done(log) => self.finish(DONE, log),
            Outcome::Refused(log) => self.finish(REFUSED, log),
            Outcome::NotInTime(log) => self.finish(NOT_IN_TIME, log),
        }
    }

    fn finish(&mut self, return_code: i32, log: &str) {
        let Some(UnderWay { mut job, .. }) = self.under_way.take() else {
            return;
        };
        tracing::info!(job = job.id, return_code, log, "an action ended");
        job.state = JobState::Finished;
        job.finished_at = Some(Timestamp::now());
        for step in &mut job.steps {
            log.clone_into(&mut step.log);
            step.return_code = Some(return_code);
        }
        self.tell(&job);
    }

    /// Broadcasts the job; having no subscribers is fine.
    fn tell(&self, job: &Job) {
        let _ = self.told.send(Arc::new(job.clone()));
    }
}

impl Services {
    pub(super) fn on_request(&mut self, request: Request) {
        let command = command_of(&request.action);
        match self.begin_action(&request.action, &request.who) {
            Ok(Begun::Awaits(awaits)) => self.jobs.begin(request, command, awaits),
            Ok(Begun::Done(log)) => {
                self.jobs.begin(request, command, Awaits::Reload);
                self.jobs.finish(DONE, log);
            }
            Err(refusal) => drop(request.reply.send(Err(refusal))),
        }
    }

    /// Ends the current job once its awaited condition is met or has timed out.
    pub(super) fn tend_job(&mut self) {
        let Some(UnderWay { awaits, .. }) = &mut self.jobs.under_way else {
            return;
        };
        let view = *self.channels.view.borrow();
        let own = self.checked.settings.seat;
        let name = view.active.map(|seat| self.checked.name_of(seat));
        let active = match &name {
            None => Active::Nobody,
            Some(_) if view.active == Some(own) => Active::Own,
            Some(name) => Active::Other(name),
        };
        let progress = self.mover.progress().filter(|_| !self.mover.is_busy());
        let facts = Facts {
            now: now(),
            active,
            epoch: view.epoch,
            ended_move: progress.map(|ended| (ended.state, ended.message.as_str())),
        };
        if let Some(outcome) = awaits.look(facts) {
            self.end_job(outcome);
        }
    }

    /// Ends a reload job, with the reason if the reload failed.
    pub(super) fn end_reload_job(&mut self, failure: Option<&str>) {
        let is_awaited = self
            .jobs
            .under_way
            .as_ref()
            .is_some_and(|under_way| under_way.awaits == Awaits::Reload);
        if is_awaited {
            let code = failure.map_or(DONE, |_| REFUSED);
            self.jobs.finish(code, failure.unwrap_or("reloaded"));
        }
    }

    /// Ends the job. If its handover was for a fence action, the node is fenced now.
    fn end_job(&mut self, outcome: Outcome) {
        let under_way = self.jobs.under_way.as_ref();
        let is_fence = under_way.is_some_and(|under_way| under_way.job.action == Action::Fence);
        let outcome = match outcome {
            Outcome::Done(log) if is_fence => match self.set_fenced(true) {
                Ok(()) => Outcome::Done(log),
                Err(refusal) => Outcome::Refused(refusal.to_string()),
            },
            other => other,
        };
        self.jobs.end(&outcome);
    }

    fn begin_action(&mut self, action: &Action, who: &str) -> Result<Begun, Refusal> {
        if self.ending.is_begun() {
            return Err(Refusal::Ending);
        }
        if let Action::CancelSwitchover = action {
            self.mover.cancel().map_err(refusal_of)?;
            // The job of that switchover ends, before this one takes its place.
            self.tend_job();
            return Ok(Begun::Done("called off"));
        }
        if let Some(under_way) = &self.jobs.under_way {
            return Err(Refusal::Busy(under_way.job.id));
        }
        match action {
            Action::Demote => self.begin_move(None, None, who),
            Action::Switchover { to, strategy } => {
                self.begin_move(to.as_deref(), strategy.map(strategy_of), who)
            }
            Action::Drill => {
                let begun = self.begin_drill(who);
                begun.map_err(|reason| Refusal::NotPossible(format!("skipped: {reason}")))?;
                Ok(Begun::Awaits(Awaits::Move))
            }
            Action::Promote => self.begin_promotion(),
            Action::Fence => self.begin_fence(who),
            Action::Unfence => {
                self.set_fenced(false)?;
                Ok(Begun::Done("it may be active again"))
            }
            Action::Pause => self.begin_pause(true),
            Action::Resume => self.begin_pause(false),
            Action::ReloadAsterisk => self.begin_reload(),
            Action::StartAsterisk | Action::StopAsterisk | Action::RestartAsterisk => {
                self.begin_life(action)
            }
            Action::CancelSwitchover => unreachable!("answered above"),
        }
    }

    fn begin_move(
        &mut self,
        to: Option<&str>,
        strategy: Option<SwitchoverStrategy>,
        who: &str,
    ) -> Result<Begun, Refusal> {
        let begun = self.begin_switchover(to, strategy, Cause::Switchover, who);
        begun.map_err(refusal_of)?;
        Ok(Begun::Awaits(Awaits::Move))
    }

    /// The doors ask for it only while no node is active.
    fn begin_promotion(&mut self) -> Result<Begun, Refusal> {
        if self.lockout.is_set() {
            return Err(fenced());
        }
        self.take_over_by_word();
        Ok(Begun::Awaits(Awaits::role(now())))
    }

    fn begin_pause(&mut self, is_paused: bool) -> Result<Begun, Refusal> {
        if self.road.is_some() {
            let message = "spec.paused of the PbxCluster says so: change it there";
            return Err(Refusal::NotPossible(message.into()));
        }
        self.set_paused(is_paused);
        Ok(Begun::Done("this node alone: each has its own word"))
    }

    fn begin_reload(&mut self) -> Result<Begun, Refusal> {
        let is_idle = self.supervisor.phase() == Phase::Booted;
        if !is_idle || self.files.settled().is_none() {
            let message = "Asterisk is not fully booted, or is reloading";
            return Err(Refusal::NotPossible(message.into()));
        }
        self.reload();
        Ok(Begun::Awaits(Awaits::Reload))
    }

    /// An active hands over first, and is not fenced if no node can take over.
    fn begin_fence(&mut self, who: &str) -> Result<Begun, Refusal> {
        if self.active_epoch.is_some() {
            return self.begin_move(None, None, who);
        }
        self.set_fenced(true)?;
        Ok(Begun::Done("it is kept out until it is unfenced"))
    }

    fn set_fenced(&mut self, is_fenced: bool) -> Result<(), Refusal> {
        let written = self.lockout.set(is_fenced);
        written.map_err(|error| Refusal::NotPossible(error.to_string()))?;
        self.supervisor.halt(is_fenced);
        if is_fenced {
            self.send(ToCore::StopSlack);
        }
        Ok(())
    }

    fn begin_life(&mut self, action: &Action) -> Result<Begun, Refusal> {
        if self.active_epoch.is_some() {
            let message = "it serves: switch over first";
            return Err(Refusal::NotPossible(message.into()));
        }
        if self.lockout.is_set() {
            return Err(fenced());
        }
        self.supervisor.halt(*action == Action::StopAsterisk);
        if *action != Action::StartAsterisk {
            self.send(ToCore::StopSlack);
        }
        Ok(Begun::Done("ordered"))
    }
}

fn fenced() -> Refusal {
    Refusal::NotPossible("it is fenced: unfence it first".into())
}

fn command_of(action: &Action) -> String {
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

fn refusal_of(objection: Objection) -> Refusal {
    match objection {
        Objection::NoSuchNode(name) => Refusal::NoSuchNode(name),
        other => Refusal::NotPossible(other.to_string()),
    }
}

fn strategy_of(strategy: Strategy) -> SwitchoverStrategy {
    match strategy {
        Strategy::Immediate => SwitchoverStrategy::Immediate,
        Strategy::Drain => SwitchoverStrategy::Drain,
        Strategy::WhenIdle => SwitchoverStrategy::WhenIdle,
        Strategy::Move => SwitchoverStrategy::Move,
    }
}
