//! Planned terminations of the active's pod: a deletion, a rollout by the operator, a drain of its node.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Context, Result};

use super::role_change::{RoleChange, Steps, observe};
use crate::clock::Moment;
use crate::cluster::wait_until;
use crate::site::seat;
use crate::test_cluster::{NAME, NAMESPACE, TestCluster};
use crate::troubles;

const REPLACED_TIMEOUT: Duration = Duration::from_secs(90);
const GONE_TIMEOUT: Duration = Duration::from_mins(1);

/// Deletes the active's pod.
pub fn delete_active(office: &TestCluster) -> Result<RoleChange> {
    let old = office.active_pod()?;
    let cause = |office: &TestCluster| {
        let at = Moment::now();
        drop(troubles::begin("delete-pod", office, seat(&old.name)?)?);
        Ok(at)
    };
    let repair =
        |office: &TestCluster| wait_pods_replaced(office, &BTreeSet::from([old.uid.clone()]));
    observe(
        office,
        &Steps {
            cause: &cause,
            repair: &repair,
        },
    )
}

/// Changes the template of the pods, so that the operator rolls them all, standby first. `mark` makes the change a new one.
pub fn roll(office: &TestCluster, mark: &str) -> Result<RoleChange> {
    let old = pod_uids(office);
    // The value must be a valid label value.
    let value = mark.replace(|char: char| !char.is_ascii_alphanumeric(), "");
    let patch = format!(
        r#"{{"spec": {{"asterisk": {{"tolerations": [{{"key": "pbxha.dev/mark", "value": "{value}"}}]}}}}}}"#
    );
    let cause = |office: &TestCluster| {
        let at = Moment::now();
        office.patch("pbxcluster", NAME, &patch)?;
        Ok(at)
    };
    let repair = |office: &TestCluster| wait_pods_replaced(office, &old);
    observe(
        office,
        &Steps {
            cause: &cause,
            repair: &repair,
        },
    )
}

/// Drains the active's node with kubectl and uncordons it afterwards.
pub fn drain(office: &TestCluster) -> Result<RoleChange> {
    let old = office.active_pod()?;
    let node = old.node.to_string();
    let cause = |office: &TestCluster| {
        let at = Moment::now();
        let drain = [
            "drain",
            &node,
            "--ignore-daemonsets",
            "--delete-emptydir-data",
            "--timeout=90s",
        ];
        office.cluster.kubectl(&drain).context("drain the node")?;
        Ok(at)
    };
    let repair = |office: &TestCluster| {
        office.cluster.kubectl(&["uncordon", &node])?;
        wait_pods_replaced(office, &BTreeSet::from([old.uid.clone()]))
    };
    let found = observe(
        office,
        &Steps {
            cause: &cause,
            repair: &repair,
        },
    );
    // Restore the node even after a failure: the next scenario needs it.
    office.cluster.kubectl(&["uncordon", &node])?;
    found
}

/// Deletes all pods and keeps new ones from starting until the last is gone, so that no new pod can get state from an old one.
pub fn delete_all(office: &TestCluster) -> Result<()> {
    const ALL_NODES: &str = "--selector=kubernetes.io/os=linux";
    let kubectl = |arguments: &[&str]| office.cluster.kubectl(arguments);
    kubectl(&["cordon", ALL_NODES])?;
    let pods = format!("--selector={}={NAME}", pbx_crds::names::CLUSTER_LABEL);
    let deleted = kubectl(&["delete", "pods", &pods, "--namespace", NAMESPACE]);
    let gone = wait_until("all pods to be gone", GONE_TIMEOUT, || {
        Ok(pod_uids(office).is_empty())
    });
    // Restore the nodes even after a failure: the next scenario needs them.
    kubectl(&["uncordon", ALL_NODES])?;
    deleted?;
    gone
}

/// The UIDs of the PBX's running pods.
pub fn pod_uids(office: &TestCluster) -> BTreeSet<String> {
    let pods = office.cluster.running_pods().into_iter();
    pods.filter(|pod| {
        pod.namespace == NAMESPACE && pbx_crds::names::seat_of_pod(NAME, &pod.name).is_some()
    })
    .map(|pod| pod.uid)
    .collect()
}

/// Waits until none of `old` runs and the PBX has a running pod for each of its nodes.
pub fn wait_pods_replaced(office: &TestCluster, old: &BTreeSet<String>) -> Result<()> {
    wait_pods_replaced_within(office, old, REPLACED_TIMEOUT)
}

/// Like `wait_pods_replaced`, with a custom timeout.
pub fn wait_pods_replaced_within(
    office: &TestCluster,
    old: &BTreeSet<String>,
    limit: Duration,
) -> Result<()> {
    let nodes = office.watcher.view().status.nodes.len();
    wait_until("the pods to be replaced", limit, || {
        let present = pod_uids(office);
        Ok(present.len() == nodes && present.is_disjoint(old))
    })
}
