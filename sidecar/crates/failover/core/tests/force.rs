//! R20: a node that is told to serve without a majority.

use pbx_core::{Body, Command, Epoch, Force, ForceEnd, Input, Notice, SuspensionEnd};
use pbx_model::node_harness::NodeHarness;
use pbx_model::world::faults::Fault;
use pbx_model::world::force::{Absence, run_true_word_world};
use pbx_model::world::{SECOND, World};

/// Returns the active too.
fn steady(nodes: u8) -> (World, usize) {
    let mut world = World::new(nodes, 3);
    world.run_for(40_000);
    let active = world.active().expect("one serves");
    (world, active)
}

fn force(world: &mut World, pod: usize) {
    let seat = world.pods[pod].seat.0;
    world.inject(Fault::Force { seat });
    world.run_for(3_000);
}

fn ends(world: &World) -> Vec<ForceEnd> {
    let ends = world.notices.iter().filter_map(|(.., it)| match it {
        Notice::ForceEnded { end } => Some(*end),
        _ => None,
    });
    ends.collect()
}

#[test]
fn r20_the_last_node_serves_until_the_others_vote_for_it() {
    for was_active in [true, false] {
        let (mut world, active) = steady(3);
        let last = (active + usize::from(!was_active)) % 3;
        for step in [1, 2] {
            world.inject(Fault::Crash {
                seat: world.pods[(last + step) % 3].seat.0,
                for_ns: 20 * SECOND,
            });
        }
        world.run_for(5_000);
        assert_eq!(world.serving(), [0_usize; 0]);
        force(&mut world, last);
        assert_eq!(world.serving(), [last]);
        let is_resumed = world
            .suspension_ends()
            .any(|it| it == SuspensionEnd::Resumed);
        assert_eq!(is_resumed, was_active);
        let since = world.serving_since;
        world.run_for(30_000);
        assert_eq!(
            (world.serving_since, ends(&world)),
            (since, vec![ForceEnd::Majority])
        );
        for step in [1, 2] {
            world.crash((last + step) % 3);
        }
        world.run_for(2_000);
        assert_eq!(
            world.serving(),
            [0_usize; 0],
            "the word does not outlast the majority"
        );
    }
}

#[test]
fn r20_a_node_that_hears_a_majority_refuses() {
    let (mut world, active) = steady(3);
    force(&mut world, (active + 1) % 3);
    assert_eq!(
        (world.serving(), ends(&world)),
        (vec![active], vec![ForceEnd::Majority])
    );
}

#[test]
fn r20_a_node_that_hears_an_active_or_a_suspended_one_refuses() {
    for body in [Body::Beat { is_active: true }, Body::SuspendedHello] {
        let mut harness = NodeHarness::hot_standby(5);
        harness.advance_ms(2_000);
        harness.input(Input::Command(Command::Force));
        assert!(harness.view().is_forced);
        harness.receive(1, Epoch(1), body);
        let end = ForceEnd::OtherActive;
        assert_eq!(harness.notices(), [Notice::ForceEnded { end }]);
    }
}

#[test]
fn r20_of_two_survivors_of_five_the_forced_one_serves_and_hands_over_to_nobody() {
    let (mut world, active) = steady(5);
    for step in 0..3 {
        world.crash((active + step) % 5);
    }
    world.run_for(5_000);
    let [other, last] = [3, 4].map(|step| (active + step) % 5);
    force(&mut world, last);
    force(&mut world, other);
    let cause = pbx_core::Cause::Switchover;
    world.command(last, Command::Switchover { to: None, cause });
    world.run_for(5_000);
    assert_eq!(
        (world.serving(), ends(&world)),
        (vec![last], vec![ForceEnd::OtherActive])
    );
}

#[test]
fn r20_of_two_forced_nodes_one_stops_when_they_hear_each_other() {
    let (mut world, _) = steady(3);
    world.inject(Fault::AllLinksDown {
        for_ns: 15 * SECOND,
        spread_ns: 1,
    });
    world.run_for(5_000);
    force(&mut world, 1);
    force(&mut world, 2);
    assert_eq!(world.serving(), [1, 2]);
    world.run_for(5_000);
    assert_eq!(world.serving().len(), 1);
    world.run_for(2_000);
    assert_eq!([1, 2].map(|it| world.node(it).force()), [Force::Off; 2]);
}

#[test]
fn r20_a_true_word_makes_no_second_active_after_a_long_absence() {
    for seed in 1..=60 {
        let world = run_true_word_world(seed);
        assert_eq!(world.overlap, None, "seed {seed}");
        assert_eq!(world.serving().len(), 1, "seed {seed}");
        assert_eq!(ends(&world), [ForceEnd::Lapsed], "seed {seed}");
    }
}

#[test]
fn r20_the_word_outlasts_any_service_and_short_absences_and_can_be_given_again() {
    for absence in [Absence::Stopped, Absence::Frozen, Absence::Asleep] {
        let (mut world, last) = steady(3);
        for step in [1, 2] {
            world.crash((last + step) % 3);
        }
        world.run_for(5_000);
        force(&mut world, last);
        world.run_for(200_000);
        for _ in 0..2 {
            world.make_absent(last, absence, 58 * SECOND);
            world.run_for(65_000);
            assert_eq!((world.serving(), ends(&world)), (vec![last], vec![]));
        }
        world.make_absent(last, absence, 61 * SECOND);
        world.run_for(70_000);
        assert_eq!(
            (world.serving(), ends(&world)),
            (vec![], vec![ForceEnd::Lapsed])
        );
        force(&mut world, last);
        assert_eq!(world.serving(), [last], "{absence:?}");
    }
}
