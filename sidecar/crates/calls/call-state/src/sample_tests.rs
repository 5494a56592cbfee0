//! Calls as released versions replicate them and write them to the journal.

use pbx_testkit::samples::assert_round_trip;

use crate::ari_records::RecordChange;
use crate::leg_store::Batch;

#[test]
fn replication_messages() {
    assert_round_trip::<Batch>(include_str!("samples/0.1.0/stream.jsonl"));
    assert_round_trip::<Batch>(include_str!("samples/0.2.0/stream.jsonl"));
    assert_round_trip::<Batch>(include_str!("samples/0.4.0/stream.jsonl"));
    assert_round_trip::<Batch>(include_str!("samples/0.5.0/stream.jsonl"));
    assert_round_trip::<Batch>(include_str!("samples/0.6.0/stream.jsonl"));
}

#[test]
fn records_of_the_ari_hub() {
    assert_round_trip::<RecordChange>(include_str!("samples/0.4.0/ari-records.jsonl"));
    assert_round_trip::<RecordChange>(include_str!("samples/0.5.0/ari-records.jsonl"));
}
