//! The state that every interface shows: one node's knowledge of the whole cluster, published when it changes, not with every beat.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;
use pbx_crds::report::Report;

/// The cluster as this node knows it.
#[derive(Clone, Debug, PartialEq)]
pub struct View {
    /// Name of the cluster.
    pub cluster: String,
    /// When this cluster started, according to its history; without one, when this sidecar started.
    pub cluster_started_at: Timestamp,
    /// When this sidecar started.
    pub started_at: Timestamp,
    /// This node's index in `nodes`.
    pub own: usize,
    /// All configured nodes, in the order of their seats.
    pub nodes: Vec<NodeView>,
    /// The active's index in `nodes`.
    pub active: Option<usize>,
    /// The highest epoch seen.
    pub epoch: i64,
    /// The heartbeat interval.
    pub keepalive: Duration,
    /// Silence after which a peer is late.
    pub warntime: Duration,
    /// Silence after which a peer is dead.
    pub deadtime: Duration,
    /// How long a node waits for its peers after it starts.
    pub initdead: Duration,
}

/// A node as this node knows it.
#[derive(Clone, Debug, PartialEq)]
pub struct NodeView {
    /// Its name.
    pub name: String,
    /// Its address, once known.
    pub address: Option<IpAddr>,
    /// Seen within warntime; always true for this node.
    pub is_up: bool,
    /// Seen at least once; always true for this node.
    pub is_known: bool,
    /// The node's own report: always present for this node, and for a peer once received. A peer's report omits the ledger, which all nodes share.
    pub report: Option<Arc<Report>>,
}

impl View {
    /// This node.
    pub fn own(&self) -> &NodeView {
        &self.nodes[self.own]
    }

    /// This node's report: counts and history are in its ledger, the same on all nodes.
    pub fn own_report(&self) -> &Report {
        let report = self.own().report.as_deref();
        report.expect("a node knows its own report")
    }
}
