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

#[test]
fn last_batch_of_a_former_active() {
    let sample = include_str!("samples/0.4.0/stream.json");
    pbx_testkit::samples::assert_round_trip::<super::cursors::Batch>(sample);
    let batch: super::cursors::Batch = serde_json::from_str(sample).unwrap();
    assert_eq!(batch.unchanged.len(), 1);
}

#[test]
fn offer_with_the_changes_of_phones() {
    let sample = include_str!("samples/0.6.0/stream.json");
    pbx_testkit::samples::assert_round_trip::<super::cursors::Batch>(sample);
}
