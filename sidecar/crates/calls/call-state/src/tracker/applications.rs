//! Between the tracker and the ARI hub: the hub's records are replicated, and it learns which of its phones come back.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use pbx_ari_state::hub::Records;
use pbx_ari_state::record::Verdict;
use pbx_core::BootTime;

use super::{Step, Tracker};
use crate::ari_records::RecordChange;
use crate::leg::Leg;
use crate::redial::original_channel_id;

/// How often the legs are searched for the phones that the hub waits for.
const REVIEW_INTERVAL: Duration = Duration::from_millis(100);
/// From the end of a phone's recovery until Asterisk's events have named its new channel.
const CONTINUATION_TIMEOUT: Duration = Duration::from_secs(5);
const UNANSWERED: &str = "a snoop on a call that was not answered yet";
const UNLISTED: &str =
    "an application that is not in calls.applications, or whose program does not use the door";

/// What the hub of the running PBX is told.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum HubNotice {
    /// The PBX serves. With the records of a dead one, and the IDs of the channels that are dialled for their applications.
    Takeover(Records, BTreeSet<Box<str>>),
    /// The sidecar has restarted, and these records are of the running PBX.
    Restart(Records),
    /// Whether the phone with this ID has answered; otherwise its call has ended.
    Dialled(Box<str>, bool),
    /// The phone with this ID is back outside Stasis, on the channel with that one.
    Continued(Box<str>, Box<str>),
}

/// The calls that are in ARI applications, or that their programs snoop on.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StasisCalls {
    /// All of them.
    pub count: u32,
    /// For each whose program a takeover would leave without it, the reason.
    pub unrestored: Vec<String>,
}

/// A phone outside Stasis whose new channel the hub has to learn.
#[derive(Debug)]
struct Followed {
    leg: Arc<str>,
    /// When it counts as lost, once its recovery is over.
    until: Option<BootTime>,
}

#[derive(Debug, Default)]
pub(super) struct Applications {
    /// The IDs of the phones that have not answered yet.
    dialled: BTreeSet<Box<str>>,
    /// By the IDs of their channels.
    followed: BTreeMap<Box<str>, Followed>,
    review_at: BootTime,
}

impl Applications {
    pub(super) fn next_deadline(&self) -> Option<BootTime> {
        (!self.dialled.is_empty() || !self.followed.is_empty()).then_some(self.review_at)
    }
}

impl Tracker {
    /// Replicates a record of this PBX's hub.
    pub fn save_ari_record(&mut self, now: BootTime, change: RecordChange) {
        if self.role.is_active {
            self.store.save_record(change);
            self.schedule_replication(now);
        }
    }

    /// Has the peers acknowledge all changes so far. Returns the number for [`Self::is_acknowledged`].
    pub fn request_ack(&mut self) -> u64 {
        self.flush();
        self.store.request_ack()
    }

    /// Whether another node has those changes, or none is connected.
    pub fn is_acknowledged(&self, request: u64) -> bool {
        let mut seats = self.store.connected_seats().into_iter();
        self.store.is_acknowledged(request) || seats.all(|it| Some(it) == self.store.journal_seat)
    }

    pub(super) fn stasis_calls(&self) -> StasisCalls {
        self.calls_of_programs(self.store.iter().filter(|it| !it.is_lost))
    }

    fn calls_of_programs<'a>(&self, legs: impl Iterator<Item = &'a Leg>) -> StasisCalls {
        let (mut verdicts, mut calls) = (self.store.ari_records.verdicts(), BTreeMap::new());
        for leg in legs {
            if let Some(ringing) = leg.ringing_channel() {
                // A caller's channel gives its ID to the call.
                let id = ringing.snapshot.as_ref().map(|it| &it.unique_id);
                let id = id.or(leg.is_caller.then_some(&ringing.linkedid));
                let lost = Verdict::Followed {
                    is_snooped: true,
                    has_left_stasis: false,
                };
                if id.and_then(|id| verdicts.get(&**id)) == Some(&lost) {
                    calls.insert(Some(&ringing.linkedid), Some(UNANSWERED.into()));
                }
                continue;
            }
            let reason = match leg.channel_id().and_then(|id| verdicts.remove(id)) {
                _ if leg.has_hung_up => continue,
                Some(Verdict::Unrestored(reason)) => Some(reason),
                Some(
                    Verdict::Restored(_)
                    | Verdict::Followed {
                        is_snooped: true, ..
                    },
                ) => None,
                _ if leg.stasis_id().is_some() => Some(UNLISTED.into()),
                _ => continue,
            };
            let known: &mut Option<String> = calls.entry(leg.linkedid.as_ref()).or_default();
            *known = known.take().or(reason);
        }
        let of_snoops = verdicts.into_values().filter_map(|it| match it {
            Verdict::UnrestoredSnoop(reason) => Some(Some(reason)),
            _ => None,
        });
        let all: Vec<_> = calls.into_values().chain(of_snoops).collect();
        StasisCalls {
            count: all.len() as u32,
            unrestored: all.into_iter().flatten().collect(),
        }
    }

    /// `lost` are the legs of the dead PBX, whose recovery has just been planned.
    pub(super) fn hand_over_to_hub(&mut self, lost: &[Arc<str>]) {
        let pending = lost.iter().filter(|name| self.recovery.is_pending(name));
        let pending: Vec<_> = pending
            .filter_map(|name| Some((name, self.store.get(name)?)))
            .collect();
        let ringing = lost
            .iter()
            .filter_map(|name| self.store.get(name))
            .filter(|it| it.ringing.is_some());
        let going_on: Vec<_> = pending.iter().map(|(_, leg)| *leg).chain(ringing).collect();
        if !going_on.is_empty() {
            let calls = self.calls_of_programs(going_on.into_iter());
            self.steps
                .extend(calls.unrestored.into_iter().map(Step::Unrestored));
        }
        if !self.recovery.settings.has_applications {
            return;
        }
        let dialled = self.recovery.stasis_ids(&self.store);
        let mut dialled = &dialled - &self.applications.dialled;
        self.applications.dialled.extend(dialled.iter().cloned());
        let verdicts = self.store.ari_records.verdicts();
        for (name, leg) in pending {
            let is_followed =
                |id: &&str| matches!(verdicts.get(id), Some(Verdict::Followed { .. }));
            if let Some(id) = leg.channel_id().filter(is_followed) {
                let followed = Followed {
                    leg: name.clone(),
                    until: None,
                };
                self.applications.followed.insert(id.into(), followed);
                dialled.insert(id.into());
            }
        }
        let notice = HubNotice::Takeover(self.store.ari_records.claim(), dialled);
        self.steps.push_back(Step::TellHub(notice));
    }

    /// `returned` are the records that a peer or the journal has of the running PBX.
    pub(super) fn restore_records(&mut self, returned: Vec<RecordChange>) {
        let mut records = Vec::new();
        for (uri, record) in returned {
            let is_new = self.restoration.returned.insert(uri.to_string())
                && self.store.ari_records.change_of(uri.clone()).1.is_none();
            if let Some(record) = record.filter(|_| is_new) {
                self.store.save_record((uri.clone(), Some(record.clone())));
                records.push((uri, record));
            }
        }
        if !records.is_empty() {
            self.steps
                .push_back(Step::TellHub(HubNotice::Restart(records)));
        }
    }

    /// The PBX has made the channel `new_id` for the one that had `old_id`.
    pub fn on_channel_continued(&mut self, old_id: &str, new_id: &str) {
        let id = original_channel_id(old_id);
        if self.applications.followed.remove(id).is_some() {
            let notice = HubNotice::Continued(id.into(), new_id.into());
            self.steps.push_back(Step::TellHub(notice));
        }
    }

    pub(super) fn review_applications(&mut self, now: BootTime) {
        if self.applications.next_deadline().is_none_or(|at| at > now) {
            return;
        }
        self.applications.review_at = now.after(REVIEW_INTERVAL);
        let legs = self.store.iter().filter(|leg| !leg.is_lost);
        let present: BTreeMap<_, _> = legs
            .filter_map(|leg| Some((leg.stasis_id()?, leg.is_recovering)))
            .collect();
        let settled = self
            .applications
            .dialled
            .extract_if(.., |id| present.get(&**id) != Some(&true));
        let notices = settled.map(|id| {
            let has_answered = present.contains_key(&*id);
            Step::TellHub(HubNotice::Dialled(id, has_answered))
        });
        self.steps.extend(notices);
        let lost = self.applications.followed.extract_if(.., |_, it| {
            match self.store.get(&it.leg) {
                Some(leg) if leg.is_lost => true,
                Some(leg) if leg.is_recovering => false,
                // A phone that has got a new dialog has a new leg.
                _ => *it.until.get_or_insert(now.after(CONTINUATION_TIMEOUT)) <= now,
            }
        });
        self.steps
            .extend(lost.map(|(id, _)| Step::TellHub(HubNotice::Dialled(id, false))));
    }
}
