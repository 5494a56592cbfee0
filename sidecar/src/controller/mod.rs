//! Everything that may wait, on one thread beside the core's: API calls, traffic, Asterisk's boot and trunks, history, report.
//!
//! Reading order: this file (state, loop, dispatch), [`notices`] (role changes from the core), then by topic:
//!
//! - Asterisk: [`asterisk_lifecycle`], [`asterisk_diagnosis`], [`serving`] (whether phones would be answered), [`graceful_stop`], [`health_monitor`], [`write_fault`], [`restart_in_place`], [`shutdown`];
//! - its configuration: [`config_state`], [`reload`], [`load_checks`], [`last_good`], [`last_good_writer`], [`asterisk_writes`];
//! - its data: [`data`], [`candidacy`] (the newest data takes over);
//! - traffic: [`endpoints`] and [`endpoint_reconciler`] (the EndpointSlice), [`vip_events`] (floating addresses), [`traffic_wait`];
//! - a cloud's address: [`address_calls`] and [`address_reconciler`] (the commands `check` and `take`);
//! - the API server: [`api_watch`], [`settings`], [`detour`];
//! - requests: [`actions`] and [`job_completion`] (from clients), [`manual_requests`], [`switchover_steps`];
//! - reporting: [`publish`], [`report`], [`quorum_diagnosis`], [`redundancy`], [`hooks`].
//!
//! One owner of all state: events come in through one bounded queue, what takes time is a task that ends in an event.

mod actions;
mod address_calls;
mod address_reconciler;
mod api_watch;
mod asterisk_diagnosis;
mod asterisk_lifecycle;
mod asterisk_writes;
mod candidacy;
mod config_state;
mod data;
mod detour;
mod endpoint_reconciler;
mod endpoints;
mod forecast;
mod graceful_stop;
mod health_monitor;
mod hooks;
mod job_completion;
mod last_good;
mod last_good_writer;
mod load_checks;
mod manual_requests;
mod notices;
mod publish;
mod quorum_diagnosis;
mod redundancy;
mod reload;
mod report;
mod restart_in_place;
mod serving;
mod settings;
mod shutdown;
mod switchover_steps;
mod traffic_wait;
mod vip_events;
mod write_fault;

use std::sync::Arc;
use std::time::Duration;

use crate::peer_streams::reports::PeerStates;
use crate::switchover::ForecastRequest;
use kube::Client;
use pbx_asterisk::bind_addresses::BindAddresses;
use pbx_asterisk::drain::ShutdownEvent;
use pbx_asterisk::rollout::ReloadOutcome;
use pbx_asterisk::sip_readiness::Inventory;
use pbx_asterisk::supervisor::Supervisor;
use pbx_asterisk::{AsteriskProcess, BootedAsterisk, config_watch};
use pbx_call_state::tracker::{CallLoss, HandoverForecast};
use pbx_calls::{CountRequest, HandoverNotice, Traffic};
use pbx_core::{
    ApiAnswer, ApiCall, CallId, Command, Condition, Epoch, Input, LeaseView, Notice, Seat,
};
use pbx_crds::cluster::StandbyMode;
use pbx_crds::ledger::Ledger;
use pbx_crds::report::{Problem, Report};
use pbx_crds::switchover::LiveSettings;
use pbx_health::Reading;
use pbx_peer::heartbeat::key_files;
use pbx_recorder::entry::Mark;
use pbx_replication::SyncRequest;
use pbx_replication::status::ReplicationStatus;
use pbx_support::clock::now;
use pbx_support::metrics::count_reason;
use tokio::sync::{mpsc, watch};
use tokio::task::{AbortHandle, spawn_local};

pub use self::actions::Jobs;
use self::address_calls::AddressCalls;
use self::asterisk_diagnosis::AsteriskDiagnosis;
use self::asterisk_lifecycle::AsteriskLifecycle;
use self::asterisk_writes::AsteriskWrites;
use self::candidacy::Candidacy;
use self::config_state::ConfigState;
use self::endpoints::EndpointState;
use self::graceful_stop::GracefulStop;
use self::health_monitor::HealthState;
pub use self::last_good::{FallbackConfig, LastGood};
use self::last_good_writer::LastGoodWriter;
use self::load_checks::LoadChecks;
use self::manual_requests::ManualRequests;
pub use self::publish::initial_report;
use self::restart_in_place::RestartInPlace;
use self::serving::ServingState;
use self::shutdown::Shutdown;
use self::switchover_steps::ConfigSwitchover;
use self::traffic_wait::TrafficWait;
pub use self::vip_events::VipState;
use self::write_fault::WriteFaultState;
use crate::address_commands::{Answer, Verb};
use crate::config::ValidatedConfig;
use crate::controller::hooks::Hooks;
use crate::controller::quorum_diagnosis::{QuorumDiagnosis, peer_seats};
use crate::controller::redundancy::Redundancy;
use crate::daemon::{CoreView, FromCore, ToCore};
use crate::kubernetes::KubeError;
use crate::kubernetes::endpoint_slice::{MoveOutcome, SliceClient, SliceView};
use crate::kubernetes::resource::DesiredState;
use crate::kubernetes::witness::WitnessLease;
use crate::metrics::Metrics;
use crate::state_store::history::History;
use crate::switchover::drills::Drills;
use crate::switchover::lockout::Lockout;
use crate::switchover::request_file;
use crate::switchover::state_machine::Switchover;
use crate::switchover::status::StatusReporter;

/// Nothing is due: the loop waits for events.
const IDLE: Duration = Duration::from_hours(1);

/// The result of a background task.
pub enum TaskEvent {
    /// Whether the API server is reachable.
    ApiReachable(bool),
    /// The Lease has another seat map than the core.
    SeatsDiffer,
    /// The witness, as the core read or wrote it.
    WitnessSeen(Box<LeaseView>),
    /// The slice as a watch or a read shows it.
    TrafficSeen(SliceView),
    /// The supervisor's uncached read.
    TrafficRead(Option<SliceView>),
    /// The endpoint reconciler's uncached read, for this epoch.
    TrafficVerified(Epoch, Option<SliceView>),
    /// The traffic points here, or somebody with a newer epoch wrote first.
    TrafficMoved(Epoch, MoveOutcome, Duration),
    /// The traffic could not be moved.
    TrafficFailed(Epoch, KubeError),
    /// The command of `network.commands` with this number has ended.
    AddressAnswer(u64, Verb, Answer),
    /// Asterisk is fully booted.
    Booted(BootedAsterisk),
    /// Asterisk's transports and modules after a reload.
    InventoryRead(Option<Inventory>),
    /// A check of the files that Asterisk has loaded is done.
    LoadChecked(Box<load_checks::LoadEvent>),
    /// The fault, if any, of the files that this standby's Asterisk started with.
    TrialChecked(Option<String>),
    /// The history read from the resource's status.
    History(Ledger),
    /// Trunks are unregistered: the node may leave.
    ReadyToLeave,
    /// A sensor was read.
    Sensor(String, Reading),
    /// Whether the successor of a planned move was brought up to date in time.
    SuccessorSynced(bool),
    /// This ending node's last changes have reached the active, or the time for that is over.
    Delivered,
    /// Trunks are unregistered for a planned move; whether Asterisk's last writes are safe.
    TrunksUnregistered(bool),
    /// The last writes are saved, as far as possible, for the move for health that was decided in this epoch.
    ReadyForHealthMove(Option<Epoch>),
    /// The peers have acknowledged the calls to take over; `None` if they did not in time.
    CallsReplicated(Option<HandoverForecast>),
    /// Whether Asterisk is shutting down.
    Shutdown(ShutdownEvent),
    /// Number of calls left on this node.
    CallCount(u32),
    /// The settings and requests read from the resource.
    DesiredState(Box<DesiredState>),
    /// A request from a bare host's request file.
    ManualRequest(String),
    /// The result of building the user's changed files.
    ConfigBuilt(config_watch::BuildResult),
    /// Files of the configuration in use were written to, or are as they were built.
    ConfigOverwritten(Option<Problem>),
    /// Why a changed voicemail PIN is not applied, if one is not.
    PinProblem(Option<Problem>),
    /// The last good configuration, if one was found.
    LastGood(Option<Box<FallbackConfig>>),
    /// The result of saving the configuration with this hash.
    LastGoodSaved(String, last_good_writer::SaveOutcome),
    /// The result of a reload.
    Reloaded(ReloadOutcome),
    /// Calls lost with the previous active.
    CallsLost(CallLoss),
}

/// The cluster's objects.
#[derive(Clone)]
pub struct KubeObjects {
    pub client: Client,
    /// The witness.
    pub lease: WitnessLease,
    /// The traffic, in Pod mode.
    pub traffic: Option<SliceClient>,
}

/// The ends of the queues that the controller holds.
pub struct Channels {
    pub to_core: mpsc::Sender<ToCore>,
    pub from_core: mpsc::Receiver<FromCore>,
    pub view: watch::Receiver<CoreView>,
    /// The report, for HTTP.
    pub report: watch::Sender<Arc<Report>>,
    /// How current this node's replicated data is; the network thread reports its progress.
    pub replication: watch::Sender<ReplicationStatus>,
    /// Asks replication to bring a peer up to date.
    pub sync_requests: mpsc::Sender<SyncRequest>,
    /// Calls lost with the previous active.
    pub call_losses: watch::Receiver<Option<CallLoss>>,
    /// Announces a planned move; answered once the peers know whether the calls stay or move.
    pub handover_notices: mpsc::Sender<HandoverNotice>,
    /// Whether lost calls wait for the traffic.
    pub traffic: watch::Sender<Traffic>,
    /// The first packet of that traffic has come.
    pub traffic_arrivals: mpsc::Receiver<()>,
    /// Which peers only vote, and which are paused; the network thread writes it.
    pub peer_states: watch::Sender<PeerStates>,
    /// Asks for the calls by kind.
    pub call_count_requests: mpsc::Sender<CountRequest>,
    /// Clients ask what a switchover would do.
    pub forecast_requests: mpsc::Receiver<ForecastRequest>,
    /// Fetches a peer's configuration through the peer streams.
    pub last_good: LastGood,
    /// Publishes the running Asterisk to the replication tasks.
    pub asterisk: watch::Sender<Option<AsteriskProcess>>,
}

#[allow(clippy::struct_excessive_bools, reason = "each is a fact of its own")]
pub struct Controller {
    config: Arc<ValidatedConfig>,
    objects: Option<KubeObjects>,
    detour: Option<detour::RelaySender>,
    vip: Option<VipState>,
    channels: Channels,
    jobs: Jobs,
    metrics: Metrics,
    task_events: mpsc::Sender<TaskEvent>,
    history: History,
    supervisor: Supervisor,
    lockout: Lockout,
    /// The configurations of Asterisk.
    asterisk_config: ConfigState,
    load_checks: LoadChecks,
    asterisk: AsteriskLifecycle,
    diagnosis: AsteriskDiagnosis,
    asterisk_writes: AsteriskWrites,
    /// The epoch this node serves under.
    active_epoch: Option<Epoch>,
    /// In Pod mode.
    endpoints: Option<EndpointState>,
    traffic_wait: TrafficWait,
    restart_in_place: RestartInPlace,
    /// With `network.commands`.
    address_calls: Option<AddressCalls>,
    is_api_reachable: bool,
    /// The condition last sent to the core, which forgets readiness whenever Asterisk exits.
    sent_condition: Option<Condition>,
    candidacy: Candidacy,
    /// This node does not bid yet, since another may have newer data.
    awaits_newer_data: bool,
    shutdown: Shutdown,
    /// Settings that may change at run time.
    live_settings: LiveSettings,
    /// A server takes a pause over from its peers once, after its start.
    may_adopt_pause: bool,
    manual_requests: ManualRequests,
    health: HealthState,
    write_fault: WriteFaultState,
    serving: ServingState,
    graceful_stop: GracefulStop,
    bind_addresses: BindAddresses,
    quorum_diagnosis: QuorumDiagnosis,
    redundancy: Redundancy,
    hooks: Hooks,
    /// The planned move.
    switchover: Switchover,
    /// The move for a changed configuration, until a successor is ready.
    config_switchover: Option<ConfigSwitchover>,
    /// Brings its successor up to date.
    sync_task: Option<AbortHandle>,
    switchover_reporter: StatusReporter,
    drills: Drills,
    last_good_writer: LastGoodWriter,
}

impl Controller {
    /// Starts the tasks that watch the API.
    pub fn start(
        config: Arc<ValidatedConfig>,
        objects: Option<KubeObjects>,
        vip: Option<VipState>,
        channels: Channels,
        jobs: Jobs,
        metrics: Metrics,
        history: History,
    ) -> (Self, mpsc::Receiver<TaskEvent>) {
        let (task_events, task_events_rx) = mpsc::channel(256);
        let endpoints = objects
            .as_ref()
            .and_then(|objects| objects.traffic.clone())
            .map(|traffic| EndpointState::new(traffic, config.slice_ports()));
        let needs_traffic_read = config.pod_endpoint().is_some();
        let live_settings = config.file.live_settings();
        let is_cold = config.file.asterisk.standby == StandbyMode::Cold;
        let lockout = Lockout::load(&config.file.record_dir);
        let mut supervisor = Supervisor::new(needs_traffic_read, is_cold);
        supervisor.set_halted(lockout.is_set());
        let mut controller = Self {
            supervisor,
            lockout,
            health: HealthState::start(&live_settings.health, &config, &metrics, &task_events),
            write_fault: WriteFaultState::default(),
            hooks: Hooks::start(live_settings.hooks.clone(), metrics.clone()),
            serving: ServingState::new(&config, is_cold, now()),
            graceful_stop: GracefulStop::default(),
            traffic_wait: TrafficWait::new(config.traffic_timeout()),
            restart_in_place: RestartInPlace::default(),
            bind_addresses: BindAddresses::default(),
            quorum_diagnosis: QuorumDiagnosis::default(),
            redundancy: Redundancy::default(),
            live_settings,
            may_adopt_pause: !needs_traffic_read,
            manual_requests: ManualRequests::default(),
            switchover: Switchover::default(),
            config_switchover: None,
            sync_task: None,
            switchover_reporter: StatusReporter::default(),
            drills: Drills::default(),
            last_good_writer: LastGoodWriter::default(),
            asterisk_config: ConfigState::new(&config.node),
            load_checks: LoadChecks::default(),
            asterisk: AsteriskLifecycle::default(),
            diagnosis: AsteriskDiagnosis::default(),
            asterisk_writes: AsteriskWrites::default(),
            address_calls: config.commands.clone().map(AddressCalls::new),
            detour: detour::open(objects.as_ref(), &config, &channels),
            config,
            objects,
            vip,
            channels,
            jobs,
            metrics,
            task_events,
            history,
            active_epoch: None,
            endpoints,
            is_api_reachable: false,
            sent_condition: None,
            candidacy: Candidacy::default(),
            awaits_newer_data: false,
            shutdown: Shutdown::default(),
        };
        controller.update_ledger_metrics();
        controller.apply_schedule();
        controller.spawn_watchers(needs_traffic_read);
        (controller, task_events_rx)
    }

    /// Watches external inputs: the user's files, requests and the cluster's objects.
    fn spawn_watchers(&self, has_resource: bool) {
        // In a pod, requests come through the resource.
        if !has_resource {
            let record_dir = self.config.file.record_dir.clone();
            spawn_local(request_file::watch(
                record_dir,
                self.task_events.clone(),
                TaskEvent::ManualRequest,
            ));
        }
        spawn_local(config_watch::watch(
            Arc::new(self.config.asterisk_settings()),
            self.task_events.clone(),
            TaskEvent::ConfigBuilt,
        ));
        self.watch_asterisk_writes();
        spawn_local(key_files::watch(
            self.config.file.heartbeat.key_file.clone(),
            config_watch::POLL_INTERVAL,
            self.config.keys.clone(),
            self.channels.to_core.clone(),
            ToCore::Keys,
        ));
        let (mut call_losses, task_events) =
            (self.channels.call_losses.clone(), self.task_events.clone());
        spawn_local(async move {
            while call_losses.changed().await.is_ok() {
                let loss = *call_losses.borrow_and_update();
                if let Some(loss) = loss {
                    let _ = task_events.send(TaskEvent::CallsLost(loss)).await;
                }
            }
        });
        if let Some(objects) = &self.objects {
            api_watch::spawn(
                objects.clone(),
                self.config.clone(),
                self.channels.view.clone(),
                self.channels.to_core.clone(),
                self.task_events.clone(),
            );
        }
    }

    /// Runs until this node has left and its containers may end.
    pub async fn run(
        mut self,
        mut done: mpsc::Receiver<TaskEvent>,
        mut terminate: tokio::signal::unix::Signal,
    ) {
        let mut replication = self.channels.replication.subscribe();
        let mut peer_states = self.channels.peer_states.subscribe();
        peer_states.mark_changed();
        loop {
            let wait = self.next_wait();
            tokio::select! {
                // Handle a notice before the view that it explains, so that one report has both.
                biased;
                from_core = self.channels.from_core.recv() => match from_core {
                    Some(message) => {
                        let is_promotion = matches!(message, FromCore::Notice(Notice::Promoted { .. }));
                        self.on_core(message);
                        if is_promotion {
                            // The write of the EndpointSlice leaves before the report wakes every client.
                            tokio::task::yield_now().await;
                        }
                    }
                    None => return,
                },
                Some(done) = done.recv() => self.on_task_event(done),
                event = vip_events::next_event(&mut self.vip) => self.on_vip_event(event),
                Some(()) = self.channels.traffic_arrivals.recv() => self.on_traffic_arrived(),
                request = self.jobs.next_request() => self.on_request(request),
                Some(request) = self.channels.forecast_requests.recv() => self.on_forecast_request(request),
                changed = self.channels.view.changed() => if changed.is_err() { return },
                _ = replication.changed() => {}
                _ = peer_states.changed() => self.adopt_pause(),
                _ = terminate.recv() => {
                    self.shutdown.on_signal();
                    self.on_terminating(None);
                }
                () = tokio::time::sleep(wait) => {}
            }
            self.tick_delivery();
            if self.shutdown.can_exit(self.delivery_conditions()) {
                self.remove_vips().await;
                return;
            }
            self.tick_replication();
            self.tick_asterisk();
            self.tick_graceful_stop();
            self.tick_exit();
            self.tick_serving();
            self.tick_health();
            self.tick_write_fault();
            self.tick_switchover();
            self.tick_rollout();
            self.tick_asterisk_writes();
            self.offer_configuration();
            self.tick_last_good_writer();
            self.tick_shutdown();
            self.tick_job();
            self.tick_traffic();
            self.tick_address();
            self.tick_traffic_wait();
            self.tick_redundancy();
            self.tick_vips();
            self.send_condition();
            self.publish();
            self.jobs.broadcast();
        }
    }

    fn on_core(&mut self, message: FromCore) {
        match message {
            FromCore::Call(id, call) => self.call_api(id, call),
            FromCore::Detour(to, datagram) => {
                // A full queue loses the datagram, as a network may.
                if let Some(outbox) = &self.detour {
                    let _ = outbox.try_send((to, datagram));
                }
            }
            FromCore::Notice(notice) => self.on_notice(notice),
            FromCore::Guard(note) => self.on_guard(note),
            FromCore::GuardLost => self.on_guard_lost(),
            FromCore::Close => self.close_asterisk(),
            FromCore::ReadWitness => self.read_witness(),
            FromCore::Ledger(payload) => {
                let is_handled = self.on_config_message(&payload)
                    || self.on_fence_message(&payload)
                    || self.on_fault_message(&payload);
                if !is_handled && self.history.on_part(&payload) {
                    self.update_ledger_metrics();
                }
            }
            FromCore::LedgerDiffers(seat) => {
                if let Some(parts) = self.history.parts_for(seat, now()) {
                    self.send(ToCore::SendLedger(seat, parts));
                }
            }
        }
    }

    fn call_api(&self, id: CallId, call: Box<ApiCall>) {
        let Some(objects) = &self.objects else { return };
        let (lease, to_core, task_events, metrics) = (
            objects.lease.clone(),
            self.channels.to_core.clone(),
            self.task_events.clone(),
            self.metrics.clone(),
        );
        spawn_local(async move {
            let _ = to_core.try_send(ToCore::Mark(now(), Mark::LeaseRequested(id)));
            let (answer, is_reachable) = lease.call(&call).await;
            let _ = to_core.try_send(ToCore::Mark(now(), Mark::LeaseAnswered(id)));
            count_reason(
                &metrics.api_calls,
                if is_reachable { "Answered" } else { "Failed" },
            );
            let _ = to_core
                .send(ToCore::Input(Box::new(Input::Api { call: id, answer })))
                .await;
            if let ApiAnswer::Lease(lease) = answer {
                let _ = task_events
                    .send(TaskEvent::WitnessSeen(Box::new(lease)))
                    .await;
            }
            let _ = task_events
                .send(TaskEvent::ApiReachable(is_reachable))
                .await;
        });
    }

    fn on_task_event(&mut self, event: TaskEvent) {
        match event {
            TaskEvent::ApiReachable(is_reachable) => self.on_api_reachable(is_reachable),
            TaskEvent::WitnessSeen(lease) => self
                .quorum_diagnosis
                .on_lease(self.config.settings.seat, &lease),
            TaskEvent::TrafficSeen(view) => self.on_traffic_seen(view),
            TaskEvent::TrafficRead(view) => self.on_traffic_read(view),
            TaskEvent::TrafficVerified(epoch, view) => self.on_traffic_verified(epoch, view),
            TaskEvent::TrafficMoved(epoch, moved, took) => {
                self.on_traffic_moved(epoch, moved, took);
            }
            TaskEvent::TrafficFailed(epoch, error) => self.on_traffic_failed(epoch, &error),
            TaskEvent::AddressAnswer(call, verb, answer) => {
                self.on_address_answer(call, verb, answer);
            }
            TaskEvent::Booted(booted) => {
                self.record_boot();
                self.restart_in_place.on_booted();
                self.check_start(&booted);
                self.on_inventory(booted.inventory.clone());
                self.asterisk.on_booted(booted.clone());
                self.check_requirements(booted.inventory.as_ref());
                self.supervisor.on_booted();
                self.send(ToCore::Mark(now(), Mark::AsteriskBooted));
                self.publish_asterisk_process();
                self.register_trunks();
                self.register_lost_trunks();
                self.on_ports(None);
            }
            TaskEvent::InventoryRead(inventory) => {
                self.check_requirements(inventory.as_ref());
                self.on_inventory(inventory);
            }
            TaskEvent::LoadChecked(event) => self.on_load_event(*event),
            TaskEvent::TrialChecked(fault) => self.on_trial_checked(fault),
            TaskEvent::History(ledger) => {
                if self.history.merge(&ledger) {
                    self.update_ledger_metrics();
                }
            }
            TaskEvent::SeatsDiffer => self.send_input(&Input::Command(Command::ReadSeatMap)),
            TaskEvent::ReadyToLeave => self.send_input(&Input::Command(Command::Leave)),
            TaskEvent::Sensor(name, reading) => self.on_sensor(&name, reading),
            TaskEvent::SuccessorSynced(is_synced) => self.on_successor_synced(is_synced),
            TaskEvent::Delivered => self.shutdown.on_delivered(),
            TaskEvent::TrunksUnregistered(is_flushed) => self.on_trunks_unregistered(is_flushed),
            TaskEvent::ReadyForHealthMove(epoch) => self.on_ready_for_health_move(epoch),
            TaskEvent::CallsReplicated(forecast) => self.on_calls_replicated(forecast),
            TaskEvent::Shutdown(event) => self.on_shutdown_event(event),
            TaskEvent::CallCount(calls) => self.on_call_count(calls),
            TaskEvent::DesiredState(desired) => self.on_desired_state(*desired),
            TaskEvent::ManualRequest(value) => self.on_request_file(&value),
            TaskEvent::ConfigBuilt(built) => self.on_config_built(*built),
            TaskEvent::ConfigOverwritten(problem) => self.asterisk_writes.overwritten = problem,
            TaskEvent::PinProblem(problem) => self.asterisk_writes.pin_problem = problem,
            TaskEvent::LastGood(fallback) => self.on_last_good(fallback.map(|fallback| *fallback)),
            TaskEvent::LastGoodSaved(hash, outcome) => self.on_last_good_saved(hash, outcome),
            TaskEvent::Reloaded(outcome) => {
                self.on_reloaded(&outcome);
                self.on_ports(None);
            }
            TaskEvent::CallsLost(loss) => self.on_calls_lost(loss),
        }
    }

    /// Time until the next deadline.
    fn next_wait(&self) -> Duration {
        let deadlines = [
            self.supervisor.next_deadline(),
            self.health_deadline(),
            self.write_fault.next_deadline(),
            self.serving_deadline(),
            self.jobs.next_deadline(),
            self.asterisk_config.next_deadline(),
            self.last_good_writer.next_deadline(),
            self.traffic_deadline(),
            self.address_deadline(),
            self.traffic_wait.next_deadline(),
            self.restart_in_place.next_deadline(now()),
            self.redundancy.next_deadline(),
            self.candidacy.next_deadline(now()),
            self.channels.replication.borrow().next_deadline(now()),
            self.vip.as_ref().and_then(VipState::next_deadline),
        ];
        let at = now();
        // These two may pass without anything to do.
        let optional = [
            self.asterisk_config.next_announcement_at(),
            self.manual_requests.next_deadline(),
        ];
        let optional = optional.into_iter().flatten();
        let optional = optional.filter(|due| *due > at);
        let deadlines = deadlines.into_iter().flatten().chain(optional);
        let waits = deadlines.map(|due| due.since(at));
        waits
            .chain(self.switchover_wait())
            .min()
            .unwrap_or(IDLE)
            .min(IDLE)
    }

    /// Whether this node could take over, or serves as it should.
    fn is_ready(&self) -> bool {
        self.supervisor.is_ready()
            && !self.graceful_stop.refuses_calls()
            && (self.is_network_ready() || self.serves_unfenced())
            && !self.asterisk_config.is_on_trial()
            && !self.load_checks.is_asking_peers()
    }

    fn other_seats(&self) -> Vec<Seat> {
        let seats = peer_seats(&self.config, &self.channels.view.borrow());
        seats.map(|seat| Seat(seat as u8)).collect()
    }

    fn send_input(&self, input: &Input) {
        self.send(ToCore::Input(Box::new(*input)));
    }

    fn send(&self, message: ToCore) {
        if self.channels.to_core.try_send(message).is_err() {
            self.metrics.queue_full.inc();
        }
    }
}
