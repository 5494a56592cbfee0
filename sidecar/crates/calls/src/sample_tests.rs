//! The journal of calls that a released version wrote.

use pbx_core::BootTime;
use pbx_testkit::samples::assert_round_trip;

use super::journal::Journal;

#[test]
fn journal() {
    for sample in [
        include_str!("samples/0.1.0/calls-1.jsonl"),
        include_str!("samples/0.2.0/calls-1.jsonl"),
        include_str!("samples/0.3.0/calls-1.jsonl"),
    ] {
        let folder = tempfile::tempdir().unwrap();
        assert_round_trip::<pbx_call_state::leg_store::Batch>(sample);
        std::fs::write(folder.path().join("calls-1.jsonl"), sample).unwrap();
        let batches = Journal::new(folder.path()).read(BootTime(1));
        assert_eq!(batches.iter().flat_map(|batch| &batch.legs).count(), 1);
    }
}
