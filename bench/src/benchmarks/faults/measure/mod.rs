//! Injects faults while phones send requests, and measures the outage, whether two nodes served, and whether the status stayed accurate. `cargo xtask bench
//! faults` tabulates the results.
//!
//! [`on_hosts`] injects them into bare hosts, [`on_cluster`] into pods on Kubernetes; [`status_accuracy`] checks the reported status. The caller
//! composes the faults of [troubles](pbx_tests::troubles).

use std::time::Duration;

use anyhow::{Context, Result};
use serde::{Deserialize, Serialize};

use pbx_tests::site::Site;
use pbx_tests::troubles::Ongoing;

pub mod on_cluster;
pub mod on_hosts;
pub mod status_accuracy;

/// A site, and the roles of its nodes when the fault began.
pub struct FaultContext<'a, S> {
    /// The system under test.
    pub site: &'a S,
    /// The node that served.
    pub active: usize,
    /// The others.
    pub standbys: Vec<usize>,
    /// What is healed at the end of the fault, also if the injection fails.
    pub troubles: Ongoing<'a>,
}

impl<S> FaultContext<'_, S> {
    /// Begins a trouble at the active.
    pub fn on_active(&self, trouble: &str) -> Result<()> {
        self.troubles.begin(trouble, self.active)
    }

    /// Begins a trouble at each standby.
    pub fn on_standbys(&self, trouble: &str) -> Result<()> {
        self.standbys
            .iter()
            .try_for_each(|node| self.troubles.begin(trouble, *node))
    }
}

/// How to inject a fault.
pub struct Steps<S, Preparation> {
    /// What the site needs first.
    pub prepare: Option<Preparation>,
    /// Injects the fault.
    pub inject: fn(&FaultContext<S>) -> Result<()>,
    /// The wait between injecting and healing.
    pub lasts: Duration,
}

impl<S: Site, Preparation> Steps<S, Preparation> {
    /// A fault that needs no preparation.
    pub const fn new(inject: fn(&FaultContext<S>) -> Result<()>, lasts: Duration) -> Self {
        Self {
            prepare: None,
            inject,
            lasts,
        }
    }

    /// Injects and heals the fault; returns whether the status reported a problem before the healing.
    fn run(
        &self,
        site: &S,
        active: usize,
        standbys: Vec<usize>,
        reports_problem: impl FnOnce() -> bool,
    ) -> Result<bool> {
        let scene = FaultContext {
            site,
            active,
            standbys,
            troubles: Ongoing::at(site),
        };
        let inflicted = (self.inject)(&scene);
        if inflicted.is_ok() {
            std::thread::sleep(self.lasts);
        }
        let is_reported = reports_problem();
        // Heal even after a failure: the next fault needs a healthy system.
        let healed = scene.troubles.heal();
        inflicted.context("inflict the fault")?;
        healed.context("end the fault")?;
        Ok(is_reported)
    }
}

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
