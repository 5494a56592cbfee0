//! A phone has five seconds to answer, and a busy PBX has its own time besides.

use super::*;

/// Returns the steps that give the call up, which come at this very time.
fn assert_given_up(successor: &mut Tracker, ms: u64, reason: Unrecoverable) -> Vec<Step> {
    assert_eq!(byes(&run(successor, at(ms - 1))), [""; 0]);
    let steps = run(successor, at(ms));
    assert!(steps.contains(&Step::Unrecoverable(reason)), "{steps:?}");
    steps
}

#[test]
fn time_of_a_phone_begins_with_its_invite_and_the_relay_ends_the_wait_of_the_pbx() {
    let (mut successor, first) = promoted_with(legs_of_call());
    let [alice, bob] = dial_strings(&first);
    accept_reinvite(&mut successor, ALICE, &alice, "1");
    assert_eq!(byes(&run(&mut successor, at(20_000))), [""; 0]);
    for transmission in [20_000, 23_500] {
        relay_invite(&mut successor, at(transmission), &bob, "2");
    }
    let steps = assert_given_up(&mut successor, 25_000, Unrecoverable::NoAnswer);
    let (_, to, response) = sent(&steps);
    assert_eq!(to, PBX);
    assert!(
        response.starts_with("SIP/2.0 480") && response.contains("Call-ID: new2"),
        "{response}"
    );
}

#[test]
fn pbx_has_thirty_seconds_to_dial_unless_it_reports_a_failure() {
    let (mut busy, _) = promoted_with(legs_of_call());
    assert_given_up(&mut busy, 30_015, Unrecoverable::NotDialled);
    let (mut failed, first) = promoted_with(legs_of_call());
    failed.on_dial_failed(at(20), &redial(&first).leg);
    assert_given_up(&mut failed, 5_020, Unrecoverable::NotDialled);
}

#[test]
fn calls_that_the_pbx_is_late_with_make_room_for_others() {
    let legs = (0..17).flat_map(|call| {
        legs_of_call().into_iter().map(move |leg| Leg {
            call_id: format!("{call}-{}", leg.call_id).into(),
            linkedid: Some(format!("x.{call}").into()),
            ..leg
        })
    });
    let dials = |steps: Vec<Step>| {
        steps
            .iter()
            .filter(|it| matches!(it, Step::Dial(_)))
            .count()
    };
    let (mut successor, first) = promoted_with(legs.collect());
    assert_eq!(dials(first), 16);
    assert_eq!(dials(run(&mut successor, at(5_014))), 0);
    assert_eq!(dials(run(&mut successor, at(5_015))), 1);
}
