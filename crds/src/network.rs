//! The fields of `spec.network` that go with mode Host, for phones that are not on the pod network: floating addresses, the fence, and ways to
//! tell the network where the active is.

use kube::KubeSchema;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

pub use crate::network_routing::{HealthCheckSpec, RouteSpec};
use crate::service::Protocol;
use crate::sidecar_network::{FenceConfig, FencedPorts, NetworkConfig, VipConfig};

/// How the traffic reaches the active node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum NetworkMode {
    /// Through a Service whose one endpoint is the active pod; any cluster, Pod Security `restricted`.
    #[default]
    Pod,
    /// Through the machines' own network, media included: at floating addresses, or at each machine's own. The pods use the
    /// host's network, and the sidecars need NET_ADMIN and NET_RAW: the namespace must allow `privileged` Pod Security.
    Host,
}

/// An address that is always at the active node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, KubeSchema)]
#[serde(rename_all = "camelCase")]
#[x_kube(
    validation = Rule::new("self.address.matches('^[0-9a-fA-F:.]+/[0-9]+$')")
        .message("address is not an address with the length of its network's prefix: write it as 192.0.2.50/24 or 2001:db8::50/64")
)]
pub struct VipSpec {
    /// The address and the length of its network's prefix, such as 192.0.2.50/24 or 2001:db8::50/64. Nobody else may have it.
    #[schemars(length(min = 4, max = 64))]
    pub address: String,
    /// Name of the network interface that it belongs to, such as eth0. Default: on each machine, the one with an address in that network. A routed
    /// address is not put on it, and has none by default: with one, the node is ready only while that has a carrier.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    #[schemars(length(min = 1, max = 15))]
    pub interface: String,
    /// Routers or a load balancer bring the address to the active's machine. It may be outside the machine's subnet, and is neither announced nor
    /// answered for by ARP. Default: false.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub routed: bool,
    /// The cluster takes a new address although another machine answers at it, or another PbxCluster has it. Default: false, so it waits.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub take_if_in_use: bool,
}

/// The traffic that a standby's machine does not answer, beside that to the floating addresses.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct FenceSpec {
    /// Ports that only the active node's machine answers, whatever address is used.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 20))]
    pub ports: Vec<FencedPortsSpec>,
    /// A standby refuses these ports (ICMP port unreachable, TCP reset) instead of dropping their packets, so that phones go on to the next SRV
    /// record at once. Default: false.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub reject: bool,
}

/// A port or a range of ports.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, KubeSchema)]
#[serde(rename_all = "camelCase")]
#[x_kube(
    validation = Rule::new("!has(self.endPort) || self.endPort >= self.port")
        .message("endPort is below port: swap them, or leave endPort out")
)]
pub struct FencedPortsSpec {
    /// UDP or TCP. Default: UDP.
    #[serde(default)]
    pub protocol: Protocol,
    /// The port, or the first of a range.
    #[schemars(range(min = 1, max = 65535))]
    pub port: u16,
    /// The last of the range. Default: the same as port.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1, max = 65535))]
    pub end_port: Option<u16>,
}

/// Converts these fields to the `network` section of the sidecar's file.
pub fn sidecar_network(vip: &[VipSpec], fence: &FenceSpec) -> NetworkConfig {
    let addresses = vip.iter().map(|vip| VipConfig {
        address: vip.address.clone(),
        interface: vip.interface.clone(),
        routed: vip.routed,
        take_if_in_use: vip.take_if_in_use,
    });
    let ports = fence.ports.iter().map(|ports| FencedPorts {
        protocol: ports.protocol,
        port: ports.port,
        end_port: ports.end_port,
    });
    NetworkConfig {
        vip: addresses.collect(),
        fence: FenceConfig {
            ports: ports.collect(),
            reject: fence.reject,
        },
        ..NetworkConfig::default()
    }
}
/// An address with the length of its prefix, such as `192.0.2.50/24`. `IpNet`'s own parser refuses `/024`, which released files may have.
pub fn parse_network(text: &str) -> Option<ipnet::IpNet> {
    let (address, prefix) = text.split_once('/')?;
    ipnet::IpNet::new(address.parse().ok()?, prefix.parse().ok()?).ok()
}

/// The address by which a pod is reached, of those that it has: IPv4, as the Service is, and else its first.
pub fn preferred_address<'a>(
    addresses: impl IntoIterator<Item = &'a str>,
) -> Option<std::net::IpAddr> {
    let parsed = addresses.into_iter().filter_map(|it| it.parse().ok());
    parsed.min_by_key(std::net::IpAddr::is_ipv6)
}

/// The [`preferred_address`] of a pod.
pub fn address_of_pod(status: &k8s_openapi::api::core::v1::PodStatus) -> Option<std::net::IpAddr> {
    let all = status.pod_ips.iter().flatten().map(|it| &*it.ip);
    preferred_address(all.chain(status.pod_ip.as_deref()))
}
