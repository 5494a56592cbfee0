//! Calls that the dead PBX had not answered.

use std::sync::Arc;

use super::*;
use crate::snapshot::ChannelSnapshot;

const CREDENTIALS: &str = "Authorization: Digest username=\"alice\", realm=\"old\", nonce=\"1/a\", uri=\"sip:5@h\", response=\"0\"\r\n";

fn standby() -> Tracker {
    let local_ip = PBX.parse::<SocketAddr>().unwrap().ip();
    let mut tracker = Tracker::new(vec![local_ip]);
    tracker.set_local_ips([local_ip].into());
    tracker.on_standing_by();
    tracker
}

fn pbx() -> Tracker {
    let mut tracker = standby();
    tracker.on_role_change(at(0), active(1));
    tracker
}

fn of_caller(tracker: &mut Tracker, id: &str, start: &str, more: &str) {
    let method = if start.starts_with("SIP") {
        "INVITE"
    } else {
        start.split(' ').next().unwrap()
    };
    let more = format!("Via: SIP/2.0/UDP {ALICE};branch=z9hG4bK{id}\r\nCSeq: 7 {method}\r\n{more}");
    let text = message(start, "<sip:a@h>;tag=a", "<sip:5@h>", id, more.trim_end());
    if start.starts_with("SIP") {
        capture(tracker, PBX, ALICE, &text);
    } else {
        capture(tracker, ALICE, PBX, &(text + SDP));
    }
}

fn channel(id: &str, application: Option<Application>) -> ChannelUpdate {
    let snapshot = ChannelSnapshot {
        linkedid: id.into(),
        unique_id: id.into(),
        ..ChannelSnapshot::default()
    };
    ChannelUpdate {
        application: application.map(Box::new),
        snapshot: Some(Arc::new(snapshot)),
        ..bridged(id, "alice")
    }
}

/// Alice hears the ringback tone in this application.
fn waits(tracker: &mut Tracker, id: &str, more: &str, application: Option<Application>) {
    let contact =
        format!("Contact: <sip:alice@{ALICE}>\r\nContent-Type: application/sdp\r\n{more}");
    of_caller(tracker, id, "INVITE sip:5@h SIP/2.0", &contact);
    of_caller(
        tracker,
        id,
        "SIP/2.0 180 Ringing",
        &format!("Contact: <sip:{PBX}>"),
    );
    tracker.on_channel_update(at(0), id, &channel(id, application));
}

fn of_bob(tracker: &mut Tracker, status: &str, method: &str) -> Vec<Step> {
    let more = format!(
        "Via: SIP/2.0/UDP {PBX};branch=z9hG4bKo\r\nCSeq: 30 {method}\r\nContact: <sip:bob@{BOB}>"
    );
    let start = format!("SIP/2.0 {status}");
    let text = message(&start, "<sip:a@h>;tag=q", "<sip:bob@h>;tag=b", "out", &more);
    capture(tracker, BOB, PBX, &(text + SDP));
    steps(tracker, at(300))
}

/// Bob's phone rings for Alice, whose Dial has these options. Returns the standby.
fn standby_while_bob_rings(options: &str) -> Tracker {
    let mut tracker = pbx();
    let dial = Application::example("Dial", &format!("PJSIP/bob,30,{options}"));
    waits(&mut tracker, "in", "", dial);
    let more = format!(
        "Via: SIP/2.0/UDP {PBX};branch=z9hG4bKo\r\nCSeq: 30 INVITE\r\nContact: <sip:{PBX}>"
    );
    let invite = message(
        "INVITE sip:bob@h SIP/2.0",
        "<sip:a@h>;tag=q",
        "<sip:bob@h>",
        "out",
        &more,
    );
    capture(&mut tracker, PBX, BOB, &(invite + SDP));
    of_bob(&mut tracker, "180 Ringing", "INVITE");
    let update = ChannelUpdate {
        dialled_by: Some("in".into()),
        ..bridged("in", "bob")
    };
    tracker.on_channel_update(at(0), "out", &update);
    let mut successor = standby();
    tracker.on_opened(at(0), 1, Vec::new());
    replicate(&mut tracker, &mut successor, at(5));
    successor
}

/// That standby, once it has taken over.
fn lost_while_bob_rings(options: &str) -> Tracker {
    let mut tracker = standby_while_bob_rings(options);
    // A quorum's epochs have gaps.
    tracker.on_role_change(at(10), active(5));
    let first = run(&mut tracker, at(290));
    assert!(byes(&first)[0].starts_with("CANCEL "), "{first:?}");
    assert_eq!(replays(&first), [""; 0], "Bob may have answered");
    tracker
}

fn replays(steps: &[Step]) -> Vec<String> {
    let replays = steps.iter().filter_map(|step| match step {
        Step::Replay(replay) => Some(replay.message.text()),
        _ => None,
    });
    replays.collect()
}

fn counts(steps: &[Step]) -> Option<(u32, u32)> {
    steps.iter().find_map(|step| match step {
        Step::Unanswered(calls) => Some((calls.recovered, calls.lost)),
        _ => None,
    })
}

fn queued(since: u64) -> Option<Application> {
    Application::example("Queue", "support,r").map(|it| Application { since, ..it })
}

#[test]
fn an_invite_is_replayed_to_one_new_pbx_only() {
    let mut tracker = pbx();
    waits(&mut tracker, "r", "", None);
    assert_eq!(replays(&restart_pbx(&mut tracker, at(1))).len(), 1);
    waits(&mut tracker, "r", "", None);
    let rest = run(&mut tracker, at(9000));
    assert_eq!((counts(&rest), rest.len()), (Some((1, 0)), 1), "{rest:?}");
    let second = restart_pbx(&mut tracker, at(9000));
    assert!(byes(&second)[0].starts_with("SIP/2.0 503"));
    assert_eq!(counts(&second), Some((0, 1)));
}

#[test]
fn a_caller_who_has_just_hung_up_or_been_refused_is_not_replayed() {
    for ends in [
        ["CANCEL sip:5@h SIP/2.0", "SIP/2.0 487 Request Terminated"],
        ["SIP/2.0 486 Busy Here", "ACK sip:5@h SIP/2.0"],
    ] {
        let (mut tracker, mut successor) = (pbx(), standby());
        waits(&mut tracker, "r", "", None);
        tracker.on_opened(at(0), 1, Vec::new());
        replicate(&mut tracker, &mut successor, at(5));
        assert_eq!(successor.store.ringing(), 1);
        for start in ends {
            of_caller(&mut tracker, "r", start, "");
        }
        replicate(&mut tracker, &mut successor, at(0));
        successor.on_role_change(at(10), active(2));
        assert_eq!(replays(&run(&mut successor, at(9000))), [""; 0], "{ends:?}");
    }
}

#[test]
fn an_invite_that_is_unconfirmed_or_has_a_key_is_refused_and_the_key_is_not_kept() {
    for (more, now) in [
        ("", at(61_000)),
        ("\r\na=crypto:1 AES inline:secret", at(1)),
    ] {
        let mut tracker = pbx();
        waits(&mut tracker, "r", more, None);
        assert!(!format!("{tracker:?}").contains("secret"));
        assert!(byes(&restart_pbx(&mut tracker, now))[0].starts_with("SIP/2.0 503"));
    }
}

#[test]
fn an_invite_with_a_final_response_is_not_replayed() {
    let mut tracker = pbx();
    waits(&mut tracker, "r", "", None);
    of_caller(&mut tracker, "r", "SIP/2.0 486 Busy Here", "");
    assert_eq!(restart_pbx(&mut tracker, at(1)), []);
}

#[test]
fn callers_who_have_waited_for_an_hour_are_replayed_in_their_order() {
    let mut tracker = pbx();
    for (id, since) in [("a", 3), ("b", 1), ("c", 2)] {
        waits(&mut tracker, id, "", queued(since));
    }
    for second in 0..3600 {
        steps(&mut tracker, at(second * 1000));
    }
    let all = [
        restart_pbx(&mut tracker, at(3_600_000)),
        run(&mut tracker, at(3_600_400)),
    ]
    .concat();
    let ids = replays(&all)
        .into_iter()
        .map(|it| it.split("Call-ID: ").nth(1).unwrap()[..1].to_owned());
    assert_eq!(ids.collect::<String>(), "bca");
}

#[test]
fn a_waiting_caller_follows_the_conversations() {
    let mut tracker = pbx();
    call(&mut tracker, "1");
    tracker.on_channel_update(at(0), "1", &bridged("x.1", "alice"));
    tracker.on_channel_update(at(0), "1-out", &bridged("x.1", "bob"));
    waits(&mut tracker, "w", "", queued(1));
    let first = restart_pbx(&mut tracker, at(15));
    assert_eq!(replays(&first), [""; 0], "the agent looks free");
    let [alice, bob] = dial_strings(&first);
    accept_reinvite(&mut tracker, "192.0.2.21:5099", &alice, "1");
    assert_eq!(replays(&steps(&mut tracker, at(21))), [""; 0]);
    accept_reinvite(&mut tracker, BOB, &bob, "2");
    assert_eq!(replays(&run(&mut tracker, at(400))).len(), 1);
}

#[test]
fn a_waiting_caller_follows_only_the_answered_callers_who_are_ahead() {
    for (since, is_behind) in [(1, false), (3, true)] {
        let mut tracker = pbx();
        call(&mut tracker, "1");
        tracker.on_channel_update(at(0), "1", &channel("x.1", queued(2)));
        waits(&mut tracker, "w", "", queued(since));
        let early = [
            restart_pbx(&mut tracker, at(15)),
            run(&mut tracker, at(400)),
        ]
        .concat();
        assert_eq!(replays(&early).is_empty(), is_behind);
        let later = run(&mut tracker, at(9000));
        assert_ne!(replays(&[early, later].concat()), [""; 0]);
    }
}

#[test]
fn a_waiting_caller_follows_the_one_ahead_into_the_queue_or_waits_no_longer() {
    for has_entered in [true, false] {
        let mut tracker = pbx();
        call(&mut tracker, "1");
        tracker.on_channel_update(at(0), "1", &channel("x.1", queued(2)));
        waits(&mut tracker, "w", "", queued(3));
        let mut dialled = restart_pbx(&mut tracker, at(15));
        dialled.retain(|it| matches!(it, Step::Dial(_)));
        let dial_string = &redial(&dialled).first.dial_string;
        accept_reinvite(&mut tracker, "192.0.2.21:5099", dial_string, "1");
        steps(&mut tracker, at(21));
        assert_eq!(replays(&run(&mut tracker, at(1000))), [""; 0]);
        let mut update = tracker.channel("new1").unwrap();
        update.is_in_queue = has_entered;
        tracker.on_channel_update(at(1000), "new1", &update);
        let replayed = [1100, 2600].map(|end| !replays(&run(&mut tracker, at(end))).is_empty());
        assert!(replayed[0] == has_entered && replayed.contains(&true));
    }
}

#[test]
fn a_waiting_caller_gives_an_agent_who_waits_in_another_queue_three_seconds() {
    let mut tracker = pbx();
    call(&mut tracker, "1");
    tracker.on_channel_update(
        at(0),
        "1",
        &channel("x.1", Application::example("Queue", "sales")),
    );
    waits(&mut tracker, "w", "", queued(1));
    let early = [
        restart_pbx(&mut tracker, at(15)),
        run(&mut tracker, at(2900)),
    ];
    assert_eq!(replays(&early.concat()), [""; 0]);
    assert_ne!(replays(&run(&mut tracker, at(3300))), [""; 0]);
}

#[test]
fn an_answered_caller_of_a_queue_waits_for_the_replay_of_an_agent_who_calls_out() {
    let is_dialled = |steps: &[Step]| steps.iter().any(|it| matches!(it, Step::Dial(_)));
    for (is_accepted, end) in [(true, 500), (false, 1600)] {
        let mut tracker = pbx();
        call(&mut tracker, "1");
        tracker.on_channel_update(at(0), "1", &channel("x.1", queued(1)));
        let dial = Application::example("Dial", "PJSIP/bob");
        waits(&mut tracker, "w", "", dial);
        let early = [
            restart_pbx(&mut tracker, at(15)),
            run(&mut tracker, at(400)),
        ]
        .concat();
        assert!(!is_dialled(&early) && !replays(&early).is_empty());
        if is_accepted {
            of_caller(&mut tracker, "w", "SIP/2.0 100 Trying", "");
        }
        let later = [steps(&mut tracker, at(400)), run(&mut tracker, at(end))];
        assert!(is_dialled(&later.concat()));
    }
}

#[test]
fn only_an_accepted_invite_gets_credentials_for_the_new_pbx() {
    let mut tracker = pbx();
    waits(&mut tracker, "r", CREDENTIALS, None);
    let [probe] = &replays(&restart_pbx(&mut tracker, at(1)))[..] else {
        panic!("no request for a challenge")
    };
    assert!(
        probe.starts_with("INFO ") && !probe.contains("Authorization"),
        "{probe}"
    );
    let more = "CSeq: 1 INFO\r\nWWW-Authenticate: Digest realm=\"new\", nonce=\"2/b\"";
    let challenge = message(
        "SIP/2.0 401 X",
        "<sip:a@h>;tag=a",
        "<sip:5@h>;tag=x",
        "r-challenge",
        more,
    );
    capture(&mut tracker, PBX, ALICE, &challenge);
    let [Step::Digest(asked)] = &steps(&mut tracker, at(2))[..] else {
        panic!("no digest")
    };
    assert_eq!(
        (&*asked.endpoint, &*asked.username, &*asked.realm),
        ("alice", "alice", "new")
    );
    tracker.on_digest(at(3), "r", Some("f00"));
    let invite = replays(&steps(&mut tracker, at(3))).concat();
    assert!(
        invite.contains(r#"nonce="2/b", uri="sip:5@h", response="f00""#),
        "{invite}"
    );

    // A 100 proves nothing without a channel.
    let mut tracker = pbx();
    of_caller(&mut tracker, "r", "INVITE sip:5@h SIP/2.0", CREDENTIALS);
    of_caller(&mut tracker, "r", "SIP/2.0 100 Trying", "");
    let invite = replays(&restart_pbx(&mut tracker, at(1))).concat();
    assert!(
        invite.starts_with("INVITE ") && invite.contains("1/a"),
        "{invite}"
    );
}

#[test]
fn a_trunks_invite_gets_the_line_of_its_own_new_registration() {
    let mut tracker = pbx();
    of_caller(&mut tracker, "r", "INVITE sip:5@h;line=old SIP/2.0", "");
    of_caller(&mut tracker, "r", "SIP/2.0 100 Trying", "");
    tracker.on_channel_update(at(0), "r", &channel("r", None));
    assert!(matches!(
        restart_pbx(&mut tracker, at(1))[..],
        [Step::FindRegistrations { .. }]
    ));
    tracker.on_registrations(at(2), "r", Vec::new());
    for account in ["office", "shop"] {
        let more = format!("CSeq: 1 REGISTER\r\nContact: <sip:s@{PBX};line={account}1>");
        let to = format!("<sip:{account}@provider>");
        capture(
            &mut tracker,
            PBX,
            ALICE,
            &message("REGISTER sip:provider SIP/2.0", &to, &to, account, &more),
        );
        assert!(matches!(
            steps(&mut tracker, at(3))[..],
            [Step::FindRegistrations { .. }]
        ));
    }
    tracker.on_registrations(at(4), "r", vec!["sip:office@provider:5070".into()]);
    let invite = replays(&steps(&mut tracker, at(4))).concat();
    assert!(
        invite.starts_with("INVITE sip:5@h;line=office1 SIP/2.0"),
        "{invite}"
    );
}

#[test]
fn a_caller_is_replayed_once_the_phone_has_stopped_ringing() {
    let mut tracker = lost_while_bob_rings("");
    assert_eq!(replays(&of_bob(&mut tracker, "200 OK", "CANCEL")), [""; 0]);
    let stopped = of_bob(&mut tracker, "487 Terminated", "INVITE");
    assert_eq!(replays(&stopped).len(), 1);
    assert!(sent_texts(&stopped)[0].starts_with("ACK sip:bob@h "));
}

#[test]
fn a_node_that_is_promoted_without_calls_gets_the_ringing_ones_from_a_standby() {
    let mut booted = standby();
    booted.on_role_change(at(10), active(5));
    booted.on_opened(at(10), 0, standby_while_bob_rings("").greeting_at(at(10)));
    let first = run(&mut booted, at(290));
    assert!(
        byes(&first).iter().any(|it| it.starts_with("CANCEL ")),
        "{first:?}"
    );
    assert_eq!(
        replays(&of_bob(&mut booted, "487 Terminated", "INVITE")).len(),
        1
    );
}

#[test]
fn a_late_greeting_does_not_bring_back_a_ringing_call_that_is_taken_over() {
    let mut predecessor = standby_while_bob_rings("tT");
    predecessor.on_role_change(at(5), active(4));
    predecessor.on_role_change(at(10), RoleState::default());
    let mut tracker = lost_while_bob_rings("tT");
    of_bob(&mut tracker, "200 OK", "INVITE");
    tracker.on_opened(at(300), 0, predecessor.greeting_at(at(300)));
    let later = run(&mut tracker, at(2000));
    assert!(
        !byes(&later).iter().any(|it| it.starts_with("CANCEL ")),
        "{later:?}"
    );
    assert_eq!(replays(&later), [""; 0]);
    assert_eq!(tracker.store.ringing(), 0);
}

#[test]
fn a_caller_who_gives_up_meanwhile_is_neither_replayed_nor_counted() {
    let mut tracker = lost_while_bob_rings("");
    of_caller(&mut tracker, "in", "CANCEL sip:5@h SIP/2.0", "");
    let rest = run(&mut tracker, at(20_000));
    assert!(
        sent_texts(&rest)
            .iter()
            .any(|it| it.starts_with("SIP/2.0 487")),
        "{rest:?}"
    );
    assert_eq!((replays(&rest).len(), counts(&rest)), (0, None));
}

#[test]
fn a_phone_that_has_answered_in_the_gap_is_connected_with_its_caller() {
    let mut tracker = lost_while_bob_rings("tT");
    let answered = of_bob(&mut tracker, "200 OK", "INVITE");
    let [ack, answer] = &sent_texts(&answered)[..] else {
        panic!("{answered:?}")
    };
    assert!(
        ack.starts_with("ACK sip:bob@") && ack.contains("CSeq: 30 ACK"),
        "{ack}"
    );
    assert!(
        answer.starts_with("SIP/2.0 200") && answer.contains("Call-ID: in"),
        "{answer}"
    );
    let to = answer
        .lines()
        .find_map(|it| it.strip_prefix("To: "))
        .unwrap();
    let ack = message(
        "ACK sip:h SIP/2.0",
        "<sip:a@h>;tag=a",
        to,
        "in",
        "CSeq: 7 ACK",
    );
    capture(&mut tracker, ALICE, PBX, &ack);
    let dialled = steps(&mut tracker, at(310));
    let [alice, bob] = dial_strings(&dialled);
    assert!(
        alice.starts_with("PJSIP/alice/") && bob.starts_with("PJSIP/bob/"),
        "{alice} {bob}"
    );
    assert_eq!(replays(&dialled), [""; 0]);
}

#[test]
fn a_phone_that_would_have_had_to_confirm_is_released_and_its_caller_replayed() {
    let mut tracker = lost_while_bob_rings("U(confirm)");
    let all = [
        of_bob(&mut tracker, "200 OK", "INVITE"),
        run(&mut tracker, at(400)),
    ]
    .concat();
    assert!(sent_texts(&all)[0].starts_with("ACK "), "{all:?}");
    assert!(byes(&all)[0].starts_with("BYE sip:bob@"), "{all:?}");
    assert_eq!(replays(&all).len(), 1);
}

#[test]
fn a_phone_whose_answer_would_go_to_the_dead_machine_is_released_at_once() {
    let mut tracker = lost_while_bob_rings("");
    // The INVITE has come from an address that this node lacks.
    tracker.recovery = Recovery::new(vec!["192.0.2.99".parse().unwrap()], true);
    let all = [
        of_bob(&mut tracker, "200 OK", "CANCEL"),
        run(&mut tracker, at(400)),
    ]
    .concat();
    assert!(
        sent_texts(&all)[0].starts_with("ACK sip:bob@192.0.2.22"),
        "{all:?}"
    );
    assert!(byes(&all)[0].starts_with("BYE sip:bob@"), "{all:?}");
    let has_reason = all.iter().any(|it| matches!(it, Step::Unconnected(_)));
    assert!(!has_reason, "nobody is known to have answered: {all:?}");
    assert_eq!(replays(&all).len(), 1);
}
