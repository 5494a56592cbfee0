//! `spec.network.policy`: who may reach the ports of pbx-ha itself.

use k8s_openapi::api::networking::v1::NetworkPolicyPeer;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::pod_parts;

/// The NetworkPolicy of a cluster's pods.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct NetworkPolicySpec {
    /// Who may reach HTTP (status, metrics, actions) and the TCP ports of `doors`, such as Prometheus and clients of AMI; written like `from`
    /// of a NetworkPolicy. Default: only the cluster's own pods, and the operator for HTTP.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 32), transform = pod_parts::brief)]
    pub clients: Vec<NetworkPolicyPeer>,
    /// Whether the policy allows everybody all other ports: SIP, RTP, WebRTC, those of your containers. Policies add up, so set it to false
    /// where your own policies decide on these ports. Default: true.
    #[serde(default = "default_allow_other_ports")]
    pub allow_other_ports: bool,
}

// A peer holds only texts; k8s-openapi derives no `Eq` for any type.
impl Eq for NetworkPolicySpec {}

fn default_allow_other_ports() -> bool {
    true
}
