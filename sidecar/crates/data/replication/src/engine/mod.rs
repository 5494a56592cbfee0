//! Runs the [rules](crate::rules) for one kind of data, on a thread of its own that owns the index and the [`Store`].
//!
//! ```text
//!  scan the store ─► flush, commit ─► write pending items ─► flush, commit ─► send to the peers ─► report ─► wait
//! ```
//!
//! So the index never claims what a power cut can take away, and a peer hears of a change only once it is durable here.

mod index_file;
mod report;
mod store;
pub mod streams;
mod unavailable_retry;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use pbx_core::BootTime;
use pbx_support::clock::coalescing_timer::sleep_coalesced;
use pbx_support::clock::now;
use pbx_support::role::{REPLICATION_DELAY, RoleState};
use pbx_support::task_queue::Job;
use pbx_support::watch::LatestAndUpdate as _;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::sleep;

use self::index_file::{IndexFile, new_index};
pub use self::report::Notice;
use self::report::{Lag, MISSING_DELAY, Scans};
pub use self::store::{Scan, Store};
use self::streams::{StreamEvent, Streams};
use self::unavailable_retry::UnavailableRetry;
use crate::SyncRequest;
use crate::metrics::KindMetrics;
use crate::random;
use crate::rules::{Key, Obstacle, Position, Replica, Value};
use crate::status::ProgressReporter;

/// Senders wait when the queue is full.
const EVENT_QUEUE_CAPACITY: usize = 16;
/// Items that could not be stored are tried again after this, and so is a commit.
const RETRY_INTERVAL: Duration = Duration::from_secs(5);
/// An item that no node has had for this long counts as deleted.
const MISSING_TIMEOUT: Duration = Duration::from_hours(24);
/// How often the lag, the retries and the notices are looked at while there are any.
const TICK_INTERVAL: Duration = Duration::from_secs(1);

/// What the engine follows, and where it reports.
pub struct Inputs<S: Store> {
    /// The kind of data; also names the thread.
    pub name: &'static str,
    /// Where the index is kept; `None`: in memory only.
    pub index_path: Option<PathBuf>,
    pub holds_data: bool,
    /// Says, before the data is read, whether a release without versions has run on this node since the index was written.
    pub was_downgraded: Option<oneshot::Receiver<bool>>,
    pub seats: Vec<usize>,
    pub streams: Streams,
    pub role: watch::Receiver<RoleState>,
    /// The Asterisk that served here may still write.
    pub is_writing: watch::Receiver<bool>,
    pub sync_requests: mpsc::Receiver<SyncRequest>,
    pub jobs: mpsc::Receiver<Job<Node<S>>>,
    pub progress: ProgressReporter,
    pub metrics: KindMetrics,
}

/// One kind of data on this node. Jobs of other tasks run on it.
pub struct Node<S: Store> {
    pub replica: Replica<S::Value>,
    pub store: S,
    /// This node has had all of an active's items since its start.
    pub was_level: bool,
    file: Option<IndexFile>,
    commit_error: Option<String>,
    commit_at: BootTime,
    /// The index could not be read, or was replaced.
    reset: Notice,
    /// Since when the active has lacked a content that no connected peer has, and one such item.
    unavailable: Option<(BootTime, Key)>,
}

/// Starts the thread, which makes the store and runs as long as the sidecar.
pub fn spawn<S: Store>(mut inputs: Inputs<S>, store: impl FnOnce() -> S + Send + 'static) {
    let name = inputs.name;
    let started = pbx_asterisk::disk_thread::spawn_runtime(name, move || async move {
        let was_downgraded = inputs.was_downgraded.take();
        let mut engine = Engine::new(inputs, store());
        if let Some(was_downgraded) = was_downgraded
            && was_downgraded.await == Ok(true)
        {
            engine.node.replica.forget_versions();
        }
        engine.run().await;
    });
    if let Err(error) = started {
        tracing::error!(%error, data = name, "cannot start a thread: this data is not replicated");
    }
}

struct Engine<S: Store> {
    node: Node<S>,
    role: watch::Receiver<RoleState>,
    is_writing: watch::Receiver<bool>,
    sync_requests: mpsc::Receiver<SyncRequest>,
    jobs: mpsc::Receiver<Job<Node<S>>>,
    progress: ProgressReporter,
    metrics: KindMetrics,
    events: mpsc::Receiver<StreamEvent<S::Value>>,
    outgoing: BTreeMap<usize, mpsc::Sender<Vec<u8>>>,
    /// Each with this node's position, once the scan for it has ended.
    syncs: Vec<(SyncRequest, Option<Position>)>,
    lag: Lag,
    scans: Scans,
    retry_at: BootTime,
    unavailable_retry: UnavailableRetry,
    /// Since when all peers have been connected.
    all_heard_since: Option<BootTime>,
    /// The epoch of the last active.
    epoch: u64,
    /// After a promotion, no node sends anything until then. The scan does not wait: a deletion counts only once the first scan has ended.
    send_at: Option<BootTime>,
}

impl<S: Store> Engine<S> {
    fn new(inputs: Inputs<S>, store: S) -> Self {
        let mut reset = Notice::default();
        let (file, index) = match inputs.index_path.filter(|_| inputs.holds_data) {
            Some(path) => {
                let (file, index, error) = IndexFile::load(path);
                if let Some(why) = error {
                    reset.set(now(), why);
                }
                (Some(file), index)
            }
            None => (None, new_index()),
        };
        let (event_tx, events) = mpsc::channel(EVENT_QUEUE_CAPACITY);
        streams::connect(inputs.streams, &inputs.seats, &event_tx);
        Self {
            node: Node {
                replica: Replica::new(index, &inputs.seats, inputs.holds_data, random()),
                store,
                was_level: false,
                file,
                commit_error: None,
                commit_at: now(),
                reset,
                unavailable: None,
            },
            role: inputs.role,
            is_writing: inputs.is_writing,
            sync_requests: inputs.sync_requests,
            jobs: inputs.jobs,
            progress: inputs.progress,
            metrics: inputs.metrics,
            events,
            outgoing: BTreeMap::new(),
            syncs: Vec::new(),
            lag: Lag::default(),
            scans: Scans::default(),
            retry_at: now(),
            unavailable_retry: UnavailableRetry::new(now()),
            all_heard_since: None,
            epoch: 0,
            send_at: None,
        }
    }

    async fn run(mut self) {
        self.on_role();
        loop {
            let has_timers = self.step().await;
            let send_in = self.send_at.map(|at| at.since(now()));
            let Node { replica, store, .. } = &mut self.node;
            let is_alive = tokio::select! {
                changed = self.role.changed() => changed.is_ok(),
                changed = self.is_writing.changed() => changed.is_ok(),
                Some(event) = self.events.recv() => { self.on_event(event); true }
                Some(job) = self.jobs.recv() => { job(&mut self.node); true }
                Some(request) = self.sync_requests.recv() => {
                    self.node.store.request_scan();
                    self.syncs.push((request, None));
                    true
                }
                () = store.ready(replica), if replica.holds_data() => true,
                () = sleep_coalesced(TICK_INTERVAL), if has_timers => true,
                () = sleep(send_in.unwrap_or_default()), if send_in.is_some() => true,
            };
            if !is_alive {
                return;
            }
            self.on_role();
            // Several batches share one commit.
            for _ in 0..EVENT_QUEUE_CAPACITY {
                let Ok(event) = self.events.try_recv() else {
                    break;
                };
                self.on_event(event);
            }
        }
    }

    fn on_role(&mut self) {
        let role = self.role.latest_and_update();
        let is_writing = self.is_writing.latest_and_update();
        let Node { replica, store, .. } = &mut self.node;
        let was_writing = replica.is_writing();
        if role.has_active && std::mem::replace(&mut self.epoch, role.epoch) != role.epoch {
            self.send_at = Some(now().after(REPLICATION_DELAY));
        }
        replica.set_node_count(role.node_count.unwrap_or(usize::MAX));
        replica.on_role(role.is_active.then_some(role.epoch), is_writing, random());
        if was_writing != replica.is_writing() {
            store.request_scan();
        }
    }

    fn on_event(&mut self, event: StreamEvent<S::Value>) {
        let Node { replica, store, .. } = &mut self.node;
        match event {
            StreamEvent::Opened(seat, sender) => {
                self.outgoing.insert(seat, sender);
                replica.on_opened(seat);
                if replica.holds_data() {
                    store.on_opened(seat);
                }
            }
            StreamEvent::Sent => {}
            StreamEvent::Received(seat, message) => {
                if replica.holds_data() && message.summary.holds_data {
                    store.on_peer_state(seat, &message.summary.store);
                }
                self.scans
                    .on_message(now(), seat, message.scan_age.as_ref());
                replica.on_message(seat, *message);
            }
            StreamEvent::Ended(seat) => replica.on_stream_ended(seat),
        }
    }

    /// Does all that is due; returns whether anything waits for time to pass.
    async fn step(&mut self) -> bool {
        let mut written_at = now();
        let mut scan = Scan::Complete;
        if self.node.replica.holds_data() {
            self.retry();
            self.retry_unavailable();
            let Node { replica, store, .. } = &mut self.node;
            let (unscanned_since, logged) = (store.unscanned_since(), replica.index.logged());
            scan = store.scan(replica).await;
            if scan != Scan::Running {
                replica.on_scanned(scan == Scan::Complete);
            }
            if replica.index.logged() != logged {
                written_at = unscanned_since.unwrap_or(written_at);
            }
            self.node.commit();
            if self.node.replica.is_loaded() {
                self.node.store.apply(&mut self.node.replica).await;
                self.node.commit();
            }
        }
        self.node.was_level |= self.node.replica.is_level_with_active();
        if self.scans.on_own(self.node.store.last_scan()) && self.node.replica.index.is_active() {
            self.node.replica.repeat_summary();
        }
        self.send();
        self.answer_syncs(scan);
        self.report(written_at)
    }

    fn retry(&mut self) {
        let (now, node) = (now(), &mut self.node);
        let is_active = node.replica.index.is_active();
        let has_heard_all = is_active && node.replica.unheard().next().is_none();
        self.all_heard_since = has_heard_all.then(|| self.all_heard_since.unwrap_or(now));
        let index = &node.replica.index;
        let since = node.unavailable.as_ref().map(|(since, _)| *since);
        match index.backlog.deferred(Obstacle::Unavailable).next() {
            Some(key) if is_active => node.unavailable = Some((since.unwrap_or(now), key.clone())),
            // The peers are being asked again.
            None if is_active && !index.is_applied() => {}
            _ => node.unavailable = None,
        }
        if now < self.retry_at {
            return;
        }
        self.retry_at = now.after(RETRY_INTERVAL);
        if let Some((since, heard_since)) = since.zip(self.all_heard_since) {
            let missing_for = now.since(since.max(heard_since));
            if missing_for >= MISSING_DELAY {
                node.replica
                    .give_up_unavailable(missing_for >= MISSING_TIMEOUT);
            }
        }
        node.replica.index.backlog.retry(Obstacle::Failed);
    }

    fn retry_unavailable(&mut self) {
        let (retry, index) = (&mut self.unavailable_retry, &mut self.node.replica.index);
        let count = index.backlog.count(Obstacle::Unavailable);
        if retry.on_step(now(), count, index.is_applied()) {
            index.backlog.retry(Obstacle::Unavailable);
            index.backlog.retry(Obstacle::Successor);
        }
    }

    fn send(&mut self) {
        self.send_at = self.send_at.filter(|at| now() < *at);
        if self.send_at.is_some() || !self.node.store.may_send() {
            return;
        }
        let (is_durable, has_failed) = (self.node.is_durable(), self.node.failure().is_some());
        self.outgoing.retain(|_, sender| !sender.is_closed());
        for (seat, sender) in &self.outgoing {
            let Ok(permit) = sender.try_reserve() else {
                continue;
            };
            let mut state = self.node.store.state_for(*seat);
            state.has_failed = has_failed;
            if let Some(mut message) = self.node.replica.next_message(*seat, is_durable, state) {
                message.scan_age = self.scans.own_age(now());
                permit.send(streams::encode(&message));
            }
        }
    }

    fn answer_syncs(&mut self, scan: Scan) {
        let replica = &self.node.replica;
        let is_done = |(request, position): &mut (SyncRequest, Option<Position>)| {
            if scan != Scan::Running {
                position.get_or_insert_with(|| replica.index.header.position.clone());
            }
            let is_stored = |position| is_stored_at(replica, request.to, position).is_some();
            request.done.is_closed()
                || !replica.holds_data()
                || position.as_ref().is_some_and(is_stored)
        };
        for (request, position) in self.syncs.extract_if(.., is_done) {
            // Without an answer the caller reports that the successor lacks something.
            if position.and_then(|position| is_stored_at(replica, request.to, &position))
                != Some(false)
            {
                let _ = request.done.send(());
            }
        }
    }

    fn report(&mut self, written_at: BootTime) -> bool {
        let node = &self.node;
        let index = &node.replica.index;
        let is_applied = !node.replica.holds_data()
            || node.store.is_applied(index)
                && (index.is_active() || node.store.why_incomplete().is_none());
        self.lag.update(&node.replica, is_applied, written_at);
        let scans = || self.scans.relevant(&node.replica);
        self.progress
            .report_scan(scans().min_by_key(|scan| scan.ended_at).cloned());
        // A lag of exactly zero means that nothing waits.
        let lag = self
            .lag
            .since()
            .into_iter()
            .chain(scans().map(|scan| scan.started_at))
            .min()
            .map(|since| now().since(since).max(Duration::from_micros(1)));
        self.metrics.lag.set(lag.unwrap_or_default().as_secs_f64());
        let count = node.store.count(index);
        self.metrics
            .count
            .set(i64::try_from(count).unwrap_or(i64::MAX));
        self.progress.report(node.progress());
        let findings = node.findings(now(), &self.lag);
        let has_timers = lag.is_some()
            || node.commit_error.is_some()
            || index.backlog.count(Obstacle::Unavailable) > 0
            || !findings.problems.is_empty();
        self.progress.report_findings(findings);
        has_timers
    }
}

impl<S: Store> Node<S> {
    fn commit(&mut self) {
        if self.commit_error.is_some() && now() < self.commit_at {
            return;
        }
        let index = &mut self.replica.index;
        let committed = self.store.flush(index).and_then(|()| {
            if let Some(file) = &mut self.file {
                if let Some(what) = file.check_replaced() {
                    self.reset.set(now(), what);
                }
                return file.commit(index);
            }
            index.on_committed();
            Ok(())
        });
        if let (Err(error), None) = (&committed, &self.commit_error) {
            tracing::error!(error, "cannot flush replicated data: retrying");
        }
        self.commit_error = committed.err();
        self.commit_at = now().after(RETRY_INTERVAL);
    }
}

/// Whether the peers that a [`SyncRequest`] names have stored `position`. `None`: it is too early to say. One that is not connected is not waited for,
/// and neither is one that cannot write; the answer is no only if none has stored it.
fn is_stored_at<V: Value>(
    replica: &Replica<V>,
    to: Option<usize>,
    position: &Position,
) -> Option<bool> {
    let to = to.or(replica.active().map(|(seat, _)| seat));
    let peers = || {
        let named = replica
            .data_peers()
            .filter(|(seat, _)| to.is_none_or(|to| to == *seat));
        named.map(|(seat, summary)| (replica.has_stored(seat, position), summary.store.has_failed))
    };
    // The successor is about to say that it serves.
    let awaits_successor = to.is_none() && !replica.index.is_active();
    let is_settled = peers()
        .all(|(stored, has_failed)| !awaits_successor && (has_failed || stored == Some(true)));
    is_settled.then(|| peers().map(|(stored, _)| stored).max() != Some(Some(false)))
}
