//! Replicates registrations from the active's Asterisk to every other node, so that a phone can be called right after a failover.
//!
//! ```text
//!  active's Asterisk ── AMI ──► replica ══ stream ══► replica of a peer ── ARI ──► standby's Asterisk
//! ```
//!
//! Reading order: [`registration`] (one of them), [`serving_clock`] (their expiry), [`change_log`] (all of them), [`cursors`] (each peer's position),
//! [`backlog`] and [`apply`] (writes to Asterisk), [`merge`] (what an active has missed), [`rivals`] (after two actives), [`replica`] (the pure state machine that joins these);
//! around it [`asterisk_client`] (the I/O) and this file's loop; [`handover`] for the last changes of a former active.
//! Not here: the streams ([`crate::link`]), which node serves, and a standby's configuration (`config/src/reading/contacts.rs` in `pbx-asterisk`).

mod apply;
mod asterisk_client;
mod backlog;
mod change_log;
mod cursors;
mod handover;
mod merge;
mod registration;
mod replica;
mod rivals;
#[cfg(test)]
mod sample_tests;
mod serving_clock;

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use pbx_asterisk::AsteriskProcess;
use pbx_core::MAX_NODES;
use pbx_peer::stream::{Backoff, Dialer, PeerStreamError, Service};
use pbx_support::clock::now;
use pbx_support::role::RoleState;
use pbx_support::task_queue::Job;
use pbx_support::watch::LatestAndUpdate as _;
use tokio::sync::{mpsc, watch};
use tokio::task::AbortHandle;

use self::apply::ContactRequest;
use self::asterisk_client::AsteriskEvent;
pub use self::change_log::MAX_REGISTRATIONS;
use self::cursors::Batch;
pub use self::handover::Handover;
use self::merge::Offer;
pub use self::registration::Registration;
pub use self::replica::RegistrationReplica;
use self::replica::Step;
use crate::link::{LinkEvent, PeerLink, PeerLinks, Replicator, write_batch};
use crate::metrics::KindMetrics;
use crate::status::{ApplyState, DataProblem, Findings, Progress, ProgressReporter, SyncProgress};
use crate::sync::{self, SyncRequest};

/// Capacity of the loop's event queue; senders wait when it is full.
const EVENT_QUEUE_CAPACITY: usize = 64;
/// Refresh interval of the lag gauge while there is a lag.
const LAG_REFRESH_INTERVAL: Duration = Duration::from_secs(1);
/// The active has just sent its list, so it can be reached.
const RIVAL_OFFER_TIMEOUT: Duration = Duration::from_secs(10);
const IDLE_TIMEOUT: Duration = Duration::from_hours(1);

pub struct Inputs {
    pub progress: ProgressReporter,
    /// This node's role.
    pub role: watch::Receiver<RoleState>,
    /// The running Asterisk, once it is fully booted.
    pub asterisk: watch::Receiver<Option<AsteriskProcess>>,
    /// This node runs an Asterisk as a standby too.
    pub is_hot: bool,
    pub is_vote_only: bool,
    /// This node's seat.
    pub seat: usize,
    /// When AstDB, which has the contacts, was last written before this sidecar started.
    pub astdb_written_at: Option<SystemTime>,
    pub sync_requests: mpsc::Receiver<SyncRequest>,
    pub links: PeerLinks,
    /// Requests to the replica from other tasks.
    pub jobs: mpsc::Receiver<Job<RegistrationReplica>>,
    pub metrics: KindMetrics,
}

pub enum Event {
    /// An event of the replication streams.
    Peer(LinkEvent<Batch>),
    /// A message from the Asterisk process with this number.
    Asterisk(u64, AsteriskEvent),
    /// This node's offer has been sent to the active.
    Offered,
}

impl From<LinkEvent<Batch>> for Event {
    fn from(link_event: LinkEvent<Batch>) -> Self {
        Self::Peer(link_event)
    }
}

/// Replicates registrations for as long as the sidecar lives.
pub async fn run(mut inputs: Inputs) {
    let (events, mut event_rx) = mpsc::channel(EVENT_QUEUE_CAPACITY);
    let dialer = inputs.links.dialer.clone();
    let replicator = Replicator::start(inputs.links, &events);
    // A file from the future, after the clock was set back, is taken for new.
    let astdb_age = inputs
        .astdb_written_at
        .map(|at| at.elapsed().unwrap_or_default());
    let mut replication = ReplicationTask {
        replica: RegistrationReplica::new(now(), inputs.seat, astdb_age),
        role: RoleState::default(),
        is_vote_only: inputs.is_vote_only,
        dialer,
        offer_task: None,
        is_offer_of_rival: false,
        waiting_syncs: Vec::new(),
        sync: SyncProgress::new(inputs.is_hot),
        progress: inputs.progress,
        replicator,
        connection: None,
        events,
        metrics: inputs.metrics,
        disabled_reason: None,
        active_disabled_reason: None,
    };
    inputs.asterisk.mark_changed();
    replication.on_role_change(inputs.role.latest_and_update());
    loop {
        let wait = replication.drive();
        tokio::select! {
            event = event_rx.recv() => match event {
                Some(event) => replication.on_event(event),
                None => return,
            },
            Some(job) = inputs.jobs.recv() => job(&mut replication.replica),
            Some(request) = inputs.sync_requests.recv() => replication.on_sync_request(request),
            changed = inputs.role.changed() => {
                let role = inputs.role.latest_and_update();
                replication.on_role_change(role);
                if changed.is_err() { return }
            }
            changed = inputs.asterisk.changed() => {
                let process = inputs.asterisk.latest_and_update();
                replication.on_asterisk_change(process);
                if changed.is_err() { return }
            }
            () = tokio::time::sleep(wait) => {}
        }
    }
}

/// The replica, and the connections that carry out its steps.
struct ReplicationTask {
    replica: RegistrationReplica,
    role: RoleState,
    is_vote_only: bool,
    dialer: Dialer,
    /// Sends this node's offer to the active.
    offer_task: Option<AbortHandle>,
    is_offer_of_rival: bool,
    /// Requests that wait for a peer.
    waiting_syncs: Vec<SyncRequest>,
    sync: SyncProgress,
    progress: ProgressReporter,
    replicator: Replicator<Batch>,
    connection: Option<AsteriskConnection>,
    events: mpsc::Sender<Event>,
    metrics: KindMetrics,
    /// The last logged reason why nothing is replicated.
    disabled_reason: Option<String>,
    /// The same reason from the active: a cold standby has no Asterisk whose files would show it.
    active_disabled_reason: Option<String>,
}

/// The connection to one Asterisk process; closed on drop.
struct AsteriskConnection {
    process_number: u64,
    requests: mpsc::Sender<ContactRequest>,
    sync_requests: mpsc::Sender<SyncRequest>,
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
    fn on_role_change(&mut self, role: RoleState) {
        self.replica.on_role_change(now(), role);
        self.replicator.set_active(role.is_active);
        // An offer is for one active: a standby would take the end of its stream for the end of the active's. After two actives the epoch changes
        // though the winner stays, so that offer ends by its timeout.
        if std::mem::replace(&mut self.role, role).epoch != role.epoch && !self.is_offer_of_rival {
            self.abort_offer();
        }
    }

    fn on_sync_request(&mut self, request: SyncRequest) {
        match self.connection.as_ref().filter(|_| self.role.is_active) {
            // A full queue drops the request, which tells the caller that it failed.
            Some(connection) => drop(connection.sync_requests.try_send(request)),
            None => self.waiting_syncs.push(request),
        }
    }

    fn answer_syncs(&mut self) {
        let is_disabled = self.disabled_reason.is_some() || self.active_disabled_reason.is_some();
        let is_due = |request: &mut SyncRequest| {
            let is_synced = self.offer_task.is_none() && self.replica.is_synced(request.to);
            is_disabled || is_synced || request.done.is_closed()
        };
        for request in self.waiting_syncs.extract_if(.., is_due) {
            let _ = request.done.send(());
        }
    }

    fn send_offer(&mut self, offer: Offer) {
        self.abort_offer();
        let link = PeerLink {
            dialer: self.dialer.clone(),
            service: Service::Phones,
            seat: offer.to,
        };
        let events = self.events.clone();
        self.is_offer_of_rival = offer.is_of_rival();
        let task = tokio::spawn(async move {
            let (mut backoff, began_at) = (Backoff::default(), now());
            while let Err(error) = write_offer(&link, &offer).await {
                let reason = error.reason();
                if offer.is_of_rival() && now().since(began_at) > RIVAL_OFFER_TIMEOUT {
                    tracing::warn!(
                        reason,
                        "cannot reach the active: a phone that registered here while both served is unknown there until it registers again"
                    );
                    break;
                }
                tracing::debug!(reason, "cannot offer registrations to the active");
                backoff.wait().await;
            }
            let _ = events.send(Event::Offered).await;
        });
        self.offer_task = Some(task.abort_handle());
    }

    fn abort_offer(&mut self) {
        if let Some(task) = self.offer_task.take() {
            task.abort();
        }
    }

    fn on_asterisk_change(&mut self, process: Option<AsteriskProcess>) {
        self.connection = None;
        let Some(process) = process else {
            return self.replica.on_asterisk(now(), None);
        };
        let ari = match process.built_config.ari() {
            Ok(ari) => ari,
            Err(reason) => {
                if self.disabled_reason.as_ref() != Some(&reason) {
                    tracing::info!(why = reason, "registrations are not replicated");
                    self.disabled_reason = Some(reason);
                    (0..MAX_NODES).for_each(|seat| self.send_disabled_reason(seat));
                }
                return self.replica.on_asterisk(now(), None);
            }
        };
        self.disabled_reason = None;
        let unqualified_aors = process
            .built_config
            .snapshot
            .contacts
            .unqualified_aors
            .clone();
        self.replica.on_asterisk(now(), Some(unqualified_aors));
        if process.built_config.snapshot.databases.shared.has_aors() {
            self.replica.hide_aors();
        }
        let (requests, request_rx) = mpsc::channel(1);
        let (sync_requests, sync_rx) = mpsc::channel(sync::QUEUE_CAPACITY);
        let (asterisk_event, mut asterisk_rx) = mpsc::channel(1);
        let (configured, active_rx) = (
            Arc::clone(&process.built_config),
            self.replicator.subscribe_active(),
        );
        let client_task = tokio::spawn(async move {
            asterisk_client::serve(
                &configured,
                ari,
                active_rx,
                request_rx,
                sync_rx,
                asterisk_event,
            )
            .await;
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
            sync_requests,
            tasks: [client_task.abort_handle(), forwarder.abort_handle()],
        });
    }

    fn on_event(&mut self, event: Event) {
        match event {
            Event::Peer(link_event) => match link_event {
                LinkEvent::Opened(seat) => {
                    self.replica.on_opened(seat);
                    self.send_disabled_reason(seat);
                }
                LinkEvent::Batch(Batch {
                    disabled_reason: Some(reason),
                    ..
                }) => self.active_disabled_reason = Some(reason),
                LinkEvent::Batch(Batch {
                    offer: Some(part), ..
                }) => self.replica.on_offer(now(), part),
                LinkEvent::Sent(seat) => self.replica.on_sent(seat),
                LinkEvent::Closed(seat) => self.replica.on_closed(seat),
                LinkEvent::Batch(batch) => {
                    self.sync.on_batch(batch.begins_list, batch.ends_list);
                    self.active_disabled_reason = None;
                    if !self.is_vote_only {
                        self.replica.on_batch(now(), batch);
                    }
                }
                LinkEvent::StreamEnded => {
                    self.sync.on_stream_ended();
                    self.replica.on_stream_ended(now());
                }
            },
            Event::Offered => self.offer_task = None,
            Event::Asterisk(process_number, asterisk_event) => {
                // Messages from an earlier Asterisk process are ignored.
                if self
                    .connection
                    .as_ref()
                    .is_some_and(|connection| connection.process_number == process_number)
                {
                    self.on_asterisk_event(asterisk_event);
                }
            }
        }
    }

    fn send_disabled_reason(&self, seat: usize) {
        if let Some(reason) = &self.disabled_reason {
            self.replicator.send(
                seat,
                Batch {
                    disabled_reason: Some(reason.clone()),
                    ..Batch::default()
                },
            );
        }
    }

    fn on_asterisk_event(&mut self, asterisk_event: AsteriskEvent) {
        match asterisk_event {
            AsteriskEvent::List(list) => self.replica.on_list(now(), list),
            AsteriskEvent::Listed(request) => self.waiting_syncs.push(request),
            AsteriskEvent::Changed(id, found) => self.replica.on_registration(now(), &id, found),
            AsteriskEvent::Removing(found) => self.replica.on_removing(now(), found),
            AsteriskEvent::Done(succeeded) => {
                self.sync.on_applied(succeeded);
                self.replica.on_done(now(), succeeded);
            }
        }
    }

    /// Runs all due steps; returns the time until the next one.
    fn drive(&mut self) -> Duration {
        while let Some(step) = self.replica.next_step(now()) {
            match step {
                Step::Replicate(seat, batch) => self.replicator.send(seat, batch),
                // Only one item is in flight per queue, so the queue has room.
                Step::Request(request) => {
                    let connection = self.connection.as_ref();
                    let is_queued = connection
                        .is_some_and(|connection| connection.requests.try_send(request).is_ok());
                    if !is_queued {
                        self.replica.on_done(now(), false);
                    }
                }
            }
        }
        if let Some(offer) = self.replica.take_offer() {
            self.send_offer(offer);
        }
        self.answer_syncs();
        self.progress.report_findings(self.findings());
        let lag = self.replica.lag(now());
        let progress = self.sync.progress(ApplyState {
            count: self.replica.count(),
            lag,
            is_complete: self.disabled_reason.is_some() || self.replica.is_applied(),
        });
        self.progress.report(match &self.active_disabled_reason {
            Some(reason) => Progress::NotReplicated(reason.clone()),
            None => progress,
        });
        let count = i64::try_from(self.replica.count()).unwrap_or(i64::MAX);
        self.metrics.count.set(count);
        self.metrics.lag.set(lag.unwrap_or_default().as_secs_f64());
        let due = self.replica.next_deadline().map(|at| at.since(now()));
        let refresh = lag.map(|_| LAG_REFRESH_INTERVAL);
        [due, refresh]
            .into_iter()
            .flatten()
            .min()
            .unwrap_or(IDLE_TIMEOUT)
    }

    fn findings(&self) -> Findings {
        let skipped = self.replica.is_full().then(|| {
            let message = format!(
                "more than {MAX_REGISTRATIONS} phones are registered: after a failover those beyond cannot be called before they register \
                 again; spread them over several clusters"
            );
            (DataProblem::Skipped, message)
        });
        Findings {
            is_loaded: true,
            problems: skipped.into_iter().collect(),
            ..Findings::default()
        }
    }
}

async fn write_offer(link: &PeerLink, offer: &Offer) -> Result<(), PeerStreamError> {
    let mut stream = link.open().await?;
    for part in offer.parts(now()) {
        let batch = Batch {
            offer: Some(part),
            ..Batch::default()
        };
        write_batch(&mut stream, batch).await?;
    }
    Ok(())
}
