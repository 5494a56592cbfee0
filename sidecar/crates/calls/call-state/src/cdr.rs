//! The call detail records that a dead PBX did not write: one for each answered call, from its answer until the takeover, and one for each
//! outside number that a Local channel has dialled for it.

use std::collections::{BTreeMap, BTreeSet};

use crate::address::{uri, user};
use crate::leg::Leg;
use crate::recording_files::{naming_field, present_names};
use crate::snapshot::{Assignment, ChannelSnapshot, OutboundCall, is_cdr_disabled};

/// The record of a call, for the time that a dead PBX carried it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Cdr {
    /// The call's linkedid, if it is known.
    pub linkedid: Option<Box<str>>,
    /// The caller ID's number, or else the calling number of the first INVITE.
    pub from: Box<str>,
    /// The extension, or else the called number of the first INVITE.
    pub to: Box<str>,
    /// The account code.
    pub account_code: Box<str>,
    /// The Unix time of the answer, in seconds. If the caller has left by a transfer, and its own record has the time until then, the time at which it did.
    pub answered_at: u64,
    /// Seconds from the answer until the takeover.
    pub billsec: u64,
    /// The field in which the dialplan has named the call's recording, and its value.
    pub recording: Option<Assignment>,
}

impl Cdr {
    /// The record of an outbound call between these Unix times.
    pub fn of_outbound_call(call: &OutboundCall, linkedid: &str, since: u64, until: u64) -> Self {
        Self {
            linkedid: Some(linkedid.into()),
            from: call.from.clone(),
            to: call.to.clone(),
            account_code: call.account_code.clone(),
            answered_at: since,
            billsec: until.saturating_sub(since),
            recording: None,
        }
    }
}

/// The records of these legs' calls, which ended at the Unix time `now`.
pub(crate) fn build_cdrs<'a>(legs: impl Iterator<Item = &'a Leg>, now: u64) -> Vec<Cdr> {
    let legs: Vec<_> = legs
        .filter(|leg| leg.answered_at > 0 && !leg.has_hung_up)
        .collect();
    let consultations: Vec<_> = legs
        .iter()
        .filter_map(|it| it.snapshot.as_ref()?.held_by.as_ref())
        .collect();
    // A called phone that consults by keys has been in its caller's record, so its own begins when the other phone answers.
    let consults_since = |leg: &Leg| {
        let call = leg
            .linkedid
            .as_ref()
            .filter(|it| !leg.is_caller && consultations.contains(it))?;
        let others = legs
            .iter()
            .filter(|it| it.linkedid.as_ref() == Some(call) && it.call_id != leg.call_id);
        Some(others.map(|it| it.answered_at).max().unwrap_or(now))
    };
    let mut calls = BTreeMap::new();
    for &leg in &legs {
        let first = calls
            .entry(leg.linkedid.as_ref().unwrap_or(&leg.call_id))
            .or_insert(leg);
        if leg
            .snapshot
            .as_ref()
            .map_or(leg.is_caller, |snapshot| snapshot.is_first)
        {
            *first = leg;
        }
    }
    let snapshots = legs.iter().filter_map(|it| it.snapshot.as_deref());
    let recordings: BTreeSet<_> = snapshots.flat_map(present_names).collect();
    let cdr = |leg: &Leg| {
        let sides = if leg.is_caller {
            [&leg.remote, &leg.local]
        } else {
            [&leg.local, &leg.remote]
        };
        let [from, to] = sides.map(|side| user(uri(side)).unwrap_or_default());
        let snapshot = leg.snapshot.as_deref();
        let setting = |name| snapshot.and_then(|snapshot| snapshot.setting(name));
        let extension = snapshot.map(|snapshot| &*snapshot.extension);
        let linkedid = snapshot.map(|snapshot| snapshot.linkedid.clone());
        let answered_at = leg
            .answered_at
            .max(leg.billed_until)
            .max(consults_since(leg).unwrap_or_default());
        Cdr {
            linkedid: linkedid.or(leg.linkedid.clone()),
            from: setting("CALLERID(num)").unwrap_or(from).into(),
            to: extension.filter(|it| !it.is_empty()).unwrap_or(to).into(),
            account_code: setting("CHANNEL(accountcode)").unwrap_or_default().into(),
            answered_at,
            billsec: now.saturating_sub(answered_at),
            recording: snapshot.and_then(|it| naming_field(it, |file| recordings.contains(file))),
        }
    };
    // A called party that waits while its caller consults by keys is still in that caller's record.
    let is_in_callers_record = |leg: &Leg, snapshot: &ChannelSnapshot| {
        let consulting = snapshot.held_by.as_ref().and_then(|it| calls.get(it));
        !leg.is_caller && snapshot.step.is_none() && consulting.is_some_and(|it| it.is_caller)
    };
    let recorded = calls.values().copied().filter(|leg| {
        !leg.snapshot
            .as_ref()
            .is_some_and(|it| is_cdr_disabled(&it.variables) || is_in_callers_record(leg, it))
    });
    let outbound = legs.iter().filter_map(|leg| {
        let snapshot = leg.snapshot.as_ref()?;
        let (call, since) = (snapshot.outbound_call.as_ref()?, leg.answered_at);
        Some(Cdr::of_outbound_call(call, &snapshot.linkedid, since, now))
    });
    recorded.map(cdr).chain(outbound).collect()
}
