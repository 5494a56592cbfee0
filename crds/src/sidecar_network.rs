//! The section `network` of a sidecar's file: floating addresses and fenced ports.

use serde::{Deserialize, Serialize};

use crate::service::Protocol;

/// Floating addresses of a host.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct NetworkConfig {
    /// The addresses that the active answers at. All of them move together.
    pub vip: Vec<VipConfig>,
    /// Further traffic that the kernel holds back from a host that is not active.
    #[serde(default)]
    pub fence: FenceConfig,
}

/// One floating address.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct VipConfig {
    /// Address and length of its network's prefix, such as `192.0.2.50/24`.
    pub address: String,
    /// The link it belongs to.
    pub interface: String,
}

/// The fenced traffic beside that of the floating addresses, which are fenced whole.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct FenceConfig {
    /// Ports that only the active answers, at every address of the host. Loopback is left alone.
    #[serde(default)]
    pub ports: Vec<FencedPorts>,
}

/// A port or a range of ports.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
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
