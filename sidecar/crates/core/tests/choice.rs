//! Whom a move goes to, and which moves are not made: health decides with the rank, people hold unplanned moves back.

use pbx_core::{
    Body, Cause, Command, Condition, Effect, Epoch, GuardEvent, Input, Notice, Role, Suppression,
};
use pbx_model::rig::Rig;

fn active_with(rank: u8, is_held_back: bool) -> Rig {
    let mut rig = Rig::active();
    rig.input(Input::Condition(Condition {
        is_ready: true,
        is_api_reachable: true,
        rank,
        is_held_back,
    }));
    rig
}

fn ask(rig: &mut Rig, cause: Cause) {
    rig.input(Input::Command(Command::Switchover { to: None, cause }));
}

/// The guard confirms, and nothing else happened meanwhile.
fn stopped(rig: &mut Rig) {
    assert!(rig.effects.contains(&Effect::Stop), "{:?}", rig.effects);
    rig.input(Input::Guard(GuardEvent::Stopped));
}

fn is_handed_over(rig: &Rig) -> bool {
    rig.sent()
        .any(|sent| matches!(sent.body, Body::Handover { .. }))
}

fn is_restarted(rig: &Rig) -> bool {
    let is_restart = |effect: &Effect| matches!(effect, Effect::RestartInPlace { .. });
    rig.effects.iter().any(is_restart)
}

#[test]
fn a_sick_active_hands_over_to_a_healthier_node() {
    let mut rig = active_with(3, false);
    ask(&mut rig, Cause::HealthFailed);
    stopped(&mut rig);
    assert!(is_handed_over(&rig));
}

#[test]
fn a_node_as_sick_as_the_active_is_no_heir_of_a_move_for_health() {
    let mut rig = active_with(0, false);
    ask(&mut rig, Cause::HealthFailed);
    let reason = Suppression::HeirSicker;
    assert_eq!(rig.notices(), [Notice::SwitchoverRefused { reason }]);
    assert_eq!(rig.view().role, Role::Active);
}

#[test]
fn a_hung_asterisk_without_a_healthier_heir_is_started_again_in_place() {
    let mut rig = active_with(0, false);
    ask(&mut rig, Cause::AsteriskHung);
    stopped(&mut rig);
    assert!(is_restarted(&rig) && !is_handed_over(&rig));
}

#[test]
fn held_back_a_crash_is_mended_in_place_and_a_switchover_still_moves() {
    let mut rig = active_with(0, true);
    rig.input(Input::Guard(GuardEvent::Exited { at: rig.now }));
    assert!(is_restarted(&rig) && !is_handed_over(&rig));

    let mut rig = active_with(0, true);
    ask(&mut rig, Cause::Switchover);
    stopped(&mut rig);
    assert!(is_handed_over(&rig));
}

#[test]
fn held_back_a_standby_does_not_bid_for_a_silent_active() {
    let bids_after = |is_held_back| {
        let mut rig = Rig::hot_standby(3);
        rig.input(Input::Condition(Condition {
            is_ready: true,
            is_api_reachable: true,
            rank: 0,
            is_held_back,
        }));
        for _ in 0..30 {
            rig.pass(50);
            rig.hear(2, Epoch(5), Body::Hello);
        }
        rig.view().epoch.is_some()
    };
    assert!(bids_after(false));
    assert!(!bids_after(true));
}

#[test]
fn held_back_the_first_start_goes_on() {
    let mut rig = Rig::standby(3);
    rig.input(Input::Condition(Condition {
        is_ready: true,
        is_api_reachable: true,
        rank: 0,
        is_held_back: true,
    }));
    rig.pass(100);
    assert!(rig.view().epoch.is_some());
}
