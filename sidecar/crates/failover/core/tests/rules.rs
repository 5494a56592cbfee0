//! One test, or more, for each rule of the protocol: the situation, and what comes of it. R13 is in seats.rs.

use std::time::Duration;

use pbx_core::{
    ApiAnswer, ApiCall, Body, BootTime, Cause, Command, Condition, Effect, Epoch, FoundAtStart,
    GuardEvent, Holder, Incarnation, Input, LeaseContent, LeaseView, Notice, Occupant, Refusal,
    Role, Seat, Suppression, Timing,
};
use pbx_model::node_harness::{NodeHarness, record, seats};
use pbx_model::world::faults::Fault;
use pbx_model::world::{SECOND, World};

fn lease(version: u64, holder: Holder, hold: Duration) -> LeaseView {
    let content = LeaseContent {
        holder,
        epoch: Epoch(0),
        hold,
        seats: seats(2),
    };
    LeaseView {
        uid: 1,
        version,
        content,
    }
}

fn peer_holds() -> Holder {
    Holder::Node {
        seat: Seat(1),
        occupant: Occupant(1),
        incarnation: Incarnation(1),
    }
}

fn refusal(because: Refusal) -> Body {
    Body::Nack { because }
}

fn switchover() -> Input {
    Input::Command(Command::Switchover {
        to: None,
        cause: Cause::Switchover,
    })
}

#[test]
fn r1_a_candidate_counts_less_than_a_voter_keeps_and_a_newcomer_waits_longer() {
    let timing = Timing::default();
    let slow_voter = timing.deadtime.mul_f64(1.0 / 1.005);
    let fast_candidate = timing.counted_grant().mul_f64(1.0 / 0.995);
    assert!(fast_candidate <= slow_voter);
    assert!(timing.quarantine() >= timing.deadtime.mul_f64(1.005 / 0.995));
}

#[test]
fn r2_votes_count_from_the_send_time_of_the_beat() {
    let mut harness = NodeHarness::bidding(3);
    let epoch = harness.view().epoch.unwrap();
    let sent_at = harness.now;
    harness.advance_ms(50);
    harness.receive(
        1,
        epoch,
        Body::Ack {
            beat_sent_at: sent_at,
        },
    );
    let expected = sent_at.after(Timing::default().counted_grant());
    assert_eq!(harness.view().authority_until, expected);
}

#[test]
fn r2_a_quorum_confirms_from_the_send_time_of_what_it_answers() {
    let mut harness = NodeHarness::bidding(3);
    let epoch = harness.view().epoch.unwrap();
    assert_eq!(harness.view().confirmed.by_nodes_at, BootTime::default());
    let beat_sent_at = harness.now;
    harness.advance_ms(50);
    harness.receive(1, epoch, Body::Ack { beat_sent_at });
    let confirmed = harness.view().confirmed;
    assert_eq!(confirmed.by_nodes_at, beat_sent_at);
    let later = beat_sent_at.after(Duration::from_millis(1));
    assert!(confirmed.is_since(beat_sent_at, None) && !confirmed.is_since(later, None));
    // Three nodes have no witness.
    assert!(!confirmed.is_since(later, Some(harness.now)));
}

#[test]
fn r9_a_lone_node_is_confirmed_by_a_new_read_of_the_lease_alone() {
    let mut harness = NodeHarness::bidding(2);
    harness.advance_ms(500);
    let (confirmed, now) = (harness.view().confirmed, harness.now);
    assert!(!confirmed.is_since(now, None));
    assert!(!confirmed.is_since(now, Some(now.before(Duration::from_millis(1)))));
    assert!(confirmed.is_since(now, Some(now)));
}

#[test]
fn r2_an_echo_from_the_future_counts_nothing() {
    let mut harness = NodeHarness::bidding(3);
    let epoch = harness.view().epoch.unwrap();
    let future = harness.now.after(Duration::from_millis(1));
    harness.receive(
        1,
        epoch,
        Body::Ack {
            beat_sent_at: future,
        },
    );
    assert_eq!(harness.view().authority_until, BootTime(0));
}

#[test]
fn r3_the_deadline_is_the_authority_less_the_kill_and_serving_waits_for_its_confirmation() {
    let mut harness = NodeHarness::bidding(3);
    let epoch = harness.view().epoch.unwrap();
    let sent_at = harness.now;
    harness.receive(
        1,
        epoch,
        Body::Ack {
            beat_sent_at: sent_at,
        },
    );
    let deadline = harness.armed().unwrap();
    assert_eq!(
        deadline,
        harness
            .view()
            .authority_until
            .before(Timing::default().kill_margin)
    );
    assert_eq!(harness.view().role, Role::Bidding);
    harness.input(Input::Guard(GuardEvent::Armed { deadline }));
    assert_eq!(harness.view().role, Role::Active);
}

#[test]
fn r3_a_confirmation_that_comes_too_late_promotes_nobody() {
    let mut harness = NodeHarness::bidding(3);
    let epoch = harness.view().epoch.unwrap();
    let sent_at = harness.now;
    harness.receive(
        1,
        epoch,
        Body::Ack {
            beat_sent_at: sent_at,
        },
    );
    let deadline = harness.armed().unwrap();
    harness.advance_ms(720);
    harness.input(Input::Guard(GuardEvent::Armed { deadline }));
    assert_ne!(harness.view().role, Role::Active);
}

#[test]
fn r4_a_winner_with_a_silent_guard_gives_up_once_its_last_order_has_expired() {
    let mut harness = NodeHarness::bidding(3);
    let (epoch, beat_sent_at) = (harness.view().epoch.unwrap(), harness.now);
    harness.receive(1, epoch, Body::Ack { beat_sent_at });
    let deadline = harness.armed().unwrap();
    harness.input(Input::Guard(GuardEvent::Silent));
    assert!(harness.effects.contains(&Effect::Stop));
    let gives_up =
        |sent: &pbx_core::Message| matches!(sent.body, Body::Handover { .. } | Body::Release);
    while !harness.sent().any(gives_up) {
        assert!(
            harness.now.since(deadline).as_secs() < 2,
            "the votes are kept"
        );
        harness.advance_ms(10);
    }
    assert!(harness.now > deadline);
}

#[test]
fn a_silent_guard_does_not_stop_an_active_before_its_deadline() {
    let mut harness = NodeHarness::active();
    harness.input(Input::Guard(GuardEvent::Silent));
    assert_eq!(harness.view().role, Role::Active);
}

#[test]
fn r4_nothing_is_given_up_before_the_stop_is_confirmed() {
    let mut harness = NodeHarness::active();
    harness.input(switchover());
    assert_eq!(harness.effects, vec![Effect::Stop]);
    assert_eq!(harness.view().role, Role::Stopping);
    harness.effects.clear();
    harness.advance_ms(100);
    let gives_up = |body: &Body| matches!(body, Body::Handover { .. } | Body::Release);
    assert!(!harness.sent().any(|sent| gives_up(&sent.body)));
    harness.input(Input::Guard(GuardEvent::Stopped));
    assert!(matches!(harness.sent_to(1)[..], [Body::Handover { .. }]));
    assert_eq!(harness.sent_to(2), vec![Body::Release]);
}

#[test]
fn r4_the_passed_deadline_of_the_kernel_confirms_a_stop_that_the_guard_does_not() {
    let mut harness = NodeHarness::active();
    let deadline = harness.view().deadline.unwrap();
    harness.input(switchover());
    let killed_by = deadline.after(Timing::default().kill_margin);
    harness.advance_ms((killed_by.since(harness.now).as_millis()) as u64);
    assert_eq!(harness.view().role, Role::Stopping);
    harness.advance_ms(1);
    assert_ne!(harness.view().role, Role::Stopping);
}

#[test]
fn r4_a_sidecar_without_its_record_stops_what_it_finds_armed() {
    let deadline = Some(BootTime(1_000_500_000_000));
    let harness = NodeHarness::started(2, None, FoundAtStart::Running { deadline });
    assert_eq!(harness.effects, vec![Effect::Stop]);
}

#[test]
fn r5_a_handover_is_above_all_epochs_and_echoes_the_successors_last_stamp() {
    let mut harness = NodeHarness::active();
    let served = harness.view().epoch.unwrap();
    harness.advance_ms(3);
    harness.receive(1, Epoch(0), Body::Hello);
    let received_at = harness.now;
    harness.advance_ms(2);
    harness.input(Input::Guard(GuardEvent::Exited { at: harness.now }));
    let sent = harness.sent().find(|sent| sent.to == Seat(1)).unwrap();
    assert!(sent.epoch > served);
    assert!(
        matches!(sent.body, Body::Handover { echo, cause: Cause::AsteriskExited, .. } if echo == received_at)
    );
}

#[test]
fn r5_a_successor_counts_the_vote_from_its_own_echoed_stamp() {
    let mut harness = NodeHarness::hot_standby(3);
    let (cause, detected_after_us) = (Cause::Switchover, 0);
    let echo = harness.now;
    harness.advance_ms(5);
    harness.receive(
        1,
        Epoch(9),
        Body::Handover {
            echo,
            cause,
            detected_after_us,
        },
    );
    assert_eq!(harness.view().epoch, Some(Epoch(9)));
    assert_eq!(
        harness.view().authority_until,
        echo.after(Timing::default().counted_grant())
    );
    assert!(harness.armed().is_some());
}

#[test]
fn a_successor_is_acknowledged_once_its_own_beat_is_answered() {
    let mut harness = NodeHarness::hot_standby(3);
    let handover = Body::Handover {
        echo: harness.now,
        cause: Cause::Switchover,
        detected_after_us: 0,
    };
    harness.advance_ms(5);
    harness.receive(1, Epoch(9), handover);
    assert!(harness.armed().is_some());
    assert_eq!(harness.view().acknowledged_at, BootTime(0));
    let beat_sent_at = harness.now;
    harness.receive(1, Epoch(9), Body::Ack { beat_sent_at });
    assert_eq!(harness.view().acknowledged_at, beat_sent_at);
}

#[test]
fn r6_an_ack_of_another_epoch_counts_nothing() {
    let mut harness = NodeHarness::bidding(3);
    let epoch = harness.view().epoch.unwrap();
    let sent_at = harness.now;
    harness.receive(
        1,
        epoch.next_of(Seat(1)),
        Body::Ack {
            beat_sent_at: sent_at,
        },
    );
    assert_eq!(harness.view().authority_until, BootTime(0));
}

#[test]
fn r6_release_frees_only_the_grant_of_the_same_incarnation() {
    let mut harness = NodeHarness::standby(3);
    harness.receive(1, Epoch(5), Body::Beat { is_active: true });
    assert!(harness.view().peers[1].is_granted);
    let mut release = harness.message(1, Epoch(5), Body::Release);
    release.incarnation = Incarnation(2);
    harness.input(Input::Message(release));
    assert!(
        harness.view().peers[1].is_granted,
        "another incarnation's release"
    );
    harness.receive(2, Epoch(5), Body::Release);
    assert!(harness.view().peers[1].is_granted, "another node's release");
}

#[test]
fn r6_a_live_grant_is_not_given_up_for_a_higher_epoch() {
    let mut harness = NodeHarness::standby(3);
    harness.receive(1, Epoch(5), Body::Beat { is_active: true });
    harness.receive(2, Epoch(8), Body::Beat { is_active: true });
    assert_eq!(harness.sent_to(2), vec![refusal(Refusal::Committed)]);
    harness.advance_ms(801);
    harness.receive(2, Epoch(8), Body::Beat { is_active: true });
    assert!(harness.view().peers[2].is_granted || harness.view().epoch.is_some());
}

#[test]
fn r7_quarantined_node_neither_grants_nor_answers() {
    let mut harness = NodeHarness::started(3, None, FoundAtStart::Nothing);
    harness.advance_ms(1);
    harness.receive(1, Epoch(5), Body::Beat { is_active: true });
    assert_eq!(harness.sent().count(), 0);
    assert_eq!(harness.view().role, Role::Quarantined);
}

#[test]
fn r7_the_record_is_written_before_the_grant_leaves() {
    let mut harness = NodeHarness::standby(3);
    harness.receive(1, Epoch(5), Body::Beat { is_active: true });
    let Effect::Record(written) = harness.effects[0] else {
        panic!("{:?}", harness.effects)
    };
    assert_eq!(written.grant.map(|grant| grant.3), Some(Epoch(5)));
    assert!(matches!(harness.effects[1], Effect::Send(_)));
}

#[test]
fn r7_a_resumed_grant_keeps_its_vote_for_a_whole_deadtime() {
    let grant = Some((Seat(1), Occupant(1), Incarnation(1), Epoch(5)));
    let found = record(3);
    let mut harness = NodeHarness::started(
        3,
        Some(pbx_core::Record { grant, ..found }),
        FoundAtStart::Nothing,
    );
    harness.advance_ms(799);
    harness.receive(2, Epoch(9), Body::Beat { is_active: true });
    assert_eq!(harness.sent_to(2), vec![refusal(Refusal::Committed)]);
}

#[test]
fn r8_the_witness_is_freed_only_when_the_deadline_rests_on_the_nodes() {
    for seed in 1..=20 {
        let mut world = World::new(2, seed);
        world.run_for(40_000);
        world.inject(Fault::CutBoth {
            one: 0,
            other: 1,
            for_ns: 2 * SECOND,
        });
        world.run_for(1_500);
        assert!(world.api.is_held(), "the active lives on the witness");
        world.run_for(2_000);
        assert!(!world.api.is_held(), "freed when the peer is back");
        assert_eq!(world.overlap, None);
    }
}

#[test]
fn r9_foreign_hold_is_observed_for_longer_than_it_counts() {
    let mut harness = NodeHarness::bidding(2);
    let hold = Duration::from_millis(800);
    let answer = ApiAnswer::Lease(lease(7, peer_holds(), hold));
    let mut writes_after = None;
    let started = harness.now;
    for _ in 0..1_000 {
        harness.effects.clear();
        harness.advance_ms(1);
        let open = harness.effects.iter().find_map(|effect| match effect {
            Effect::Call { id, call } => Some((*id, *call)),
            _ => None,
        });
        match open {
            Some((id, ApiCall::Read)) => harness.input(Input::Api { call: id, answer }),
            Some((_, ApiCall::Write(_))) => {
                writes_after = Some(harness.now.since(started));
                break;
            }
            None => {}
        }
    }
    let waited = writes_after.expect("taken in the end");
    assert!(
        waited >= Timing::default().observed_hold(hold),
        "{waited:?}"
    );
}

#[test]
fn r10_a_refusal_raises_the_own_epoch_and_keeps_the_votes() {
    let mut harness = NodeHarness::active();
    let authority = harness.view().authority_until;
    harness.receive(1, Epoch(40), refusal(Refusal::EpochTooLow));
    assert_eq!(harness.view().epoch, Some(Epoch(45)));
    assert_eq!(harness.view().authority_until, authority);
    assert_eq!(
        harness.notices(),
        vec![Notice::EpochRaised { epoch: Epoch(45) }]
    );
    assert_eq!(harness.view().role, Role::Active);
}

#[test]
fn r11_a_candidate_yields_to_an_active_but_not_to_a_lesser_candidate() {
    let mut harness = NodeHarness::bidding(3);
    harness.receive(1, Epoch(6), Body::Beat { is_active: false });
    assert!(
        harness.view().epoch.is_some(),
        "seat 1 is the lesser candidate"
    );
    harness.receive(1, Epoch(6), Body::Beat { is_active: true });
    assert_eq!(harness.view().epoch, None);
    assert!(harness.view().peers[1].is_granted);
}

#[test]
fn r12_an_unready_successor_declines_with_a_release() {
    let mut harness = NodeHarness::standby(3);
    let body = Body::Handover {
        echo: harness.now,
        cause: Cause::Switchover,
        detected_after_us: 0,
    };
    harness.receive(1, Epoch(9), body);
    assert_eq!(harness.sent_to(1), vec![Body::Release]);
    assert_eq!(harness.view().epoch, None);
}

#[test]
fn r12_a_silent_peer_is_no_successor_and_asterisk_starts_again_in_place() {
    let mut harness = NodeHarness::active();
    harness.advance_ms(685);
    harness.input(Input::Guard(GuardEvent::Exited { at: harness.now }));
    let is_restart = |effect: &Effect| matches!(effect, Effect::RestartInPlace { .. });
    assert!(harness.effects.iter().any(is_restart));
    let reason = Suppression::NoSuccessor;
    assert!(
        matches!(harness.notices()[..], [Notice::RestartedInPlace { reason: reported, .. }] if reported == reason)
    );
    assert_eq!(harness.view().role, Role::Active);
}

/// Relaxed beats are 330 ms apart: an answer that takes 200 ms is late, and no silence.
#[test]
fn r12_late_ack_at_the_relaxed_beat_rate_keeps_the_successor_eligible() {
    let mut harness = NodeHarness::active();
    harness.advance_ms(500);
    harness.input(Input::Guard(GuardEvent::Exited { at: harness.now }));
    let is_handover = |body: &Body| matches!(body, Body::Handover { .. });
    assert!(harness.sent_to(1).iter().any(is_handover));
    assert_eq!(harness.view().epoch, None);
}

#[test]
fn r12_a_handover_received_while_serving_is_never_declined() {
    let mut harness = NodeHarness::active();
    let epoch = harness.view().epoch.unwrap();
    harness.input(Input::Condition(Condition::default()));
    let body = Body::Handover {
        echo: harness.now,
        cause: Cause::Switchover,
        detected_after_us: 0,
    };
    harness.receive(1, epoch, body);
    assert!(
        harness.sent_to(1).is_empty(),
        "a release would free a vote that counts"
    );
}

#[test]
fn r14_one_call_at_a_time_and_a_late_answer_is_discarded() {
    let mut harness = NodeHarness::bidding(2);
    let open = harness.call.unwrap();
    harness.effects.clear();
    harness.advance_ms(130);
    assert!(
        harness.calls().is_empty(),
        "no second call before the first has ended"
    );
    harness.advance_ms(40);
    assert_ne!(harness.call, Some(open), "given up, and asked again");
    let late = ApiAnswer::Lease(lease(7, Holder::Nobody, Duration::from_millis(800)));
    harness.input(Input::Api {
        call: open,
        answer: late,
    });
    assert!(harness.effects.is_empty(), "{:?}", harness.effects);
}

#[test]
fn a_switchover_without_a_successor_is_refused_and_the_active_goes_on() {
    let mut harness = NodeHarness::active();
    harness.advance_ms(685);
    harness.input(switchover());
    let reason = Suppression::NoSuccessor;
    assert_eq!(
        harness.notices(),
        vec![Notice::SwitchoverRefused { reason }]
    );
    assert_eq!(harness.view().role, Role::Active);
}

#[test]
fn failback_is_due_once_the_preferred_node_is_stable() {
    let mut world = World::new(2, 4);
    world.preferred_seat = Some(Seat(1));
    for seat in [1, 0] {
        world.run_for(5_000);
        let (to, cause) = (Some(Seat(seat)), Cause::Switchover);
        world.command(world.active().unwrap(), Command::Switchover { to, cause });
    }
    let other = world.pod_in(0);
    let failback_to = |world: &World| {
        let node = world.node(other);
        node.view(node.next_deadline()).failback_to
    };
    world.run_for(5_000);
    assert_eq!((world.active(), failback_to(&world)), (Some(other), None));
    world.run_for(10_000);
    assert_eq!(failback_to(&world), Some(Seat(1)));
}

#[test]
fn a_sidecar_that_comes_back_with_its_record_goes_on_serving() {
    let mut world = World::new(2, 5);
    world.run_for(5_000);
    let active = world.active().unwrap();
    let (since, _) = world.serving_since;
    world.kill_sidecar(active, true);
    world.run_for(5_000);
    assert_eq!(
        world.serving_since,
        (since, Some(active)),
        "no interruption"
    );
    let resumed = |notice: &(u64, usize, Notice)| matches!(notice.2, Notice::Resumed { .. });
    assert_eq!(
        world
            .notices
            .iter()
            .filter(|notice| resumed(notice))
            .count(),
        1
    );
}

/// Found by the simulator: the new incarnation was refused for ever, as the vote was renewed for the former one.
#[test]
fn r5_handover_is_abandoned_when_the_successor_changes_incarnation() {
    let mut harness = NodeHarness::active();
    harness.input(switchover());
    harness.input(Input::Guard(GuardEvent::Stopped));
    assert!(matches!(harness.sent_to(1)[0], Body::Handover { .. }));
    let mut hello = harness.message(1, Epoch(0), Body::Hello);
    hello.incarnation = Incarnation(2);
    harness.input(Input::Message(hello));
    harness.effects.clear();
    harness.advance_ms(200);
    let sent = harness.sent_to(1);
    let is_handover = |body: &Body| matches!(body, Body::Handover { .. });
    assert!(!sent.iter().any(is_handover), "{sent:?}");
}

/// Found by the simulator: after a reboot with a wall clock that had gone back, no peer ever listened again.
#[test]
fn r13_incarnation_is_raised_above_a_former_one_after_quarantine_too() {
    let mut harness = NodeHarness::active();
    let epoch = harness.view().epoch.expect("serves");
    let mut hello = harness.message(1, Epoch(0), Body::Hello);
    hello.to_incarnation = Incarnation(5_000);
    harness.input(Input::Message(hello));
    assert_eq!(harness.view().incarnation, Incarnation(5_001));
    assert_eq!(harness.view().role, Role::Active, "it keeps what it counts");
    assert!(
        harness.view().epoch > Some(epoch),
        "under an epoch of the new incarnation"
    );
}
