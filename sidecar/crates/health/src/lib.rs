//! This node's health: sensor readings add up to a score, the score gives a level, and at level Failure the active looks for a healthier node.
//!
//! Reading order: `sensors.rs` (which sensors), `score.rs` (readings to a level; pure), `policy.rs` (the reaction; pure), `probe/` (the readings),
//! `monitor.rs` (the sensor tasks). Not here: choosing the successor (the core), and watching Asterisk's process (the guard reports its exit at
//! once).

pub mod metrics;
mod monitor;
mod node_state;
mod policy;
mod probe;
mod score;
mod sensors;

pub use monitor::HealthMonitor;
pub use node_state::SensorContext;
pub use policy::{Decision, HealthPolicy, PolicyInput};
pub use score::{Assessment, Reading, Scoreboard};
