//! Injects faults while phones send requests, and measures the outage, whether two nodes served, and whether the status stayed accurate. `cargo xtask bench
//! faults` tabulates the results.
//!
//! [`on_hosts`] injects them into bare hosts, [`on_cluster`] into pods on Kubernetes; [`status_accuracy`] checks the reported status. The caller
//! defines the faults.

use serde::{Deserialize, Serialize};

pub mod on_cluster;
pub mod on_hosts;
pub mod status_accuracy;

/// The measurements of one fault, from injection to full recovery.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct FaultOutcome {
    /// The longest time without an answer to the phones, in milliseconds.
    pub gap_ms: f64,
    /// Answers by two nodes at the same time.
    pub dual: f64,
    /// How often the role went to another node.
    pub moves: usize,
    /// The longest time that the status named a node other than the one that answered, in milliseconds.
    #[serde(rename = "untrue_ms")]
    pub stale_status_ms: f64,
    /// The reasons that the status reported, in order of appearance.
    pub reasons: Vec<String>,
    /// Whether the status reported a problem at the end of a lasting fault.
    #[serde(rename = "is_told")]
    pub is_reported: bool,
    /// The machine was too busy to send probes, so the timings are unreliable.
    pub is_stalled: bool,
}

/// Appends a reason unless it is already listed.
fn note(reasons: &mut Vec<String>, word: &str) {
    if !reasons.iter().any(|known| known == word) {
        reasons.push(word.to_owned());
    }
}
