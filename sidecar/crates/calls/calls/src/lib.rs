//! Replicates the active's calls to every node, so that no phone goes on talking to a dead Asterisk: the successor recovers or ends them.
//!
//! ```text
//!  active's Asterisk ── SIP (HEP), channels (AMI) ──► tracker ══ stream ══► a peer's tracker ── after its promotion: re-INVITE or BYE ──► phones
//! ```
//!
//! All decisions are made in `pbx-call-state`; this crate does the I/O. Reading order, after this file's loop:
//!
//! - From Asterisk: `capture` (HEP packets), `asterisk_client` and `channels` (which legs form a call, and what their channels
//!   carry), `conferences` (their members' state), `batching` (fewer wake-ups under load).
//! - Replication: `replication_stream` (to the peers), `journal` (to a file), [`hub_link`] (from and to the ARI door).
//! - Recovery and teardown: `originate`, `restore` and `dialplan` (how Asterisk takes a call over), `inquiries` (what it is asked meanwhile), `database_keys`, `transfer_contexts`,
//!   `sip_sender` (messages to phones), `relay_socket`, `relay_tcp` and `relay_tls` (the relay's
//!   transports), `websockets` (requests to browsers), `record_writer` (CDRs and `queue_log`).
//! - From the network: `traffic_watch` (when the address has arrived), `connection_watch` (what a successor resets) and `audio_watch` (who is not
//!   heard), by `packet_filter`.
//! - [`metrics`], which `reporting` updates.
//!
//! If any of these fails, the rest of the sidecar keeps working.
//!
//! Invariants:
//! - Only a serving node sends to phones.
//! - `channels/` and `restore/` are pure.
//! - Variables are never evaluated, cut short, or written to a disk.

#![cfg_attr(test, allow(clippy::disallowed_methods))]

mod asterisk_client;
mod audio_watch;
mod batching;
mod capture;
mod channels;
mod conferences;
mod connection_watch;
mod database_keys;
mod dialplan;
pub mod hub_link;
mod inquiries;
mod journal;
pub mod metrics;
mod originate;
mod packet_filter;
mod record_writer;
mod relay_socket;
mod relay_tcp;
pub mod relay_tls;
mod replication_stream;
mod reporting;
mod restore;
#[cfg(test)]
mod sample_tests;
mod sip_sender;
mod traffic_watch;
mod transfer_contexts;
mod websockets;

use std::net::{IpAddr, SocketAddr};
use std::ops::RangeInclusive;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use pbx_asterisk::AsteriskProcess;
use pbx_asterisk_config::{HTTP_PORT, PRIVATE_HTTP_PORT, Transport};
use pbx_call_state::connection::ProbeOutcome;
use pbx_call_state::external_address::ExternalAddresses;
use pbx_call_state::leg_store::Batch;
use pbx_call_state::resets::SocketPair;
use pbx_call_state::tracker::{CallLoss, CallSummary, CallsBehind, HandoverForecast, HubNotice};
use pbx_call_state::{Step, Tracker, recovery, tracker};
use pbx_crds::calls::{CallOutcomes, CallsSpec};
use pbx_crds::cluster::Protocol;
use pbx_fence_requests::{
    DROP_INVITES_REQUEST, HOLD_481_REQUEST, PASS_481_REQUEST, PASS_INVITES_REQUEST, RELAY_PORT,
    TURN_INVITES_REQUEST, TURN_REFERS_REQUEST, WILDCARD_PORT_REQUEST,
};
use pbx_peer::stream::{Dialer, Incoming};
use pbx_support::clock::{now, unix_time};
use pbx_support::role::RoleState;
use pbx_support::watch::{Latest as _, LatestAndUpdate as _};
use tokio::net::TcpStream;
use tokio::runtime::Builder;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::task::AbortHandle;

use self::asterisk_client::{AsteriskEvent, AsteriskRequest};
use self::audio_watch::AudioWatch;
use self::batching::Batching;
use self::capture::HepCapture;
use self::connection_watch::ConnectionWatch;
use self::hub_link::{CallsEnd, FromDoor, ToHub};
use self::journal::{Journal, JournalNeed};
use self::record_writer::{Record, RecordWriter};
use self::relay_socket::RelaySocket;
use self::relay_tcp::RelayConnections;
use self::reporting::MetricsReporter;
use self::sip_sender::SipSender;
pub use self::traffic_watch::Traffic;
use self::traffic_watch::TrafficWatch;
pub use self::websockets::Websockets;
use crate::metrics::CallMetrics;

/// Capacity of the loop's event queue; senders wait when it is full.
const EVENT_QUEUE_CAPACITY: usize = 64;
/// Capacity of the request queue to Asterisk. Phones that ring again are not paced as other recoveries are.
const REQUEST_QUEUE_CAPACITY: usize = 4096;
const IDLE_TIMEOUT: Duration = Duration::from_hours(1);

/// Notice of a switchover away from this node.
#[derive(Debug)]
pub struct HandoverNotice {
    /// Whether the calls stay or move.
    pub mode: tracker::HandoverMode,
    /// Answered once the peers have all that they need for the move.
    pub reply: oneshot::Sender<HandoverForecast>,
}

/// Where to send the summary of the calls.
pub type CountRequest = oneshot::Sender<CallSummary>;

/// What call tracking follows, and where it reports.
pub struct Inputs {
    /// This node's role.
    pub role: watch::Receiver<RoleState>,
    /// As [`pbx_core::View::acknowledged_at`].
    pub acknowledged_at: watch::Receiver<pbx_core::BootTime>,
    /// The running Asterisk, once it is fully booted.
    pub asterisk: watch::Receiver<Option<AsteriskProcess>>,
    /// This node's own database takes no writes yet.
    pub is_database_read_only: watch::Receiver<bool>,
    /// Opens streams to the peers.
    pub dialer: Dialer,
    /// Incoming replication streams.
    pub incoming: mpsc::Receiver<Incoming>,
    /// This node's seat.
    pub own_seat: usize,
    /// Where the journal is kept.
    pub record_dir: PathBuf,
    /// The other seats.
    pub seats: Vec<usize>,
    /// In mode Host, where this node serves: the VIPs, or else the machine's own address.
    pub vips: Vec<IpAddr>,
    /// That is the machine's own.
    pub has_own_address: bool,
    /// The UDP ports at which it serves there.
    pub udp_ports: Vec<RangeInclusive<u16>>,
    /// The TCP ports. That of AMI can change.
    pub tcp_ports: watch::Receiver<Vec<RangeInclusive<u16>>>,
    /// Those of WebRTC phones.
    pub websockets: Websockets,
    /// The queues to and from the ARI door.
    pub ari: CallsEnd,
    /// Whether the phones' traffic has arrived.
    pub traffic: watch::Receiver<Traffic>,
    /// Signals the first packet of that traffic.
    pub traffic_arrivals: mpsc::Sender<()>,
    /// This pod's address, in mode Pod.
    pub pod: Option<IpAddr>,
    /// Whether and how calls are taken over; otherwise they are only ended.
    pub settings: CallsSpec,
    /// Where calls are counted.
    pub metrics: CallMetrics,
    /// Publishes lost calls for the failover history.
    pub losses: watch::Sender<Option<CallLoss>>,
    /// Publishes what becomes known later, with the epoch of its promotion.
    pub outcomes: watch::Sender<(u64, CallOutcomes)>,
    /// Publishes what lags.
    pub behind: watch::Sender<CallsBehind>,
    /// Notices of switchovers.
    pub handovers: mpsc::Receiver<HandoverNotice>,
    /// Requests for the summary of the calls.
    pub count_requests: mpsc::Receiver<CountRequest>,
}

enum Event {
    /// A peer has connected, and returned the legs that it knows.
    Opened(usize, Vec<Batch>),
    /// The previous batch has been sent to the peer.
    Sent(usize),
    /// The peer's stream has closed.
    Closed(usize),
    /// A peer has opened a stream, and needs this node's legs as the greeting.
    GreetingRequested(oneshot::Sender<Vec<Batch>>),
    /// Asks for an answer once the batches before it are applied.
    AckRequested(oneshot::Sender<()>),
    /// A batch received from a peer.
    Batch(Batch),
    /// A message from the Asterisk process with this number.
    Asterisk(u64, AsteriskEvent),
    /// The user's capture server has been resolved.
    ServerResolved(u64, SocketAddr),
    /// A connection has come to the relay's TCP port.
    Accepted(TcpStream, SocketAddr),
    /// What became of the relay's connection to this address.
    Probed(SocketAddr, ProbeOutcome),
    /// Why its handshake has failed.
    TlsFailed(SocketAddr, std::io::Error),
    /// This node's connections at its service addresses.
    Connections(Vec<SocketPair>),
    /// A SIP message on one of the relay's connections.
    TcpMessage(SocketAddr, Vec<u8>),
}

/// Starts the thread that tracks calls until the sidecar exits. It is not the listeners' thread, which must not pause.
pub fn start(inputs: Inputs) {
    let calls = move || {
        pbx_guard::schedule::use_short_time_slices();
        let batching = Batching::default();
        let mut runtime = Builder::new_current_thread();
        match runtime
            .enable_all()
            .on_thread_park(batching.on_idle())
            .build()
        {
            Ok(runtime) => runtime.block_on(run(inputs, batching)),
            Err(error) => log_start_error(&error),
        }
    };
    if let Err(error) = std::thread::Builder::new()
        .name("calls".into())
        .spawn(calls)
    {
        log_start_error(&error);
    }
}

fn log_start_error(error: &std::io::Error) {
    tracing::error!(%error, "calls are not tracked: raise the sidecar's limits on threads and open files, and restart it");
}

/// The tracker, and the addresses of its relay.
fn tracker(inputs: &Inputs) -> (Tracker, Vec<IpAddr>) {
    let addresses = inputs
        .vips
        .iter()
        .chain(&inputs.pod)
        .filter(|_| inputs.settings.recover);
    let addresses: Vec<IpAddr> = addresses.copied().collect();
    let mut tracker = match inputs.pod {
        Some(pod_ip) if inputs.settings.recover => Tracker::at_pod_address(pod_ip),
        _ => Tracker::new(addresses.clone()),
    };
    tracker.set_settings(recovery::Settings {
        has_fallback: inputs.settings.fallback_context.is_some(),
        rings_again: inputs.settings.ring_again,
        has_applications: !inputs.settings.applications.is_empty(),
        reconnect_timeout: inputs.settings.reconnect_timeout(),
    });
    tracker.set_journal_seat(inputs.own_seat);
    // Websockets come through the sidecar's proxy.
    tracker.add_port(HTTP_PORT);
    tracker.add_port(PRIVATE_HTTP_PORT);
    (tracker, addresses)
}

/// Starts the tasks that work while this node is active; returns the queue to each peer.
fn start_tasks(
    inputs: &Inputs,
    connections: ConnectionWatch,
    is_active: &watch::Sender<bool>,
    events: &mpsc::Sender<Event>,
) -> Vec<(usize, mpsc::Sender<Batch>)> {
    tokio::spawn(connections.run(is_active.subscribe()));
    let start_sender = |&seat| {
        let (batch_tx, batch_rx) = mpsc::channel(1);
        tokio::spawn(replication_stream::run_sender(
            inputs.dialer.clone(),
            seat,
            inputs.settings.recover,
            is_active.subscribe(),
            batch_rx,
            events.clone(),
        ));
        (seat, batch_tx)
    };
    inputs.seats.iter().map(start_sender).collect()
}

async fn run(mut inputs: Inputs, batching: Batching) {
    let (tracker, addresses) = tracker(&inputs);
    let (events, mut event_rx) = mpsc::channel(EVENT_QUEUE_CAPACITY);
    let is_active = watch::Sender::new(false);
    let connection_watch = ConnectionWatch {
        addresses: inputs.vips.clone(),
        ports: inputs.tcp_ports.clone(),
        events: events.clone(),
    };
    let batch_senders = start_tasks(&inputs, connection_watch.clone(), &is_active, &events);
    let is_read_only = &inputs.is_database_read_only;
    let records = RecordWriter::start(&inputs.asterisk, is_read_only, inputs.metrics.clone());
    tokio::spawn(replication_stream::run_receiver(
        inputs.incoming,
        events.clone(),
    ));
    let mut call_task = CallTask {
        tracker,
        relay_socket: RelaySocket::open(&addresses),
        connections: RelayConnections::open(&addresses, events.clone()),
        is_in_pod: inputs.pod.is_some(),
        chan_sip_ports: Vec::new(),
        wildcard_ports: Vec::new(),
        audio_watch: AudioWatch::new(&inputs.vips),
        settings: inputs.settings,
        capture: HepCapture::open(),
        has_own_address: inputs.has_own_address,
        websockets: inputs.websockets,
        traffic_watch: TrafficWatch::new(inputs.vips.clone(), inputs.udp_ports),
        sip_sender: SipSender::new(inputs.vips),
        is_active,
        acknowledged_at: inputs.acknowledged_at.clone(),
        batch_senders,
        batching,
        journal: Journal::new(&inputs.record_dir),
        own_seat: inputs.own_seat,
        connection: None,
        records,
        events,
        metrics: MetricsReporter::new(inputs.metrics, inputs.outcomes, inputs.behind),
        losses: inputs.losses,
        flushing: None,
        handover: None,
        to_hub: inputs.ari.to_hub,
        hub_notices: Vec::new(),
        awaited_acks: Vec::new(),
    };
    inputs.asterisk.mark_changed();
    inputs.role.mark_changed();
    call_task.on_traffic(&inputs.traffic);
    loop {
        // Nothing may be sent to phones, and nothing changes in a suspended Asterisk.
        let role = inputs.role.latest();
        if role.is_suspended {
            call_task.on_suspended(role, &connection_watch);
            let _ = inputs.role.wait_for(|role| !role.is_suspended).await;
            call_task.on_role_change(inputs.role.latest_and_update());
            call_task.on_traffic(&inputs.traffic);
        }
        if call_task.batching.take_paused() {
            // The peers get all changes of the pause at once, in one batch. First the other tasks pass on what Asterisk has sent.
            tokio::task::yield_now().await;
            while let Ok(event) = event_rx.try_recv() {
                call_task.on_event(event);
            }
            call_task.read_hep_packets();
            call_task.tracker.flush();
        }
        let wait = call_task.drive();
        tokio::select! {
            event = event_rx.recv() => match event {
                Some(event) => call_task.on_event(event),
                None => return,
            },
            changed = inputs.role.changed() => {
                let active_rx = inputs.role.latest_and_update();
                call_task.on_role_change(active_rx);
                call_task.on_traffic(&inputs.traffic);
                if changed.is_err() { return }
            }
            Ok(()) = inputs.traffic.changed() => call_task.on_traffic(&inputs.traffic),
            Ok(()) = inputs.acknowledged_at.changed(), if !call_task.tracker.is_idle() => call_task.on_traffic(&inputs.traffic),
            () = call_task.traffic_watch.wait() => if call_task.traffic_watch.read(&call_task.tracker) {
                // One signal in the queue is enough.
                let _ = inputs.traffic_arrivals.try_send(());
            },
            changed = inputs.asterisk.changed() => {
                let process = inputs.asterisk.latest_and_update();
                call_task.on_asterisk_change(process);
                call_task.on_traffic(&inputs.traffic);
                if changed.is_err() { return }
            }
            Some(message) = inputs.ari.from_door.recv() => call_task.on_door(message),
            Some(handover) = inputs.handovers.recv() => call_task.on_handover(handover),
            Some(reply) = inputs.count_requests.recv() => drop(reply.send(call_task.tracker.summary(now()))),
            // A phone may register before this loop has seen the promotion.
            () = call_task.capture.wait() => if !inputs.role.has_changed().unwrap_or(false) { call_task.read_hep_packets() },
            () = call_task.relay_socket.wait() => call_task.relay_socket.read(now(), &mut call_task.tracker),
            () = call_task.audio_watch.wait() => call_task.audio_watch.read(now(), &mut call_task.tracker),
            () = call_task.sip_sender.wait() => call_task.sip_sender.read(now(), &mut call_task.tracker),
            () = tokio::time::sleep(wait) => {}
        }
    }
}

/// `None` if only Asterisk knows them: a transport has a host name, or they are in a database.
fn external_addresses(transports: &[Transport]) -> Option<ExternalAddresses> {
    let parse = |option: fn(&Transport) -> Option<&str>| {
        let values = transports.iter().filter_map(option);
        values
            .map(|value| value.parse().ok())
            .collect::<Option<_>>()
    };
    transports.first()?;
    Some(ExternalAddresses {
        signaling: parse(|transport| transport.external_signaling_address.as_deref())?,
        media: parse(|transport| transport.external_media_address.as_deref())?,
    })
}

/// The tracker, and the connections that carry out its steps.
struct CallTask {
    tracker: Tracker,
    capture: HepCapture,
    relay_socket: RelaySocket,
    connections: RelayConnections,
    websockets: Websockets,
    /// A pod has no raw sockets.
    is_in_pod: bool,
    chan_sip_ports: Vec<u16>,
    /// The UDP ports of the transports that are bound to no single address.
    wildcard_ports: Vec<u16>,
    audio_watch: AudioWatch,
    /// No address floats, so the dead Asterisk may have had another public address.
    has_own_address: bool,
    traffic_watch: TrafficWatch,
    settings: CallsSpec,
    sip_sender: SipSender,
    is_active: watch::Sender<bool>,
    acknowledged_at: watch::Receiver<pbx_core::BootTime>,
    batch_senders: Vec<(usize, mpsc::Sender<Batch>)>,
    batching: Batching,
    journal: Journal,
    /// For the tracker, the journal is the peer in this seat.
    own_seat: usize,
    connection: Option<AsteriskConnection>,
    records: RecordWriter,
    events: mpsc::Sender<Event>,
    metrics: MetricsReporter,
    losses: watch::Sender<Option<CallLoss>>,
    /// A switchover that waits for Asterisk's pending events.
    flushing: Option<HandoverNotice>,
    /// A switchover that waits until the peers are up to date.
    handover: Option<HandoverNotice>,
    to_hub: mpsc::Sender<ToHub>,
    /// A restarted sidecar may have its records before it knows its Asterisk.
    hub_notices: Vec<HubNotice>,
    /// The door's mutes, with the numbers of the acknowledgements that they wait for.
    awaited_acks: Vec<(u64, oneshot::Sender<()>)>,
}

/// The connection to one Asterisk process; closed on drop.
struct AsteriskConnection {
    process: AsteriskProcess,
    requests: mpsc::Sender<AsteriskRequest>,
    tasks: [AbortHandle; 3],
}

impl Drop for AsteriskConnection {
    fn drop(&mut self) {
        for task in &self.tasks {
            task.abort();
        }
    }
}

impl CallTask {
    fn on_suspended(&mut self, role: RoleState, connections: &ConnectionWatch) {
        // A new sidecar finds its journal under this epoch, which the resumption may raise.
        self.on_role_change(role);
        // If another node takes over, it gets these by the greeting.
        self.tracker.set_connections(connections.list());
    }

    fn on_role_change(&mut self, role: RoleState) {
        let (is_active, epoch) = (role.is_active, role.epoch);
        let was_active = self.is_active.latest();
        if is_active && !was_active {
            self.tracker.set_local_ips(capture::local_ips());
        }
        if !is_active {
            self.connections.retain(|_| false);
        }
        if role.has_started && !is_active {
            self.tracker.on_standing_by();
        }
        self.tracker.set_clock(unix_time().as_secs());
        self.tracker
            .on_role_change(now(), tracker::RoleState { is_active, epoch });
        if is_active == was_active {
            return;
        }
        self.is_active.send_replace(is_active);
        if is_active {
            self.name_ports_to_fence();
            let known = self.journal.read(now());
            self.tracker.on_opened(now(), self.own_seat, known);
        } else {
            self.tracker.on_closed(self.own_seat);
            self.journal.remove();
            self.stop_hub();
        }
    }

    fn stop_hub(&mut self) {
        self.hub_notices.clear();
        let _ = self.to_hub.try_send(ToHub::Stop);
    }

    fn on_door(&mut self, message: FromDoor) {
        let running = self.connection.as_ref().map(|it| it.process.number);
        match message {
            FromDoor::Save(number, change) if running == Some(number) => {
                self.tracker.save_ari_record(now(), change);
            }
            FromDoor::Save(..) => {}
            FromDoor::Mutes(changes, reply) => {
                self.send_request(AsteriskRequest::NoteMutes(changes, reply));
            }
            FromDoor::Unrestored(reason) => {
                self.metrics.on_unrestored(self.tracker.promotion(), reason);
            }
            FromDoor::ProgramAbsent(application, phones) => {
                self.metrics
                    .on_program_absent(self.tracker.promotion(), &application, phones);
            }
        }
    }

    /// Answers the door, and tells its hub what is new.
    fn drive_door(&mut self) {
        let is_done = |(request, reply): &mut (u64, oneshot::Sender<()>)| {
            reply.is_closed() || self.tracker.is_acknowledged(*request)
        };
        for (_, reply) in self.awaited_acks.extract_if(.., is_done) {
            let _ = reply.send(());
        }
        if let Some(connection) = &self.connection {
            for notice in self.hub_notices.drain(..) {
                let _ = self
                    .to_hub
                    .try_send(ToHub::Notice(connection.process.clone(), notice));
            }
        }
    }

    /// `chan_sip`'s 481s pass, since a phone whose renewal gets one subscribes anew. Those of a wildcard transport leave from the machine's own address.
    fn name_ports_to_fence(&self) {
        if !self.settings.recover || self.is_in_pod {
            return;
        }
        for port in &self.chan_sip_ports {
            RelaySocket::ask_fence(&PASS_481_REQUEST, *port);
        }
        for port in &self.wildcard_ports {
            RelaySocket::ask_fence(&WILDCARD_PORT_REQUEST, *port);
        }
    }

    fn on_traffic(&mut self, traffic: &watch::Receiver<Traffic>) {
        let traffic = traffic.latest();
        let is_active = self.is_active.latest();
        self.traffic_watch
            .set_watching(is_active && matches!(traffic, Traffic::Awaited | Traffic::Overdue));
        self.tracker.set_clock(unix_time().as_secs());
        // Nor has the traffic anywhere to go while Asterisk boots, which may take longer than a phone is waited for.
        let awaits_asterisk = self.settings.recover && self.connection.is_none();
        let acknowledged_at = self.acknowledged_at.latest();
        self.tracker.set_acknowledged_at(acknowledged_at);
        // A successor that nobody hears loses the role again, and the next one would not know the phones' new connections and dialogs.
        let awaits_quorum = acknowledged_at == pbx_core::BootTime::default();
        let awaits_traffic = matches!(traffic, Traffic::Awaited | Traffic::DatabaseAwaited);
        self.tracker
            .set_waiting_for_traffic(now(), awaits_traffic || awaits_asterisk || awaits_quorum);
    }

    fn on_asterisk_change(&mut self, process: Option<AsteriskProcess>) {
        let before = self.connection.take().map(|it| it.process.number);
        let process_number = process.as_ref().map(|process| process.number);
        if before.is_some() && before != process_number {
            self.tracker.on_pbx_ended(now());
            self.stop_hub();
            self.connections.retain(|_| false);
            self.capture.set_server(None);
        }
        let Some(process) = process else { return };
        let transports = &process.built_config.snapshot.transports;
        self.connections.set_transports(transports);
        let senders = process.built_config.snapshot.http_access.sip_senders();
        self.tracker.set_senders(senders.0.clone());
        let wildcards = transports.iter().filter(|it| it.address.is_none());
        let ports = wildcards.filter_map(|it| it.port.filter(|it| it.0 == Protocol::Udp));
        self.wildcard_ports = ports.map(|(_, port)| port).collect();
        self.chan_sip_ports = process.built_config.snapshot.udp_ports_of_chan_sip_alone();
        self.name_ports_to_fence();
        if self.has_own_address {
            self.tracker
                .set_external_addresses(external_addresses(transports));
        }
        if before != process_number {
            self.tracker.set_clock(unix_time().as_secs());
            self.tracker.on_pbx_started(now());
        }
        let process_number = process.number;
        let (asterisk_event, mut asterisk_rx) = mpsc::channel(1);
        let (configured, active_rx) = (
            Arc::clone(&process.built_config),
            self.is_active.subscribe(),
        );
        let (requests, request_rx) = mpsc::channel(REQUEST_QUEUE_CAPACITY);
        let (settings, records) = (self.settings.clone(), self.records.clone());
        let client_task = tokio::spawn(async move {
            asterisk_client::listen(
                &configured,
                settings,
                active_rx,
                asterisk_event,
                request_rx,
                records,
            )
            .await;
        });
        let events = self.events.clone();
        let forwarder = tokio::spawn(async move {
            while let Some(asterisk_event) = asterisk_rx.recv().await {
                let _ = events
                    .send(Event::Asterisk(process_number, asterisk_event))
                    .await;
            }
        });
        let events = self.events.clone();
        let configured = Arc::clone(&process.built_config);
        let resolver = tokio::spawn(async move {
            if let Some(server) = capture::resolve_server(&configured.snapshot).await {
                let _ = events
                    .send(Event::ServerResolved(process_number, server))
                    .await;
            }
        });
        let tasks = [client_task, forwarder, resolver];
        self.connection = Some(AsteriskConnection {
            process,
            requests,
            tasks: tasks.map(|task| task.abort_handle()),
        });
    }

    fn on_event(&mut self, event: Event) {
        let is_current = |process_number| {
            self.connection
                .as_ref()
                .is_some_and(|connection| connection.process.number == process_number)
        };
        match event {
            Event::Opened(seat, known) => self.tracker.on_opened(now(), seat, known),
            Event::Accepted(stream, remote) if self.tracker.accepts_tcp_from(remote.ip()) => {
                self.connections
                    .adopt(stream, remote, self.tracker.tls_peer_at(remote.ip()));
            }
            Event::Probed(address, outcome) => self.tracker.on_probed(now(), address, outcome),
            Event::TlsFailed(peer, error) => self.metrics.on_tls_failed(peer, &error),
            Event::Connections(connections) => self.tracker.set_connections(connections),
            Event::TcpMessage(from, bytes) => self.tracker.on_tcp_message(now(), from, &bytes),
            Event::Sent(seat) => self.tracker.on_sent(seat),
            Event::Closed(seat) => self.tracker.on_closed(seat),
            // The requester may have stopped waiting.
            Event::GreetingRequested(reply) => drop(reply.send(self.tracker.greeting_at(now()))),
            Event::AckRequested(reply) => drop(reply.send(())),
            Event::Batch(batch) => self.tracker.on_batch(now(), batch),
            Event::Asterisk(process_number, asterisk_event) if is_current(process_number) => {
                self.on_asterisk_event(asterisk_event);
            }
            Event::ServerResolved(process_number, server) if is_current(process_number) => {
                self.capture.set_server(Some(server));
            }
            // Messages from an earlier Asterisk process are ignored, and connections from unknown addresses closed.
            Event::Accepted(..) | Event::Asterisk(..) | Event::ServerResolved(..) => {}
        }
    }

    fn on_asterisk_event(&mut self, event: AsteriskEvent) {
        match event {
            AsteriskEvent::ChannelUpdates(updates) => {
                // A transfer by keys comes without any SIP message.
                self.tracker.set_clock(unix_time().as_secs());
                for (call_id, update) in updates {
                    self.tracker.on_channel_update(now(), &call_id, &update);
                }
            }
            AsteriskEvent::ChannelWanted(call_id, reply) => {
                drop(reply.send(self.tracker.channel(&call_id)));
            }
            AsteriskEvent::ChannelList(call_ids) => {
                self.tracker.on_channel_list(now(), &call_ids);
                if self.capture.is_open() {
                    self.tracker.confirm_tracking();
                }
                self.connections
                    .retain(|remote| self.tracker.accepts_tcp_from(remote));
                // A journal that failed gets another try with each list.
                if self.is_active.latest() && !self.journal.is_open() {
                    self.tracker.on_opened(now(), self.own_seat, Vec::new());
                }
            }
            AsteriskEvent::ListedCalls(listed) => self.tracker.on_listed_calls(now(), &listed),
            AsteriskEvent::Ambiguous(count) => self.metrics.on_ambiguous(count),
            AsteriskEvent::Continued(old, new) => self.tracker.on_channel_continued(&old, &new),
            AsteriskEvent::DialFailed(leg) => self.tracker.on_dial_failed(now(), &leg),
            AsteriskEvent::Unrecoverable(leg, reason) => {
                self.tracker.on_unrecoverable(now(), &leg, reason);
            }
            AsteriskEvent::Registrations(call_id, client_uris) => {
                self.tracker.on_registrations(now(), &call_id, client_uris);
            }
            AsteriskEvent::Digest(call_id, response) => {
                self.tracker.on_digest(now(), &call_id, response.as_deref());
            }
            AsteriskEvent::AudioCounts(counts) => self.tracker.on_audio_counts(now(), counts),
            AsteriskEvent::OneWay(party) => {
                self.metrics.on_one_way(self.tracker.promotion(), &party);
            }
            AsteriskEvent::ApplicationFound(call_id) => {
                self.tracker.on_application(now(), &call_id);
            }
            AsteriskEvent::MutesNoted(reply) => {
                self.awaited_acks.push((self.tracker.request_ack(), reply));
            }
            AsteriskEvent::Flushed => self.on_flushed(),
        }
    }

    /// If calls are to move, Asterisk's events are flushed first, so that every call answered so far is included.
    fn on_handover(&mut self, handover: HandoverNotice) {
        let moves_calls = handover.mode == tracker::HandoverMode::Recover;
        if moves_calls && self.tracker.has_unreported_legs() {
            self.send_request(AsteriskRequest::ListCalls);
        }
        if moves_calls && self.send_request(AsteriskRequest::Flush) {
            self.flushing = Some(handover);
        } else {
            self.begin_handover(handover);
        }
    }

    fn on_flushed(&mut self) {
        if let Some(handover) = self.flushing.take() {
            self.read_hep_packets();
            self.begin_handover(handover);
        }
    }

    fn read_hep_packets(&mut self) {
        let packets = self.capture.read(now(), &mut self.tracker);
        self.batching.on_packets(packets);
    }

    fn begin_handover(&mut self, handover: HandoverNotice) {
        self.tracker.on_handover(now(), handover.mode);
        self.handover = Some(handover);
    }

    /// Whether there is an Asterisk to ask.
    fn send_request(&self, request: AsteriskRequest) -> bool {
        let connection = self.connection.as_ref();
        connection.is_some_and(|connection| connection.requests.try_send(request).is_ok())
    }

    fn run_step(&mut self, step: Step) {
        match step {
            Step::Replicate(seat, batch) if seat == self.own_seat => {
                match self.journal.write(batch) {
                    JournalNeed::Changes => self.tracker.on_sent(seat),
                    JournalNeed::FullList => self.tracker.on_opened(now(), seat, Vec::new()),
                    JournalNeed::Nothing => self.tracker.on_closed(seat),
                }
            }
            // Only one item is in flight per queue, so the queue has room.
            Step::Replicate(seat, batch) => {
                let mut batch_senders = self.batch_senders.iter();
                if let Some((_, batch_tx)) = batch_senders.find(|(peer_seat, _)| *peer_seat == seat)
                {
                    let _ = batch_tx.try_send(batch);
                }
            }
            Step::Teardown(leg) => self.sip_sender.send_teardown(&leg),
            Step::Probe(probe) => self.connections.probe(probe),
            Step::SendOnWebsocket(address, request) => self.websockets.send(address, request),
            Step::ListCalls => drop(self.send_request(AsteriskRequest::ListCalls)),
            Step::RestoreConferences => {
                self.send_request(AsteriskRequest::RestoreConferences(Duration::ZERO));
            }
            // The phone notices at its next keepalive instead.
            Step::ResetConnection(pair) => drop(self.sip_sender.reset_connection(pair)),
            Step::WriteCdrs(cdrs) => {
                for cdr in cdrs {
                    self.records.push(Record::Cdr(cdr));
                }
            }
            Step::WriteQueueLog(entry) => self.records.push(Record::QueueLog(entry)),
            Step::Hold481 => {
                RelaySocket::ask_fence(&HOLD_481_REQUEST, RELAY_PORT);
                self.name_ports_to_fence();
            }
            Step::TurnRefers(port) => RelaySocket::ask_fence(&TURN_REFERS_REQUEST, port),
            Step::TurnInvites(port) => RelaySocket::ask_fence(&TURN_INVITES_REQUEST, port),
            Step::DropInvites => RelaySocket::ask_fence(&DROP_INVITES_REQUEST, RELAY_PORT),
            Step::PassInvites => RelaySocket::ask_fence(&PASS_INVITES_REQUEST, RELAY_PORT),
            Step::Send(outgoing) if !outgoing.is_udp => self.connections.send(&outgoing),
            Step::Send(outgoing) if self.is_in_pod => self.relay_socket.send(&outgoing),
            Step::Send(outgoing) => self.sip_sender.send_raw(&outgoing),
            Step::Replay(outgoing) => self.sip_sender.replay(&outgoing),
            // Without an Asterisk the redial times out.
            Step::Dial(redial) => {
                self.metrics.on_redial(&redial);
                self.send_request(AsteriskRequest::Dial(redial));
            }
            Step::Lost(loss) => {
                if loss.legs > 0 {
                    self.metrics.on_lost(loss, self.tracker.recovery_time());
                    self.send_request(AsteriskRequest::RestoreConferences(recovery::CONFIRM_DELAY));
                }
                if loss.is_promotion {
                    self.losses.send_replace(Some(loss));
                }
            }
            Step::FindRegistrations { call_id, endpoint } => {
                self.send_request(AsteriskRequest::FindRegistrations(call_id, endpoint));
            }
            Step::FindApplication { call_id, name } => {
                self.send_request(AsteriskRequest::FindApplication(call_id, name));
            }
            Step::TellHub(notice) => self.hub_notices.push(notice),
            Step::Unrestored(reason) => self
                .metrics
                .on_unrestored(self.tracker.promotion(), &reason),
            Step::Digest(challenge) => {
                self.send_request(AsteriskRequest::Digest(challenge));
            }
            Step::SetQueuePriority {
                channel,
                queue,
                priority,
            } => {
                self.send_request(AsteriskRequest::SetQueuePriority(channel, queue, priority));
            }
            Step::CountAudio(call_ids) => {
                self.send_request(AsteriskRequest::CountAudio(call_ids));
            }
            Step::WatchAudio(ports) => self.audio_watch.set_ports(&ports),
            Step::Reinvite(call_id) => {
                self.send_request(AsteriskRequest::Reinvite(call_id));
            }
            Step::OneWay(party) => {
                self.send_request(AsteriskRequest::FindModel(party));
            }
            Step::Unanswered(calls) => self.metrics.on_unanswered(self.tracker.promotion(), calls),
            Step::Unrecoverable(reason) => self
                .metrics
                .on_unrecoverable(self.tracker.promotion(), reason),
            Step::Undialable(call) => tracing::warn!(call, "a call cannot be dialled again"),
            Step::InFallback(reason) => self.metrics.on_fallback(self.tracker.promotion(), reason),
            Step::Unconnected(reason) => self
                .metrics
                .on_unconnected(self.tracker.promotion(), reason),
            Step::Ended(outcome) => self.metrics.on_ended(outcome),
        }
    }

    /// Runs all due steps; returns the time until the next one.
    fn drive(&mut self) -> Duration {
        while let Some(step) = self.tracker.next_step(now()) {
            self.run_step(step);
        }
        if self.tracker.is_replicated()
            && let Some(handover) = self.handover.take()
        {
            // The requester may have stopped waiting.
            let _ = handover.reply.send(self.tracker.forecast());
        }
        self.drive_door();
        self.metrics.update(now(), &mut self.tracker);
        let may_pause =
            self.tracker.is_idle() && self.flushing.is_none() && self.awaited_acks.is_empty();
        self.batching.update(now(), may_pause);
        let due = [self.tracker.next_deadline(), self.tracker.next_lag_check()];
        let due = due.into_iter().flatten().min();
        let longest = if self.tracker.ringing() > 0 {
            tracker::CONFIRM_INTERVAL
        } else {
            IDLE_TIMEOUT
        };
        due.map_or(longest, |at| at.since(now()).min(longest))
    }
}
