//! A restarted sidecar gets the legs of its running PBX back from the journal and the peers. A peer that was cut off also returns legs that have
//! ended, and a failover would bill those again.

use std::collections::BTreeSet;

use pbx_core::BootTime;

use super::Tracker;
use crate::leg::Leg;
use crate::leg_store::Batch;
use crate::teardown;

#[derive(Debug, Default)]
pub(super) struct Restoration {
    /// These have had their legs from this sidecar since, and so know nothing that it lacks.
    greeted_seats: BTreeSet<usize>,
    /// The legs and records that any of them has returned. One that is no longer in the store has ended.
    pub(super) returned: BTreeSet<String>,
    /// The Call-IDs in the PBX's last list of channels, which is newer than any returned leg.
    pub(super) channels: Option<BTreeSet<Box<str>>>,
}

impl Tracker {
    /// A peer has connected, and returned the legs that it knows.
    pub fn on_opened(&mut self, now: BootTime, seat: usize, known: Vec<Batch>) {
        self.take_over_from_predecessor(now, &known);
        self.reset_connections_of_predecessor(now, &known);
        if self.role.is_active && self.restoration.greeted_seats.insert(seat) {
            let epoch = self.role.epoch;
            let local = known.into_iter().filter(|batch| batch.epoch == epoch);
            let (legs, records): (Vec<_>, Vec<_>) =
                local.map(|it| (it.legs, it.ari_records)).unzip();
            for leg in legs.into_iter().flatten().filter(Leg::is_within_limits) {
                self.restore_leg(now, leg);
            }
            self.restore_records(records.concat());
            if self.store.iter().any(|leg| leg.is_postponed) {
                self.on_pbx_lost(now, true);
            }
            self.keep_connections(now);
        }
        self.store.on_opened(seat);
        self.schedule_replication(now);
    }

    /// Restores a leg after the sidecar restarted while its PBX kept running.
    fn restore_leg(&mut self, now: BootTime, mut leg: Leg) {
        let name = leg.name();
        let is_first = self.restoration.returned.insert(name.clone());
        // A ringing leg may have been answered while the sidecar was away.
        if !is_first || leg.ringing.is_some() || self.store.get(&name).is_some() {
            return;
        }
        if leg.is_recovering && !leg.is_postponed {
            self.recovery.on_interrupted(&leg);
            (leg.is_postponed, leg.relay_dialog, leg.answered_at) = (true, None, 0);
        }
        if leg.is_postponed {
            return self.store.upsert(leg, false);
        }
        let is_lost = leg.is_lost;
        let channels = self.restoration.channels.as_ref();
        if !is_lost && channels.is_some_and(|call_ids| leg.lacks_channel(call_ids)) {
            return;
        }
        self.recovery.restore_leg(&leg);
        self.store.upsert(leg, !is_lost);
        self.store.expect_in_channel_list(&name);
        if is_lost {
            self.teardowns
                .schedule(now, teardown::CALL_INTERVAL, [name.into()]);
        }
    }
}
