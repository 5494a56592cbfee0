//! The smaller differences between the records of a flow with a kill and those of the control. They are reported, and break no invariant. No IO.

use std::collections::BTreeSet;
use std::fmt::Debug;

use super::records::{CallRecords, Records};

/// A line for each kind of difference.
pub(super) fn between(both: [&Records; 2]) -> Vec<String> {
    let of_calls = |items: fn(&CallRecords) -> Vec<String>| {
        both.map(|records| {
            let items = records.calls.values().flat_map(items);
            Vec::from_iter(items.collect::<BTreeSet<_>>())
        })
    };
    let found = [
        describe("parties of call records", of_calls(parties)),
        describe("variables of hangup handlers", of_calls(handlers)),
        describe("recordings", of_calls(recordings)),
        describe("queue_log", both.map(queue_calls)),
    ];
    found.into_iter().flatten().collect()
}

/// Pairs the items of both sides, regardless of order, and describes the rest.
fn describe<T: Debug + PartialEq>(
    what: &str,
    [mut control, mut killed]: [Vec<T>; 2],
) -> Option<String> {
    control.retain(|item| {
        let at = killed.iter().position(|other| item == other);
        at.map(|at| killed.remove(at)).is_none()
    });
    let differs = !control.is_empty() || !killed.is_empty();
    differs.then(|| format!("{what}: only without the kill {control:?}, only with it {killed:?}"))
}

/// Local channels are not made again. Chance decides whether Asterisk writes a record without `dst` at a pickup.
fn parties(call: &CallRecords) -> Vec<String> {
    let cdrs = call.cdrs.iter().filter(|it| {
        it.is_answered && !it.dst.is_empty() && (it.is_of_takeover || !it.channel.contains(';'))
    });
    cdrs.map(|it| format!("{} {} {}", it.account, it.src, it.dst))
        .collect()
}

fn handlers(call: &CallRecords) -> Vec<String> {
    let effects = call.effects.iter();
    let handlers = effects.filter(|it| it.name.starts_with("handler-"));
    handlers
        .map(|it| format!("{} {}", it.name, it.variables))
        .collect()
}

/// The names, without their unique IDs.
fn recordings(call: &CallRecords) -> Vec<String> {
    let names = call.recordings.keys().filter_map(|it| it.split('_').next());
    names.map(str::to_owned).collect()
}

/// A caller who waits at the kill enters its queue a second time, under the same call ID.
fn queue_calls(records: &Records) -> Vec<Vec<String>> {
    let mut calls: Vec<_> = records.queue_calls.values().cloned().collect();
    for events in &mut calls {
        events.dedup_by(|one, other| one == other && one.starts_with("ENTERQUEUE "));
    }
    calls
}
