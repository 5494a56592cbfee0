//! Registrations as released versions replicate them.

#[test]
fn replication_messages() {
    pbx_testkit::samples::assert_round_trip::<super::cursors::Batch>(include_str!(
        "samples/0.1.0/stream.json"
    ));
}

#[test]
fn gap_and_offer() {
    pbx_testkit::samples::assert_round_trip::<super::cursors::Batch>(include_str!(
        "samples/0.2.0/stream.jsonl"
    ));
}
