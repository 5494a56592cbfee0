//! The real core under test: random worlds around it, and a model checker of the same code.
//!
//! Nothing here is part of the product. The nodes are [`pbx_core::Node`]s, the deadlines are judged by the real guard's
//! [`pbx_guard::deadline::Deadline`]; everything else (network, clocks, API server, kernel, operator) is a model of it.
//!
//! - [`world`]: a deterministic virtual world with faults, driven by events in nanoseconds; a seed determines a whole run.
//! - [`simulation`]: one random world from its seed to its verdict, and many of them on all cores.
//! - [`drill`]: the last part of that verdict: who takes over in the healed world, and with which cause.
//! - [`checker`]: all interleavings of a few faults, explored with stateright.
//! - [`node_harness`]: one node alone, its peers, guard and API played by a test, message by message.

pub mod checker;
pub mod drill;
pub mod node_harness;
pub mod simulation;
pub mod world;
