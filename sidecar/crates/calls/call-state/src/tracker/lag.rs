//! How far the standbys' knowledge of the calls is behind, and what shortens that.
//!
//! A leg is known from its SIP messages at once. Its call and its channel's state come from the PBX's events, which wait in one queue with those
//! of every step of the dialplan: for seconds, if the PBX is overloaded. So the PBX is asked for the calls of answered legs that no event has
//! named, and the peers get these first. The peers acknowledge the changes each second, since a stream's buffers hide how far they have read.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use pbx_core::{BootTime, MAX_NODES};

use super::{Step, Tracker};
use crate::leg_store::ChannelUpdate;

/// From this lag on, the status and the dry run tell of it.
pub const REPORTED_LAG: Duration = Duration::from_secs(3);
/// The status keeps late events for this long, so that it does not change with each call.
const LATE_EVENTS_SHOWN_FOR: Duration = Duration::from_secs(10);
/// The PBX is first asked this long after an answer, and at most this often. Each further question waits as long as the leg has.
const FIRST_QUESTION_DELAY: Duration = Duration::from_millis(500);
const MAX_QUESTION_DELAY: Duration = Duration::from_mins(1);
/// The limit while its events are late: no event may ever name the leg, and then only a list tells that they have caught up.
const LATE_QUESTION_DELAY: Duration = Duration::from_secs(2);
/// From a change until the peers are asked to acknowledge it.
const ACK_DELAY: Duration = Duration::from_secs(1);

/// What the PBX's lists tell and its events have not told yet.
#[derive(Clone, Debug, Default)]
pub struct ListedCalls {
    /// The Call-IDs of the phones whose events are late.
    pub late: BTreeSet<Box<str>>,
    /// The calls of those that can be recovered without their past, by Call-ID.
    pub updates: BTreeMap<Box<str>, ChannelUpdate>,
}

/// What is behind by [`REPORTED_LAG`] or more.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CallsBehind {
    /// The PBX's events, now or lately.
    pub are_events_late: bool,
    /// The peer in each seat.
    pub is_peer_behind: [bool; MAX_NODES],
}

#[derive(Debug, Default)]
pub(super) struct Lag {
    /// Answered legs that no event has named, by Call-ID.
    unreported: BTreeMap<Box<str>, Unreported>,
    ask_at: Option<BootTime>,
    /// The answer of the oldest leg whose events are late.
    late_since: Option<BootTime>,
    late_shown_until: Option<BootTime>,
    /// The last revision seen, and the first change since the last request for acknowledgements.
    revision: u64,
    changed_at: Option<BootTime>,
    /// The number of that request, and the first change before it.
    request: (u64, BootTime),
    /// For each peer: the last request that it has answered, and the first change that it has not acknowledged.
    peers: [(u64, Option<BootTime>); MAX_NODES],
    behind: CallsBehind,
}

#[derive(Debug)]
struct Unreported {
    answered_at: BootTime,
    ask_at: BootTime,
    is_late: bool,
}

impl Lag {
    fn next_deadline(&self) -> Option<BootTime> {
        let events = self.late_since.filter(|_| !self.behind.are_events_late);
        let peers = self.peers.iter().zip(self.behind.is_peer_behind);
        let peers = peers.filter_map(|((_, since), is_behind)| since.filter(|_| !is_behind));
        let reported = peers.chain(events).map(|it| it.after(REPORTED_LAG));
        let acks = self.changed_at.map(|it| it.after(ACK_DELAY));
        let others = [self.ask_at, acks, self.late_shown_until];
        reported.chain(others.into_iter().flatten()).min()
    }

    /// An event has named the leg with this Call-ID.
    pub(super) fn on_reported(&mut self, call_id: &str) {
        if self.unreported.remove(call_id).is_some_and(|it| it.is_late) {
            self.find_oldest_late();
        }
        self.ask_at.take_if(|_| self.unreported.is_empty());
    }

    fn find_oldest_late(&mut self) {
        let late = self.unreported.values().filter(|it| it.is_late);
        self.late_since = late.map(|it| it.answered_at).min();
    }

    /// Returns whether the PBX is asked now.
    fn ask(&mut self, now: BootTime) -> bool {
        let mut is_due = false;
        for leg in self.unreported.values_mut().filter(|it| it.ask_at <= now) {
            leg.ask_at = now.after(now.since(leg.answered_at).min(MAX_QUESTION_DELAY));
            is_due = true;
        }
        let earliest = now.after(if is_due {
            FIRST_QUESTION_DELAY
        } else {
            Duration::ZERO
        });
        let next = self.unreported.values().map(|it| it.ask_at).min();
        self.ask_at = next.map(|at| at.max(earliest));
        is_due
    }

    fn update_behind(&mut self, now: BootTime) {
        let is_long =
            |since: Option<BootTime>| since.is_some_and(|it| now.since(it) >= REPORTED_LAG);
        if is_long(self.late_since) {
            self.late_shown_until = Some(now.after(LATE_EVENTS_SHOWN_FOR));
        }
        self.late_shown_until.take_if(|until| *until <= now);
        self.behind = CallsBehind {
            are_events_late: self.late_shown_until.is_some(),
            is_peer_behind: self.peers.map(|(_, since)| is_long(since)),
        };
    }
}

impl Tracker {
    /// When [`Self::next_step`] has to look at the lag again.
    pub fn next_lag_check(&self) -> Option<BootTime> {
        self.lag.next_deadline()
    }

    /// What is behind, as of the last [`Self::next_step`].
    pub fn calls_behind(&self) -> CallsBehind {
        self.lag.behind
    }

    /// For each seat: the age of the oldest change that its peer may not know.
    pub fn lags(&self, now: BootTime) -> [Duration; MAX_NODES] {
        self.lag.peers.map(|(_, since)| {
            let oldest = since.into_iter().chain(self.lag.late_since).min();
            oldest.map_or(Duration::ZERO, |it| now.since(it))
        })
    }

    /// Whether [`Step::ListCalls`] could tell anything.
    pub fn has_unreported_legs(&self) -> bool {
        !self.lag.unreported.is_empty()
    }

    /// The answer to [`Step::ListCalls`]. It counts only for calls with a leg that still awaits its events: those know more.
    pub fn on_listed_calls(&mut self, now: BootTime, listed: &ListedCalls) {
        self.forget_ended_legs();
        let unreported = &mut self.lag.unreported;
        let awaited = listed.updates.iter();
        let awaited = awaited.filter(|(call_id, _)| unreported.contains_key(*call_id));
        let mut calls: BTreeSet<_> = awaited.map(|(_, it)| &*it.linkedid).collect();
        for (call_id, leg) in unreported {
            leg.is_late = listed.late.contains(call_id);
            if leg.is_late {
                leg.ask_at = leg.ask_at.min(now.after(LATE_QUESTION_DELAY));
                self.lag.ask_at = Some(self.lag.ask_at.map_or(leg.ask_at, |at| at.min(leg.ask_at)));
            }
        }
        self.lag.find_oldest_late();
        let regrouped = self.regrouped_calls(listed);
        calls.retain(|call| !regrouped.contains(call));
        for (call_id, update) in &listed.updates {
            if calls.contains(&*update.linkedid) {
                let old = self.old_call_id(call_id).to_owned();
                self.store.apply_update(&old, update);
            }
        }
        self.schedule_replication(now);
    }

    /// The listed calls that would take a leg from its known partner, or share their name with a leg that is no longer in them. That leg would be
    /// left without its call, or hear a consultation.
    fn regrouped_calls<'a>(&self, listed: &'a ListedCalls) -> BTreeSet<&'a str> {
        let mut known = BTreeMap::<&str, Vec<Option<&str>>>::new();
        for leg in self
            .store
            .iter()
            .filter(|it| it.is_answered() && !it.is_lost && !it.has_hung_up)
        {
            if let Some(call) = &leg.linkedid {
                let update = listed.updates.get(leg.pbx_call_id());
                known
                    .entry(call)
                    .or_default()
                    .push(update.map(|it| &*it.linkedid));
            }
        }
        let is_regrouped = |call_id: &str, update: &ChannelUpdate| {
            let before = self.channel(call_id).map(|it| it.linkedid);
            let calls = before.iter().chain([&update.linkedid]);
            let mut legs = calls.filter_map(|call| known.get(&**call)).flatten();
            legs.any(|call| *call != Some(&update.linkedid))
        };
        let regrouped = listed
            .updates
            .iter()
            .filter(|(call_id, update)| is_regrouped(call_id, update));
        regrouped.map(|(_, it)| &*it.linkedid).collect()
    }

    pub(super) fn advance_lag(&mut self, now: BootTime) {
        let answered = std::mem::take(&mut self.store.answered_without_call);
        if !self.role.is_active || !self.recovery.is_enabled() {
            return;
        }
        let ask_at = now.after(FIRST_QUESTION_DELAY);
        for call_id in answered {
            let leg = Unreported {
                answered_at: now,
                ask_at,
                is_late: false,
            };
            self.lag.unreported.entry(call_id).or_insert(leg);
            self.lag.ask_at = Some(self.lag.ask_at.map_or(ask_at, |at| at.min(ask_at)));
        }
        if self.lag.ask_at.is_some_and(|at| at <= now) {
            self.forget_ended_legs();
            self.steps
                .extend(self.lag.ask(now).then_some(Step::ListCalls));
        }
        self.follow_acks(now);
        self.lag.update_behind(now);
    }

    fn forget_ended_legs(&mut self) {
        let unreported = &mut self.lag.unreported;
        unreported.retain(|call_id, _| self.store.channel(call_id).is_some());
        self.lag.find_oldest_late();
    }

    fn follow_acks(&mut self, now: BootTime) {
        let (lag, store) = (&mut self.lag, &mut self.store);
        let (request, requested_since) = lag.request;
        for (seat, (answered, since)) in lag.peers.iter_mut().enumerate() {
            let received = store.ack_received(seat);
            if received > *answered {
                *answered = received;
                *since = (received < request).then_some(requested_since);
            }
        }
        if std::mem::replace(&mut lag.revision, store.revision()) != store.revision() {
            lag.changed_at.get_or_insert(now);
        }
        if let Some(changed_at) = lag.changed_at.take_if(|it| it.after(ACK_DELAY) <= now) {
            lag.request = (store.request_ack(), changed_at);
            for (_, since) in &mut lag.peers {
                since.get_or_insert(changed_at);
            }
        }
    }
}
