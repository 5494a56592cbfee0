//! Replicates Asterisk's database (call forwards, do-not-disturb, agents, BLF states) from the active to every other node.
//!
//! ```text
//!  active's Asterisk ◄── AMI ── replica ══ stream ══► replica of a peer ── AMI ──► standby's Asterisk
//! ```
//!
//! The database is never opened: Asterisk sets no busy timeout, and a reader at the wrong moment makes it roll a second of writes back. So
//! all reads and writes go through Asterisk. Reading order: [`families`] (which keys), [`queries`] (the SQL), [`queue_members`] (queues),
//! [`change_log`] (all keys), [`cursors`] (each peer's position), [`replica`] (the pure state machine that joins these); around it
//! [`asterisk_client`] (the I/O) and this file's loop. Not here: the streams ([`crate::link`]), registrations ([`crate::registrations`]).

mod asterisk_client;
mod change_log;
mod cursors;
mod families;
mod queries;
mod queue_members;
mod replica;
mod runtime_state;
#[cfg(test)]
mod sample_tests;

use std::sync::Arc;
use std::time::Duration;

use pbx_asterisk::AsteriskProcess;
use pbx_support::clock::coalescing_timer::sleep_coalesced;
use pbx_support::clock::now;
use pbx_support::role::RoleState;
use tokio::sync::{mpsc, watch};
use tokio::task::AbortHandle;

use self::asterisk_client::AsteriskEvent;
use self::cursors::Batch;
use self::replica::Step;
pub use self::replica::{AstDbReplica, RestoreOutcome};
use crate::link::{LinkEvent, PeerLinks, Replicator};
use crate::metrics::KeyValueMetrics;
use crate::status::{ApplyState, Progress, ProgressReporter, SyncProgress};
use crate::task_queue::Job;

/// Capacity of the loop's event queue; senders wait when it is full.
const EVENT_QUEUE_CAPACITY: usize = 64;
/// Refresh interval of the lag gauge while there is a lag.
const LAG_REFRESH_INTERVAL: Duration = Duration::from_secs(1);
const IDLE_TIMEOUT: Duration = Duration::from_hours(1);
const UNREADABLE_MESSAGE: &str = "the active's Asterisk cannot read its database: see its log, move the role away, and delete its astdb.sqlite3 if that is corrupt";

pub struct Inputs {
    pub progress: ProgressReporter,
    /// This node's role.
    pub role: watch::Receiver<RoleState>,
    /// The running Asterisk, once it is fully booted.
    pub asterisk: watch::Receiver<Option<AsteriskProcess>>,
    /// This node runs an Asterisk as a standby too.
    pub is_hot: bool,
    pub links: PeerLinks,
    /// Requests to the replica from other tasks.
    pub jobs: mpsc::Receiver<Job<AstDbReplica>>,
    pub metrics: KeyValueMetrics,
}

enum Event {
    /// An event of the replication streams.
    Peer(LinkEvent<Batch>),
    /// A message from the Asterisk process with this number.
    Asterisk(u64, AsteriskEvent),
}

impl From<LinkEvent<Batch>> for Event {
    fn from(link_event: LinkEvent<Batch>) -> Self {
        Self::Peer(link_event)
    }
}

/// Replicates keys for as long as the sidecar lives.
pub async fn run(mut inputs: Inputs) {
    let (events, mut event_rx) = mpsc::channel(EVENT_QUEUE_CAPACITY);
    let mut replication = ReplicationTask {
        replica: AstDbReplica::default(),
        sync: SyncProgress::new(inputs.is_hot),
        is_active_unreadable: false,
        progress: inputs.progress,
        replicator: Replicator::start(inputs.links, &events),
        connection: None,
        events,
        metrics: inputs.metrics,
    };
    inputs.asterisk.mark_changed();
    inputs.role.mark_changed();
    loop {
        let wait = replication.drive();
        tokio::select! {
            event = event_rx.recv() => match event {
                Some(event) => replication.on_event(event),
                None => return,
            },
            Some(job) = inputs.jobs.recv() => job(&mut replication.replica),
            changed = inputs.role.changed() => {
                let role = *inputs.role.borrow_and_update();
                replication.replica.on_role_change(now(), role);
                replication.replicator.set_active(role.is_active);
                if changed.is_err() { return }
            }
            changed = inputs.asterisk.changed() => {
                let process = inputs.asterisk.borrow_and_update().clone();
                replication.on_asterisk_change(process);
                if changed.is_err() { return }
            }
            () = sleep_coalesced(wait) => {}
        }
    }
}

/// The replica, and the connections that carry out its steps.
struct ReplicationTask {
    replica: AstDbReplica,
    sync: SyncProgress,
    is_active_unreadable: bool,
    progress: ProgressReporter,
    replicator: Replicator<Batch>,
    connection: Option<AsteriskConnection>,
    events: mpsc::Sender<Event>,
    metrics: KeyValueMetrics,
}

/// The connection to one Asterisk process; closed on drop.
struct AsteriskConnection {
    process_number: u64,
    requests: mpsc::Sender<Step>,
    tasks: [AbortHandle; 2],
}

impl Drop for AsteriskConnection {
    fn drop(&mut self) {
        for task in &self.tasks {
            task.abort();
        }
    }
}

impl ReplicationTask {
    fn on_asterisk_change(&mut self, process: Option<AsteriskProcess>) {
        self.connection = None;
        self.replica.on_asterisk(now(), process.is_some());
        let Some(process) = process else { return };
        let (requests, request_rx) = mpsc::channel(1);
        let (asterisk_event, mut asterisk_rx) = mpsc::channel(1);
        let configured = Arc::clone(&process.built_config);
        let client_task = tokio::spawn(async move {
            asterisk_client::serve(&configured, request_rx, asterisk_event).await;
        });
        let (process_number, events) = (process.number, self.events.clone());
        let forwarder = tokio::spawn(async move {
            while let Some(asterisk_event) = asterisk_rx.recv().await {
                let _ = events
                    .send(Event::Asterisk(process_number, asterisk_event))
                    .await;
            }
        });
        self.connection = Some(AsteriskConnection {
            process_number,
            requests,
            tasks: [client_task.abort_handle(), forwarder.abort_handle()],
        });
    }

    fn on_event(&mut self, event: Event) {
        match event {
            Event::Peer(link_event) => match link_event {
                LinkEvent::Opened(seat) => self.replica.on_opened(seat),
                LinkEvent::Sent(seat) => self.replica.on_sent(seat),
                LinkEvent::Closed(seat) => self.replica.on_closed(seat),
                LinkEvent::Batch(batch) => {
                    self.sync.on_batch(batch.begins_list, batch.ends_list);
                    self.is_active_unreadable = batch.is_unreadable;
                    self.replica.on_batch(batch);
                    // Changes are missed from now on, as without a stream.
                    if self.is_active_unreadable {
                        self.replica.on_stream_ended(now());
                    }
                }
                LinkEvent::StreamEnded => {
                    self.is_active_unreadable = false;
                    self.sync.on_stream_ended();
                    self.replica.on_stream_ended(now());
                }
            },
            Event::Asterisk(process_number, asterisk_event) => {
                // Messages from an earlier Asterisk process are ignored.
                if self
                    .connection
                    .as_ref()
                    .is_none_or(|connection| connection.process_number != process_number)
                {
                    return;
                }
                match asterisk_event {
                    AsteriskEvent::QueryResult(result) => {
                        self.replica.on_query_result(now(), result);
                    }
                    AsteriskEvent::Done(succeeded) => {
                        self.sync.on_applied(succeeded);
                        self.replica.on_done(now(), succeeded);
                    }
                }
            }
        }
    }

    /// Runs all due steps; returns the time until the next one.
    fn drive(&mut self) -> Duration {
        while let Some(step) = self.replica.next_step(now()) {
            match step {
                Step::Replicate(seat, batch) => self.replicator.send(seat, batch),
                // Only one item is in flight per queue, so the queue has room.
                request => {
                    let connection = self.connection.as_ref();
                    if connection
                        .is_none_or(|connection| connection.requests.try_send(request).is_err())
                    {
                        self.replica.on_done(now(), false);
                    }
                }
            }
        }
        let lag = self.replica.lag(now());
        let progress = self.sync.progress(ApplyState {
            count: self.replica.count(),
            lag: self.replica.waits_for_asterisk().then_some(lag),
            is_complete: self.replica.is_applied(),
        });
        self.progress.report(if self.is_active_unreadable {
            Progress::Failed(UNREADABLE_MESSAGE.into())
        } else {
            progress
        });
        let count = i64::try_from(self.replica.count()).unwrap_or(i64::MAX);
        self.metrics.count.set(count);
        self.metrics.lag.set(lag.as_secs_f64());
        let due = self.replica.next_deadline().map(|at| at.since(now()));
        let refresh = (lag > Duration::ZERO).then_some(LAG_REFRESH_INTERVAL);
        [due, refresh]
            .into_iter()
            .flatten()
            .min()
            .unwrap_or(IDLE_TIMEOUT)
    }
}
