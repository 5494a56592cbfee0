//! This node's health: sensor readings add up to a score, the score gives a level, and at level Failure the active looks for a healthier node.
//!
//! Reading order: `sensors` (which sensors), `score` (readings to a level; pure), `policy`, `standby_check` and `write_policy` (the reaction; pure), `probe` (the readings), `node_state`
//! (what the sensors know of this node), `monitor` (the sensor tasks), [`metrics`]. Not here: choosing the successor (the core), and watching Asterisk's
//! process (the guard reports its exit at once).
//!
//! Invariants:
//! - Every reading ends by its timeout.
//! - A hung active is killed only if a standby has answered a probe, or none can.
//! - An active that works off a backlog stays while it serves phones, and otherwise gets two minutes.
//! - An active that only sets up no call is replaced by a planned move, or not at all.

#![cfg_attr(test, allow(clippy::disallowed_methods))]

pub mod metrics;
mod monitor;
mod node_state;
mod policy;
mod probe;
mod score;
mod sensors;
mod standby_check;
mod write_policy;

pub use monitor::HealthMonitor;
pub use node_state::SensorContext;
pub use policy::{Decision, HealthPolicy, PolicyInput};
pub use probe::dependencies::{Scope, probe as probe_dependencies};
pub use score::{
    Assessment, CallFault, DatabaseFault, DatabaseWarning, LateAnswer, Reading, Scoreboard,
    TrunkReading,
};
pub use standby_check::{Answer, Standby, StandbyCheck, StandbyVerdict};
pub use write_policy::{WriteDecision, WriteFault, WritePolicy};
