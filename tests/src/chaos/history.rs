//! All that was seen in one round. No IO.

use std::collections::BTreeMap;
use std::ops::Range;

use super::alerts::Alerts;
use super::reporting_checks::ReportedPause;
use super::schedule::Layout;
use super::status::Status;
use crate::clock::{Moment, Ms};
use crate::office::Activity;
use crate::office::data::{Inventory, Item, Kind, Write};
use crate::site::Settings;
use crate::troubles::{Trait, Trouble};

/// No Asterisk starts again faster.
const INTERRUPTION: Ms = 400;
/// Contacts expire, and are replaced, some time after this.
const CONTACT_LIFETIME: Ms = 45_000;
/// Asterisk waits this long for the ACK of its answer, and only then ends the call (RFC 3261, 13.3.1.4).
const ACK_TIMEOUT: Ms = 32_000;

#[derive(Clone, Debug, Default)]
pub(super) struct History {
    /// By the clock of the logs.
    pub(super) began: jiff::Timestamp,
    pub(super) layout: Layout,
    pub(super) settings: Settings,
    pub(super) events: Vec<Event>,
    /// The troubles that could not happen, and why.
    pub(super) skipped: Vec<String>,
    /// Which node answered OPTIONS when, in order.
    pub(super) answers: Vec<(Moment, String)>,
    /// When two of the provider's bindings ran the dialplan for one call.
    pub(super) double_calls: Vec<Ms>,
    /// The first is from before the troubles.
    pub(super) statuses: Vec<Status>,
    /// The first are from before the troubles too.
    pub(super) alerts: Vec<Alerts>,
    /// What `why` says of the last move.
    pub(super) reported_pause: Option<ReportedPause>,
    pub(super) cluster: Outcome,
    pub(super) control: Outcome,
    /// How standbys differ from the active, long after the status has said healthy.
    pub(super) stale_copies: Vec<String>,
    /// The lines of the logs that tell of a panic.
    pub(super) panics: Vec<String>,
    /// Why the cluster did not become whole.
    pub(super) unhealed: Option<String>,
}

/// A trouble, from its beginning until it was healed.
#[derive(Clone, Debug)]
pub(super) struct Event {
    pub(super) trouble: &'static Trouble,
    pub(super) node: usize,
    /// That node's name.
    pub(super) name: String,
    /// That node served when the round or the trouble began.
    pub(super) was_active: bool,
    pub(super) span: Range<Ms>,
    /// The part of that in which it was fully in place.
    pub(super) held: Range<Ms>,
}

/// How one of the two offices fared.
#[derive(Clone, Debug, Default)]
pub(super) struct Outcome {
    pub(super) activity: Activity,
    pub(super) mismatches: Vec<Mismatch>,
    /// From the rounds before.
    pub(super) open_calls: OpenCalls,
}

/// The records of calls whose callers have given up, and that have none yet. Each with the time until which the PBX may keep its call.
pub(super) type OpenCalls = BTreeMap<Item, Ms>;

/// An item that the active has, lacks or has otherwise, against what was acknowledged.
#[derive(Clone, Debug)]
pub(super) struct Mismatch {
    pub(super) item: Item,
    pub(super) how: How,
    /// From the request to its acknowledgement; `None` if that was in an earlier round.
    pub(super) written: Option<Range<Ms>>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum How {
    Lost,
    Doubled,
    Returned,
    /// It has another content.
    Changed,
}

impl Event {
    pub(super) fn is(&self, wanted: Trait) -> bool {
        self.trouble.is(wanted)
    }

    /// No node is named for a trouble that befalls them in turn.
    pub(super) fn befalls(&self, node: usize) -> bool {
        !self.is(Trait::InTurn)
            && (self.is(Trait::OnAll) || (node == self.node) != self.is(Trait::OnOthers))
    }

    /// Whether it befalls a node that `event` is on.
    pub(super) fn meets(&self, event: &Self) -> bool {
        if event.is(Trait::OnOthers) {
            self.is(Trait::OnOthers) || self.is(Trait::OnAll) || self.node != event.node
        } else {
            self.befalls(event.node)
        }
    }

    pub(super) fn befalls_active(&self) -> bool {
        self.is(Trait::OnAll) || (self.was_active && self.befalls(self.node))
    }
}

impl History {
    pub(super) fn with(&self, wanted: Trait) -> impl Iterator<Item = &Event> {
        self.events
            .iter()
            .filter(move |event| event.trouble.is(wanted))
    }

    pub(super) fn has(&self, wanted: Trait) -> bool {
        self.with(wanted).next().is_some()
    }

    /// From the last answer of one node to the first of another.
    pub(super) fn moves(&self) -> impl Iterator<Item = Range<Ms>> {
        let pairs = self.answers.array_windows();
        pairs
            .filter(|[last, next]| last.1 != next.1)
            .map(|[last, next]| last.0.ms()..next.0.ms())
    }

    /// The moves, and the times in which the serving node did not answer.
    pub(super) fn interruptions(&self) -> impl Iterator<Item = Range<Ms>> {
        let pairs = self.answers.array_windows();
        pairs
            .filter(|[last, next]| last.1 != next.1 || next.0.ms() - last.0.ms() > INTERRUPTION)
            .map(|[last, next]| last.0.ms()..next.0.ms())
    }

    pub(super) fn span(&self) -> Range<Ms> {
        let served = &self.cluster.activity.served;
        served.first().map_or(0, |at| *at)..served.last().map_or(0, |at| *at)
    }

    /// For people: the time since the round began.
    pub(super) fn clock(&self, at: Ms) -> String {
        format!("{} ms", at.saturating_sub(self.span().start))
    }
}

impl Outcome {
    /// The times between two new calls that were served.
    pub(super) fn gaps(&self) -> impl Iterator<Item = Range<Ms>> {
        self.activity
            .served
            .array_windows()
            .map(|&[last, next]| last..next)
    }

    pub(super) fn longest_gap(&self) -> Range<Ms> {
        self.gaps().max_by_key(length).unwrap_or_default()
    }

    /// The open calls for the next round, once this one has ended with `after`.
    pub(super) fn open_calls_after(&self, after: &Inventory) -> OpenCalls {
        let ended = self.activity.served.last().copied().unwrap_or_default();
        let mut open = self.open_calls.clone();
        let writes = self.activity.writes.iter();
        let given_up =
            writes.filter(|it| it.item.kind == Kind::CallRecord && it.acknowledged.is_none());
        open.extend(given_up.map(|it| (it.item.clone(), ended + ACK_TIMEOUT)));
        open.retain(|item, until| ended < *until && after.count(item) == 0);
        open
    }

    /// Notes how `after`, read at `now`, differs from `before` with the acknowledged writes applied.
    pub(super) fn compare(&mut self, before: &Inventory, after: &Inventory, now: Ms) {
        let mut writes: Vec<_> = self.activity.writes.iter().collect();
        writes.sort_by_key(|write| write.sent);
        let mut items: BTreeMap<&Item, Option<&Write>> = before
            .0
            .keys()
            .chain(after.0.keys())
            .map(|item| (item, None))
            .collect();
        items.extend(writes.into_iter().map(|write| (&write.item, Some(write))));
        let began = self.activity.served.first().copied().unwrap_or_default();
        let judge = |(item, write): (&Item, Option<&Write>)| {
            let (wanted, written) = match write {
                Some(write) => (
                    usize::from(write.exists),
                    Some(write.sent..write.acknowledged?),
                ),
                None => (before.count(item), None),
            };
            let has_expired = item.kind == Kind::Registration
                && write.is_none_or(|write| write.sent + CONTACT_LIFETIME < now);
            let is_changed = match write {
                Some(write) => write
                    .content
                    .as_ref()
                    .is_some_and(|it| after.contents(item) != [it]),
                None => after.contents(item) != before.contents(item),
            };
            let how = match (wanted, after.count(item)) {
                _ if has_expired => return None,
                (0, 1) if self.open_calls.get(item).is_some_and(|it| began < *it) => return None,
                (1.., 0) => How::Lost,
                // None is deleted, and an Apply completes one that a crash has left unfinished.
                (0, 1..) if item.kind == Kind::Extension => return None,
                (0, 1..) => How::Returned,
                (_, found) if found > wanted => How::Doubled,
                (_, found) if found == wanted && is_changed => How::Changed,
                _ => return None,
            };
            Some(Mismatch {
                item: item.clone(),
                how,
                written,
            })
        };
        self.mismatches = items.into_iter().filter_map(judge).collect();
    }
}

pub(super) fn length(span: &Range<Ms>) -> Ms {
    span.end - span.start
}

/// Whether `one`, lengthened at its end by `slack`, overlaps `other`.
pub(super) fn reaches(one: &Range<Ms>, slack: Ms, other: &Range<Ms>) -> bool {
    one.start <= other.end && other.start <= one.end + slack
}
