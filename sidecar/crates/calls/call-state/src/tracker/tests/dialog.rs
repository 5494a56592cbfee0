//! The old dialog looks as before to the phone: addresses, port, sequence numbers, routes, payload types.

use super::*;
use crate::relay::OutgoingMessage;

const PUBLIC: &str = "203.0.113.7";

/// The legs of a call that the PBX has answered with these headers and this body, after it has sent `early` in the early dialog.
fn answered(early: Option<&str>, more: &str) -> Vec<Leg> {
    let mut active = tracker(active(1));
    let (alice, pbx) = ("<sip:alice@h>;tag=a", "<sip:500@h>;tag=p1");
    let invite = "CSeq: 7 INVITE\r\nContact: <sip:alice@192.0.2.21>";
    capture(
        &mut active,
        ALICE,
        PBX,
        &message(
            "INVITE sip:500@h SIP/2.0",
            alice,
            "<sip:500@h>",
            "1",
            invite,
        ),
    );
    if let Some(more) = early {
        capture(
            &mut active,
            PBX,
            ALICE,
            &message("UPDATE sip:alice SIP/2.0", pbx, alice, "1", more),
        );
    }
    let ok = message(
        "SIP/2.0 200 OK",
        alice,
        pbx,
        "1",
        &format!("CSeq: 7 INVITE\r\n{more}"),
    );
    capture(&mut active, PBX, ALICE, &ok);
    let update = ChannelUpdate {
        application: Application::example("Echo", "").map(Box::new),
        ..bridged("x.1", "alice")
    };
    active.on_channel_update(at(0), "1", &update);
    active.greeting().remove(0).legs
}

/// The re-INVITE that the leg's phone gets.
fn reinvite(legs: Vec<Leg>) -> String {
    let (mut successor, steps) = promoted_with(legs);
    accept_reinvite(
        &mut successor,
        ALICE,
        &redial(&steps).first.dial_string,
        "1",
    )
}

#[test]
fn behind_nat_the_reinvite_names_the_public_address() {
    let sdp =
        format!("v=0\r\no=- 1 1 IN IP4 {PUBLIC}\r\nc=IN IP4 {PUBLIC}\r\nm=audio 4000 RTP/AVP 0");
    let invite = reinvite(answered(
        None,
        &format!("Contact: <sip:{PUBLIC}:5070>\r\n\r\n{sdp}"),
    ));
    assert!(
        !invite.contains("192.0.2.50;") && !invite.contains("IP4 192.0.2.50"),
        "{invite}"
    );
    assert!(
        invite.contains(&format!("Contact: <sip:p1@{PUBLIC}:5070>")),
        "{invite}"
    );
    assert!(
        invite.contains(&format!("c=IN IP4 {PUBLIC}\r\n")),
        "{invite}"
    );
}

/// A new active in a pod, with Alice's leg, whose Contact is `contact`.
fn new_pod(contact: &str) -> Tracker {
    let mut legs = answered(None, "Contact: <sip:192.0.2.50>");
    legs[0].remote_target = format!("sip:alice@{contact}").into();
    let own = PBX.parse::<SocketAddr>().unwrap().ip();
    let mut pod = Tracker::at_pod_address(own);
    let batch = Batch {
        legs,
        ..Batch::default()
    };
    pod.on_batch(at(0), batch);
    pod.on_role_change(at(15), active(2));
    pod
}

/// Returns the requests that one from the PBX of a [`new_pod`] gives.
fn at_new_pod(contact: &str) -> impl FnMut(Option<(&str, &str)>, &str) -> Vec<OutgoingMessage> {
    let mut pod = new_pod(contact);
    run(&mut pod, at(30));
    move |response, method| {
        if let Some((from, text)) = response {
            pod.on_datagram(at(40), from.parse().unwrap(), text.as_bytes());
            steps(&mut pod, at(40));
        }
        let tag = if method == "INVITE" { "" } else { ";tag=p1" };
        let request = format!(
            "{method} sip:x SIP/2.0\r\nVia: SIP/2.0/UDP {PBX};branch=z9hG4bK{method}\r\nRoute: <sip:p1@{RELAY};lr>\r\n\
             From: <sip:pbx>;tag=n\r\nTo: <sip:x>{tag}\r\nCall-ID: new\r\nCSeq: 5 {method}\r\nContact: <sip:pbx@{PBX}>\r\n\r\n"
        );
        pod.on_datagram(at(40), PBX.parse().unwrap(), request.as_bytes());
        let sent = steps(&mut pod, at(40)).into_iter();
        sent.filter_map(|step| match step {
            Step::Send(it) => Some(*it),
            _ => None,
        })
        .collect()
    }
}

fn destinations(sent: &[OutgoingMessage]) -> Vec<String> {
    sent.iter().map(|it| it.to.to_string()).collect()
}

#[test]
fn a_pod_also_asks_at_the_contact_of_a_masqueraded_phone_and_keeps_the_address_that_answers() {
    const CONTACT: &str = "198.51.100.7:5100";
    for answering in [CONTACT, ALICE] {
        let mut relay = at_new_pod(CONTACT);
        let invites = relay(None, "INVITE");
        assert_eq!(destinations(&invites), [CONTACT, ALICE]);
        let ok = invites[0].message.response(200, "OK").text();
        let acks = relay(Some((answering, &ok)), "ACK");
        assert_eq!(destinations(&acks), [answering]);
    }
}

#[test]
fn a_pod_also_ends_a_lost_call_at_the_contact_of_a_masqueraded_phone() {
    const CONTACT: &str = "198.51.100.7:5100";
    // The PBX does not dial, so the call is given up.
    let steps = run(&mut new_pod(CONTACT), at(35_000));
    let hops = steps.iter().filter_map(|step| match step {
        Step::Teardown(leg) => Some(leg.next_hop.to_string()),
        _ => None,
    });
    assert_eq!(hops.take(2).collect::<Vec<_>>(), [ALICE, CONTACT]);
}

#[test]
fn a_refusal_from_the_contacts_address_does_not_end_the_call() {
    const CONTACT: &str = "198.51.100.7:5100";
    let mut relay = at_new_pod(CONTACT);
    let refusal = relay(None, "INVITE")[0].message.response(481, "No").text();
    let repeated = relay(Some((CONTACT, &refusal)), "INVITE");
    assert_eq!(destinations(&repeated), [CONTACT, ALICE]);
}

#[test]
fn a_pod_asks_at_no_contact_that_cannot_be_the_phones() {
    for contact in [
        "127.0.0.1:15060",
        "0.0.0.0",
        "224.0.0.1",
        "192.168.1.20",
        PBX,
        "[2001:db8::1]",
    ] {
        let invites = at_new_pod(contact)(None, "INVITE");
        assert_eq!(destinations(&invites), [ALICE], "{contact}");
    }
}

#[test]
fn the_port_of_a_second_transport_is_that_of_its_contact() {
    let legs = answered(None, "Contact: <sip:192.0.2.50:5070>");
    assert_eq!(legs[0].local_address.port(), 5070);
}

#[test]
fn cseq_goes_on_after_an_update_in_the_early_dialog() {
    let invite = reinvite(answered(
        Some("CSeq: 20000 UPDATE"),
        "Contact: <sip:192.0.2.50>",
    ));
    assert!(invite.contains("\r\nCSeq: 21000 INVITE\r\n"), "{invite}");
}

#[test]
fn a_strict_router_gets_its_own_uri_and_the_target_as_the_last_route() {
    let mut legs = answered(None, "Contact: <sip:192.0.2.50>");
    legs[0].routes = vec!["<sip:192.0.2.21>".into(), "<sip:b;lr>".into()];
    let bye = String::from_utf8(legs[0].teardown_message(legs[0].local_address)).unwrap();
    for request in [bye, reinvite(legs)] {
        assert!(
            request.contains("E sip:192.0.2.21 SIP/2.0\r\n"),
            "{request}"
        );
        assert!(
            request.contains("Route: <sip:b;lr>\r\nRoute: <sip:alice@192.0.2.21>\r\n"),
            "{request}"
        );
    }
}

#[test]
fn a_challenged_bye_is_relayed_again() {
    let mut successor = recovered();
    for (number, status, legs) in [
        (6, "407 Proxy Authentication Required", 2),
        (7, "200 OK", 1),
    ] {
        let bye = asked(&mut successor, number, "BYE", "\r\n");
        let (_, headers) = bye.split_once("\r\n").unwrap();
        capture(
            &mut successor,
            ALICE,
            PBX,
            &format!("SIP/2.0 {status}\r\n{headers}"),
        );
        assert_eq!(sent(&steps(&mut successor, at(30))).1, PBX);
        assert_eq!(successor.legs(), legs);
    }
}

#[test]
fn only_other_dialogs_get_their_481_and_the_hold_ends_with_the_last_call() {
    let mut successor = recovered();
    successor.gap.learning_until = None;
    let refusal = |id| {
        let (from, to) = ("<sip:alice@h>;tag=a", "<sip:500@h>;tag=p1");
        message(
            "SIP/2.0 481 Call/Transaction Does Not Exist",
            from,
            to,
            id,
            "CSeq: 9 INVITE",
        )
    };
    capture(&mut successor, PBX, ALICE, &refusal("1"));
    assert_eq!(steps(&mut successor, at(30)), []);
    capture(&mut successor, PBX, ALICE, &refusal("other"));
    let (from, to, text) = sent(&steps(&mut successor, at(30)));
    assert!(
        from == PBX && to == ALICE && text.starts_with("SIP/2.0 481 Unknown"),
        "{text}"
    );
    assert_eq!(successor.next_step(at(250)), Some(Step::PassInvites));
    assert_eq!(successor.next_deadline(), Some(at(5015)));
    assert_eq!(successor.next_step(at(5015)), Some(Step::Hold481));
    for _ in 0..2 {
        successor.on_channel_list(at(6000), &BTreeSet::new());
    }
    steps(&mut successor, at(6000));
    assert_eq!(successor.next_deadline(), None);
}

#[test]
fn the_relay_passes_on_no_request_that_the_pbxs_rules_refuse() {
    let bye_with = |is_permit| {
        let mut successor = recovered();
        let alice = ALICE.parse::<std::net::SocketAddr>().unwrap().ip();
        successor.set_senders(vec![
            ("0.0.0.0/0".parse().unwrap(), false),
            (alice.into(), is_permit),
        ]);
        sent_texts(&phone_request(&mut successor, at(100), "BYE", "")).len()
    };
    assert_eq!([true, false].map(bye_with), [1, 0]);
}
