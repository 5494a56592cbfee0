//! Compares the records of a flow with a kill to those of the control. No IO.

use std::collections::BTreeSet;
use std::fmt::Debug;

use jiff::Timestamp;

use super::exemptions;
use super::flow::Flow;
use super::records::{CallRecord, Parties, Records};
use super::step::Phone;

/// What the records are compared by.
#[derive(Clone, Copy, Debug)]
pub(super) struct Kill {
    /// In whole seconds, like the times of a call record. No step is in the same second before it.
    pub(super) at: Timestamp,
    pub(super) answered_calls: usize,
}

/// A line for each difference that is not exempt.
pub(super) fn between(flow: &Flow, control: &Records, killed: &Records, kill: Kill) -> Vec<String> {
    let both = [control, killed];
    let queue_calls = unmatched(both.map(queue_calls), |one, other| {
        is_same_queue_call(one, other)
    });
    let mut queue_calls = unmatched(queue_calls, |control, killed| {
        exemptions::is_queue_call_with_other_end(flow, control, killed)
            || exemptions::is_queue_call_of_transferee(control, killed)
            || exemptions::is_queue_call_ended_by_transfer(flow, control, killed)
            || exemptions::is_queue_call_with_own_caller_id(flow, control, killed)
    });
    exemptions::drop_calls_of_two_queues(flow, &mut queue_calls);
    exemptions::drop_old_entries_of_unanswered_callers(flow, &mut queue_calls[1]);
    let recordings = unmatched(both.map(recordings), PartialEq::eq);
    let mut recordings = unmatched(recordings, |(name, control), (other, killed)| {
        name == other && exemptions::may_lack_voices(flow, name) && killed.is_subset(control)
    });
    recordings[0].retain(|(name, _)| !exemptions::may_lack_voices(flow, name));
    for side in &mut recordings {
        side.retain(|(name, _)| {
            !exemptions::is_recording_of_left_queue(flow, name)
                && !exemptions::is_recording_of_transferred_phone(flow, name)
                && !exemptions::is_voice_of_member_behind_local_channel(flow, name)
        });
    }
    let hangups = unmatched(both.map(|records| records.hangups.clone()), PartialEq::eq);
    let hangups = unmatched(hangups, |control, killed| {
        exemptions::has_mixed_variables(flow, control, killed)
    });
    let mut hangups = unmatched(hangups, |control, killed| {
        exemptions::is_h_of_phone_for_local_channel(control, killed)
    });
    hangups[0].retain(|line| !exemptions::is_h_of_local_channel(line));
    exemptions::drop_h_of_fetcher(flow, &mut hangups[0]);
    if exemptions::transfers_phone_for_local_channel(flow) {
        hangups[1].retain(|line| !line.starts_with("h-PJSIP "));
    }
    let mut unmatched_calls = unmatched_calls(flow, both, kill);
    if exemptions::has_call_that_ends_in_gap(flow) {
        (hangups[0], unmatched_calls[0], queue_calls) = Default::default();
    }
    let dead_parts = killed
        .calls
        .iter()
        .filter(|record| exemptions::is_record_of_dead_part(record));
    let (dead_parts, calls) = (dead_parts.count(), kill.answered_calls);
    let found = [
        (dead_parts != calls)
            .then(|| format!("{dead_parts} call records up to the kill, for {calls} calls")),
        describe("call records", &unmatched_calls)
            .filter(|_| !exemptions::is_handed_to_conference(flow)),
        describe("doubled call records", &[Vec::new(), doubled_calls(both)]),
        describe("queue_log", &queue_calls),
        describe("hangup handlers and h", &hangups),
        describe("voices in recordings", &recordings),
    ];
    found.into_iter().flatten().collect()
}

fn describe<T: Debug>(what: &str, [control, killed]: &[Vec<T>; 2]) -> Option<String> {
    let differs = !control.is_empty() || !killed.is_empty();
    differs.then(|| format!("{what}: only without the kill {control:?}, only with it {killed:?}"))
}

/// Pairs the items of both sides, regardless of order, and returns the rest.
fn unmatched<T>(
    [mut control, mut killed]: [Vec<T>; 2],
    is_same: impl Fn(&T, &T) -> bool,
) -> [Vec<T>; 2] {
    control.retain(|item| {
        let at = killed.iter().position(|other| is_same(item, other));
        at.map(|at| killed.remove(at)).is_none()
    });
    [control, killed]
}

/// The records that are missing after the kill, and those whose parties the control never had.
fn unmatched_calls<'a>(
    flow: &Flow,
    [control, killed]: [&'a Records; 2],
    kill: Kill,
) -> [Vec<&'a Parties>; 2] {
    fn parties(records: &Records, counts: impl Fn(&CallRecord) -> bool) -> BTreeSet<&Parties> {
        let counted = records.calls.iter().filter(|record| counts(record));
        counted.map(|record| &record.parties).collect()
    }
    let due = parties(control, |record| {
        record.end >= kill.at && !exemptions::is_record_of_local_channel(record)
    });
    let written = parties(killed, |record| {
        record.end >= kill.at && !exemptions::is_record_of_dead_part(record)
    });
    let is_renumbered = |due: &Parties, written: &Parties| {
        exemptions::has_dst_of_later_transfer(flow, due, written)
            || exemptions::has_number_of_local_channel(flow, due, written)
    };
    let known = parties(control, |_| true);
    let mut unknown = &parties(killed, |record| {
        !exemptions::is_dead_part_of_waiting_caller(flow, record)
            && !exemptions::is_dead_part_of_transferee(flow, record)
            && !exemptions::is_dead_part_before_transfer(flow, control, record)
    }) - &known;
    unknown.retain(|written| {
        let replaces_local =
            |it| exemptions::is_record_of_phone_for_local_channel(flow, it, written);
        let of_local = |it: &CallRecord| {
            exemptions::is_record_of_local_channel(it)
                && it.end >= kill.at
                && exemptions::has_number_of_local_channel(flow, &it.parties, written)
        };
        !due.iter().any(|due| is_renumbered(due, written))
            && !control.calls.iter().any(of_local)
            && !control.calls.iter().any(replaces_local)
            && !exemptions::has_dst_of_called_phone(flow, written)
            && !exemptions::has_dst_of_pickup_or_consultation(flow, written)
            && !exemptions::is_record_of_transferred_phone(flow, written)
            && !exemptions::is_record_of_transferee_in_queue(flow, written)
    });
    let mut missing = &due - &written;
    missing.retain(|due| {
        !written.iter().any(|written| is_renumbered(due, written))
            && !exemptions::is_record_of_caller_behind_local_queue(flow, due)
            && !exemptions::is_record_of_transferred_agent(flow, due)
            && !exemptions::is_record_of_fetcher(flow, due)
    });
    [missing, unknown].map(Vec::from_iter)
}

/// The ordinary records of parties who have more of them than in the control, unless each is for another part of the call.
fn doubled_calls([control, killed]: [&Records; 2]) -> Vec<&CallRecord> {
    fn alike<'a>(records: &'a Records, record: &CallRecord) -> Vec<&'a CallRecord> {
        let is_local = exemptions::is_record_of_local_channel;
        let ordinary = records
            .calls
            .iter()
            .filter(|it| !exemptions::is_record_of_dead_part(it));
        ordinary
            .filter(|it| it.parties == record.parties && is_local(it) == is_local(record))
            .collect()
    }
    let is_doubled = |record: &&CallRecord| {
        let written = alike(killed, record);
        let same_part = written
            .iter()
            .filter(|other| !exemptions::is_record_of_other_part(record, other));
        written.len() > alike(control, record).len() && same_part.count() > 1
    };
    let ordinary = killed
        .calls
        .iter()
        .filter(|it| !exemptions::is_record_of_dead_part(it));
    ordinary.filter(is_doubled).collect()
}

fn queue_calls(records: &Records) -> Vec<Vec<String>> {
    let mut calls: Vec<_> = records.queue_calls.values().cloned().collect();
    calls
        .iter_mut()
        .for_each(exemptions::drop_second_enterqueue);
    // Also without a kill, Asterisk may log an attended transfer under the ID of the channel that has taken the caller's place.
    let is_lone = |call: &mut Vec<String>| matches!(&call[..], [only] if only.starts_with("ATTENDEDTRANSFER "));
    for lone in calls.extract_if(.., is_lone).collect::<Vec<_>>() {
        let connect = lone[0].replacen("ATTENDEDTRANSFER", "CONNECT", 1);
        match calls.iter_mut().find(|it| it.last() == Some(&connect)) {
            Some(call) => call.extend(lone),
            None => calls.push(lone),
        }
    }
    calls
}

/// At a transfer Asterisk itself logs the transfer or the hangup of the phone that made it, whichever `app_queue` learns first.
fn is_same_queue_call(one: &[String], other: &[String]) -> bool {
    let is_transfer_for = |transfer: &str, hangup: &str| {
        transfer.contains("TRANSFER ")
            && hangup.starts_with("COMPLETE")
            && transfer.split(' ').skip(1).eq(hangup.split(' ').skip(1))
    };
    let is_same = |(one, other): (&String, &String)| {
        one == other || is_transfer_for(one, other) || is_transfer_for(other, one)
    };
    one.len() == other.len() && one.iter().zip(other).all(is_same)
}

/// The recordings with a voice after the kill, without the unique ID in their names.
fn recordings(records: &Records) -> Vec<(String, BTreeSet<Phone>)> {
    let with_voices = records
        .recordings
        .iter()
        .filter(|(_, voices)| !voices.is_empty());
    let described = with_voices.map(|(file, voices)| {
        let first = exemptions::recording_goes_on_in_second_file(file);
        if first.is_some_and(|first| !records.recordings.contains_key(&first)) {
            return (format!("{file} without its first part"), voices.clone());
        }
        (
            file.split('_').next().unwrap_or(file).to_owned(),
            voices.clone(),
        )
    });
    described.collect()
}

#[cfg(test)]
mod tests {
    use super::super::records::answered_call;
    use super::*;

    /// Records of one call, each with the seconds of its answer and its end.
    fn records(times: &[(u8, u8)]) -> Records {
        let calls = times.iter().map(|(answer, end)| {
            let times = format!("2026-01-01 00:00:{answer},2026-01-01 00:00:{end}");
            answered_call(&format!(
                ",101,102,in,,PJSIP/101,PJSIP/102,Dial,,,{times},,,ANSWERED,,,"
            ))
            .unwrap()
        });
        Records {
            calls: calls.collect(),
            ..Records::default()
        }
    }

    #[test]
    fn a_doubled_bill_is_a_difference_and_a_divided_one_is_none() {
        let kill = Kill {
            at: Timestamp::UNIX_EPOCH,
            answered_calls: 0,
        };
        for (times, differences) in [
            ([(10, 20), (10, 20)], 1),
            ([(10, 20), (15, 20)], 1),
            ([(10, 15), (15, 20)], 0),
        ] {
            let found = between(
                &Flow::generate(0),
                &records(&[(10, 20)]),
                &records(&times),
                kill,
            );
            assert_eq!(found.len(), differences, "{found:?}");
        }
    }
}
