//! Services that follow the role (docs/reference/services.md).
//!
//! Their commands need root, which the sidecar lacks. So the [`runner`] is a process of its own, and the sidecar only tells it who is active:
//! commands and addresses come from the runner's own reading of the sidecar's file. No result of a command reaches the core, other than by this
//! node's rank.
//!
//! Reading order: [`contract`] (what the commands print), [`protocol`] (what sidecar and runner say), [`runner`] (the goal), `reconciler` (one service's
//! way to it), `commands` and `unit` (running them), [`dumps`] (how a backup gets the services' data), `sockets` (who may connect). The services of the package are the program
//! `pbx-service`.

mod commands;
pub mod contract;
pub mod dumps;
pub mod protocol;
mod reconciler;
pub mod runner;
#[cfg(test)]
mod sample_tests;
pub mod sockets;
mod unit;
