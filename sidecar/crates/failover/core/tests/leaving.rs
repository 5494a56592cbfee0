//! One of two nodes leaves on purpose while the API server stalls.

use pbx_core::{Holder, Notice};
use pbx_model::world::faults::Fault;
use pbx_model::world::{MS, SECOND, World};

/// That of the operator's pods.
const GRACE_PERIOD: u64 = 30 * SECOND;

/// A steady pair, its active and its standby.
fn pair(seed: u64) -> (World, usize, usize) {
    let mut world = World::new(2, seed);
    world.run_for(20_000);
    world.longest_gap = 0;
    world.notices.clear();
    let active = world.active().expect("a steady pair has an active");
    (world, active, 1 - active)
}

fn left_count(world: &World) -> usize {
    let notices = world.notices.iter();
    notices.filter(|(.., it)| *it == Notice::Left).count()
}

#[test]
fn the_active_serves_through_an_api_stall_at_any_moment_of_its_standbys_replacement() {
    for after_ms in (0..3_000).step_by(20) {
        let (mut world, active, standby) = pair(after_ms);
        world.roll(standby);
        world.run_for(after_ms);
        world.inject(Fault::ApiDown { for_ns: 3 * SECOND });
        world.run_for(20_000);
        let outcome = (world.active(), world.longest_gap, world.overlap);
        assert_eq!(outcome, (Some(active), 0, None), "after {after_ms} ms");
        assert_eq!(world.api.lease.unwrap().content.holder, Holder::Nobody);
    }
}

#[test]
fn the_successor_serves_through_an_api_stall_while_the_old_active_leaves() {
    for after_ms in (100..2_000).step_by(50) {
        let (mut world, active, standby) = pair(after_ms);
        world.roll(active);
        world.run_for(after_ms);
        world.inject(Fault::ApiDown { for_ns: 3 * SECOND });
        world.run_for(20_000);
        assert!(world.longest_gap < 20 * MS, "after {after_ms} ms");
        assert_eq!((world.active(), world.overlap), (Some(standby), None));
    }
}

#[test]
fn a_short_hold_from_before_dismisses_no_standby() {
    for seed in 1..=10 {
        let (mut world, active, standby) = pair(seed);
        world.inject(Fault::Cut {
            from: world.pods[standby].seat.0,
            to: world.pods[active].seat.0,
            for_ns: SECOND,
        });
        world.run_for(1_000);
        world.inject(Fault::ApiDown { for_ns: 3 * SECOND });
        world.roll(standby);
        world.run_for(20_000);
        let outcome = (world.active(), world.longest_gap);
        assert_eq!(outcome, (Some(active), 0), "seed {seed}");
    }
}

#[test]
fn with_a_healthy_api_the_standby_has_left_after_little_more_than_a_quarantine() {
    let (mut world, _, standby) = pair(1);
    world.roll(standby);
    world.run_for(1_100);
    assert_eq!(left_count(&world), 1);
}

#[test]
fn without_the_api_the_standby_leaves_at_its_limit_and_the_active_stops() {
    let (mut world, active, standby) = pair(1);
    let for_ns = 60 * SECOND;
    world.inject(Fault::ApiDown { for_ns });
    world.roll_within(standby, GRACE_PERIOD);
    world.run_for(19_050);
    assert_eq!(world.active(), Some(active));
    world.run_for(4_100);
    assert_eq!((left_count(&world), world.active()), (1, None));
}

#[test]
fn two_pods_deleted_together_wait_for_nobody_and_leave_no_hold_behind() {
    for apart_ms in (0..600).step_by(10) {
        for first in 0..2 {
            let (mut world, ..) = pair(apart_ms);
            world.roll(first);
            world.run_for(apart_ms);
            world.roll(1 - first);
            world.run_for(2_000);
            assert_eq!(left_count(&world), 2, "{apart_ms} ms apart");
            world.run_for(6_000);
            assert!(world.active().is_some(), "{apart_ms} ms apart");
            assert_eq!(world.overlap, None);
        }
    }
}

#[test]
fn the_standby_waits_while_the_active_watches_a_recreated_lease() {
    let (mut world, active, standby) = pair(1);
    world.inject(Fault::LeaseDeleted { for_ns: 100 * MS });
    world.run_for(1_000);
    world.roll_within(standby, GRACE_PERIOD);
    world.run_for(30_000);
    let outcome = (world.active(), world.longest_gap, left_count(&world));
    assert_eq!(outcome, (Some(active), 0, 1));
}
