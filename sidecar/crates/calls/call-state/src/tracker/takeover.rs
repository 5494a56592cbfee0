//! The beginning and the end of a takeover: which legs go which way when a PBX is lost, and the one report that counts their calls.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use pbx_core::BootTime;

use super::lag::Lag;
use super::{Step, Tracker};
use crate::application::{DIAL, QUEUE};
use crate::cdr::{Cdr, build_cdrs};
use crate::leg::Leg;
use crate::snapshot::QueueCall;

/// Calls that ended with their PBX.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CallLoss {
    /// The new active's epoch.
    pub epoch: u64,
    /// Number of calls that were up.
    pub calls: u32,
    /// Number of calls recovered by the new PBX.
    pub recovered: u32,
    /// Number of calls whose recovery was still under way when the new PBX ended too.
    pub unknown: u32,
    /// Number of calls that are left alone, since their media never passed the PBX.
    pub direct_media: u32,
    /// Called phones that had answered, and whose calls this node did not know. They are not among `calls`, which may have their callers.
    pub unknown_parties: u32,
    /// Total legs of all these.
    pub legs: u32,
    /// This node became active; otherwise its own PBX was started again.
    pub is_promotion: bool,
}

impl CallLoss {
    /// Number of calls that have ended.
    pub fn lost(&self) -> u32 {
        self.calls
            .saturating_sub(self.recovered + self.unknown + self.direct_media)
    }
}

#[derive(Debug, Default)]
pub(super) struct Takeover {
    pub(super) promoted_at: BootTime,
    /// The epoch of the promotion whose calls this PBX has taken over; `None` after a restart in place.
    promotion: Option<u64>,
    /// A loss that is not reported yet, because calls are still being taken over.
    loss: Option<CallLoss>,
    /// The CDRs of that loss. Writing them would slow the takeover.
    cdrs: Vec<Cdr>,
}

impl Tracker {
    /// Begins the takeover: each leg of the dead PBX is queued for its recovery or its replay, left alone, or ended.
    pub(super) fn on_pbx_lost(&mut self, now: BootTime, is_promotion: bool) {
        self.hold_new_calls(now);
        if self.traffic_wait.postpone(is_promotion) {
            self.store.mark_postponed();
            self.schedule_replication(now);
            return;
        }
        let (mut orphaned, known) = self.store.mark_lost(|name| self.recovery.is_pending(name));
        let mut loss = CallLoss {
            epoch: self.role.epoch,
            is_promotion,
            ..self.count_calls(&orphaned)
        };
        let legs = orphaned.iter().filter_map(|name| self.store.get(name));
        let cdrs = build_cdrs(
            legs.filter(|leg| self.has_record(leg) && !leg.is_recovering),
            self.store.clock(),
        );
        self.takeover.cdrs.extend(cdrs);
        if !self.recovery.is_enabled() {
            loss.direct_media = self.forget_direct_media(&mut orphaned);
        }
        self.takeover.loss = self.takeover.loss.or((loss.legs > 0).then_some(loss));
        self.takeover.promotion = is_promotion.then_some(self.role.epoch);
        let mut others = self.recovery.begin(now, &mut self.store, orphaned.clone());
        let unconfirmed = self.unconfirmed_callees(&orphaned);
        let legs = others.iter().filter_map(|name| self.store.get(name));
        let legs = legs.filter(|leg| !unconfirmed.contains(&leg.call_id));
        let reasons = self.recovery.reasons(&self.store, legs);
        self.steps
            .extend(reasons.into_iter().map(Step::Unrecoverable));
        self.hand_over_to_hub(&orphaned);
        self.look_for_phones(now, &orphaned);
        if self.recovery.is_fenced() && !self.recovery.is_finished() {
            self.turn_refers();
        }
        self.report_loss();
        // After a restart in place the answered ones are being torn down already.
        let is_open = |name: &Arc<str>| {
            let leg = self.store.get(name);
            is_promotion || leg.is_some_and(|leg| leg.ringing.is_some())
        };
        others.extend(known.into_iter().filter(is_open));
        self.watch_callees(now, &[&orphaned[..], &others].concat());
        self.queue_callers(now, &mut others);
        self.note_waiting_callers(&orphaned, &others);
        self.tear_down(now, others);
        self.schedule_replication(now);
    }

    /// Tells `queue_log` of each caller who is about to enter its queue again.
    fn note_waiting_callers(&mut self, answered: &[Arc<str>], ended: &[Arc<str>]) {
        let ended: BTreeSet<_> = ended.iter().collect();
        let back = answered.iter().filter(|name| !ended.contains(name));
        let legs = back.filter_map(|name| self.store.get(name));
        let legs = legs.filter(|leg| leg.ringing.is_none());
        let calls = legs.chain(self.callers.legs()).filter_map(Leg::queue_call);
        let mut waiting: Vec<_> = calls.filter(|it| it.agent.is_none()).collect();
        waiting.sort_by_key(|it| it.entered_at);
        let lines = waiting.into_iter().map(QueueCall::interruption);
        self.steps.extend(lines.map(Step::WriteQueueLog));
    }

    /// Takes the calls whose phones all send their media to each other out of `lost` and the store; returns their number. They go on as they do after the
    /// crash of a plain Asterisk.
    fn forget_direct_media(&mut self, lost: &mut Vec<Arc<str>>) -> u32 {
        let mut calls = BTreeMap::<_, Vec<_>>::new();
        for leg in lost.iter().filter_map(|name| self.store.get(name)) {
            if let Some(call) = leg.linkedid.clone() {
                calls.entry(call).or_default().push(leg.has_direct_media);
            }
        }
        calls.retain(|_, legs| legs[..] == [true, true]);
        let is_direct = |name: &mut Arc<str>| {
            let call = self.store.get(name).and_then(|it| it.linkedid.as_ref());
            call.is_some_and(|it| calls.contains_key(it))
        };
        for name in lost.extract_if(.., is_direct).collect::<Vec<_>>() {
            self.store.end(&name);
        }
        calls.len() as u32
    }

    /// A callee that has answered and is in no call yet, as at a prompt to confirm, is a part of its caller's call.
    fn has_record(&self, leg: &Leg) -> bool {
        leg.linkedid.is_some() || leg.is_caller || !self.recovery.is_enabled()
    }

    /// The Call-IDs of phones that have answered behind Local channels, while their callers still wait: they are at a prompt to confirm.
    fn unconfirmed_callees(&self, names: &[Arc<str>]) -> BTreeSet<Box<str>> {
        let legs = || names.iter().filter_map(|name| self.store.get(name));
        let waiting = legs().filter_map(|leg| match (leg.ringing_channel(), &leg.application) {
            (Some(channel), _) => leg.is_caller.then_some(&channel.linkedid),
            (None, Some(it)) if [DIAL, QUEUE].contains(&&*it.name) => {
                Some(&leg.snapshot.as_ref()?.linkedid)
            }
            _ => None,
        });
        let waiting: BTreeSet<_> = waiting.collect();
        let is_alone = |leg: &Leg| legs().filter(|it| it.linkedid == leg.linkedid).count() == 1;
        let callees = legs().filter(|leg| {
            let snapshot = leg
                .snapshot
                .as_ref()
                .filter(|it| it.step.is_none() && it.held_by.is_none());
            leg.application.is_none()
                && snapshot.is_some_and(|it| waiting.contains(&it.linkedid))
                && is_alone(leg)
        });
        callees.map(|leg| leg.call_id.clone()).collect()
    }

    pub(super) fn count_calls(&self, names: &[Arc<str>]) -> CallLoss {
        let legs = || names.iter().filter_map(|name| self.store.get(name));
        let answered = || legs().filter(|leg| leg.is_answered());
        // A phone may keep its dialog after its channel has ended, as after a blind transfer.
        let unconfirmed = self.unconfirmed_callees(names);
        let in_call = answered().filter(|it| !it.has_hung_up && !unconfirmed.contains(&it.call_id));
        let calls: BTreeSet<_> = in_call.filter_map(|leg| leg.linkedid.as_ref()).collect();
        let single = answered().filter(|leg| leg.linkedid.is_none());
        let (single, callees): (Vec<_>, Vec<_>) = single.partition(|leg| self.has_record(leg));
        let awaits_callee = |leg: &&Leg| match &leg.application {
            Some(application) => [DIAL, QUEUE].contains(&&*application.name),
            None => leg.is_caller && leg.event.is_none() && leg.linkedid.is_none(),
        };
        // The PBX itself has called the others, as for an announcement.
        let unknown_parties = callees.len().min(legs().filter(awaits_callee).count());
        CallLoss {
            calls: (calls.len() + single.len() + callees.len() - unknown_parties) as u32,
            unknown_parties: (unknown_parties + unconfirmed.len()) as u32,
            legs: answered().count() as u32,
            ..CallLoss::default()
        }
    }

    /// At a promotion, tells "there were no calls" from "the calls are not known", which is not reported.
    pub(super) fn report_no_calls(&mut self, now: BootTime) {
        let is_informed = self.source.take_is_recent(now);
        let has_calls = self
            .store
            .iter()
            .any(|leg| leg.is_answered() && !leg.is_lost);
        if !has_calls && is_informed {
            self.steps.push_back(Step::Lost(CallLoss {
                epoch: self.role.epoch,
                is_promotion: true,
                ..CallLoss::default()
            }));
        }
    }

    /// Stops relaying when the PBX is gone: another node may own the calls by now.
    pub(super) fn stop_recovery(&mut self) {
        // The next PBX takes these over, and knows what becomes of them.
        if let Some(loss) = &mut self.takeover.loss {
            loss.unknown = self.recovery.pending_calls().min(loss.calls);
        }
        self.lag = Lag::default();
        self.recovery.clear();
        (self.transfers, self.replacements) = Default::default();
        (self.callees, self.callers, self.applications) = Default::default();
        self.store.ari_records.disown();
        self.stop_audio_checks();
        self.report_loss();
    }

    pub(super) fn report_loss(&mut self) {
        if let Some(loss) = self.takeover.loss.take_if(|_| self.recovery.is_confirmed()) {
            let recovered = self
                .recovery
                .take_recovered()
                .min(loss.calls - loss.unknown);
            self.steps
                .push_back(Step::Lost(CallLoss { recovered, ..loss }));
            self.write_cdrs();
        }
    }

    pub(super) fn write_cdrs(&mut self) {
        if !self.takeover.cdrs.is_empty() {
            self.steps
                .push_back(Step::WriteCdrs(std::mem::take(&mut self.takeover.cdrs)));
        }
    }

    /// The epoch of the promotion to which [`Step::Unanswered`] and [`Step::OneWay`] belong; `None` after a restart in place.
    pub fn promotion(&self) -> Option<u64> {
        self.takeover.promotion
    }

    /// From the promotion until the last call was recovered.
    pub fn recovery_time(&self) -> Duration {
        self.recovery.recovered_at.since(self.takeover.promoted_at)
    }
}
