//! The journal of calls that a released version wrote.

use pbx_core::BootTime;
use pbx_testkit::samples::assert_round_trip;

use super::journal::Journal;

/// A muted caller in a bridge of the application `desk`.
const WITH_ARI: &str = include_str!("samples/0.4.0/calls-1-with-ari.jsonl");

#[test]
fn journal() {
    for sample in [
        include_str!("samples/0.1.0/calls-1.jsonl"),
        include_str!("samples/0.2.0/calls-1.jsonl"),
        include_str!("samples/0.3.0/calls-1.jsonl"),
        include_str!("samples/0.4.0/calls-1.jsonl"),
        WITH_ARI,
        include_str!("samples/0.5.0/calls-1.jsonl"),
        include_str!("samples/0.5.0/calls-1-with-ari.jsonl"),
        include_str!("samples/0.6.0/calls-1.jsonl"),
        include_str!("samples/0.6.0/calls-1-with-ari.jsonl"),
    ] {
        let folder = tempfile::tempdir().unwrap();
        assert_round_trip::<pbx_call_state::leg_store::Batch>(sample);
        std::fs::write(folder.path().join("calls-1.jsonl"), sample).unwrap();
        let batches = Journal::new(folder.path()).read(BootTime(1));
        assert_eq!(batches.iter().flat_map(|batch| &batch.legs).count(), 1);
    }
}

#[test]
fn journal_gives_back_the_records_of_the_ari_hub_and_the_mute() {
    let folder = tempfile::tempdir().unwrap();
    std::fs::write(folder.path().join("calls-1.jsonl"), WITH_ARI).unwrap();
    let batches = Journal::new(folder.path()).read(BootTime(1));
    let records = batches.iter().flat_map(|batch| &batch.ari_records);
    assert_eq!(
        records.map(|(uri, _)| &**uri).collect::<Vec<_>>(),
        [
            "application:desk",
            "asterisk",
            "bridge:sample",
            "channel:1798887753.6"
        ]
    );
    let leg = batches.iter().find_map(|batch| batch.legs.first()).unwrap();
    let mute = &leg.snapshot.as_ref().unwrap().mute;
    assert!(mute.is_in && !mute.is_out, "{mute:?}");
}

#[test]
fn journal_gives_back_the_local_channels_of_a_call() {
    for sample in [
        include_str!("samples/0.5.0/calls-1-with-local.jsonl"),
        include_str!("samples/0.6.0/calls-1-with-local.jsonl"),
    ] {
        assert_round_trip::<pbx_call_state::leg_store::Batch>(sample);
        let folder = tempfile::tempdir().unwrap();
        std::fs::write(folder.path().join("calls-1.jsonl"), sample).unwrap();
        let batches = Journal::new(folder.path()).read(BootTime(1));
        let legs = batches.iter().flat_map(|batch| &batch.legs);
        let mut snapshots = legs.filter_map(|leg| leg.snapshot.as_ref());
        assert!(snapshots.any(|snapshot| !snapshot.chain.is_empty()));
    }
}
