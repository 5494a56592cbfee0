//! The resource that users write, the status that they read, and the types that the parts of pbx-ha exchange.
//!
//! - [`cluster`]: the `PbxCluster` resource and its spec; [`asterisk`], [`copied_folders`], [`files`], [`metadata`], [`pod_parts`], [`storage`] and [`service`] are parts of it.
//! - [`backups`]: backups by schedule, and the start from one.
//! - [`calls`]: what becomes of calls whose Asterisk has died.
//! - [`copies`]: how current a node's copies of the active's data are; [`data_holders`]: which pods have the data.
//! - [`doors`]: `spec.doors`, the interfaces for clients; [`sidecar_doors`]: the same in a sidecar's file.
//! - [`status`]: its status, printed by `kubectl get pbx`.
//! - [`advice`]: a node's state, and what to do about it.
//! - [`acknowledged`]: warnings that the owner has accepted.
//! - [`asterisk_exit`]: how an Asterisk ended.
//! - [`cause`]: the stable reasons of a change of roles.
//! - [`duration`] and [`timing`]: durations as Kubernetes writes them, and the rules between them.
//! - [`error_chain`]: an error with its causes, in one line.
//! - [`yaml_mistakes`]: what the parser explains badly.
//! - [`health`]: sensors, thresholds and levels.
//! - [`switchover`]: planned moves, drills, hooks.
//! - [`rollout`]: how pods are replaced.
//! - [`last_good`]: the Secret with the last configuration that served.
//! - [`ledger`]: history and counts, merged by epoch so that nothing is counted twice.
//! - [`network`]: floating addresses; [`address_commands`]: commands that move one; [`network_policy`]: who reaches the ports of pbx-ha.
//! - [`node_values`]: values that differ from node to node.
//! - [`quorum`]: what stands in the witness Lease.
//! - [`report`]: what a sidecar tells the operator and its peers.
//! - [`sidecar_config`]: the YAML file of a sidecar, written by the operator or by the owner of a bare host.
//!
//! No IO here, and nothing that decides.
//!
//! Invariants:
//! - Nothing judges a reason by its name.
//! - No enum value is a boolean to a YAML 1.1 reader.

#![allow(
    clippy::doc_markdown,
    reason = "descriptions are read by people (`kubectl explain`), who see no markdown"
)]

pub mod acknowledged;
pub mod address_commands;
pub mod advice;
pub mod asterisk;
pub mod asterisk_exit;
pub mod backoff;
pub mod backups;
pub mod calls;
pub mod cause;
pub mod cluster;
pub mod copied_folders;
pub mod copies;
pub mod data_holders;
pub mod doors;
pub mod duration;
pub mod error_chain;
pub mod files;
pub mod health;
pub mod last_good;
pub mod ledger;
pub mod managed_dir;
pub mod metadata;
pub mod names;
pub mod network;
pub mod network_policy;
mod network_routing;
pub mod node_values;
mod node_values_spec;
pub mod pod_parts;
mod problem;
pub mod quorum;
pub mod reason;
pub mod report;
pub mod role_services;
pub mod rollout;
#[cfg(test)]
mod sample_tests;
pub mod service;
pub mod shared_settings;
pub mod sidecar_config;
pub mod sidecar_doors;
mod sidecar_network;
pub mod status;
pub mod storage;
pub mod suspension;
pub mod switchover;
pub mod time_zone;
pub mod timing;
pub mod yaml_mistakes;

pub use cause::Cause;
pub use cluster::{PbxCluster, PbxClusterSpec};
pub use duration::ShortDuration;
pub use reason::Reason;
pub use status::PbxClusterStatus;
