//! Everything that may wait, on one thread beside the core's: API calls, traffic, Asterisk's boot and trunks, history, report.
//!
//! Reading order: this file (state, loop, dispatch), [`pbx`] (Asterisk), [`traffic`] (the EndpointSlice), [`host`] (floating addresses),
//! [`serving`] (whether anybody would be answered), [`actions`] (what doors ask for).
//!
//! One owner of all state: events come in through one bounded queue, what takes time is a task that ends in an event.

mod actions;
mod api_watch;
mod awaited;
mod configuration;
mod detour;
mod ending;
mod endpoint_reconciler;
mod health;
mod hooks;
mod host;
mod keeping;
mod last_good;
mod moves;
mod notices;
mod pbx;
mod quorum_diagnosis;
mod redundancy;
mod reload;
mod report;
mod serving;
mod settings;
mod tell;
mod traffic;
mod wishes;

use std::sync::Arc;
use std::time::Duration;

use kube::Client;
use pbx_asterisk::addresses::Addresses;
use pbx_asterisk::proof::Found;
use pbx_asterisk::reload::ReloadEnd;
use pbx_asterisk::supervisor::Supervisor;
use pbx_asterisk::{Booted, Life, files};
use pbx_call_state::tracker::{Loss, Outlook};
use pbx_calls::Parting;
use pbx_core::{
    ApiAnswer, ApiCall, CallId, Command, Condition, Epoch, Input, LeaseView, Notice, Seat,
};
use pbx_crds::cluster::StandbyMode;
use pbx_crds::ledger::Ledger;
use pbx_crds::report::Report;
use pbx_crds::switchover::LiveSettings;
use pbx_health::Reading;
use pbx_peer::heartbeat::key_files;
use pbx_recorder::entry::Mark;
use pbx_replication::status::Copies;
use pbx_support::clock::now;
use pbx_support::metrics::count_reason;
use tokio::sync::{mpsc, watch};
use tokio::task::spawn_local;

pub use self::actions::Jobs;
use self::configuration::Configuration;
use self::ending::Ending;
use self::health::Health;
pub use self::host::Host;
use self::keeping::Keeping;
pub use self::last_good::{Given, LastGood};
use self::pbx::Pbx;
use self::serving::Serving;
pub use self::tell::first_report;
use self::traffic::Road;
use self::wishes::Wishes;
use crate::config::Checked;
use crate::controller::hooks::Hooks;
use crate::controller::quorum_diagnosis::{Hearing, others};
use crate::controller::redundancy::Redundancy;
use crate::daemon::{CoreView, FromCore, ToCore};
use crate::kubernetes::KubeError;
use crate::kubernetes::resource::Wanted;
use crate::kubernetes::slice::{Moved, Traffic, TrafficView};
use crate::kubernetes::witness::WitnessLease;
use crate::metrics::Metrics;
use crate::state_store::history::History;
use crate::switchover::drills::Drills;
use crate::switchover::lockout::Lockout;
use crate::switchover::mover::Mover;
use crate::switchover::request_file;
use crate::switchover::told::Told;

/// Nothing is due: the loop waits for events.
const IDLE: Duration = Duration::from_hours(1);

/// The result of a background task.
pub enum Done {
    /// Whether the API server is reachable.
    ApiReachable(bool),
    /// The Lease has another seat map than the core.
    SeatsDiffer,
    /// The witness, as the core read or wrote it.
    WitnessSeen(Box<LeaseView>),
    /// The slice as a watch or a read shows it.
    TrafficSeen(TrafficView),
    /// The supervisor's uncached read.
    TrafficRead(Option<TrafficView>),
    /// The signpost's uncached read, for this epoch.
    TrafficLooked(Epoch, Option<TrafficView>),
    /// The traffic points here, or somebody with a newer epoch wrote first.
    TrafficMoved(Epoch, Moved, Duration),
    /// The traffic could not be moved.
    TrafficFailed(Epoch, KubeError),
    /// Asterisk is fully booted.
    Booted(Booted),
    /// Asterisk's transports and modules after a reload.
    Proven(Option<Found>),
    /// The fault, if any, of the files that this standby's Asterisk started with.
    Tried(Option<String>),
    /// The history read from the resource's status.
    History(Ledger),
    /// Trunks are unregistered: the node may leave.
    MayLeave,
    /// A sensor was read.
    Sensor(String, Reading),
    /// Trunks are unregistered for a planned move.
    Unregistered,
    /// The peers have acknowledged the calls to take over; `None` if they did not in time.
    CallsTold(Option<Outlook>),
    /// Number of calls left on this node.
    Calls(u32),
    /// The settings and requests read from the resource.
    Wanted(Box<Wanted>),
    /// A request from a bare host's request file.
    Asked(String),
    /// The result of building the user's changed files.
    Files(files::Built),
    /// The last good configuration, if one was found.
    LastGood(Option<Box<Given>>),
    /// The result of saving the configuration with this hash.
    Kept(String, keeping::End),
    /// The result of a reload.
    Reloaded(ReloadEnd),
    /// Calls lost with the previous active.
    CallsLost(Loss),
}

/// The cluster's objects.
#[derive(Clone)]
pub struct Objects {
    pub client: Client,
    /// The witness.
    pub lease: WitnessLease,
    /// The traffic, in Pod mode.
    pub traffic: Option<Traffic>,
}

/// The ends of the queues that the services hold.
pub struct Channels {
    pub to_core: mpsc::Sender<ToCore>,
    pub from_core: mpsc::Receiver<FromCore>,
    pub view: watch::Receiver<CoreView>,
    /// The report, for HTTP.
    pub report: watch::Sender<Arc<Report>>,
    /// How current this node's copies are; the doors' thread reports their progress.
    pub copies: watch::Sender<Copies>,
    /// Calls lost with the previous active.
    pub losses: watch::Receiver<Option<Loss>>,
    /// Announces a planned move; answered once the peers know whether the calls stay or move.
    pub partings: mpsc::Sender<Parting>,
    /// Fetches a peer's configuration through the doors.
    pub last_good: LastGood,
    /// Publishes the running Asterisk to the replication tasks.
    pub asterisk: watch::Sender<Option<Life>>,
}

#[allow(clippy::struct_excessive_bools, reason = "each is a fact of its own")]
pub struct Services {
    checked: Arc<Checked>,
    objects: Option<Objects>,
    detour: Option<detour::Outbox>,
    host: Option<Host>,
    channels: Channels,
    jobs: Jobs,
    metrics: Metrics,
    done: mpsc::Sender<Done>,
    history: History,
    supervisor: Supervisor,
    lockout: Lockout,
    /// The configurations of Asterisk.
    files: Configuration,
    pbx: Pbx,
    /// The epoch this node serves under.
    active_epoch: Option<Epoch>,
    /// In Pod mode.
    road: Option<Road>,
    is_api_reachable: bool,
    /// The condition last sent to the core, which forgets readiness whenever Asterisk exits.
    told_condition: Option<Condition>,
    ending: Ending,
    /// Settings that may change at run time.
    live: LiveSettings,
    wishes: Wishes,
    health: Health,
    serving: Serving,
    addresses: Addresses,
    hearing: Hearing,
    redundancy: Redundancy,
    hooks: Hooks,
    /// The planned move.
    mover: Mover,
    told_move: Told,
    drills: Drills,
    keeping: Keeping,
}

impl Services {
    /// Starts the tasks that look at the API.
    pub fn start(
        checked: Arc<Checked>,
        objects: Option<Objects>,
        host: Option<Host>,
        channels: Channels,
        jobs: Jobs,
        metrics: Metrics,
        history: History,
    ) -> (Self, mpsc::Receiver<Done>) {
        let (done, done_rx) = mpsc::channel(256);
        let road = objects
            .as_ref()
            .and_then(|objects| objects.traffic.clone())
            .map(|traffic| Road::new(traffic, checked.slice_ports()));
        let needs_traffic_read = road.is_some();
        let live = checked.file.live_settings();
        let is_cold = checked.file.asterisk.standby == StandbyMode::Cold;
        let lockout = Lockout::of(&checked.file.record_dir);
        let mut supervisor = Supervisor::new(needs_traffic_read, is_cold);
        supervisor.halt(lockout.is_set());
        let mut services = Self {
            supervisor,
            lockout,
            health: Health::start(&live.health, &checked, &metrics, &done),
            hooks: Hooks::start(live.hooks.clone(), metrics.clone()),
            serving: Serving::new(checked.settings.timing.deadtime, is_cold, now()),
            addresses: Addresses::default(),
            hearing: Hearing::default(),
            redundancy: Redundancy::default(),
            live,
            wishes: Wishes::default(),
            mover: Mover::default(),
            told_move: Told::default(),
            drills: Drills::default(),
            keeping: Keeping::default(),
            files: Configuration::new(&checked.node),
            pbx: Pbx::default(),
            detour: detour::open(objects.as_ref(), &checked, &channels),
            checked,
            objects,
            host,
            channels,
            jobs,
            metrics,
            done,
            history,
            active_epoch: None,
            road,
            is_api_reachable: false,
            told_condition: None,
            ending: Ending::default(),
        };
        services.note_ledger();
        services.apply_schedule();
        services.watch_outside(needs_traffic_read);
        (services, done_rx)
    }

    /// Watches external inputs: the user's files, requests and the cluster's objects.
    fn watch_outside(&self, is_asked_by_resource: bool) {
        // In a pod, requests come through the resource.
        if !is_asked_by_resource {
            let record_dir = self.checked.file.record_dir.clone();
            spawn_local(request_file::watch(
                record_dir,
                self.done.clone(),
                Done::Asked,
            ));
        }
        spawn_local(files::watch(
            Arc::new(self.checked.asterisk_settings()),
            self.done.clone(),
            Done::Files,
        ));
        spawn_local(key_files::watch(
            self.checked.file.heartbeat.key_file.clone(),
            files::LOOK_EVERY,
            self.checked.keys.clone(),
            self.channels.to_core.clone(),
            ToCore::Keys,
        ));
        let (mut losses, done) = (self.channels.losses.clone(), self.done.clone());
        spawn_local(async move {
            while losses.changed().await.is_ok() {
                let loss = *losses.borrow_and_update();
                if let Some(loss) = loss {
                    let _ = done.send(Done::CallsLost(loss)).await;
                }
            }
        });
        if let Some(objects) = &self.objects {
            api_watch::spawn(
                objects.clone(),
                self.checked.clone(),
                self.channels.view.clone(),
                self.channels.to_core.clone(),
                self.done.clone(),
            );
        }
    }

    /// Runs until this node has left and its containers may end.
    pub async fn run(
        mut self,
        mut done: mpsc::Receiver<Done>,
        mut terminate: tokio::signal::unix::Signal,
    ) {
        let mut copies = self.channels.copies.subscribe();
        loop {
            let wait = self.next_wait();
            tokio::select! {
                // A notice before the view that it explains: one report tells both.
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
                Some(done) = done.recv() => self.on_done(done),
                event = host::next_event(&mut self.host) => self.on_host(event),
                request = self.jobs.next_request() => self.on_request(request),
                changed = self.channels.view.changed() => if changed.is_err() { return },
                _ = copies.changed() => {}
                _ = terminate.recv() => {
                    self.ending.on_signal();
                    self.on_terminating(None);
                }
                () = tokio::time::sleep(wait) => {}
            }
            if self.ending.is_over() {
                self.take_addresses_away().await;
                return;
            }
            self.tend_copies();
            self.tend_asterisk();
            self.tend_serving();
            self.tend_health();
            self.tend_moves();
            self.tend_reload();
            self.offer_configuration();
            self.tend_keeping();
            self.tend_end();
            self.tend_job();
            self.tend_traffic();
            self.tend_redundancy();
            self.tend_host();
            self.tell_condition();
            self.publish();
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
            FromCore::AskWitness => self.ask_witness(),
            FromCore::Ledger(part) => {
                let is_else =
                    self.on_told(&part) || self.on_fence_told(&part) || self.on_fault_told(&part);
                if !is_else && self.history.on_part(&part) {
                    self.note_ledger();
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
        let (lease, to_core, done, metrics) = (
            objects.lease.clone(),
            self.channels.to_core.clone(),
            self.done.clone(),
            self.metrics.clone(),
        );
        spawn_local(async move {
            let _ = to_core.try_send(ToCore::Mark(now(), Mark::LeaseAsked(id)));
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
                let _ = done.send(Done::WitnessSeen(Box::new(lease))).await;
            }
            let _ = done.send(Done::ApiReachable(is_reachable)).await;
        });
    }

    fn on_done(&mut self, done: Done) {
        match done {
            Done::ApiReachable(is_reachable) => self.on_api_reachable(is_reachable),
            Done::WitnessSeen(lease) => self.hearing.on_lease(self.checked.settings.seat, &lease),
            Done::TrafficSeen(view) => self.on_traffic_seen(view),
            Done::TrafficRead(view) => self.on_traffic_read(view),
            Done::TrafficLooked(epoch, view) => self.on_traffic_looked(epoch, view),
            Done::TrafficMoved(epoch, moved, took) => self.on_traffic_moved(epoch, moved, took),
            Done::TrafficFailed(epoch, error) => self.on_traffic_failed(epoch, &error),
            Done::Booted(booted) => {
                self.note_boot();
                self.gather_evidence(&booted);
                self.on_found(booted.found.clone());
                self.pbx.on_booted(booted);
                self.supervisor.on_booted();
                self.send(ToCore::Mark(now(), Mark::AsteriskBooted));
                self.note_life();
                self.register_trunks();
                self.register_lost_trunks();
                self.on_ports(None);
            }
            Done::Proven(found) => self.on_found(found),
            Done::Tried(fault) => self.serving.on_tried(fault),
            Done::History(ledger) => {
                if self.history.merge(&ledger) {
                    self.note_ledger();
                }
            }
            Done::SeatsDiffer => self.ask(&Input::Command(Command::LookAtSeats)),
            Done::MayLeave => self.ask(&Input::Command(Command::Leave)),
            Done::Sensor(name, reading) => self.on_sensor(&name, reading),
            Done::Unregistered => self.on_unregistered(),
            Done::CallsTold(outlook) => self.on_calls_told(outlook),
            Done::Calls(calls) => self.on_calls(calls),
            Done::Wanted(wanted) => self.on_wanted(*wanted),
            Done::Asked(value) => self.on_asked(&value),
            Done::Files(built) => self.on_files(*built),
            Done::LastGood(given) => self.on_last_good(given.map(|given| *given)),
            Done::Kept(hash, end) => self.on_kept(hash, end),
            Done::Reloaded(end) => {
                self.on_reloaded(&end);
                self.on_ports(None);
            }
            Done::CallsLost(loss) => self.on_calls_lost(loss),
        }
    }

    /// Time until the next deadline.
    fn next_wait(&self) -> Duration {
        let deadlines = [
            self.supervisor.next_deadline(),
            self.health_deadline(),
            self.serving_deadline(),
            self.jobs.next_deadline(),
            self.files.next_deadline(),
            self.keeping.next_deadline(),
            self.traffic_deadline(),
            self.redundancy.next_deadline(),
            self.channels.copies.borrow().next_deadline(now()),
            self.host.as_ref().and_then(Host::next_deadline),
        ];
        let at = now();
        // These two may pass without anything to do.
        let passing = [self.files.next_word(), self.wishes.next_deadline()];
        let passing = passing.into_iter().flatten();
        let passing = passing.filter(|due| *due > at);
        let deadlines = deadlines.into_iter().flatten().chain(passing);
        let waits = deadlines.map(|due| due.since(at));
        waits
            .chain(self.moves_wait())
            .min()
            .unwrap_or(IDLE)
            .min(IDLE)
    }

    /// Whether this node could take over, or serves as it should.
    fn is_ready(&self) -> bool {
        self.supervisor.is_ready() && self.is_network_ready() && !self.files.is_trying()
    }

    fn other_seats(&self) -> Vec<Seat> {
        let seats = others(&self.checked, &self.channels.view.borrow());
        seats.map(|seat| Seat(seat as u8)).collect()
    }

    fn ask(&self, input: &Input) {
        self.send(ToCore::Input(Box::new(*input)));
    }

    fn send(&self, message: ToCore) {
        if self.channels.to_core.try_send(message).is_err() {
            self.metrics.queue_full.inc();
        }
    }
}
