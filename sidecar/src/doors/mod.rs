//! The doors, on a thread of their own: whatever a client does there, neither the core nor the services wait for it (I5).
//!
//! Reading order: this file (what runs), [`open`] (each door), [`view`] (what all doors show), [`peers`] (what the nodes tell each other), [`actions`]
//! (which node does what was asked for), [`http`], [`webrtc`].

mod actions;
mod ami;
pub mod configuration;
mod descriptors;
mod heartbeat;
pub mod http;
mod listen;
mod open;
mod peers;
mod route;
mod view;
mod webrtc;

use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use anyhow::Context;
use pbx_calls::tracker::Loss;
use pbx_crds::cluster::StandbyMode;
use pbx_crds::error_chain::chain;
use pbx_crds::report::Report;
use pbx_doors::channel::{Channel, ChannelKey, Listeners, Routes, Service};
use pbx_doors::{Doorway, Job, Request};
use tokio::runtime::Runtime;
use tokio::sync::{broadcast, mpsc, watch};

use crate::astdb;
use crate::backup::{Backups, Revisions};
use crate::calls::{self, Parting};
use crate::config::Checked;
use crate::copies::{Copies, Kind, Reporter};
use crate::daemon::CoreView;
use crate::files;
use crate::health::Life;
use crate::job_line::JobLine;
use crate::metrics::Metrics;
use crate::phones;
use crate::recorder::keeper::FlightDoor;
use crate::telling::Ways;
use crate::voicemail;

/// Requests of clients that wait for an answer; more are refused.
const REQUESTS: usize = 16;
/// Reports of peers on their way into the view.
const TOLD: usize = 16;

/// The doors' inputs from the rest of the sidecar.
pub struct Inputs {
    pub checked: Arc<Checked>,
    /// This node's report.
    pub report: watch::Receiver<Arc<Report>>,
    /// How current this node's copies are.
    pub copies: watch::Sender<Copies>,
    pub core: watch::Receiver<CoreView>,
    /// The present life of Asterisk.
    pub asterisk: watch::Receiver<Option<Life>>,
    pub metrics: Metrics,
    /// The keys of the streams between the nodes, the newest first.
    pub keys: watch::Receiver<Vec<ChannelKey>>,
    /// Copies of the flight recorder.
    pub flight: FlightDoor,
    /// Actions for this node's services.
    pub services: mpsc::Sender<Request>,
    /// Calls that ended with the node before.
    pub losses: watch::Sender<Option<Loss>>,
    /// Jobs of this node, and those it had others do.
    pub jobs: broadcast::Sender<Arc<Job>>,
    /// The next job's number.
    pub numbers: Arc<AtomicU64>,
}

/// Starts the thread. A panic ends the process, and the guard starts it again within 50 ms.
pub fn start(
    runtime: fn() -> anyhow::Result<Runtime>,
    inputs: Inputs,
    configurations: configuration::Exchange,
    partings: mpsc::Receiver<Parting>,
) -> anyhow::Result<()> {
    descriptors::raise();
    let doors = move || {
        pbx_guard::schedule::take_short_turns();
        match runtime() {
            Ok(runtime) => runtime.block_on(run(inputs, configurations, partings)),
            Err(error) => tracing::error!(
                error = format!("{error:#}"),
                "no door can be opened: the node works, and nobody sees it"
            ),
        }
    };
    std::thread::Builder::new()
        .name("doors".into())
        .spawn(doors)
        .context("cannot start the doors' thread")?;
    Ok(())
}

async fn run(
    mut inputs: Inputs,
    configurations: configuration::Exchange,
    partings: mpsc::Receiver<Parting>,
) {
    // A sidecar that was restarted says nothing before its core knows that it still serves.
    if inputs.report.changed().await.is_err() {
        return;
    }
    let (told, told_rx) = mpsc::channel(TOLD);
    let (view, addresses, followed) = view::follow(
        inputs.checked.clone(),
        inputs.report.clone(),
        inputs.core.clone(),
        told_rx,
    );
    tokio::spawn(followed);
    let own = inputs.checked.settings.seat.0;
    let channel = Channel::new(inputs.keys.clone(), own, addresses);
    let (requests, asked) = mpsc::channel(REQUESTS);
    let doorway = Doorway {
        view,
        requests,
        jobs: inputs.jobs.clone(),
        channel,
    };
    let mut routes = Routes::default();
    tokio::spawn(peers::hear(routes.take(Service::Report), told));
    let configuration::Exchange { in_use, wanted } = configurations;
    let revisions = Revisions::follow(in_use.clone());
    tokio::spawn(configuration::give(
        routes.take(Service::Configuration),
        in_use,
    ));
    tokio::spawn(configuration::ask(
        doorway.channel.clone(),
        own.into(),
        wanted,
    ));
    let dispatcher = actions::Dispatcher::new(&inputs, doorway.clone());
    tokio::spawn(dispatcher.clone().serve_peers(routes.take(Service::Action)));
    tokio::spawn(dispatcher.serve(asked));
    let seats = 0..inputs.checked.file.nodes.len();
    let others: Vec<usize> = seats.filter(|seat| *seat != usize::from(own)).collect();
    let (key_replica, phone_replica) = start_copying(&inputs, |service| {
        ways(service, &doorway, &mut routes, &others)
    });
    let plan = inputs.checked.plan.iter();
    let floating = plan.flat_map(|plan| plan.addresses.iter().map(|address| address.ip));
    calls::start(calls::Inputs {
        core: inputs.core.clone(),
        asterisk: inputs.asterisk.clone(),
        channel: doorway.channel.clone(),
        incoming: routes.take(Service::Calls),
        own_seat: own.into(),
        record_dir: inputs.checked.file.record_dir.clone(),
        seats: others.clone(),
        floating: floating.collect(),
        pod: inputs
            .checked
            .endpoint
            .as_ref()
            .and_then(|own| own.address.parse().ok()),
        recovers: inputs.checked.file.calls.recover,
        metrics: inputs.metrics.clone(),
        losses: inputs.losses.clone(),
        partings,
    });
    for seat in others {
        let report = inputs.report.clone();
        tokio::spawn(peers::tell(doorway.channel.clone(), seat, report));
    }
    let backups = Backups::new(
        inputs.checked.clone(),
        inputs.core.clone(),
        inputs.asterisk.clone(),
        key_replica,
        phone_replica,
        revisions,
    );
    open::open(&inputs, &doorway, backups, &mut routes);
    listen_to_peers(&inputs, routes);
    // The tasks live as long as the runtime, and it as long as this.
    std::future::pending::<()>().await;
}

/// Starts the loops that copy the active's data; returns the lines to those that backups ask.
fn start_copying(
    inputs: &Inputs,
    mut ways: impl FnMut(Service) -> Ways,
) -> (JobLine<astdb::KeyReplica>, JobLine<phones::PhoneReplica>) {
    let own = inputs.checked.settings.seat.0;
    let (phone_replica, phones_jobs) = JobLine::new();
    let (key_replica, keys_jobs) = JobLine::new();
    let file = &inputs.checked.file;
    let is_hot = file.asterisk.standby == StandbyMode::Hot && !file.vote_only;
    tokio::spawn(phones::run(phones::Inputs {
        progress: Reporter::new(&inputs.copies, Kind::Registrations),
        core: inputs.core.clone(),
        asterisk: inputs.asterisk.clone(),
        is_hot,
        ways: ways(Service::Phones),
        jobs: phones_jobs,
        metrics: inputs.metrics.clone(),
    }));
    tokio::spawn(astdb::run(astdb::Inputs {
        progress: Reporter::new(&inputs.copies, Kind::AstDb),
        core: inputs.core.clone(),
        asterisk: inputs.asterisk.clone(),
        is_hot,
        ways: ways(Service::AstDb),
        jobs: keys_jobs,
        metrics: inputs.metrics.clone(),
    }));
    tokio::spawn(voicemail::run(voicemail::Inputs {
        progress: Reporter::new(&inputs.copies, Kind::Voicemail),
        folder: inputs.checked.file.asterisk.voicemail_folder(),
        seat: own.into(),
        core: inputs.core.clone(),
        asterisk: inputs.asterisk.clone(),
        ways: ways(Service::Voicemail),
        metrics: inputs.metrics.voicemail.clone(),
    }));
    tokio::spawn(files::run(files::Inputs {
        progress: Reporter::new(&inputs.copies, Kind::Files),
        roots: files::roots(&inputs.checked.file.asterisk),
        seat: own.into(),
        core: inputs.core.clone(),
        asterisk: inputs.asterisk.clone(),
        ways: ways(Service::Files),
        metrics: inputs.metrics.files.clone(),
    }));
    (key_replica, phone_replica)
}

fn ways(service: Service, doorway: &Doorway, routes: &mut Routes, others: &[usize]) -> Ways {
    Ways {
        service,
        channel: doorway.channel.clone(),
        incoming: routes.take(service),
        seats: others.to_vec(),
    }
}

fn listen_to_peers(inputs: &Inputs, routes: Routes) {
    let (keys, own) = (inputs.keys.clone(), inputs.checked.settings.seat.0);
    let refused = inputs.metrics.channel_refused.clone();
    let listeners = Listeners::new(keys, own, routes, move |reason| {
        Metrics::count(&refused, reason);
    });
    for link in &inputs.checked.links {
        match listen::bind(link.listen, link.name.is_some()) {
            Ok(listener) => {
                let listeners = listeners.clone();
                tokio::spawn(async move { listeners.serve(listener).await });
            }
            Err(error) => tracing::error!(
                address = %link.listen,
                error = %chain(&error),
                "streams of peers cannot be accepted: end what uses this TCP port; until then peers know less of this node"
            ),
        }
    }
}
