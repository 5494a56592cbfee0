//! What is known of a move, from which its story and the advice are made.

use std::time::Duration;

use jiff::Timestamp;
use pbx_crds::Cause;
use pbx_crds::status::FailoverRecord;
use pbx_recorder::entry::Obstacle;
use pbx_recorder::replay::RoleChange;

use crate::verbs::history::milliseconds;

/// All that is known of a move.
pub struct Evidence {
    pub cluster: String,
    /// How the user begins a command.
    pub program: String,
    pub is_kubernetes: bool,
    /// Phones use the Service: mode Pod.
    pub has_kube_proxy: bool,
    /// The address is slow to move, and only a packet dates its arrival.
    pub waits_for_traffic: bool,
    pub record: FailoverRecord,
    /// If the move is a start after a node had been active.
    pub outage: Option<Outage>,
    /// From the new active's flight recorder.
    pub promotion: Option<RoleChange>,
    /// From the old active's.
    pub demotion: Option<RoleChange>,
    /// When the old active's present sidecar began.
    pub old_started_at: Option<Timestamp>,
    pub requested_by: Option<String>,
    /// The old active's failing sensors.
    pub sensors: Option<String>,
    /// Its containers that ended, each with kubelet's reason.
    pub ended_containers: Vec<(String, String)>,
    /// Moves with this cause in the 24 hours up to it, with this one.
    pub count_that_day: usize,
    /// As it is now.
    pub max_deadtime: Option<std::time::Duration>,
    /// Why calls are not tracked now.
    pub untracked: Option<String>,
    /// What could not be had, and why.
    pub missing: Vec<String>,
}

/// What is known of a time without an active, of which the ledger has only the end.
pub struct Outage {
    /// The promotion before it.
    pub earlier: Option<(Timestamp, String)>,
    /// When the sidecars began that have run since before its end.
    pub starts: Vec<(Timestamp, String)>,
    /// Now: whether it was so then is not recorded.
    pub is_paused: bool,
    /// The mode is Manual now: whether it was then is not recorded.
    pub is_manual: bool,
}

impl Evidence {
    pub fn old_name(&self) -> &str {
        self.record.from.as_deref().unwrap_or("the old active")
    }

    pub fn promoted_at(&self) -> Timestamp {
        // The ledger has the second; from its beginning, a cause of a millisecond before would fall into the one before.
        let mid_second = self.record.time.0 + milliseconds(500);
        self.promotion
            .as_ref()
            .map_or(mid_second, |promotion| promotion.time)
    }

    pub fn decided_at(&self) -> Timestamp {
        self.promoted_at() - milliseconds(self.record.promotion_ms)
    }

    pub fn caused_at(&self) -> Timestamp {
        self.decided_at() - milliseconds(self.record.detection_ms)
    }

    /// For how long the old active's machine stood still at most, if neither its sidecar nor its leash ran.
    pub fn machine_pause(&self) -> Option<Duration> {
        let demotion = self.demotion.as_ref()?;
        let stall = demotion
            .stall
            .filter(|_| demotion.obstacle == Some(Obstacle::LeashLate))?;
        Some(stall + demotion.keepalive)
    }

    /// When the old active stopped, if it had served beside a forced node.
    pub fn rival_stopped_at(&self) -> Option<Timestamp> {
        let demotion = self.demotion.as_ref().filter(|_| self.record.forced)?;
        (demotion.cause == pbx_core::Cause::Contention).then_some(demotion.time)
    }

    /// Whether the old active lost the role for lack of contact, and not by a decision.
    pub fn is_unannounced(&self) -> bool {
        matches!(
            self.record.cause,
            Cause::NodeSilent | Cause::QuorumLost | Cause::GuardExpired
        )
    }
}
