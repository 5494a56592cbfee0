//! The event `cluster` of `/v1/events` in released versions.

use super::{Cluster, Node};

#[test]
fn cluster_event() {
    let node = Node {
        name: "office-1",
        state: "active",
        address: Some("192.0.2.1".into()),
        detail: Some("Ready"),
        ready: Some(true),
    };
    let cluster = Cluster {
        name: "office",
        reporter: "office-0",
        active: Some("office-1"),
        epoch: 5,
        nodes: vec![node],
    };
    pbx_testkit::samples::assert_serializes(
        include_str!("samples/0.1.0/cluster-event.json"),
        &cluster,
    );
}
