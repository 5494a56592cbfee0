//! The calls that a successor gets from the greeting of its predecessor, or of a standby.

use super::*;

/// How many phones the successor addresses, once it has the greeting of a node that lost the role at 100 ms.
fn legs_taken_over(
    mut successor: Tracker,
    handover: Option<HandoverMode>,
    promoted_ms: u64,
) -> usize {
    let mut predecessor = pair().0;
    if let Some(mode) = handover {
        predecessor.on_handover(at(90), mode);
    }
    predecessor.on_role_change(at(100), RoleState::default());
    let now = at(promoted_ms);
    successor.on_role_change(now, active(2));
    successor.on_opened(now, 0, predecessor.greeting_at(now));
    byes(&steps(&mut successor, at(promoted_ms + 5))).len()
}

#[test]
fn successor_that_has_just_started_gets_the_calls_from_its_predecessor() {
    assert_eq!(legs_taken_over(tracker(RoleState::default()), None, 110), 2);
}

#[test]
fn successor_that_knew_the_calls_takes_them_over_once() {
    assert_eq!(legs_taken_over(pair().1, None, 110), 2);
}

#[test]
fn calls_that_drain_or_were_left_long_ago_are_not_taken_over() {
    for (handover, promoted_ms) in [(Some(HandoverMode::Drain), 110), (None, 60_000)] {
        assert_eq!(
            legs_taken_over(tracker(RoleState::default()), handover, promoted_ms),
            0
        );
    }
}

/// The sidecar of a machine that has booted while nobody served. It knows no epoch.
fn uninformed() -> Tracker {
    let mut standby = tracker(RoleState::default());
    standby.on_standing_by();
    standby
}

/// How many phones a node addresses that is promoted after a long outage, and greeted by these.
fn legs_taken_from(mut successor: Tracker, standbys: &[&Tracker]) -> usize {
    let now = at(65_000);
    successor.on_role_change(now, active(5));
    for (seat, standby) in standbys.iter().enumerate() {
        successor.on_opened(now, seat, standby.greeting_at(now));
    }
    byes(&steps(&mut successor, at(65_005))).len()
}

/// It has had a list without calls from the active of that epoch.
fn standby_without_calls(epoch: u64) -> Tracker {
    let (mut primary, mut standby) = (tracker(active(epoch)), uninformed());
    primary.on_opened(at(0), 1, Vec::new());
    replicate(&mut primary, &mut standby, at(5));
    standby
}

#[test]
fn successor_that_has_started_in_an_outage_gets_the_calls_from_a_standby_once() {
    let standby = pair().1;
    assert_eq!(legs_taken_from(uninformed(), &[&standby, &standby]), 2);
    assert_eq!(legs_taken_from(uninformed(), &[&uninformed(), &standby]), 2);
}

#[test]
fn calls_of_a_standby_that_is_behind_are_not_taken_over() {
    let behind = pair().1;
    for epoch in [1, 2] {
        assert_eq!(legs_taken_from(standby_without_calls(epoch), &[&behind]), 0);
    }
    let standbys = [&standby_without_calls(2), &behind];
    assert_eq!(legs_taken_from(uninformed(), &standbys), 0);

    let mut former_active = tracker(active(2));
    former_active.on_standing_by();
    former_active.on_role_change(at(100), RoleState::default());
    assert_eq!(legs_taken_from(former_active, &[&behind]), 0);
}

#[test]
fn sidecar_that_finds_its_pbx_serving_takes_no_calls_over_from_a_standby() {
    let restarted = tracker(RoleState::default());
    assert_eq!(legs_taken_from(restarted, &[&pair().1]), 0);
}

#[test]
fn calls_that_drain_are_not_taken_over_from_a_standby() {
    let (mut primary, mut standby) = pair();
    primary.on_handover(at(90), HandoverMode::Drain);
    replicate(&mut primary, &mut standby, at(90));
    assert_eq!(legs_taken_from(uninformed(), &[&standby]), 0);
}
