//! Tracker tests: calls between phones and an Asterisk with two addresses, and their takeover by another node.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use proptest::prelude::*;

use super::*;
use crate::application::Application;
use crate::cdr::Cdr;
use crate::hep::tests::packet;
use crate::hep::{self, HepPacket};
use crate::leg_store::Batch;
use crate::message::Message;
use crate::redial::{Destination, Party, Redial};

mod audio;
mod billing;
mod connections;
mod dialog;
mod external_address;
mod gap;
mod lag;
mod mute;
mod plan;
mod predecessor;
mod privacy;
mod route;
mod simulation;
mod timeouts;
mod traffic_wait;
mod unanswered;

const PBX: &str = "192.0.2.50:5060";
const ALICE: &str = "192.0.2.21:5060";
const BOB: &str = "192.0.2.22:5062";

/// A moment of a test.
const fn at(ms: u64) -> BootTime {
    BootTime(1_000_000_000 + ms * 1_000_000)
}

fn active(epoch: u64) -> RoleState {
    RoleState {
        is_active: true,
        epoch,
    }
}

fn tracker(role: RoleState) -> Tracker {
    let mut tracker = Tracker::default();
    tracker.set_local_ips([PBX.parse::<SocketAddr>().unwrap().ip()].into());
    tracker.on_role_change(at(0), role);
    tracker
}

fn capture(tracker: &mut Tracker, from: &str, to: &str, text: &str) {
    let packet = packet(from.parse().unwrap(), to.parse().unwrap(), text.as_bytes());
    let decoded = hep::decode(&packet).unwrap().unwrap();
    assert!(tracker.on_hep_packet(at(0), &decoded));
}

fn message(start: &str, from: &str, to: &str, id: &str, more: &str) -> String {
    format!("{start}\r\nFrom: {from}\r\nTo: {to}\r\nCall-ID: {id}\r\n{more}\r\n\r\n")
}

/// Alice calls 500, and Bob is called for it; both have answered.
fn call(tracker: &mut Tracker, id: &str) {
    let (alice, pbx) = ("\"A\" <sip:alice@192.0.2.50>;tag=a", "<sip:500@192.0.2.50>");
    let contact = "CSeq: 7 INVITE\r\nContact: <sip:alice@192.0.2.21:5099>";
    let start = "INVITE sip:500@192.0.2.50 SIP/2.0";
    capture(
        tracker,
        ALICE,
        PBX,
        &message(start, alice, pbx, id, contact),
    );
    let answered = format!("{pbx};tag=p{id}");
    let ok = message(
        "SIP/2.0 200 OK",
        alice,
        &answered,
        id,
        "CSeq: 7 INVITE\r\nContact: <sip:192.0.2.50>",
    );
    capture(tracker, PBX, ALICE, &ok);
    let (pbx, bob) = (
        format!("<sip:alice@192.0.2.50>;tag=q{id}"),
        "<sip:bob@192.0.2.22>",
    );
    let id = format!("{id}-out");
    let start = "INVITE sip:bob@192.0.2.22:5062 SIP/2.0";
    capture(
        tracker,
        PBX,
        BOB,
        &message(start, &pbx, bob, &id, "CSeq: 30 INVITE"),
    );
    let more = "CSeq: 30 INVITE\r\nContact: <sip:bob@192.0.2.22:5062>\r\n\
                Record-Route: <sip:1.example;lr>, <sip:192.0.2.22:5062;lr>";
    let answered = format!("{bob};tag=b");
    let ok = message("SIP/2.0 200 OK", &pbx, &answered, &id, more);
    capture(tracker, BOB, PBX, &ok);
}

/// Collects all due steps, acknowledging each batch at once.
fn steps(tracker: &mut Tracker, now: BootTime) -> Vec<Step> {
    let mut steps = Vec::new();
    while let Some(step) = tracker.next_step(now) {
        if let Step::Replicate(seat, _) = &step {
            tracker.on_sent(*seat);
        }
        // The tests in `dialog` ask for these steps themselves.
        steps.extend(
            (!matches!(
                step,
                Step::Hold481
                    | Step::TurnRefers(_)
                    | Step::TurnInvites(_)
                    | Step::DropInvites
                    | Step::PassInvites
            ))
            .then_some(step),
        );
    }
    steps
}

/// The steps of all deadlines up to `end`.
fn run(tracker: &mut Tracker, end: BootTime) -> Vec<Step> {
    let mut all = steps(tracker, at(21));
    for _ in 0..1000 {
        match tracker.next_deadline().filter(|due| *due <= end) {
            Some(due) => all.extend(steps(tracker, due)),
            None => return all,
        }
    }
    panic!("the deadline {:?} stays", tracker.next_deadline())
}

fn sent_texts(steps: &[Step]) -> Vec<String> {
    let sent = steps.iter().filter_map(|step| match step {
        Step::Send(sent) => Some(sent.message.text()),
        _ => None,
    });
    sent.collect()
}

fn replicate(from: &mut Tracker, to: &mut Tracker, now: BootTime) {
    for step in steps(from, now) {
        if let Step::Replicate(_, batch) = step {
            to.on_batch(at(0), batch);
        }
    }
}

fn byes(steps: &[Step]) -> Vec<String> {
    let byes = steps.iter().filter_map(|step| match step {
        Step::Teardown(leg) => {
            Some(String::from_utf8(leg.teardown_message(leg.local_address)).unwrap())
        }
        _ => None,
    });
    byes.collect()
}

fn bridged(call: &str, endpoint: &str) -> ChannelUpdate {
    ChannelUpdate {
        linkedid: call.into(),
        endpoint: Some(endpoint.into()),
        ..ChannelUpdate::default()
    }
}

/// An active with a call, and a standby to which it has been replicated.
fn pair() -> (Tracker, Tracker) {
    let (mut primary, mut standby) = (tracker(active(1)), tracker(RoleState::default()));
    primary.on_opened(at(0), 1, Vec::new());
    call(&mut primary, "1");
    primary.on_channel_update(at(0), "1", &bridged("x.1", "alice"));
    primary.on_channel_update(at(0), "1-out", &bridged("x.1", "bob"));
    replicate(&mut primary, &mut standby, at(5));
    assert_eq!((primary.legs(), standby.legs()), (2, 2));
    assert_eq!((primary.calls(), standby.calls()), (1, 1));
    (primary, standby)
}

/// Events come by AMI and HEP packets by UDP, in either order.
#[test]
fn legs_bridged_before_their_200_is_captured_form_one_call() {
    let mut tracker = tracker(active(1));
    tracker.on_channel_update(at(0), "1", &bridged("x.1", "alice"));
    tracker.on_channel_update(at(0), "1-out", &bridged("x.1", "bob"));
    call(&mut tracker, "1");
    assert_eq!((tracker.legs(), tracker.calls()), (2, 1));
}

#[test]
fn both_phones_of_a_lost_call_get_a_bye_in_their_own_dialog() {
    let (_, mut successor) = pair();
    successor.on_role_change(at(100), active(2));
    let steps = steps(&mut successor, at(101));
    let loss = CallLoss {
        epoch: 2,
        calls: 1,
        legs: 2,
        is_promotion: true,
        ..CallLoss::default()
    };
    assert_eq!(steps[0], Step::Lost(loss));
    let byes = byes(&steps);
    assert_eq!(byes.len(), 2, "{steps:?}");
    let (alice, bob) = (&byes[0], &byes[1]);
    for line in [
        "BYE sip:alice@192.0.2.21:5099 SIP/2.0\r\n",
        "\r\nFrom: <sip:500@192.0.2.50>;tag=p1\r\n",
        "\r\nTo: \"A\" <sip:alice@192.0.2.50>;tag=a\r\n",
        "\r\nCSeq: 1000 BYE\r\n",
    ] {
        assert!(alice.contains(line), "{line} is missing in {alice}");
    }
    for line in [
        "BYE sip:bob@192.0.2.22:5062 SIP/2.0\r\n",
        "\r\nRoute: <sip:192.0.2.22:5062;lr>\r\nRoute: <sip:1.example;lr>\r\n",
        "\r\nCSeq: 1030 BYE\r\n",
    ] {
        assert!(bob.contains(line), "{line} is missing in {bob}");
    }
    let Step::Teardown(first) = &steps[1] else {
        panic!("{steps:?}")
    };
    assert_eq!(first.next_hop, "192.0.2.21:5099".parse().unwrap());
}

#[test]
fn bye_is_retransmitted_until_response_or_timeout() {
    let (_, mut successor) = pair();
    successor.on_role_change(at(100), active(2));
    steps(&mut successor, at(101));
    assert_eq!(successor.next_step(at(500)), None);
    let answer = message(
        "SIP/2.0 200 OK",
        "<sip:500@192.0.2.50>;tag=p1",
        "<sip:alice@192.0.2.50>;tag=a",
        "1",
        "CSeq: 1000 BYE",
    );
    capture(&mut successor, ALICE, PBX, &answer);
    let again = steps(&mut successor, at(700));
    assert_eq!(again[0], Step::Ended(TeardownOutcome::Acknowledged));
    assert_eq!(byes(&again).len(), 1, "{again:?}");
    let mut rest = Vec::new();
    while let Some(due) = successor.next_deadline() {
        rest.extend(steps(&mut successor, due));
    }
    assert_eq!(byes(&rest).len(), 2, "{rest:?}");
    assert_eq!(rest.last(), Some(&Step::Ended(TeardownOutcome::TimedOut)));
    assert_eq!(successor.legs(), 0);
}

#[test]
fn a_demoted_node_sends_no_more_byes_and_the_next_successor_does() {
    let (_, mut successor) = pair();
    successor.on_role_change(at(100), active(2));
    let mut third = tracker(RoleState::default());
    successor.on_opened(at(100), 2, Vec::new());
    replicate(&mut successor, &mut third, at(106));
    successor.on_role_change(at(110), RoleState::default());
    assert_eq!(successor.next_deadline(), None);
    assert_eq!(steps(&mut successor, at(9000)), []);
    third.on_role_change(at(120), active(3));
    let steps = steps(&mut third, at(121));
    assert_eq!(byes(&steps).len(), 2);
    let is_counted = steps.iter().any(|step| matches!(step, Step::Lost(_)));
    assert!(!is_counted, "the first successor has counted it");
}

#[test]
fn ended_call_is_not_counted_as_lost() {
    let (mut primary, mut standby) = pair();
    let bye = message(
        "BYE sip:500@192.0.2.50 SIP/2.0",
        "<sip:alice@192.0.2.50>;tag=a",
        "<sip:500@192.0.2.50>;tag=p1",
        "1",
        "CSeq: 8 BYE",
    );
    capture(&mut primary, ALICE, PBX, &bye);
    // The other leg ends without a HEP packet: it is missing from two channel lists.
    primary.on_channel_list(at(0), &BTreeSet::new());
    assert_eq!(primary.legs(), 1);
    primary.on_channel_list(at(0), &BTreeSet::new());
    replicate(&mut primary, &mut standby, at(50));
    assert_eq!((primary.legs(), standby.legs()), (0, 0));
    assert_eq!((primary.calls(), standby.calls()), (0, 0));
    standby.on_role_change(at(100), active(2));
    assert_eq!(steps(&mut standby, at(5000)), []);
}

#[test]
fn calls_draining_on_old_active_are_left_alone() {
    let (mut primary, mut successor) = pair();
    assert!(primary.is_replicated());
    primary.on_handover(at(50), HandoverMode::Drain);
    assert!(!primary.is_replicated());
    replicate(&mut primary, &mut successor, at(50));
    assert!(primary.is_replicated());
    successor.on_role_change(at(100), active(2));
    assert_eq!(steps(&mut successor, at(5000)), []);
    assert_eq!(successor.legs(), 0);

    // The switchover was refused.
    let (mut primary, mut successor) = pair();
    primary.on_handover(at(50), HandoverMode::Drain);
    replicate(&mut primary, &mut successor, at(50));
    assert_eq!(primary.next_deadline(), Some(at(5050)));
    replicate(&mut primary, &mut successor, at(5050));
    successor.on_role_change(at(6000), active(2));
    assert_eq!(byes(&steps(&mut successor, at(6001))).len(), 2);
}

#[test]
fn newest_call_is_replicated_before_handover() {
    let mut primary = Tracker::new(vec![PBX.parse::<SocketAddr>().unwrap().ip()]);
    let mut successor = Tracker::new(vec![PBX.parse::<SocketAddr>().unwrap().ip()]);
    primary.set_local_ips([PBX.parse::<SocketAddr>().unwrap().ip()].into());
    primary.on_role_change(at(0), active(1));
    primary.on_opened(at(0), 1, Vec::new());
    replicate(&mut primary, &mut successor, at(5));
    call(&mut primary, "1");
    primary.on_channel_update(at(0), "1", &bridged("x.1", "alice"));
    primary.on_channel_update(at(0), "1-out", &bridged("x.1", "bob"));
    // A caller in a menu.
    call(&mut primary, "2");
    primary.on_handover(at(5), HandoverMode::Recover);
    assert_eq!(
        primary.forecast(),
        HandoverForecast {
            calls: 3,
            unrecoverable: 2
        }
    );
    let actions = steps(&mut primary, at(5));
    let is_awaited = |step: &Step| matches!(step, Step::Replicate(_, batch) if batch.needs_ack);
    assert!(actions.iter().any(is_awaited), "{actions:?}");
    for step in actions {
        if let Step::Replicate(_, batch) = step {
            successor.on_batch(at(0), batch);
        }
    }
    assert!(primary.is_replicated());
    successor.on_role_change(at(10), active(2));
    let dials = steps(&mut successor, at(10));
    let is_dial = |step: &&Step| matches!(step, Step::Dial { .. });
    assert_eq!(dials.iter().filter(is_dial).count(), 1, "{dials:?}");
}

#[test]
fn restarted_sidecar_gets_its_calls_from_a_peer() {
    let (_, peer) = pair();
    let mut restarted = tracker(active(1));
    restarted.on_opened(at(0), 1, peer.greeting());
    restarted.on_pbx_started(at(1));
    assert_eq!(restarted.legs(), 2);
    assert_eq!(byes(&steps(&mut restarted, at(50))), [""; 0]);
    // Its Asterisk dies, and is started again in place.
    restarted.on_pbx_ended(at(0));
    assert_eq!(byes(&steps(&mut restarted, at(100))), [""; 0]);
    restarted.on_pbx_started(at(600));
    assert_eq!(byes(&steps(&mut restarted, at(601))).len(), 2);
    // An active with a newer epoch has calls of its own.
    let mut newer = tracker(active(2));
    newer.on_opened(at(0), 1, peer.greeting());
    assert_eq!(newer.legs(), 0);
}

/// A quorum may raise the epoch a moment after a promotion, while no call changes.
#[test]
fn restarted_sidecar_gets_its_calls_after_epoch_was_raised() {
    let (mut primary, mut peer) = pair();
    primary.on_role_change(at(50), active(6));
    replicate(&mut primary, &mut peer, at(60));
    let mut restarted = tracker(active(6));
    restarted.on_opened(at(70), 1, peer.greeting());
    assert_eq!(restarted.legs(), 2);
}

#[test]
fn forged_contact_does_not_redirect_bye() {
    let mut tracker = tracker(active(1));
    let (from, to) = ("<sip:x@192.0.2.50>;tag=a", "<sip:500@192.0.2.50>");
    let more = "CSeq: 7 INVITE\r\nContact: <sip:victim@198.51.100.7>\r\nRecord-Route: <sip:198.51.100.8;lr>";
    let start = "INVITE sip:500@192.0.2.50 SIP/2.0";
    capture(
        &mut tracker,
        ALICE,
        PBX,
        &message(start, from, to, "1", more),
    );
    let answered = format!("{to};tag=p");
    let ok = message("SIP/2.0 200 OK", from, &answered, "1", "CSeq: 7 INVITE");
    capture(&mut tracker, PBX, ALICE, &ok);
    tracker.on_pbx_ended(at(0));
    tracker.on_pbx_started(at(1));
    let steps = steps(&mut tracker, at(2));
    let hops = steps.iter().filter_map(|step| match step {
        Step::Teardown(leg) => Some(leg.next_hop),
        _ => None,
    });
    assert_eq!(hops.collect::<Vec<_>>(), [ALICE.parse().unwrap()]);
}

/// Alice's BLF shows whether 700 is free.
fn subscribe(tracker: &mut Tracker) {
    let of = |start: &str, tag: &str, more: &str| {
        let (from, to) = ("<sip:alice@192.0.2.50>;tag=a", "<sip:700@192.0.2.50>");
        message(start, from, &format!("{to}{tag}"), "lamp", more)
    };
    let more = "CSeq: 1 SUBSCRIBE\r\nEvent: dialog;id=7\r\nContact: <sip:alice@192.0.2.21:5099>";
    capture(
        tracker,
        ALICE,
        PBX,
        &of("SUBSCRIBE sip:700@192.0.2.50 SIP/2.0", "", more),
    );
    let more = "CSeq: 1 SUBSCRIBE\r\nExpires: 600\r\nContact: <sip:192.0.2.50:5060>";
    capture(tracker, PBX, ALICE, &of("SIP/2.0 200 OK", ";tag=s1", more));
}

fn notify(state: &str, number: u32) -> String {
    let more = format!("CSeq: {number} NOTIFY\r\nSubscription-State: {state}");
    let (from, to) = (
        "<sip:700@192.0.2.50>;tag=s1",
        "<sip:alice@192.0.2.50>;tag=a",
    );
    message(
        "NOTIFY sip:alice@192.0.2.21 SIP/2.0",
        from,
        to,
        "lamp",
        &more,
    )
}

#[test]
fn blf_subscription_is_terminated_and_not_counted_as_call() {
    let (mut primary, mut successor) = (tracker(active(1)), tracker(RoleState::default()));
    primary.on_opened(at(0), 1, Vec::new());
    subscribe(&mut primary);
    capture(
        &mut primary,
        PBX,
        ALICE,
        &notify("active;expires=600", 7000),
    );
    // A subscription has no channel.
    for _ in 0..2 {
        primary.on_channel_list(at(0), &BTreeSet::new());
    }
    replicate(&mut primary, &mut successor, at(5));
    capture(
        &mut primary,
        PBX,
        ALICE,
        &notify("active;expires=600", 7001),
    );
    assert_eq!(
        steps(&mut primary, at(50)),
        [],
        "each change would be replicated"
    );
    assert_eq!(
        (
            successor.subscriptions(),
            successor.legs(),
            successor.calls()
        ),
        (1, 0, 0)
    );

    // A restarted PBX restores the subscription.
    primary.on_pbx_ended(at(0));
    primary.on_pbx_started(at(60));
    assert_eq!(steps(&mut primary, at(60)), []);

    successor.on_role_change(at(100), active(2));
    assert!(
        byes(&steps(&mut successor, at(349))).is_empty(),
        "calls come first"
    );
    let actions = byes(&steps(&mut successor, at(350)));
    assert_eq!(actions.len(), 1);
    for line in [
        "NOTIFY sip:alice@192.0.2.21:5099 SIP/2.0\r\n",
        "\r\nCSeq: 8000 NOTIFY\r\n",
        "\r\nEvent: dialog;id=7\r\nSubscription-State: terminated;reason=deactivated\r\n",
    ] {
        assert!(
            actions[0].contains(line),
            "{line} is missing in {}",
            actions[0]
        );
    }
    let answer = notify("x", 8000).replace(
        "NOTIFY sip:alice@192.0.2.21 SIP/2.0\r\n",
        "SIP/2.0 200 OK\r\n",
    );
    capture(&mut successor, ALICE, PBX, &answer);
    assert_eq!(steps(&mut successor, at(5000)), []);
    assert_eq!(successor.subscriptions(), 0);

    // It ends as any other.
    capture(
        &mut primary,
        PBX,
        ALICE,
        &notify("terminated;reason=timeout", 7002),
    );
    assert_eq!(primary.subscriptions(), 0);
}

#[test]
fn batch_ignores_unknown_json_fields() {
    let (_, peer) = pair();
    let batch = peer.greeting().remove(0);
    let mut json = serde_json::to_value(&batch).unwrap();
    json["legs"][0]["colour"] = "blue".into();
    assert_eq!(serde_json::from_value::<Batch>(json).unwrap(), batch);
}

/// A standby with recovery enabled that has received the active's calls.
fn successor() -> Tracker {
    let (mut primary, _) = pair();
    let mut successor = Tracker::new(vec![PBX.parse::<SocketAddr>().unwrap().ip()]);
    successor.set_local_ips([PBX.parse::<SocketAddr>().unwrap().ip()].into());
    primary.on_opened(at(5), 1, Vec::new());
    replicate(&mut primary, &mut successor, at(10));
    successor
}

/// Alice's leg and Bob's.
fn legs_of_call() -> Vec<Leg> {
    pair().0.greeting().remove(0).legs
}

/// A standby that has received these legs, and its steps after its promotion.
fn promoted_with(legs: Vec<Leg>) -> (Tracker, Vec<Step>) {
    promoted_at(0, legs)
}

fn promoted_at(unix_time: u64, legs: Vec<Leg>) -> (Tracker, Vec<Step>) {
    let local_ip = PBX.parse::<SocketAddr>().unwrap().ip();
    let mut successor = Tracker::new(vec![local_ip]);
    successor.set_local_ips([local_ip].into());
    successor.on_batch(
        at(0),
        Batch {
            legs,
            ..Batch::default()
        },
    );
    successor.set_clock(unix_time);
    successor.on_role_change(at(15), active(2));
    let steps = [at(15), at(16)].map(|now| steps(&mut successor, now));
    (successor, steps.concat())
}

/// The same for Alice alone, in an application.
fn promoted_in(application: Application) -> (Tracker, Vec<Step>) {
    let mut leg = legs_of_call().remove(0);
    leg.application = Some(Box::new(application));
    promoted_with(vec![leg])
}

fn redial(steps: &[Step]) -> &Redial {
    match steps {
        [Step::Dial(redial)] => redial,
        _ => panic!("{steps:?}"),
    }
}

fn dial_strings(steps: &[Step]) -> [String; 2] {
    let mut dial_strings = steps.iter().filter_map(|step| match step {
        Step::Dial(redial) => match &redial.destination {
            Destination::Partner(second) => {
                Some([redial.first.dial_string.clone(), second.dial_string.clone()])
            }
            _ => None,
        },
        _ => None,
    });
    let found = dial_strings.next().unwrap_or_else(|| panic!("{steps:?}"));
    assert_eq!(dial_strings.next(), None);
    found
}

fn sent(steps: &[Step]) -> (String, String, String) {
    let mut sent = steps.iter().filter_map(|step| match step {
        Step::Send(sent) => Some(sent),
        _ => None,
    });
    let found = sent.next().unwrap_or_else(|| panic!("{steps:?}"));
    assert_eq!(sent.next(), None);
    let text = String::from_utf8(found.message.bytes()).unwrap();
    (found.from.to_string(), found.to.to_string(), text)
}

const RELAY: &str = "192.0.2.50:15061";
const SDP: &str =
    "v=0\r\no=- 9 40 IN IP4 192.0.2.50\r\ns=-\r\nc=IN IP4 192.0.2.50\r\nm=audio 6000 RTP/AVP 0\r\n";

/// The PBX calls by way of the relay, and the phone answers to the PBX's own port; returns the re-INVITE that the phone received.
fn accept_reinvite(successor: &mut Tracker, phone: &str, dial_string: &str, id: &str) -> String {
    respond_to_reinvite(successor, phone, dial_string, id, "200 OK")
}

/// The PBX calls by way of the relay; returns the re-INVITE that the phone received.
fn relay_invite(successor: &mut Tracker, now: BootTime, dial_string: &str, id: &str) -> String {
    let token = dial_string
        .split("sip:")
        .nth(2)
        .or(dial_string.split("sip:").last());
    let token = token.unwrap().split('%').next().unwrap();
    let invite = format!(
        "INVITE sip:x SIP/2.0\r\nVia: SIP/2.0/UDP {PBX};rport;branch=z9hG4bKb{id}\r\nRoute: <sip:{token}@{RELAY};lr>\r\n\
         From: <sip:pbx>;tag=n{id}\r\nTo: <sip:x>\r\nCall-ID: new{id}\r\nCSeq: 5 INVITE\r\nContact: <sip:pbx@{PBX}>\r\n\
         P-Asserted-Identity: <sip:desk@h>\r\nRemote-Party-ID: <sip:desk@h>\r\n\r\n{SDP}"
    );
    successor.on_datagram(now, PBX.parse().unwrap(), invite.as_bytes());
    let (from, _, asked) = sent(&steps(successor, now));
    assert_eq!(from, PBX, "a NAT lets nothing else in");
    asked
}

fn respond_to_reinvite(
    successor: &mut Tracker,
    phone: &str,
    dial_string: &str,
    id: &str,
    status: &str,
) -> String {
    let asked = relay_invite(successor, at(20), dial_string, id);
    let kept = asked.lines().filter(|line| {
        ["Via", "From", "To", "Call-ID", "CSeq"].contains(&line.split(':').next().unwrap())
    });
    let kept: Vec<&str> = kept.collect();
    let ok = format!(
        "SIP/2.0 {status}\r\n{}\r\nContact: <sip:phone@{phone}>\r\n\r\n",
        kept.join("\r\n")
    );
    capture(successor, phone, PBX, &ok);
    asked
}

#[test]
fn recovered_call_keeps_its_dialogs_and_ends_by_bye() {
    let mut successor = successor();
    successor.on_role_change(at(15), active(2));
    let [first, second] = dial_strings(&steps(&mut successor, at(15)));
    assert_eq!(
        first,
        "PJSIP/alice/sip:alice@192.0.2.21:5099?Route=%3Csip:p1%40192.0.2.50:15061%3Blr%3E"
    );
    let asked = accept_reinvite(&mut successor, "192.0.2.21:5099", &first, "1");
    for line in [
        "INVITE sip:alice@192.0.2.21:5099 SIP/2.0\r\nVia: SIP/2.0/UDP 192.0.2.50:5060;rport;branch=z9hG4bKb1r995\r\n",
        "\r\nFrom: <sip:500@192.0.2.50>;tag=p1\r\n",
        "\r\nTo: \"A\" <sip:alice@192.0.2.50>;tag=a\r\n",
        "\r\nCall-ID: 1\r\nCSeq: 1000 INVITE\r\n",
        "\r\nContact: <sip:p1@192.0.2.50:5060>\r\n",
    ] {
        assert!(asked.contains(line), "{line} is missing in {asked}");
    }
    let answer = sent(&steps(&mut successor, at(21)));
    assert_eq!((&*answer.0, &*answer.1), (RELAY, PBX));
    for line in [
        "SIP/2.0 200 OK\r\nRecord-Route: <sip:p1@192.0.2.50:15061;lr>\r\nVia: SIP/2.0/UDP 192.0.2.50:5060;rport;branch=z9hG4bKb1\r\n",
        "\r\nFrom: <sip:pbx>;tag=n1\r\nTo: <sip:x>;tag=p1\r\nCall-ID: new1\r\nCSeq: 5 INVITE\r\n",
    ] {
        assert!(answer.2.contains(line), "{line} is missing in {}", answer.2);
    }
    accept_reinvite(&mut successor, "192.0.2.22:5062", &second, "2");
    assert_eq!(counts(&steps(&mut successor, at(22))), None);

    // Alice hangs up at the relay's own port, which release 0.1.0 has named.
    let bye = message(
        "BYE sip:p1@192.0.2.50 SIP/2.0",
        "<sip:alice@192.0.2.50>;tag=a",
        "<sip:500@192.0.2.50>;tag=p1",
        "1",
        "Via: SIP/2.0/UDP 192.0.2.21:5099;rport;branch=z9hG4bKx\r\nCSeq: 9 BYE",
    );
    successor.on_datagram(at(30), "192.0.2.21:5099".parse().unwrap(), bye.as_bytes());
    let actions = steps(&mut successor, at(30));
    assert_eq!(counts(&actions), Some((1, 1)), "{actions:?}");
    let (_, to, text) = sent(&actions);
    assert!(
        to == PBX && text.starts_with("BYE sip:pbx@192.0.2.50:5060 SIP/2.0\r\n"),
        "{text}"
    );
    let kept = text
        .lines()
        .skip(1)
        .take_while(|line| !line.starts_with("Content-Length"));
    let ok = format!(
        "SIP/2.0 200 OK\r\n{}\r\n\r\n",
        kept.collect::<Vec<_>>().join("\r\n")
    );
    successor.on_datagram(at(31), PBX.parse().unwrap(), ok.as_bytes());
    let (from, to, text) = sent(&steps(&mut successor, at(31)));
    assert_eq!((&*from, &*to), (RELAY, "192.0.2.21:5099"));
    assert!(text.contains("\r\nCall-ID: 1\r\nCSeq: 9 BYE\r\n"), "{text}");
    assert_eq!(successor.legs(), 1);
}

/// The calls of a loss, and the recovered ones.
fn counts(steps: &[Step]) -> Option<(u32, u32)> {
    steps.iter().find_map(|step| match step {
        Step::Lost(loss) => Some((loss.calls, loss.recovered)),
        _ => None,
    })
}

#[test]
fn a_call_that_the_pbx_ends_at_once_is_lost() {
    assert_eq!(counts(&run(&mut connected(), at(600))), Some((1, 1)));
    let mut successor = connected();
    let bye = format!(
        "BYE sip:x SIP/2.0\r\nVia: SIP/2.0/UDP {PBX};branch=z9hG4bK6\r\nFrom: <sip:pbx>;tag=n1\r\nTo: <sip:x>;tag=p1\r\nCall-ID: new1\r\nCSeq: 6 BYE\r\n\r\n"
    );
    successor.on_datagram(at(30), PBX.parse().unwrap(), bye.as_bytes());
    let steps = steps(&mut successor, at(30));
    assert_eq!(counts(&steps), Some((1, 0)), "{steps:?}");
    assert!(steps.contains(&Step::Unrecoverable(Unrecoverable::EndedAtOnce)));
}

/// A tracker whose PBX has taken the call over, which has lasted.
fn recovered() -> Tracker {
    let mut successor = connected();
    successor.recovery.confirm_calls(at(1000));
    steps(&mut successor, at(22));
    successor
}

/// The same just after Alice and Bob have answered.
fn connected() -> Tracker {
    let mut successor = successor();
    successor.on_role_change(at(15), active(2));
    let [first, second] = dial_strings(&steps(&mut successor, at(15)));
    accept_reinvite(&mut successor, "192.0.2.21:5099", &first, "1");
    steps(&mut successor, at(21));
    accept_reinvite(&mut successor, "192.0.2.22:5062", &second, "2");
    steps(&mut successor, at(22));
    // The tests in `audio` follow these.
    successor.stop_audio_checks();
    successor
}

/// Sends a request from the PBX; returns the message that Alice receives.
fn asked(successor: &mut Tracker, number: u32, method: &str, more: &str) -> String {
    let text = format!(
        "{method} sip:x SIP/2.0\r\nVia: SIP/2.0/UDP {PBX};rport;branch=z9hG4bK{number}\r\nFrom: <sip:pbx>;tag=n1\r\nTo: <sip:x>;tag=p1\r\n\
         Call-ID: new1\r\nCSeq: {number} {method}\r\n{more}"
    );
    successor.on_datagram(at(30), PBX.parse().unwrap(), text.as_bytes());
    sent(&steps(successor, at(30))).2
}

/// Sends a request from Alice in her old dialog.
fn phone_request(successor: &mut Tracker, now: BootTime, method: &str, more: &str) -> Vec<Step> {
    let text = message(
        &format!("{method} sip:p1@192.0.2.50:15061 SIP/2.0"),
        "<sip:alice@192.0.2.50>;tag=a",
        "<sip:500@192.0.2.50>;tag=p1",
        "1",
        &format!(
            "Via: SIP/2.0/UDP 192.0.2.21:5099;rport;branch=z9hG4bKx\r\nCSeq: 9 {method}{more}"
        ),
    );
    successor.on_datagram(now, "192.0.2.21:5099".parse().unwrap(), text.as_bytes());
    steps(successor, now)
}

#[test]
fn recovered_call_survives_channel_listings() {
    let mut successor = recovered();
    let call_ids = BTreeSet::from(["new1".into(), "new2".into()]);
    for _ in 0..3 {
        successor.on_channel_list(at(40), &call_ids);
    }
    assert_eq!(successor.legs(), 2);
    successor.on_channel_list(at(40), &BTreeSet::from(["new1".into()]));
    assert_eq!(successor.legs(), 1);
}

#[test]
fn sdp_version_rises_only_on_change() {
    let mut successor = recovered();
    let refreshed = asked(&mut successor, 6, "INVITE", &format!("\r\n{SDP}"));
    assert!(refreshed.contains("\r\no=- 9 40 IN "), "{refreshed}");
    let changed = SDP.replace("9 40", "9 41");
    for number in [7, 7, 8] {
        let held = asked(&mut successor, number, "INVITE", &format!("\r\n{changed}"));
        assert!(held.contains("\r\no=- 9 41 IN "), "{held}");
    }
}

#[test]
fn prack_rack_is_translated_to_old_dialog() {
    let asked = asked(&mut recovered(), 6, "PRACK", "RAck: 1 5 INVITE\r\n\r\n");
    for line in ["\r\nCSeq: 1001 PRACK\r\n", "\r\nRack: 1 1000 INVITE\r\n"] {
        assert!(asked.contains(line), "{line} is missing in {asked}");
    }
}

#[test]
fn replaces_in_refer_is_translated_to_relay_dialog() {
    let mut successor = recovered();
    let named = "\r\nRefer-To: <sip:bob@192.0.2.50?Replaces=1-out%3Bto-tag%3Dq1%3Bfrom-tag%3Db>";
    let (_, to, text) = sent(&phone_request(&mut successor, at(600), "REFER", named));
    assert_eq!(to, PBX);
    let line = "\r\nRefer-To: <sip:bob@192.0.2.50?Replaces=new2%3Bto-tag%3Dn2%3Bfrom-tag%3Dq1>\r\n";
    assert!(text.contains(line), "{text}");
    // `Replaces` of an unknown or new dialog is left unchanged.
    let other = named.replace("1-out", "1-in");
    let (.., text) = sent(&phone_request(&mut successor, at(600), "REFER", &other));
    assert!(text.contains(&other), "{text}");
}

#[test]
fn request_during_recovery_gets_no_481() {
    let mut successor = successor();
    successor.on_role_change(at(15), active(2));
    steps(&mut successor, at(15));
    let (from, to, text) = sent(&phone_request(&mut successor, at(30), "INVITE", ""));
    // The fence has turned it from the PBX's port.
    assert_eq!((&*from, &*to), (PBX, "192.0.2.21:5099"));
    assert!(text.starts_with("SIP/2.0 491 "), "{text}");
    assert_eq!(
        phone_request(&mut successor, at(30), "INFO", ""),
        [],
        "it is repeated"
    );
    let ended = phone_request(&mut successor, at(30), "BYE", "");
    let (.., text) = sent(&ended);
    assert!(text.starts_with("SIP/2.0 200 "), "{text}");
    let actions = byes(&ended);
    assert!(
        actions.len() == 1 && actions[0].starts_with("BYE sip:bob@"),
        "{ended:?}"
    );

    // A sidecar that has restarted learns of its calls from its peers.
    let mut restarted = Tracker::new(vec![PBX.parse::<SocketAddr>().unwrap().ip()]);
    restarted.on_role_change(at(20), active(2));
    assert_eq!(phone_request(&mut restarted, at(30), "INFO", ""), []);
    let (.., text) = sent(&phone_request(&mut restarted, at(6000), "INFO", ""));
    assert!(text.starts_with("SIP/2.0 481 "), "{text}");
}

#[test]
fn a_transfer_waits_until_the_pbx_has_bridged_the_call() {
    let mut successor = recovered();
    assert_eq!(phone_request(&mut successor, at(30), "REFER", ""), []);
    assert_eq!(successor.next_step(at(250)), Some(Step::PassInvites));
    let due = successor.next_deadline().unwrap();
    let (_, to, text) = sent(&steps(&mut successor, due));
    assert!(to == PBX && text.starts_with("REFER "), "{text}");
    assert_eq!(successor.next_deadline(), successor.next_481_hold());
}

#[test]
fn reinvite_is_retried_after_491_or_500() {
    let mut successor = successor();
    successor.on_role_change(at(15), active(2));
    let [first, _] = dial_strings(&steps(&mut successor, at(15)));
    for (number, status) in [(1000, "491 Request Pending"), (1001, "500 Later")] {
        let asked = respond_to_reinvite(&mut successor, "192.0.2.21:5099", &first, "1", status);
        let (_, to, ack) = sent(&steps(&mut successor, at(21)));
        assert_eq!(to, "192.0.2.21:5099");
        assert!(ack.contains(&format!("CSeq: {number} ACK")), "{ack}");
        assert_eq!(ack.lines().nth(1), asked.lines().nth(1), "the INVITE's Via");
    }
    accept_reinvite(&mut successor, "192.0.2.21:5099", &first, "1");
    let (_, to, text) = sent(&steps(&mut successor, at(21)));
    assert!(to == PBX && text.contains("CSeq: 5 INVITE"), "{text}");
}

#[test]
fn cseq_skips_a_missed_epoch() {
    let mut second = successor();
    second.on_role_change(at(15), active(3));
    let [first, _] = dial_strings(&steps(&mut second, at(15)));
    let asked = accept_reinvite(&mut second, "192.0.2.21:5099", &first, "1");
    assert!(asked.contains("\r\nCSeq: 2000 INVITE\r\n"), "{asked}");
}

#[test]
fn recovery_timeout_sends_byes() {
    let mut successor = successor();
    successor.on_role_change(at(15), active(2));
    assert_eq!(byes(&steps(&mut successor, at(15))), [""; 0]);
    let late = at(15).after(recovery::BUSY_PBX_TIMEOUT);
    let mut actions = steps(&mut successor, late);
    actions.extend(steps(&mut successor, late.after(Duration::from_millis(1))));
    assert_eq!(byes(&actions).len(), 2);
    assert!(actions.iter().any(|step| matches!(
        step,
        Step::Lost(CallLoss {
            calls: 1,
            recovered: 0,
            ..
        })
    )));
}

#[test]
fn a_phone_that_refuses_the_takeover_ends_the_call_for_its_partner_at_once() {
    for status in ["481 Gone", "488 Not Acceptable Here"] {
        let mut successor = successor();
        successor.on_role_change(at(15), active(2));
        let [first, _] = dial_strings(&steps(&mut successor, at(15)));
        respond_to_reinvite(&mut successor, "192.0.2.21:5099", &first, "1", status);
        let actions = [steps(&mut successor, at(21)), steps(&mut successor, at(22))].concat();
        assert_eq!(byes(&actions).len(), 2, "{status}");
        let is_lost = |step: &Step| matches!(step, Step::Lost(loss) if loss.recovered == 0);
        assert!(actions.iter().any(is_lost), "{status}");
    }
}

#[test]
fn a_flood_at_the_relay_is_counted_and_gets_a_hundred_responses_a_second() {
    let (mut successor, unknown_sender) = (recovered(), "198.51.100.7:5060".parse().unwrap());
    let start = "INVITE sip:5@h SIP/2.0";
    let invite = message(start, "<sip:x>;tag=x", "<sip:5>", "x", "CSeq: 1 INVITE");
    for now in [at(6000), at(7000)] {
        for bytes in [invite.as_bytes(), b"\xff\0", b"\r\n\r\n"].repeat(500) {
            successor.on_datagram(now, unknown_sender, bytes);
        }
        assert_eq!(steps(&mut successor, now).len(), 100);
        let refused = successor.take_refused();
        assert_eq!((refused.malformed, refused.unknown), (500, 500));
        assert_eq!(sent(&phone_request(&mut successor, now, "INFO", "")).1, PBX);
    }
}

#[test]
fn stale_and_oversized_legs_of_a_peer_are_counted_and_left_out() {
    let (primary, _) = pair();
    let (mut standby, mut batch) = (Tracker::default(), primary.greeting().remove(0));
    let stale = batch.clone();
    batch.epoch = 2;
    batch.legs[0].remote = "x".repeat(crate::leg::MAX_TEXT_BYTES).into();
    standby.on_batch(at(0), batch);
    standby.on_batch(at(0), stale);
    assert_eq!((standby.legs(), standby.take_refused().state), (1, 3));
}

#[test]
fn relay_is_silent_after_demotion() {
    let mut successor = successor();
    successor.on_role_change(at(15), active(2));
    let [first, _] = dial_strings(&steps(&mut successor, at(15)));
    accept_reinvite(&mut successor, "192.0.2.21:5099", &first, "1");
    steps(&mut successor, at(20));
    successor.on_role_change(at(21), RoleState::default());
    steps(&mut successor, at(21));
    let bye = "BYE sip:x SIP/2.0\r\nVia: SIP/2.0/UDP a;branch=z9hG4bKy\r\nFrom: <sip:pbx>;tag=n1\r\nTo: <sip:x>;tag=p1\r\nCall-ID: new1\r\nCSeq: 6 BYE\r\n\r\n";
    successor.on_datagram(at(22), PBX.parse().unwrap(), bye.as_bytes());
    assert_eq!(steps(&mut successor, at(9000)), []);
}

#[test]
fn a_target_with_dialplan_syntax_is_not_dialled() {
    let (primary, _) = pair();
    let mut leg = primary.greeting()[0].legs[0].clone();
    let relay = RELAY.parse().unwrap();
    let dial_string = |leg: &Leg| Party::relayed(leg, relay, true).unwrap().dial_string;
    let placeholder =
        "PJSIP/alice/sip:pbxha-relay@192.0.2.21:5099?Route=%3Csip:p1%40192.0.2.50:15061%3Blr%3E";
    leg.remote_target = "sip:%2331%23555@b".into();
    assert!(dial_string(&leg).starts_with("PJSIP/alice/sip:%2331%23555@b?"));
    for target in [
        "sip:a@b&Local/0900@out",
        "sip:a@b,30,g",
        "sip:${SHELL(x)}@b",
        "sip:a@b?c",
        &format!("sip:a@b;token={}", "x".repeat(200)),
    ] {
        leg.remote_target = target.into();
        assert_eq!(dial_string(&leg), placeholder, "{target}");
    }
}

proptest! {
    #[test]
    fn pieces_of_messages_in_any_order_never_panic(
        pieces in prop::collection::vec((any::<bool>(), 0..8_usize, 0..4_usize, "[;<>\"@:, a1]{0,12}"), 1..60)
    ) {
        let starts = ["INVITE a SIP/2.0", "SIP/2.0 200 OK", "BYE a SIP/2.0", "SIP/2.0 487 x", "ACK a SIP/2.0", "UPDATE a SIP/2.0", "SIP/2.0 180 x", "x"];
        let mut tracker = tracker(active(1));
        tracker.on_opened(at(0), 1, Vec::new());
        for (is_out, start, tags, odd) in pieces {
            let from = format!("{odd}<sip:a>{}", if tags & 1 == 0 { ";tag=1" } else { "" });
            let to = format!("<sip:b>{}", if tags & 2 == 0 { ";tag=2" } else { "" });
            let more = format!("CSeq: 1 INVITE\r\nContact: {odd}\r\nRecord-Route: {odd}");
            let text = message(starts[start], &from, &to, "1", &more);
            let (from, to) = if is_out { (PBX, BOB) } else { (BOB, PBX) };
            capture(&mut tracker, from, to, &text);
            steps(&mut tracker, at(10));
        }
        tracker.on_pbx_ended(at(0));
        tracker.on_pbx_started(at(20));
        steps(&mut tracker, at(30));
    }
}

#[test]
fn returning_leg_survives_one_stale_channel_list() {
    let (primary, _) = pair();
    let leg = primary.greeting().remove(0).legs.remove(0);
    let mut store = crate::leg_store::LegStore::default();
    store.upsert(leg.clone(), true);
    store.retain_listed(&[leg.call_id.clone()].into());
    store.on_pbx_ended();
    // The leg moves to another node and back.
    store.upsert(leg.clone(), false);
    store.upsert(leg.clone(), true);
    store.retain_listed(&BTreeSet::new());
    assert!(store.get(&leg.name()).is_some());
    store.retain_listed(&BTreeSet::new());
    assert!(store.get(&leg.name()).is_none());
}

fn restart_pbx(tracker: &mut Tracker, now: BootTime) -> Vec<Step> {
    tracker.on_pbx_ended(at(0));
    tracker.on_pbx_started(now);
    steps(tracker, now)
}

/// Captures a message over TLS between the PBX and `phone`, which is its receiver if `is_out`.
fn over_tls(tracker: &mut Tracker, phone: &str, is_out: bool, text: &str) -> Vec<Step> {
    let text = text.replacen("\r\n", "\r\nVia: SIP/2.0/TLS h;branch=z9hG4bK1\r\n", 1);
    let [from, to] =
        if is_out { [PBX, phone] } else { [phone, PBX] }.map(|end| end.parse().unwrap());
    tracker.on_hep_packet(
        at(0),
        &HepPacket {
            is_udp: false,
            from,
            to,
            message: text.as_bytes(),
        },
    );
    steps(tracker, at(0))
}

/// Alice is behind NAT and hears an echo over TLS for a minute; then the PBX dies.
fn lost_tls_call() -> Tracker {
    let local_ip = PBX.parse::<SocketAddr>().unwrap().ip();
    let mut tracker = Tracker::new(vec![local_ip]);
    tracker.set_local_ips([local_ip].into());
    tracker.on_role_change(at(0), active(1));
    tracker.set_clock(1000);
    connections::register(&mut tracker, ALICE, "");
    let (alice, more) = (
        "<sip:alice@h>;tag=a",
        "CSeq: 1 INVITE\r\nk: timer, replaces\r\nm: <sip:desk@10.0.0.5>",
    );
    over_tls(
        &mut tracker,
        ALICE,
        false,
        &message("INVITE sip:5@h SIP/2.0", alice, "<sip:5@h>", "1", more),
    );
    over_tls(
        &mut tracker,
        ALICE,
        true,
        &message(
            "SIP/2.0 200 OK",
            alice,
            "<sip:5@h>;tag=p",
            "1",
            "CSeq: 1 INVITE",
        ),
    );
    tracker.on_channel_update(
        at(0),
        "1",
        &ChannelUpdate {
            application: Application::example("Echo", "").map(Box::new),
            ..bridged("x.1", "alice")
        },
    );
    tracker.set_clock(1060);
    assert!(matches!(
        restart_pbx(&mut tracker, at(0))[..],
        [Step::ResetConnection(_)]
    ));
    tracker
}

#[test]
fn a_call_goes_only_to_an_accepted_registration_of_its_own_phone() {
    let mut tracker = lost_tls_call();
    let mut register = |phone, account, device, status| {
        let (to, more) = (
            format!("<sip:{account}@h>"),
            format!("CSeq: 1 REGISTER\r\nm: <sip:{device}@10.0.0.5>"),
        );
        over_tls(
            &mut tracker,
            phone,
            false,
            &message("REGISTER sip:h SIP/2.0", &to, &to, "r", &more),
        );
        over_tls(
            &mut tracker,
            phone,
            true,
            &message(&format!("SIP/2.0 {status} X"), &to, &to, "r", &more),
        )
    };
    assert_eq!(register("192.0.2.21:1", "alice", "desk", 401), []);
    assert_eq!(register("192.0.2.21:1", "mallory", "desk", 200), []);
    assert_eq!(register("192.0.2.21:2", "alice", "mobile", 200), []);
    assert_eq!(register("192.0.2.99:3", "alice", "desk", 200), []);
    let [Step::Dial(redial)] = &register("192.0.2.21:4", "alice", "desk", 200)[..] else {
        panic!("not dialled")
    };
    assert_eq!(
        redial.first.dial_string,
        "PJSIP/alice/sip:desk@192.0.2.21:4;transport=tls?Replaces=1%3Bto-tag%3Da%3Bfrom-tag%3Dp"
    );
}

#[test]
fn recovery_by_replaces_delays_transfers_too() {
    let mut tracker = lost_tls_call();
    let alice = "<sip:alice@h>";
    let register = "CSeq: 1 REGISTER\r\nm: <sip:desk@10.0.0.5>";
    let invite = "CSeq: 1 INVITE\r\nReplaces: 1;to-tag=a;from-tag=p";
    for (is_out, start, id, more) in [
        (false, "REGISTER sip:h SIP/2.0", "r", register),
        (true, "SIP/2.0 200 OK", "r", register),
        (true, "INVITE sip:desk@h SIP/2.0", "2", invite),
        (false, "SIP/2.0 200 OK", "2", invite),
    ] {
        assert!(tracker.recovery.bridged_at().is_none_or(|it| it > at(500)));
        let text = message(start, alice, alice, id, more);
        over_tls(&mut tracker, "192.0.2.21:4", is_out, &text);
    }
    assert_eq!(tracker.recovery.bridged_at(), Some(at(500)));
}

#[test]
fn call_without_reconnect_is_lost_and_gets_a_cdr() {
    let mut tracker = lost_tls_call();
    let [.., Step::WriteCdrs(records)] = &steps(&mut tracker, at(1000))[..] else {
        panic!("the records wait for the phone")
    };
    let [
        ..,
        Step::Ended(TeardownOutcome::ConnectionLost),
        Step::Lost(loss),
    ] = &steps(&mut tracker, at(5000))[..]
    else {
        panic!("not given up")
    };
    assert_eq!((loss.calls, loss.recovered), (1, 0));
    let record = Cdr {
        linkedid: Some("x.1".into()),
        from: "alice".into(),
        to: "5".into(),
        account_code: "".into(),
        answered_at: 1000,
        billsec: 60,
        recording: None,
    };
    assert_eq!(records, &[record]);
}

#[test]
fn stream_is_split_into_messages() {
    use crate::message::first_message_length;
    let one = "SIP/2.0 200 OK\r\nl: 4\r\n\r\n\r\n\r\n";
    assert_eq!(
        first_message_length(one.repeat(2).as_bytes()),
        Some(one.len())
    );
    assert_eq!(first_message_length(&one.as_bytes()[..20]), None);
    assert_eq!(first_message_length(b"\r\n\r\nBYE"), Some(2));
}

#[test]
fn coalesced_180_and_200_begin_a_leg() {
    let mut tracker = tracker(active(1));
    let of = |start, to| message(start, "<sip:5@h>;tag=p", to, "1", "CSeq: 1 INVITE");
    over_tls(
        &mut tracker,
        BOB,
        true,
        &of("INVITE sip:bob@h SIP/2.0", "<sip:bob@h>"),
    );
    let both =
        ["SIP/2.0 180 Ringing", "SIP/2.0 200 OK"].map(|start| of(start, "<sip:bob@h>;tag=b"));
    over_tls(&mut tracker, BOB, false, &both.concat());
    assert_eq!(tracker.legs(), 1);
}

#[test]
fn a_scanner_displaces_no_call_that_rings() {
    for is_refused in [true, false] {
        let mut tracker = tracker(active(1));
        let (from, to) = ("<sip:alice@192.0.2.50>;tag=a", "<sip:500@192.0.2.50>");
        let mut send = |start: &str, id: &str| {
            let (is_request, more) = (start.starts_with("INVITE"), "CSeq: 7 INVITE");
            let to = [to, if is_request { "" } else { ";tag=p" }].concat();
            let (source, target) = if is_request {
                (ALICE, PBX)
            } else {
                (PBX, ALICE)
            };
            capture(
                &mut tracker,
                source,
                target,
                &message(start, from, &to, id, more),
            );
        };
        let invite = "INVITE sip:500@192.0.2.50 SIP/2.0";
        send(invite, "call");
        send("SIP/2.0 180 Ringing", "call");
        for number in 0..5000 {
            send(invite, &number.to_string());
            if is_refused {
                send("SIP/2.0 401 Unauthorized", &number.to_string());
            }
        }
        send("SIP/2.0 200 OK", "call");
        assert_eq!(tracker.legs(), 1);
    }
}
