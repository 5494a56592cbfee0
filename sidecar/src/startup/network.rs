//! The thread `network`: streams between the nodes, replication, and the clients' listeners. Neither the core nor the controller waits for it (I5).

use std::ops::RangeInclusive;
use std::time::SystemTime;

use anyhow::Context;
use pbx_asterisk::AsteriskProcess;
use pbx_backup::Backups;
use pbx_call_state::tracker::{CallLoss, CallsBehind};
use pbx_calls::hub_link::DoorEnd;
use pbx_calls::{CountRequest, HandoverNotice, Traffic};
use pbx_crds::cluster::Protocol;
use pbx_peer::stream::{Service, StreamKey};
use pbx_replication::SyncRequest;
use pbx_replication::status::ReplicationStatus;
use pbx_support::fs;
use pbx_support::role::RoleState;
use pbx_support::watch::LatestAndUpdate as _;
use pbx_vip::plan::VipPlan;
use tokio::sync::{mpsc, watch};

use crate::backups::{self, BackupSettings, BackupState};
use crate::config::ValidatedConfig;
use crate::daemon::ToCore;
use crate::host_checks::{HostChecks, HostFindings};
use crate::listeners;
use crate::listeners::ari::AriDoor;
use crate::peer_streams::{PeerStreams, configuration};

/// The ends of the queues that this thread holds.
pub struct NetworkInputs {
    pub listeners: listeners::ListenerInputs,
    pub to_core: mpsc::Sender<ToCore>,
    pub role: watch::Receiver<RoleState>,
    /// Whether an Asterisk that has served here can still write.
    pub is_writing: watch::Receiver<bool>,
    /// As [`pbx_core::View::acknowledged_at`].
    pub acknowledged_at: watch::Receiver<pbx_core::BootTime>,
    /// Requests to bring a peer up to date.
    pub sync_requests: mpsc::Receiver<SyncRequest>,
    /// The running Asterisk, once it is fully booted.
    pub asterisk: watch::Receiver<Option<AsteriskProcess>>,
    /// The keys of the streams between the nodes, the newest first.
    pub keys: watch::Receiver<Vec<StreamKey>>,
    pub configurations: configuration::ConfigChannels,
    /// How current this node's replicated data is.
    pub replication: watch::Sender<ReplicationStatus>,
    /// Calls that ended with the previous active.
    pub losses: watch::Sender<Option<CallLoss>>,
    pub call_outcomes: watch::Sender<(u64, pbx_crds::calls::CallOutcomes)>,
    pub calls_behind: watch::Sender<CallsBehind>,
    /// Whether those wait for the traffic.
    pub traffic: watch::Receiver<Traffic>,
    /// Signals its first packet.
    pub traffic_arrivals: mpsc::Sender<()>,
    /// Notices of planned moves, for the calls.
    pub handover_notices: mpsc::Receiver<HandoverNotice>,
    /// Which peers only vote, and which are paused.
    pub peer_states: watch::Sender<crate::peer_streams::reports::PeerStates>,
    /// What the checks of this server have found.
    pub host: watch::Sender<HostFindings>,
    /// The settings of the backups by schedule, and their state.
    pub backups: (
        watch::Receiver<Option<BackupSettings>>,
        watch::Sender<BackupState>,
    ),
    /// Who takes the settings that servers share.
    pub settings: crate::shared_settings::exchange::Outputs,
    /// Requests for the calls by kind.
    pub call_count_requests: mpsc::Receiver<CountRequest>,
    pub upkeep: watch::Receiver<pbx_asterisk::upkeep::Inputs>,
    /// Requests to give the standbys the memory of the active's Asterisk.
    pub carry_requests: mpsc::Receiver<tokio::sync::oneshot::Sender<()>>,
}

/// Starts the thread. A panic ends the process, and the guard starts it again within 50 ms.
pub fn spawn(inputs: NetworkInputs) -> anyhow::Result<()> {
    listeners::fd_limit::raise();
    let runtime = super::runtime()?;
    {
        let _context = runtime.enter();
        listeners::health_check::open(&inputs.listeners)?;
    }
    // Now, before the controller starts an Asterisk that writes to it.
    let astdb_written_at = astdb_written_at(&inputs.listeners.config);
    let network = move || {
        pbx_guard::schedule::use_short_time_slices();
        runtime.block_on(run(inputs, astdb_written_at));
    };
    std::thread::Builder::new()
        .name("network".into())
        .spawn(network)
        .context("cannot start the network thread")?;
    Ok(())
}

async fn run(mut inputs: NetworkInputs, astdb_written_at: Option<SystemTime>) {
    // A restarted sidecar reports nothing before its core knows whether it still serves.
    if inputs.listeners.report.changed().await.is_err() {
        return;
    }
    let listeners::ListenerInputs {
        config,
        core,
        metrics,
        report,
        ..
    } = &inputs.listeners;
    let mut streams = PeerStreams::new(config.clone(), inputs.keys, core.clone());
    let peer_reports = streams.exchange_reports(report, inputs.to_core, inputs.peer_states);
    let (view, view_task) =
        listeners::view::follow(config.clone(), report.clone(), core.clone(), peer_reports);
    tokio::spawn(view_task);
    let host = HostChecks::start(
        config,
        view.clone(),
        inputs.configurations.in_use.clone(),
        inputs.host.clone(),
    );
    crate::data_age::start(&config.file, &view);
    let is_database_read_only = do_services_follow(inputs.replication.subscribe());
    let replication = pbx_replication::Inputs {
        services: config.file.services.clone(),
        view: view.clone(),
        settings: replication_settings(config),
        role: inputs.role.clone(),
        is_writing: inputs.is_writing,
        sync_requests: inputs.sync_requests,
        astdb_written_at,
        asterisk: inputs.asterisk.clone(),
        configuration: inputs.configurations.in_use.clone(),
        status: inputs.replication,
        metrics: metrics.replication.clone(),
    };
    let stored_data = pbx_replication::start(replication, &streams.dialer, &mut streams.routes);
    let replicas = stored_data.replicas.clone();
    let archives = Backups::start(replicas, &streams.dialer, &mut streams.routes);
    streams.exchange_settings(inputs.settings, view.clone());
    let stored_backups = backups::start(backups::Inputs {
        config: config.clone(),
        settings: inputs.backups.0,
        state: inputs.backups.1,
        role: inputs.role.clone(),
        view: view.clone(),
        data: archives.clone(),
        metrics: metrics.backups.clone(),
    });
    let plan = config.vip_plan.as_ref();
    crate::recordings::start(&config.file);
    let (calls_end, door_end) = pbx_calls::hub_link::pair();
    let ari = start_ari_door(&inputs.listeners, inputs.role.clone(), door_end);
    pbx_calls::start(pbx_calls::Inputs {
        ari: calls_end,
        role: inputs.role,
        acknowledged_at: inputs.acknowledged_at,
        asterisk: inputs.asterisk,
        is_database_read_only,
        dialer: streams.dialer.clone(),
        incoming: streams.routes.subscribe(Service::Calls),
        own_seat: config.settings.seat.0.into(),
        record_dir: config.file.record_dir.clone(),
        seats: config.possible_peer_seats().collect(),
        vips: plan.map_or_default(VipPlan::service_addresses),
        has_own_address: plan.is_some_and(|plan| plan.addresses.is_empty()),
        udp_ports: service_ports(config, Protocol::Udp),
        tcp_ports: tcp_ports(config, inputs.host.subscribe()),
        websockets: inputs.listeners.websockets.clone(),
        traffic: inputs.traffic,
        traffic_arrivals: inputs.traffic_arrivals,
        pod: config
            .pod_endpoint()
            .and_then(|own| own.address.parse().ok()),
        settings: config.file.calls.clone(),
        metrics: metrics.calls.clone(),
        losses: inputs.losses,
        outcomes: inputs.call_outcomes,
        behind: inputs.calls_behind,
        handovers: inputs.handover_notices,
        count_requests: inputs.call_count_requests,
    });
    streams.exchange_configurations(inputs.configurations);
    streams.exchange_memory(inputs.upkeep, inputs.carry_requests, view.clone());
    let served = (stored_data, archives, stored_backups, host);
    listeners::start(&inputs.listeners, view, (served, ari), &mut streams);
    streams.listen(metrics);
    // Keep the runtime, and with it the spawned tasks, alive.
    std::future::pending::<()>().await;
}

fn service_ports(config: &ValidatedConfig, protocol: Protocol) -> Vec<RangeInclusive<u16>> {
    let plan = config.vip_plan.as_ref();
    plan.map_or_default(|it| it.service_ports(protocol))
}

/// All at which clients connect to a floating address, with those that manager.conf and http.conf have at the time.
fn tcp_ports(
    config: &ValidatedConfig,
    mut host: watch::Receiver<HostFindings>,
) -> watch::Receiver<Vec<RangeInclusive<u16>>> {
    let fixed = [service_ports(config, Protocol::Tcp), door_ports(config)].concat();
    let (sender, receiver) = watch::channel(fixed.clone());
    host.mark_changed();
    tokio::spawn(async move {
        while host.changed().await.is_ok() {
            let HostFindings { ami, http, .. } = host.latest_and_update();
            let of_files = ami.ports.into_iter().chain(http.ports);
            let all = fixed.iter().cloned().chain(of_files.map(|it| it..=it));
            sender.send_replace(all.collect());
        }
    });
    receiver
}

/// Those of browsers, and of the clients of AMI and ARI, which need no fence.
fn door_ports(config: &ValidatedConfig) -> Vec<RangeInclusive<u16>> {
    let doors = &config.file.doors;
    let webrtc = doors
        .webrtc
        .iter()
        .flat_map(|it| [it.listen, it.tls_listen]);
    let ami = doors.ami.iter().flat_map(|it| [it.listen, it.tls_listen]);
    let ari = doors.ari.iter().flat_map(|it| [it.listen, it.tls_listen]);
    webrtc
        .chain(ami)
        .chain(ari)
        .flatten()
        .map(|it| it.port()..=it.port())
        .collect()
}

fn start_ari_door(
    inputs: &listeners::ListenerInputs,
    role: watch::Receiver<RoleState>,
    link: DoorEnd,
) -> AriDoor {
    let (file, plan) = (&inputs.config.file, inputs.config.vip_plan.as_ref());
    AriDoor::start(listeners::ari::Inputs {
        calls: file.calls.clone(),
        floating_addresses: plan
            .filter(|it| !it.addresses.is_empty())
            .map_or_default(VipPlan::service_addresses),
        recordings: file
            .asterisk
            .file_system()
            .join("var/spool/asterisk/recording"),
        servers: inputs.http_server.subscribe(),
        role,
        link,
        on_dropped: listeners::on_dropped(inputs),
    })
}

fn replication_settings(config: &ValidatedConfig) -> pbx_replication::Settings {
    pbx_replication::Settings {
        cluster: config.file.cluster.clone(),
        node: config.node.clone(),
        seat: config.settings.seat.0.into(),
        peer_seats: config.possible_peer_seats().collect(),
        is_vote_only: config.file.vote_only,
        is_in_pod: config.resource_namespace().is_some(),
        asterisk: config.file.asterisk.clone(),
    }
}

fn astdb_written_at(config: &ValidatedConfig) -> Option<SystemTime> {
    let root = config.file.asterisk.file_system();
    let metadata = fs::metadata(root.join("var/lib/asterisk/astdb.sqlite3"));
    metadata.ok()?.modified().ok()
}

fn do_services_follow(mut status: watch::Receiver<ReplicationStatus>) -> watch::Receiver<bool> {
    let (sender, receiver) = watch::channel(false);
    tokio::spawn(async move {
        while status.changed().await.is_ok() {
            sender.send_replace(status.latest_and_update().do_services_follow);
        }
    });
    receiver
}
