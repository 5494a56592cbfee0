//! Changes the number of nodes under a SIP probe.

use std::time::Duration;

use anyhow::{Result, ensure};

use crate::test_cluster::{NAME, TestCluster, is_healthy_and_current};
use crate::watcher::View;

/// The time allowed for added nodes to become ready or removed pods to terminate.
const RESIZED_TIMEOUT: Duration = Duration::from_mins(2);

/// The outcome of one resize.
#[derive(Clone, Debug)]
pub struct Resize {
    /// The active node before and after.
    pub active: (String, String),
    /// Moves that were counted.
    pub moves: u64,
    /// Answers that show two nodes serving at once.
    pub dual: usize,
    /// The longest time without an answer, in milliseconds.
    pub gap_ms: f64,
}

/// Sets `spec.nodes` and waits until the PBX is healthy at that size.
pub fn resize(office: &TestCluster, nodes: usize) -> Result<Resize> {
    let before = office.wait_healthy()?;
    let (from, old) = (office.active()?, office.serving_address()?);
    let probe = office.probe(office.service()?)?;
    let done = set_nodes(office, nodes);
    let log = probe.finish()?;
    done?;
    let (to, new) = (office.active()?, office.serving_address()?);
    let dual = log.dual_if_moved(old, new);
    Ok(Resize {
        active: (from, to),
        moves: moves(&office.watcher.view()) - moves(&before),
        dual,
        gap_ms: log.worst_gap().ms,
    })
}

fn moves(view: &View) -> u64 {
    view.status.counts.failovers + view.status.counts.switchovers
}

fn set_nodes(office: &TestCluster, nodes: usize) -> Result<()> {
    let patch = format!(r#"{{"spec": {{"nodes": {nodes}}}}}"#);
    office.patch("pbxcluster", NAME, &patch)?;
    let what = format!("{nodes} nodes, all of them alive");
    let is_done = |view: &View| view.status.nodes.len() == nodes && is_healthy_and_current(view);
    let view = office.watcher.wait_until(&what, RESIZED_TIMEOUT, is_done)?;
    let seats = view
        .status
        .witness
        .map_or(Vec::new(), |witness| witness.seats);
    let taken = seats.iter().filter(|occupant| !occupant.is_empty()).count();
    ensure!(
        taken == nodes,
        "{nodes} nodes, and the Lease names {seats:?}"
    );
    Ok(())
}
