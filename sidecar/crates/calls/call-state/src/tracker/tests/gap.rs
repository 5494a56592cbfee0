//! What happens in the gap has its effect, and each call that does not go on has a reason.

use super::*;
use crate::application::Member;
use crate::snapshot::{ChannelSnapshot, DialplanStep, QueueCall};

fn reasons(steps: &[Step]) -> Vec<Unrecoverable> {
    let reasons = steps.iter().filter_map(|step| match step {
        Step::Unrecoverable(reason) => Some(*reason),
        _ => None,
    });
    reasons.collect()
}

fn dialled(steps: &[Step]) -> Vec<String> {
    let dialled = steps.iter().filter_map(|step| match step {
        Step::Dial(redial) => Some(redial.first.dial_string.clone()),
        _ => None,
    });
    dialled.collect()
}

/// Alice leads a conference, and Bob leaves with her.
fn led_conference(next_step: &str, has_leader: bool) -> (Tracker, Vec<Step>) {
    let mut legs = legs_of_call();
    for (leg, is_marked) in legs.iter_mut().zip([true, false]) {
        leg.linkedid = Some(leg.call_id.clone());
        leg.application = Some(Box::new(Application {
            member: Some(Member {
                is_marked,
                leaves_with_marked: !is_marked,
                has_marked_user: true,
                ..Member::default()
            }),
            next_step: next_step.into(),
            ..Application::example("ConfBridge", "room").unwrap()
        }));
    }
    legs.drain(..usize::from(!has_leader));
    promoted_with(legs)
}

/// The applications to which callers are sent.
fn applications(steps: &[Step]) -> Vec<&str> {
    let names = steps.iter().filter_map(|step| match step {
        Step::Dial(redial) => Some(&*redial.first.application.as_ref()?.name),
        _ => None,
    });
    names.collect()
}

#[test]
fn a_guest_follows_its_leader_back_or_leaves_with_her() {
    use Unrecoverable::{HungUp, LeaderLeft};
    for (status, next_step, guest, expected) in [
        ("200 OK", "", &["ConfBridge"][..], &[][..]),
        ("481 Gone", "in,5,2", &["Goto"], &[HungUp]),
        ("481 Gone", "", &[], &[HungUp, LeaderLeft]),
    ] {
        let (mut successor, first) = led_conference(next_step, true);
        let [leader] = &dialled(&first)[..] else {
            panic!("{first:?}")
        };
        respond_to_reinvite(&mut successor, "192.0.2.21:5099", leader, "1", status);
        let later = run(&mut successor, at(400));
        assert_eq!(
            (&*applications(&later), &*reasons(&later)),
            (guest, expected)
        );
    }
}

#[test]
fn a_guest_whose_leader_is_not_known_stays_in_the_conference() {
    assert_eq!(
        applications(&led_conference("in,5,2", false).1),
        ["ConfBridge"]
    );
}

#[test]
fn only_the_callers_of_its_own_queue_wait_longer_for_an_agent() {
    let mut legs = legs_of_call();
    for queue in ["Help", "sales"] {
        legs.push(Leg {
            call_id: queue.into(),
            linkedid: Some(queue.into()),
            application: Application::example("Queue", queue).map(Box::new),
            ..legs[0].clone()
        });
    }
    legs[1].snapshot = Some(Arc::new(ChannelSnapshot {
        queue_call: Some(QueueCall {
            queue: "help".into(),
            is_with_agent: true,
            ..QueueCall::default()
        }),
        ..ChannelSnapshot::default()
    }));
    let (mut successor, _) = promoted_with(legs);
    let counts = [2014, 2015, 5014, 5015].map(|ms| dialled(&steps(&mut successor, at(ms))).len());
    assert_eq!(counts, [0, 1, 0, 1]);
}

#[test]
fn the_head_of_a_queue_is_dialled_first_and_the_others_wait_for_it_briefly() {
    let caller = |name: &str, since| Leg {
        call_id: name.into(),
        linkedid: Some(name.into()),
        application: Application::example("Queue", "help")
            .map(|it| Box::new(Application { since, ..it })),
        ..legs_of_call().remove(0)
    };
    let (mut successor, first) =
        promoted_with(vec![caller("a", 2), caller("b", 1), caller("c", 3)]);
    assert_eq!(dialled(&first).len(), 1);
    assert!(redial(&first).leg.starts_with("b "));
    let counts = [514, 515].map(|ms| dialled(&steps(&mut successor, at(ms))).len());
    assert_eq!(counts, [0, 2]);
}

#[test]
fn media_are_direct_while_the_last_accepted_sdp_names_another_host() {
    let mut tracker = tracker(active(1));
    let (alice, pbx) = ("<sip:a@h>;tag=a", "<sip:5@h>;tag=p");
    let with_sdp = |text: String, ip: &str| text + &SDP.replace("192.0.2.50", ip);
    let invite = message(
        "INVITE sip:5@h SIP/2.0",
        alice,
        "<sip:5@h>",
        "1",
        "CSeq: 1 INVITE",
    );
    capture(&mut tracker, ALICE, PBX, &invite);
    let ok = |cseq| {
        message(
            "SIP/2.0 200 OK",
            alice,
            pbx,
            "1",
            &format!("CSeq: {cseq} INVITE"),
        )
    };
    let refusal = message("SIP/2.0 488 No", pbx, alice, "1", "CSeq: 9 INVITE");
    for (from, to, text, is_direct) in [
        (PBX, ALICE, with_sdp(ok(1), "192.0.2.50"), false),
        (PBX, ALICE, with_sdp(ok(2), "192.0.2.22"), true),
        (ALICE, PBX, refusal, false),
        (PBX, ALICE, with_sdp(ok(3), "192.0.2.22"), true),
        (PBX, ALICE, with_sdp(ok(4), "192.0.2.50"), false),
    ] {
        capture(&mut tracker, from, to, &text);
        assert_eq!(
            tracker.store.get("1 p").unwrap().has_direct_media,
            is_direct,
            "{text}"
        );
    }
}

#[test]
fn a_422_leaves_the_pbx_its_second_invite() {
    let (mut successor, first) = promoted_with(legs_of_call());
    let [alice, _] = dial_strings(&first);
    respond_to_reinvite(
        &mut successor,
        "192.0.2.21:5099",
        &alice,
        "1",
        "422 Too Small",
    );
    let later = steps(&mut successor, at(22));
    assert_eq!((byes(&later).len(), reasons(&later)), (0, vec![]));
    assert!(successor.recovery.is_pending("1 p1"));
}

#[test]
fn a_caller_who_is_not_put_back_has_one_reason() {
    for (application, has_outside_effect, expected) in [
        ("AGI", false, Unrecoverable::NotResumable),
        ("Playback", true, Unrecoverable::OutsideEffect),
        ("Dial", false, Unrecoverable::NoPartner),
    ] {
        let mut leg = legs_of_call().remove(0);
        leg.snapshot = Some(Arc::new(ChannelSnapshot {
            step: Some(DialplanStep {
                application: application.into(),
                ..DialplanStep::default()
            }),
            has_outside_effect,
            ..ChannelSnapshot::default()
        }));
        assert_eq!(reasons(&promoted_with(vec![leg]).1), [expected]);
    }
}

#[test]
fn neither_a_phone_at_a_prompt_nor_an_ended_channel_is_a_lost_call() {
    for has_hung_up in [false, true] {
        let mut legs = legs_of_call();
        for leg in &mut legs {
            leg.linkedid = Some(leg.call_id.clone());
            leg.snapshot = Some(Arc::new(ChannelSnapshot {
                linkedid: if has_hung_up {
                    leg.call_id.clone()
                } else {
                    "x.1".into()
                },
                ..ChannelSnapshot::default()
            }));
        }
        legs[0].application = Application::example("Queue", "help").map(Box::new);
        legs[1].has_hung_up = has_hung_up;
        let (mut successor, first) = promoted_with(legs);
        assert_eq!(reasons(&first), []);
        successor.on_pbx_ended(at(20));
        let later = steps(&mut successor, at(20));
        let Step::Lost(loss) = later[0] else {
            panic!("{later:?}")
        };
        assert_eq!(
            (loss.calls, loss.unknown_parties),
            (1, u32::from(!has_hung_up))
        );
    }
}

#[test]
fn without_recovery_only_a_call_with_direct_media_on_both_legs_is_left_alone() {
    for (is_direct, left_alone) in [([true, true], 1), ([true, false], 0)] {
        let mut legs = legs_of_call();
        for (leg, is_direct) in legs.iter_mut().zip(is_direct) {
            leg.has_direct_media = is_direct;
        }
        let mut successor = tracker(RoleState::default());
        let batch = Batch {
            legs,
            ..Batch::default()
        };
        successor.on_batch(at(0), batch);
        successor.on_role_change(at(10), active(2));
        let steps = steps(&mut successor, at(11));
        let Step::Lost(loss) = steps[0] else {
            panic!("{steps:?}")
        };
        assert_eq!(
            (loss.direct_media, loss.lost()),
            (left_alone, 1 - left_alone)
        );
        assert_eq!(byes(&steps).is_empty(), left_alone == 1);
    }
}

#[test]
fn both_ends_of_a_call_that_a_proxy_sends_back_are_legs() {
    let mut tracker = tracker(active(1));
    let (from, to) = ("<sip:a@h>;tag=out", "<sip:202@h>");
    let invite = message("INVITE sip:202@h SIP/2.0", from, to, "1", "CSeq: 7 INVITE");
    let ok = message(
        "SIP/2.0 200 OK",
        from,
        "<sip:202@h>;tag=in",
        "1",
        "CSeq: 7 INVITE",
    );
    for text in [invite, ok] {
        capture(&mut tracker, PBX, BOB, &text);
        capture(&mut tracker, BOB, PBX, &text);
    }
    assert_eq!(tracker.store.names(), ["1 in".into(), "1 out".into()]);
}
