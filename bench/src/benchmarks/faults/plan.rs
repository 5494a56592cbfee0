//! The definition of a fault and its goal. The faults are listed in `hosts` and `cluster`.

use super::measure::{on_cluster, on_hosts};

/// The longest allowed outage: the default deadtime plus a second.
const USUAL_MS: f64 = 1800.0;
/// How long the status may lag behind.
const FOLLOWS_MS: f64 = 1000.0;

/// One fault.
pub(super) struct Fault {
    /// For `--only`.
    pub(super) name: &'static str,
    /// The fault's description in the table.
    pub(super) what: &'static str,
    /// How and where it is injected and healed.
    pub(super) steps: Steps,
    /// The goal, in addition to never having two actives.
    pub(super) goal: Goal,
}

/// The fault's steps, by environment.
pub(super) enum Steps {
    /// On three bare hosts with a floating address.
    Hosts(on_hosts::Steps),
    /// On the pods of a PBX on the local Kubernetes: with two nodes, and with three.
    Cluster(on_cluster::Steps),
}

/// The limits that a run must meet.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) struct Goal {
    /// The longest time without an answer.
    pub(super) most_ms: f64,
    /// How long the status may name a node other than the one that answers.
    pub(super) most_untrue_ms: f64,
    /// The maximum number of role changes.
    pub(super) most_moves: usize,
    /// Whether the status must report a problem during the fault.
    pub(super) is_reported: bool,
}

/// Most faults cost one role change, and no more time than detecting a dead node takes.
pub(super) const USUAL: Goal = Goal {
    most_ms: USUAL_MS,
    most_untrue_ms: USUAL_MS + FOLLOWS_MS,
    most_moves: 1,
    is_reported: false,
};

/// The role must stay, and clients may lose only a packet or two.
pub(super) const NO_FAILOVER: Goal = Goal {
    most_ms: 250.0,
    most_moves: 0,
    ..USUAL
};

impl Goal {
    /// Requires the status to report the fault.
    pub(super) const fn must_be_reported(self) -> Self {
        Self {
            is_reported: true,
            ..self
        }
    }
}
