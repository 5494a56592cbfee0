//! R13: how seats change hands, and how a node leaves for good.

use std::time::Duration;

use pbx_core::{
    ApiAnswer, ApiCall, Body, Effect, Epoch, FoundAtStart, Holder, Incarnation, Input,
    LeaseContent, LeaseView, Occupant,
};
use pbx_model::node_harness::{NodeHarness, OWN_INCARNATION, seats};
use pbx_model::world::faults::Fault;
use pbx_model::world::{MS, SECOND, World};

fn free_lease() -> LeaseView {
    let (epoch, hold) = (Epoch(0), Duration::from_millis(800));
    let content = LeaseContent {
        holder: Holder::Nobody,
        epoch,
        hold,
        seats: seats(2),
    };
    LeaseView {
        uid: 1,
        version: 7,
        content,
    }
}

#[test]
fn r13_an_empty_seat_is_filled_during_quarantine() {
    let mut world = World::new(2, 1);
    world.run_for(500);
    let seats = world.api.lease.unwrap().content.seats;
    assert!(seats.occupants[0].is_some() && seats.occupants[1].is_some());
    assert_eq!(world.api.writes, 2);
}

#[test]
fn r13_an_orderly_replacement_keeps_the_service_and_ends_with_the_newcomer_seated() {
    for (nodes, seed) in [(2, 1), (2, 2), (3, 1), (3, 2)] {
        let mut world = World::new(nodes, seed);
        world.run_for(40_000);
        let old = world.active().unwrap();
        let seat = world.pods[old].seat.0;
        world.longest_gap = 0;
        world.roll(old);
        world.run_for(12_000);
        let new = world.pod_in(seat);
        assert_ne!(new, old, "nodes {nodes}");
        let lease = world.api.lease.unwrap();
        let occupant = lease.content.seats.occupants[usize::from(seat)];
        assert_eq!(
            occupant,
            Some(world.pods[new].occupant),
            "nodes {nodes} seed {seed}"
        );
        assert!(
            world.longest_gap < 20 * MS,
            "gap of {} ns",
            world.longest_gap
        );
        let (_, serving) = world.serving_since;
        assert!(serving.is_some_and(|serving| serving != new));
        assert_eq!(world.overlap, None);
    }
}

#[test]
fn r13_a_pod_deleted_by_force_is_struck_and_its_seat_filled_though_it_goes_on() {
    for seed in 1..=10 {
        let mut world = World::new(2, seed);
        world.run_for(40_000);
        world.inject(Fault::ForceReplace {
            seat: 1,
            keeps_api: false,
            for_ns: 60 * SECOND,
        });
        world.run_for(25_000);
        let new = world.pod_in(1);
        let lease = world.api.lease.unwrap();
        assert_eq!(
            lease.content.seats.occupants[1],
            Some(world.pods[new].occupant),
            "seed {seed}"
        );
        assert_eq!(world.overlap, None);
        assert_eq!(world.serving().len(), 1, "seed {seed}");
    }
}

#[test]
fn r13_message_of_an_unknown_occupant_is_ignored_and_triggers_a_lease_read() {
    let mut harness = NodeHarness::standby(2);
    harness.answer(ApiAnswer::Lease(free_lease()));
    let mut beat = harness.message(1, Epoch(5), Body::Beat { is_active: true });
    beat.occupant = Occupant(77);
    harness.input(Input::Message(beat));
    assert_eq!(harness.sent_to(1).len(), 0);
    assert!(!harness.view().peers[1].is_granted);
    assert_eq!(harness.calls(), vec![ApiCall::Read]);
}

#[test]
fn r13_node_addressed_with_a_higher_incarnation_raises_its_own() {
    let mut harness = NodeHarness::started(2, None, FoundAtStart::Nothing);
    let mut hello = harness.message(1, Epoch(0), Body::Hello);
    hello.to_incarnation = Incarnation(OWN_INCARNATION.0 + 50);
    harness.input(Input::Message(hello));
    assert_eq!(
        harness.view().incarnation,
        Incarnation(OWN_INCARNATION.0 + 51)
    );
}

#[test]
fn a_leaver_is_dismissed_as_soon_as_the_active_rests_on_other_votes() {
    let mut harness = NodeHarness::active();
    harness.receive(1, Epoch(0), Body::Leave);
    assert_eq!(harness.sent_to(1), vec![Body::Dismiss], "seat 2 suffices");
}

#[test]
fn the_last_voter_is_not_dismissed_on_the_vote_of_another_leaver() {
    let mut harness = NodeHarness::active();
    harness.receive(1, Epoch(0), Body::Leave);
    harness.receive(2, Epoch(0), Body::Leave);
    assert!(!harness.sent_to(2).contains(&Body::Dismiss));
}

#[test]
fn with_every_other_seat_empty_the_witness_is_held_long_at_once() {
    let mut world = World::new(2, 4);
    world.run_for(40_000);
    let standby = 1 - world.active().unwrap();
    world.roll(standby);
    // Its seat is empty after Tq; its replacement fills it a second later.
    world.run_for(1_500);
    let content = world.api.lease.unwrap().content;
    assert_eq!(content.seats.occupants[standby], None);
    assert_eq!(content.hold, Duration::from_secs(15));
}

#[test]
fn the_last_node_that_leaves_empties_its_seat_and_its_replacement_serves() {
    let mut world = World::new(2, 3);
    world.run_for(40_000);
    let standby = 1 - world.active().unwrap();
    world.crash(standby);
    world.run_for(8_000);
    let last = world.active().unwrap();
    let seat = world.pods[last].seat.0;
    world.roll(last);
    world.run_for(30_000);
    assert_eq!(world.active(), Some(world.pod_in(seat)));
    assert_ne!(world.active(), Some(last));
}

/// A free Lease with this version and seat map.
fn lease_with(version: u64, seats: pbx_core::Seats) -> ApiAnswer {
    let mut lease = free_lease();
    lease.version = version;
    lease.content.seats = seats;
    ApiAnswer::Lease(lease)
}

#[test]
fn r13_message_from_an_unknown_seat_triggers_a_lease_read() {
    let mut harness = NodeHarness::standby(2);
    harness.answer(ApiAnswer::Lease(free_lease()));
    let mut hello = harness.message(2, Epoch(0), Body::Hello);
    hello.occupant = Occupant(2);
    harness.input(Input::Message(hello));
    assert_eq!(harness.calls(), vec![ApiCall::Read]);
    harness.answer(lease_with(8, seats(3)));
    assert_eq!(harness.view().seats, Some(seats(3)));
    harness.advance_ms(5);
    harness.receive(2, Epoch(3), Body::Beat { is_active: true });
    assert!(
        harness.view().peers[2].is_granted,
        "it votes for the newcomer"
    );
}

#[test]
fn r13_the_last_seat_is_given_up_when_it_is_empty_and_not_before() {
    let mut harness = NodeHarness::standby(3);
    harness.input(Input::Command(pbx_core::Command::ReadSeatMap));
    let mut early = seats(3);
    early.count = 2;
    harness.answer(lease_with(8, early));
    assert_eq!(
        harness.view().seats.unwrap().count,
        3,
        "somebody sits there"
    );
    harness.input(Input::Command(pbx_core::Command::ReadSeatMap));
    harness.answer(lease_with(9, seats(2)));
    assert_eq!(harness.view().seats, Some(seats(2)));
}

#[test]
fn r13_seat_count_with_a_different_quorum_is_not_adopted() {
    let mut harness = NodeHarness::standby(2);
    harness.answer(lease_with(7, seats(4)));
    assert_eq!(harness.view().seats, Some(seats(2)));
    assert!(harness.view().is_count_mismatched);
}

/// Resizes a world without faults. Its notices and longest gap cover only the resizing.
fn resized(from: u8, to: u8, seed: u64) -> World {
    let mut world = World::new(from, seed);
    world.run_for(20_000);
    world.longest_gap = 0;
    world.notices.clear();
    world.inject(Fault::Resize { nodes: to });
    world.run_for(25_000);
    let seats = world.api.lease.expect("it stands").content.seats;
    assert_eq!(seats.count, to, "{from} to {to}, seed {seed}");
    assert!((0..to).all(|seat| seats.occupants[usize::from(seat)].is_some()));
    assert_eq!(world.overlap, None);
    world
}

fn promotion_count(world: &World) -> usize {
    let is_promotion =
        |notice: &pbx_core::Notice| matches!(notice, pbx_core::Notice::Promoted { .. });
    let notices = world.notices.iter();
    notices.filter(|(.., notice)| is_promotion(notice)).count()
}

#[test]
fn r13_adding_a_third_or_fifth_node_causes_no_switchover() {
    for (from, to) in [(2, 3), (4, 5)] {
        for seed in 1..=5 {
            let world = resized(from, to, seed);
            assert_eq!(
                (promotion_count(&world), world.longest_gap),
                (0, 0),
                "{from} {seed}"
            );
        }
    }
}

#[test]
fn r13_removing_the_last_node_causes_at_most_one_switchover() {
    for (from, to) in [(3, 2), (5, 4)] {
        for seed in 1..=5 {
            let world = resized(from, to, seed);
            assert!(promotion_count(&world) <= 1 && world.longest_gap < 20 * MS);
        }
    }
}

#[test]
fn r13_a_standby_that_dies_right_after_three_became_two_ends_no_service() {
    for seed in 1..=5 {
        let mut world = World::new(3, seed);
        world.run_for(20_000);
        world.inject(Fault::Resize { nodes: 2 });
        while world.api.lease.expect("it stands").content.seats.count != 2 {
            world.run_for(1);
        }
        world.run_for(100);
        let active = world.active().unwrap();
        let other = world.pod_in(1 - world.pods[active].seat.0);
        world.longest_gap = 0;
        world.crash(other);
        world.run_for(10_000);
        assert_eq!(
            (world.active(), world.longest_gap),
            (Some(active), 0),
            "seed {seed}"
        );
    }
}

#[test]
fn r13_after_two_became_three_either_standby_may_die_with_the_api_down() {
    for seed in 1..=5 {
        let mut world = resized(2, 3, seed);
        let active = world.active().unwrap();
        world.inject(Fault::ApiDown {
            for_ns: 60 * SECOND,
        });
        world.crash((active + 1) % 3);
        world.run_for(5_000);
        assert_eq!(world.active(), Some(active), "seed {seed}");
    }
}

#[test]
fn r13_lease_recreated_during_scale_up_delays_the_new_voter() {
    let mut world = World::new(2, 5);
    world.run_for(20_000);
    world.inject(Fault::Resize { nodes: 3 });
    world
        .run_until_condition(5_000, |world| world.status.count == 3)
        .expect("remembered first");
    world.api.lease = None;
    world.new_lease();
    world.run_for(10_000);
    let seats = world.api.lease.unwrap().content.seats;
    assert_eq!((seats.count, seats.occupants[2]), (3, None));
    world.run_for(10_000);
    assert!(world.api.lease.unwrap().content.seats.occupants[2].is_some());
}

#[test]
fn i2_vacating_node_writes_its_highest_epoch_to_the_lease() {
    let mut harness = NodeHarness::standby(3);
    harness.receive(1, Epoch(5), Body::Beat { is_active: true });
    harness.input(Input::Command(pbx_core::Command::Leave));
    harness.receive(1, Epoch(5), Body::Dismiss);
    for _ in 0..40 {
        harness.advance_ms(50);
        match harness.calls().first() {
            Some(ApiCall::Write(write)) => {
                assert_eq!(write.content.seats.occupants[0], None, "its own seat");
                assert_eq!(write.content.epoch, Epoch(5));
                return;
            }
            Some(ApiCall::Read) => harness.answer(lease_with(8, seats(3))),
            None => {}
        }
    }
    panic!("it never emptied its seat");
}

#[test]
fn r13_an_active_that_departs_releases_nothing_and_gets_no_further_deadline() {
    let mut harness = NodeHarness::active();
    let epoch = harness.view().epoch.unwrap();
    harness.input(Input::Command(pbx_core::Command::Depart));
    let has_left = |it: &Effect| matches!(it, Effect::Record(record) if record.has_left);
    assert!(harness.view().has_departed && harness.effects.iter().any(has_left));
    assert!(harness.effects.contains(&Effect::Stop));
    harness.advance_ms(200);
    assert!(harness.sent().all(|sent| sent.body == Body::Leave));
    let beat_sent_at = harness.now;
    harness.receive(1, epoch, Body::Ack { beat_sent_at });
    assert_eq!(harness.armed(), None);
    harness.receive(2, Epoch(99), Body::Beat { is_active: false });
    assert_eq!(harness.sent_to(2), []);
}

#[test]
fn r13_all_pods_deleted_by_force_are_replaced_on_their_own_word() {
    for nodes in 2..=5 {
        let mut world = World::new(nodes, 1);
        world.run_for(5_000);
        for pod in 0..usize::from(nodes) {
            world.pods[pod].api_cut_until = u64::MAX;
            world.pods[pod].is_end_unproven = true;
            world.new_pod(world.pods[pod].seat.0);
            world.command(pod, pbx_core::Command::Depart);
        }
        world.run_for(10_000);
        let active = world.active();
        assert!(active >= Some(nodes.into()), "{nodes} nodes: {active:?}");
        assert_eq!(world.overlap, None);
    }
}

#[test]
fn r13_a_struck_occupant_returns_with_a_recreated_lease_once_its_holds_are_over() {
    for (holder, is_counted) in [(Holder::Created, false), (Holder::Nobody, true)] {
        let mut record = pbx_model::node_harness::record(2);
        record.seats.as_mut().unwrap().occupants[1] = None;
        record.former[1] = Some(Occupant(1));
        let mut harness = NodeHarness::started(2, Some(record), FoundAtStart::Nothing);
        harness.advance_ms(1);
        let mut lease = free_lease();
        lease.content.holder = holder;
        harness.answer(ApiAnswer::Lease(lease));
        harness.receive(1, Epoch(6), Body::Beat { is_active: true });
        assert_eq!(harness.view().peers[1].is_granted, is_counted, "{holder:?}");
    }
}
