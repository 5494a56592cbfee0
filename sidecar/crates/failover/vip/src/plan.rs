//! The settings of the VIPs: which addresses move, on which links, and which ports are fenced.

use std::net::IpAddr;
use std::ops::RangeInclusive;

use pbx_crds::cluster::Protocol;

const ALL_PORTS: RangeInclusive<u16> = 1..=u16::MAX;

/// The floating addresses and fenced ports.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct VipPlan {
    /// Name of the tables in nftables.
    pub table: String,
    /// All of them move together.
    pub addresses: Vec<Vip>,
    /// Those of them for which the fence never opens, since another machine may have them.
    pub withheld: Vec<IpAddr>,
    /// Ports that only the active answers, at every address of the host.
    pub ports: Vec<PortRange>,
    /// A shut fence refuses these ports instead of dropping their packets.
    pub rejects: bool,
    /// Where this node serves if no address floats.
    pub own_address: Option<IpAddr>,
    /// The dead Asterisk's calls are taken over after a promotion.
    pub recovers_calls: bool,
    /// The sidecar relays the RTP of ARI programs' bots at the floating addresses.
    pub relays_rtp: bool,
}

/// A floating address.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Vip {
    /// The address.
    pub ip: IpAddr,
    /// Length of its network's prefix.
    pub prefix: u8,
    /// The link that its traffic comes by, and that must have a carrier. [`LOOPBACK`] for a routed address that names none.
    pub interface: String,
    /// Routers bring its traffic, and neighbours are told nothing of it.
    pub is_routed: bool,
    /// It is routed, and the active has a kernel route to it for a routing daemon.
    pub has_route: bool,
}

/// The name of the loopback device.
pub const LOOPBACK: &str = "lo";

/// A link that the sidecar makes and keeps down. Its addresses are local, but routing daemons ignore them. On a link that is up, a standby's daemon
/// might export the address, and FRR would prefer it to the route.
pub const OWN_LINK: &str = "pbxha0";

impl Vip {
    /// The link that has the address. A routed one is on no link with neighbours, so neighbour discovery neither answers for it nor sends from it.
    pub fn device(&self) -> &str {
        if self.has_route {
            OWN_LINK
        } else if self.is_routed {
            LOOPBACK
        } else {
            &self.interface
        }
    }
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
    /// The addresses that neighbours find by ARP or neighbour discovery.
    pub fn announced(&self) -> impl Iterator<Item = &Vip> {
        self.addresses.iter().filter(|address| !address.is_routed)
    }

    /// Those of them that the active announces and defends.
    pub fn claimed(&self) -> impl Iterator<Item = &Vip> {
        self.announced()
            .filter(|it| !self.withheld.contains(&it.ip))
    }

    /// Where this node serves: the floating addresses, or else its own. Those who need just one take the first, so withheld ones come last.
    pub fn service_addresses(&self) -> Vec<IpAddr> {
        let vips = self.addresses.iter().map(|vip| vip.ip);
        let served = vips.filter(|ip| !self.withheld.contains(ip));
        let mut all: Vec<_> = served.chain(self.own_address).collect();
        all.extend(&self.withheld);
        all
    }

    /// The ports at which this node serves: all of a floating address, or else the fenced ones.
    pub fn service_ports(&self, protocol: Protocol) -> Vec<RangeInclusive<u16>> {
        if !self.addresses.is_empty() {
            return vec![ALL_PORTS];
        }
        let fenced = self.ports.iter().filter(|it| it.protocol == protocol);
        fenced.map(|range| range.first..=range.last).collect()
    }

    /// The links of the announced addresses, each once, in the order of the file.
    pub fn interfaces(&self) -> Vec<&str> {
        let mut interfaces: Vec<&str> = Vec::new();
        for address in self.announced() {
            if !interfaces.contains(&address.interface.as_str()) {
                interfaces.push(&address.interface);
            }
        }
        interfaces
    }
}
