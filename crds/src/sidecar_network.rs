//! The section `network` of a sidecar's file: floating addresses, fenced ports, and ways to tell the network where the active is.

use schemars::JsonSchema;
use serde::{Deserialize, Deserializer, Serialize};

use crate::address_commands::CommandsConfig;
use crate::duration::ShortDuration;
use crate::network_routing::{HealthCheckSpec, RouteSpec};
use crate::service::Protocol;
use crate::sidecar_config::Section;

/// How traffic reaches a host while it is active, and only then.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct NetworkConfig {
    /// The addresses that the active answers at, up to 8. All of them move together. Without any, each host serves at its own address, and `fence.ports` is required.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub vip: Vec<VipConfig>,
    /// Further traffic that the kernel holds back from a host that is not active.
    #[serde(default)]
    pub fence: FenceConfig,
    /// The longest that a new active waits for the traffic before it recovers calls and registers trunks. Left out: it does not wait.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub wait_for_traffic: Option<ShortDuration>,
    /// A health URL for load balancers and DNS services, [as in a PbxCluster](fields.md#network).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Option<Section>")]
    pub health_check: Option<HealthCheckSpec>,
    /// A kernel route to each routed address while the node serves, [as in a PbxCluster](fields.md#network).
    #[serde(
        default,
        skip_serializing_if = "Option::is_none",
        deserialize_with = "present"
    )]
    #[schemars(with = "Option<Section>")]
    pub route: Option<RouteSpec>,
    /// [Commands](../networks/commands.md) that keep an address at the active through a vendor's API.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Option<Section>")]
    pub commands: Option<CommandsConfig>,
}

/// One floating address.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct VipConfig {
    /// Address and length of its network's prefix, such as `192.0.2.50/24`.
    pub address: String,
    /// The link it belongs to. Optional for a routed address.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub interface: String,
    /// Routers or a load balancer bring it here: it may be outside the host's subnet, and has no ARP.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub routed: bool,
    /// A new address is taken although another machine answers at it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub take_if_in_use: bool,
}

/// The fenced traffic beside that of the floating addresses, which are fenced whole.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct FenceConfig {
    /// Ports that only the active answers, at every address of the host. Loopback is left alone.
    #[serde(default)]
    pub ports: Vec<FencedPorts>,
    /// A standby refuses these ports instead of dropping their packets.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub reject: bool,
}

/// A port or a range of ports.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct FencedPorts {
    /// UDP or TCP. Default: UDP.
    #[serde(default)]
    pub protocol: Protocol,
    /// The port, or the first.
    pub port: u16,
    /// The last. Default: the same.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub end_port: Option<u16>,
}

impl FencedPorts {
    /// As firewalld writes them: `5060/udp`, `10000-20001/udp`.
    pub fn to_firewalld(&self) -> String {
        let end = self.end_port.map_or_default(|end| format!("-{end}"));
        format!(
            "{}{end}/{}",
            self.port,
            self.protocol.as_str().to_lowercase()
        )
    }
}

/// A bare `route:` is null in YAML, and means what `route: {}` means.
fn present<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<RouteSpec>, D::Error> {
    Ok(Some(Option::deserialize(deserializer)?.unwrap_or_default()))
}
