//! Tracks the actions requested by clients: one job at a time, with every change of its state broadcast.
//!
//! ```text
//!  request ──► Pending ──► Running ──► Finished        a step's code: 0 done, 1 refused by the core, 2 not done in time
//! ```

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use k8s_openapi::jiff::Timestamp;
use pbx_api::{Job, JobState, Request, Step};
use pbx_core::BootTime;
use tokio::sync::{broadcast, mpsc};

use super::job_completion::{ActiveNode, JobOutcome, Observed, WaitFor};
use crate::controller::context::Context;
use crate::controller::now;
use crate::daemon::CoreView;
use crate::switchover::state_machine::Switchover;

pub(super) const DONE: i32 = 0;

const REFUSED: i32 = 1;

const TIMED_OUT: i32 = 2;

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
    pub(crate) async fn next_request(&mut self) -> Request {
        match self.requests.recv().await {
            Some(request) => request,
            None => std::future::pending().await,
        }
    }

    /// When the job under way must have ended.
    pub(crate) fn next_deadline(&self) -> Option<BootTime> {
        self.running.as_ref()?.wait_for.deadline()
    }

    pub(crate) fn begin(&mut self, request: Request, command: String, wait_for: WaitFor) {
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

    pub(crate) fn end(&mut self, outcome: &JobOutcome) {
        match outcome {
            JobOutcome::Done(log) => self.finish(DONE, log),
            JobOutcome::Refused(log) => self.finish(REFUSED, log),
            JobOutcome::TimedOut(log) => self.finish(TIMED_OUT, log),
        }
    }

    pub(crate) fn finish(&mut self, return_code: i32, log: &str) {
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
    pub(crate) fn broadcast(&mut self) {
        for job in self.unsent.drain(..) {
            let _ = self.updates.send(job);
        }
    }

    pub(crate) fn running(&self) -> Option<&Job> {
        self.running.as_ref().map(|running| &running.job)
    }

    /// Ends a reload job, with the reason if the reload failed.
    pub(crate) fn end_reload(&mut self, failure: Option<&str>) {
        let is_awaited = self
            .running
            .as_ref()
            .is_some_and(|running| running.wait_for == WaitFor::Reload);
        if is_awaited {
            let code = failure.map_or(DONE, |_| REFUSED);
            self.finish(code, failure.unwrap_or("reloaded"));
        }
    }

    /// The outcome of the job under way, once it has one.
    pub(crate) fn outcome(
        &mut self,
        context: &Context,
        view: &CoreView,
        switchover: &Switchover,
    ) -> Option<JobOutcome> {
        let wait_for = &mut self.running.as_mut()?.wait_for;
        let own = context.config.settings.seat;
        let name = view.active.map(|seat| context.config.name_of(seat));
        let active = match &name {
            None => ActiveNode::Nobody,
            Some(_) if view.active == Some(own) => ActiveNode::Own,
            Some(name) => ActiveNode::Other(name),
        };
        let progress = switchover.progress().filter(|_| !switchover.is_busy());
        let observed = Observed {
            now: now(),
            active,
            epoch: view.epoch,
            finished_switchover: progress.map(|ended| (ended.state, ended.message.as_str())),
        };
        wait_for.check(observed)
    }
}
