//! The interfaces for clients: HTTP, AMI, ARI, WebRTC and the compatibility protocols.
//!
//! Reading order: [`view`] (what all of them show), [`open`] (each listener), [`route`] and [`actions`] (which node carries out a request), [`http`],
//! [`ami_hub`], [`ami_addresses`], [`login_log`], [`asterisk_http`], [`address_rules`], [`http_ports`], [`ari`], [`heartbeat`], [`health_check`], [`fd_limit`]. The compatibility protocols themselves are in `pbx-compat`.

mod actions;
mod address_rules;
mod ami_addresses;
mod ami_hub;
pub mod ari;
mod asterisk_http;
pub mod fd_limit;
pub mod health_check;
mod heartbeat;
pub mod http;
pub mod http_ports;
mod login_log;
mod open;
pub use open::on_dropped;
mod route;
pub mod view;

use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use pbx_api::{ApiContext, Job, Request, View};
use pbx_crds::report::Report;
use pbx_peer::stream::Service;
use pbx_recorder::writer::RecorderHandle;
use pbx_replication::StoredData;
use tokio::sync::{broadcast, mpsc, watch};

use crate::backups::StoredBackups;
use crate::config::ValidatedConfig;
use crate::daemon::CoreView;
use crate::host_checks::HostChecks;
use crate::metrics::Metrics;
use crate::peer_streams::PeerStreams;
use crate::switchover::ForecastRequest;

/// Requests of clients that wait for an answer; more are refused.
const REQUESTS: usize = 16;

/// What HTTP serves besides the state.
pub type Served = (StoredData, pbx_backup::Backups, StoredBackups, HostChecks);

/// The listeners' inputs from the rest of the sidecar.
pub struct ListenerInputs {
    pub operator_trust: Arc<crate::kubernetes::operator_trust::OperatorTrust>,
    pub config: Arc<ValidatedConfig>,
    /// This node's report.
    pub report: watch::Receiver<Arc<Report>>,
    pub core: watch::Receiver<CoreView>,
    pub metrics: Metrics,
    /// Snapshots of the flight recorder.
    pub recorder: RecorderHandle,
    /// Actions for this node's controller.
    pub controller: mpsc::Sender<Request>,
    /// Asks the controller what a switchover would do.
    pub forecasts: mpsc::Sender<ForecastRequest>,
    /// Jobs of this node, and those that it forwarded to peers.
    pub jobs: broadcast::Sender<Arc<Job>>,
    /// The next job's number.
    pub next_job_id: Arc<AtomicU64>,
    /// Asterisk's HTTP server, and who may reach it.
    pub http_server: http_ports::CurrentServer,
    /// What the configuration in use says of AMI; `None` before the first.
    pub manager: watch::Receiver<Option<Arc<pbx_asterisk_config::Manager>>>,
    /// Those of WebRTC phones.
    pub websockets: pbx_calls::Websockets,
    /// The settings that servers share, as this one runs with them.
    pub settings: watch::Receiver<Vec<pbx_crds::shared_settings::SharedSetting>>,
}

/// Opens the configured listeners, as tasks of the current runtime.
pub fn start(
    inputs: &ListenerInputs,
    view: watch::Receiver<Arc<View>>,
    (served, ari): (Served, ari::AriDoor),
    streams: &mut PeerStreams,
) {
    let (requests, requests_rx) = mpsc::channel(REQUESTS);
    let api = ApiContext {
        view,
        requests,
        jobs: inputs.jobs.clone(),
        dialer: streams.dialer.clone(),
    };
    let dispatcher = actions::Dispatcher::new(inputs, api.clone());
    let from_peers = streams.routes.subscribe(Service::Action);
    tokio::spawn(dispatcher.clone().serve_peers(from_peers));
    tokio::spawn(dispatcher.serve(requests_rx));
    open::open_to_asterisk(inputs, &ari, served.3.clone());
    open::open(inputs, &api, served, &mut streams.routes);
}

/// For a TLS port of `doors` that has no certificate.
fn no_certificate(door: &str, file: &str) -> String {
    format!(
        "the TLS port of {door} is closed: set tlsenable, tlsbindaddr and tlscertfile in {file}, or doors.tlsSecret (on servers: doors.tls)"
    )
}
