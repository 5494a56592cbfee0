//! The sidecar's HTTP, plain and over TLS. Reading order: this file (routes), [`server`] (connections), [`status`] (read-only endpoints),
//! [`events`] (for browsers), [`actions`] and [`backup`] (both need the token), [`websocket`] (SysAdm's events), [`tide`] (freeing memory after
//! clients leave).
//!
//! Nothing here can slow the core (I5): it sees `watch`es and atomics, and a slow reader misses intermediate states.

mod actions;
mod backup;
mod events;
mod server;
mod status;
mod tide;
mod websocket;

use std::sync::Arc;

use axum::Router;
use axum::extract::DefaultBodyLimit;
use axum::routing::{get, post};
use pbx_api::Doorway;
use pbx_api::token::Token;
use pbx_compat::droonga::Droonga;
use pbx_compat::sysadm::Sysadm;
use pbx_crds::names::REPORT_STREAM_PATH;
use pbx_crds::report::Report;
use pbx_recorder::keeper::FlightDoor;
use pbx_replication::backup::Backups;
use tokio::sync::{Semaphore, watch};

use self::events::JobList;
pub use self::server::serve;
use crate::metrics::Metrics;

/// Report streams at a time: the operator's replicas and a few people.
const MAX_STREAMS: usize = 32;
/// Event streams and websockets at a time.
const MAX_LISTENERS: usize = 2048;
/// The body limit of an action request, which holds only a node name and a strategy.
const MAX_DETAILS_BYTES: usize = 16 << 10;

/// The inputs of the HTTP handlers.
pub struct House {
    /// This node's report.
    pub report: watch::Receiver<Arc<Report>>,
    /// Counters and gauges.
    pub metrics: Metrics,
    /// Copies of the flight recorder.
    pub flight: FlightDoor,
    /// The doors' interface to the sidecar.
    pub doorway: Doorway,
    /// The token that authorises actions.
    pub token: Token,
    /// Archives.
    pub backups: Backups,
    /// SysAdm's events, if they are served.
    pub sysadm: Option<Sysadm>,
    /// Droonga's system.status, if it is served.
    pub droonga: Option<Droonga>,
    /// Transactions of the AMI hub, if it is open.
    pub ami: Option<Router>,
}

#[derive(Clone)]
struct Shared {
    report: watch::Receiver<Arc<Report>>,
    metrics: Metrics,
    flight: FlightDoor,
    doorway: Doorway,
    token: Token,
    backups: Backups,
    jobs: JobList,
    streams: Arc<Semaphore>,
    listeners: Arc<Semaphore>,
}

/// Everything that HTTP serves.
pub fn router(house: House) -> Router {
    let (jobs, listing) = JobList::follow(house.doorway.jobs.subscribe());
    tokio::spawn(listing);
    let shared = Shared {
        report: house.report,
        metrics: house.metrics,
        flight: house.flight,
        doorway: house.doorway,
        token: house.token,
        backups: house.backups,
        jobs,
        streams: Arc::new(Semaphore::new(MAX_STREAMS)),
        listeners: Arc::new(Semaphore::new(MAX_LISTENERS)),
    };
    tokio::spawn(tide::watch(shared.listeners.clone(), MAX_LISTENERS));
    let router = Router::new()
        .route("/status", get(status::status))
        .route("/v1/status", get(status::status))
        .route(REPORT_STREAM_PATH, get(status::stream))
        .route("/v1/events", get(events::events))
        .route("/v1/jobs", get(events::jobs))
        .route(
            "/v1/actions/{action}",
            post(actions::act).layer(DefaultBodyLimit::max(MAX_DETAILS_BYTES)),
        )
        .route("/v1/backup", get(backup::save))
        .route("/v1/configurations", get(backup::configurations))
        .route("/v1/configurations/{hash}", get(backup::configuration))
        .route("/v1/restore", post(backup::restore))
        .route("/healthz", get(status::healthz))
        .route("/readyz", get(status::readyz))
        .route("/metrics", get(status::metrics_text))
        .route("/debug/flight", get(status::flight))
        .with_state(shared.clone());
    let router = match house.sysadm {
        Some(sysadm) => router.merge(websocket::router(sysadm, shared.listeners, shared.metrics)),
        None => router,
    };
    let router = match house.ami {
        Some(ami) => router.merge(ami),
        None => router,
    };
    match house.droonga {
        Some(droonga) => {
            let status = get(move || std::future::ready(axum::Json(droonga.status_body())));
            let path = "/droonga/system/status";
            let router = router.route(path, status.clone());
            router.route(&format!("{path}/"), status)
        }
        None => router,
    }
}
