//! Starts the threads of `pbx-sidecar run`, and connects them by queues: the core's, the [`network`]'s, and the controller on the main thread.

mod network;

use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use anyhow::Context;
use pbx_peer::heartbeat::network::channel_keys;
use pbx_recorder::keeper::{FlightDoor, Keeper, Whose};
use pbx_support::role::Office;
use pbx_vip::announce::Announcers;
use pbx_vip::fence::{Fence, FenceEvent, Listeners};
use pbx_vip::gate::FenceGate;
use pbx_vip::network::HostNetwork;
use tokio::runtime::{Builder, LocalOptions, Runtime};
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::{broadcast, mpsc, watch};

use crate::config::Checked;
use crate::controller::{Host, Jobs, LastGood, Objects, Services};
use crate::daemon::{Daemon, ToCore};
use crate::kubernetes::slice::Traffic;
use crate::kubernetes::witness::{Voter, WitnessLease};
use crate::metrics::Metrics;
use crate::state_store::history::History;
use crate::state_store::record;
use crate::state_store::record::RecordStore;
use crate::{controller, daemon, kubernetes, listeners, peer_streams};

/// Flight recorder snapshots queued for writing; further ones are dropped and counted.
const SHOTS: usize = 2;
/// Messages between the threads; a full queue is counted, and the core never waits for it.
const QUEUE: usize = 1024;
/// Actions that doors ask for, on their way to the services.
const REQUESTS: usize = 16;

/// Runs the node until it has left the cluster.
pub fn run(checked: Arc<Checked>) -> anyhow::Result<()> {
    rustls::crypto::ring::default_provider()
        .install_default()
        .map_err(|_| anyhow::anyhow!("another TLS provider is installed"))?;
    let records = RecordStore::open(&checked.file.record_dir)?;
    let metrics = metrics(&checked);
    let (to_core, inbox) = mpsc::channel(QUEUE);
    let (outbox, from_core) = mpsc::channel(QUEUE);
    let (shots_tx, shots) = mpsc::channel(SHOTS);
    let (view_tx, view) = watch::channel(daemon::view_before_start());
    let (role_tx, role) = watch::channel(Office::default());
    let (keys, channel_keys) = watch::channel(channel_keys(&checked.keys));
    let core_channels = daemon::Channels {
        inbox,
        outbox,
        view: view_tx,
        role: role_tx,
        shots: shots_tx,
        keys,
    };
    let announcers = Announcers::default();
    let (gate, fence_watch) = fence(&checked, &metrics, &to_core, announcers.clone())?;
    spawn_core(
        checked.clone(),
        records.clone(),
        metrics.clone(),
        core_channels,
        gate,
    )?;
    let history = History::open(records, checked.node.clone());
    let (report, report_rx) =
        watch::channel(Arc::new(controller::first_report(&checked, &history)));
    let door = flight_recorder(&checked, to_core.clone());
    let keeper = Keeper::new(&checked.file.record_dir, door.clone());
    let (in_use_tx, in_use) = watch::channel(None);
    let (asks, wanted) = mpsc::channel(1);
    let (asterisk, asterisk_rx) = watch::channel(None);
    let (losses, losses_rx) = watch::channel(None);
    let (partings, parting) = mpsc::channel(1);
    let channels = controller::Channels {
        copies: watch::Sender::default(),
        losses: losses_rx,
        partings,
        last_good: LastGood::new(in_use_tx, asks),
        to_core,
        from_core,
        view,
        report,
        asterisk,
    };
    let (services_tx, requests) = mpsc::channel(REQUESTS);
    let (told, _) = broadcast::channel(pbx_api::JOBS_KEPT);
    let numbers = Arc::new(AtomicU64::new(1));
    network::spawn(network::Inputs {
        listeners: listeners::Inputs {
            checked: checked.clone(),
            report: report_rx,
            core: channels.view.clone(),
            metrics: metrics.clone(),
            flight: door,
            services: services_tx,
            jobs: told.clone(),
            numbers: numbers.clone(),
        },
        role,
        asterisk: asterisk_rx,
        keys: channel_keys,
        configurations: peer_streams::configuration::Exchange { in_use, wanted },
        copies: channels.copies.clone(),
        losses,
        partings: parting,
    })?;
    let jobs = Jobs::new(requests, told, numbers);
    pbx_guard::schedule::take_short_turns();
    let runtime = Builder::new_current_thread()
        .enable_all()
        .build_local(LocalOptions::default())
        .context("cannot make a runtime")?;
    runtime.block_on(async move {
        tokio::task::spawn_local(keeper.run(shots));
        let objects = objects(&checked).await?;
        let terminate = signal(SignalKind::terminate()).context("cannot listen for SIGTERM")?;
        let host = host(&checked, fence_watch, announcers)?;
        let (services, done) =
            Services::start(checked, objects, host, channels, jobs, metrics, history);
        services.run(done, terminate).await;
        anyhow::Ok(())
    })
}

fn flight_recorder(checked: &Checked, to_core: mpsc::Sender<ToCore>) -> FlightDoor {
    let whose = Whose {
        cluster: checked.file.cluster.clone(),
        node: checked.node.clone(),
        names: checked.names.clone(),
    };
    FlightDoor::new(whose, move |reply| {
        to_core.try_send(ToCore::TakeFlight(reply)).is_ok()
    })
}

fn metrics(checked: &Checked) -> Metrics {
    let own = usize::from(checked.settings.seat.0);
    let names = checked.names.iter().enumerate();
    let peers: Vec<_> = names
        .map(|(seat, name)| (seat != own).then_some(name.as_str()))
        .collect();
    let links: Vec<_> = checked
        .links
        .iter()
        .map(|link| link.name.as_deref())
        .collect();
    let metrics = Metrics::new(&peers, &links);
    // Create the gauges of configured peers now, so that an absent peer shows as down.
    for seat in (0..checked.settings.nodes).map(pbx_core::Seat) {
        for link in 0..links.len() {
            let _ = metrics.heartbeat.link(seat, link);
        }
    }
    metrics
}

/// The core's thread: a panic ends the process, and the guard starts it again within 50 ms.
fn spawn_core(
    checked: Arc<Checked>,
    records: RecordStore,
    metrics: Metrics,
    channels: daemon::Channels,
    gate: FenceGate,
) -> anyhow::Result<()> {
    let core = move || {
        let is_ahead = pbx_guard::schedule::run_ahead();
        tracing::info!(is_ahead, "the core's thread begins");
        let result = runtime().and_then(|runtime| {
            runtime.block_on(async {
                let daemon = Daemon::start(&checked, records, metrics, channels, gate).await?;
                Box::pin(daemon.run()).await;
                Ok(())
            })
        });
        if let Err(error) = result {
            tracing::error!(error = format!("{error:#}"), "the core cannot go on");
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
    checked: &Checked,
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
    let Some(plan) = &checked.plan else {
        return Ok((FenceGate::default(), watch));
    };
    let (to_core, queue_full) = (to_core.clone(), metrics.queue_full.clone());
    let listeners = Listeners {
        keeper: Box::new(move |rules| {
            if to_core.try_send(ToCore::Fence(rules)).is_err() {
                queue_full.inc();
            }
        }),
        state: Box::new(move |fence| drop(state.send_replace(Some(fence)))),
        loaded: Box::new(move || loads.send_modify(|loads| *loads += 1)),
    };
    // No deadline is further ahead.
    let longest = checked.settings.timing.deadtime;
    let fence = Fence::start(plan, longest, metrics.fence.clone(), listeners)?;
    Ok((FenceGate::new(fence, announcers), watch))
}

fn host(
    checked: &Checked,
    fence: FenceWatch,
    announcers: Announcers,
) -> anyhow::Result<Option<Host>> {
    let Some(plan) = checked.plan.clone() else {
        return Ok(None);
    };
    let (network, events) = HostNetwork::start(plan, fence.state, announcers)
        .context("cannot open a netlink socket of the network")?;
    Ok(Some(Host::new(network, events, fence.loads)))
}

fn runtime() -> anyhow::Result<Runtime> {
    Builder::new_current_thread()
        .enable_all()
        .build()
        .context("cannot make a runtime")
}

async fn objects(checked: &Checked) -> anyhow::Result<Option<Objects>> {
    let Some(kubernetes) = &checked.file.kubernetes else {
        return Ok(None);
    };
    let client = kubernetes::connect(kubernetes.kubeconfig.as_ref()).await?;
    let spare = kubernetes::connect(kubernetes.kubeconfig.as_ref()).await?;
    let deadline = checked.settings.timing.api_deadline;
    let lease = WitnessLease::new(
        [client.clone(), spare],
        &kubernetes.namespace,
        &checked.file.cluster,
        &kubernetes.lease,
        Voter {
            seat: checked.settings.seat,
            occupant: checked.settings.occupant,
            boot_id: record::boot_id(),
        },
        deadline,
    );
    let traffic = kubernetes
        .endpoint_slice
        .as_ref()
        .zip(checked.endpoint.clone())
        .map(|(slice, own)| Traffic::new(client.clone(), &kubernetes.namespace, &slice.name, own));
    Ok(Some(Objects {
        client,
        lease,
        traffic,
    }))
}
