//! A Kubernetes node powered off, and on again.

use std::time::Duration;

use anyhow::{Context, Result};

use super::pods::{pod_uids, wait_pods_replaced_within};
use super::role_change::{RoleChange, Steps, observe};
use crate::clock::Moment;
use crate::cluster::{NodeId, NodeState};
use crate::site::seat;
use crate::test_cluster::{OPERATOR_NAMESPACE, TestCluster};
use crate::troubles::Ongoing;
use crate::watcher::View;

const SILENT_TIMEOUT: Duration = Duration::from_secs(30);
/// A node is Ready some seconds after its start; then a pod is created, and the operator frees its seat.
const RETURN_TIMEOUT: Duration = Duration::from_mins(2);

/// Powers the active's node off; once the standby serves, the node is powered on again and its pod comes back.
pub fn power_off(office: &TestCluster) -> Result<RoleChange> {
    let node = office.active_pod()?.node;
    keep_operator_off(office, node)?;
    let repair = |office: &TestCluster| power_on(office, node);
    let found = observe(
        office,
        &Steps {
            cause: &power_off_of_active,
            repair: &repair,
        },
    );
    // Restore the node even after a failure: the next scenario needs it.
    if office.cluster.node_state(node) == NodeState::Off {
        power_on(office, node)?;
    }
    found
}

/// Powers the active's node off and returns the time of the power cut.
pub fn power_off_of_active(office: &TestCluster) -> Result<Moment> {
    let node = office.active_pod()?.node;
    let at = Moment::now();
    office.cluster.crash(node)?;
    Ok(at)
}

/// Moves the operators off `node`. Losing the leading one would affect only the status, until the other has taken over.
pub fn keep_operator_off(office: &TestCluster, node: NodeId) -> Result<()> {
    let cluster = &office.cluster;
    let mut pods = cluster.running_pods().into_iter();
    if !pods.any(|pod| pod.namespace == OPERATOR_NAMESPACE && pod.node == node) {
        return Ok(());
    }
    let there = format!("--field-selector=spec.nodeName={node}");
    let own = ["--namespace", OPERATOR_NAMESPACE];
    cluster.kubectl(&["cordon", &node.to_string()])?;
    let moved = cluster
        .kubectl(&[&["delete", "pod", &there], &own[..]].concat())
        .and_then(|_| {
            let ready = ["wait", "deployment", "--all", "--timeout=60s"];
            let available = ["--for=condition=Available"];
            cluster.kubectl(&[&ready[..], &available, &own].concat())
        });
    // Clean up even after a failure.
    cluster.kubectl(&["uncordon", &node.to_string()])?;
    moved.context("move the operator to another node")?;
    office.wait_healthy().map(drop)
}

/// Powers off a standby's node and deletes its pod, as Kubernetes does after five minutes. Once the node is back, the new pod must
/// get the old pod's seat without manual intervention.
pub fn return_after_eviction(office: &TestCluster) -> Result<()> {
    let name = office.standbys()?.pop().context("there is no standby")?;
    let node = office.pod(&name)?.node;
    keep_operator_off(office, node)?;
    let all_ready = office.watcher.view().status.ready;
    let (troubles, standby) = (Ongoing::at(office), seat(&name)?);
    troubles.begin("power-off", standby)?;
    let deleted = troubles.begin("delete-pod", standby);
    let missed = office
        .watcher
        .wait_until("the loss in the status", SILENT_TIMEOUT, |view| {
            view.status.ready != all_ready
        });
    // Restore the node even after a failure: the next scenario needs it.
    troubles.heal()?;
    deleted?;
    missed?;
    let what = format!("{name} in its seat, ready");
    let is_back = |view: &View| view.status.ready == all_ready;
    office
        .watcher
        .wait_until(&what, RETURN_TIMEOUT, is_back)
        .map(drop)
}

/// Powers a node on once the status shows the loss of its pod, so that the next healthy status means it has returned.
pub fn power_on(office: &TestCluster, node: NodeId) -> Result<()> {
    office
        .watcher
        .wait_until("the loss in the status", SILENT_TIMEOUT, |view| {
            !crate::test_cluster::is_healthy(&view.status)
        })?;
    office.cluster.start(node)?;
    wait_ready(office, node)
}

/// Waits until Kubernetes calls a node Ready.
pub fn wait_ready(office: &TestCluster, node: NodeId) -> Result<()> {
    let ready = format!("node/{node}");
    office
        .cluster
        .kubectl(&["wait", "--timeout=90s", "--for=condition=Ready", &ready])
        .context("wait for the node to be Ready")
        .map(drop)
}

/// Powers off the nodes of all PBX pods and deletes the pods. Once the nodes are back, service must resume without manual intervention.
pub fn return_of_all_after_eviction(office: &TestCluster) -> Result<()> {
    let (troubles, old) = (Ongoing::at(office), pod_uids(office));
    let names = office.standbys()?.into_iter().chain([office.active()?]);
    let seats: Vec<_> = names.map(|name| seat(&name)).collect::<Result<_>>()?;
    let before = office.watcher.view().status.active_since;
    let on_all = |name| {
        seats
            .iter()
            .try_for_each(|node| troubles.begin(name, *node))
    };
    on_all("power-off")?;
    let deleted = on_all("delete-pod");
    // Restore the nodes even after a failure: the next scenario needs them.
    troubles.heal()?;
    deleted?;
    wait_pods_replaced_within(office, &old, RETURN_TIMEOUT)?;
    let is_back = |view: &View| {
        view.status.active.is_some()
            && view.status.active_since != before
            && view.status.ready.as_deref() == Some("1/1")
    };
    office
        .watcher
        .wait_until("the service", RETURN_TIMEOUT, is_back)
        .map(drop)
}
