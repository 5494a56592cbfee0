//! The durable queue: each action is done once, or reported unknown.
//!
//! Reading order: `record.rs` (an action and its states), `scheduler.rs` (scheduling; pure), `store.rs` (the file), `list.rs` (listing), then this
//! file, the thread that joins them. Orders that arrive during a write are committed together, so a thousand actions cost a few commits.

mod list;
mod record;
#[cfg(test)]
mod sample_tests;
mod scheduler;
mod store;

use std::path::Path;
use std::sync::Arc;
use std::time::{SystemTime, UNIX_EPOCH};

use tokio::sync::{mpsc, oneshot};

pub use list::{Entry, Wanted};
pub use record::{Arrival, Record, State, actions_in};
use scheduler::Scheduler;
use store::Store;
pub use store::StoreError;

use crate::hub::Submission;
use crate::shell::{Handle, Told};

/// The capacity of the thread's inbox.
const ORDERS: usize = 256;
/// Orders in one transaction.
const BATCH: usize = 256;
/// The most requests that may wait for an action to end.
const WAITERS_LIMIT: usize = 1024;

/// Why an order was not carried out.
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
    OutOfOrder(String),
}

impl QueueError {
    /// A stable name for metrics and answers.
    pub fn reason(&self) -> &'static str {
        match self {
            Self::Full => "QueueFull",
            Self::KeyInUse { .. } => "KeyInUse",
            Self::OutOfOrder(_) => "QueueOutOfOrder",
        }
    }
}

type Reply<T> = oneshot::Sender<Result<T, QueueError>>;

enum Order {
    Arrive {
        arrivals: Vec<Arrival>,
        lane: Option<String>,
        reply: Reply<Taken>,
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
    Told(Told),
}

/// Actions that the queue has accepted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Taken {
    /// Their numbers.
    pub ids: Vec<u64>,
    /// The state of the existing record, if the idempotency key was already known.
    pub known: Option<State>,
}

/// A handle to the queue.
#[derive(Clone, Debug)]
pub struct Queue {
    orders: mpsc::Sender<Order>,
    store: Arc<Store>,
}

impl std::fmt::Debug for Order {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.write_str("Order")
    }
}

impl Queue {
    /// Opens the file and starts the queue's thread, which feeds the hub.
    pub fn start(path: &Path, hub: Handle) -> Result<Self, StoreError> {
        let store = Arc::new(Store::open(path)?);
        let (mut scheduler, unknown) = Scheduler::load(store.all()?, now_ms());
        scheduler.number_from(store.first_unused()?);
        store.write(&unknown, &[])?;
        let (orders, inbox) = mpsc::channel(ORDERS);
        let worker = Worker {
            scheduler,
            is_ready: false,
            store: store.clone(),
            waiters: Vec::new(),
            replies: Vec::new(),
            submissions: hub.submissions,
        };
        let ends = orders.downgrade();
        let mut told = hub.told;
        spawn("ami-queue", move || worker.run(inbox))?;
        spawn("ami-queue-ends", move || {
            while let Some(told) = told.blocking_recv() {
                let Some(orders) = ends.upgrade() else {
                    return;
                };
                if orders.blocking_send(Order::Told(told)).is_err() {
                    return;
                }
            }
        })?;
        Ok(Self { orders, store })
    }

    /// Queues all of the actions or none; they are on disk when this returns. Actions of one lane run in sequence.
    pub async fn arrive(
        &self,
        arrivals: Vec<Arrival>,
        lane: Option<String>,
    ) -> Result<Vec<u64>, QueueError> {
        let taken = self.order(|reply| Order::Arrive {
            arrivals,
            lane,
            reply,
        });
        Ok(taken.await?.ids)
    }

    /// Queues one action, or returns the existing record with the same user and key. The action is on disk when this returns.
    pub async fn arrive_once(&self, arrival: Arrival) -> Result<Taken, QueueError> {
        self.order(|reply| Order::Arrive {
            arrivals: vec![arrival],
            lane: None,
            reply,
        })
        .await
    }

    /// One user's records, newest first. They are read on another thread, so the queue is not blocked.
    pub async fn list(&self, wanted: Wanted) -> Result<Vec<Entry>, QueueError> {
        let store = self.store.clone();
        let read = tokio::task::spawn_blocking(move || store.list(&wanted));
        let read = read.await.expect("reading the list does not panic");
        read.map_err(|error| QueueError::OutOfOrder(error.to_string()))
    }

    /// The record of an action; `until_end` waits for a final state.
    pub async fn get(&self, id: u64, until_end: bool) -> Result<Option<Record>, QueueError> {
        self.order(|reply| Order::Get {
            id,
            until_end,
            reply,
        })
        .await
    }

    /// The progress of a lane. Blocks the calling thread.
    pub fn lane(&self, lane: &str) -> Result<Lane, QueueError> {
        let lane = lane.to_owned();
        block(&self.orders, |reply| Order::Lane { lane, reply })
    }

    /// The blocking form of [`Self::arrive`].
    pub fn arrive_blocking(
        &self,
        arrivals: Vec<Arrival>,
        lane: Option<String>,
    ) -> Result<Vec<u64>, QueueError> {
        let taken = block(&self.orders, |reply| Order::Arrive {
            arrivals,
            lane,
            reply,
        });
        Ok(taken?.ids)
    }

    async fn order<T>(&self, order: impl FnOnce(Reply<T>) -> Order) -> Result<T, QueueError> {
        let gone = || QueueError::OutOfOrder("its thread has ended".to_owned());
        let (reply, answer) = oneshot::channel();
        self.orders
            .send(order(reply))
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

fn block<T>(
    orders: &mpsc::Sender<Order>,
    order: impl FnOnce(Reply<T>) -> Order,
) -> Result<T, QueueError> {
    let gone = || QueueError::OutOfOrder("its thread has ended".to_owned());
    let (reply, answer) = oneshot::channel();
    orders
        .blocking_send(order(reply))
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
    replies: Vec<(Reply<Taken>, Taken)>,
    submissions: mpsc::Sender<Submission>,
}

impl Worker {
    fn run(mut self, mut inbox: mpsc::Receiver<Order>) {
        // The first batch is empty, so restored records are settled without waiting for an order.
        let mut batch = Vec::new();
        loop {
            for order in batch.drain(..) {
                self.carry_out(order);
            }
            if let Err(error) = self.settle() {
                tracing::error!(error = %error, "the AMI queue cannot be written: nothing more is taken or sent");
                return;
            }
            if inbox.blocking_recv_many(&mut batch, BATCH) == 0 {
                return;
            }
        }
    }

    fn carry_out(&mut self, order: Order) {
        match order {
            Order::Arrive {
                arrivals,
                lane,
                reply,
            } => match self.take_in(&arrivals, lane.as_deref()) {
                Ok(taken) => self.replies.push((reply, taken)),
                Err(error) => answer(reply, Err(error)),
            },
            Order::Get {
                id,
                until_end,
                reply,
            } => self.look_up(id, until_end, reply),
            Order::Lane { lane, reply } => answer(reply, self.lane(&lane)),
            Order::Told(Told::Ready(is_ready)) => self.is_ready = is_ready,
            Order::Told(Told::Begun(begun)) => {
                for begun in &begun {
                    self.scheduler.begin(begun);
                }
            }
            Order::Told(Told::Ended(outcomes)) => {
                for outcome in &outcomes {
                    self.scheduler.end(outcome, now_ms());
                }
            }
        }
    }

    fn take_in(&mut self, arrivals: &[Arrival], lane: Option<&str>) -> Result<Taken, QueueError> {
        for arrival in arrivals {
            if let Some(known) = self.known(arrival)? {
                return Ok(known);
            }
        }
        let ids = self.scheduler.arrive(arrivals, lane, now_ms());
        let ids = ids.ok_or(QueueError::Full)?;
        Ok(Taken { ids, known: None })
    }

    /// Looks for an earlier action with the same idempotency key.
    fn known(&self, arrival: &Arrival) -> Result<Option<Taken>, QueueError> {
        let Some(id) = self.scheduler.named(arrival) else {
            return Ok(None);
        };
        let record = match self.scheduler.open(id) {
            Some(record) => Some(record.clone()),
            None => self.read(id)?,
        };
        let Some(record) = record.filter(|record| record.is_of(arrival)) else {
            return Err(QueueError::KeyInUse { id });
        };
        // A record from the same batch is on disk before this reply is sent.
        let known = match record.state {
            State::New => State::Ready,
            state => state,
        };
        Ok(Some(Taken {
            ids: vec![id],
            known: Some(known),
        }))
    }

    fn read(&self, id: u64) -> Result<Option<Record>, QueueError> {
        let found = self.store.get(id);
        found.map_err(|error| QueueError::OutOfOrder(error.to_string()))
    }

    fn lane(&self, lane: &str) -> Result<Lane, QueueError> {
        if self.scheduler.is_lane_open(lane) {
            return Ok(Lane::Open);
        }
        let all = self.store.all();
        let mut records = all.map_err(|error| QueueError::OutOfOrder(error.to_string()))?;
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
    fn settle(&mut self) -> Result<(), StoreError> {
        let changes = self.scheduler.settle(self.is_ready, now_ms());
        if !changes.records.is_empty() || !changes.forgotten.is_empty() {
            self.store.write(&changes.records, &changes.forgotten)?;
        }
        for (reply, taken) in self.replies.drain(..) {
            answer(reply, Ok(taken));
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
