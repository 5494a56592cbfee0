//! The choice of the successor, and suppressed moves: the rank reflects health, and users can hold unplanned moves back.

use pbx_core::{
    Body, Cause, Command, Condition, Effect, Epoch, GuardEvent, Input, Notice, Role, Suppression,
};
use pbx_model::node_harness::NodeHarness;

fn active_with(rank: u8, is_held_back: bool) -> NodeHarness {
    let mut harness = NodeHarness::active();
    harness.input(Input::Condition(Condition {
        is_ready: true,
        is_api_reachable: true,
        rank,
        is_held_back,
    }));
    harness
}

fn request_switchover(harness: &mut NodeHarness, cause: Cause) {
    harness.input(Input::Command(Command::Switchover { to: None, cause }));
}

/// The guard confirms, and nothing else happened meanwhile.
fn confirm_stop(harness: &mut NodeHarness) {
    assert!(
        harness.effects.contains(&Effect::Stop),
        "{:?}",
        harness.effects
    );
    harness.input(Input::Guard(GuardEvent::Stopped));
}

fn is_handed_over(harness: &NodeHarness) -> bool {
    harness
        .sent()
        .any(|sent| matches!(sent.body, Body::Handover { .. }))
}

fn is_restarted(harness: &NodeHarness) -> bool {
    let is_restart = |effect: &Effect| matches!(effect, Effect::RestartInPlace { .. });
    harness.effects.iter().any(is_restart)
}

#[test]
fn unhealthy_active_hands_over_to_a_healthier_node() {
    let mut harness = active_with(3, false);
    request_switchover(&mut harness, Cause::HealthFailed);
    confirm_stop(&mut harness);
    assert!(is_handed_over(&harness));
}

#[test]
fn health_switchover_to_an_equally_unhealthy_node_is_refused() {
    let mut harness = active_with(0, false);
    request_switchover(&mut harness, Cause::HealthFailed);
    let reason = Suppression::SuccessorSicker;
    assert_eq!(harness.notices(), [Notice::SwitchoverRefused { reason }]);
    assert_eq!(harness.view().role, Role::Active);
}

#[test]
fn a_hung_asterisk_without_a_healthier_successor_is_started_again_in_place() {
    let mut harness = active_with(0, false);
    request_switchover(&mut harness, Cause::AsteriskHung);
    confirm_stop(&mut harness);
    assert!(is_restarted(&harness) && !is_handed_over(&harness));
}

#[test]
fn held_back_node_restarts_in_place_after_a_crash_but_allows_switchover() {
    let mut harness = active_with(0, true);
    harness.input(Input::Guard(GuardEvent::Exited { at: harness.now }));
    assert!(is_restarted(&harness) && !is_handed_over(&harness));

    let mut harness = active_with(0, true);
    request_switchover(&mut harness, Cause::Switchover);
    confirm_stop(&mut harness);
    assert!(is_handed_over(&harness));
}

#[test]
fn held_back_standby_does_not_bid_when_the_active_is_silent() {
    let bids_after = |is_held_back| {
        let mut harness = NodeHarness::hot_standby(3);
        harness.input(Input::Condition(Condition {
            is_ready: true,
            is_api_reachable: true,
            rank: 0,
            is_held_back,
        }));
        for _ in 0..30 {
            harness.advance_ms(50);
            harness.receive(2, Epoch(5), Body::Hello);
        }
        harness.view().epoch.is_some()
    };
    assert!(bids_after(false));
    assert!(!bids_after(true));
}

#[test]
fn held_back_node_still_bids_at_first_start() {
    let mut harness = NodeHarness::standby(3);
    harness.input(Input::Condition(Condition {
        is_ready: true,
        is_api_reachable: true,
        rank: 0,
        is_held_back: true,
    }));
    harness.advance_ms(100);
    assert!(harness.view().epoch.is_some());
}
