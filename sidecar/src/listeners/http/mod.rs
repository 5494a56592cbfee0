//! The sidecar's HTTP, plain and over TLS. Reading order: this file (routes), [`server`] (connections) with [`places`] and [`request_line`], [`stream_limit`], [`operator`] (its TLS), [`access`] (who may read),
//! [`status`] (read-only endpoints),
//! [`events`], [`page`] and [`page_events`] (for browsers), [`flights`] (the flight recorder), [`actions`], [`backup`], [`stored_backups`], [`trash`], [`server_routes`] and [`call_records`] (these need the token), [`forecast`] (a switchover's dry run),
//! [`forward`] (requests for another node), [`websocket`] (SysAdm's events), [`memory_trim`] (freeing memory after
//! clients leave).
//!
//! Nothing here can slow the core (I5): it sees `watch`es and atomics, and a slow reader misses intermediate states.

mod access;
mod actions;
mod backup;
mod call_records;
mod events;
mod flights;
mod forecast;
mod forward;
mod memory_trim;
mod operator;
mod page;
mod page_events;
mod places;
mod request_line;
mod server;
mod server_routes;
mod status;
mod stored_backups;
mod stream_limit;
mod trash;
mod websocket;

use std::sync::Arc;

use axum::Router;
use axum::extract::DefaultBodyLimit;
use axum::routing::{any, get, post};
use pbx_api::ApiContext;
use pbx_api::token::{PROOF_PATH, Token};
use pbx_backup::Backups;
use pbx_compat::droonga::Droonga;
use pbx_compat::sysadm::Sysadm;
use pbx_crds::names::REPORT_STREAM_PATH;
use pbx_crds::report::Report;
use pbx_crds::shared_settings::SharedSetting;
use pbx_peer::stream::Incoming;
use pbx_recorder::writer::RecorderHandle;
use pbx_replication::StoredData;
use pbx_replication::call_records::CallRecords;
use pbx_replication::managed_dir::ManagedDir;
use tokio::sync::{Mutex, mpsc, watch};

use self::access::Access;
use self::events::JobList;
pub use self::operator::OperatorPort;
pub use self::server::{ClientSocket, OverTls, Transport, serve, serve_with_sockets};
use self::stream_limit::StreamLimit;
use crate::backups::StoredBackups;
use crate::host_checks::HostChecks;
use crate::kubernetes::operator_trust::OperatorTrust;
use crate::metrics::Metrics;
use crate::switchover::ForecastRequest;

/// Report streams at a time, besides the operator's.
const MAX_STREAMS: usize = 32;
/// Event streams and websockets at a time.
const MAX_EVENT_CLIENTS: usize = 2048;
/// The body limit of an action request, which holds only a node name and a strategy.
const MAX_ACTION_BODY_BYTES: usize = 16 << 10;

/// The inputs of the HTTP handlers.
pub struct HttpInputs {
    /// This node's report.
    pub report: watch::Receiver<Arc<Report>>,
    /// Counters and gauges.
    pub metrics: Metrics,
    /// Dumps of the flight recorder.
    pub recorder: RecorderHandle,
    /// The listeners' interface to the sidecar.
    pub api: ApiContext,
    /// The token that authorises actions.
    pub token: Token,
    /// `doors.http.requireToken`.
    pub is_token_required: bool,
    /// Archives, call records and the managed folder.
    pub stored_data: StoredData,
    /// What the user types to reach this cluster, for the page's advice.
    pub command: Arc<str>,
    /// Writes and restores archives.
    pub archives: pbx_backup::Backups,
    /// The destination of `backups`.
    pub stored_backups: StoredBackups,
    /// Probes the peers' ports.
    pub host: HostChecks,
    /// The settings that servers share.
    pub settings: watch::Receiver<Vec<SharedSetting>>,
    /// SysAdm's events, if they are served.
    pub sysadm: Option<Sysadm>,
    /// Droonga's system.status, if it is served.
    pub droonga: Option<Droonga>,
    /// Transactions of the AMI hub, if it is open.
    pub ami: Option<Router>,
    /// Asks the controller what a switchover would do.
    pub forecasts: mpsc::Sender<ForecastRequest>,
    /// Requests that peers forward.
    pub from_peers: mpsc::Receiver<Incoming>,
}

#[derive(Clone)]
struct HttpState {
    command: Arc<str>,
    report: watch::Receiver<Arc<Report>>,
    metrics: Metrics,
    recorder: RecorderHandle,
    api: ApiContext,
    token: Token,
    backups: Backups,
    stored_backups: StoredBackups,
    call_records: CallRecords,
    managed_dir: Option<ManagedDir>,
    host: HostChecks,
    settings: watch::Receiver<Vec<SharedSetting>>,
    jobs: JobList,
    forecasts: Arc<Mutex<mpsc::Sender<ForecastRequest>>>,
    streams: StreamLimit,
    event_clients: StreamLimit,
}

/// What the operator is served.
pub fn operator_port(
    trust: Arc<OperatorTrust>,
    report: watch::Receiver<Arc<Report>>,
) -> OperatorPort {
    let stream = move || {
        std::future::ready(status::report_lines(
            report.clone(),
            access::Reader::Known,
            None,
        ))
    };
    OperatorPort::new(trust, Router::new().route(REPORT_STREAM_PATH, get(stream)))
}

/// Everything that HTTP serves.
pub fn router(inputs: HttpInputs) -> Router {
    let (jobs, listing) = JobList::follow(inputs.api.jobs.subscribe());
    tokio::spawn(listing);
    let access = Access {
        token: inputs.token.clone(),
        is_token_required: inputs.is_token_required,
    };
    let access = axum::middleware::from_fn_with_state(access, access::check);
    let shared = HttpState {
        report: inputs.report,
        metrics: inputs.metrics,
        recorder: inputs.recorder,
        api: inputs.api,
        token: inputs.token,
        backups: inputs.archives,
        stored_backups: inputs.stored_backups,
        call_records: inputs.stored_data.call_records,
        managed_dir: inputs.stored_data.managed_dir,
        host: inputs.host,
        settings: inputs.settings,
        command: inputs.command,
        jobs,
        forecasts: Arc::new(Mutex::new(inputs.forecasts)),
        streams: StreamLimit::new(MAX_STREAMS),
        event_clients: StreamLimit::new(MAX_EVENT_CLIENTS),
    };
    tokio::spawn(memory_trim::watch(
        shared.event_clients.common.clone(),
        MAX_EVENT_CLIENTS,
    ));
    let router = Router::new()
        .route("/status", get(status::status))
        .route("/v1/status", get(status::status))
        .route(REPORT_STREAM_PATH, get(status::stream))
        .route("/v1/events", get(events::events))
        .route("/v1/jobs", get(events::jobs))
        .route(
            "/v1/actions/{action}",
            post(actions::post_action).layer(DefaultBodyLimit::max(MAX_ACTION_BODY_BYTES)),
        )
        .route("/v1/switchover", get(forecast::forecast))
        .route("/v1/nodes/{node}/{*path}", any(forward::to_named_node))
        .route(
            "/v1/apply",
            post(server_routes::apply).layer(DefaultBodyLimit::max(MAX_ACTION_BODY_BYTES)),
        )
        .route(PROOF_PATH, get(server_routes::proof))
        .route("/v1/blocked-ports", get(server_routes::blocked_ports))
        .route("/v1/settings", get(server_routes::settings))
        .route("/v1/backup", get(backup::save))
        .route(
            "/v1/backups",
            get(stored_backups::list).post(stored_backups::make),
        )
        .route("/v1/backups/{name}", get(stored_backups::read))
        .route(
            "/v1/backups/acknowledge/{reason}",
            post(stored_backups::acknowledge),
        )
        .route("/v1/call-records/{*file}", get(call_records::read))
        .route("/v1/configurations", get(backup::configurations))
        .route("/v1/configurations/{hash}", get(backup::configuration))
        .route("/v1/restore", post(backup::restore))
        .route("/v1/trash", get(trash::list).delete(trash::empty))
        .route("/v1/trash/restore", post(trash::restore))
        .route("/healthz", get(status::healthz))
        .route("/readyz", get(status::readyz))
        .route("/metrics", get(status::metrics_text))
        .route("/debug/flight", get(flights::current))
        .route("/debug/flights", get(flights::list))
        .route("/debug/flights/{name}", get(flights::saved))
        .with_state(shared.clone());
    tokio::spawn(forward::serve_peers(
        inputs.from_peers,
        shared.api.clone(),
        router.clone().layer(access.clone()),
    ));
    let router = router.merge(page::router());
    let router = match inputs.sysadm {
        Some(sysadm) => router.merge(websocket::router(
            sysadm,
            shared.event_clients,
            shared.metrics,
        )),
        None => router.route("/", get(page::redirect)),
    };
    let router = match inputs.ami {
        Some(ami) => router.merge(ami),
        None => router,
    };
    let router = match inputs.droonga {
        Some(droonga) => {
            let status = get(move || std::future::ready(axum::Json(droonga.status_body())));
            let path = "/droonga/system/status";
            let router = router.route(path, status.clone());
            router.route(&format!("{path}/"), status)
        }
        None => router,
    };
    router.layer(access)
}
