//! The interfaces for clients: HTTP, AMI, WebRTC and the compatibility protocols.
//!
//! Reading order: [`view`] (what all of them show), [`open`] (each listener), [`actions`] (which node carries out a request), [`http`], [`webrtc`].

mod actions;
mod ami;
pub mod descriptors;
mod heartbeat;
pub mod http;
mod open;
mod route;
mod view;
mod webrtc;

use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use pbx_api::{Doorway, Job, Request};
use pbx_crds::report::Report;
use pbx_peer::stream::Service;
use pbx_recorder::keeper::FlightDoor;
use pbx_replication::backup::Backups;
use tokio::sync::{broadcast, mpsc, watch};

use crate::config::Checked;
use crate::daemon::CoreView;
use crate::metrics::Metrics;
use crate::peer_streams::{PeerStreams, reports};

/// Requests of clients that wait for an answer; more are refused.
const REQUESTS: usize = 16;

/// The listeners' inputs from the rest of the sidecar.
pub struct Inputs {
    pub checked: Arc<Checked>,
    /// This node's report.
    pub report: watch::Receiver<Arc<Report>>,
    pub core: watch::Receiver<CoreView>,
    pub metrics: Metrics,
    /// Snapshots of the flight recorder.
    pub flight: FlightDoor,
    /// Actions for this node's controller.
    pub services: mpsc::Sender<Request>,
    /// Jobs of this node, and those it had others do.
    pub jobs: broadcast::Sender<Arc<Job>>,
    /// The next job's number.
    pub numbers: Arc<AtomicU64>,
}

/// Opens the configured listeners, as tasks of the current runtime.
pub fn start(
    inputs: &Inputs,
    peer_reports: mpsc::Receiver<reports::Told>,
    backups: Backups,
    streams: &mut PeerStreams,
) {
    let (view, followed) = view::follow(
        inputs.checked.clone(),
        inputs.report.clone(),
        inputs.core.clone(),
        peer_reports,
    );
    tokio::spawn(followed);
    let (requests, asked) = mpsc::channel(REQUESTS);
    let doorway = Doorway {
        view,
        requests,
        jobs: inputs.jobs.clone(),
        channel: streams.channel.clone(),
    };
    let dispatcher = actions::Dispatcher::new(inputs, doorway.clone());
    let from_peers = streams.routes.take(Service::Action);
    tokio::spawn(dispatcher.clone().serve_peers(from_peers));
    tokio::spawn(dispatcher.serve(asked));
    open::open(inputs, &doorway, backups, &mut streams.routes);
}
