//! Which device gets a call back, what is reset and when, and faxes.

use super::*;
use crate::connection::ProbeOutcome;

/// Alice's phone registers with these further headers.
pub(super) fn register(tracker: &mut Tracker, from: &str, more: &str) -> Vec<Step> {
    let more = format!("CSeq: 1 REGISTER\r\nm: <sip:desk@10.0.0.5>{more}");
    let text = |start| message(start, "<sip:alice@h>", "<sip:alice@h>", "r", &more);
    over_tls(tracker, from, false, &text("REGISTER sip:h SIP/2.0"));
    over_tls(tracker, from, true, &text("SIP/2.0 200 OK"))
}

fn is_dialled(steps: &[Step]) -> bool {
    steps.iter().any(|it| matches!(it, Step::Dial(_)))
}

#[test]
fn another_device_behind_the_same_router_does_not_get_the_call() {
    let mut tracker = lost_tls_call();
    for more in ["\r\nUser-Agent: other", ";expires=0"] {
        assert_eq!(register(&mut tracker, "192.0.2.21:1", more), []);
    }
    assert!(is_dialled(&register(
        &mut tracker,
        "192.0.2.21:2",
        ";+sip.instance=1"
    )));
}

#[test]
fn a_registration_counts_while_the_pbx_boots_and_ends_with_that_pbx() {
    let mut tracker = lost_tls_call();
    tracker.on_pbx_ended(at(0));
    register(&mut tracker, "192.0.2.21:1", "");
    tracker.on_pbx_started(at(0));
    assert!(is_dialled(&steps(&mut tracker, at(0))));
    assert!(!is_dialled(&restart_pbx(&mut tracker, at(0))));
}

#[test]
fn neither_an_outside_number_nor_a_spy_is_rung_again() {
    let rings = |change: fn(&mut Leg)| {
        let mut tracker = lost_tls_call();
        tracker.set_settings(recovery::Settings {
            rings_again: true,
            has_fallback: true,
            ..recovery::Settings::default()
        });
        tracker.store.update(&"1 p".into(), |leg| {
            leg.connection.as_mut().unwrap().supports_replaces = false;
            change(leg);
        });
        restart_pbx(&mut tracker, at(0));
        is_dialled(&register(&mut tracker, "192.0.2.21:1", ""))
    };
    assert!(rings(|_| {}));
    assert!(!rings(|leg| leg.remote = "<sip:5550100@h>".into()));
    assert!(!rings(|leg| {
        leg.application = None;
        leg.snapshot = serde_json::from_str(r#"{"step": {"application": "ChanSpy"}}"#).unwrap();
    }));
}

#[test]
fn connections_of_calls_are_reset_first_and_a_thousand_others_within_four_seconds() {
    let pair = |local: u16, remote: u16| {
        (
            SocketAddr::from(([192, 0, 2, 50], local)),
            SocketAddr::from(([192, 0, 2, 21], remote)),
        )
    };
    let (mut primary, mut successor) = (lost_tls_call(), tracker(RoleState::default()));
    primary.set_connections(
        (5000..6000)
            .map(|port| pair(5060, port))
            .chain([pair(8089, 1)])
            .collect(),
    );
    primary.on_opened(at(0), 1, Vec::new());
    replicate(&mut primary, &mut successor, at(5));
    successor.on_role_change(at(0), active(2));
    let mut resets = |ms| {
        let mut steps = steps(&mut successor, at(ms));
        steps.retain(|it| matches!(it, Step::ResetConnection(_)));
        steps
    };
    assert_eq!(resets(0), [Step::ResetConnection(pair(5060, 5060))]);
    assert_eq!(resets(250), [Step::ResetConnection(pair(8089, 1))]);
    assert_eq!(resets(550).len(), 100);
    assert!(resets(4000).contains(&Step::ResetConnection(pair(5060, 5999))));
}

#[test]
fn a_fax_ends_at_once() {
    let mut legs = legs_of_call();
    assert!(!crate::sdp::is_fax(
        "m=audio 4000 RTP/AVP 0\r\nm=image 0 udptl t38"
    ));
    legs[1].is_fax = crate::sdp::is_fax("m=audio 0 RTP/AVP 0\r\nm=image 4000 udptl t38");
    let (_, steps) = promoted_with(legs);
    assert_eq!(steps[0], Step::Unrecoverable(Unrecoverable::Fax));
    assert_eq!(byes(&steps).len(), 2);
}

#[test]
fn a_restarted_sidecar_takes_up_an_unfinished_recovery() {
    let (mut successor, dialled) = promoted_with(legs_of_call());
    accept_reinvite(&mut successor, ALICE, &dial_strings(&dialled)[0], "1");
    let (mut restarted, _) = promoted_with(Vec::new());
    restarted.on_opened(at(30), 1, successor.store.batches(2));
    let steps = steps(&mut restarted, at(30));
    assert!(sent(&steps).2.starts_with("BYE sip:pbx@"), "{steps:?}");
    assert!(dial_strings(&steps).contains(&dial_strings(&dialled)[1]));
}

#[test]
fn a_bye_that_may_have_overtaken_the_answer_is_repeated_at_the_ack() {
    let (mut successor, dialled) = promoted_with(legs_of_call());
    accept_reinvite(&mut successor, ALICE, &dial_strings(&dialled)[0], "1");
    steps(&mut successor, at(21));
    let leg = successor.store.get(&redial(&dialled).leg).unwrap().clone();
    successor.recovery.hang_up_channel(&leg);
    let bye = sent(&steps(&mut successor, at(22)));
    let (from, to) = ("<sip:pbx>;tag=n1", "<sip:x>;tag=p1");
    let ack = message("ACK sip:x SIP/2.0", from, to, "new1", "CSeq: 5 ACK");
    successor.on_datagram(at(23), PBX.parse().unwrap(), ack.as_bytes());
    assert!(bye.2.starts_with("BYE "), "{bye:?}");
    assert_eq!(sent(&steps(&mut successor, at(23))), bye);
}

#[test]
fn a_bye_during_the_wait_is_a_hangup_unless_the_pbx_has_caused_it() {
    for is_refused in [false, true] {
        let mut tracker = lost_tls_call();
        let mut send = |is_out, start, cseq| {
            let text = message(start, "<sip:alice@h>;tag=a", "<sip:5@h>;tag=p", "1", cseq);
            over_tls(&mut tracker, "192.0.2.21:1", is_out, &text);
        };
        if is_refused {
            send(true, "SIP/2.0 481 Unknown", "CSeq: 2 INVITE");
        }
        send(false, "BYE sip:h SIP/2.0", "CSeq: 3 BYE");
        let steps = register(&mut tracker, "192.0.2.21:1", "");
        let rings = steps
            .iter()
            .any(|it| matches!(it, Step::Dial(redial) if redial.first.rings()));
        assert_eq!((rings, tracker.legs()), (is_refused, is_refused.into()));
    }
}

#[test]
fn a_dialog_is_replaced_once_a_peer_or_a_quorum_has_answered() {
    let (journal, peer) = (0, 1);
    for is_answered_by_peer in [true, false] {
        let mut tracker = lost_tls_call();
        tracker.set_journal_seat(journal);
        tracker.on_opened(at(0), journal, Vec::new());
        tracker.set_acknowledged_at(at(1));
        tracker.recovery.on_registered(at(0));
        tracker.store.update_connection(&"1 p".into(), |it| {
            it.new_remote = "192.0.2.21:4".parse().ok();
        });
        assert!(!is_dialled(&steps(&mut tracker, at(10))));
        assert!(!is_dialled(&steps(&mut tracker, at(60_000))));
        if is_answered_by_peer {
            tracker.on_opened(at(60_000), peer, Vec::new());
        } else {
            tracker.set_acknowledged_at(at(10));
        }
        assert!(is_dialled(&steps(&mut tracker, at(60_005))));
    }
}

#[test]
fn connections_that_only_a_cut_off_predecessor_knew_are_reset_when_it_returns() {
    let pair = |port: u16| {
        (
            PBX.parse().unwrap(),
            SocketAddr::from(([192, 0, 2, 77], port)),
        )
    };
    let (mut predecessor, mut successor) = super::pair();
    predecessor.set_connections(vec![pair(1)]);
    replicate(&mut predecessor, &mut successor, at(10));
    predecessor.set_connections(vec![pair(1), pair(2)]);
    predecessor.on_role_change(at(100), RoleState::default());
    successor.on_role_change(at(100), active(2));
    for ms in [400, 1000, 4000] {
        steps(&mut successor, at(ms));
    }
    successor.on_opened(at(7000), 0, predecessor.greeting_at(at(7000)));
    let mut resets = steps(&mut successor, at(7300));
    resets.retain(|it| matches!(it, Step::ResetConnection(_)));
    assert_eq!(resets, [Step::ResetConnection(pair(2))]);
}

/// Bob talks to Alice, whose connection is lost. He is in his wait when `meanwhile` happens. Returns the steps at her registration.
fn after_wait(meanwhile: impl FnOnce(&mut Tracker)) -> Vec<Step> {
    let mut legs = legs_of_call();
    legs[0] = Leg {
        application: None,
        ..lost_tls_call().store.get("1 p").unwrap().clone()
    };
    let (mut tracker, _) = promoted_with(legs);
    tracker.on_probed(at(16), ALICE.parse().unwrap(), ProbeOutcome::Closed);
    let wait = steps(&mut tracker, at(1015)).into_iter();
    let wait: Vec<_> = wait.filter(|it| matches!(it, Step::Dial(_))).collect();
    assert_eq!(redial(&wait).destination, Destination::Wait);
    accept_reinvite(&mut tracker, BOB, &redial(&wait).first.dial_string, "1");
    steps(&mut tracker, at(1020));
    assert!(tracker.recovery.is_waiting("1-out q1"));
    meanwhile(&mut tracker);
    let registered = register(&mut tracker, "192.0.2.21:1", "");
    [registered, steps(&mut tracker, at(2100))].concat()
}

#[test]
fn the_channel_in_which_a_party_waits_does_not_change_its_call() {
    let ended = ChannelUpdate {
        linkedid: "new1".into(),
        has_hung_up: true,
        ..ChannelUpdate::default()
    };
    let expected = after_wait(|_| {});
    assert!(is_dialled(&expected), "{expected:?}");
    for update in [ended, bridged("y.1", "bob")] {
        let found = after_wait(|it| it.on_channel_update(at(1020), "new1", &update));
        assert_eq!(found, expected);
    }
}

#[test]
fn a_call_that_cannot_be_dialled_after_its_wait_is_described() {
    let steps = after_wait(|it| it.store.update(&"1-out q1".into(), |it| it.endpoint = None));
    let described = steps.iter().find_map(|step| match step {
        Step::Undialable(call) => Some(call),
        _ => None,
    });
    let bob = r#"Call-ID "1-out", call Some("x.1"), endpoint None"#;
    assert!(described.is_some_and(|it| it.contains(bob)), "{steps:?}");
    assert!(steps.contains(&Step::Unrecoverable(Unrecoverable::StateUnknown)));
}
