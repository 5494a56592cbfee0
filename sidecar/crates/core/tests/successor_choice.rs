//! The choice of the successor, and suppressed moves: the rank reflects health, and users can hold unplanned moves back.

use pbx_core::{
    Body, Cause, Command, Condition, Effect, Epoch, GuardEvent, Input, Notice, Role, Suppression,
};
use pbx_model::node_harness::NodeHarness;

fn active_with(rank: u8, is_held_back: bool) -> NodeHarness {
    let mut rig = NodeHarness::active();
    rig.input(Input::Condition(Condition {
        is_ready: true,
        is_api_reachable: true,
        rank,
        is_held_back,
    }));
    rig
}

fn request_switchover(rig: &mut NodeHarness, cause: Cause) {
    rig.input(Input::Command(Command::Switchover { to: None, cause }));
}

/// The guard confirms, and nothing else happened meanwhile.
fn confirm_stop(rig: &mut NodeHarness) {
    assert!(rig.effects.contains(&Effect::Stop), "{:?}", rig.effects);
    rig.input(Input::Guard(GuardEvent::Stopped));
}

fn is_handed_over(rig: &NodeHarness) -> bool {
    rig.sent()
        .any(|sent| matches!(sent.body, Body::Handover { .. }))
}

fn is_restarted(rig: &NodeHarness) -> bool {
    let is_restart = |effect: &Effect| matches!(effect, Effect::RestartInPlace { .. });
    rig.effects.iter().any(is_restart)
}

#[test]
fn unhealthy_active_hands_over_to_a_healthier_node() {
    let mut rig = active_with(3, false);
    request_switchover(&mut rig, Cause::HealthFailed);
    confirm_stop(&mut rig);
    assert!(is_handed_over(&rig));
}

#[test]
fn health_switchover_to_an_equally_unhealthy_node_is_refused() {
    let mut rig = active_with(0, false);
    request_switchover(&mut rig, Cause::HealthFailed);
    let reason = Suppression::SuccessorSicker;
    assert_eq!(rig.notices(), [Notice::SwitchoverRefused { reason }]);
    assert_eq!(rig.view().role, Role::Active);
}

#[test]
fn a_hung_asterisk_without_a_healthier_successor_is_started_again_in_place() {
    let mut rig = active_with(0, false);
    request_switchover(&mut rig, Cause::AsteriskHung);
    confirm_stop(&mut rig);
    assert!(is_restarted(&rig) && !is_handed_over(&rig));
}

#[test]
fn held_back_node_restarts_in_place_after_a_crash_but_allows_switchover() {
    let mut rig = active_with(0, true);
    rig.input(Input::Guard(GuardEvent::Exited { at: rig.now }));
    assert!(is_restarted(&rig) && !is_handed_over(&rig));

    let mut rig = active_with(0, true);
    request_switchover(&mut rig, Cause::Switchover);
    confirm_stop(&mut rig);
    assert!(is_handed_over(&rig));
}

#[test]
fn held_back_standby_does_not_bid_when_the_active_is_silent() {
    let bids_after = |is_held_back| {
        let mut rig = NodeHarness::hot_standby(3);
        rig.input(Input::Condition(Condition {
            is_ready: true,
            is_api_reachable: true,
            rank: 0,
            is_held_back,
        }));
        for _ in 0..30 {
            rig.advance_ms(50);
            rig.receive(2, Epoch(5), Body::Hello);
        }
        rig.view().epoch.is_some()
    };
    assert!(bids_after(false));
    assert!(!bids_after(true));
}

#[test]
fn held_back_node_still_bids_at_first_start() {
    let mut rig = NodeHarness::standby(3);
    rig.input(Input::Condition(Condition {
        is_ready: true,
        is_api_reachable: true,
        rank: 0,
        is_held_back: true,
    }));
    rig.advance_ms(100);
    assert!(rig.view().epoch.is_some());
}
