//! `/v1/status` of a released version.

use super::{LinkTime, Status};

#[test]
fn status() {
    let sample = include_str!("samples/0.1.0/status.json");
    let link = |name: &str, round_trip_ms, jitter_ms| LinkTime {
        name: name.into(),
        round_trip_ms,
        jitter_ms,
    };
    let status = Status {
        report: &serde_json::from_str(sample).unwrap(),
        link_times: vec![link("pbx-a", 0.789, 0.594), link("pbx-c", 0.874, 0.621)],
    };
    pbx_testkit::samples::assert_serializes(sample, &status);
}
