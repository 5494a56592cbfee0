//! Jobs as `/v1/jobs` and `/v1/events` of released versions show them.

#[test]
fn jobs() {
    pbx_testkit::samples::assert_round_trip::<super::Job>(include_str!("samples/0.1.0/jobs.jsonl"));
}
