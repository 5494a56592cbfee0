//! The recorder on a real core: an active node of three, whose peers acknowledge every beat and whose guard confirms at once.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use pbx_core::{
    Body, BootTime, Condition, Effect, Epoch, FoundAtStart, GuardEvent, Incarnation, Input,
    MAX_NODES, Message, Node, Occupant, PeerCondition, Record, Seat, Seats, Settings, Start,
    Timing,
};
use proptest::prelude::*;

use super::entry::{self, Entry, MAX_ENTRY_BYTES, Mark};
use super::file::{self, Flight, FlightError, FlightStore, Header};
use super::replay::{ReplayReport, replay};
use super::ring::Ring;
use super::{FOLLOW_UP_DELAY, MIN_DUMP_INTERVAL, Recorder, TriggerKind, layout};

const START: BootTime = BootTime(5_000_000_000);

struct World {
    node: Node,
    recorder: Recorder,
    now: BootTime,
    steps: usize,
    record: Option<Record>,
}

impl World {
    fn new(ring_bytes: usize) -> Self {
        let settings = settings();
        let start = Start {
            now: START,
            incarnation: Incarnation(77),
            record: None,
            guard: FoundAtStart::Nothing,
        };
        let mut effects = Vec::new();
        let node = Node::new(settings, start, &mut effects);
        let mut recorder = Recorder::new(&settings, &start, &effects, &node);
        if ring_bytes != super::RING_BYTES {
            recorder.ring = Ring::new(ring_bytes);
            recorder.ring.push(&Entry::Checkpoint(&node), &node);
        }
        let mut world = Self {
            node,
            recorder,
            now: START,
            steps: 0,
            record: None,
        };
        let is_ready = true;
        world.step(&Input::Condition(Condition {
            is_ready,
            is_api_reachable: true,
            rank: 0,
            is_held_back: false,
        }));
        world
    }

    fn step(&mut self, input: &Input) {
        let mut inputs = VecDeque::from([*input]);
        while let Some(input) = inputs.pop_front() {
            let mut effects = Vec::new();
            self.node.step(self.now, input, &mut effects);
            self.recorder
                .on_step(self.now, &input, &effects, &self.node);
            self.steps += 1;
            for effect in &effects {
                if let Effect::Record(record) = effect {
                    self.record = Some(*record);
                }
            }
            inputs.extend(effects.iter().filter_map(answer));
        }
    }

    /// One tick, with all that follows.
    fn tick(&mut self) {
        self.now = self.node.next_deadline().max(self.now);
        self.step(&Input::Tick);
    }

    fn run_until_active(&mut self) {
        while self.node.view(self.now).role != pbx_core::Role::Active {
            self.tick();
        }
    }

    fn flight(&self) -> Flight {
        let bytes = file::assemble(&header(), self.recorder.ring.to_vec());
        file::parse(&bytes, layout()).unwrap()
    }
}

fn settings() -> Settings {
    let mut seats = Seats {
        count: 3,
        occupants: [None; MAX_NODES],
        requested: [false; MAX_NODES],
    };
    for (number, seat) in seats.occupants.iter_mut().take(3).enumerate() {
        *seat = Some(Occupant(u128::MAX - number as u128));
    }
    Settings {
        seat: Seat(0),
        occupant: Occupant(u128::MAX),
        nodes: 3,
        timing: Timing::default(),
        traffic_needs_api: false,
        preferred_seat: None,
        on_quorum_loss: pbx_core::OnQuorumLoss::Demote,
        fixed_seats: Some(seats),
    }
}

fn header() -> Header {
    Header {
        program: "test".into(),
        layout: layout(),
        cluster: "office".into(),
        node: "pbx-0".into(),
        names: vec!["pbx-0".into(), "pbx-1".into(), "pbx-2".into()],
        taken_at: START,
        taken_at_unix_ns: 1_800_000_000_000_000_000,
        trigger: "asked".into(),
    }
}

/// The answer of peers and guard to an effect.
fn answer(effect: &Effect) -> Option<Input> {
    match effect {
        Effect::Send(beat) if matches!(beat.body, Body::Beat { .. }) => {
            Some(Input::Message(Message {
                from: beat.to,
                occupant: Occupant(u128::MAX - u128::from(beat.to.0)),
                to: beat.from,
                incarnation: Incarnation(5),
                to_incarnation: beat.incarnation,
                epoch: beat.epoch,
                sent_at: BootTime(u64::MAX / 3),
                condition: PeerCondition {
                    is_ready: true,
                    ..PeerCondition::default()
                },
                body: Body::Ack {
                    beat_sent_at: beat.sent_at,
                },
            }))
        }
        Effect::Arm { deadline } | Effect::RestartInPlace { deadline } => {
            Some(Input::Guard(GuardEvent::Armed {
                deadline: *deadline,
            }))
        }
        _ => None,
    }
}

fn mentions(report: &ReplayReport, part: &str) -> bool {
    report.entries.iter().any(|described| {
        let details = described.changes.iter().chain(&described.effects);
        std::iter::once(&described.event)
            .chain(details)
            .any(|text| text.contains(part))
    })
}

#[test]
fn a_promotion_is_replayed_with_its_cause_votes_and_epoch() {
    let mut world = World::new(super::RING_BYTES);
    world.run_until_active();
    for _ in 0..50 {
        world.tick();
    }
    let report = replay(&world.flight());
    assert_eq!((report.steps, report.diverged), (world.steps, 0));
    for part in [
        "bids for epoch 5: Startup",
        "counts pbx-1's vote for 792 ms: 2 of 3 votes, a majority",
        "PROMOTED under epoch 5: Startup",
    ] {
        assert!(mentions(&report, part), "{part} is not in {report:#?}");
    }
}

#[test]
fn a_diverging_step_is_detected() {
    let mut world = World::new(super::RING_BYTES);
    world.run_until_active();
    let mut flight = world.flight();
    let last = flight
        .entries
        .iter_mut()
        .rev()
        .find_map(|entry| match entry {
            Entry::Step { digest, .. } => Some(digest),
            _ => None,
        });
    *last.unwrap() ^= 1;
    assert_eq!(replay(&flight).diverged, 1);
}

#[test]
fn a_lost_step_is_noticed_at_the_next_checkpoint_or_before() {
    let mut world = World::new(super::RING_BYTES);
    world.run_until_active();
    let mut flight = world.flight();
    // An acknowledgement: without it the deadline is never armed, and the guard confirms what nobody ordered.
    let lost = flight.entries.iter().position(|entry| {
        matches!(entry, Entry::Step { input: Input::Message(message), .. } if matches!(message.body, Body::Ack { .. }))
    });
    let lost = lost.unwrap();
    flight.entries.drain(lost..lost + 2);
    assert!(replay(&flight).diverged > 0);
}

#[test]
fn long_votes_replay_from_a_checkpoint() {
    let mut world = World::new(40_000);
    world.run_until_active();
    let long = Duration::from_secs(10);
    let deadtimes = pbx_core::Deadtimes {
        in_force: long,
        kept: long,
    };
    let range = pbx_core::TimingRange::of(settings().timing, None);
    world.step(&Input::Lengthened(range, deadtimes));
    for _ in 0..900 {
        world.tick();
    }
    let flight = world.flight();
    assert!(matches!(
        flight.entries[0],
        Entry::CheckpointWithLongVotes(..)
    ));
    assert_eq!(replay(&flight).diverged, 0);
}

#[test]
fn a_checkpoint_fits() {
    let mut world = World::new(super::RING_BYTES);
    world.run_until_active();
    let mut bytes = vec![0; 1 << 16];
    let used = entry::encode(&Entry::Checkpoint(&world.node), &mut bytes).unwrap();
    println!("a checkpoint has {used} bytes");
    assert!(used * 2 < MAX_ENTRY_BYTES, "{used}");
}

#[test]
fn a_role_change_is_dumped_at_once_and_again_later() {
    let mut world = World::new(super::RING_BYTES);
    world.run_until_active();
    let promoted_at = world.now;
    let first = world.recorder.take_due_dump(promoted_at).unwrap();
    assert_eq!(
        (first.trigger.kind, first.trigger.epoch),
        (TriggerKind::Promoted, 5)
    );
    assert!(world.recorder.take_due_dump(promoted_at).is_none());
    assert!(
        world.recorder.dump_on_request(promoted_at).is_none(),
        "too soon"
    );
    assert_eq!(
        world.recorder.next_deadline(),
        promoted_at.after(FOLLOW_UP_DELAY)
    );
    let after_interval = promoted_at.after(MIN_DUMP_INTERVAL);
    assert_eq!(
        world
            .recorder
            .dump_on_request(after_interval)
            .unwrap()
            .trigger
            .kind,
        TriggerKind::Requested
    );
    let second = world
        .recorder
        .take_due_dump(promoted_at.after(FOLLOW_UP_DELAY))
        .unwrap();
    assert_eq!(second.trigger, first.trigger);
    assert_eq!(world.recorder.next_deadline(), BootTime::FAR_FUTURE);
}

#[test]
fn only_the_newest_files_are_kept() {
    let folder = tempfile::tempdir().unwrap();
    let store = FlightStore::new(folder.path().join("flights"));
    for number in 0..15 {
        store
            .write(&format!("flight-{number:02}"), &[0; 100])
            .unwrap();
        std::thread::sleep(Duration::from_millis(5));
    }
    let names = || {
        let files = std::fs::read_dir(folder.path().join("flights")).unwrap();
        let mut names: Vec<_> = files
            .map(|file| file.unwrap().file_name().into_string().unwrap())
            .collect();
        names.sort();
        names
    };
    assert_eq!(names().len(), 10);
    assert_eq!(names()[0], "flight-05.pbxflight");
    store.write("flight-15", &vec![0; 4 << 20]).unwrap();
    assert_eq!(names(), ["flight-15.pbxflight"], "four megabytes in all");
}

#[test]
fn only_listed_flights_can_be_read() {
    let folder = tempfile::tempdir().unwrap();
    let store = FlightStore::new(folder.path().join("flights"));
    assert_eq!(store.list().unwrap(), []);
    store
        .write("20260102T030405.678Z-epoch-6-promoted", b"abc")
        .unwrap();
    std::fs::write(folder.path().join("record.json"), "{}").unwrap();
    let listed = store.list().unwrap();
    let sample = r#"[{"name":"20260102T030405.678Z-epoch-6-promoted.pbxflight","epoch":6,"occasion":"promoted","bytes":3}]"#;
    assert_eq!(serde_json::to_string(&listed).unwrap(), sample);
    assert_eq!(store.read(&listed[0].name).unwrap(), b"abc");
    assert!(store.read("../record.json").is_err());
}

#[test]
fn a_demotion_after_a_pause_has_the_stall_and_the_silent_peers() {
    let mut world = World::new(super::RING_BYTES);
    world.run_until_active();
    world.now = world.node.next_deadline().after(Duration::from_secs(3));
    world.step(&Input::Guard(GuardEvent::Exited { at: world.now }));
    let changes = replay(&world.flight()).role_changes;
    let [promotion, demotion] = &changes[..] else {
        panic!("{changes:?}");
    };
    assert!(promotion.is_promotion && !promotion.voters.is_empty());
    assert_eq!((promotion.stall, promotion.silent.len()), (None, 0));
    assert_eq!(demotion.stall, Some(Duration::from_secs(3)));
    assert_eq!(demotion.silent, ["pbx-1", "pbx-2"]);
}

#[test]
fn a_demotion_before_asterisk_has_booted_has_the_pause_before_it() {
    for has_booted in [false, true] {
        let mut world = World::new(super::RING_BYTES);
        world.run_until_active();
        let held_back = |is_held_back| {
            Input::Condition(Condition {
                is_held_back,
                ..Condition::default()
            })
        };
        world.step(&held_back(true));
        let exited_at = world.now;
        world.step(&Input::Guard(GuardEvent::Exited { at: exited_at }));
        (world.recorder).on_mark(world.now, Mark::AsteriskStarted, &world.node);
        world.step(&held_back(false));
        if has_booted {
            (world.recorder).on_mark(world.now, Mark::AsteriskBooted, &world.node);
        }
        while world.node.view(world.now).role == pbx_core::Role::Active {
            world.tick();
        }
        world.step(&Input::Guard(GuardEvent::Stopped));
        let demotion = replay(&world.flight()).role_changes.pop().unwrap();
        let expected = (!has_booted).then(|| world.now.since(exited_at));
        assert!(!demotion.is_promotion && world.now > exited_at);
        assert_eq!(demotion.unanswered_before, expected);
    }
}

#[test]
fn a_start_beside_a_suspended_asterisk_is_replayed() {
    let mut world = World::new(super::RING_BYTES);
    let limit = Input::SuspendLimit(Duration::from_mins(1));
    world.step(&limit);
    world.run_until_active();
    let deadline = world.node.view(world.now).deadline.unwrap();
    world.now = deadline.after(Duration::from_secs(1));
    let start = Start {
        now: world.now,
        incarnation: Incarnation(78),
        record: world.record,
        guard: FoundAtStart::Running {
            deadline: Some(deadline),
        },
    };
    let mut effects = Vec::new();
    world.node = Node::new(settings(), start, &mut effects);
    world.recorder = Recorder::new(&settings(), &start, &effects, &world.node);
    world.step(&limit);
    world.step(&Input::Guard(GuardEvent::Suspended { deadline }));
    assert_eq!(world.node.view(world.now).role, pbx_core::Role::Suspended);
    assert_eq!(replay(&world.flight()).diverged, 0);
}

#[test]
fn other_files_are_refused_with_what_to_do() {
    let world = World::new(super::RING_BYTES);
    let bytes = file::assemble(&header(), world.recorder.ring.to_vec());
    assert!(matches!(
        file::parse(b"#!/bin/sh", layout()),
        Err(FlightError::NotAFlight)
    ));
    assert!(matches!(
        file::parse(&bytes[..bytes.len() - 1], layout()),
        Err(FlightError::Damaged)
    ));
    assert!(matches!(
        file::parse(&bytes, layout() ^ 1),
        Err(FlightError::OtherBuild { .. })
    ));
    let empty = file::assemble(&header(), vec![]);
    assert!(matches!(
        file::parse(&empty, layout()),
        Err(FlightError::NoInitialState)
    ));
    let torn = file::assemble(&header(), vec![200, 0, 1]);
    assert!(matches!(
        file::parse(&torn, layout()),
        Err(FlightError::Entry { .. })
    ));
}

/// An active node's world after 200 ticks, and the steps that it recorded.
fn recorded_steps() -> (World, Vec<(BootTime, Input)>) {
    let mut world = World::new(super::RING_BYTES);
    world.run_until_active();
    for _ in 0..200 {
        world.tick();
    }
    let entries = world.flight().entries.into_iter();
    let steps = entries.filter_map(|entry| match entry {
        Entry::Step { at, input, .. } => Some((at, input)),
        _ => None,
    });
    let steps = steps.collect();
    (world, steps)
}

#[test]
fn recording_a_step_allocates_nothing() {
    let (mut world, steps) = recorded_steps();
    assert!(steps.len() > 100, "{}", steps.len());
    assert_eq!(cost_of_recording(&mut world, &steps).1, 0);
}

/// `cargo test --release -p pbx-recorder cost_of_a_step -- --nocapture`
#[test]
#[cfg_attr(debug_assertions, ignore = "a benchmark: needs --release")]
fn cost_of_a_step() {
    let (mut world, steps) = recorded_steps();
    let mut bare = World::new(super::RING_BYTES).node;
    let mut effects = Vec::with_capacity(64);
    let began = Instant::now();
    for (at, input) in &steps {
        effects.clear();
        bare.step(*at, *input, &mut effects);
    }
    let core = began.elapsed() / steps.len() as u32;
    let (took, _) = cost_of_recording(&mut world, &steps);
    let began = Instant::now();
    let copied = world.recorder.ring.to_vec().len();
    println!(
        "a step of the core: {core:?}; keeping it: {took:?}; a copy of {copied} bytes: {:?}",
        began.elapsed()
    );
    assert!(took < Duration::from_micros(2), "{took:?}");
}

/// The time to record one step, and the number of allocations for all.
fn cost_of_recording(world: &mut World, steps: &[(BootTime, Input)]) -> (Duration, u64) {
    let mut node = World::new(super::RING_BYTES).node;
    let effects: Vec<_> = steps
        .iter()
        .map(|(at, input)| {
            let mut effects = Vec::new();
            node.step(*at, *input, &mut effects);
            effects
        })
        .collect();
    let rounds = 50;
    let began = Instant::now();
    let allocations = allocation_counter::measure(|| {
        for _ in 0..rounds {
            for ((at, input), effects) in steps.iter().zip(&effects) {
                world.recorder.on_step(*at, input, effects, &node);
            }
        }
    });
    (
        began.elapsed() / (rounds * steps.len() as u32),
        allocations.count_total,
    )
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(24))]

    #[test]
    fn a_wrapped_ring_still_replays(ticks in 0..900usize) {
        let mut world = World::new(40_000);
        for _ in 0..ticks {
            world.tick();
            world.recorder.on_mark(world.now, Mark::TrafficRequested(Epoch(3)), &world.node);
        }
        let kept = world.recorder.ring.to_vec();
        prop_assert!(kept.len() <= 40_000);
        let report = replay(&world.flight());
        prop_assert_eq!(report.diverged, 0);
        prop_assert!(ticks < 500 || (report.steps < world.steps && report.steps > 100), "{} of {}", report.steps, world.steps);
    }

    #[test]
    fn a_damaged_file_is_refused(at in any::<prop::sample::Index>(), bit in 0..8u8) {
        let world = World::new(40_000);
        let mut bytes = file::assemble(&header(), world.recorder.ring.to_vec());
        let at = at.index(bytes.len());
        bytes[at] ^= 1 << bit;
        prop_assert!(file::parse(&bytes, layout()).is_err());
    }

    #[test]
    fn arbitrary_entries_never_panic(entries in proptest::collection::vec(any::<u8>(), 0..400)) {
        let _ = file::parse(&file::assemble(&header(), entries.clone()), layout());
        let _ = file::parse(&entries, layout());
    }
}
