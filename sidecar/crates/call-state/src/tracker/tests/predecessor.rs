//! The calls that a successor gets from the greeting of its predecessor.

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
