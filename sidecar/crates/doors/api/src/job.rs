//! The actions that clients request through an interface, and their progress as jobs.

use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use thiserror::Error;
use tokio::sync::oneshot;

/// An action that a node can be asked to carry out.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Action {
    /// This node becomes active: the current active hands over to it.
    Promote,
    /// This node ceases to be active.
    Demote,
    /// The role moves to the named node, or to the best standby.
    Switchover {
        /// The node that is to become active.
        to: Option<String>,
        /// How calls are handled; `None`: as configured.
        strategy: Option<Strategy>,
    },
    /// A switchover under way is called off, while that is possible.
    CancelSwitchover,
    /// A switchover that tests the standby.
    Drill,
    /// Asterisk of this node is started, if it may run.
    StartAsterisk,
    /// Asterisk of this node is stopped until it is started again.
    StopAsterisk,
    /// Asterisk of this node is stopped and started.
    RestartAsterisk,
    /// Asterisk of this node reads its configuration again.
    ReloadAsterisk,
    /// Takes this node out of service, even across a sidecar restart: it gives up the role if it is active, its Asterisk is stopped, and no node
    /// hands over to it.
    Fence,
    /// Returns a fenced node to service.
    Unfence,
    /// Serves without a majority, on the word that the other nodes are off.
    Force,
    /// Suspends automatic decisions; monitoring continues.
    Pause,
    /// The end of a pause.
    Resume,
}

/// A switchover's handling of calls.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Strategy {
    /// Moves at once; the old active's calls are dropped.
    Immediate,
    /// New calls go to the new active at once; existing calls may continue until the timeout.
    Drain,
    /// Waits until there are no calls, up to the timeout, then moves.
    WhenIdle,
    /// Moves at once, and the new active takes the calls over.
    Move,
}

/// A requested action, with its requester and reply channel.
#[derive(Debug)]
pub struct Request {
    /// The requested action.
    pub action: Action,
    /// The requester, for the audit log: the interface and its details of the client.
    pub who: String,
    /// The number of the job that was started, or the refusal.
    pub reply: oneshot::Sender<Result<u64, Refusal>>,
}

/// Why an action is not begun. Nothing has changed.
#[derive(Clone, Debug, PartialEq, Eq, Error, Serialize, Deserialize)]
pub enum Refusal {
    /// There is no node of that name.
    #[error("there is no node {0}: see the list of nodes")]
    NoSuchNode(String),
    /// The action is not possible on this node or in its current state.
    #[error("{0}")]
    NotPossible(String),
    /// Another job is under way.
    #[error("job {0} is under way: wait for its end or cancel it")]
    Busy(u64),
    /// The node is shutting down.
    #[error("this node is ending")]
    Ending,
}

impl Refusal {
    /// Stable, for metrics and answers.
    pub fn reason(&self) -> &'static str {
        match self {
            Self::NoSuchNode(_) => "NoSuchNode",
            Self::NotPossible(_) => "NotPossible",
            Self::Busy(_) => "Busy",
            Self::Ending => "Ending",
        }
    }
}

/// An action in progress, published at every change.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Job {
    /// Its number, unique within this sidecar process.
    pub id: u64,
    /// The requested action.
    pub action: Action,
    /// The requester.
    pub who: String,
    /// The job's state.
    pub state: JobState,
    /// The job's steps, in order.
    pub steps: Vec<Step>,
    /// When it left the queue.
    pub started_at: Option<Timestamp>,
    /// When it ended.
    pub finished_at: Option<Timestamp>,
}

/// The state of a job.
///
/// ```text
///  Pending ──► Running{current} ──► Finished
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum JobState {
    /// Waits for its turn.
    Pending,
    /// A step is running.
    Running {
        /// Index into `steps`.
        current: usize,
    },
    /// Ended: each step that was done has its return code.
    Finished,
}

/// One step of a job.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Step {
    /// As a command line would name it, such as `switchover office-1`.
    pub command: String,
    /// The step's output.
    pub log: String,
    /// 0 for success, otherwise an error code; `None` until the step ends.
    pub return_code: Option<i32>,
}

#[cfg(test)]
#[path = "job_sample_tests.rs"]
mod sample_tests;
