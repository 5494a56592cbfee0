//! The Kubernetes nodes, reduced to what decides where the role and the pods belong. Pure.

use std::collections::BTreeMap;

use kube::ResourceExt;
use pbx_crds::cluster::{PbxClusterSpec, ServiceType, TrafficPolicy};
use pbx_crds::network::NetworkMode;

use super::PodFacts;

/// kubeadm, k3s, RKE2 and Talos put this on the machines of their API servers.
pub const CONTROL_PLANE_LABEL: &str = "node-role.kubernetes.io/control-plane";
/// kubeadm puts this on every control plane, and Karpenter on a machine that it deletes.
pub const EXCLUDED_LABEL: &str = "node.kubernetes.io/exclude-from-external-load-balancers";

/// One machine. The default is an ordinary one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct MachineFacts {
    /// Its Node is deleted, and a finalizer keeps it until it is drained.
    pub is_deleted: bool,
    /// Load balancers send it nothing.
    pub is_excluded: bool,
    pub is_control_plane: bool,
}

impl MachineFacts {
    pub fn of(node: &impl ResourceExt) -> Self {
        Self {
            is_deleted: node.meta().deletion_timestamp.is_some(),
            is_excluded: node.labels().contains_key(EXCLUDED_LABEL),
            is_control_plane: node.labels().contains_key(CONTROL_PLANE_LABEL),
        }
    }
}

/// The machines of one cluster's pods.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Machines {
    /// By name. A machine counts as excluded only if phones reach the cluster through a load balancer and the active's own machine.
    pub by_name: BTreeMap<String, MachineFacts>,
    /// The only control plane.
    pub api_server: Option<String>,
}

impl Machines {
    /// `all` may leave out the ordinary machines.
    pub fn of<'a>(
        spec: &PbxClusterSpec,
        mut all: BTreeMap<String, MachineFacts>,
        pods: impl Iterator<Item = &'a PodFacts>,
    ) -> Self {
        let network = &spec.network;
        let is_balanced = (network.mode == NetworkMode::Pod || network.keep_service)
            && network.service.type_ == ServiceType::LoadBalancer
            && network.service.external_traffic_policy != Some(TrafficPolicy::Cluster);
        let mut control_planes = all.iter().filter(|(_, it)| it.is_control_plane);
        let api_server = control_planes.next().map(|(name, _)| name.clone());
        let api_server = api_server.filter(|_| control_planes.next().is_none());
        let used = pods.filter_map(|pod| all.remove_entry(pod.node_name.as_ref()?));
        let mut by_name: BTreeMap<_, _> = used.collect();
        for machine in by_name.values_mut() {
            machine.is_excluded &= is_balanced;
        }
        Self {
            by_name,
            api_server,
        }
    }

    /// The machine of `pod`; `None` while it has none.
    pub fn of_pod(&self, pod: &PodFacts) -> Option<MachineFacts> {
        let machine = self.by_name.get(pod.node_name.as_ref()?);
        Some(machine.copied().unwrap_or_default())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{cluster, pod};

    fn machines(network: &str, control_planes: &[&str]) -> Machines {
        let spec = format!("{{asterisk: {{config: {{configMap: a}}}}, network: {network}}}");
        let kubeadm = MachineFacts {
            is_excluded: true,
            is_control_plane: true,
            is_deleted: false,
        };
        let all = control_planes.iter().map(|it| ((*it).into(), kubeadm));
        Machines::of(
            &cluster(&spec).spec,
            all.collect(),
            [pod("office-0")].iter(),
        )
    }

    #[test]
    fn exclusion_counts_only_where_the_load_balancer_needs_the_actives_machine() {
        for (network, is_excluded) in [
            ("{}", false),
            ("{service: {type: NodePort}}", false),
            ("{service: {type: LoadBalancer}}", true),
            (
                "{service: {type: LoadBalancer, externalTrafficPolicy: Cluster}}",
                false,
            ),
            ("{mode: Host, service: {type: LoadBalancer}}", false),
            (
                "{mode: Host, keepService: true, service: {type: LoadBalancer}}",
                true,
            ),
        ] {
            let machine = machines(network, &["kube-0"]).by_name["kube-0"];
            assert_eq!(machine.is_excluded, is_excluded, "{network}");
        }
    }

    #[test]
    fn only_a_single_control_plane_is_the_api_server() {
        let api_server = |names| machines("{}", names).api_server;
        assert_eq!(api_server(&[]), None);
        assert_eq!(api_server(&["kube-0"]).as_deref(), Some("kube-0"));
        assert_eq!(api_server(&["kube-0", "a", "b"]), None);
    }
}
