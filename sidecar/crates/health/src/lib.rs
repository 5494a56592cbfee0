//! This node's health: sensor readings add up to a score, the score gives a level, and at level Failure the active looks for a healthier node.
//!
//! Reading order: `plan.rs` (which sensors), `score.rs` (readings to a level; pure), `choice.rs` (the reaction; pure), `probe/` (the readings),
//! `watch.rs` (the sensor tasks). Not here: choosing the successor (the core), and watching Asterisk's process (the guard reports its exit at
//! once).

mod choice;
pub mod metrics;
mod node_state;
mod plan;
mod probe;
mod score;
mod watch;

pub use choice::{Chooser, Decision, Situation};
pub use node_state::Ground;
pub use score::{Assessment, Reading, Scoreboard};
pub use watch::Watch;
