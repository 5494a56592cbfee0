//! What a new active gets from greetings. If its predecessor's stream had not reached it, that node or a standby has the calls. The predecessor
//! also has the connections that phones have made while it was cut off.

use pbx_core::BootTime;

use super::{HandoverMode, RoleState, Tracker};
use crate::leg_store::Batch;
use crate::recovery::RECOVERY_TIMEOUT;

/// What a recent change of the role has left open, and until when.
#[derive(Clone, Copy, Debug, Default)]
pub(super) enum Succession {
    #[default]
    None,
    /// This node was the active of that epoch, and its calls are the successor's to take over.
    Demoted { epoch: u64, until: BootTime },
    /// This node was promoted without knowing of any call.
    Promoted {
        until: BootTime,
        /// A standby's legs count if they are of a later epoch. `None` if a restarted sidecar has found its PBX serving.
        known_epoch: Option<u64>,
    },
}

impl Tracker {
    /// The core runs, and this node is not active. So when it is, its PBX has not served before.
    pub fn on_standing_by(&mut self) {
        self.source.has_stood_by = true;
    }

    /// Call it before `role` takes effect.
    pub(super) fn note_succession(&mut self, now: BootTime, role: RoleState) {
        let until = now.after(RECOVERY_TIMEOUT);
        self.succession = match (self.role.is_active, role.is_active) {
            (true, true) | (false, false) => return,
            (false, true) if self.legs_with_ringing() == 0 => Succession::Promoted {
                until,
                known_epoch: self.source.has_stood_by.then(|| self.source.known_epoch()),
            },
            (true, false) if self.outbox.handover() != Some(HandoverMode::Drain) => {
                let epoch = self.role.epoch;
                Succession::Demoted { epoch, until }
            }
            _ => Succession::None,
        };
    }

    /// A node that knows any of them begins a takeover. A greeting may come after that has ended a leg, and must not bring it back.
    fn legs_with_ringing(&self) -> usize {
        self.legs() + self.store.ringing()
    }

    /// The [greeting](Self::greeting) for a peer, which may be this node's successor.
    pub fn greeting_at(&self, now: BootTime) -> Vec<Batch> {
        let mut greeting = match self.succession {
            Succession::Demoted { epoch, until } if now < until => {
                let mut batches = self.store.batches(epoch);
                for batch in &mut batches {
                    batch.is_of_predecessor = true;
                }
                batches
            }
            _ => {
                let mut batches = self.greeting();
                for batch in &mut batches {
                    batch.is_of_standby = self.source.is_to_be_taken_over();
                }
                batches
            }
        };
        if matches!(self.succession, Succession::Demoted { .. }) {
            let connections = Batch {
                connections: Some(self.resets.connections().to_vec()),
                ..Batch::default()
            };
            greeting.insert(0, connections);
        }
        greeting
    }

    /// A phone does not connect again until its last connection is reset.
    pub(super) fn reset_connections_of_predecessor(&mut self, now: BootTime, greeting: &[Batch]) {
        let connections = greeting.first().and_then(|it| it.connections.as_ref());
        if let Some(connections) = connections.filter(|_| self.role.is_active) {
            self.resets.inherit(connections);
            if self.traffic_wait.postponed.is_none() {
                self.resets.begin(now, Vec::new(), Vec::new());
            }
        }
    }

    pub(super) fn take_over_from_predecessor(&mut self, now: BootTime, greeting: &[Batch]) {
        let (Succession::Promoted { until, known_epoch }, Some(last)) =
            (self.succession, greeting.last())
        else {
            return;
        };
        let knows_more = last.is_of_standby && known_epoch.is_some_and(|it| it < last.epoch);
        if now >= until || last.epoch >= self.role.epoch || !(last.is_of_predecessor || knows_more)
        {
            return;
        }
        // A standby that knows of no call may have missed a later active.
        let known_epoch = Some(last.epoch);
        self.succession = if knows_more && greeting.iter().all(|it| it.legs.is_empty()) {
            Succession::Promoted { until, known_epoch }
        } else {
            Succession::None
        };
        let before = self.legs_with_ringing();
        for leg in greeting.iter().flat_map(|batch| &batch.legs) {
            if leg.event.is_none()
                && leg.is_within_limits()
                && self.store.get(&leg.name()).is_none()
            {
                self.store.upsert(leg.clone(), false);
            }
        }
        if self.legs_with_ringing() > before {
            // Otherwise this node has had them, and its hub has ended some.
            if self.store.ari_records.uris().next().is_none() {
                for change in greeting.iter().flat_map(|it| it.ari_records.clone()) {
                    self.store.ari_records.apply(change, false);
                }
            }
            self.on_pbx_lost(now, true);
        }
    }
}
