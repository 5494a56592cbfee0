//! The durable queue: each action is done once, or reported unknown.
//!
//! Reading order: `record.rs` (an action and its states), `scheduler.rs` (scheduling; pure), `store.rs` (the file), `list.rs` (listing), then this
//! file, the thread that joins them. Requests that arrive during a write are committed together, so a thousand actions cost a few commits.

mod list;
mod record;
#[cfg(test)]
mod sample_tests;
mod scheduler;
mod store;

use std::path::Path;
use std::sync::Arc;
use std::time::{SystemTime, UNIX_EPOCH};

use tokio::sync::{mpsc, oneshot, watch};

pub use list::{Entry, ListFilter};
pub use record::{NewAction, Record, State, parse_actions};
use scheduler::Scheduler;
use store::Store;
pub use store::StoreError;

use crate::hub::Submission;
use crate::shell::{Handle, HubEvent};

/// The capacity of the thread's inbox.
const INBOX_CAPACITY: usize = 256;
/// Requests in one transaction.
const BATCH_SIZE: usize = 256;
/// The most requests that may wait for an action to end.
const WAITERS_LIMIT: usize = 1024;

/// Why a request was not carried out.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum QueueError {
    /// Too many actions are waiting.
    #[error("the queue is full: wait for some actions to end")]
    Full,
    /// The idempotency key belongs to a different action.
    #[error(
        "the Idempotency-Key stands for another action, record {id}: give each new action a key of its own"
    )]
    KeyInUse {
        /// The record with that key.
        id: u64,
    },
    /// The file cannot be used.
    #[error("the queue is out of order: {0}")]
    Unavailable(String),
}

impl QueueError {
    /// A stable name for metrics and answers.
    pub fn reason(&self) -> &'static str {
        match self {
            Self::Full => "QueueFull",
            Self::KeyInUse { .. } => "KeyInUse",
            Self::Unavailable(_) => "QueueOutOfOrder",
        }
    }
}

type Reply<T> = oneshot::Sender<Result<T, QueueError>>;

enum Request {
    Enqueue {
        arrivals: Vec<NewAction>,
        lane: Option<String>,
        reply: Reply<Enqueued>,
    },
    Get {
        id: u64,
        until_end: bool,
        reply: Reply<Option<Record>>,
    },
    Lane {
        lane: String,
        reply: Reply<Lane>,
    },
    Hub(HubEvent),
}

/// Actions that the queue has accepted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Enqueued {
    /// Their numbers.
    pub ids: Vec<u64>,
    /// The state of the existing record, if the idempotency key was already known.
    pub known: Option<State>,
}

/// A handle to the queue.
#[derive(Clone, Debug)]
pub struct Queue {
    requests: mpsc::Sender<Request>,
    store: Arc<Store>,
}

impl std::fmt::Debug for Request {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.write_str("Request")
    }
}

impl Queue {
    /// Opens the file and starts the queue's thread, which feeds the hub.
    pub fn start(path: &Path, hub: Handle) -> Result<Self, StoreError> {
        let store = Arc::new(Store::open(path)?);
        let (mut scheduler, unknown) = Scheduler::load(store.all()?, now_ms());
        scheduler.skip_ids_below(store.first_unused()?);
        store.write(&unknown, &[])?;
        let (requests, inbox) = mpsc::channel(INBOX_CAPACITY);
        let worker = Worker::new(scheduler, store.clone(), hub.submissions, hub.has_queued);
        let weak_requests = requests.downgrade();
        let mut notifications = hub.notifications;
        spawn("ami-queue", move || worker.run(inbox))?;
        spawn("ami-queue-ends", move || {
            while let Some(notifications) = notifications.blocking_recv() {
                let Some(requests) = weak_requests.upgrade() else {
                    return;
                };
                if requests.blocking_send(Request::Hub(notifications)).is_err() {
                    return;
                }
            }
        })?;
        Ok(Self { requests, store })
    }

    /// Queues all of the actions or none; they are on disk when this returns. Actions of one lane run in sequence.
    pub async fn enqueue(
        &self,
        arrivals: Vec<NewAction>,
        lane: Option<String>,
    ) -> Result<Vec<u64>, QueueError> {
        let enqueued = self.request(|reply| Request::Enqueue {
            arrivals,
            lane,
            reply,
        });
        Ok(enqueued.await?.ids)
    }

    /// Queues one action, or returns the existing record with the same user and key. The action is on disk when this returns.
    pub async fn enqueue_once(&self, arrival: NewAction) -> Result<Enqueued, QueueError> {
        self.request(|reply| Request::Enqueue {
            arrivals: vec![arrival],
            lane: None,
            reply,
        })
        .await
    }

    /// One user's records, newest first. They are read on another thread, so the queue is not blocked.
    pub async fn list(&self, filter: ListFilter) -> Result<Vec<Entry>, QueueError> {
        let store = self.store.clone();
        let read = tokio::task::spawn_blocking(move || store.list(&filter));
        let read = read.await.expect("reading the list does not panic");
        read.map_err(|error| QueueError::Unavailable(error.to_string()))
    }

    /// The record of an action; `until_end` waits for a final state.
    pub async fn get(&self, id: u64, until_end: bool) -> Result<Option<Record>, QueueError> {
        self.request(|reply| Request::Get {
            id,
            until_end,
            reply,
        })
        .await
    }

    /// The progress of a lane. Blocks the calling thread.
    pub fn lane(&self, lane: &str) -> Result<Lane, QueueError> {
        let lane = lane.to_owned();
        request_blocking(&self.requests, |reply| Request::Lane { lane, reply })
    }

    /// The blocking form of [`Self::enqueue`].
    pub fn enqueue_blocking(
        &self,
        arrivals: Vec<NewAction>,
        lane: Option<String>,
    ) -> Result<Vec<u64>, QueueError> {
        let enqueued = request_blocking(&self.requests, |reply| Request::Enqueue {
            arrivals,
            lane,
            reply,
        });
        Ok(enqueued?.ids)
    }

    async fn request<T>(&self, request: impl FnOnce(Reply<T>) -> Request) -> Result<T, QueueError> {
        let gone = || QueueError::Unavailable("its thread has ended".to_owned());
        let (reply, answer) = oneshot::channel();
        self.requests
            .send(request(reply))
            .await
            .map_err(|_closed| gone())?;
        answer.await.map_err(|_closed| gone())?
    }
}

/// The progress of a lane.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Lane {
    /// The lane was never queued, or all its records have expired.
    Unknown,
    /// The lane has an unfinished action.
    Open,
    /// All actions have ended; these are their records, by number.
    Ended(Vec<Record>),
}

fn request_blocking<T>(
    requests: &mpsc::Sender<Request>,
    request: impl FnOnce(Reply<T>) -> Request,
) -> Result<T, QueueError> {
    let gone = || QueueError::Unavailable("its thread has ended".to_owned());
    let (reply, answer) = oneshot::channel();
    requests
        .blocking_send(request(reply))
        .map_err(|_closed| gone())?;
    answer.blocking_recv().map_err(|_closed| gone())?
}

fn spawn(name: &str, run: impl FnOnce() + Send + 'static) -> Result<(), StoreError> {
    let spawned = std::thread::Builder::new().name(name.into()).spawn(run);
    spawned.map(drop).map_err(StoreError::Thread)
}

struct Worker {
    scheduler: Scheduler,
    /// Whether there is an Asterisk that takes actions.
    is_ready: bool,
    store: Arc<Store>,
    waiters: Vec<(u64, Reply<Option<Record>>)>,
    /// Replies held back until their actions are on disk.
    replies: Vec<(Reply<Enqueued>, Result<Enqueued, QueueError>)>,
    /// Requests for a record, held back too: a state that a client was told must be in the listings, and outlast a restart.
    lookups: Vec<(u64, bool, Reply<Option<Record>>)>,
    submissions: mpsc::Sender<Submission>,
    has_queued: watch::Sender<bool>,
}

impl Worker {
    fn new(
        scheduler: Scheduler,
        store: Arc<Store>,
        submissions: mpsc::Sender<Submission>,
        has_queued: watch::Sender<bool>,
    ) -> Self {
        Self {
            scheduler,
            is_ready: false,
            store,
            waiters: Vec::new(),
            replies: Vec::new(),
            lookups: Vec::new(),
            submissions,
            has_queued,
        }
    }

    fn run(mut self, mut inbox: mpsc::Receiver<Request>) {
        // The first batch is empty, so restored records are settled without waiting for a request.
        let mut batch = Vec::new();
        loop {
            for request in batch.drain(..) {
                self.handle(request);
            }
            if let Err(error) = self.commit() {
                tracing::error!(error = %error, "the AMI queue cannot be written: no more actions are accepted or sent");
                return;
            }
            if inbox.blocking_recv_many(&mut batch, BATCH_SIZE) == 0 {
                return;
            }
        }
    }

    fn handle(&mut self, request: Request) {
        match request {
            Request::Enqueue {
                arrivals,
                lane,
                reply,
            } => {
                let accepted = self.accept(&arrivals, lane.as_deref());
                self.replies.push((reply, accepted));
            }
            Request::Get {
                id,
                until_end,
                reply,
            } => self.lookups.push((id, until_end, reply)),
            Request::Lane { lane, reply } => answer(reply, self.lane(&lane)),
            Request::Hub(HubEvent::Ready(is_ready)) => self.is_ready = is_ready,
            Request::Hub(HubEvent::Originated(originated)) => {
                for originated in &originated {
                    self.scheduler.on_channel(originated);
                }
            }
            Request::Hub(HubEvent::Ended(outcomes)) => {
                for outcome in &outcomes {
                    self.scheduler.on_outcome(outcome, now_ms());
                }
            }
        }
    }

    fn accept(
        &mut self,
        arrivals: &[NewAction],
        lane: Option<&str>,
    ) -> Result<Enqueued, QueueError> {
        for arrival in arrivals {
            if let Some(known) = self.find_by_key(arrival)? {
                return Ok(known);
            }
        }
        let ids = self.scheduler.enqueue(arrivals, lane, now_ms());
        let ids = ids.ok_or(QueueError::Full)?;
        Ok(Enqueued { ids, known: None })
    }

    /// Looks for an earlier action with the same idempotency key.
    fn find_by_key(&self, arrival: &NewAction) -> Result<Option<Enqueued>, QueueError> {
        let Some(id) = self.scheduler.by_key(arrival) else {
            return Ok(None);
        };
        let record = match self.scheduler.open(id) {
            Some(record) => Some(record.clone()),
            None => self.read(id)?,
        };
        let Some(record) = record.filter(|record| record.has_same_action(arrival)) else {
            return Err(QueueError::KeyInUse { id });
        };
        // A record from the same batch is on disk before this reply is sent.
        let known = match record.state {
            State::New => State::Ready,
            state => state,
        };
        Ok(Some(Enqueued {
            ids: vec![id],
            known: Some(known),
        }))
    }

    fn read(&self, id: u64) -> Result<Option<Record>, QueueError> {
        let found = self.store.get(id);
        found.map_err(|error| QueueError::Unavailable(error.to_string()))
    }

    fn lane(&self, lane: &str) -> Result<Lane, QueueError> {
        if self.scheduler.is_lane_open(lane) {
            return Ok(Lane::Open);
        }
        let all = self.store.all();
        let mut records = all.map_err(|error| QueueError::Unavailable(error.to_string()))?;
        records.retain(|record| record.lane.as_deref() == Some(lane));
        Ok(if records.is_empty() {
            Lane::Unknown
        } else {
            Lane::Ended(records)
        })
    }

    fn look_up(&mut self, id: u64, until_end: bool, reply: Reply<Option<Record>>) {
        let open = self.scheduler.open(id);
        match open {
            Some(record) if !record.state.is_final() && until_end => {
                self.waiters.retain(|(_, reply)| !reply.is_closed());
                if self.waiters.len() < WAITERS_LIMIT {
                    self.waiters.push((id, reply));
                } else {
                    answer(reply, Ok(Some(record.clone())));
                }
            }
            Some(record) => answer(reply, Ok(Some(record.clone()))),
            None => answer(reply, self.read(id)),
        }
    }

    /// Writes the changes to disk; only then submits actions to the hub and answers waiting requests.
    fn commit(&mut self) -> Result<(), StoreError> {
        let changes = self.scheduler.take_changes(self.is_ready, now_ms());
        self.has_queued.send_replace(self.scheduler.has_open());
        if !changes.records.is_empty() || !changes.expired.is_empty() {
            self.store.write(&changes.records, &changes.expired)?;
        }
        for (reply, accepted) in self.replies.drain(..) {
            answer(reply, accepted);
        }
        for (id, until_end, reply) in std::mem::take(&mut self.lookups) {
            self.look_up(id, until_end, reply);
        }
        for submission in changes.submissions {
            // The hub ends only with the process.
            self.submissions.blocking_send(submission).ok();
        }
        for record in changes
            .records
            .iter()
            .filter(|record| record.state.is_final())
        {
            let waiting = self.waiters.extract_if(.., |(id, _)| *id == record.id);
            for (_, reply) in waiting {
                answer(reply, Ok(Some(record.clone())));
            }
        }
        Ok(())
    }
}

/// Replies, unless the caller has stopped waiting.
fn answer<T>(reply: Reply<T>, result: Result<T, QueueError>) {
    reply.send(result).ok();
}

fn now_ms() -> u64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH);
    since.map_or(0, |since| since.as_millis() as u64)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::class::Classes;
    use crate::hub::{Completion, Outcome};

    #[test]
    fn lookup_is_answered_only_after_the_result_is_committed() {
        let folder = tempfile::tempdir().unwrap();
        let store = Arc::new(Store::open(&folder.path().join("queue")).unwrap());
        let (submissions, _hub) = mpsc::channel(1);
        let mut worker = Worker::new(
            Scheduler::default(),
            store.clone(),
            submissions,
            watch::Sender::new(false),
        );
        let ping = NewAction::new(vec!["Action: Ping".into()], Classes::ALL).unwrap();
        let id = worker.accept(&[ping], None).unwrap().ids[0];
        worker.handle(Request::Hub(HubEvent::Ready(true)));
        worker.commit().unwrap();

        worker.handle(Request::Hub(HubEvent::Ended(vec![Outcome {
            number: id,
            completion: Completion::Answered { is_success: false },
            answer: b"Response: Error\r\n\r\n".to_vec(),
        }])));
        let answers = [false, true].map(|until_end| {
            let (reply, mut answer) = oneshot::channel();
            worker.handle(Request::Get {
                id,
                until_end,
                reply,
            });
            assert_eq!(answer.try_recv(), Err(oneshot::error::TryRecvError::Empty));
            answer
        });
        worker.commit().unwrap();
        let stored = store.get(id).unwrap().unwrap();
        assert_eq!(stored.state, State::Failed);
        for mut answer in answers {
            assert_eq!(answer.try_recv(), Ok(Ok(Some(stored.clone()))));
        }
    }
}
