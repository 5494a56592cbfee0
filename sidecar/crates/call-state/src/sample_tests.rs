//! Calls as released versions replicate them and write them to the journal.

use pbx_testkit::samples::assert_round_trip;

use crate::book::Part;

#[test]
fn replication_messages() {
    assert_round_trip::<Part>(include_str!("samples/0.1.0/stream.jsonl"));
}
