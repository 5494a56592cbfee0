//! Every way in which a flow with a kill may differ from the same flow without. docs/reference/calls.md states each; nothing else is tolerated.

use super::call_steps::CallSteps;
use super::flow::Flow;
use super::model::{Model, PhoneState};
use super::reception::Identity;
use super::records::{CallRecord, Parties, Records};
use super::step::{AGENTS, Entry, PHONES, Phone, Route, Step, Target, Transport};

const AGENT_BEHIND_LOCAL: Phone = AGENTS[1];
/// The dialplan sets the office's caller ID before it dials this phone.
const TRUNK: Phone = 4;
/// `OFFICE_CALLERID` of the dialplan.
const OFFICE_NUMBER: &str = "5550199";

/// A phone that is picked up in the gap is released and rung again, unless its caller's own channel has dialled it.
pub(super) fn answer_in_gap_is_released(flow: &Flow, phone: Phone) -> bool {
    let Some((
        _,
        target @ Target::Extension(_, Route::Plain | Route::Recorded | Route::AnsweredFirst),
    )) = flow.model_at_kill().caller_of(phone)
    else {
        return true;
    };
    // A blind transfer sends the channel that the transferer is bridged with, which is a Local channel if the call has any.
    CallSteps::of(flow).iter().any(|call| {
        let last_dialled = call.before.iter().rposition(|it| it.target().is_some());
        call.after.first() == Some(&Step::Answer(phone))
            && last_dialled.is_some_and(|at| {
                matches!(call.before[at], Step::BlindTransfer(_, to) if to == target)
                    && has_local_channels(&call.before[..at])
            })
    })
}

/// A queue may offer a caller to an agent who has been released, before that agent's own caller has started again. The generator puts no such step in the gap.
pub(super) fn queue_may_ring_a_released_phone(before: &[Step], in_gap: Step) -> bool {
    let model = Model::after(before);
    matches!(in_gap, Step::Answer(phone) if model.queues_with_callers().any(|agent| agent == phone)
        && !matches!(model.caller_of(phone), Some((_, Target::Queue(..) | Target::FreeQueue(_)))))
}

/// No dialplan runs for a call that ends in the gap. So its `h`, its handlers and its ordinary records are missing, and `queue_log` ends as for a lost call.
pub(super) fn has_call_that_ends_in_gap(flow: &Flow) -> bool {
    matches!(flow.step_in_gap(), Some(Step::HangUp(_)))
}

/// A caller who gives up in the gap may be replayed before its CANCEL is repeated. A phone then rings for a moment, and the call counts as recovered.
pub(super) fn caller_who_gave_up_may_be_replayed(flow: &Flow) -> bool {
    matches!(flow.step_in_gap(), Some(Step::HangUp(phone)) if flow.model_at_kill().phone_state(phone).outgoing > 0)
}

/// A caller whom the queue has not answered enters it again under a new ID, and the old one gets no last line.
pub(super) fn drop_old_entries_of_unanswered_callers(flow: &Flow, killed: &mut Vec<Vec<String>>) {
    for agent in flow.model_at_kill().free_queues_with_callers() {
        let is_old = |call: &Vec<String>| matches!(&call[..], [only] if only.starts_with(&format!("ENTERQUEUE 40{agent} ")));
        if let Some(at) = killed.iter().position(is_old) {
            killed.remove(at);
        }
    }
}

/// A phone that rings at the kill gets a CANCEL and a new INVITE. Returns the number of further dialogs.
pub(super) fn ringing_phone_is_rung_again(at_kill: &PhoneState) -> usize {
    at_kill.incoming
}

/// A recording goes on in a second file. Returns the name of the first, if `file` is a second.
pub(super) fn recording_goes_on_in_second_file(file: &str) -> Option<String> {
    Some(format!("{}.wav", file.strip_suffix(".part2.wav")?))
}

/// The part of an answered call before the kill has one record of its own, whose seconds are in the userfield. It replaces the records that the dead
/// Asterisk had not written yet, such as that of the time before a transfer.
pub(super) fn is_record_of_dead_part(record: &CallRecord) -> bool {
    record.dcontext == "pbxha-records" && record.userfield.contains("billsec=")
}

/// Asterisk begins a further record whenever the channels of a bridge change, and has one for each pair in a conference, whose members come back in
/// any order. So a call may have more or fewer records, but no two for the same time and partner.
pub(super) fn is_record_of_other_part(one: &CallRecord, other: &CallRecord) -> bool {
    let is_copy = (
        &one.channel,
        &one.dstchannel,
        &one.lastapp,
        one.answer,
        one.end,
    ) == (
        &other.channel,
        &other.dstchannel,
        &other.lastapp,
        other.answer,
        other.end,
    );
    let overlaps = one.answer.max(other.answer) < Some(one.end.min(other.end));
    let is_other_pair = one.lastapp == "ConfBridge" && one.dstchannel != other.dstchannel;
    // After an attended transfer, chance decides whether Asterisk adds one without a partner, also without a kill.
    let is_of_transfer =
        one.channel == other.channel && one.dstchannel.is_empty() != other.dstchannel.is_empty();
    // Each pair of Local channels in a row has a record, in its own context.
    let is_of_next_local = is_record_of_local_channel(one) && one.dcontext != other.dcontext;
    !is_copy && (!overlaps || is_other_pair || is_of_transfer || is_of_next_local)
}

/// Local channels are not recreated, so they get no further records.
pub(super) fn is_record_of_local_channel(record: &CallRecord) -> bool {
    record.channel.starts_with("Local/")
}

/// Local channels are not recreated, so `h` does not run for them. Their hangup handlers do run.
pub(super) fn is_h_of_local_channel(hangup: &str) -> bool {
    hangup.starts_with("h-Local ")
}

/// A transfer that would have sent a Local channel through the dialplan sends the phone's channel instead, and `h` runs for that one.
pub(super) fn is_h_of_phone_for_local_channel(control: &str, killed: &str) -> bool {
    is_h_of_local_channel(control) && control.replacen("Local", "PJSIP", 1) == killed
}

/// That phone's channel then gets the Local channel's record, with its own account code.
pub(super) fn is_record_of_phone_for_local_channel(
    flow: &Flow,
    control: &CallRecord,
    written: &Parties,
) -> bool {
    is_record_of_local_channel(control)
        && control.parties.dst == written.dst
        && control.parties.src == written.src
        && is_target_of_later_transfer(flow, written)
}

/// Asterisk logs `ENTERQUEUE` under the ID of the phone that transfers a caller to a queue. After the kill that caller enters under its own.
pub(super) fn is_queue_call_of_transferee(control: &[String], killed: &[String]) -> bool {
    let is_enter = |event: &String| event.starts_with("ENTERQUEUE ");
    !control.iter().any(is_enter)
        && killed
            .split_first()
            .is_some_and(|(first, rest)| is_enter(first) && rest == control)
}

/// A caller who waits in a queue at the kill enters it a second time, under the same call ID.
pub(super) fn drop_second_enterqueue(events: &mut Vec<String>) {
    let is_repeated = |pair: &[String]| pair[0] == pair[1] && pair[0].starts_with("ENTERQUEUE ");
    if let Some(at) = events.windows(2).position(is_repeated) {
        events.remove(at);
    }
}

/// An agent who is free at the kill gets the caller whose phone comes back first. The generator puts no kill at such a moment.
pub(super) fn either_caller_gets_the_free_agent(at_kill: &Model) -> bool {
    at_kill.has_free_agent_and_two_callers()
}

/// A phone that is rung again shows the present caller, and not the one who has transferred it. The generator puts no kill at such a moment.
pub(super) fn second_ring_names_the_transferee(at_kill: &Model) -> bool {
    at_kill.rings_for_transferee()
}

/// Asterisk's own record says `NO ANSWER` if a queue's caller hangs up while an agent's phone rings. The takeover's record counts the caller as answered.
pub(super) fn is_dead_part_of_waiting_caller(flow: &Flow, record: &CallRecord) -> bool {
    is_record_of_dead_part(record)
        && flow
            .model_at_kill()
            .queues_with_callers()
            .any(|agent| record.parties.dst == format!("40{agent}"))
}

/// So it does for a phone that a blind transfer has sent to a Dial which still rings.
pub(super) fn is_dead_part_of_transferee(flow: &Flow, record: &CallRecord) -> bool {
    let model = flow.model_at_kill();
    let mut rung = PHONES.into_iter().filter_map(|it| model.caller_of(it));
    is_record_of_dead_part(record)
        && has_transfer(flow.before.iter())
        && rung.any(|(_, target)| target.number().to_string() == record.parties.dst)
}

/// A caller who waited behind Local channels is in the queue itself afterwards, so that `NO ANSWER` is its own record.
pub(super) fn is_record_of_caller_behind_local_queue(flow: &Flow, due: &Parties) -> bool {
    let model = flow.model_at_kill();
    let mut agents = model.queues_with_callers();
    agents.any(|agent| due.dst == Target::Queue(agent, Entry::Local).number().to_string())
        && gives_up_in_queue(flow)
}

/// An INVITE over a connection ends with that connection. The generator puts no kill at such a moment.
pub(super) fn ringing_call_needs_udp(at_kill: &Model, transport: Transport) -> bool {
    let connected = PHONES
        .into_iter()
        .filter(|it| transport.of(*it) != Transport::Udp);
    connected
        .map(|it| at_kill.phone_state(it))
        .any(|it| it.incoming + it.outgoing > 0)
}

/// Only over UDP can a REFER in a new call name one that has had a re-INVITE. The generator draws no other.
pub(super) fn refer_in_new_call_needs_udp(step: Step, transport: Transport) -> bool {
    matches!(step, Step::TransferInConsultation(phone) if transport.of(phone) != Transport::Udp)
}

/// After a blind transfer of a recovered caller, the record of the conversation before it may have the `dst` of the transfer's target.
pub(super) fn has_dst_of_later_transfer(flow: &Flow, due: &Parties, written: &Parties) -> bool {
    due.src == written.src
        && due.account == written.account
        && is_target_of_later_transfer(flow, written)
}

/// Asterisk does that without the kill too, while the takeover's record has the number that was dialled.
pub(super) fn is_dead_part_before_transfer(
    flow: &Flow,
    control: &Records,
    record: &CallRecord,
) -> bool {
    let Parties { dst, .. } = &record.parties;
    let was_dialled = |it: &Step| {
        it.target()
            .is_some_and(|to| to.number().to_string() == *dst)
    };
    let mut renumbered = control.calls.iter();
    is_record_of_dead_part(record)
        && flow.before.iter().any(was_dialled)
        && renumbered.any(|it| has_dst_of_later_transfer(flow, &record.parties, &it.parties))
}

fn is_target_of_later_transfer(flow: &Flow, written: &Parties) -> bool {
    let is_target = |step: &Step| matches!(step, Step::BlindTransfer(_, to) if to.number().to_string() == written.dst);
    flow.after.iter().any(is_target)
}

/// After a transfer in a call with Local channels, a record may have the `src` or the `dst` of another of its channels. Its account code stays.
pub(super) fn has_number_of_local_channel(flow: &Flow, due: &Parties, written: &Parties) -> bool {
    is_of_call(
        flow,
        &[&due.dst, &written.dst],
        is_transferred_with_local_channels,
    ) && due.account == written.account
        && (due.src == written.src || due.dst == written.dst)
}

/// A recovered phone that an attended transfer sends into a queue may get a record for its time there.
pub(super) fn is_record_of_transferee_in_queue(flow: &Flow, written: &Parties) -> bool {
    let is_consulted = |step: &Step| matches!(step, Step::Consult(_, to @ Target::Queue(..)) if to.number().to_string() == written.dst);
    flow.after.iter().copied().any(is_attended_transfer) && flow.steps().any(is_consulted)
}

/// Asterisk logs the second queue of a transferred caller under the ID of the first. A recovered caller has another ID, so each queue gets a call of its own.
pub(super) fn drop_calls_of_two_queues(flow: &Flow, [control, killed]: &mut [Vec<Vec<String>>; 2]) {
    if !flow.after.iter().copied().any(is_attended_transfer) {
        return;
    }
    control.retain(|call| {
        let mut pairs = (1..call.len()).map(|at| call.split_at(at));
        let found = pairs.find_map(|(first, second)| {
            // The first queue's last line is the transfer, or the hangup of the phone that has made it.
            let first = match first {
                [rest @ .., last] if last.starts_with("ATTENDEDTRANSFER ") => rest,
                whole => whole,
            };
            let first = killed
                .iter()
                .position(|it| it.split_last().is_some_and(|(_, rest)| rest == first))?;
            Some((first, killed.iter().position(|it| it == second)?))
        });
        let Some((first, second)) = found else {
            return true;
        };
        killed.remove(first.max(second));
        killed.remove(first.min(second));
        false
    });
}

/// An agent who is parked or transferred may lack a record of its own.
pub(super) fn is_record_of_transferred_agent(flow: &Flow, due: &Parties) -> bool {
    let is_of = |agent: Phone| {
        let queues = [
            Target::Queue(agent, Entry::Direct),
            Target::FreeQueue(agent),
        ];
        due.src == format!("10{agent}")
            && queues.iter().any(|it| it.number().to_string() == due.dst)
    };
    has_transfer(flow.steps()) && AGENTS.into_iter().any(is_of)
}

/// A transfer ends a recovered queue call with `COMPLETEAGENT` or `COMPLETECALLER`, whichever party has made it.
pub(super) fn is_queue_call_ended_by_transfer(
    flow: &Flow,
    control: &[String],
    killed: &[String],
) -> bool {
    let either = |call: &[String]| {
        let events = call.iter();
        let events = events.map(|it| it.replace("COMPLETEAGENT", "COMPLETECALLER"));
        events.collect::<Vec<_>>()
    };
    has_transfer(flow.after.iter()) && either(control) == either(killed)
}

/// A caller who reached a queue behind Local channels and transfers the agent away ends the queue call, which lasts longer without the kill.
/// So its last line in `queue_log` may be another or missing. The same holds for a transfer of or by a member that is a Local channel.
pub(super) fn is_queue_call_with_other_end(
    flow: &Flow,
    control: &[String],
    killed: &[String],
) -> bool {
    let mut queues = queues_left_by_transfer(flow.before.iter().chain(&flow.after));
    queues.extend(has_transfer(flow.steps()).then(|| format!("40{AGENT_BEHIND_LOCAL}")));
    let is_left = |enter: &String| {
        queues
            .iter()
            .any(|queue| enter.starts_with(&format!("ENTERQUEUE {queue} ")))
    };
    control.first().is_some_and(is_left)
        && killed.len() <= control.len()
        && killed.starts_with(&control[..control.len() - 1])
}

/// If such a transfer comes before the kill, the queue's recording may end.
pub(super) fn is_recording_of_left_queue(flow: &Flow, name: &str) -> bool {
    let queues = queues_left_by_transfer(flow.before.iter());
    queues
        .iter()
        .any(|queue| name.starts_with(&format!("queue-{queue}-")))
}

/// A recording that ran on a Local channel goes on with a phone's channel, and ends or pauses with that one after a transfer. So may one whose party hands its
/// partner on by an attended transfer. It then lacks voices, and never has further ones.
pub(super) fn may_lack_voices(flow: &Flow, name: &str) -> bool {
    let number = dialled_number(name);
    let is_of_sent_local = |call: &CallSteps| {
        let sends = |it: &Step| matches!(it, Step::BlindTransfer(_, to) if to.number().to_string() == number);
        let at = call.before.iter().position(sends);
        at.is_some_and(|at| has_local_channels(&call.before[..at]))
    };
    let is_of_local_channel = name.starts_with("followme-")
        || CallSteps::of(flow).iter().any(is_of_sent_local)
        || (name.starts_with("queue-") && has_local_channels(&flow.before));
    (is_of_local_channel && has_transfer(flow.steps()))
        || flow.steps().copied().any(is_attended_transfer)
}

/// A transfer after the kill sends the phone's channel where it would have sent a Local channel. That one has its own variables, `h` and records.
pub(super) fn transfers_phone_for_local_channel(flow: &Flow) -> bool {
    let mut calls = CallSteps::of(flow).into_iter();
    calls.any(|call| has_local_channels(&call.before) && has_transfer(call.after.iter()))
}

/// A dialplan that records by those variables may then decide otherwise.
pub(super) fn is_recording_of_transferred_phone(flow: &Flow, name: &str) -> bool {
    let is_target = |step: &Step| matches!(step, Step::BlindTransfer(_, to) if dialled_number(name) == to.number().to_string());
    transfers_phone_for_local_channel(flow) && flow.after.iter().any(is_target)
}

/// The record of that phone, for the target of the transfer or for the number behind that.
pub(super) fn is_record_of_transferred_phone(flow: &Flow, written: &Parties) -> bool {
    let extension = |phone| Target::Extension(phone, Route::Plain).number();
    let numbers = flow.after.iter().flat_map(|step| match *step {
        Step::BlindTransfer(_, to @ (Target::Queue(_, entry) | Target::Conference(_, entry))) => {
            vec![to.number(), to.number() - entry as u16]
        }
        Step::BlindTransfer(_, to @ Target::Extension(phone, _)) => {
            vec![to.number(), extension(phone)]
        }
        Step::BlindTransfer(_, to @ Target::RingGroup(one, other)) => {
            vec![to.number(), extension(one), extension(other)]
        }
        Step::BlindTransfer(_, to) => vec![to.number()],
        _ => Vec::new(),
    });
    transfers_phone_for_local_channel(flow)
        && numbers.map(|it| it.to_string()).any(|it| it == written.dst)
}

/// A called phone that is parked by the lot's own extension has run no dialplan. And a transfer as above, before the kill, may leave two called phones with each other, of which neither has an extension. Then `dst` is `s`, and in the
/// takeover's record the user of the phone's Contact, which baresip makes of its number and an address.
pub(super) fn has_dst_of_called_phone(flow: &Flow, written: &Parties) -> bool {
    let parks = |it: &Step| {
        matches!(
            it,
            Step::BlindTransfer(_, Target::ParkingExtension)
                | Step::Consult(_, Target::ParkingExtension)
        )
    };
    (!queues_left_by_transfer(flow.before.iter()).is_empty() || flow.before.iter().any(parks))
        && (written.dst == "s" || written.dst.get(3..6) == Some("-0x"))
}

/// If a transfer leaves two phones with each other of which neither is the caller, the record may have the number of a pickup or of the consultation.
pub(super) fn has_dst_of_pickup_or_consultation(flow: &Flow, written: &Parties) -> bool {
    let is_dialled = |step: &Step| matches!(step, Step::Dial(_, to @ Target::Pickup(_)) | Step::Consult(_, to @ Target::Extension(..)) if to.number().to_string() == written.dst);
    let is_forwarded_to = |step: &Step| matches!(step, Step::Consult(_, Target::Extension(phone, Route::Forwarded)) if format!("10{phone}") == written.dst);
    flow.before
        .iter()
        .any(|it| is_dialled(it) || is_forwarded_to(it))
        && has_transfer(flow.before.iter())
}

/// A phone that has fetched a parked call is the called party afterwards, so it lacks the record for that number.
pub(super) fn is_record_of_fetcher(flow: &Flow, due: &Parties) -> bool {
    fetchers(&flow.before).next().is_some() && due.dst == Target::Unpark.number().to_string()
}

/// The `h` of a phone that has fetched a parked call does not run if an attended transfer sends that phone into an application.
pub(super) fn drop_h_of_fetcher(flow: &Flow, control: &mut Vec<String>) {
    let sends_fetcher = |call: &CallSteps| {
        let consults_application = |by| {
            let mut steps = call.steps();
            steps.any(|it| matches!(*it, Step::Consult(phone, to) if phone == by && !matches!(to, Target::Extension(..) | Target::RingGroup(..))))
        };
        let transfers = call.after.iter().filter(|it| is_attended_transfer(**it));
        let mut transferers = transfers.map(|it| it.phone());
        transferers.any(|by| consults_application(by) && fetchers(&call.before).any(|it| it != by))
    };
    let is_lost = |line: &String| {
        line.starts_with("h-PJSIP ") && is_of_call(flow, &[first_number(line)], sends_fetcher)
    };
    if let Some(at) = control.iter().position(is_lost) {
        control.remove(at);
    }
}

/// An attended transfer into a conference gives the transferee the variables and the record of the transferer's channel. Without the kill a Local
/// channel may get them, and the order of the members decides who has a record. So the parties of the records are not compared.
pub(super) fn is_handed_to_conference(flow: &Flow) -> bool {
    flow.steps().copied().any(consults_conference)
}

/// There, and after any transfer in a call with Local channels, handlers and `h` may read the variables of another channel of the call. Only their names are compared.
pub(super) fn has_mixed_variables(flow: &Flow, control: &str, killed: &str) -> bool {
    let mixes = |call: &CallSteps| {
        call.steps().copied().any(consults_conference) || is_transferred_with_local_channels(call)
    };
    control.split(' ').next() == killed.split(' ').next()
        && is_of_call(flow, &[control, killed].map(first_number), mixes)
}

/// The caller ID that the dialplan has set or withheld on a Local channel is gone with that channel. A later transfer shows the caller's own, except
/// to the trunk, whose route sets or withholds it again.
pub(super) fn is_own_caller_id(
    flow: &Flow,
    shown_to: Phone,
    control: &Identity,
    killed: &Identity,
) -> bool {
    shown_to != TRUNK
        && (control.names(OFFICE_NUMBER) || control.is_anonymous())
        && own_numbers_after_transfer(flow).any(|it| killed.names(&it))
}

/// The numbers of the callers in calls that the trunk transfers after the kill, and has got through Local channels.
fn own_numbers_after_transfer(flow: &Flow) -> impl Iterator<Item = String> {
    let rings_trunk = |it: &Step| {
        matches!(
            it.target(),
            Some(Target::RingGroup(_, TRUNK) | Target::Extension(TRUNK, Route::FollowMe))
        )
    };
    let calls = CallSteps::of(flow).into_iter().filter(move |call| {
        call.before.iter().any(rings_trunk)
            && has_transfer(call.after.iter().filter(|it| it.phone() == TRUNK))
    });
    let phones = calls.flat_map(|call| call.before).map(Step::phone);
    phones.filter(|it| *it != TRUNK).map(own_number)
}

/// Through Local channels Asterisk may fail to tell the consulted phone of an attended transfer. With the kill that phone shows the transferee.
pub(super) fn shows_transferee(
    flow: &Flow,
    phone: Phone,
    control: &Identity,
    killed: &Identity,
) -> bool {
    // The trunk can be several parties of one call.
    let is_other = |one: Phone, other: Phone| one != other || one == TRUNK;
    CallSteps::of(flow).iter().any(|call| {
        let transfers = call.after.iter().filter(|it| is_attended_transfer(**it));
        let mut transferers = transfers.map(|it| it.phone());
        let is_transferee_shown = |transferer| {
            let mut parties = call.before.iter().map(|it| it.phone());
            parties.any(|it| {
                is_other(it, transferer) && is_other(it, phone) && killed.names(&own_number(it))
            })
        };
        has_local_channels(&call.before)
            && call.steps().any(|it| it.phone() == phone)
            && transferers.any(|it| {
                is_other(it, phone) && control.names(&own_number(it)) && is_transferee_shown(it)
            })
    })
}

/// The caller ID of a phone's endpoint.
fn own_number(phone: Phone) -> String {
    match phone {
        TRUNK => "5550100".into(),
        _ => format!("10{phone}"),
    }
}

/// The caller's own ID is also in `ENTERQUEUE`, if the transfer's target is a queue.
pub(super) fn is_queue_call_with_own_caller_id(
    flow: &Flow,
    control: &[String],
    killed: &[String],
) -> bool {
    let (Some((office, rest)), Some((own, others))) = (control.split_first(), killed.split_first())
    else {
        return false;
    };
    let start = office.strip_suffix(OFFICE_NUMBER);
    let number = start.and_then(|it| own.strip_prefix(it));
    own_numbers_after_transfer(flow).any(|it| Some(it.as_str()) == number) && rest == others
}

/// Asterisk does not record the voice of a member who is muted or alone. Without the kill that member is a Local channel, and the phone is recorded.
pub(super) fn is_voice_of_member_behind_local_channel(flow: &Flow, recording: &str) -> bool {
    let is_sent_there = |call: &CallSteps| {
        let mut steps = call.before.iter();
        has_local_channels(&call.before)
            && steps.any(|it| matches!(it, Step::BlindTransfer(_, Target::Conference(..))))
    };
    is_of_call(flow, &[dialled_number(recording)], is_sent_there)
        && !recording.ends_with("without its first part")
}

/// If the consulted conference or queue was behind Local channels, the transferee's phone goes on showing the transferer. The generator puts no kill at such a moment.
pub(super) fn transferee_keeps_its_display(steps: &[Step]) -> bool {
    let mut since_transfer = steps
        .iter()
        .rev()
        .take_while(|it| !is_attended_transfer(**it));
    since_transfer.any(|it| {
        matches!(
            it,
            Step::Consult(
                _,
                Target::Conference(_, Entry::Local) | Target::Queue(_, Entry::Local)
            )
        )
    })
}

fn is_attended_transfer(step: Step) -> bool {
    matches!(
        step,
        Step::AttendedTransfer(_) | Step::TransferInConsultation(_)
    )
}

fn has_transfer<'a>(mut steps: impl Iterator<Item = &'a Step>) -> bool {
    steps.any(|it| matches!(it, Step::BlindTransfer(..)) || is_attended_transfer(*it))
}

fn consults_conference(step: Step) -> bool {
    matches!(step, Step::Consult(_, Target::Conference(..)))
}

/// The phones that fetch a parked call.
fn fetchers(steps: &[Step]) -> impl Iterator<Item = Phone> {
    let fetches = steps
        .iter()
        .filter(|it| it.target() == Some(Target::Unpark));
    fetches.map(|it| it.phone())
}

/// Whether these dialled numbers fit one call for which `holds` is true. A number that no step has dialled, such as that behind a Local channel, fits any.
fn is_of_call(flow: &Flow, numbers: &[&str], holds: impl Fn(&CallSteps) -> bool) -> bool {
    let calls = CallSteps::of(flow);
    let fits = |call: &CallSteps, number| {
        call.has_dialled(number) || !calls.iter().any(|it| it.has_dialled(number))
    };
    let mut candidates = calls.iter().filter(|call| holds(call));
    candidates.any(|call| numbers.iter().all(|it| fits(call, it)))
}

/// The second part of a recording's name.
fn dialled_number(recording: &str) -> &str {
    recording.split('-').nth(1).unwrap_or_default()
}

/// `FIRST_NUMBER` in a line that the dialplan writes at a hangup.
fn first_number(hangup: &str) -> &str {
    hangup.split(' ').nth(2).unwrap_or_default()
}

fn is_transferred_with_local_channels(call: &CallSteps) -> bool {
    has_local_channels(&call.before) && has_transfer(call.steps())
}

/// Whether these steps make Local channels that stay.
fn has_local_channels(steps: &[Step]) -> bool {
    let mut targets = steps.iter().filter_map(|step| step.target());
    targets.any(makes_local_channels)
}

fn makes_local_channels(target: Target) -> bool {
    matches!(
        target,
        Target::Extension(_, Route::FollowMe)
            | Target::RingGroup(..)
            | Target::Queue(_, Entry::Local)
            | Target::Conference(_, Entry::Local)
            | Target::Queue(AGENT_BEHIND_LOCAL, _)
            | Target::FreeQueue(AGENT_BEHIND_LOCAL)
    )
}

/// Whether a caller hangs up after the kill while it waits in a queue.
fn gives_up_in_queue(flow: &Flow) -> bool {
    let mut model = flow.model_at_kill();
    flow.after.iter().any(|step| {
        let waiting = model.queues_with_callers().count();
        model.apply(*step);
        matches!(step, Step::HangUp(_)) && model.queues_with_callers().count() < waiting
    })
}

fn queues_left_by_transfer<'a>(steps: impl Iterator<Item = &'a Step>) -> Vec<String> {
    let (mut model, mut queues) = (Model::default(), Vec::new());
    for &step in steps {
        if let Step::BlindTransfer(phone, _)
        | Step::AttendedTransfer(phone)
        | Step::TransferInConsultation(phone) = step
        {
            queues.extend(
                model
                    .local_queue_of(phone)
                    .map(|agent| format!("40{agent}")),
            );
        }
        model.apply(step);
    }
    queues
}
