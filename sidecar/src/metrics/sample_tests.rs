//! The types, names and labels of the metrics: those of released versions, and those of the manual.

use std::sync::Arc;

use pbx_core::Seat;
use pbx_support::metrics::Reason;
use pbx_testkit::generated;
use pbx_testkit::samples::{assert_has_lines, metric_series};

use super::{CauseLabel, Metrics, ProblemLabel};

fn with_all_series() -> Metrics {
    let metrics = Metrics::new(&[None, Some("office-1")], &[None]);
    // A family without a series is not printed.
    let families = [
        &metrics.heartbeat.dropped,
        &metrics.api_calls,
        &metrics.fence.events,
        &metrics.actions,
        &metrics.clients_dropped,
        &metrics.peer_streams_refused,
        &metrics.suppressed,
        &metrics.hooks,
        &metrics.calls.ended_legs,
        &metrics.calls.refused,
        &metrics.calls.left_applications,
        &metrics.calls.unrecoverable,
        &metrics.calls.records_dropped,
        &metrics.suspensions,
        &metrics.address_commands,
        &metrics.replication.trash.dropped,
    ];
    let reason = Reason { reason: "Reason" };
    for family in families {
        family.get_or_create(&reason).inc();
    }
    metrics.role_changes.get_or_create(&reason).inc();
    metrics.data_problems.get_or_create(&reason).inc();
    let reason = reason.reason.into();
    metrics
        .problems
        .get_or_create(&ProblemLabel { reason })
        .inc();
    let cause = "Configured".into();
    metrics
        .deadtime_seconds
        .get_or_create(&CauseLabel { cause })
        .inc();
    metrics
        .health
        .record_sensor("Disk", false, false, Some(1.0));
    metrics.heartbeat.link(Seat(1), 0).unwrap();
    metrics.ami_hub.set(Arc::default());
    metrics
}

#[test]
fn the_reference_page_is_fresh() {
    let metrics = with_all_series();
    let table = generated::metrics_table(&metrics.text(), &metrics.registry).unwrap();
    generated::check("docs/reference/metrics.md", "sidecar/src", &table).unwrap();
}

#[test]
fn series() {
    let series = metric_series(&with_all_series().text());
    assert_has_lines(include_str!("samples/0.1.0/series.txt"), &series);
    assert_has_lines(include_str!("samples/0.5.0/series.txt"), &series);
    assert_has_lines(include_str!("samples/0.6.0/series.txt"), &series);
}

#[test]
fn series_of_a_suspension() {
    let metrics = Metrics::new(&[None], &[None]);
    let reason = Reason { reason: "Resumed" };
    metrics.suspensions.get_or_create(&reason).inc();
    let mut released = metric_series(include_str!("samples/0.4.0/resumed.txt"));
    released.retain(|series| series.contains("pbxha_suspen"));
    assert_has_lines(&released.join("\n"), &metric_series(&metrics.text()));
}
