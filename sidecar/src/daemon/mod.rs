//! The loop around the core, on a thread of its own: await one event, apply it, carry out all effects in order, repeat.
//!
//! One owner, no locks. Nothing here waits for the API server, for Asterisk or for a client: calls, notices and the peers' ledgers go to the controller's
//! thread through bounded queues, and come back as inputs.

use pbx_support::watch::Publish as _;
use std::collections::VecDeque;
use std::net::SocketAddr;
use std::sync::atomic::Ordering;
use std::time::Duration;

use pbx_asterisk::bind_addresses::{ADDRESS_POLL_INTERVAL, BindAddresses};
use pbx_core::{
    Adaptation, ApiCall, Body, BootTime, CallId, Cause, Command, DeadtimeNote, Effect,
    FoundAtStart, Holder, Input, Message, Node, Notice, Role, Seat, Settings, Start, TimingChange,
    View,
};
use pbx_crds::timing::Timings;
use pbx_driver::{Driver, GuardNote, Order, found_at_start};
use pbx_guard::protocol::Event;
use pbx_peer::heartbeat::network::Arrival;
use pbx_peer::heartbeat::seal::MAX_DATAGRAM_BYTES;
use pbx_peer::heartbeat::{ClusterKey, Network, Payload};
use pbx_peer::stream::StreamKey;
use pbx_recorder::entry::Mark;
use pbx_recorder::{Recorder, RingDump};
use pbx_support::clock::boot_timer::BootTimer;
use pbx_support::clock::{coalescing_timer, now};
use pbx_support::role::RoleState;
use pbx_vip::defence::ReannounceReason;
use pbx_vip::fence::FenceEvent;
use pbx_vip::gate::FenceGate;
use tokio::sync::{mpsc, oneshot, watch};

use crate::config::{self, ValidatedConfig};
use crate::daemon::guard_link::{GuardLink, LinkEvent, read_initial_state};
use crate::metrics::Metrics;
use crate::state_store::record::RecordStore;

mod deadtime_file;
mod force_word;
mod guard_link;
mod view;
mod writing;

pub use self::deadtime_file::DeadtimeFile;
use self::force_word::ForceWord;
use self::view::core_view;
pub use self::view::{CoreView, DatedStall, view_before_start};
use self::writing::Writing;

/// How long beyond the longest deadtime a starting sidecar waits for an unresponsive guard. By then the kernel has killed any Asterisk that served
/// under an older deadline, even if the guard is frozen.
const GUARD_TIMEOUT: Duration = Duration::from_millis(500);

/// Requests from the controller to the core loop.
#[derive(Debug)]
pub enum ToCore {
    /// An input of the core.
    Input(Box<Input>),
    /// Start Asterisk without a deadline: a standby's.
    StartStandby,
    /// End a standby's Asterisk, which does not answer or has to restart with other files.
    StopStandby,
    /// A condition that is not ready. Answered by [`FromCore::Withdrawn`], with the same time.
    Withdraw(pbx_core::Condition, BootTime),
    /// Hand over, and let this node's calls continue until `until`.
    Drain {
        /// The successor; `None` picks the best standby.
        to: Option<Seat>,
        /// The cause recorded in the history.
        cause: Cause,
        /// When the kernel kills Asterisk and any remaining calls.
        until: BootTime,
    },
    /// Whether Asterisk was closed to new calls and is to drain; otherwise it is killed.
    Closed(bool),
    /// Kill a draining Asterisk.
    EndDrain,
    /// The link of a floating address has just gone down, and may have been the only way to the peers.
    LinkDown,
    /// A peer's address, read from its pod.
    PeerAddress(Seat, SocketAddr),
    /// The timings that a peer reports.
    PeerTimings(Seat, pbx_core::Occupant, Option<Timings>),
    /// The [`DeadtimeFile`] is on the disk.
    DeadtimeStored,
    /// A datagram that came through the API server.
    Detoured(Vec<u8>),
    /// The heartbeat key files changed; the newest key is last.
    Keys(Vec<ClusterKey>),
    /// Send a peer parts of the ledger.
    SendLedger(Seat, Vec<Vec<u8>>),
    /// The state of the fence's rules.
    Fence(FenceEvent),
    /// Neighbours may map the floating addresses to the wrong machine.
    Reannounce(ReannounceReason),
    /// The Lease as it was read at this moment or later, by [`FromCore::ReadWitness`].
    Witness(BootTime, Holder),
    /// Serve without a majority, also after a restart of the sidecar.
    Force,
    /// End the PBX container.
    StopGuard,
    /// The addresses that Asterisk needs before it is started.
    BindAddresses(BindAddresses),
    /// Add an event of the controller to the flight recorder.
    Mark(BootTime, Mark),
    /// Requests a dump of the flight recorder; the reply is `None` if one was taken just before.
    SnapshotRecorder(oneshot::Sender<Option<RingDump>>),
}

/// Requests and events from the core loop to the controller.
#[derive(Debug)]
pub enum FromCore {
    /// The core calls the API.
    Call(CallId, Box<ApiCall>),
    /// Send a datagram through the API server.
    Detour(Seat, Vec<u8>),
    /// A notice of the core.
    Notice(Notice),
    /// Close Asterisk to new work, and answer with [`ToCore::Closed`].
    Close,
    /// Whether this node is without a bid, so that it cannot be promoted until it is ready again.
    Withdrawn(BootTime, bool),
    /// An event of the guard.
    Guard(GuardNote),
    /// The guard is gone.
    GuardLost,
    /// Read the Lease, and answer with [`ToCore::Witness`]: the core's own calls go on beside it.
    ReadWitness,
    /// A peer sent a part of its ledger.
    Ledger(Vec<u8>),
    /// A peer's ledger differs from ours.
    LedgerDiffers(Seat),
}

/// The ends of the queues that the loop holds.
pub struct Channels {
    /// Requests from the controller.
    pub inbox: mpsc::Receiver<ToCore>,
    /// Requests and events for the controller.
    pub outbox: mpsc::Sender<FromCore>,
    /// The core's state, for the controller and the listeners.
    pub view: watch::Sender<CoreView>,
    /// The role alone, for replication and call tracking.
    pub role: watch::Sender<RoleState>,
    /// Whether an Asterisk that has served here can still write, for replication.
    pub is_writing: watch::Sender<bool>,
    /// [`View::acknowledged_at`], for call tracking.
    pub acknowledged_at: watch::Sender<BootTime>,
    /// Dumps of the flight recorder, to be written.
    pub snapshots: mpsc::Sender<RingDump>,
    /// Is read at the start, and answers a write through `inbox`.
    pub deadtime_file: DeadtimeFile,
    /// The keys of the streams between the nodes, the newest first.
    pub keys: watch::Sender<Vec<StreamKey>>,
}

/// The loop.
pub struct Daemon {
    node: Node,
    driver: Driver,
    link: GuardLink,
    gate: FenceGate,
    network: Network,
    bind_addresses: BindAddresses,
    timer: BootTimer,
    records: RecordStore,
    force: ForceWord,
    channels: Channels,
    metrics: Metrics,
    recorder: Recorder,
    timings: TimingChange,
    adaptation: Adaptation,
    silence: Duration,
    suspend_limit: Duration,
    link_down_at: Option<BootTime>,
    writing: Writing,
    work: PendingWork,
    /// Set when the switchover requested in this step is to drain Asterisk instead of killing it.
    drain_until: Option<BootTime>,
    /// The [`ToCore::Withdraw`] of this step, which is answered after it.
    withdrawal: Option<BootTime>,
}

/// Reused buffers: what is still to be done within the present step.
#[derive(Default)]
struct PendingWork {
    inputs: VecDeque<Input>,
    effects: Vec<Effect>,
    orders: Vec<Order>,
}

/// Lives on the stack between two awaits: boxing the request would cost an allocation and save nothing.
enum Wakeup {
    Datagram(Arrival),
    Guard(LinkEvent),
    Request(ToCore),
    Tick,
    ControllerGone,
}

impl Daemon {
    /// Binds the socket, asks the guard what runs, and starts the core from its record.
    pub async fn start(
        config: &ValidatedConfig,
        timings: &TimingChange,
        records: RecordStore,
        session: u64,
        metrics: Metrics,
        channels: Channels,
        gate: FenceGate,
    ) -> anyhow::Result<Self> {
        let stored = channels.deadtime_file.read();
        let longest = stored
            .map_or_default(|it| it.longest)
            .max(config.max_deadtime());
        let settings = Settings {
            timing: timings.range().longest,
            ..config.settings
        };
        coalescing_timer::set_beat_interval(settings.timing.keepalive);
        let mut network = Network::bind(
            &config.links,
            &config.keys,
            &config.settings,
            metrics.heartbeat.clone(),
            metrics.ledger_digest.clone(),
            session,
            channels.keys.clone(),
        )?;
        network.set_max_round_trip(config.longest_timing().max_round_trip());
        let mut link = GuardLink::new(
            config.file.asterisk.guard_socket.clone(),
            config.file.vote_only,
        );
        let initial_state = read_initial_state(
            &mut link,
            settings.timing.deadtime.max(longest) + GUARD_TIMEOUT,
        )
        .await;
        let mut work = PendingWork::default();
        let record = records.read_record();
        let start = Start {
            now: now(),
            incarnation: config::new_incarnation(),
            // R13: a node that has left joins as a newcomer, after a quarantine.
            record: record.filter(|record| !record.has_left),
            guard: initial_state.map_or(FoundAtStart::Nothing, |event| found_at_start(&event)),
        };
        // A node that was stopped and is now alone would begin at epoch 1, below its own history and below any rival (R15).
        let left_at = record.filter(|_| start.record.is_none());
        let seen = left_at.map(|it| Input::Command(Command::SeenEpoch(it.highest_epoch)));
        work.inputs.extend(seen);
        tracing::info!(seat = settings.seat.0, has_record = start.record.is_some(), found = ?start.guard, "core starts");
        let node = Node::new(settings, start, &mut work.effects);
        let recorder = Recorder::new(&settings, &start, &work.effects, &node);
        let mut daemon = Self {
            node,
            driver: Driver::default(),
            link,
            gate,
            network,
            bind_addresses: BindAddresses::default(),
            timer: BootTimer::new()?,
            force: ForceWord::load(records.clone(), now()),
            records,
            channels,
            metrics,
            recorder,
            timings: *timings,
            adaptation: Adaptation::new(
                &start,
                settings.seat,
                timings,
                config.max_deadtime(),
                stored,
            ),
            silence: settings.timing.max_silence(),
            suspend_limit: config.file.failover.suspend_limit(),
            link_down_at: None,
            writing: Writing::default(),
            work,
            drain_until: None,
            withdrawal: None,
        };
        daemon.follow_timings(start.now);
        daemon.set_suspension();
        daemon.repeat_force();
        // First: the core would not wait for the kill of an Asterisk that it finds suspended.
        let limit = Input::SuspendLimit(daemon.suspend_limit);
        daemon.work.inputs.push_front(limit);
        if let Some(event) = initial_state {
            daemon.writing.on_event(&event);
            daemon
                .driver
                .on_event(now(), event, &mut daemon.work.orders);
        }
        // R22: no quarantine or vote may expire before the node has its deadtime.
        daemon.run_pending_work(start.now);
        Ok(daemon)
    }

    /// Runs until the controller is gone.
    pub async fn run(mut self) {
        let mut buffer = vec![0; MAX_DATAGRAM_BYTES + 1];
        loop {
            let wakeup = self.wait(&mut buffer).await;
            let now = now();
            self.adaptation.on_wakeup(now, &self.node);
            if self.force.renew_or_lapse(&self.node, now) {
                let lapse = Input::Command(Command::LapseForce);
                self.work.inputs.push_front(lapse);
                self.run_pending_work(now);
            }
            match wakeup {
                Wakeup::Datagram(arrival) => self.on_datagram(now, arrival, &mut buffer),
                Wakeup::Guard(LinkEvent::Event(event)) => {
                    self.mark_event(now, &event);
                    self.writing.on_event(&event);
                    self.driver.on_event(now, event, &mut self.work.orders);
                }
                Wakeup::Guard(LinkEvent::Lost) => {
                    self.driver.on_disconnected();
                    self.writing.on_guard_lost();
                    self.send_to_controller(FromCore::GuardLost);
                }
                Wakeup::Request(request) => self.on_request(request),
                Wakeup::Tick => {
                    self.driver.on_tick(now, &mut self.work.orders);
                    self.work.inputs.push_back(Input::Tick);
                }
                Wakeup::ControllerGone => return,
            }
            self.follow_timings(now);
            self.run_pending_work(now);
            self.drain_until = None;
            let view = self.node.view(now);
            self.publish(now, &view);
            if let Some(asked_at) = self.withdrawal.take() {
                let is_idle = matches!(view.role, Role::Standby | Role::Quarantined);
                self.send_to_controller(FromCore::Withdrawn(asked_at, is_idle));
            }
            if self.gate.defend(now, &view) {
                self.send_to_controller(FromCore::ReadWitness);
            }
            self.flush_recorder(now);
            self.gate.check_if_due();
            self.metrics.last_step_at_ns.store(now.0, Ordering::Relaxed);
        }
    }

    async fn wait(&mut self, buffer: &mut [u8]) -> Wakeup {
        let deadline = self.node.next_deadline().min(self.recorder.next_deadline());
        let deadline = deadline.min(self.gate.next_deadline());
        let published_at = BootTime(self.metrics.last_step_at_ns.load(Ordering::Relaxed));
        let others = [
            self.driver.next_deadline(),
            self.network.next_link_down(published_at),
        ];
        let deadline = others.into_iter().flatten().fold(deadline, BootTime::min);
        tokio::select! {
            biased;
            event = self.link.next() => Wakeup::Guard(event),
            // An error comes from an earlier send. Ignore it: an unreachable peer is detected by its silence.
            received = self.network.receive(buffer) => received.map_or(Wakeup::Tick, Wakeup::Datagram),
            request = self.channels.inbox.recv() => request.map_or(Wakeup::ControllerGone, Wakeup::Request),
            () = self.timer.until(deadline) => Wakeup::Tick,
        }
    }

    fn on_datagram(&mut self, now: BootTime, arrival: Arrival, buffer: &mut [u8]) {
        let Some((seat, payload)) = self.network.open(now, arrival, buffer) else {
            return;
        };
        match payload {
            Payload::Core {
                message,
                ledger_digest,
                deadtime,
                ..
            } => {
                if ledger_digest != self.metrics.ledger_digest.load(Ordering::Relaxed) {
                    self.send_to_controller(FromCore::LedgerDiffers(seat));
                }
                if let Some(round_trip) = self.network.slow_round_trip(now, seat) {
                    self.adaptation.on_slow_link(now, seat, round_trip);
                }
                self.on_message(now, &message, deadtime.as_ref());
            }
            Payload::Ledger(json) => self.send_to_controller(FromCore::Ledger(json)),
        }
    }

    fn on_message(&mut self, now: BootTime, message: &Message, said: Option<&DeadtimeNote>) {
        let input = self.adaptation.on_message(now, message, said, &self.node);
        self.work.inputs.push_back(input);
    }

    fn on_request(&mut self, request: ToCore) {
        match request {
            ToCore::Input(input) => self.work.inputs.push_back(*input),
            ToCore::StartStandby => self.driver.start_unarmed(&mut self.work.orders),
            ToCore::StopStandby => self.driver.stop_unarmed(&mut self.work.orders),
            ToCore::Withdraw(condition, asked_at) => {
                self.work.inputs.push_back(Input::Condition(condition));
                self.withdrawal = Some(asked_at);
            }
            ToCore::Drain { to, cause, until } => {
                self.drain_until = Some(until);
                let command = Input::Command(Command::Switchover { to, cause });
                self.work.inputs.push_back(command);
            }
            ToCore::Closed(is_closed) => self.driver.on_closed(is_closed, &mut self.work.orders),
            ToCore::EndDrain => self.driver.end_drain(&mut self.work.orders),
            ToCore::LinkDown => self.link_down_at = Some(now()),
            ToCore::PeerAddress(seat, address) => self.network.set_peer_address(seat, address),
            ToCore::PeerTimings(seat, from, timings) => {
                self.timings
                    .on_report(seat, from, timings.map(config::core_timing));
            }
            ToCore::Detoured(mut datagram) => {
                if let Some((message, said)) = self.network.open_from_detour(now(), &mut datagram) {
                    self.on_message(now(), &message, said.as_ref());
                }
            }
            ToCore::DeadtimeStored => self.adaptation.on_stored(),
            ToCore::BindAddresses(bind_addresses) => self.bind_addresses = bind_addresses,
            ToCore::Keys(keys) => self.network.set_keys(keys),
            ToCore::SendLedger(seat, parts) => {
                for part in &parts {
                    self.network.send_ledger(seat, part);
                }
            }
            ToCore::Fence(rules) => {
                let event = self.gate.on_rules(rules).map(Input::Guard);
                self.work.inputs.extend(event);
            }
            ToCore::Reannounce(reason) => self.gate.request_announcement(now(), reason),
            ToCore::Witness(requested_at, holder) => self.gate.on_witness(requested_at, holder),
            ToCore::Force => {
                self.force.give(now());
                self.work.inputs.push_back(Input::Command(Command::Force));
            }
            ToCore::StopGuard => Driver::exit(&mut self.work.orders),
            ToCore::Mark(at, mark) => self.recorder.on_mark(at, mark, &self.node),
            // The requester may have gone away.
            ToCore::SnapshotRecorder(reply) => {
                drop(reply.send(self.recorder.dump_on_request(now())));
            }
        }
    }

    /// R16, R22: passes changed timings to the node, ahead of its other inputs.
    fn follow_timings(&mut self, now: BootTime) {
        let before = self.timings.range();
        let range = self.timings.poll(now, self.node.seats());
        // The file keeps a range that includes this node's timings, which is safe.
        if range != before
            && let Err(error) = self.records.write_timings(&range)
        {
            tracing::warn!(error = %pbx_crds::error_chain::chain(&error), "cannot record the timings");
        }
        if let Some(input) = self.adaptation.poll(now, &range, &self.node) {
            self.work.inputs.push_front(input);
            let in_force = self.adaptation.timings(&range);
            let (counted, lent) = (in_force.shortest.deadtime, in_force.longest.deadtime);
            tracing::info!(?counted, ?lent, "the time of a vote has changed");
            self.silence = in_force.longest.max_silence();
            self.network.set_silence(self.silence);
            coalescing_timer::set_beat_interval(in_force.shortest.keepalive);
        }
        if let Some(stored) = self.adaptation.begin_write(now) {
            self.channels.deadtime_file.write(&stored);
        }
    }

    /// The leash begins to suspend Asterisk when the core would otherwise order its stop.
    fn set_suspension(&mut self) {
        let (lead, orders) = (self.node.stop_lead(), &mut self.work.orders);
        self.driver.set_suspension(lead, self.suspend_limit, orders);
    }

    /// Runs all pending work: effects, then orders, then inputs, which preserves the order within a step.
    fn run_pending_work(&mut self, now: BootTime) {
        loop {
            if !self.work.effects.is_empty() {
                let mut effects = std::mem::take(&mut self.work.effects);
                for effect in effects.drain(..) {
                    self.on_effect(now, &effect);
                }
                // Keeps the buffer: a beat allocates nothing.
                self.work.effects = effects;
            } else if !self.work.orders.is_empty() {
                let mut orders = std::mem::take(&mut self.work.orders);
                for order in orders.drain(..) {
                    self.on_order(order);
                }
                self.work.orders = orders;
            } else if let Some(input) = self.work.inputs.pop_front() {
                self.node.step(now, input, &mut self.work.effects);
                let effects = &self.work.effects;
                self.recorder.on_step(now, &input, effects, &self.node);
            } else {
                return;
            }
        }
    }

    fn on_effect(&mut self, now: BootTime, effect: &Effect) {
        let event = self.gate.on_effect(effect).map(Input::Guard);
        self.work.inputs.extend(event);
        match effect {
            Effect::Record(record) => self.write_record(record),
            Effect::Send(message) => self.send(now, message),
            Effect::Call { id, call } => {
                self.send_to_controller(FromCore::Call(*id, Box::new(*call)));
            }
            Effect::Arm { deadline } | Effect::RestartInPlace { deadline } => {
                self.set_suspension();
                self.driver.arm(now, *deadline, &mut self.work.orders);
            }
            Effect::Resume { deadline } => {
                self.set_suspension();
                self.driver.resume(now, *deadline, &mut self.work.orders);
            }
            Effect::Stop => self.on_stop(),
            Effect::Notice(notice) => {
                tracing::info!(?notice, boot_ns = now.0, "core");
                if matches!(notice, Notice::ForceEnded { .. }) {
                    self.force.end();
                }
                self.send_to_controller(FromCore::Notice(*notice));
            }
        }
    }

    /// R20: gives a new core the word that the last sidecar had, unless that has lapsed.
    fn repeat_force(&mut self) {
        self.force.renew_or_lapse(&self.node, now());
        if self.force.stands() {
            self.work.inputs.push_front(Input::Command(Command::Force));
        }
    }

    fn on_stop(&mut self) {
        match self.drain_until.take() {
            Some(until) => {
                if self.driver.drain(until, &mut self.work.orders) {
                    self.send_to_controller(FromCore::Close);
                }
            }
            None => self.driver.stop(&mut self.work.orders),
        }
    }

    fn on_order(&mut self, order: Order) {
        match order {
            Order::Send(pbx_guard::protocol::Command::Start {
                deadline_ns: Some(_),
            }) if !self.bind_addresses.allow_start(now()) => {
                self.driver.hold_start(now().after(ADDRESS_POLL_INTERVAL));
            }
            Order::Send(command) => self.link.send(command),
            Order::Core(event) => {
                let event = self.gate.on_guard(event).map(Input::Guard);
                self.work.inputs.extend(event);
            }
            Order::Note(note) => self.send_to_controller(FromCore::Guard(note)),
        }
    }

    /// R7 requires the record to be written before a grant is sent. If that fails, the sidecar exits rather than vote unrecorded. A node
    /// that restarts without a record waits in quarantine, which costs time but not safety.
    fn write_record(&self, record: &pbx_core::Record) {
        if let Err(error) = self.records.write_record(record) {
            tracing::error!(
                error = %pbx_crds::error_chain::chain(&error),
                "cannot write the vote record: exiting"
            );
            std::process::exit(1);
        }
    }

    fn send(&mut self, now: BootTime, message: &Message) {
        // Read the clock first: on one machine the datagram arrives before the send returns.
        let leaves_at = matches!(message.body, Body::Handover { .. }).then(self::now);
        let note = self.adaptation.note(now);
        self.network.send(now, message, &note);
        for datagram in self.network.seal_for_detour(now, message, &note) {
            self.send_to_controller(FromCore::Detour(message.to, datagram));
        }
        coalescing_timer::record_send(now);
        if let Some(at) = leaves_at {
            let mark = Mark::HandoverSent { to: message.to };
            self.recorder.on_mark(at, mark, &self.node);
        }
    }

    fn mark_event(&mut self, now: BootTime, event: &Event) {
        let (at, mark) = match event {
            Event::Dying { at_ns, .. } => (BootTime(*at_ns), Mark::ExitDetected),
            Event::Exited { at_ns, .. } => (BootTime(*at_ns), Mark::AsteriskReaped),
            Event::Started { .. } => (now, Mark::AsteriskStarted),
            Event::NotSuspended { obstacle, .. } => (now, Mark::NotSuspended(recorded(*obstacle))),
            _ => return,
        };
        self.recorder.on_mark(at, mark, &self.node);
    }

    /// Runs after the effects, so that copying the recorder does not delay a takeover.
    fn flush_recorder(&mut self, now: BootTime) {
        if let Some(snapshot) = self.recorder.take_due_dump(now)
            && self.channels.snapshots.try_send(snapshot).is_err()
        {
            self.metrics.queue_full.inc();
        }
    }

    fn send_to_controller(&self, message: FromCore) {
        if self.channels.outbox.try_send(message).is_err() {
            self.metrics.queue_full.inc();
        }
    }

    fn publish(&mut self, now: BootTime, view: &View) {
        let links = self.network.views(now);
        if let Some(seats) = view.seats {
            self.network.set_nodes(seats.count);
        }
        self.writing.on_role(matches!(
            view.role,
            Role::Active | Role::Stopping | Role::Suspended
        ));
        pbx_support::suspension::set_suspended(view.is_suspended);
        // First, so that whoever acts on the view or the role finds it up to date.
        let is_writing = self.writing.is_writing();
        self.channels.is_writing.publish(is_writing);
        self.channels.acknowledged_at.publish(view.acknowledged_at);
        let is_since_link_down = |at| self.link_down_at.is_some() && at > self.link_down_at;
        if matches!(view.role, Role::Active | Role::Standby) && view.active.is_some() {
            self.force.has_lapsed = false;
        }
        let view = CoreView {
            is_writing,
            has_force_lapsed: self.force.has_lapsed,
            is_peer_heard_anew: view.peers.map(|peer| is_since_link_down(peer.last_seen_at)),
            addresses: self.network.addresses(),
            keys: self.network.key_view(now),
            lacks_timings: self.timings.awaited(self.node.seats()).unwrap_or_default(),
            stalls: (self.adaptation.causes(now)).map(|it| Some(DatedStall::new(now, it?))),
            ..core_view(view, now, (*self.node.timing(), self.silence), links)
        };
        self.channels.view.publish(view);
        self.channels.role.publish(RoleState::from(&view));
    }
}

fn recorded(obstacle: pbx_guard::protocol::Obstacle) -> pbx_recorder::entry::Obstacle {
    use pbx_guard::protocol::Obstacle as Reported;
    use pbx_recorder::entry::Obstacle;
    match obstacle {
        Reported::LeashLate => Obstacle::LeashLate,
        Reported::ThreadLate => Obstacle::ThreadLate,
        Reported::Debugger => Obstacle::Debugger,
        Reported::PendingCall => Obstacle::PendingCall,
        Reported::NoPtrace => Obstacle::NoPtrace,
    }
}
