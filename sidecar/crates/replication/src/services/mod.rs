//! Services that follow the role (docs/reference/services.md).
//!
//! Their commands need root, which the sidecar lacks. So the [`runner`] is a process of its own, and the sidecar's `link` only tells it who is active:
//! commands and addresses come from the runner's own reading of the sidecar's file. `contract` has what the commands print, `protocol` what the two say, and
//! `dumps` how a backup gets the services' data.
//! No result of a command reaches the core, other than by this node's rank.

mod contract;
pub(crate) mod dumps;
mod link;
mod protocol;
pub mod runner;
#[cfg(test)]
mod sample_tests;

pub(crate) use self::link::start;
