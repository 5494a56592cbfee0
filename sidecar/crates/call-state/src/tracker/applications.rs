//! Between the tracker and the ARI hub: the hub's records are replicated, and it learns which of its phones come back.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use pbx_ari_state::hub::Records;
use pbx_core::BootTime;

use super::{Step, Tracker};
use crate::ari_records::RecordChange;
use crate::leg::Leg;

/// How often the legs are searched for the phones that the hub waits for.
const REVIEW_INTERVAL: Duration = Duration::from_millis(100);

/// What the hub of the running PBX is told.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum HubNotice {
    /// The PBX serves. With the records of a dead one, and the IDs of the channels that are dialled for their applications.
    Takeover(Records, BTreeSet<Box<str>>),
    /// The sidecar has restarted, and these records are of the running PBX.
    Restart(Records),
    /// Whether the phone with this ID has answered; otherwise its call has ended.
    Dialled(Box<str>, bool),
}

/// The calls in ARI applications.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct StasisCalls {
    /// All of them.
    pub count: u32,
    /// Those whose programs a takeover would leave without them.
    pub unrestored: u32,
}

#[derive(Debug, Default)]
pub(super) struct Applications {
    /// The IDs of the phones that have not answered yet.
    dialled: BTreeSet<Box<str>>,
    review_at: BootTime,
}

impl Applications {
    pub(super) fn next_deadline(&self) -> Option<BootTime> {
        (!self.dialled.is_empty()).then_some(self.review_at)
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
        let (verdicts, mut calls) = (self.store.ari_records.verdicts(), BTreeMap::new());
        for leg in self
            .store
            .iter()
            .filter(|it| !it.is_lost && !it.has_hung_up)
        {
            if let Some(id) = leg.stasis_id() {
                *calls.entry(&leg.linkedid).or_default() |=
                    !matches!(verdicts.get(id), Some(Ok(_)));
            }
        }
        StasisCalls {
            count: calls.len() as u32,
            unrestored: calls.into_values().map(|it: bool| u32::from(it)).sum(),
        }
    }

    /// `lost` are the legs of the dead PBX, whose recovery has just been planned.
    pub(super) fn hand_over_to_hub(&mut self, lost: &[Arc<str>]) {
        let verdicts = self.store.ari_records.verdicts();
        let legs = lost.iter().filter_map(|name| self.store.get(name));
        let obstacle = |leg: &Leg| {
            Some((
                leg.linkedid.clone(),
                verdicts.get(leg.stasis_id()?)?.clone().err()?,
            ))
        };
        let unrestored: BTreeMap<_, _> = legs.filter_map(obstacle).collect();
        self.steps
            .extend(unrestored.into_values().map(Step::Unrestored));
        let dialled = self.recovery.stasis_ids(&self.store);
        let dialled = &dialled - &self.applications.dialled;
        self.applications.dialled.extend(dialled.iter().cloned());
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
    }
}
