//! Who takes over after a handover, also when its messages come late.

use std::time::Duration;

use pbx_core::{
    Body, Cause, Command, Condition, Effect, Epoch, GuardEvent, Input, Notice, Refusal, Seat,
};
use pbx_model::drill::{self, DRILLS, Drill};
use pbx_model::node_harness::NodeHarness;
use pbx_model::world::World;

/// The successor's fate before this node serves again.
#[derive(Clone, Copy, Debug)]
enum SuccessorOutcome {
    /// It declines, and no other node is ready.
    Declines,
    /// It declines, and a later bid was seen.
    DeclinesLate,
    /// It releases the vote under a later epoch than it was given.
    EndsLater,
    /// Its outcome is never seen, since this node was paused for longer than its vote lasts.
    Unseen,
}

/// If the successor has served meanwhile, or lost to another node, the next promotion is not a switchover: each switchover is counted once.
#[test]
fn r12_promotion_is_unplanned_if_the_successor_may_have_served() {
    for (outcome, expected) in [
        (SuccessorOutcome::Declines, Cause::Switchover),
        (SuccessorOutcome::DeclinesLate, Cause::NodeSilent),
        (SuccessorOutcome::EndsLater, Cause::NodeSilent),
        (SuccessorOutcome::Unseen, Cause::NodeSilent),
    ] {
        let (mut harness, handed_over) = handed_over();
        let later = Epoch(handed_over.0 + 5);
        match outcome {
            SuccessorOutcome::Declines => {
                let mut unready = harness.message(2, Epoch(0), Body::Hello);
                unready.condition.is_ready = false;
                harness.input(Input::Message(unready));
                harness.receive(1, handed_over, Body::Release);
            }
            SuccessorOutcome::DeclinesLate => {
                let because = Refusal::Committed;
                harness.receive(2, later, Body::Nack { because });
                harness.receive(1, handed_over, Body::Release);
            }
            SuccessorOutcome::EndsLater => harness.receive(1, later, Body::Release),
            SuccessorOutcome::Unseen => {
                harness.now = harness.now.after(Duration::from_secs(1));
                harness.input(Input::Tick);
            }
        }
        assert_eq!(next_promotion_cause(&mut harness), expected, "{outcome:?}");
    }
}

/// An active that has handed over, and the epoch it gave.
fn handed_over() -> (NodeHarness, Epoch) {
    let mut harness = NodeHarness::active();
    let (to, cause) = (None, Cause::Switchover);
    harness.input(Input::Command(Command::Switchover { to, cause }));
    harness.input(Input::Guard(GuardEvent::Stopped));
    let mut to_successor = harness.sent().filter(|sent| sent.to == Seat(1));
    let handed_over = to_successor.next().expect("a handover").epoch;
    drop(to_successor);
    (harness, handed_over)
}

/// The cause that is reported for the node's next promotion.
fn next_promotion_cause(harness: &mut NodeHarness) -> Cause {
    harness.become_ready();
    for _ in 0..200 {
        if harness.view().epoch.is_none() {
            harness.advance_ms(1);
        }
    }
    let epoch = harness.view().epoch.expect("it bids again");
    let beat_sent_at = harness.now;
    harness.receive(1, epoch, Body::Ack { beat_sent_at });
    harness.receive(2, epoch, Body::Ack { beat_sent_at });
    let deadline = beat_sent_at.after(Duration::from_millis(700));
    harness.input(Input::Guard(GuardEvent::Armed { deadline }));
    let cause = |notice: &Notice| match notice {
        Notice::Promoted { cause, .. } => Some(*cause),
        _ => None,
    };
    harness
        .notices()
        .iter()
        .find_map(cause)
        .expect("it is promoted")
}

/// A third node learns that the active leaves. If another node has bid before that, it may have served, so the cause is not the pod's deletion.
#[test]
fn r6_pod_deletion_is_the_cause_until_another_node_has_bid() {
    for (other_bid, expected) in [(false, Cause::PodDeleted), (true, Cause::QuorumLost)] {
        let mut harness = NodeHarness::hot_standby(3);
        let epoch = Epoch(5);
        harness.receive(1, epoch, Body::Beat { is_active: true });
        harness.receive(1, epoch, Body::Leave);
        if other_bid {
            let because = Refusal::Committed;
            harness.receive(2, Epoch(8), Body::Nack { because });
        }
        harness.receive(1, epoch, Body::Release);
        assert_eq!(next_promotion_cause(&mut harness), expected);
    }
}

/// Its peers then report the stop, and no lost quorum.
#[test]
fn r6_an_active_that_leaves_without_a_successor_says_so_before_its_release() {
    let mut harness = NodeHarness::active();
    harness.advance_ms(1);
    for seat in [1, 2] {
        let mut unready = harness.message(seat, Epoch(0), Body::Hello);
        unready.condition.is_ready = false;
        harness.input(Input::Message(unready));
    }
    let mut bodies = Vec::new();
    for input in [
        Input::Command(Command::Leave),
        Input::Guard(GuardEvent::Stopped),
        Input::Tick,
    ] {
        harness.input(input);
        bodies.extend(harness.sent_to(1));
    }
    assert!(
        bodies
            .windows(2)
            .any(|it| it == [Body::Leave, Body::Release]),
        "{bodies:?}"
    );
}

/// A steady world, in which seat 0 serves.
fn steady(nodes: u8, seed: u64) -> World {
    let mut world = World::new(nodes, seed);
    world.run_for(5_000);
    world
}

#[test]
fn r5_the_expected_node_takes_over_among_any_number() {
    for (nodes, drill) in (2..=5).flat_map(|nodes| DRILLS.map(|drill| (nodes, drill))) {
        for seed in 1..=10 {
            let result = drill::run(&mut steady(nodes, seed), drill);
            assert!(result.is_ok(), "{nodes} nodes, seed {seed}: {result:?}");
        }
    }
}

#[test]
fn r5_without_the_wait_for_the_successor_another_node_takes_over() {
    for nodes in [4, 5] {
        let is_wrong = |seed| {
            let mut world = steady(nodes, seed);
            for node in world.pods.iter_mut().filter_map(|pod| pod.node.as_mut()) {
                node.follow_rules_of_0_5();
            }
            drill::run(&mut world, Drill::MoveToNamed(Cause::Switchover)).is_err()
        };
        assert!((1..=10).any(is_wrong), "{nodes} nodes");
    }
}

#[test]
fn r11_a_successor_does_not_yield_to_a_beat_that_the_handover_has_overtaken() {
    let mut harness = NodeHarness::hot_standby(5);
    let late = harness.message(1, Epoch(6), Body::Beat { is_active: true });
    harness.advance_ms(1);
    let handover = Body::Handover {
        echo: harness.now,
        cause: Cause::Switchover,
        detected_after_us: 0,
    };
    harness.receive(1, Epoch(10), handover);
    harness.input(Input::Message(late));
    assert_eq!(harness.view().epoch, Some(Epoch(10)));
}

#[test]
fn r12_a_declined_vote_goes_to_the_next_best() {
    let (mut harness, handed_over) = handed_over();
    harness.receive(1, handed_over, Body::Release);
    let cause = Cause::Switchover;
    let sent = harness.sent_to(2);
    assert!(
        matches!(sent[..], [Body::Handover { cause: it, .. }] if it == cause),
        "{sent:?}"
    );
}

/// An active with this rank is asked to move for its health, and has the standbys' rank once its Asterisk is gone. Returns whether it hands over.
fn moves_for_health(mut harness: NodeHarness, cause: Cause, rank: u8) -> bool {
    let ranked = |rank| {
        Input::Condition(Condition {
            rank,
            ..Condition::default()
        })
    };
    harness.input(ranked(rank));
    harness.input(Input::Command(Command::Switchover { to: None, cause }));
    assert!(harness.effects.contains(&Effect::Stop));
    harness.input(ranked(0));
    harness.input(Input::Guard(GuardEvent::Stopped));
    let is_handover =
        |body: &Body| matches!(body, Body::Handover { cause: it, .. } if *it == cause);
    harness.sent_to(1).iter().any(is_handover)
}

#[test]
fn r12_a_healthier_successor_stays_chosen_when_the_stop_improves_the_own_rank() {
    for (cause, rank) in [
        (Cause::HealthFailed, Condition::LAST_RESORT),
        (Cause::AsteriskHung, 1),
    ] {
        assert!(moves_for_health(NodeHarness::active(), cause, rank));
        let mut without_the_rule = NodeHarness::active();
        without_the_rule.node.follow_rules_of_0_6();
        assert!(!moves_for_health(without_the_rule, cause, rank));
    }
}

#[test]
fn r12_a_hung_asterisk_without_a_healthier_successor_is_restarted_in_place() {
    assert!(!moves_for_health(
        NodeHarness::active(),
        Cause::AsteriskHung,
        0
    ));
}

#[test]
fn a_late_restart_is_killed_only_for_a_standby_that_has_been_ready_for_a_second() {
    let mut harness = NodeHarness::active();
    let epoch = harness.view().epoch.unwrap();
    // Both peers answer for this time. Returns whether a stop was ordered.
    let run = |harness: &mut NodeHarness, milliseconds: u64, is_ready: bool| {
        let mut is_stopped = false;
        for _ in 0..milliseconds / 100 {
            harness.advance_ms(100);
            is_stopped |= harness.effects.contains(&Effect::Stop);
            for from in [1, 2] {
                let beat_sent_at = harness.now;
                let mut ack = harness.message(from, epoch, Body::Ack { beat_sent_at });
                ack.condition.is_ready = is_ready;
                harness.input(Input::Message(ack));
                is_stopped |= harness.effects.contains(&Effect::Stop);
                if let Some(deadline) = harness.armed() {
                    harness.input(Input::Guard(GuardEvent::Armed { deadline }));
                }
            }
        }
        is_stopped
    };
    assert!(!run(&mut harness, 200, false));
    harness.input(Input::Guard(GuardEvent::Exited { at: harness.now }));
    assert!(!run(&mut harness, 1_500, false));
    assert!(!run(&mut harness, 500, true), "between two trials");
    assert!(!run(&mut harness, 200, false));
    assert!(run(&mut harness, 1_200, true));
}
