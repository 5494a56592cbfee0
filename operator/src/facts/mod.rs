//! The observations of a cluster, reduced to the facts that decisions need. Pure, and independent of those decisions.

pub mod claims;
pub mod data;
pub mod hibernation;
pub mod machines;
mod pod;
pub mod rollout;
pub mod template_record;

use std::collections::{BTreeMap, BTreeSet};

use jiff::Timestamp;
use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::api::discovery::v1::EndpointSlice;
use kube::ResourceExt;
use pbx_crds::cluster::NetworkSpec;
use pbx_crds::names::BY_HAND;
use pbx_crds::network::NetworkMode;
use pbx_crds::report::{Problem, Report};
use pbx_crds::{PbxClusterStatus, names};

use self::data::DataFacts;
use self::machines::Machines;
pub use self::pod::{NOT_DISRUPTED, PodFacts};
use self::rollout::RolloutFacts;

/// Everything that the status is made from.
#[derive(Clone, Debug)]
pub struct Observed {
    /// Name of the cluster.
    pub name: String,
    /// When it was made.
    pub created_at: Timestamp,
    /// Number of nodes, with one that a scale-down may not remove yet.
    pub nodes: u8,
    /// How long a node that was never heard counts as starting.
    pub initdead: std::time::Duration,
    /// The stored status.
    pub status: PbxClusterStatus,
    /// The result of the last reconcile.
    pub objects: ObjectsState,
    /// The pods, by name.
    pub pods: BTreeMap<String, PodFacts>,
    /// The sidecars' last reports, by pod UID.
    pub reports: BTreeMap<String, NodeReport>,
    /// The template that the pods are to have.
    pub template: TemplateFacts,
    pub rollout: RolloutFacts,
    pub data: DataFacts,
    pub machines: Machines,
    /// Namespace and Lease of this operator.
    pub operator: String,
    /// Why Kubernetes does not make a pod that is missing.
    pub refused: Option<Problem>,
    /// A Secret that the pods mount does not exist.
    pub missing_secret: Option<Problem>,
    /// `failover.mode` is Manual.
    pub is_manual: bool,
    /// The pods have their machines' addresses.
    pub is_host_mode: bool,
    /// Where the traffic goes; `None` without an EndpointSlice.
    pub traffic: Option<TrafficFacts>,
    /// Blocked network paths.
    pub blocked: BTreeSet<NetworkPath>,
}

/// Where the traffic goes, as the EndpointSlice has it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TrafficFacts {
    /// UID of the pod that it names.
    pub uid: Option<String>,
    /// The epoch of the node that wrote it.
    pub epoch: i64,
}

impl TrafficFacts {
    /// From the slice.
    pub fn of(slice: &EndpointSlice) -> Self {
        let named = slice.endpoints.first();
        let pod = named.and_then(|endpoint| endpoint.target_ref.as_ref());
        let epoch = slice.annotations().get(names::EPOCH_ANNOTATION);
        Self {
            uid: pod.and_then(|pod| pod.uid.clone()),
            epoch: epoch.and_then(|text| text.parse().ok()).unwrap_or(0),
        }
    }
}

/// The result of the last reconcile.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ObjectsState {
    /// The reconciled generation; `None` before the first reconcile.
    pub generation: Option<i64>,
    /// The problem that the reconcile found, if any.
    pub problem: Option<Problem>,
    /// A claim that has less than it asks for.
    pub growth: Option<Problem>,
    /// The digests of the user's ConfigMaps, with commas between, as far as they are known.
    pub user_hash: Option<String>,
    /// Where phones reach the cluster, if that is not the active's own address.
    pub address: Option<String>,
    pub has_failed: bool,
}

/// A sidecar's last report.
#[derive(Clone, Debug, PartialEq)]
pub struct NodeReport {
    pub report: Report,
    /// Whether the report stream is still connected.
    pub is_connected: bool,
}

/// The template of the StatefulSet.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TemplateFacts {
    /// The revision that pods are to have; `None` while it is not known for the present spec.
    pub revision: Option<String>,
    /// Whether an upgrade of pbx-ha has brought it, and not a change of the spec.
    pub is_upgrade: bool,
}

impl TemplateFacts {
    /// From the StatefulSet: its revision counts only once its controller has seen the present spec.
    pub fn of(set: &StatefulSet) -> Self {
        let status = set.status.clone().unwrap_or_default();
        let is_current = status.observed_generation == set.metadata.generation;
        Self {
            revision: status.update_revision.filter(|_| is_current),
            is_upgrade: template_record::is_upgrade(set),
        }
    }
}

/// Whether any active is to write the slice. In mode Host a pod of an older template may be from before `keepService` was set. It writes none, and
/// the rollout that replaces it must not wait for that.
pub fn is_slice_written(
    network: &NetworkSpec,
    template: &TemplateFacts,
    pods: &BTreeMap<String, PodFacts>,
) -> bool {
    let is_updated = |pod: &PodFacts| pod.revision.is_some() && pod.revision == template.revision;
    network.mode == NetworkMode::Pod || (network.keep_service && pods.values().all(is_updated))
}

impl Observed {
    /// The pod of `node` and its sidecar's last report.
    pub fn node(&self, node: &str) -> (Option<&PodFacts>, Option<&NodeReport>) {
        let pod = self.pods.get(node);
        (pod, pod.and_then(|pod| self.reports.get(&pod.uid)))
    }

    /// The report of `node`, if its sidecar is connected.
    pub fn connected(&self, node: &str) -> Option<&Report> {
        let (_, report) = self.node(node);
        report
            .filter(|report| report.is_connected)
            .map(|report| &report.report)
    }

    /// Node name and report of every connected sidecar whose pod exists.
    pub fn all_connected(&self) -> impl Iterator<Item = (&str, &Report)> {
        self.pods
            .keys()
            .filter_map(|name| Some((name.as_str(), self.connected(name)?)))
    }

    /// Whether calls may still be on `node`, though another is the active: it is handing over, or drains.
    pub fn may_have_calls(&self, node: &str) -> bool {
        let switchover = self.connected(node).and_then(|it| it.switchover.as_ref());
        switchover.is_some_and(|it| !it.state.is_final())
    }

    /// The node that the traffic goes to.
    pub fn traffic_target(&self) -> Option<String> {
        let uid = self.traffic.as_ref()?.uid.as_ref()?;
        let pod = self.pods.values().find(|pod| pod.uid == *uid)?;
        Some(pod.name.clone())
    }

    /// Whether the EndpointSlice points to `node`. Always true without a slice.
    pub fn has_traffic(&self, node: Option<&str>) -> bool {
        self.traffic.is_none() || self.traffic_target().as_deref() == node
    }

    /// The pods of the present nodes.
    pub fn node_pods(&self) -> impl Iterator<Item = &PodFacts> {
        let pods = self.pods.values();
        pods.filter(|pod| self.node_names().any(|name| name == pod.name))
    }

    /// Those that lack the present template. None while its revision is not known.
    pub fn old_pods(&self) -> impl Iterator<Item = &PodFacts> {
        let revision = &self.template.revision;
        self.node_pods()
            .filter(move |pod| revision.is_some() && pod.revision != *revision)
    }

    /// The command by which the owner answers.
    pub fn annotate_command(&self, annotation: &str, value: &str) -> String {
        let (name, namespace) = (&self.name, &self.rollout.namespace);
        format!(
            "kubectl annotate pbx {name} --namespace {namespace} {BY_HAND} --overwrite {annotation}={value}"
        )
    }

    /// The names of the nodes, by seat.
    pub fn node_names(&self) -> impl Iterator<Item = String> {
        (0..self.nodes).map(|seat| names::pod(&self.name, seat))
    }
}

/// A network path that may be blocked.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum NetworkPath {
    /// Heartbeats from one node to another.
    Heartbeats {
        /// The sender, which is alive but not heard.
        sender: String,
        /// The node that does not hear the sender.
        receiver: String,
    },
    /// The operator's connection to this node's sidecar.
    Reports(String),
    /// The same connection, if it is open and carries no valid report.
    UnreadableReports {
        /// The node whose sidecar answers.
        node: String,
        /// What is wrong with the answer.
        error: String,
    },
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn in_mode_host_the_slice_counts_once_all_pods_have_keep_service() {
        let mut observed = crate::testing::observed();
        let is_written = |network: &str, observed: &Observed| {
            let network = serde_yaml::from_str(network).unwrap();
            is_slice_written(&network, &observed.template, &observed.pods)
        };
        assert!(is_written("{mode: Host, keepService: true}", &observed));
        assert!(!is_written("{mode: Host}", &observed));
        observed.pods.get_mut("office-0").unwrap().revision = Some("r0".into());
        assert!(!is_written("{mode: Host, keepService: true}", &observed));
        assert!(is_written("{}", &observed));
    }
}
