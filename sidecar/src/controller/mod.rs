//! Everything that may wait, on one thread beside the core's: API calls, traffic, Asterisk's boot and trunks, history, report.
//!
//! One owner of all state: events come in through one bounded queue, and what takes time is a task that ends in an event.
//! This file has the loop, and [`notices`] passes the core's and the guard's news on. Each subject is a folder, whose `mod.rs` has its events and its next deadline:
//!
//! - [`asterisk`], its [`configuration`], its [`data`] and its [`health`];
//! - planned [`moves`] of the role, and the [`traffic`] that follows it;
//! - people's [`requests`], and the [`status`] that they read;
//! - the [`api`] server.
//!
//! All of them take the [`context`], which has the [`channels`], and the live [`settings`]. The other nodes' controllers are told by a [`peer_message`].

mod api;
mod asterisk;
mod channels;
mod configuration;
mod context;
mod data;
mod health;
mod moves;
mod notices;
mod peer_message;
mod requests;
mod settings;
mod status;
mod traffic;

use std::sync::Arc;
use std::time::Duration;

use kube::Client;
use pbx_asterisk::config_watch;
use pbx_core::{BootTime, Command, Notice};
use pbx_crds::cluster::StandbyMode;
use pbx_peer::heartbeat::key_files;
use pbx_support::clock::now;
use pbx_support::watch::{Latest as _, LatestAndUpdate as _};
use tokio::sync::mpsc;
use tokio::task::spawn_local;

use self::api::ApiEvent;
use self::api::server::ApiServer;
use self::asterisk::AsteriskEvent;
use self::asterisk::diagnosis::AsteriskDiagnosis;
use self::asterisk::lifecycle::AsteriskLifecycle;
use self::asterisk::serving::ServingState;
use self::asterisk::suspension::SuspensionState;
pub use self::channels::{
    CallChannels, Channels, ConfigurationChannels, DataChannels, UpkeepChannels,
};
use self::configuration::ConfigurationEvent;
use self::configuration::last_good::InUse;
use self::configuration::last_good_writer::LastGoodWriter;
use self::configuration::managed_version::ManagedVersion;
use self::configuration::user_files::UserFiles;
use self::context::Context;
use self::data::DataWait;
use self::health::HealthEvent;
use self::health::monitor::HealthState;
use self::health::standby_probes::StandbyProbes;
use self::health::write_fault::WriteFaultState;
use self::moves::MoveEvent;
use self::moves::shutdown::Shutdown;
use self::moves::switchover_tasks::SuccessorWait;
use self::peer_message::PeerMessage;
pub use self::requests::jobs::Jobs;
use self::settings::Settings;
use self::status::publish::Published;
pub use self::status::publish::initial_report;
pub use self::traffic::vip_events::VipState;
use self::traffic::{TrafficEvent, TrafficState};
use crate::config::ValidatedConfig;
use crate::daemon::{FromCore, ToCore};
use crate::kubernetes::endpoint_slice::SliceClient;
use crate::kubernetes::witness::WitnessLease;
use crate::metrics::Metrics;
use crate::state_store::history::History;
use crate::switchover::request_file;
use crate::switchover::state_machine::Switchover;

/// The longest wait of the loop. Limits of many seconds, such as those of a trial, have no deadline of their own and are noticed this late.
const MAX_WAIT: Duration = Duration::from_secs(2);

/// The result of a background task, by the part that handles it.
pub enum TaskEvent {
    Api(ApiEvent),
    Asterisk(AsteriskEvent),
    Configuration(ConfigurationEvent),
    Health(HealthEvent),
    Move(MoveEvent),
    Traffic(TrafficEvent),
    /// A request from a bare host's request file.
    ManualRequest(String),
}

/// The cluster's objects.
#[derive(Clone)]
pub struct KubeObjects {
    pub operator_trust: Arc<crate::kubernetes::operator_trust::OperatorTrust>,
    pub client: Client,
    /// The witness.
    pub lease: WitnessLease,
    /// The traffic, in Pod mode.
    pub traffic: Option<SliceClient>,
}

pub struct Controller {
    context: Context,
    api: ApiServer,
    settings: Settings,
    jobs: Jobs,
    history: History,
    asterisk: AsteriskLifecycle,
    diagnosis: AsteriskDiagnosis,
    serving: ServingState,
    health: HealthState,
    probes: StandbyProbes,
    write_fault: WriteFaultState,
    in_use: InUse,
    last_good_writer: LastGoodWriter,
    managed_version: ManagedVersion,
    traffic: TrafficState,
    data_wait: DataWait,
    /// The planned move.
    switchover: Switchover,
    successor_wait: SuccessorWait,
    suspension: SuspensionState,
    shutdown: Shutdown,
    published: Published,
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
        let context = Context {
            config,
            channels,
            metrics,
            task_events,
            active_epoch: None,
        };
        let (config, metrics) = (&context.config, &context.metrics);
        let slice = objects.as_ref().and_then(|objects| objects.traffic.clone());
        let needs_traffic_read = config.pod_endpoint().is_some();
        let live_settings = config.file.live_settings();
        let is_cold = config.file.asterisk.standby == StandbyMode::Cold;
        let managed_version = ManagedVersion::default();
        let files = UserFiles::watch(&context, managed_version.subscribe());

        let mut controller = Self {
            asterisk: AsteriskLifecycle::new(&context, files, needs_traffic_read, is_cold),
            health: HealthState::start(
                &live_settings.health,
                config,
                metrics,
                &context.task_events,
            ),
            settings: Settings::start(live_settings, !needs_traffic_read, metrics),
            serving: ServingState::new(config, is_cold, now()),
            traffic: TrafficState::new(config, slice, vip),
            api: ApiServer::start(&context, objects),
            diagnosis: AsteriskDiagnosis::default(),
            probes: StandbyProbes::default(),
            write_fault: WriteFaultState::default(),
            in_use: InUse::default(),
            last_good_writer: LastGoodWriter::default(),
            managed_version,
            data_wait: DataWait::default(),
            switchover: Switchover::default(),
            successor_wait: SuccessorWait::default(),
            suspension: SuspensionState::default(),
            shutdown: Shutdown::default(),
            published: Published::default(),
            context,
            jobs,
            history,
        };
        controller
            .context
            .update_ledger_metrics(&controller.history);
        controller.settings.apply_schedule(&controller.context);
        controller.spawn_watchers(needs_traffic_read);
        (controller, task_events_rx)
    }

    /// Watches external inputs: requests, keys and the cluster's objects.
    fn spawn_watchers(&self, has_resource: bool) {
        // In a pod, requests come through the resource.
        if !has_resource {
            let record_dir = self.context.config.file.record_dir.clone();
            spawn_local(request_file::watch(
                record_dir,
                self.context.task_events.clone(),
                TaskEvent::ManualRequest,
            ));
        }
        self.asterisk.writes.watch(&self.context);
        spawn_local(key_files::watch(
            self.context.config.file.heartbeat.key_file.clone(),
            config_watch::POLL_INTERVAL,
            self.context.config.keys.clone(),
            self.context.channels.to_core.clone(),
            ToCore::Keys,
        ));
        let (mut call_losses, task_events) = (
            self.context.channels.calls.losses.clone(),
            self.context.task_events.clone(),
        );
        spawn_local(async move {
            while call_losses.changed().await.is_ok() {
                let loss = call_losses.latest_and_update();
                if let Some(loss) = loss {
                    let _ = task_events
                        .send(TaskEvent::Asterisk(AsteriskEvent::CallsLost(loss)))
                        .await;
                }
            }
        });
        self.api.watch(&self.context);
    }

    /// Runs until this node has left and its containers may end.
    pub async fn run(
        mut self,
        mut done: mpsc::Receiver<TaskEvent>,
        mut terminate: tokio::signal::unix::Signal,
    ) {
        let mut replication = self.context.channels.data.replication.subscribe();
        let mut peer_states = self.context.channels.peer_states.subscribe();
        peer_states.mark_changed();
        let mut call_outcomes = self.context.channels.calls.outcomes.clone();
        let mut calls_behind = self.context.channels.calls.behind.clone();
        let mut host = self.context.channels.host.subscribe();
        let mut problems = pbx_support::problems::subscribe();
        let mut backups = self.context.channels.data.backups.subscribe();
        loop {
            let wait = self.next_wait();
            tokio::select! {
                // Handle a notice before the view that it explains, so that one report has both.
                biased;
                from_core = self.context.channels.from_core.recv() => match from_core {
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
                event = self.traffic.vips.next_event() => self.on_vip_event(event),
                Some(()) = self.context.channels.calls.traffic_arrivals.recv() => self.on_traffic_arrived(),
                request = self.jobs.next_request() => self.on_request(request),
                Some(request) = self.context.channels.forecast_requests.recv() => self.on_forecast_request(request),
                changed = self.context.channels.view.changed() => if changed.is_err() { return },
                _ = replication.changed() => {}
                Ok(()) = call_outcomes.changed() => self.on_call_outcomes(call_outcomes.latest_and_update()),
                Ok(()) = calls_behind.changed() => {}
                Ok(()) = self.context.channels.live_settings.changed() => self.settings.take_shared(&self.context, &self.asterisk, &mut self.health),
                _ = host.changed() => {}
                _ = problems.changed() => {}
                _ = backups.changed() => {}
                _ = peer_states.changed() => self.settings.adopt_pause(&self.context),
                _ = terminate.recv() => self.on_sigterm(),
                () = tokio::time::sleep(wait) => {}
            }
            if self.shutdown.take_overdue_notice(now()) {
                if self.is_container_restart() {
                    tracing::warn!(
                        "this container is stopped while its pod goes on, as after a failed liveness probe: ending without leaving the cluster"
                    );
                    return;
                }
                self.on_terminating(None);
            }
            self.tick_delivery();
            if self.shutdown.can_exit(self.delivery_conditions()) {
                self.traffic.vips.remove(&self.context).await;
                return;
            }
            self.tick();
        }
    }

    /// Does what is due. The order matters: each part sees what the earlier ones did, and the report sees all.
    fn tick(&mut self) {
        self.tick_departure();
        if !self.context.view().is_suspended {
            self.tick_unless_suspended();
        } else if self.shutdown.on_tick(false) {
            // Nothing can be saved or unregistered first.
            self.context.command(Command::Leave);
        }
        self.send_condition();
        self.publish();
        self.jobs.broadcast();
    }

    /// All that judges Asterisk, asks something of it, or acts in the role's name. It waits for a suspended one.
    fn tick_unless_suspended(&mut self) {
        self.data_wait.tick(&self.context);
        self.asterisk.tick(&self.context, &self.traffic);
        self.tick_graceful_stop();
        asterisk::diagnosis::tick_exit(&self.context, &mut self.history);
        self.serving.tick(
            &self.context,
            &self.asterisk,
            &self.switchover,
            &self.shutdown,
        );
        self.tick_health();
        self.tick_write_fault();
        self.tick_switchover();
        self.managed_version.tick(&self.context);
        self.tick_config_change();
        self.asterisk
            .writes
            .tick(&self.context, &self.asterisk.config);
        self.asterisk.tick_upkeep(&self.context);
        let good = self.serving.good_configuration(&self.asterisk);
        self.in_use.tick(&self.context, &self.asterisk.config, good);
        self.last_good_writer.tick(&self.context, &self.api, good);
        self.tick_shutdown();
        self.tick_job();
        self.traffic.endpoints.tick(&self.context);
        self.traffic.address.tick(&self.context);
        self.tick_traffic_wait();
        self.tick_redundancy();
        self.tick_new_addresses();
        self.tick_vips();
    }

    fn on_core(&mut self, message: FromCore) {
        match message {
            FromCore::Call(id, call) => self.api.call(&self.context, id, call),
            FromCore::Detour(to, datagram) => self.api.send_detour(to, datagram),
            FromCore::Notice(notice) => self.on_notice(notice),
            FromCore::Withdrawn(asked_at, is_in_time) => self.on_withdrawn(asked_at, is_in_time),
            FromCore::Guard(note) => self.on_guard(note),
            FromCore::GuardLost => self.on_guard_lost(),
            FromCore::Close => moves::switchover_tasks::close_asterisk(
                &self.context,
                &self.asterisk.config,
                &mut self.health,
            ),
            FromCore::ReadWitness => self.api.read_witness(&self.context),
            FromCore::Ledger(json) => self.on_peer_message(PeerMessage::parse(json)),
            FromCore::LedgerDiffers(seat) => {
                if let Some(parts) = self.history.parts_for(seat, now()) {
                    self.context.send(ToCore::SendLedger(seat, parts));
                }
            }
        }
    }

    fn on_peer_message(&mut self, message: PeerMessage) {
        let (context, asterisk) = (&self.context, &mut self.asterisk);
        match message {
            PeerMessage::ConfigVerified { node, config_hash } => {
                if context.config.names.contains(&node) {
                    asterisk.config.on_peer_verified(now(), &node, &config_hash);
                }
            }
            PeerMessage::ConfigAwaited { awaited_config } => {
                if asterisk.supervisor.is_cold() {
                    (asterisk.config).on_awaited_of_cold_standby(now(), &awaited_config);
                }
            }
            PeerMessage::FenceReloaded { .. } => self.traffic.vips.on_peer_fence_reloaded(context),
            PeerMessage::Addresses { served_addresses } => {
                self.traffic.vips.on_served(context, &served_addresses);
            }
            PeerMessage::Fault { fault_of, fault } => {
                self.serving.on_peer_fault(context, &fault_of, fault);
            }
            PeerMessage::Deadlock { deadlock_of, cause } => {
                if context.config.names.contains(&deadlock_of) {
                    self.write_fault.on_peer_deadlock(cause);
                }
            }
            PeerMessage::Probe(message) => {
                let is_cold = asterisk.supervisor.is_cold();
                self.probes
                    .on_message(context, &self.health, is_cold, message);
            }
            PeerMessage::LedgerPart(json) => {
                if self.history.on_part(&json) {
                    context.update_ledger_metrics(&self.history);
                }
            }
        }
    }

    fn on_task_event(&mut self, event: TaskEvent) {
        match event {
            TaskEvent::Api(event) => self.on_api_event(event),
            TaskEvent::Asterisk(event) => self.on_asterisk_event(event),
            TaskEvent::Configuration(event) => self.on_configuration_event(event),
            TaskEvent::Health(event) => self.on_health_event(event),
            TaskEvent::Move(event) => self.on_move_event(event),
            TaskEvent::Traffic(event) => self.on_traffic_event(event),
            TaskEvent::ManualRequest(value) => self.on_request_file(&value),
        }
    }

    /// Time until the next deadline of any part.
    fn next_wait(&self) -> Duration {
        if self.context.view().is_suspended {
            return MAX_WAIT;
        }
        let next = earliest([
            self.asterisk_deadline(),
            self.configuration_deadline(),
            self.data_deadline(),
            self.health_deadline(),
            self.move_deadline(),
            self.request_deadline(),
            self.status_deadline(),
            self.traffic_deadline(),
        ]);
        next.map_or(MAX_WAIT, |due| due.since(now()).min(MAX_WAIT))
    }

    /// Whether this node could take over, or serves as it should.
    fn is_ready(&self) -> bool {
        self.asterisk.supervisor.is_ready()
            && !self.asterisk.graceful_stop.refuses_calls()
            && (self.traffic.vips.is_ready() || self.traffic.vips.serves_unfenced(&self.context))
            && (self.asterisk.config).may_serve(self.asterisk.load_checks.is_pending())
            && !self.awaits_backup()
            && !self.traffic.vips.awaits_free_address()
    }

    /// A new node may have to start from a backup. One that knows of a service does not wait until the network thread has seen that too.
    fn awaits_backup(&self) -> bool {
        self.context.channels.data.backups.latest().holds_bid
            && self.context.view().active.is_none()
            && self.history.ledger().entries.is_empty()
    }
}

fn earliest<const N: usize>(deadlines: [Option<BootTime>; N]) -> Option<BootTime> {
    deadlines.into_iter().flatten().min()
}
