//! What must hold for each call of a flow with a kill, judged by its records and those of the control. No IO.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::ops::Range;

use super::call_steps::CallSteps;
use super::exemptions;
use super::model::CallCounts;
use super::records::{CallRecords, Cdr, Records};
use super::step::{PHONES, Phone};

/// The offices take each step a moment apart, and records have whole seconds. So a difference has to last for this many.
const BILLED_SECONDS: usize = 2;
/// A voice counts in a recording if it fills this many frames: more than a transfer lets through, fewer than a step lasts.
const RECORDED_FRAMES: usize = 5;
/// By so many frames, 1.2 s, a voice may be longer in one office's recording.
const RECORDING_TOLERANCE: usize = 60;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Invariant {
    /// No outside effect happens more often than in the control, and each hangup handler runs.
    Effects,
    /// The call is billed once, for its seconds.
    Billing,
    /// The call is recorded when the control's is, and only then.
    Recording,
    /// No withheld number and no muted voice appears.
    Privacy,
}

#[derive(Debug)]
pub(super) struct Violation {
    pub(super) invariant: Invariant,
    pub(super) text: String,
}

impl fmt::Display for Violation {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{:?}: {}", self.invariant, self.text)
    }
}

/// One call in both offices.
#[derive(Debug)]
pub(super) struct Call<'a> {
    pub(super) steps: &'a CallSteps,
    pub(super) control: &'a CallRecords,
    pub(super) killed: &'a CallRecords,
    pub(super) times: &'a Times,
}

/// Unix times in a flow.
#[derive(Debug, Default)]
pub(super) struct Times {
    /// Of each step.
    pub(super) steps: Vec<i64>,
    /// From the kill until all calls were back.
    pub(super) gap: Range<i64>,
}

/// Judges each call by itself.
pub(super) fn violations(
    calls: &[CallSteps],
    [control, killed]: [&Records; 2],
    times: &Times,
) -> Vec<Violation> {
    let (no_steps, nothing) = (CallSteps::default(), CallRecords::default());
    let numbered = calls.iter().enumerate().map(|(at, it)| (Some(at), it));
    let mut found = Vec::new();
    for (number, steps) in numbered.chain([(None, &no_steps)]) {
        let call = Call {
            steps,
            control: control.calls.get(&number).unwrap_or(&nothing),
            killed: killed.calls.get(&number).unwrap_or(&nothing),
            times,
        };
        found.extend(call.violations().into_iter().map(|it| Violation {
            text: format!("call {number:?}: {}", it.text),
            ..it
        }));
    }
    found
}

impl Call<'_> {
    pub(super) fn violations(&self) -> Vec<Violation> {
        let all = [
            (Invariant::Effects, self.wrong_effects()),
            (Invariant::Billing, self.wrong_bills()),
            (Invariant::Recording, self.wrong_recordings()),
        ];
        let each = all.into_iter().flat_map(|(invariant, texts)| {
            texts
                .into_iter()
                .map(move |text| Violation { invariant, text })
        });
        each.collect()
    }

    /// As of the last step in that second or before it.
    pub(super) fn counts_in(&self, second: i64) -> CallCounts {
        let steps = self.times.steps.iter().zip(&self.steps.counts);
        let mut past = steps.filter(|(time, _)| **time <= second);
        past.next_back().map_or_default(|(_, it)| *it)
    }

    fn wrong_effects(&self) -> Vec<String> {
        let mut counts = BTreeMap::<&str, [usize; 2]>::new();
        for (side, records) in [self.control, self.killed].into_iter().enumerate() {
            for effect in &records.effects {
                counts.entry(&effect.name).or_default()[side] += 1;
            }
        }
        let is_wrong = |(name, [control, killed]): &(&str, [usize; 2])| {
            let most = control + exemptions::requests_of_ringing_again(self, name);
            let is_due = name.starts_with("handler-") || *name == "h-PJSIP";
            let is_missing = is_due && killed + exemptions::hangups_left_out(self, name) < *control;
            (*killed > most && !exemptions::may_keep_old_names(self, name)) || is_missing
        };
        let wrong = counts.into_iter().filter(is_wrong);
        wrong
            .map(|(name, [control, killed])| format!("{name} {killed} times, instead of {control}"))
            .collect()
    }

    fn wrong_bills(&self) -> Vec<String> {
        let (control, killed) = (&self.control.cdrs, &self.killed.cdrs);
        let is_answered = |it: &&Cdr| it.is_answered;
        let mut found = Vec::new();
        // A later record of that form stands for one that Asterisk has left out, and is judged by its seconds.
        let is_of_kill = |it: &&Cdr| it.is_of_takeover && it.seconds.start < self.times.gap.end;
        let of_takeover = killed.iter().filter(is_of_kill).count();
        let answered = self.steps.at_kill.answered;
        if of_takeover != answered {
            found.push(format!(
                "{of_takeover} records of the takeover, instead of {answered}"
            ));
        }
        let is_stranger = |cdr: &&Cdr| {
            let mut seconds = cdr.seconds.clone();
            control.iter().all(|it| it.account != cdr.account)
                && seconds.clone().count() >= BILLED_SECONDS
                && !exemptions::may_bill_pickup(self)
                && !exemptions::keeps_account_of_transferer(self, cdr)
                && seconds.all(|it| exemptions::bills_of_members(self, it) == 0)
        };
        let strangers = killed.iter().filter(is_stranger);
        found.extend(strangers.map(|it| format!("the account {:?} is billed", it.account)));

        let all = control.iter().chain(killed);
        let seconds: BTreeSet<i64> = all.flat_map(|it| it.seconds.clone()).collect();
        let is_too_often = |second| {
            let in_conference = control.iter().filter(|it| it.lastapp == "ConfBridge");
            let members = exemptions::bills_of_members(self, second);
            let further = members.saturating_sub(bills(in_conference, second))
                + exemptions::bills_of_pickup(self, second);
            let due = bills(control.iter().filter(is_answered), second) + further;
            let due = due.max(exemptions::bills_of_waiting_callers(self, second));
            bills(killed.iter().filter(is_answered), second) > due
        };
        let is_unbilled = |second| {
            let control = bills(control.iter().filter(is_answered), second);
            // The takeover's record may stand for the other half of several Local channels.
            let [of_takeover, ordinary] = [true, false].map(|kind| {
                let of_kind = killed.iter().filter(|it| it.is_of_takeover == kind);
                bills(of_kind.filter(is_answered), second)
            });
            let killed = of_takeover + ordinary;
            // After some transfers Asterisk writes a conversation twice.
            let due = control.min(self.counts_in(second).answered);
            killed + exemptions::bills_of_members(self, second) < due
                && !self.times.gap.contains(&second)
                && !exemptions::may_lack_parked_time(self, second)
                && !exemptions::may_lack_ringing_time(self, second)
        };
        let lasting = |is_wrong: &dyn Fn(i64) -> bool| {
            let mut starts = seconds.iter().copied();
            starts.find(|start| (*start..).take(BILLED_SECONDS).all(is_wrong))
        };
        found.extend(lasting(&is_too_often).map(|it| format!("billed too often from {it}")));
        found.extend(lasting(&is_unbilled).map(|it| format!("not billed from {it}")));
        found
    }

    fn wrong_recordings(&self) -> Vec<String> {
        let mut found = Vec::new();
        let files = self.control.recordings.keys();
        let files = files.chain(self.killed.recordings.keys());
        for kind in files.map(|it| kind_of(it)).collect::<BTreeSet<_>>() {
            for phone in PHONES {
                let is_such = |file: &str| kind_of(file) == kind;
                let [control, killed] =
                    [self.control, self.killed].map(|it| recorded_frames(it, phone, is_such));
                let exceeds = |one: usize, other: usize| {
                    one > other + RECORDING_TOLERANCE || (one >= RECORDED_FRAMES && other == 0)
                };
                if exceeds(killed, control) || exceeds(control, killed) {
                    found.push(format!(
                        "{killed} frames of phone {phone} in {kind}, instead of {control}"
                    ));
                }
            }
        }
        let files = &self.killed.recordings;
        let firsts = files.keys().filter_map(|it| it.strip_suffix(".part2.wav"));
        let missing = firsts.filter(|first| !files.contains_key(&format!("{first}.wav")));
        found.extend(missing.map(|first| format!("the first part of {first} is missing")));
        found
    }
}

/// How many conversations or applications these records bill in that second.
pub(super) fn bills<'a>(cdrs: impl Iterator<Item = &'a Cdr>, second: i64) -> usize {
    let mut bills: Vec<Vec<&Cdr>> = Vec::new();
    for cdr in cdrs.filter(|it| it.seconds.contains(&second)) {
        let is_joined = |bill: &mut Vec<&Cdr>| bill.iter().any(|it| are_one_bill(it, cdr));
        let joined = bills.extract_if(.., is_joined).flatten();
        let joined = joined.chain([cdr]).collect();
        bills.push(joined);
    }
    bills.len()
}

/// Asterisk writes a record for each pair of Local channels in a row, for each member that a channel meets in a conference, and for each phone that it
/// has rung. After an attended transfer, chance decides whether it adds one without a partner.
fn are_one_bill(one: &Cdr, other: &Cdr) -> bool {
    let has_other_half = |channel: &String| {
        let mut halves = [&other.channel, &other.dstchannel].into_iter();
        channel.split_once(';').is_some_and(|(pair, _)| {
            halves.any(|it| it != channel && it.split_once(';').is_some_and(|it| it.0 == pair))
        })
    };
    let has_own_partner =
        |it: &Cdr| it.is_answered && it.lastapp != "ConfBridge" && !it.dstchannel.is_empty();
    let is_of_same_channel = one.channel == other.channel
        && one.dstchannel != other.dstchannel
        && !(has_own_partner(one) && has_own_partner(other));
    match (one.is_of_takeover, other.is_of_takeover) {
        (false, false) => {
            is_of_same_channel || has_other_half(&one.channel) || has_other_half(&one.dstchannel)
        }
        (true, true) => false,
        (true, false) => has_left_local(other, one),
        (false, true) => has_left_local(one, other),
    }
}

/// Whether `cdr` is of a caller who has left a Local channel before the kill. The takeover's record stands for that of the other half.
fn has_left_local(cdr: &Cdr, of_takeover: &Cdr) -> bool {
    cdr.dstchannel.starts_with("Local/") && cdr.seconds.end < of_takeover.seconds.end
}

/// A recording's name without its channel's type and unique ID.
fn kind_of(file: &str) -> &str {
    let name = file.split('_').next().unwrap_or(file);
    name.rsplit_once('-').map_or(name, |(kind, _)| kind)
}

/// The frames of a phone's voice in the recording that has the most.
fn recorded_frames(records: &CallRecords, phone: Phone, counts: impl Fn(&str) -> bool) -> usize {
    let files = records.recordings.iter().filter(|(file, _)| counts(file));
    let frames = files.filter_map(|(_, voices)| voices.get(&phone));
    frames.copied().max().unwrap_or_default()
}
