//! The settings of the VIPs: which addresses move, on which links, and which ports are fenced.

use std::net::IpAddr;

use pbx_crds::cluster::Protocol;

/// The floating addresses and fenced ports.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct VipPlan {
    /// Name of the tables in nftables.
    pub table: String,
    /// All of them move together.
    pub addresses: Vec<Vip>,
    /// Ports that only the active answers, at every address of the host.
    pub ports: Vec<PortRange>,
    /// The dead Asterisk's calls are taken over after a promotion.
    pub recovers_calls: bool,
}

/// A floating address.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Vip {
    /// The address.
    pub ip: IpAddr,
    /// Length of its network's prefix.
    pub prefix: u8,
    /// The link it belongs to.
    pub interface: String,
}

/// Fenced ports.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PortRange {
    /// UDP or TCP.
    pub protocol: Protocol,
    /// The first.
    pub first: u16,
    /// The last.
    pub last: u16,
}

impl VipPlan {
    /// The links concerned, each once, in the order of the file.
    pub fn interfaces(&self) -> Vec<&str> {
        let mut interfaces: Vec<&str> = Vec::new();
        for address in &self.addresses {
            if !interfaces.contains(&address.interface.as_str()) {
                interfaces.push(&address.interface);
            }
        }
        interfaces
    }
}
