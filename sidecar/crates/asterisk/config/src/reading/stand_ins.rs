//! The addresses of loopback from which the sidecar connects to Asterisk for a browser, so that Asterisk's own rules judge that browser. Pure.
//!
//! Two networks are nested or apart. So all clients with the same innermost network of the rules get the same verdicts, and that network has a /24 of
//! loopback which stands for it. Its place follows from a hash, so that it stays when other rules come and go. The last byte tells most clients
//! apart in Asterisk's log. `overlays/sip_rules.rs` gives these addresses their verdicts.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};

use ipnet::{IpNet, Ipv4Net, Ipv6Net};
use sha2::{Digest as _, Sha256};

use crate::reading::acl::Networks;

/// The /24 in each family's range. The first is for clients that no network has.
const PLACES: u32 = 1 << 14;
/// With more networks no browser passes a rule.
pub(crate) const MAX_NETWORKS: usize = 16_000;

/// The range that stands for the clients of IPv4, or of IPv6.
fn range(is_ipv4: bool) -> Ipv4Net {
    Ipv4Net::new_assert(
        Ipv4Addr::new(127, if is_ipv4 { 128 } else { 192 }, 0, 0),
        10,
    )
}

fn hash(text: &str) -> u32 {
    let digest = Sha256::digest(text);
    u32::from_be_bytes([digest[0], digest[1], digest[2], digest[3]])
}

/// By network, its /24.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct StandIns(BTreeMap<IpNet, Ipv4Net>);

impl StandIns {
    pub(crate) fn of(networks: &Networks) -> Self {
        let mut taken = BTreeSet::new();
        let named = networks.iter().filter(|it| it.prefix_len() > 0);
        let placed = named.take(MAX_NETWORKS).filter_map(|network| {
            let (start, first) = (range(network.addr().is_ipv4()), hash(&network.to_string()));
            let places = (0..PLACES).map(|step| first.wrapping_add(step) % PLACES);
            let mut addresses = (places.filter(|place| *place > 0))
                .map(|place| Ipv4Addr::from_bits(start.addr().to_bits() | place << 8));
            let free = addresses.find(|address| taken.insert(*address))?;
            Some((network, Ipv4Net::new_assert(free, 24)))
        });
        Self(placed.collect())
    }

    /// The address that stands for `client`.
    pub fn address_for(&self, client: IpAddr) -> IpAddr {
        let client = client.to_canonical();
        let mut around = std::iter::successors(Some(IpNet::from(client)), IpNet::supernet);
        let innermost = around.find_map(|network| self.0.get(&network).copied());
        let start = innermost.unwrap_or(range(client.is_ipv4())).addr();
        Ipv4Addr::from_bits(start.to_bits() + 1 + hash(&client.to_string()) % 254).into()
    }

    /// The rules to put behind `rules`, so that each address gets the verdict of the clients that it stands for.
    pub(crate) fn verdicts(&self, rules: &Networks) -> Vec<(IpNet, bool)> {
        let everywhere = [IpNet::from(Ipv4Net::default()), Ipv6Net::default().into()];
        let elsewhere = everywhere.map(|all| (all.addr().is_ipv4(), rules.admits_all_of(all)));
        let is_usual =
            |network: &IpNet, verdict| elsewhere.contains(&(network.addr().is_ipv4(), verdict));
        let inside = rules
            .iter()
            .filter(|it| it.prefix_len() > 0)
            .flat_map(|outer| {
                let from_there = self.0.range(outer..);
                from_there.take_while(move |(inner, _)| outer.contains(*inner))
            });
        let exceptions: BTreeSet<_> = inside
            .map(|(network, stand_in)| (network, stand_in, rules.admits_all_of(*network)))
            .filter(|(network, _, verdict)| !is_usual(network, *verdict))
            .map(|(_, stand_in, verdict)| (IpNet::from(*stand_in), verdict))
            .collect();
        let usual = elsewhere.map(|(is_ipv4, verdict)| (range(is_ipv4).into(), verdict));
        usual.into_iter().chain(exceptions).collect()
    }

    /// The rules by which no browser passes.
    pub(crate) fn refusals() -> Vec<(IpNet, bool)> {
        [true, false].map(|it| (range(it).into(), false)).into()
    }

    /// Some of the addresses, for rules that do not know them.
    pub(crate) fn samples() -> [IpAddr; 2] {
        [true, false].map(|it| range(it).addr().into())
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// Few addresses, so that networks nest, and some of them are of loopback.
    fn address() -> impl Strategy<Value = IpAddr> {
        let first = prop::sample::select(vec![10, 127, 192]);
        let of_ipv4 = (first, 0..4u8, 0..4u8)
            .prop_map(|(first, second, last)| IpAddr::from([first, second * 64, 0, last]));
        let of_ipv6 = (0..4u16).prop_map(|last| IpAddr::from([0x2001, 0xdb8, 0, 0, 0, 0, 0, last]));
        prop_oneof![3 => of_ipv4, 1 => of_ipv6]
    }

    fn list() -> impl Strategy<Value = Networks> {
        let length = prop::sample::select(vec![0, 1, 8, 9, 10, 24, 31, 32]);
        let rule = (address(), length, any::<bool>()).prop_map(|(ip, length, is_permit)| {
            let length = if ip.is_ipv6() && length > 0 {
                length + 96
            } else {
                length
            };
            (IpNet::new_assert(ip, length).trunc(), is_permit)
        });
        prop::collection::vec(rule, 0..6).prop_map(Networks)
    }

    proptest! {
        #[test]
        fn a_stand_in_gets_its_clients_verdict_from_each_list(
            lists in prop::collection::vec(list(), 1..4),
            client in address(),
        ) {
            let stand_ins = StandIns::of(&Networks::all_of(&lists));
            let stand_in = stand_ins.address_for(client);
            prop_assert!(stand_in.is_loopback());
            for rules in lists {
                let extended = Networks([rules.0.clone(), stand_ins.verdicts(&rules)].concat());
                prop_assert_eq!(extended.admits(stand_in), rules.admits(client));
            }
        }
    }

    #[test]
    fn a_client_keeps_its_address_when_another_network_is_added() {
        let address = |networks: &[&str]| {
            let named = networks.iter().map(|it| (it.parse().unwrap(), true));
            StandIns::of(&Networks(named.collect())).address_for([192, 0, 2, 7].into())
        };
        assert_eq!(
            address(&["192.0.2.0/24"]),
            address(&["10.0.0.0/8", "192.0.2.0/24"])
        );
        assert_ne!(address(&["192.0.2.0/24"]), address(&["10.0.0.0/8"]));
    }
}
