//! The metrics of released versions: types, names and labels.

use std::sync::Arc;

use pbx_core::Seat;
use pbx_testkit::samples::{assert_has_lines, metric_series};

use super::{Metrics, Reason};

#[test]
fn series() {
    let metrics = Metrics::new(&[None, Some("office-1")], &[None]);
    // A family without a series is not printed.
    let families = [
        &metrics.dropped,
        &metrics.api_calls,
        &metrics.fence,
        &metrics.actions,
        &metrics.doors_dropped,
        &metrics.channel_refused,
        &metrics.suppressed,
        &metrics.hooks,
        &metrics.calls.ended_legs,
        &metrics.calls.refused,
    ];
    let reason = Reason { reason: "Reason" };
    for family in families {
        family.get_or_create(&reason).inc();
    }
    metrics.moves.get_or_create(&reason).inc();
    metrics.note_sensor("Disk", false, false, Some(1.0));
    metrics.link(Seat(1), 0).unwrap();
    metrics.ami_hub.set(Arc::default());
    assert_has_lines(
        include_str!("samples/0.1.0/series.txt"),
        &metric_series(&metrics.text()),
    );
}
