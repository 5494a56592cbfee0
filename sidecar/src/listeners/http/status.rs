//! The read-only endpoints: the report and its stream, liveness, readiness and metrics.

use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use axum::Extension;
use axum::body::{Body, Bytes};
use axum::extract::State;
use axum::http::{HeaderMap, StatusCode, header};
use axum::response::{IntoResponse, Response};
use futures::Stream;
use pbx_crds::report::{Report, ReportedRole, VOTER};
use pbx_support::clock::coalescing_timer::sleep_coalesced;
use pbx_support::metrics::SecondsGauge;
use pbx_support::watch::{Latest as _, LatestAndUpdate as _};
use serde::Serialize;
use tokio::sync::{OwnedSemaphorePermit, watch};

use super::HttpState;
use super::access::{IsLocal, Reader};
use crate::metrics::Metrics;

/// An empty line this often shows a reader that the stream is alive.
const KEEPALIVE: Duration = Duration::from_secs(3);
/// A core that made no step for so long is stuck: its ticks come every keepalive.
const STUCK_AFTER: Duration = Duration::from_secs(5);

/// The report, plus values that change too often to be sent to streams and the operator.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct Status<'a> {
    #[serde(flatten)]
    report: &'a Report,
    link_times: Vec<LinkTime>,
}

/// A link's smoothed measurements.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
pub struct LinkTime {
    name: String,
    round_trip_ms: f64,
    jitter_ms: f64,
}

/// The links that have been measured.
pub fn link_times(metrics: &Metrics) -> Vec<LinkTime> {
    let links = metrics
        .heartbeat
        .all_links()
        .filter(|link| link.is_measured());
    let milliseconds = |gauge: &SecondsGauge| (gauge.get() * 1e6).round() / 1e3;
    let link_times = links.map(|link| LinkTime {
        name: link.name.clone(),
        round_trip_ms: milliseconds(&link.round_trip),
        jitter_ms: milliseconds(&link.jitter),
    });
    link_times.collect()
}

pub async fn status(
    State(shared): State<HttpState>,
    Extension(reader): Extension<Reader>,
) -> Response {
    let report = shared.report.latest();
    let status = Status {
        report: &reader.view(&report),
        link_times: link_times(&shared.metrics),
    };
    let mut text = serde_json::to_string_pretty(&status).expect("a report is JSON");
    text.push('\n');
    ([(header::CONTENT_TYPE, "application/json")], text).into_response()
}

pub async fn stream(
    State(shared): State<HttpState>,
    Extension(reader): Extension<Reader>,
    Extension(is_local): Extension<IsLocal>,
) -> Response {
    let Some(permit) = shared.streams.admit(is_local) else {
        return (
            StatusCode::SERVICE_UNAVAILABLE,
            "too many streams: close some\n",
        )
            .into_response();
    };
    report_lines(shared.report.clone(), reader, Some(permit))
}

pub fn report_lines(
    mut report: watch::Receiver<Arc<Report>>,
    reader: Reader,
    permit: Option<OwnedSemaphorePermit>,
) -> Response {
    report.mark_changed();
    let body = Body::from_stream(lines(report, reader, permit));
    ([(header::CONTENT_TYPE, "application/x-ndjson")], body).into_response()
}

/// The newest report, then every change, an empty line in between when nothing changes.
fn lines(
    report: watch::Receiver<Arc<Report>>,
    reader: Reader,
    permit: Option<OwnedSemaphorePermit>,
) -> impl Stream<Item = Result<Bytes, Infallible>> {
    futures::stream::unfold((report, permit), move |(mut report, permit)| async move {
        let changed = tokio::select! {
            changed = report.changed() => Some(changed),
            () = sleep_coalesced(KEEPALIVE) => None,
        };
        let line = match changed {
            None => Bytes::from_static(b"\n"),
            Some(Err(_)) => return None,
            Some(Ok(())) => {
                let mut text = serde_json::to_vec(&reader.view(&report.latest_and_update()))
                    .expect("a report is JSON");
                text.push(b'\n');
                text.into()
            }
        };
        Some((Ok(line), (report, permit)))
    })
}

/// For how long the core's loop has made no step, if it is stuck.
pub fn stuck_for(metrics: &Metrics) -> Option<Duration> {
    let last = metrics.last_step_at_ns.load(Ordering::Relaxed);
    let silent = Duration::from_nanos(pbx_guard::boot_now_ns().saturating_sub(last));
    (silent >= STUCK_AFTER).then_some(silent)
}

/// Checks only the core's loop: a container must not be restarted because something else is slow.
pub async fn healthz(State(shared): State<HttpState>) -> Response {
    match stuck_for(&shared.metrics) {
        None => "ok\n".into_response(),
        Some(silent) => (
            StatusCode::INTERNAL_SERVER_ERROR,
            format!("the core made no step for {silent:?}\n"),
        )
            .into_response(),
    }
}

/// Admitted, out of quarantine, fully booted: independent of the role and of the API.
pub async fn readyz(State(shared): State<HttpState>) -> Response {
    let report = shared.report.latest();
    if report.ready || report.detail == VOTER || report.role == ReportedRole::Active {
        "ok\n".into_response()
    } else {
        (
            StatusCode::SERVICE_UNAVAILABLE,
            format!("{}\n", report.detail),
        )
            .into_response()
    }
}

/// A browser would save the type of OpenMetrics as a file.
pub async fn metrics_text(State(shared): State<HttpState>, headers: HeaderMap) -> Response {
    let accepted = headers.get(header::ACCEPT).and_then(|it| it.to_str().ok());
    let kind = if accepted.is_some_and(|it| it.starts_with("text/html")) {
        "text/plain; charset=utf-8"
    } else {
        "application/openmetrics-text; version=1.0.0; charset=utf-8"
    };
    ([(header::CONTENT_TYPE, kind)], shared.metrics.text()).into_response()
}

#[cfg(test)]
#[path = "status_sample_tests.rs"]
mod sample_tests;
