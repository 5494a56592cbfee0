//! A standby that has just started may be promoted before the active's stream has reached it. It then gets the calls from that node's greeting.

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
    Promoted { until: BootTime },
}

impl Tracker {
    /// Call it before `role` takes effect.
    pub(super) fn note_succession(&mut self, now: BootTime, role: RoleState) {
        let until = now.after(RECOVERY_TIMEOUT);
        self.succession = match (self.role.is_active, role.is_active) {
            (true, true) | (false, false) => return,
            (false, true) if self.legs() == 0 => Succession::Promoted { until },
            (true, false) if !matches!(self.handover, Some((HandoverMode::Drain, _))) => {
                let epoch = self.role.epoch;
                Succession::Demoted { epoch, until }
            }
            _ => Succession::None,
        };
    }

    /// The [greeting](Self::greeting) for a peer, which may be this node's successor.
    pub fn greeting_at(&self, now: BootTime) -> Vec<Batch> {
        match self.succession {
            Succession::Demoted { epoch, until } if now < until => {
                let mut batches = self.store.batches(epoch);
                for batch in &mut batches {
                    batch.is_of_predecessor = true;
                }
                batches
            }
            _ => self.greeting(),
        }
    }

    pub(super) fn take_over_from_predecessor(&mut self, now: BootTime, greeting: &[Batch]) {
        let is_expected = matches!(self.succession, Succession::Promoted { until } if now < until);
        let is_predecessor =
            |batch: &Batch| batch.is_of_predecessor && batch.epoch < self.role.epoch;
        if !is_expected || !greeting.iter().any(is_predecessor) {
            return;
        }
        self.succession = Succession::None;
        let before = self.legs();
        for leg in greeting.iter().flat_map(|batch| &batch.legs) {
            if leg.is_answered() && leg.is_within_limits() && self.store.get(&leg.name()).is_none()
            {
                self.store.upsert(leg.clone(), false);
            }
        }
        if self.legs() > before {
            self.on_pbx_lost(now, true);
        }
    }
}
