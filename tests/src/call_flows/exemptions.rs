//! Every way in which a call with a kill may break an invariant, and the moments at which the generator puts no kill. docs/calls.md says
//! what a user notices of them. An exemption sees one call, and no other.

use super::call_steps::CallSteps;
use super::flow::Flow;
use super::invariants::{Call, bills};
use super::model::{Model, PhoneState};
use super::records::Cdr;
use super::step::{PHONES, Phone, Route, Step, Target, Transport};

/// The Dial or Queue of an answered caller rings again, through new Local channels. Returns how
/// many further runs of that request are allowed.
pub(super) fn requests_of_ringing_again(call: &Call, name: &str) -> usize {
    let at_kill = call.steps.at_kill;
    let mut runs = call.killed.effects.iter().filter(|it| it.name == name);
    let rings_again = at_kill.ringing_phones > 0 && runs.any(|it| it.is_of_local_channel);
    usize::from(name.starts_with("request-") && rings_again)
}

/// A call that ends at the kill may lack its handlers and its `h`. After an attended transfer a phone may get the `h` of another channel's context, and the payment
/// menu has none. A phone that has fetched a parked call loses its `h` when an attended transfer sends it into an application. Returns how many runs may be missing.
pub(super) fn hangups_left_out(call: &Call, name: &str) -> usize {
    let runs = call.control.effects.iter().filter(|it| it.name == name);
    let is_handed_on = call.steps.after.iter().any(|it| it.is_attended_transfer());
    let has_fetcher = call.steps.before.iter().copied().any(is_fetch);
    let loses_h = |step| match step {
        Step::Consult(_, Target::Payment) => is_handed_on,
        Step::Consult(_, Target::Extension(..) | Target::RingGroup(..)) => false,
        Step::Consult(..) => is_handed_on && has_fetcher,
        _ => false,
    };
    if call.steps.ends_at_kill {
        runs.count()
    } else {
        usize::from(name == "h-PJSIP" && call.steps.steps().any(loses_h))
    }
}

/// If the handlers of a call that ends at the kill do run, that is before its channels' names are changed.
pub(super) fn may_keep_old_names(call: &Call, name: &str) -> bool {
    call.steps.ends_at_kill && name == "stale-name"
}

/// An attended transfer gives the consultation's record the transferee's account. The takeover's record is older, and has the transferer's.
pub(super) fn keeps_account_of_transferer(call: &Call, cdr: &Cdr) -> bool {
    let mut after = call.steps.after.iter();
    cdr.is_of_takeover
        && call.steps.at_kill.answered > 1
        && after.any(|it| it.is_attended_transfer())
}

/// If a parked phone is fetched before the kill, the takeover's record may begin only when the phone that has fetched it came, or left by a transfer.
pub(super) fn may_lack_parked_time(call: &Call, second: i64) -> bool {
    let before = call.steps.before.iter().zip(&call.steps.places);
    let since_fetch = before.skip_while(|(step, _)| !is_fetch(**step));
    let last_change = since_fetch.filter(|(step, _)| is_fetch(**step) || step.is_transfer());
    let was_parked = (call.times.steps[0]..=second).any(|it| call.counts_in(it).parked > 0);
    was_parked
        && last_change
            .last()
            .is_some_and(|(_, at)| second < call.times.steps[*at])
}

fn is_fetch(step: Step) -> bool {
    step.target() == Some(Target::Unpark)
}

/// A phone that has picked a call up gets no record of its own from an attended transfer, nor from one that sends a Local channel on. A recovered one does.
pub(super) fn may_bill_pickup(call: &Call) -> bool {
    let is_pickup = |it: &Step| matches!(it.target(), Some(Target::Pickup(_)));
    let CallSteps { before, after, .. } = call.steps;
    before.iter().any(is_pickup)
        && (after.iter().any(|it| it.is_transfer())
            || before.iter().any(|it| it.is_attended_transfer()))
}

/// The further bills for that, in a second for which the control has none.
pub(super) fn bills_of_pickup(call: &Call, second: i64) -> usize {
    usize::from(
        may_bill_pickup(call)
            && call.counts_in(second).answered > 0
            && bills(call.control.cdrs.iter(), second) == 0,
    )
}

/// If an answered caller's Dial rings again and is picked up, Asterisk's record for that ringing has no seconds.
pub(super) fn may_lack_ringing_time(call: &Call, second: i64) -> bool {
    let is_picked_up = matches!(
        call.steps.after.first(),
        Some(Step::Dial(_, Target::Pickup(_)))
    );
    let picked_up_at = call.steps.places.get(call.steps.before.len());
    is_picked_up
        && second >= call.times.gap.start
        && picked_up_at.is_some_and(|at| second <= call.times.steps[*at])
}

/// Asterisk's record says `NO ANSWER` for an answered caller who hangs up while a phone rings for it. The takeover's record cannot know that yet.
pub(super) fn bills_of_waiting_callers(call: &Call, second: i64) -> usize {
    if second < call.times.gap.end {
        bills(call.control.cdrs.iter(), second)
    } else {
        0
    }
}

/// In a conference Asterisk bills one member of each pair, and none who is alone. The takeover bills each member, and they come back in any order. So
/// each party of the call that is a member in that second may have one bill or none. Returns their number.
pub(super) fn bills_of_members(call: &Call, second: i64) -> usize {
    call.counts_in(second).members
}

/// A phone that rings at the kill gets a CANCEL and a new INVITE, unless it no longer rings afterwards. Returns the number of further dialogs.
pub(super) fn dialogs_of_ringing_again(at_kill: &PhoneState, afterwards: &PhoneState) -> usize {
    at_kill.incoming.min(afterwards.incoming)
}

/// A phone that is picked up in the gap is released and rung again, unless its caller's own channel has dialled it.
pub(super) fn answer_in_gap_is_released(flow: &Flow) -> bool {
    let Some(answer @ Step::Answer(phone)) = flow.step_in_gap() else {
        return false;
    };
    let Some((_, Target::Extension(_, Route::Plain | Route::Recorded | Route::AnsweredFirst))) =
        flow.model_at_kill().caller_of(phone)
    else {
        return true;
    };
    // A blind transfer sends the channel that the transferer is bridged with, which is a Local channel if the call has any.
    CallSteps::of(flow).iter().any(|call| {
        let mut dialling = call.before.iter().filter(|it| it.target().is_some());
        call.after.first() == Some(&answer)
            && matches!(dialling.next_back(), Some(Step::BlindTransfer(..)))
            && dialling.any(|it| it.target().is_some_and(Target::has_local_channels))
    })
}

/// A caller who gives up in the gap may be replayed before its CANCEL is repeated. Returns the phones that may then ring for a moment.
pub(super) fn phones_rung_for_caller_who_gave_up(flow: &Flow) -> Vec<Phone> {
    let Some(Step::HangUp(caller)) = flow.step_in_gap() else {
        return Vec::new();
    };
    let model = flow.model_at_kill();
    let is_rung = |phone: &Phone| model.caller_of(*phone).is_some_and(|it| it.0 == caller);
    let is_unanswered = model.phone_state(caller).outgoing > 0;
    let rung = PHONES.into_iter().filter(is_rung);
    rung.filter(|_| is_unanswered).collect()
}

/// The generator puts no kill here. An agent who is free gets the caller whose phone comes back first, an INVITE over a connection ends with that
/// connection, and a page does not call again.
pub(super) fn has_no_kill(model: &Model, transport: Transport) -> bool {
    let connected = PHONES
        .into_iter()
        .filter(|it| transport.of(*it) != Transport::Udp);
    let mut connected = connected.map(|it| model.phone_state(it));
    model.has_free_agent_and_two_callers()
        || connected.any(|it| it.incoming + it.outgoing > 0)
        || matches!(model.forced_step(), Some(Step::Answer(_)))
}

/// The generator puts no such step in the gap. A queue may offer a caller to an agent who has been released, before that agent's own caller has started
/// again. And a step may free an agent for whom two callers wait.
pub(super) fn leaves_queue_to_chance(before: &[Step], in_gap: Step) -> bool {
    let model = Model::after(before);
    Model::after(&[before, &[in_gap]].concat()).has_free_agent_and_two_callers()
        || matches!(in_gap, Step::Answer(phone) if model.queues_with_callers().any(|agent| agent == phone)
        && !matches!(model.caller_of(phone), Some((_, Target::Queue(..) | Target::FreeQueue(_)))))
}

/// Only over UDP can a REFER in a new call name one that has had a re-INVITE. The generator draws no other.
pub(super) fn refer_in_new_call_needs_udp(step: Step, transport: Transport) -> bool {
    matches!(step, Step::TransferInConsultation(phone) if transport.of(phone) != Transport::Udp)
}
