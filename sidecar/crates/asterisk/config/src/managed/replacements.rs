//! Which address takes the place of one that the files of a single Asterisk name. The same on all nodes, so that they build the same files. Pure.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use ipnet::IpNet;
use pbx_crds::sidecar_config::{NetworkConfig, PeerConfig, SidecarConfig};

/// An unspecified replacement stands for each server's own address.
#[derive(Clone, Debug, Default)]
pub struct Replacements {
    /// `None` for an address that has no replacement and cannot stay.
    pub(crate) exact: BTreeMap<IpAddr, Option<IpAddr>>,
    /// The floating addresses on a link, with their prefix lengths.
    pub(crate) networks: Vec<IpNet>,
    /// All floating addresses.
    vips: Vec<IpAddr>,
}

impl Replacements {
    /// "All addresses" becomes the first floating address of its family, and a server's own the one in its network.
    pub fn of(file: &SidecarConfig) -> Self {
        let own = file.nodes.iter().flat_map(PeerConfig::heartbeat_addresses);
        (file.network.as_ref()).map_or_default(|it| Self::of_network(it, own.map(|it| it.ip())))
    }

    /// The same for machines with the addresses `own`, as far as those are known.
    pub fn of_network(network: &NetworkConfig, own: impl IntoIterator<Item = IpAddr>) -> Self {
        let mut found = Self::default();
        let mut is_on_link = false;
        for vip in &network.vip {
            let (ip, _) = vip.address.split_once('/').unwrap_or((&vip.address, ""));
            let Ok(ip) = ip.parse::<IpAddr>() else {
                continue;
            };
            found.vips.push(ip);
            found.exact.entry(unspecified(ip)).or_insert(Some(ip));
            if !vip.routed {
                is_on_link = true;
                found
                    .networks
                    .push(pbx_crds::network::parse_network(&vip.address).unwrap_or(ip.into()));
            }
        }
        for ip in own {
            let any = unspecified(ip);
            if network.vip.is_empty() {
                found.exact.insert(any, Some(any));
            }
            let of_any = || found.exact.get(&any).copied().flatten();
            let new = found
                .in_network(ip)
                .or_else(|| of_any().filter(|_| !is_on_link));
            found.exact.extend(new.map(|new| (ip, Some(new))));
        }
        found
    }

    /// Notes an address of this server alone. Returns whether it has a replacement.
    pub fn add_own(&mut self, ip: IpAddr) -> bool {
        if self.get(ip, true).is_some() {
            return true;
        }
        self.exact.insert(ip, None);
        false
    }

    /// Only an address that is bound must be a server's; one that is advertised may be a router's in the same network.
    pub(crate) fn get(&self, old: IpAddr, is_bound: bool) -> Option<IpAddr> {
        let is_floating = self.networks.iter().any(|vip| vip.addr() == old);
        match self.exact.get(&old) {
            Some(new) => *new,
            None => self.in_network(old).filter(|_| is_bound && !is_floating),
        }
    }

    /// The further floating addresses at which a socket is to listen that was bound to `old`: all of its family, or all in its network.
    pub(crate) fn further(&self, old: IpAddr) -> Vec<IpAddr> {
        let Some(first) = self.get(old, true) else {
            return Vec::new();
        };
        let is_meant = |vip: &IpAddr| {
            let mut networks = self.networks.iter();
            if old.is_unspecified() || self.networks.is_empty() {
                vip.is_ipv4() == old.is_ipv4()
            } else {
                networks.any(|it| it.addr() == *vip && it.contains(&old))
            }
        };
        let others = self.vips.iter().copied().filter(|vip| *vip != first);
        let mut further: Vec<_> = others.filter(is_meant).collect();
        further.sort_unstable();
        further
    }

    pub(crate) fn is_refused(&self, old: IpAddr) -> bool {
        self.exact.get(&old) == Some(&None)
    }

    fn in_network(&self, ip: IpAddr) -> Option<IpAddr> {
        self.networks
            .iter()
            .find(|vip| vip.contains(&ip))
            .map(IpNet::addr)
    }
}

fn unspecified(of_family: IpAddr) -> IpAddr {
    match of_family {
        IpAddr::V4(_) => Ipv4Addr::UNSPECIFIED.into(),
        IpAddr::V6(_) => Ipv6Addr::UNSPECIFIED.into(),
    }
}
