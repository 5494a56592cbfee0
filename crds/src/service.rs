//! `spec.network.service`: the Service that phones and trunks use.

use std::collections::BTreeMap;

use kube::KubeSchema;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The Service of a cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, KubeSchema)]
#[serde(rename_all = "camelCase")]
#[x_kube(
    validation = Rule::new("!has(self.externalTrafficPolicy) || self.type != 'ClusterIP'")
        .message("externalTrafficPolicy needs type NodePort or LoadBalancer: change the type, or leave it out"),
    validation = Rule::new("self.type != 'ClusterIP' || !self.ports.exists(port, has(port.nodePort))")
        .message("nodePort needs type NodePort or LoadBalancer: change the type, or leave it out"),
    validation = Rule::new("self.type == 'LoadBalancer' || !(has(self.loadBalancerIP) || has(self.loadBalancerClass))")
        .message("loadBalancerIP and loadBalancerClass need type LoadBalancer: change the type, or leave them out"),
    validation = Rule::new("self.type == 'LoadBalancer' || !has(self.loadBalancerSourceRanges) || self.loadBalancerSourceRanges.size() == 0")
        .message("loadBalancerSourceRanges needs type LoadBalancer: change the type, or leave it out"),
    // Kubernetes 1.31 finds no limit to the cost of comparing two CIDRs. Texts will do for IPv4, which has one way to write each.
    validation = Rule::new("!has(self.loadBalancerSourceRanges) || self.loadBalancerSourceRanges.all(range, isCIDR(range) && (range.contains(':') || range == string(cidr(range).masked())))")
        .message("loadBalancerSourceRanges has an entry that is no network: write it as 192.0.2.0/24, or one address as 192.0.2.7/32"),
    validation = Rule::new("!has(self.clusterIP) || (isIP(self.clusterIP) && ip(self.clusterIP).family() == 4)")
        .message("clusterIP is no IPv4 address: write a free one of the range that the Kubernetes cluster has for Services, such as 10.96.0.50, or leave it out")
)]
pub struct ServiceSpec {
    /// ClusterIP, NodePort or LoadBalancer.
    #[serde(default, rename = "type")]
    pub type_: ServiceType,
    /// Annotations of the Service, for load balancers and DNS.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub annotations: BTreeMap<String, String>,
    /// Ports of the Service. Media (RTP) is not among them: it goes to the pod's own address. Default: SIP on 5060, UDP and TCP.
    #[serde(default = "default_ports")]
    #[schemars(length(min = 1, max = 20))]
    #[x_kube(merge_strategy = ListMerge::Map(vec!["name".into()]))]
    pub ports: Vec<PortSpec>,
    /// Local: traffic from outside comes through the active pod's machine alone, and Asterisk sees the phones' own addresses. Cluster: through any
    /// machine, which hides them. Default with NodePort and LoadBalancer: Local.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub external_traffic_policy: Option<TrafficPolicy>,
    /// A fixed address inside the cluster, of the range that Kubernetes has for Services. Kubernetes does not change the address of a Service
    /// that exists: the condition Progressing then says what to do. Default: Kubernetes chooses one.
    #[serde(default, rename = "clusterIP", skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 45))]
    pub cluster_ip: Option<String>,
    /// The address that the load balancer is to have. Many load balancers want an annotation instead. Type LoadBalancer only.
    #[serde(
        default,
        rename = "loadBalancerIP",
        skip_serializing_if = "Option::is_none"
    )]
    #[schemars(length(min = 1, max = 253))]
    pub load_balancer_ip: Option<String>,
    /// Which of several load balancers serves, such as service.k8s.aws/nlb. As with clusterIP, Kubernetes does not change it for a Service that
    /// exists. Type LoadBalancer only. Default: that of the Kubernetes cluster.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 317))]
    pub load_balancer_class: Option<String>,
    /// The networks that may use the load balancer, such as 192.0.2.0/24. Type LoadBalancer only. Default: all.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 256), inner(length(max = 49)))]
    pub load_balancer_source_ranges: Vec<String>,
}

impl Default for ServiceSpec {
    fn default() -> Self {
        Self {
            type_: ServiceType::ClusterIP,
            annotations: BTreeMap::new(),
            ports: default_ports(),
            external_traffic_policy: None,
            cluster_ip: None,
            load_balancer_ip: None,
            load_balancer_class: None,
            load_balancer_source_ranges: Vec::new(),
        }
    }
}

fn default_ports() -> Vec<PortSpec> {
    [("sip", Protocol::Udp), ("sip-tcp", Protocol::Tcp)]
        .into_iter()
        .map(|(name, protocol)| PortSpec {
            name: name.into(),
            port: 5060,
            protocol,
            target_port: None,
            node_port: None,
        })
        .collect()
}

/// The kind of Service.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum ServiceType {
    /// Reached from inside the cluster.
    #[default]
    ClusterIP,
    /// Reached at a port of every node.
    NodePort,
    /// Reached through the cloud's load balancer.
    LoadBalancer,
}

/// Through which machines traffic from outside comes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
// kube would put this description in the place of an optional field's own.
#[schemars(description = "")]
pub enum TrafficPolicy {
    /// Only through the node of the active pod; source addresses are kept.
    Local,
    /// Through any node; source addresses are rewritten.
    Cluster,
}

/// One port of the Service.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct PortSpec {
    /// Name of the port, unique in the list.
    #[schemars(
        length(min = 1, max = 15),
        regex(pattern = r"^[a-z0-9]([-a-z0-9]*[a-z0-9])?$")
    )]
    pub name: String,
    /// Port that the phones use.
    #[schemars(range(min = 1, max = 65535))]
    pub port: u16,
    /// UDP or TCP. Default: UDP.
    #[serde(default)]
    pub protocol: Protocol,
    /// Port that Asterisk listens on. Default: the same.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1, max = 65535))]
    pub target_port: Option<u16>,
    /// A fixed port on every machine, for phones and firewalls outside; usually 30000 to 32767. UDP and TCP may share one. Types NodePort
    /// and LoadBalancer only. Default: Kubernetes chooses one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1, max = 65535))]
    pub node_port: Option<u16>,
}

/// Protocol of a port.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "UPPERCASE")]
pub enum Protocol {
    /// UDP.
    #[default]
    Udp,
    /// TCP. Open connections do not move: the phones connect again.
    Tcp,
}

impl Protocol {
    /// As a Service has it.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Udp => "UDP",
            Self::Tcp => "TCP",
        }
    }
}
