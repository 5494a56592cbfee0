//! R15: two that serve, and how soon one of them stops.

use pbx_core::{
    ApiAnswer, Body, Cause, Command, Effect, Epoch, GuardEvent, Holder, Incarnation, Input,
    LeaseContent, LeaseView, Notice, Occupant, OnQuorumLoss, Refusal, Role, Rule, Seat, drop_rule,
};
use pbx_model::node_harness::{NodeHarness, seats};
use pbx_model::world::faults::Fault;
use pbx_model::world::{MS, SECOND, World};

fn own_epoch(harness: &NodeHarness) -> Epoch {
    harness.view().epoch.expect("it bids")
}

#[test]
fn r15_active_stops_on_a_beat_of_an_active_with_a_higher_epoch() {
    let mut harness = NodeHarness::active();
    let epoch = own_epoch(&harness);
    harness.advance_ms(5);
    harness.receive(1, epoch.next_of(Seat(1)), Body::Beat { is_active: true });
    assert_eq!(harness.effects[0], Effect::Stop);
    assert_eq!(harness.view().role, Role::Stopping);
    assert!(!harness.sent_to(2).contains(&Body::Release), "R4: not yet");
    harness.input(Input::Guard(GuardEvent::Stopped));
    assert_eq!(harness.sent_to(1), vec![Body::Release]);
    let cause = Cause::Contention;
    assert_eq!(harness.notices(), vec![Notice::Demoted { epoch, cause }]);
    harness.advance_ms(1);
    harness.receive(1, epoch.next_of(Seat(1)), Body::Beat { is_active: true });
    assert!(
        harness.view().peers[1].is_granted,
        "its vote is the rival's"
    );
}

#[test]
fn r15_rival_with_a_lower_epoch_only_gets_a_nack() {
    let mut harness = NodeHarness::active();
    let epoch = own_epoch(&harness);
    harness.advance_ms(5);
    harness.receive(1, Epoch(0), Body::Beat { is_active: true });
    assert_eq!(harness.view().role, Role::Active);
    assert_eq!(harness.view().epoch, Some(epoch));
    let because = Refusal::Serving;
    assert_eq!(harness.sent_to(1), vec![Body::Nack { because }]);
}

#[test]
fn r15_votes_granted_elsewhere_stop_counting_before_they_expire() {
    let mut harness = NodeHarness::active();
    let epoch = own_epoch(&harness);
    harness.advance_ms(5);
    let because = Refusal::Committed;
    harness.receive(1, epoch.next_of(Seat(1)), Body::Nack { because });
    assert_eq!(harness.view().role, Role::Active, "seat 2 is enough");
    assert_eq!(
        harness.view().epoch,
        Some(epoch),
        "a higher one helps nobody"
    );
    harness.receive(2, epoch.next_of(Seat(1)), Body::Beat { is_active: false });
    assert_eq!(harness.view().role, Role::Stopping);
}

#[test]
fn r15_reordered_older_message_does_not_void_a_vote() {
    let mut harness = NodeHarness::active();
    let epoch = own_epoch(&harness);
    let mut late = harness.message(1, epoch.next_of(Seat(1)), Body::Beat { is_active: false });
    harness.advance_ms(5);
    let beat_sent_at = harness.now;
    harness.receive(1, epoch, Body::Ack { beat_sent_at });
    let authority = harness.view().authority_until;
    late.sent_at = late.sent_at.before(std::time::Duration::from_millis(1));
    harness.input(Input::Message(late));
    assert_eq!(harness.view().authority_until, authority);
}

#[test]
fn r15_claim_delayed_beyond_deadtime_is_ignored() {
    let mut harness = NodeHarness::active();
    let higher = own_epoch(&harness).next_of(Seat(1));
    harness.receive(1, Epoch(0), Body::Hello);
    let deadtime = std::time::Duration::from_millis(800);
    let mut late = harness.message(1, higher, Body::Beat { is_active: true });
    late.sent_at = late.sent_at.after(std::time::Duration::from_millis(1));
    for _ in 0..=deadtime.as_millis() / 100 {
        harness.advance_ms(100);
        let beat_sent_at = harness.now;
        harness.receive(2, own_epoch(&harness), Body::Ack { beat_sent_at });
    }
    harness.input(Input::Message(late));
    assert_eq!(harness.view().role, Role::Active);
    // The next message has the usual delay.
    late.sent_at = late.sent_at.after(std::time::Duration::from_millis(5));
    harness.advance_ms(5);
    harness.input(Input::Message(late));
    assert_eq!(harness.view().role, Role::Stopping);
}

#[test]
fn r15_claim_of_a_new_incarnation_counts_from_its_second_message() {
    let mut harness = NodeHarness::active();
    let higher = own_epoch(&harness).next_of(Seat(1));
    let mut beat = harness.message(1, higher, Body::Beat { is_active: true });
    beat.incarnation = Incarnation(beat.incarnation.0 + 1);
    harness.input(Input::Message(beat));
    assert_eq!(harness.view().role, Role::Active);
    harness.advance_ms(5);
    beat.sent_at = harness.now;
    harness.input(Input::Message(beat));
    assert_eq!(harness.view().role, Role::Stopping);
}

#[test]
fn r15_active_stops_when_another_node_holds_the_lease() {
    let mut harness = NodeHarness::bidding(2);
    harness.advance_ms(30);
    let lease = |version: u64, holder: Holder, epoch: Epoch| LeaseView {
        uid: 1,
        version,
        content: LeaseContent {
            holder,
            epoch,
            hold: std::time::Duration::from_millis(800),
            seats: seats(2),
        },
    };
    let node = |seat: u8, incarnation: Incarnation| Holder::Node {
        seat: Seat(seat),
        occupant: Occupant(seat.into()),
        incarnation,
    };
    harness.answer(ApiAnswer::Lease(lease(7, Holder::Nobody, Epoch(0))));
    let own = node(0, harness.view().incarnation);
    harness.answer(ApiAnswer::Lease(lease(8, own, own_epoch(&harness))));
    let deadline = harness.armed().expect("it has a quorum");
    harness.input(Input::Guard(GuardEvent::Armed { deadline }));
    assert_eq!(harness.view().role, Role::Active);
    harness.advance_ms(300);
    harness.answer(ApiAnswer::Lease(lease(
        9,
        node(1, Incarnation(1)),
        Epoch(9),
    )));
    assert_eq!(harness.view().role, Role::Stopping);
    assert_eq!(
        harness.view().epoch,
        Some(Epoch(5)),
        "it claims nothing more"
    );
}

/// How long two nodes serve after a paused machine resumes.
fn contention_after_machine_pause(nodes: u8, seed: u64, for_ns: u64) -> u64 {
    let mut world = World::new(nodes, seed);
    world.run_for(40_000);
    let old = world.active().expect("one serves");
    world.inject(Fault::StopClockOfActive { for_ns });
    let thawed_at = world.now + for_ns;
    world.run_until(thawed_at);
    assert_eq!(world.serving().len(), 2, "its Asterisk was not killed");
    world.run_for(5_000);
    assert_eq!(world.serving().len(), 1);
    assert_ne!(world.active(), Some(old), "the later promotion stays");
    assert_eq!(world.overlap, None);
    world.contended_until - thawed_at
}

#[test]
fn r15_paused_machine_stops_on_the_first_packet() {
    for nodes in [2, 3, 4] {
        for seed in 1..=20 {
            let contention = contention_after_machine_pause(nodes, seed, 3 * SECOND);
            // Its own beat, the refusal, the order to the guard.
            assert!(contention < 6 * MS, "{nodes} {seed}: {contention} ns");
        }
    }
}

#[test]
fn r15_dropped_two_serve_until_the_votes_seem_to_end() {
    drop_rule(Some(Rule::YieldToRivals));
    let contention = contention_after_machine_pause(2, 1, 3 * SECOND);
    drop_rule(None);
    assert!(contention > 300 * MS, "{contention} ns");
}

#[test]
fn r15_paused_lone_active_with_a_long_hold_stops_on_the_first_packet() {
    for seed in 1..=10 {
        let mut world = World::new(2, seed);
        world.run_for(40_000);
        let old = world.active().expect("one serves");
        let other = 1 - old;
        world.inject(Fault::Crash {
            seat: world.pods[other].seat.0,
            for_ns: 10 * SECOND,
        });
        world.run_for(9_000);
        let for_ns = 30 * SECOND;
        world.inject(Fault::StopClockOfActive { for_ns });
        let thawed_at = world.now + for_ns;
        world.run_until(thawed_at);
        assert_eq!(world.serving().len(), 2, "seed {seed}");
        world.run_for(3_000);
        assert_eq!(world.active(), Some(other));
        let contention = world.contended_until - thawed_at;
        // The other was booted in between, and learns the old active's incarnation only from its first beat.
        assert!(contention < 110 * MS, "seed {seed}: {contention} ns");
    }
}

#[test]
fn r15_epoch_seen_in_the_api_is_outbid_only_after_a_delay() {
    let seen = Input::Command(Command::SeenEpoch(Epoch(40)));
    let mut alone = NodeHarness::active();
    let epoch = own_epoch(&alone);
    alone.input(seen);
    alone.advance_ms(150);
    assert_eq!(alone.view().epoch, Some(epoch));
    alone.advance_ms(60);
    assert_eq!(alone.view().epoch, Some(Epoch(45)), "R10");
    let mut outranked = NodeHarness::active();
    outranked.input(seen);
    outranked.advance_ms(20);
    outranked.receive(1, Epoch(40), Body::Beat { is_active: true });
    assert_eq!(outranked.view().role, Role::Stopping);
}

#[test]
fn on_quorum_loss_continue_keeps_serving_and_yields_to_a_newer_active() {
    for (choice, serves) in [
        (OnQuorumLoss::Continue, true),
        (OnQuorumLoss::Demote, false),
    ] {
        let mut world = World::new(2, 3);
        world.on_quorum_loss = choice;
        world.run_for(40_000);
        let old = world.active().expect("one serves");
        world.inject(Fault::IsolateActive {
            for_ns: 10 * SECOND,
        });
        world.run_for(9_000);
        assert_eq!(world.serving().contains(&old), serves, "{choice:?}");
        assert!(world.serving().contains(&(1 - old)), "it has a quorum");
        world.run_for(1_200);
        assert_eq!(world.serving(), vec![1 - old], "{choice:?}");
        assert_eq!(world.overlap, None);
    }
}

#[test]
fn on_quorum_loss_continue_keeps_serving_without_a_rival() {
    let mut world = World::new(2, 3);
    world.on_quorum_loss = OnQuorumLoss::Continue;
    world.run_for(40_000);
    let active = world.active().expect("one serves");
    let since = world.serving_since;
    world.inject(Fault::ApiDown {
        for_ns: 60 * SECOND,
    });
    world.crash(1 - active);
    world.run_for(50_000);
    assert_eq!(world.serving_since, since);
}
