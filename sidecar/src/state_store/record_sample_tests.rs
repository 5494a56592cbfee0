//! The files in `recordDir` as a released version wrote them.

use std::time::{Duration, SystemTime};

use pbx_core::{BootTime, Record, TimingRange};
use pbx_crds::ledger::Ledger;
use pbx_crds::suspension::SuspensionOutcome;
use pbx_testkit::samples::{assert_round_trip, assert_serializes};

use super::super::history::History;
use super::{Forced, RecordStore, Stored};

const RECORD: &str = include_str!("samples/0.1.0/record.json");
const LEDGER: &str = include_str!("samples/0.1.0/ledger.json");
const SESSION: &str = include_str!("samples/0.1.0/session.json");

#[test]
fn fields() {
    assert_round_trip::<Stored<Record>>(include_str!("samples/0.1.0/record-every-field.json"));
    assert_round_trip::<Stored<Ledger>>(LEDGER);
    assert_round_trip::<Stored<TimingRange>>(include_str!("samples/0.2.0/timings.json"));
    assert_round_trip::<Stored<Record>>(include_str!("samples/0.2.0/record.json"));
    assert_round_trip::<Stored<Ledger>>(include_str!("samples/0.2.0/ledger.json"));
    assert_round_trip::<Stored<u64>>(include_str!("samples/0.2.0/session.json"));
    assert_round_trip::<Stored<Record>>(include_str!("samples/0.3.0/record.json"));
    assert_round_trip::<Stored<Ledger>>(include_str!("samples/0.3.0/ledger.json"));
    assert_round_trip::<Stored<u64>>(include_str!("samples/0.3.0/session.json"));
    assert_round_trip::<Stored<Record>>(include_str!("samples/0.4.0/record.json"));
    assert_round_trip::<Stored<Ledger>>(include_str!("samples/0.4.0/ledger.json"));
    assert_round_trip::<Stored<u64>>(include_str!("samples/0.4.0/session.json"));
    assert_round_trip::<Stored<TimingRange>>(include_str!("samples/0.4.0/timings.json"));
    assert_round_trip::<Stored<Record>>(include_str!("samples/0.5.0/record.json"));
    assert_round_trip::<Stored<Ledger>>(include_str!("samples/0.5.0/ledger.json"));
    assert_round_trip::<Stored<u64>>(include_str!("samples/0.5.0/session.json"));
    assert_round_trip::<Stored<bool>>(include_str!("samples/0.5.0/forced.json"));
    assert_round_trip::<Stored<Record>>(include_str!("samples/0.6.0/record.json"));
    assert_round_trip::<Stored<Ledger>>(include_str!("samples/0.6.0/ledger.json"));
    assert_round_trip::<Stored<u64>>(include_str!("samples/0.6.0/session.json"));
    assert_round_trip::<Stored<Forced>>(include_str!("samples/0.6.0/forced.json"));
}

#[test]
fn history_with_a_suspension() {
    let sample = include_str!("samples/0.4.0/ledger-with-suspension.json");
    assert_round_trip::<Stored<Ledger>>(sample);
    let ledger: Stored<Ledger> = serde_json::from_str(sample).unwrap();
    let suspensions = ledger.content.suspensions.iter();
    assert!(
        suspensions
            .map(|it| (it.outcome, it.duration_ms))
            .eq([(SuspensionOutcome::Resumed, 2782)])
    );
}

#[test]
fn files() {
    let folder = tempfile::tempdir().unwrap();
    for (name, text) in [
        ("record.json", RECORD),
        ("ledger.json", LEDGER),
        ("session.json", SESSION),
    ] {
        std::fs::write(folder.path().join(name), text).unwrap();
    }
    let session: Stored<u64> = serde_json::from_str(SESSION).unwrap();
    let store = RecordStore {
        folder: folder.path().into(),
        boot_id: session.boot_id,
    };
    assert!(store.read_record().is_some());
    assert_eq!(store.begin_session(0), session.content + 1);
    // Every heartbeat carries this digest.
    let digest = History::open(store, "pbx-a".into()).digest();
    assert_serializes(include_str!("samples/0.1.0/ledger-digest.json"), &digest);
}

#[test]
fn a_word_without_a_time_is_as_old_as_the_record() {
    let folder = tempfile::tempdir().unwrap();
    let store = RecordStore {
        folder: folder.path().into(),
        boot_id: "b".into(),
    };
    let now = BootTime(0).after(Duration::from_hours(2));
    let age = || store.read_forced(now).map(|at| now.since(at).as_secs());
    assert_eq!(age(), None);
    let format_1 = r#"{"boot_id":"b","content":true}"#;
    std::fs::write(folder.path().join("forced.json"), format_1).unwrap();
    assert_eq!(age(), Some(7200));
    let record = std::fs::File::create(folder.path().join("record.json")).unwrap();
    let stopped_at = SystemTime::now() - Duration::from_secs(100);
    record.set_modified(stopped_at).unwrap();
    assert!(matches!(age(), Some(100..110)));
    let format_2 = r#"{"boot_id":"b","content":{"ranAt":7195000000000}}"#;
    std::fs::write(folder.path().join("forced.json"), format_2).unwrap();
    assert_eq!(age(), Some(5));
    store.write_forced(None).unwrap();
    assert_eq!(age(), None);
}
