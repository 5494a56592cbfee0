//! Each call of a dead PBX gets one record, and a call that has ended gets none.

use super::*;
use crate::snapshot::{ChannelSnapshot, OutboundCall};

#[test]
fn records_and_counts_outlive_a_boot_that_ends_during_the_recovery() {
    let mut legs = legs_of_call();
    for leg in &mut legs {
        leg.answered_at = 100;
    }
    let (mut successor, mut all) = promoted_with(legs);
    successor.on_dial_failed(at(15), &redial(&all).leg);
    successor.on_pbx_started(at(2000));
    for second in 2..30 {
        all.extend(steps(&mut successor, at(second * 1000)));
    }
    all.retain(|step| matches!(step, Step::Lost(_) | Step::WriteCdrs(_)));
    assert!(
        matches!(&all[..], [Step::Lost(loss), Step::WriteCdrs(cdrs)] if loss.is_promotion && cdrs.len() == 1),
        "{all:?}"
    );
}

#[test]
fn a_channel_that_has_hung_up_gets_no_second_record_while_its_bye_waits_for_the_ack() {
    for (has_hung_up, expected) in [(false, 1), (true, 0)] {
        let mut primary = tracker(active(1));
        primary.set_clock(100);
        call(&mut primary, "1");
        for call_id in ["1", "1-out"] {
            let update = ChannelUpdate {
                linkedid: "x.1".into(),
                has_hung_up,
                ..ChannelUpdate::default()
            };
            primary.on_channel_update(at(0), call_id, &update);
        }
        let (mut successor, mut all) = promoted_with(primary.greeting().remove(0).legs);
        for second in 2..30 {
            all.extend(steps(&mut successor, at(second * 1000)));
        }
        all.retain(|step| matches!(step, Step::WriteCdrs(_)));
        assert_eq!(all.len(), expected, "{all:?}");
    }
}

#[test]
fn the_time_before_a_transfer_is_billed_again_only_if_no_record_has_it() {
    for (has_record, expected) in [(true, (160, 40)), (false, (100, 100))] {
        let mut primary = tracker(active(1));
        primary.set_clock(100);
        call(&mut primary, "1");
        for (clock, is_first) in [(100, false), (160, true), (170, true)] {
            primary.set_clock(clock);
            let update = ChannelUpdate {
                linkedid: "x.1".into(),
                snapshot: Some(Arc::new(ChannelSnapshot {
                    is_first,
                    in_record_of: if has_record && !is_first { "a" } else { "" }.into(),
                    ..ChannelSnapshot::default()
                })),
                ..ChannelUpdate::default()
            };
            primary.on_channel_update(at(0), "1-out", &update);
        }
        hang_up(&mut primary);
        let cdrs = crate::cdr::build_cdrs(primary.greeting()[0].legs.iter(), 200);
        let seconds: Vec<_> = cdrs.iter().map(|it| (it.answered_at, it.billsec)).collect();
        assert_eq!(seconds, [expected]);
    }
}

#[test]
fn a_number_that_a_local_channel_has_dialled_gets_its_own_record() {
    let mut legs = legs_of_call();
    for leg in &mut legs {
        leg.answered_at = 100;
        leg.snapshot = Some(Arc::new(ChannelSnapshot {
            is_first: leg.is_caller,
            extension: "201".into(),
            outbound_call: (!leg.is_caller).then(|| OutboundCall {
                to: "5550100".into(),
                ..OutboundCall::default()
            }),
            ..ChannelSnapshot::default()
        }));
    }
    let cdrs = crate::cdr::build_cdrs(legs.iter(), 160);
    let billed: Vec<_> = cdrs.iter().map(|it| (&*it.to, it.billsec)).collect();
    assert_eq!(billed, [("201", 60), ("5550100", 60)]);
}

/// Alice hangs up; Bob's leg stays.
fn hang_up(tracker: &mut Tracker) {
    let (from, to) = ("<sip:alice@h>;tag=a", "<sip:500@h>;tag=p1");
    capture(
        tracker,
        ALICE,
        PBX,
        &message("BYE sip:500@h SIP/2.0", from, to, "1", "CSeq: 8 BYE"),
    );
}

#[test]
fn a_standby_that_reconnects_brings_no_ended_leg_back() {
    let (mut primary, mut standby) = pair();
    primary.on_closed(1);
    hang_up(&mut primary);
    primary.on_opened(at(10), 1, standby.greeting());
    replicate(&mut primary, &mut standby, at(20));
    assert_eq!((primary.legs(), standby.legs()), (1, 1));
}

#[test]
fn a_late_peer_brings_no_ended_leg_back_to_a_restarted_sidecar() {
    let (peer, mut restarted) = (pair().1, tracker(active(1)));
    restarted.on_opened(at(0), 1, peer.greeting());
    hang_up(&mut restarted);
    restarted.on_opened(at(10), 2, peer.greeting());
    assert_eq!(restarted.legs(), 1);
}

#[test]
fn a_leg_that_ended_while_the_sidecar_was_away_goes_with_the_first_channel_list() {
    let (peer, channels) = (pair().1, ["1-out".into()].into());
    let [mut early, mut late] = [(); 2].map(|()| tracker(active(1)));
    early.on_channel_list(at(0), &channels);
    for restarted in [&mut early, &mut late] {
        restarted.on_opened(at(0), 1, peer.greeting());
    }
    late.on_channel_list(at(0), &channels);
    assert_eq!((early.legs(), late.legs()), (1, 1));
}

#[test]
fn no_calls_are_reported_only_on_recent_word_of_an_active_that_tracks_them() {
    for (is_tracking, promoted_ms, is_reported) in [
        (true, 60_000, true),
        (true, 80_000, false),
        (false, 10, false),
    ] {
        let (mut primary, mut standby) = (tracker(active(1)), tracker(RoleState::default()));
        primary.on_opened(at(0), 1, Vec::new());
        if is_tracking {
            primary.confirm_tracking();
        }
        replicate(&mut primary, &mut standby, at(5));
        standby.on_role_change(at(promoted_ms), active(2));
        let steps = steps(&mut standby, at(promoted_ms));
        assert_eq!(
            matches!(steps[..], [Step::Lost(CallLoss { calls: 0, .. })]),
            is_reported,
            "{steps:?}"
        );
    }
}

/// The seconds of each record, when one party of a call waits while the other consults.
fn billed_in_consultation(waiting: &str, consulting: &str) -> Vec<u64> {
    let mut primary = tracker(active(1));
    for (clock, id) in [(100, "1"), (160, "2")] {
        primary.set_clock(clock);
        call(&mut primary, id);
    }
    let held = ChannelSnapshot {
        held_by: Some("consultation".into()),
        ..ChannelSnapshot::default()
    };
    let agent = ChannelSnapshot {
        is_first: true,
        ..ChannelSnapshot::default()
    };
    for (id, linkedid, snapshot) in [
        (waiting, "held", held),
        (consulting, "consultation", agent),
        ("2-out", "consultation", ChannelSnapshot::default()),
    ] {
        let update = ChannelUpdate {
            linkedid: linkedid.into(),
            snapshot: Some(Arc::new(snapshot)),
            ..ChannelUpdate::default()
        };
        primary.on_channel_update(at(0), id, &update);
    }
    let greeting = primary.greeting();
    let cdrs = crate::cdr::build_cdrs(
        greeting[0].legs.iter().filter(|it| &*it.call_id != "2"),
        200,
    );
    cdrs.iter().map(|it| it.billsec).collect()
}

#[test]
fn a_called_phones_consultation_is_billed_from_its_own_answer() {
    assert_eq!(billed_in_consultation("1", "1-out"), [40, 100]);
}

#[test]
fn an_outside_party_who_waits_for_its_callers_consultation_is_billed_once() {
    assert_eq!(billed_in_consultation("1-out", "1"), [100]);
}
