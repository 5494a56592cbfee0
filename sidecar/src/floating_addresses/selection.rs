//! Which floating addresses a node runs with, while some in its file are new to the cluster. Pure.

use std::net::IpAddr;

use pbx_crds::sidecar_config::VipConfig;

/// What a sidecar's selection depends on, apart from the addresses that the cluster has.
#[derive(Clone, Debug, Default)]
pub struct Selector {
    /// `network.vip` of the file.
    pub wanted: Vec<VipConfig>,
    /// Former addresses that the previous sidecar has left on this machine.
    pub left: Vec<IpAddr>,
    /// The sidecar binds Asterisk's transports (`asterisk.managedDir`).
    pub binds_transports: bool,
    pub is_in_pod: bool,
}

/// The fence, Asterisk's files and the recovery of calls are built from it, so another one needs another sidecar.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Selection {
    /// Takes the place of `network.vip`.
    pub addresses: Vec<VipConfig>,
    /// Those of them that Asterisk can bind, but for which the fence never opens.
    pub withheld: Vec<IpAddr>,
}

pub fn ip_of(vip: &VipConfig) -> Option<IpAddr> {
    vip.address.split('/').next()?.parse().ok()
}

fn find<'a>(list: &'a [VipConfig], vip: &VipConfig) -> Option<&'a VipConfig> {
    list.iter().find(|it| ip_of(it) == ip_of(vip))
}

/// A new address comes last.
fn rank_by_age(known: &[VipConfig], ip: Option<IpAddr>) -> usize {
    let place = known.iter().position(|it| ip_of(it) == ip);
    place.unwrap_or(known.len())
}

/// Those of `addresses` that must be free before they are taken.
fn new_among(addresses: &[VipConfig], known: &[VipConfig]) -> Vec<IpAddr> {
    let is_new = |it: &&VipConfig| !it.routed && !it.take_if_in_use && find(known, it).is_none();
    addresses.iter().filter(is_new).filter_map(ip_of).collect()
}

/// In all methods `known` has the addresses of the cluster, the oldest first.
impl Selector {
    pub fn new_addresses(&self, known: &[VipConfig]) -> Vec<IpAddr> {
        new_among(&self.wanted, known)
    }

    /// The addresses of the cluster once it has taken all of the file.
    pub fn all_taken(&self, known: &[VipConfig]) -> Vec<VipConfig> {
        let mut all = self.wanted.clone();
        all.sort_by_key(|vip| rank_by_age(known, ip_of(vip)));
        all
    }

    /// What is known once the active has told which addresses it serves.
    pub fn with_served(&self, known: &[VipConfig], served: &[IpAddr]) -> Vec<VipConfig> {
        let entry = |ip: &IpAddr| {
            let mut entries = self.wanted.iter().chain(known);
            entries.find(|it| ip_of(it) == Some(*ip))
        };
        let others = known
            .iter()
            .filter(|it| ip_of(it).is_none_or(|ip| !served.contains(&ip)));
        let all = served.iter().filter_map(entry).chain(others);
        all.cloned().collect()
    }

    /// `known` is `None` on a node that has never heard of an address of its cluster.
    pub fn select(&self, known: Option<&[VipConfig]>) -> Selection {
        let is_left = |vip: &&VipConfig| ip_of(vip).is_some_and(|ip| self.left.contains(&ip));
        let kept = known
            .into_iter()
            .flatten()
            .filter_map(|vip| find(&self.wanted, vip).or(Some(vip).filter(is_left)));
        let kept: Vec<_> = kept.cloned().collect();
        let mut withheld = self.new_addresses(known.unwrap_or_default());
        let is_replaced = kept.iter().any(|it| find(&self.wanted, it).is_none());
        // A pod's file never changes, so a pod with only new addresses is no active, and it is enough that it is not ready.
        if known.is_none() || self.is_in_pod && kept.is_empty() {
            withheld.clear();
        }
        // The user's own files may bind a new address already. They must not pass their trial while a replaced one has to answer.
        if !withheld.is_empty() && !kept.is_empty() && (self.binds_transports || is_replaced) {
            return Selection {
                addresses: kept,
                withheld: Vec::new(),
            };
        }
        // Asterisk sends from the first address, which trunks and routers know.
        let addresses = if self.binds_transports {
            self.all_taken(known.unwrap_or_default())
        } else {
            self.wanted.clone()
        };
        Selection {
            addresses,
            withheld,
        }
    }
}

impl Selection {
    /// The addresses at which the node answers while it is active.
    pub fn served(&self) -> Vec<IpAddr> {
        let all = self.addresses.iter().filter_map(ip_of);
        all.filter(|ip| !self.withheld.contains(ip)).collect()
    }

    /// The same, the oldest first. The standbys take this order.
    pub fn served_by_age(&self, known: &[VipConfig]) -> Vec<IpAddr> {
        let mut served = self.served();
        served.sort_by_key(|ip| rank_by_age(known, Some(*ip)));
        served
    }

    /// The one of them that the cluster has had longest.
    pub fn oldest_served(&self, known: &[VipConfig]) -> Option<IpAddr> {
        let served = self.served();
        let mut by_age = known.iter().filter_map(ip_of);
        by_age.find(|ip| served.contains(ip))
    }

    /// Whether a promotion would take an address that is new to the cluster.
    pub fn takes_new(&self, known: &[VipConfig]) -> bool {
        let new = new_among(&self.addresses, known);
        new.iter().any(|ip| !self.withheld.contains(ip))
    }

    pub fn withholds_all(&self) -> bool {
        !self.withheld.is_empty() && self.served().is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Addresses are named by their last byte.
    fn vips(bytes: &[u8]) -> Vec<VipConfig> {
        let vip = |byte| VipConfig {
            address: format!("192.0.2.{byte}/24"),
            interface: "eth0".into(),
            routed: false,
            take_if_in_use: false,
        };
        bytes.iter().map(vip).collect()
    }

    fn ips(bytes: &[u8]) -> Vec<IpAddr> {
        vips(bytes).iter().filter_map(ip_of).collect()
    }

    fn selection(addresses: &[u8], withheld: &[u8]) -> Selection {
        Selection {
            addresses: vips(addresses),
            withheld: ips(withheld),
        }
    }

    fn server(wanted: &[u8], left: &[u8]) -> Selector {
        Selector {
            wanted: vips(wanted),
            left: ips(left),
            binds_transports: true,
            is_in_pod: false,
        }
    }

    fn pod(wanted: &[u8]) -> Selector {
        Selector {
            wanted: vips(wanted),
            is_in_pod: true,
            ..Selector::default()
        }
    }

    #[test]
    fn a_server_goes_on_with_its_former_address_until_the_new_one_is_taken() {
        let known = vips(&[50]);
        for (wanted, in_the_end) in [(&[60][..], &[60][..]), (&[60, 50], &[50, 60])] {
            let server = server(wanted, &[50]);
            let waiting = server.select(Some(&known));
            assert_eq!(waiting, selection(&[50], &[]));
            assert!(!waiting.takes_new(&known) && !waiting.withholds_all());
            let taken = server.all_taken(&known);
            assert_eq!(server.select(Some(&taken)), selection(in_the_end, &[]));
        }
    }

    #[test]
    fn an_address_that_has_left_file_and_machine_is_not_taken_again() {
        let after_a_boot = server(&[60], &[]).select(Some(&vips(&[50])));
        assert_eq!(after_a_boot, selection(&[60], &[60]));
        assert!(after_a_boot.withholds_all());
    }

    #[test]
    fn a_pod_can_take_over_if_it_has_an_address_of_the_cluster() {
        let known = vips(&[50]);
        let added = pod(&[60, 50]).select(Some(&known));
        assert_eq!(added, selection(&[60, 50], &[60]));
        assert!(!added.takes_new(&known) && !added.withholds_all());
        assert!(pod(&[60]).select(Some(&known)).takes_new(&known));
        assert!(pod(&[50]).select(None).takes_new(&[]));
    }

    #[test]
    fn the_oldest_address_is_never_one_that_waits_or_is_gone() {
        let oldest = |wanted, known| {
            let known = vips(known);
            pod(wanted).select(Some(&known)).oldest_served(&known)
        };
        assert_eq!(oldest(&[40, 50], &[50, 40]), Some(ips(&[50])[0]));
        assert_eq!(oldest(&[40], &[50, 40]), Some(ips(&[40])[0]));
        assert_eq!(oldest(&[60], &[50]), None);
    }

    #[test]
    fn the_age_of_a_pods_addresses_outlasts_a_failover() {
        let (pod, known) = (pod(&[40, 50]), vips(&[50, 40]));
        let served = pod.select(Some(&known)).served_by_age(&known);
        assert_eq!(pod.with_served(&[], &served), known);
    }

    #[test]
    fn a_standby_learns_addresses_and_their_order_from_the_active() {
        let joined = server(&[60, 50, 70], &[]);
        let known = joined.with_served(&[], &ips(&[40, 50, 60]));
        assert_eq!(known, vips(&[50, 60]));
        assert_eq!(joined.new_addresses(&known), ips(&[70]));
        assert_eq!(joined.with_served(&known, &ips(&[50])), known);
    }

    #[test]
    fn routed_addresses_and_those_that_are_to_be_taken_are_not_checked() {
        let mut server = server(&[60, 70], &[50]);
        (server.wanted[0].routed, server.wanted[1].take_if_in_use) = (true, true);
        let selected = server.select(Some(&vips(&[50])));
        assert_eq!(selected.served(), ips(&[60, 70]));
    }
}
