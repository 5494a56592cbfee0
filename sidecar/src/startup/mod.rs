//! Starts the threads of `pbx-sidecar run`, and connects them by queues: the core's, the [`network`]'s, and the controller on the main thread.

pub mod confinement;
mod network;
pub mod restart;

use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use anyhow::Context;
use pbx_calls::Traffic;
use pbx_core::TimingChange;
use pbx_crds::report::Report;
use pbx_peer::heartbeat::network::stream_keys;
use pbx_pinned_tls::Key;
use pbx_recorder::writer::{FlightWriter, NodeIdentity, RecorderHandle};
use pbx_support::clock::unix_time;
use pbx_vip::announce::Announcers;
use pbx_vip::fence::{Fence, FenceCallbacks, FenceEvent};
use pbx_vip::gate::{FenceGate, RequestedDeadline};
use pbx_vip::network::VipNetwork;
use pbx_vip::route::RouteInputs;
use tokio::runtime::{Builder, LocalOptions, Runtime};
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::{broadcast, mpsc, watch};

use crate::backups::{BackupSettings, BackupState};
use crate::config::ValidatedConfig;
use crate::controller::{Controller, Jobs, KubeObjects, VipState};
use crate::daemon::{Daemon, ToCore};
use crate::kubernetes::endpoint_slice::SliceClient;
use crate::kubernetes::operator_trust::OperatorTrust;
use crate::kubernetes::witness::{Voter, WitnessLease};
use crate::metrics::Metrics;
use crate::peer_streams::configuration::ConfigChannels;
use crate::shared_settings::exchange;
use crate::state_store::history::History;
use crate::state_store::record;
use crate::state_store::record::RecordStore;
use crate::{controller, daemon, kubernetes, listeners};

/// Flight recorder snapshots queued for writing; further ones are dropped and counted.
const FLIGHT_SNAPSHOT_QUEUE: usize = 2;
/// Messages between the threads; a full queue is counted, and the core never waits for it.
const QUEUE: usize = 1024;
/// Capacity of the queue of clients' actions for the controller.
const REQUESTS: usize = 16;

/// Runs the node until it has left the cluster.
#[allow(clippy::too_many_lines, reason = "one line for each queue")]
pub fn run(config: Arc<ValidatedConfig>) -> anyhow::Result<()> {
    install_tls_provider()?;
    let records = RecordStore::open(&config.file.record_dir)?;
    let session = records.begin_session(unix_time().as_micros() as u64);
    let voter = voter(&config, &records, session);
    let timings = timing_change(&config, &records)?;
    let metrics = metrics(&config);
    let (to_core, inbox) = mpsc::channel(QUEUE);
    let (outbox, from_core) = mpsc::channel(QUEUE);
    let (snapshots_tx, snapshots) = mpsc::channel(FLIGHT_SNAPSHOT_QUEUE);
    let core_channels = core_channels(&config, (&to_core, inbox), outbox, snapshots_tx);
    let view = core_channels.view.subscribe();
    let role = core_channels.role.subscribe();
    let is_writing = core_channels.is_writing.subscribe();
    let acknowledged_at = core_channels.acknowledged_at.subscribe();
    let keys = core_channels.keys.subscribe();
    let announcers = Announcers::default();
    let (gate, fence_watch) = fence(&config, &timings, &metrics, &to_core, announcers.clone())?;
    let (serving, deadline) = (gate.serving(), gate.requested_deadline());
    spawn_core(
        &config,
        &timings,
        &records,
        session,
        &metrics,
        core_channels,
        gate,
    )?;
    let history = History::open(records, config.node.clone());
    let (report, report_rx) = watch::channel(Arc::new(Report {
        session: Some(session),
        ..controller::initial_report(&config, &history)
    }));
    let recorder = flight_recorder(&config, to_core.clone());
    let flight_writer = FlightWriter::new(recorder.clone()).run(snapshots);
    let (in_use_tx, in_use) = watch::channel(None);
    let (fetch_tx, fetch_requests) = mpsc::channel(1);
    let (losses, call_outcomes) = (watch::Sender::default(), watch::Sender::default());
    let calls_behind = watch::Sender::default();
    let (handover_tx, handover_rx) = mpsc::channel(1);
    let (count_tx, call_count_requests) = mpsc::channel(1);
    let (forecasts, forecast_requests) = mpsc::channel(1);
    let (sync_tx, sync_requests) = mpsc::channel(pbx_replication::sync::QUEUE_CAPACITY);
    let (arrivals_tx, traffic_arrivals) = mpsc::channel(1);
    let (backup_settings, backup_settings_rx) = watch::channel(BackupSettings::at_start(&config));
    let (carry_tx, carry_requests) = mpsc::channel(1);
    let settings = exchange::Outputs {
        live: watch::Sender::new(config.file.live_settings()),
        backups: backup_settings.clone(),
        list: watch::Sender::default(),
        restart: Arc::default(),
    };
    let restart_requests = settings.restart.clone();
    let channels = controller::Channels {
        live_settings: settings.live.subscribe(),
        upkeep: controller::UpkeepChannels {
            inputs: watch::Sender::default(),
            carry_requests: carry_tx,
        },
        calls: controller::CallChannels {
            losses: losses.subscribe(),
            behind: calls_behind.subscribe(),
            outcomes: call_outcomes.subscribe(),
            handover_notices: handover_tx,
            traffic: watch::Sender::new(traffic_at_start(&config)),
            traffic_arrivals,
            count_requests: count_tx,
        },
        data: controller::DataChannels {
            replication: watch::Sender::default(),
            sync_requests: sync_tx,
            backup_settings,
            backups: watch::Sender::new(BackupState::at_start(&config)),
        },
        configuration: controller::ConfigurationChannels {
            fetches: fetch_tx,
            in_use: in_use_tx,
            manager: watch::Sender::default(),
        },
        peer_states: watch::Sender::default(),
        host: watch::Sender::default(),
        forecast_requests,
        to_core,
        from_core,
        view,
        report,
        asterisk: watch::Sender::new(None),
        http_server: listeners::http_ports::CurrentServer::new(&config.file),
    };
    let (controller_tx, requests) = mpsc::channel(REQUESTS);
    let (job_updates, _) = broadcast::channel(pbx_api::JOB_UPDATES_CAPACITY);
    let next_job_id = Arc::new(AtomicU64::new(1));
    let trust = OperatorTrust::new(Key::generate().context("cannot make a TLS key")?);
    network::spawn(network::NetworkInputs {
        listeners: listeners::ListenerInputs {
            operator_trust: trust.clone(),
            config: config.clone(),
            report: report_rx,
            core: channels.view.clone(),
            metrics: metrics.clone(),
            recorder,
            controller: controller_tx,
            forecasts,
            jobs: job_updates.clone(),
            next_job_id: next_job_id.clone(),
            http_server: channels.http_server.clone(),
            manager: channels.configuration.manager.subscribe(),
            websockets: pbx_calls::Websockets::default(),
            settings: settings.list.subscribe(),
        },
        to_core: channels.to_core.clone(),
        role,
        is_writing,
        acknowledged_at,
        sync_requests,
        asterisk: channels.asterisk.subscribe(),
        keys,
        configurations: ConfigChannels {
            in_use,
            fetch_requests,
        },
        replication: channels.data.replication.clone(),
        peer_states: channels.peer_states.clone(),
        host: channels.host.clone(),
        backups: (backup_settings_rx, channels.data.backups.clone()),
        settings,
        losses,
        call_outcomes,
        calls_behind,
        traffic: channels.calls.traffic.subscribe(),
        traffic_arrivals: arrivals_tx,
        handover_notices: handover_rx,
        call_count_requests,
        upkeep: channels.upkeep.inputs.subscribe(),
        carry_requests,
    })?;
    let jobs = Jobs::new(requests, job_updates, next_job_id);
    controller_runtime()?.block_on(async move {
        tokio::task::spawn_local(flight_writer);
        tokio::task::spawn_local(restart::on_request(restart_requests));
        let objects = objects(&config, voter, trust).await?;
        let terminate = signal(SignalKind::terminate()).context("cannot listen for SIGTERM")?;
        let vip = start_vips(&config, fence_watch, announcers, serving, deadline)?;
        let (controller, task_events) =
            Controller::start(config, objects, vip, channels, jobs, metrics, history);
        Box::pin(controller.run(task_events, terminate)).await;
        anyhow::Ok(())
    })
}

fn core_channels(
    config: &ValidatedConfig,
    (to_core, inbox): (&mpsc::Sender<ToCore>, mpsc::Receiver<ToCore>),
    outbox: mpsc::Sender<daemon::FromCore>,
    snapshots: mpsc::Sender<pbx_recorder::RingDump>,
) -> daemon::Channels {
    daemon::Channels {
        inbox,
        outbox,
        view: watch::Sender::new(daemon::view_before_start(config.settings.timing)),
        role: watch::Sender::default(),
        is_writing: watch::Sender::new(false),
        acknowledged_at: watch::Sender::default(),
        snapshots,
        deadtime_file: daemon::DeadtimeFile::new(&config.file, to_core),
        keys: watch::Sender::new(stream_keys(&config.keys)),
    }
}

fn traffic_at_start(config: &ValidatedConfig) -> Traffic {
    config
        .traffic_timeout()
        .map_or(Traffic::Here, |_| Traffic::Awaited)
}

fn install_tls_provider() -> anyhow::Result<()> {
    let installed = pbx_pinned_tls::crypto_provider().install_default();
    installed.map_err(|_| anyhow::anyhow!("another TLS provider is installed"))
}

/// Makes this thread the controller's.
fn controller_runtime() -> anyhow::Result<tokio::runtime::LocalRuntime> {
    pbx_guard::schedule::use_short_time_slices();
    let runtime = Builder::new_current_thread()
        .enable_all()
        .build_local(LocalOptions::default());
    runtime.context("cannot make a runtime")
}

/// R16: the timings of the file, beside those of the last sidecar and those that the operator has noted.
fn timing_change(config: &ValidatedConfig, records: &RecordStore) -> anyhow::Result<TimingChange> {
    let own = records.read_timings().into_iter();
    let own = own.flat_map(|range| [range.shortest, range.longest]);
    let previous = own.chain(config.previous_timings.iter().copied());
    let timings = TimingChange::new(config.settings.seat, config.settings.timing, previous);
    records.write_timings(&timings.range())?;
    Ok(timings)
}

fn flight_recorder(config: &ValidatedConfig, to_core: mpsc::Sender<ToCore>) -> RecorderHandle {
    let identity = NodeIdentity {
        cluster: config.file.cluster.clone(),
        node: config.node.clone(),
        names: config.names.clone(),
    };
    RecorderHandle::new(&config.file.record_dir, identity, move |reply| {
        to_core.try_send(ToCore::SnapshotRecorder(reply)).is_ok()
    })
}

fn metrics(config: &ValidatedConfig) -> Metrics {
    let own = usize::from(config.settings.seat.0);
    let names = config.names.iter().enumerate();
    let peers: Vec<_> = names
        .map(|(seat, name)| (seat != own).then_some(name.as_str()))
        .collect();
    let links: Vec<_> = config
        .links
        .iter()
        .map(|link| link.name.as_deref())
        .collect();
    let metrics = Metrics::new(&peers, &links);
    // Create the gauges of configured peers now, so that an absent peer shows as down.
    for seat in (0..config.settings.nodes).map(pbx_core::Seat) {
        for link in 0..links.len() {
            let _ = metrics.heartbeat.link(seat, link);
        }
    }
    metrics
}

/// The core's thread: a panic ends the process, and the guard starts it again within 50 ms.
fn spawn_core(
    config: &Arc<ValidatedConfig>,
    timings: &TimingChange,
    records: &RecordStore,
    session: u64,
    metrics: &Metrics,
    channels: daemon::Channels,
    gate: FenceGate,
) -> anyhow::Result<()> {
    let (config, timings) = (config.clone(), Box::new(*timings));
    let (records, metrics) = (records.clone(), metrics.clone());
    let core = move || {
        let is_ahead = pbx_guard::schedule::raise_priority();
        tracing::info!(is_ahead, "the core's thread has started");
        let result = runtime().and_then(|runtime| {
            runtime.block_on(async {
                let daemon =
                    Daemon::start(&config, &timings, records, session, metrics, channels, gate)
                        .await?;
                Box::pin(daemon.run()).await;
                Ok(())
            })
        });
        if let Err(error) = result {
            tracing::error!(
                error = format!("{error:#}"),
                "fatal error in the core's thread"
            );
            std::process::exit(1);
        }
    };
    std::thread::Builder::new()
        .name("core".into())
        .spawn(core)
        .context("cannot start the core's thread")?;
    Ok(())
}

/// The fence's events, for the main thread.
struct FenceWatch {
    state: watch::Receiver<Option<FenceEvent>>,
    /// How often its rules were loaded.
    loads: watch::Receiver<u32>,
}

/// Sets up the fence before anything else. A fence left by an earlier process is closed by the kernel, and stays closed.
fn fence(
    config: &ValidatedConfig,
    timings: &TimingChange,
    metrics: &Metrics,
    to_core: &mpsc::Sender<ToCore>,
    announcers: Announcers,
) -> anyhow::Result<(FenceGate, FenceWatch)> {
    let (state, state_rx) = watch::channel(None);
    let (loads, loads_rx) = watch::channel(0);
    let watch = FenceWatch {
        state: state_rx,
        loads: loads_rx,
    };
    let Some(plan) = &config.vip_plan else {
        return Ok((FenceGate::default(), watch));
    };
    let (to_core, queue_full) = (to_core.clone(), metrics.queue_full.clone());
    let callbacks = FenceCallbacks {
        on_checked: Box::new(move |rules| {
            if to_core.try_send(ToCore::Fence(rules)).is_err() {
                queue_full.inc();
            }
        }),
        on_state_change: Box::new(move |fence| drop(state.send_replace(Some(fence)))),
        on_loaded: Box::new(move || loads.send_modify(|loads| *loads += 1)),
    };
    // No deadline is further ahead.
    let max_timeouts = (timings.range().shortest.deadtime, config.max_deadtime());
    let fence = Fence::start(plan, max_timeouts, metrics.fence.clone(), callbacks)?;
    Ok((FenceGate::new(fence, announcers), watch))
}

fn start_vips(
    config: &ValidatedConfig,
    fence: FenceWatch,
    announcers: Announcers,
    serving: watch::Receiver<Option<pbx_core::Epoch>>,
    deadline: RequestedDeadline,
) -> anyhow::Result<Option<VipState>> {
    let Some(plan) = config.vip_plan.clone() else {
        return Ok(None);
    };
    let routes = RouteInputs {
        serving,
        deadtime: config.max_deadtime(),
    };
    let (network, events) = VipNetwork::start(plan, fence.state, announcers, routes)
        .context("cannot open a netlink socket of the network")?;
    Ok(Some(VipState::new(network, events, fence.loads, deadline)))
}

/// A runtime for one thread.
pub fn runtime() -> anyhow::Result<Runtime> {
    Builder::new_current_thread()
        .enable_all()
        .build()
        .context("cannot make a runtime")
}

/// Reads the record, so it comes before the core's start.
fn voter(config: &ValidatedConfig, records: &RecordStore, session: u64) -> Voter {
    let occupant = config.settings.occupant;
    let record = records.read_record();
    Voter {
        seat: config.settings.seat,
        occupant,
        boot_id: record::boot_id(),
        session,
        is_resumed: record.is_some_and(|it| it.occupant == occupant && !it.has_left),
        has_departed: Arc::default(),
    }
}

async fn objects(
    config: &ValidatedConfig,
    voter: Voter,
    operator_trust: Arc<OperatorTrust>,
) -> anyhow::Result<Option<KubeObjects>> {
    let Some(kubernetes) = &config.file.kubernetes else {
        return Ok(None);
    };
    let client = kubernetes::connect(kubernetes.kubeconfig.as_ref()).await?;
    let spare_client = kubernetes::connect(kubernetes.kubeconfig.as_ref()).await?;
    let deadline = config.settings.timing.api_deadline;
    let lease = WitnessLease::new(
        [client.clone(), spare_client],
        &kubernetes.namespace,
        &config.file.cluster,
        &kubernetes.lease,
        voter,
        deadline,
    );
    let traffic = kubernetes
        .endpoint_slice
        .as_ref()
        .zip(config.endpoint.clone())
        .map(|(slice, own)| {
            SliceClient::new(client.clone(), &kubernetes.namespace, &slice.name, own)
        });
    Ok(Some(KubeObjects {
        operator_trust,
        client,
        lease,
        traffic,
    }))
}
