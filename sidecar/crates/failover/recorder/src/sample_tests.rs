//! Flight recordings of released versions. The core's own types have their samples in `pbx-core`.

use pbx_core::{BootTime, CallId, Command, Epoch, Force, GuardEvent, Input, Seat, SuspensionState};
use pbx_testkit::samples::assert_encodes;

use super::entry::{self, Entry, MAX_ENTRY_BYTES, Mark, Obstacle};
use super::{file, layout, replay};

#[test]
fn entries() {
    let marks = [
        Mark::ExitDetected,
        Mark::AsteriskReaped,
        Mark::HandoverSent { to: Seat(1) },
        Mark::LeaseRequested(CallId(2)),
        Mark::LeaseAnswered(CallId(3)),
        Mark::TrafficRequested(Epoch(4)),
        Mark::TrafficWritten(Epoch(5)),
        Mark::AsteriskStarted,
        Mark::AsteriskBooted,
    ];
    let at = BootTime(1000);
    let mut entries = vec![Entry::Step {
        at,
        input: Input::Tick,
        digest: entry::digest_of(&[]),
    }];
    entries.extend(marks.map(|mark| Entry::Mark { at, mark }));
    assert_encodes(
        include_str!("samples/0.1.0/entries.hex"),
        &entries,
        |entry| {
            let mut buffer = [0; MAX_ENTRY_BYTES];
            let length = entry::encode(entry, &mut buffer).unwrap();
            buffer[..length].to_vec()
        },
    );
}

/// A number stands for the node.
#[test]
fn checkpoint_with_suspension() {
    assert_encodes(
        include_str!("samples/0.4.0/checkpoint.hex"),
        &[Entry::CheckpointWithSuspension(
            7_u8,
            None,
            SuspensionState::default(),
        )],
        |entry| postcard::to_slice(entry, &mut [0; 64]).unwrap().to_vec(),
    );
}

#[test]
fn entries_of_a_force_and_of_a_failed_suspension() {
    let obstacles = [
        Obstacle::LeashLate,
        Obstacle::ThreadLate,
        Obstacle::Debugger,
        Obstacle::PendingCall,
        Obstacle::NoPtrace,
    ];
    let state = SuspensionState::default();
    let mut entries = vec![Entry::CheckpointWithForce(
        7_u8,
        None,
        state,
        Force::Serving,
    )];
    entries.extend(obstacles.map(|obstacle| Entry::Mark {
        at: BootTime(1000),
        mark: Mark::NotSuspended(obstacle),
    }));
    assert_encodes(
        include_str!("samples/0.5.0/entries.hex"),
        &entries,
        |entry| postcard::to_slice(entry, &mut [0; 64]).unwrap().to_vec(),
    );
}

#[test]
fn recording_of_a_force_replays() {
    assert_force_replays(include_bytes!("samples/0.5.0/forced.pbxflight"));
    assert_force_replays(include_bytes!("samples/0.6.0/forced.pbxflight"));
}

fn assert_force_replays(sample: &[u8]) {
    let flight = file::parse(sample, layout()).unwrap();
    let is_force = |entry: &Entry| {
        matches!(
            entry,
            Entry::Step {
                input: Input::Command(Command::Force),
                ..
            }
        )
    };
    assert!(flight.entries.iter().any(is_force));
    assert_eq!(replay::replay(&flight).diverged, 0);
}

#[test]
fn recording_replays() {
    assert_replays(
        include_bytes!("samples/0.1.0/promoted.pbxflight"),
        "0.1.0",
        "pbx-a",
    );
    assert_replays(
        include_bytes!("samples/0.2.0/promoted.pbxflight"),
        "0.2.0",
        "pbx-b",
    );
    assert_replays(
        include_bytes!("samples/0.3.0/promoted.pbxflight"),
        "0.3.0",
        "pbx-b",
    );
    assert_replays(
        include_bytes!("samples/0.4.0/promoted.pbxflight"),
        "0.4.0",
        "pbx-a",
    );
    assert_replays(
        include_bytes!("samples/0.5.0/promoted.pbxflight"),
        "0.5.0",
        "pbx-b",
    );
    assert_replays(
        include_bytes!("samples/0.6.0/promoted.pbxflight"),
        "0.6.0",
        "pbx-b",
    );
}

#[test]
fn recording_of_a_suspension_replays() {
    let flight = file::parse(include_bytes!("samples/0.4.0/resumed.pbxflight"), layout()).unwrap();
    let header = &flight.header;
    assert_eq!([&header.program, &header.trigger], ["0.4.0", "resumed"]);
    let is_suspension = |entry: &Entry| {
        matches!(
            entry,
            Entry::Step {
                input: Input::Guard(GuardEvent::Suspended { .. }),
                ..
            }
        )
    };
    assert!(flight.entries.iter().any(is_suspension));
    assert_eq!(replay::replay(&flight).diverged, 0);
}

fn assert_replays(sample: &[u8], release: &str, node: &str) {
    let flight = file::parse(sample, layout()).unwrap();
    let header = &flight.header;
    assert_eq!(
        [
            &header.program,
            &header.cluster,
            &header.node,
            &header.trigger
        ],
        [release, "office", node, "promoted"]
    );
    let replayed = replay::replay(&flight);
    assert!(replayed.steps > 0);
    assert_eq!(replayed.diverged, 0);
}
