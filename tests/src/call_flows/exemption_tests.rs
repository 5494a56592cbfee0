//! Each invariant and each exemption on made-up records: one case within its sentence, and some just outside.

use std::collections::BTreeMap;
use std::ops::Range;

use super::call_steps::CallSteps;
use super::exemptions;
use super::flow::Flow;
use super::invariants::{self, Invariant, Times};
use super::model::{Model, PhoneState};
use super::records::{CallRecords, Cdr, Effect, Records};
use super::step::Step::{
    Answer, AttendedTransfer, BlindTransfer, Consult, Dial, HangUp, Hold, TransferInConsultation,
};
use super::step::Target::{Conference, Extension, Page, Park, Payment, Pickup, Queue, Unpark};
use super::step::{Entry, Role, Route, Step, Transport};

/// The steps before the kill are taken at 0, 10, 20 and so on, and those after it from 110.
const KILL: i64 = 100;
const RINGS: Step = Dial(1, Extension(2, Route::Plain));
const TALKS: [Step; 2] = [RINGS, Answer(2)];
const TALKS_BY_LOCALS: [Step; 2] = [Dial(1, Extension(2, Route::FollowMe)), Answer(2)];
const TRANSFER: Step = BlindTransfer(1, Extension(3, Route::Plain));
const CONFERS: Step = Dial(1, Conference(Role::Member, Entry::Direct));

fn flow(before: &[Step], after: &[Step]) -> Flow {
    Flow {
        name: String::new(),
        transport: Transport::Udp,
        before: before.to_vec(),
        after: after.to_vec(),
        acts_in_gap: false,
    }
}

fn in_gap(before: &[Step], step: Step) -> Flow {
    Flow {
        acts_in_gap: true,
        ..flow(before, &[step])
    }
}

/// Whether the flow's first call breaks that invariant, with these records in the control and in the other office.
fn breaks(invariant: Invariant, flow: &Flow, both: [CallRecords; 2]) -> bool {
    let before = (0..).step_by(10).take(flow.before.len());
    let after = (KILL + 10..).step_by(10).take(flow.after.len());
    let times = Times {
        steps: before.chain(after).collect(),
        gap: KILL..KILL + 1,
    };
    let [control, killed] = both.map(|call| {
        let mut records = Records::default();
        records.calls.insert(Some(0), call);
        records
    });
    let found = invariants::violations(&CallSteps::of(flow)[..1], [&control, &killed], &times);
    found.iter().any(|it| it.invariant == invariant)
}

/// The names are divided by blanks. One that ends in `@Local` is of such a channel.
fn breaks_effects(flow: &Flow, control: &str, killed: &str) -> bool {
    let effect = |name: &str| Effect {
        name: name.trim_end_matches("@Local").into(),
        is_of_local_channel: name.ends_with("@Local"),
        ..Effect::default()
    };
    let both = [control, killed].map(|names| CallRecords {
        effects: names.split_whitespace().map(effect).collect(),
        ..CallRecords::default()
    });
    breaks(Invariant::Effects, flow, both)
}

fn cdr(seconds: Range<i64>) -> Cdr {
    Cdr {
        account: "0-account-101".into(),
        channel: "PJSIP/101".into(),
        dstchannel: "PJSIP/102".into(),
        seconds,
        is_answered: true,
        ..Cdr::default()
    }
}

fn of_takeover(answer: i64) -> Cdr {
    Cdr {
        is_of_takeover: true,
        ..cdr(answer..KILL)
    }
}

fn breaks_billing(flow: &Flow, control: &[Cdr], killed: &[Cdr]) -> bool {
    let both = [control, killed].map(|cdrs| CallRecords {
        cdrs: cdrs.to_vec(),
        ..CallRecords::default()
    });
    breaks(Invariant::Billing, flow, both)
}

/// The frames of the phone 101 after the kill, in a recording that began on a channel of that type.
fn breaks_recording(flow: &Flow, channel_type: &str, control: usize, killed: usize) -> bool {
    let file = |suffix, frames| {
        let name = format!("0-exten-112-{channel_type}_1.1.{suffix}");
        (name, BTreeMap::from([(1, frames)]))
    };
    let files = [
        vec![file("wav", control)],
        vec![file("wav", 0), file("part2.wav", killed)],
    ];
    let both = files.map(|files| CallRecords {
        recordings: files.into_iter().collect(),
        ..CallRecords::default()
    });
    breaks(Invariant::Recording, flow, both)
}

#[test]
fn a_request_may_run_once_more_only_for_ringing_again() {
    let (once, twice) = ("request-102", "request-102 request-102");
    let unanswered = flow(&[RINGS], &[]);
    assert!(breaks_effects(&unanswered, once, twice));
    assert!(breaks_effects(&unanswered, "payment", "payment payment"));
    assert!(breaks_effects(&flow(&TALKS, &[]), once, twice));

    let answered = flow(&[RINGS, Answer(2), TRANSFER], &[]);
    let of_locals = "request-102@Local request-102@Local";
    assert!(!breaks_effects(&answered, once, of_locals));
    assert!(breaks_effects(&answered, once, twice));
    let thrice = format!("{of_locals} request-102@Local");
    assert!(breaks_effects(&answered, once, &thrice));
    assert!(breaks_effects(
        &flow(&TALKS_BY_LOCALS, &[]),
        once,
        of_locals
    ));

    let beside_ringing = flow(
        &[RINGS, Answer(2), Dial(3, Extension(4, Route::Plain))],
        &[],
    );
    assert!(breaks_effects(&beside_ringing, once, twice));
}

#[test]
fn a_phone_gets_no_h_of_a_local_channel() {
    let (control, twice) = ("h-PJSIP h-Local h-Local", "h-PJSIP h-PJSIP");
    let transferred = flow(&TALKS_BY_LOCALS, &[TRANSFER]);
    assert!(breaks_effects(&transferred, control, twice));
    assert!(breaks_effects(
        &transferred,
        control,
        "h-PJSIP h-PJSIP h-PJSIP"
    ));
    assert!(breaks_effects(&transferred, "h-PJSIP", twice));
    assert!(breaks_effects(&flow(&TALKS_BY_LOCALS, &[]), control, twice));
    assert!(breaks_effects(&flow(&TALKS, &[TRANSFER]), control, twice));
}

#[test]
fn only_the_call_that_ends_in_the_gap_may_lack_handlers_or_keep_old_names() {
    let ends = in_gap(&TALKS, HangUp(1));
    let two_calls = [RINGS, Answer(2), Dial(3, Payment)];
    for (control, killed) in [("handler-102 h-PJSIP", ""), ("", "stale-name")] {
        assert!(!breaks_effects(&ends, control, killed));
        assert!(breaks_effects(&flow(&TALKS, &[HangUp(1)]), control, killed));
        assert!(breaks_effects(
            &in_gap(&two_calls, HangUp(3)),
            control,
            killed
        ));
    }
    assert!(breaks_effects(
        &ends,
        "handler-102",
        "handler-102 handler-102"
    ));
    assert!(breaks_effects(&ends, "", "stale-key"));
}

#[test]
fn one_h_may_be_missing_after_an_attended_transfer_into_a_context_without_one() {
    let to_menu = [BlindTransfer(2, Payment)];
    for talks in [TALKS, TALKS_BY_LOCALS] {
        let sent = flow(&talks, &to_menu);
        for missing in ["h-PJSIP", "h-PJSIP h-PJSIP", "handler-122"] {
            assert!(breaks_effects(&sent, missing, ""));
        }
        assert!(breaks_effects(&flow(&talks, &[TRANSFER]), "h-PJSIP", ""));
    }

    let consults = [RINGS, Answer(2), Hold(2), Consult(2, Payment)];
    let transfer = [AttendedTransfer(2)];
    assert!(!breaks_effects(&flow(&consults, &transfer), "h-PJSIP", ""));
    assert!(breaks_effects(
        &flow(&consults, &transfer),
        "handler-102",
        ""
    ));
    let twice = "h-PJSIP h-PJSIP";
    assert!(breaks_effects(&flow(&consults, &transfer), twice, ""));
    let by_locals = flow(&[&TALKS_BY_LOCALS, &consults[2..]].concat(), &transfer);
    assert!(breaks_effects(&by_locals, twice, ""));
    assert!(breaks_effects(&by_locals, "h-PJSIP h-PJSIP h-PJSIP", ""));
    assert!(breaks_effects(
        &flow(&[&consults[..], &transfer].concat(), &[]),
        "h-PJSIP",
        ""
    ));
}

#[test]
fn a_phone_that_has_fetched_a_call_may_lose_its_h_only_in_an_application() {
    let fetched = [
        RINGS,
        Answer(2),
        BlindTransfer(2, Park),
        Dial(3, Unpark),
        Hold(1),
    ];
    let breaks =
        |before: &[Step], after: &[Step]| breaks_effects(&flow(before, after), "h-PJSIP", "");
    let to_queue = [Consult(1, Queue(2, Entry::Direct)), AttendedTransfer(1)];
    assert!(!breaks(&fetched, &to_queue));
    assert!(breaks(&fetched, &to_queue[..1]));
    assert!(breaks(&[RINGS, Answer(2), Hold(1)], &to_queue));
    let to_phone = [
        Consult(1, Extension(4, Route::Plain)),
        Answer(4),
        AttendedTransfer(1),
    ];
    assert!(breaks(&fetched, &to_phone));
}

#[test]
fn a_phone_that_has_picked_up_may_get_one_record_where_the_control_has_none() {
    let after = [BlindTransfer(1, Payment), HangUp(3)];
    let picked_up = flow(&[RINGS, Dial(3, Pickup(2))], &after);
    let killed = [of_takeover(10), cdr(101..110), cdr(110..120), cdr(110..120)];
    assert!(!breaks_billing(&picked_up, &[cdr(10..110)], &killed[..3]));
    assert!(breaks_billing(&picked_up, &[cdr(10..110)], &killed));
    assert!(breaks_billing(&picked_up, &[cdr(10..120)], &killed));
    let answered = flow(&[Dial(1, Extension(3, Route::Plain)), Answer(3)], &after);
    assert!(breaks_billing(&answered, &[cdr(10..110)], &killed[..3]));

    let own = Cdr {
        account: "0-account-103".into(),
        ..cdr(101..110)
    };
    let breaks = |flow| breaks_billing(flow, &[cdr(10..110)], &[of_takeover(10), own.clone()]);
    let stays = flow(&picked_up.before, &[HangUp(3)]);
    assert!(!breaks(&picked_up));
    assert!(breaks(&stays));
}

#[test]
fn only_the_ringing_before_a_pickup_may_be_unbilled() {
    let rings = [Dial(1, Extension(2, Route::AnsweredFirst))];
    let breaks = |step, answer| {
        let killed = [of_takeover(0), cdr(answer..120)];
        breaks_billing(&flow(&rings, &[step, HangUp(1)]), &[cdr(0..120)], &killed)
    };
    assert!(!breaks(Dial(3, Pickup(2)), 110));
    assert!(breaks(Dial(3, Pickup(2)), 113));
    assert!(breaks(Answer(2), 110));
}

#[test]
fn a_call_is_billed_once_for_its_seconds_and_to_its_account() {
    let breaks =
        |killed: &[Cdr]| breaks_billing(&flow(&TALKS, &[HangUp(1)]), &[cdr(10..110)], killed);
    assert!(!breaks(&[of_takeover(10), cdr(101..111)]));
    assert!(breaks(&[of_takeover(10), cdr(101..110), cdr(101..110)]));
    assert!(breaks(&[of_takeover(10), cdr(98..110)]));
    assert!(breaks(&[of_takeover(8), cdr(101..110)]));
    assert!(breaks(&[of_takeover(12), cdr(101..110)]));
    assert!(breaks(&[of_takeover(10), cdr(103..110)]));
    assert!(breaks(&[cdr(10..110)]));
    let of_stranger = Cdr {
        account: "0-account-102".into(),
        ..cdr(101..110)
    };
    assert!(breaks(&[of_takeover(10), of_stranger]));
}

#[test]
fn the_records_of_a_pair_of_local_channels_are_one_bill() {
    let between = |channel: &str, dstchannel: &str| Cdr {
        channel: channel.into(),
        dstchannel: dstchannel.into(),
        ..cdr(10..110)
    };
    let control = [
        between("PJSIP/101", "Local/1;1"),
        between("Local/1;2", "PJSIP/102"),
    ];
    let talks = flow(&TALKS_BY_LOCALS, &[HangUp(1)]);
    let killed = [of_takeover(10), cdr(101..110), cdr(101..110)];
    assert!(!breaks_billing(&talks, &control, &killed[..2]));
    assert!(breaks_billing(&talks, &control, &killed));

    let has_left = |dstchannel| Cdr {
        seconds: 10..20,
        ..between("PJSIP/101", dstchannel)
    };
    let killed = |dstchannel| [has_left(dstchannel), of_takeover(10), cdr(101..110)];
    assert!(!breaks_billing(&talks, &control, &killed("Local/1;1")));
    assert!(breaks_billing(&talks, &control, &killed("PJSIP/102")));
}

#[test]
fn a_caller_who_waits_in_vain_is_billed_only_up_to_the_kill() {
    let waits = flow(&[Dial(3, Queue(1, Entry::Direct))], &[HangUp(3)]);
    let control = [Cdr {
        is_answered: false,
        ..cdr(0..110)
    }];
    assert!(!breaks_billing(&waits, &control, &[of_takeover(0)]));
    assert!(breaks_billing(
        &waits,
        &control,
        &[of_takeover(0), cdr(101..110)]
    ));
}

#[test]
fn no_caller_who_waited_may_have_no_answer_unlike_the_control() {
    let breaks = |entry, lastapp: &str| {
        let unanswered = Cdr {
            is_answered: false,
            lastapp: lastapp.into(),
            ..cdr(101..110)
        };
        let waits = flow(&[Dial(3, Queue(1, entry))], &[HangUp(3)]);
        breaks_billing(&waits, &[cdr(0..110)], &[of_takeover(0), unanswered])
    };
    assert!(breaks(Entry::Local, "Queue"));
    assert!(breaks(Entry::Local, "Dial"));
    assert!(breaks(Entry::Direct, "Queue"));
}

#[test]
fn a_member_of_a_conference_has_one_bill_or_none() {
    let as_member = |seconds| Cdr {
        lastapp: "ConfBridge".into(),
        ..cdr(seconds)
    };
    let confers = flow(&[CONFERS], &[HangUp(1)]);
    for control in [[as_member(0..0)], [as_member(0..110)]] {
        let killed = [of_takeover(0), as_member(101..110), as_member(101..110)];
        assert!(!breaks_billing(&confers, &control, &killed[..1]));
        assert!(!breaks_billing(&confers, &control, &killed[..2]));
        assert!(breaks_billing(&confers, &control, &killed));
        assert!(breaks_billing(
            &confers,
            &control,
            &[of_takeover(0), as_member(101..112)]
        ));
    }
    let enters_later = flow(
        &TALKS,
        &[BlindTransfer(2, Conference(Role::Member, Entry::Direct))],
    );
    assert!(breaks_billing(
        &enters_later,
        &[cdr(10..110)],
        &[of_takeover(10)]
    ));
}

#[test]
fn only_the_takeovers_record_of_a_consultation_may_keep_its_account() {
    let consults = [RINGS, Answer(2), Hold(2), Consult(2, Payment)];
    let of_transferer = |cdr| Cdr {
        account: "0-account-102".into(),
        ..cdr
    };
    let breaks = |step, second_part| {
        let killed = [
            of_takeover(10),
            cdr(101..110),
            of_transferer(of_takeover(30)),
            second_part,
        ];
        breaks_billing(
            &flow(&consults, &[step]),
            &[cdr(10..110), cdr(30..110)],
            &killed,
        )
    };
    assert!(!breaks(AttendedTransfer(2), cdr(101..110)));
    assert!(breaks(AttendedTransfer(2), of_transferer(cdr(101..110))));
    assert!(breaks(HangUp(1), cdr(101..110)));
}

#[test]
fn only_the_parked_time_of_a_fetched_phone_may_be_unbilled() {
    let steps = [RINGS, Answer(2), BlindTransfer(1, Park), Dial(3, Unpark)];
    let (control, rest) = ([cdr(10..110)], cdr(101..110));
    let fetched = flow(&steps, &[HangUp(3)]);
    let has_left = flow(
        &[&steps[..], &[BlindTransfer(3, Payment)]].concat(),
        &[HangUp(2)],
    );
    let killed = |answer| [cdr(10..20), of_takeover(answer), rest.clone()];
    assert!(!breaks_billing(&fetched, &control, &killed(30)));
    assert!(breaks_billing(&fetched, &control, &killed(32)));
    assert!(!breaks_billing(&has_left, &control, &killed(40)));
    assert!(breaks_billing(&has_left, &control, &killed(42)));
    assert!(breaks_billing(
        &flow(&steps[..3], &steps[3..]),
        &control,
        &killed(30)
    ));
}

#[test]
fn a_call_is_recorded_when_the_control_is_and_only_then() {
    let talks = flow(&TALKS, &[HangUp(1)]);
    assert!(!breaks_recording(&talks, "PJSIP", 200, 150));
    for (control, killed) in [(200, 130), (130, 200), (5, 0), (0, 5)] {
        assert!(breaks_recording(&talks, "PJSIP", control, killed));
    }
}

#[test]
fn no_recording_may_end_at_a_transfer() {
    let transferred = flow(&TALKS_BY_LOCALS, &[TRANSFER]);
    assert!(breaks_recording(&transferred, "Local", 200, 0));
    assert!(breaks_recording(&transferred, "Local", 0, 200));
    assert!(breaks_recording(&transferred, "PJSIP", 200, 0));
    assert!(breaks_recording(
        &flow(&TALKS_BY_LOCALS, &[HangUp(1)]),
        "Local",
        200,
        0
    ));
}

#[test]
fn no_member_may_be_missing_from_its_recording() {
    let enters = [BlindTransfer(
        2,
        Conference(Role::StartsMuted, Entry::Direct),
    )];
    let behind_locals = flow(&TALKS_BY_LOCALS, &enters);
    assert!(breaks_recording(&behind_locals, "PJSIP", 200, 0));
    assert!(breaks_recording(&behind_locals, "PJSIP", 0, 200));
    assert!(breaks_recording(&flow(&TALKS, &enters), "PJSIP", 200, 0));
    let of_others = flow(
        &[Dial(3, Extension(2, Route::FollowMe)), Answer(2)],
        &enters,
    );
    assert!(breaks_recording(&of_others, "PJSIP", 200, 0));
}

#[test]
fn only_a_phone_that_rings_before_and_after_the_kill_is_called_again() {
    let [idle, ringing] = [0, 1].map(|incoming| PhoneState {
        incoming,
        ..PhoneState::default()
    });
    assert_eq!(exemptions::dialogs_of_ringing_again(&ringing, &ringing), 1);
    assert_eq!(exemptions::dialogs_of_ringing_again(&idle, &ringing), 0);
    assert_eq!(exemptions::dialogs_of_ringing_again(&ringing, &idle), 0);

    let rung = |flow| exemptions::phones_rung_for_caller_who_gave_up(&flow);
    let two_calls = [RINGS, Dial(3, Extension(4, Route::AnsweredFirst))];
    assert_eq!(rung(in_gap(&two_calls, HangUp(1))), [2]);
    assert_eq!(rung(in_gap(&two_calls, HangUp(3))), b"");
    assert_eq!(rung(flow(&two_calls, &[HangUp(1)])), b"");
}

#[test]
fn an_answer_in_the_gap_is_released_only_behind_local_channels_or_a_queue() {
    let is_released = |before: &[Step], phone| {
        exemptions::answer_in_gap_is_released(&in_gap(before, Answer(phone)))
    };
    assert!(is_released(&TALKS_BY_LOCALS[..1], 2));
    assert!(is_released(&[Dial(3, Queue(1, Entry::Direct))], 1));
    assert!(is_released(&[TALKS_BY_LOCALS[0], Answer(2), TRANSFER], 3));
    assert!(!is_released(&[RINGS], 2));
    assert!(!is_released(&[RINGS, Answer(2), TRANSFER], 3));
}

#[test]
fn the_generator_avoids_only_the_stated_moments() {
    let has_no_kill =
        |steps: &[Step], transport| exemptions::has_no_kill(&Model::after(steps), transport);
    let waits = |phone| Dial(phone, Queue(1, Entry::Direct));
    assert!(has_no_kill(&[waits(2), waits(4)], Transport::Udp));
    assert!(!has_no_kill(
        &[waits(2), Answer(1), waits(3), waits(4)],
        Transport::Udp
    ));
    assert!(has_no_kill(&[RINGS], Transport::Tcp));
    assert!(!has_no_kill(&TALKS, Transport::Tcp));
    assert!(!has_no_kill(
        &[Dial(2, Extension(4, Route::Plain))],
        Transport::Tcp
    ));
    assert!(has_no_kill(&[Dial(1, Page(2))], Transport::Udp));
    assert!(!has_no_kill(&[Dial(1, Page(2)), Answer(2)], Transport::Udp));

    let may_ring = |steps: &[Step]| exemptions::leaves_queue_to_chance(steps, Answer(1));
    let rings_agent = Dial(2, Extension(1, Route::FollowMe));
    assert!(may_ring(&[rings_agent, waits(4)]));
    assert!(!may_ring(&[rings_agent]));
    assert!(!may_ring(&[waits(4)]));
    let frees_agent = |steps: &[Step]| exemptions::leaves_queue_to_chance(steps, HangUp(2));
    assert!(frees_agent(&[RINGS, Answer(2), waits(3), waits(4)]));
    assert!(!frees_agent(&[RINGS, Answer(2), waits(3)]));

    let needs_udp = |step| exemptions::refer_in_new_call_needs_udp(step, Transport::Tls);
    assert!(needs_udp(TransferInConsultation(1)));
    assert!(!needs_udp(TransferInConsultation(2)));
    assert!(!needs_udp(AttendedTransfer(1)));
}
