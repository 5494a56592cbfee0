//! Validates the section `network` of the sidecar's file: which addresses float, on which links, and what is fenced. Pure.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::ops::RangeInclusive;
use std::time::Duration;

use pbx_crds::cluster::Protocol;
use pbx_crds::sidecar_config::{FencedPorts, NetworkConfig, PeerConfig, SidecarConfig, VipConfig};
use pbx_vip::plan::{LOOPBACK, PortRange, Vip, VipPlan};

/// More addresses than any PBX needs; each is announced several times at a promotion.
const MAX_ADDRESSES: usize = 8;
/// The kernel's limit for a link's name, without the closing zero.
const MAX_INTERFACE_BYTES: usize = 15;

/// What `waitForTraffic` may be.
const TRAFFIC_TIMEOUTS: RangeInclusive<Duration> = Duration::from_secs(1)..=Duration::from_mins(5);

/// The plan of a file that has a `network`; every problem is added with its path.
pub fn plan(
    file: &SidecarConfig,
    own_address: Option<IpAddr>,
    problems: &mut Vec<String>,
) -> Option<VipPlan> {
    let network = file.network.as_ref()?;
    let addresses = addresses(network, problems);
    for (at, address) in addresses.iter().enumerate() {
        check_use(file, at, address, problems);
    }
    let own_address = own_address.filter(|_| network.vip.is_empty());
    if network.vip.is_empty() && own_address.is_none() {
        problems.push("network: without vip this node serves at its own address, which is not known: give it an address in nodes, or ADDRESS in nodeValues".into());
    }
    check_traffic(file, network, problems);
    Some(VipPlan {
        withheld: Vec::new(),
        own_address,
        rejects: network.fence.reject,
        table: table_name(&file.cluster),
        addresses,
        ports: ports(file, network, problems),
        recovers_calls: file.calls.recover,
        relays_rtp: !file.calls.applications.is_empty(),
    })
}

/// The fields by which the network finds the active, and the node waits for that.
fn check_traffic(file: &SidecarConfig, network: &NetworkConfig, problems: &mut Vec<String>) {
    if let Some(wait) = network
        .wait_for_traffic
        .filter(|wait| !TRAFFIC_TIMEOUTS.contains(&wait.get()))
    {
        problems.push(format!(
            "network.waitForTraffic: {wait} is not between 1s and 5m: correct it, or leave it out"
        ));
    }
    let taken = [file.http.port(), file.heartbeat.peer_port()];
    if let Some(check) = network
        .health_check
        .filter(|check| check.port < 1024 || taken.contains(&check.port))
    {
        problems.push(format!(
            "network.healthCheck.port: {} is below 1024, or the sidecar uses it otherwise: choose another, such as 8082",
            check.port
        ));
    }
    if network.fence.reject && network.fence.ports.is_empty() {
        problems.push("network.fence.reject: applies to fence.ports, and there are none: list them, or leave it out".into());
    }
}

fn addresses(network: &NetworkConfig, problems: &mut Vec<String>) -> Vec<Vip> {
    if network.vip.is_empty() && network.fence.ports.is_empty() {
        problems.push("network.vip: 0 addresses: list one, or fence.ports for SIP and RTP, or leave network out".into());
    }
    if network.vip.len() > MAX_ADDRESSES {
        problems.push(format!(
            "network.vip: {} addresses: list 1 to {MAX_ADDRESSES}, or leave network out",
            network.vip.len()
        ));
    }
    if network.route.is_some() && !network.vip.iter().any(|vip| vip.routed) {
        problems.push(
            "network.route: there is no routed address: set routed to true in network.vip, or leave route out".into(),
        );
    }
    let mut addresses: Vec<Vip> = Vec::new();
    for (at, vip) in network.vip.iter().enumerate() {
        check_interface(at, vip, problems);
        let has_route = vip.routed && network.route.is_some();
        if has_route && vip.address.contains(':') && ["", LOOPBACK].contains(&&*vip.interface) {
            problems.push(format!(
                "network.vip[{at}].interface: the route to an IPv6 address needs one: name the interface towards the router"
            ));
        }
        match parse_address(vip, has_route) {
            Err(why) => problems.push(format!("network.vip[{at}].address: {why}")),
            Ok(address) if addresses.iter().any(|other| other.ip == address.ip) => {
                problems.push(format!(
                    "network.vip[{at}].address: {} stands there twice: leave one out",
                    address.ip
                ));
            }
            Ok(address) => addresses.push(address),
        }
    }
    addresses
}

fn parse_address(vip: &VipConfig, has_route: bool) -> Result<Vip, String> {
    let text = &vip.address;
    let example = "write it as 192.0.2.50/24 or 2001:db8::50/64";
    let (ip, prefix) = text
        .split_once('/')
        .ok_or_else(|| format!("{text} has no prefix length: {example}"))?;
    let ip: IpAddr = ip
        .parse()
        .map_err(|_| format!("{text} is no address: {example}"))?;
    let max_prefix = if ip.is_ipv4() { 32 } else { 128 };
    let prefix = prefix
        .parse()
        .ok()
        .filter(|prefix| (1..=max_prefix).contains(prefix))
        .ok_or_else(|| format!("{text} has no prefix length from 1 to {max_prefix}: {example}"))?;
    if ip.is_loopback() || ip.is_multicast() || ip.is_unspecified() {
        return Err(format!(
            "{ip} is not the address of one host on a link: choose a free address of the link's network"
        ));
    }
    let interface = match vip.interface.as_str() {
        "" if vip.routed => LOOPBACK,
        name => name,
    };
    Ok(Vip {
        ip,
        // On the loopback device all addresses of a prefix would be local.
        prefix: if vip.routed { max_prefix } else { prefix },
        interface: interface.into(),
        is_routed: vip.routed,
        has_route,
    })
}

fn check_interface(at: usize, vip: &VipConfig, problems: &mut Vec<String>) {
    let name = &vip.interface;
    if name.is_empty() {
        return;
    }
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"._-@:".contains(&byte);
    let is_name = (1..=MAX_INTERFACE_BYTES).contains(&name.len()) && name.bytes().all(is_plain);
    if !is_name || (name == LOOPBACK && !vip.routed) {
        problems.push(format!(
            "network.vip[{at}].interface: {name:?} is no link that a client can reach: name one that `ip link` shows"
        ));
    }
}

/// Heartbeats and HTTP must not use a floating address, since it is fenced on a standby.
fn check_use(file: &SidecarConfig, at: usize, address: &Vip, problems: &mut Vec<String>) {
    let ip = address.ip;
    if heartbeat_addresses(file).any(|own| own.ip() == ip) {
        problems.push(format!(
            "network.vip[{at}].address: {ip} is where heartbeats go: give the heartbeats the host's own address"
        ));
    }
    if file.http.ip() == ip {
        problems.push(format!(
            "network.vip[{at}].address: {ip} is where http is served: serve it at the host's own address"
        ));
    }
}

fn heartbeat_addresses(file: &SidecarConfig) -> impl Iterator<Item = SocketAddr> + '_ {
    let peers = file.nodes.iter().flat_map(PeerConfig::heartbeat_addresses);
    peers.chain(file.heartbeat.listen)
}

fn ports(
    file: &SidecarConfig,
    network: &NetworkConfig,
    problems: &mut Vec<String>,
) -> Vec<PortRange> {
    let mut heartbeats: BTreeSet<u16> = heartbeat_addresses(file).map(|own| own.port()).collect();
    heartbeats.insert(file.heartbeat.peer_port());
    let mut ranges = Vec::new();
    for (at, ports) in network.fence.ports.iter().enumerate() {
        let range = range_of(ports);
        let holds = |port| (range.first..=range.last).contains(&port);
        let path = format!("network.fence.ports[{at}]");
        if range.first == 0 || range.last < range.first {
            problems.push(format!(
                "{path}: {} to {} is no range: write port, and endPort not below it",
                range.first, range.last
            ));
        }
        if let (Protocol::Udp, Some(port)) =
            (range.protocol, heartbeats.iter().find(|port| holds(**port)))
        {
            problems.push(format!(
                "{path}: holds the heartbeats' port {port}: without them no node is ever active; leave it out"
            ));
        }
        if range.protocol == Protocol::Tcp && holds(file.http.port()) {
            problems.push(format!(
                "{path}: holds the port of http, {}: a standby could not be asked; leave it out",
                file.http.port()
            ));
        }
        ranges.push(range);
    }
    ranges
}

fn range_of(ports: &FencedPorts) -> PortRange {
    PortRange {
        protocol: ports.protocol,
        first: ports.port,
        last: ports.end_port.unwrap_or(ports.port),
    }
}

/// Only letters, digits and underscores: what nftables takes without quotes.
fn table_name(cluster: &str) -> String {
    let plain = cluster.chars().map(|letter| {
        if letter.is_ascii_alphanumeric() {
            letter
        } else {
            '_'
        }
    });
    format!("pbxha_{}", plain.collect::<String>())
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOSTS: &str = r"
cluster: main-office
node: a
nodes: [{name: a, address: '192.0.2.11:6940'}, {name: b, address: '192.0.2.12:6940'}, {name: c, address: '192.0.2.13:6940'}]
heartbeat: {keyFile: /key}
asterisk: {userDirs: []}
network:
";

    fn plan_of(network: &str) -> (Option<VipPlan>, Vec<String>) {
        let file = serde_yaml::from_str(&format!("{HOSTS}{network}")).unwrap();
        let mut problems = Vec::new();
        (
            plan(&file, "192.0.2.11".parse().ok(), &mut problems),
            problems,
        )
    }

    #[test]
    fn both_families_on_one_link_are_planned() {
        let (plan, problems) = plan_of(
            "  vip: [{address: 192.0.2.50/24, interface: eth0}, {address: '2001:db8::50/64', interface: eth0}]\n  \
             fence: {ports: [{port: 5060}, {port: 10000, endPort: 20000}]}\n",
        );
        assert_eq!(problems, [""; 0]);
        let plan = plan.unwrap();
        assert_eq!(plan.table, "pbxha_main_office");
        assert_eq!(plan.interfaces(), ["eth0"]);
        assert_eq!((plan.addresses[1].prefix, plan.ports[1].last), (64, 20000));
    }

    #[test]
    fn routed_address_needs_no_interface_and_is_a_single_address() {
        let (plan, problems) = plan_of(
            "  vip: [{address: 203.0.113.50/24, routed: true}, {address: '2001:db8::50/64', interface: tun0, routed: true}]\n",
        );
        assert_eq!(problems, [""; 0]);
        let plan = plan.unwrap();
        assert_eq!(plan.interfaces(), [""; 0]);
        let found = plan.addresses.iter();
        let found: Vec<_> = found
            .map(|vip| (vip.prefix, &*vip.interface, vip.device()))
            .collect();
        assert_eq!(found, [(32, "lo", "lo"), (128, "tun0", "lo")]);
    }

    #[test]
    fn address_that_is_not_routed_has_no_route() {
        let (_, problems) = plan_of("  vip: [{address: 192.0.2.50/24}]\n  route: {}\n");
        assert!(problems[0].starts_with("network.route: there is no routed address"));
        assert_eq!(problems.len(), 1);
    }

    #[test]
    fn only_the_route_to_an_ipv6_address_needs_an_interface() {
        let (_, problems) = plan_of(
            "  vip: [{address: 203.0.113.50/32, routed: true}, {address: '2001:db8::50/128', routed: true}]\n  route: {}\n",
        );
        assert_eq!(problems.len(), 1);
        assert!(problems[0].starts_with("network.vip[1].interface: the route to an IPv6"));
    }

    #[test]
    fn every_problem_is_reported_with_its_path() {
        let (_, problems) = plan_of(
            "  vip: [{address: 192.0.2.11/24, interface: eth0}, {address: 192.0.2.50, interface: 'eth0;x'}, \
             {address: 224.0.0.1/4, interface: lo}, {address: '::1/200', interface: eth0}]\n  \
             fence: {ports: [{port: 6000, endPort: 7000}, {protocol: TCP, port: 8081}, {port: 9, endPort: 8}]}\n",
        );
        let text = problems.join("\n");
        for part in [
            "network.vip[0].address: 192.0.2.11 is where heartbeats go",
            "network.vip[1].address: 192.0.2.50 has no prefix length",
            "network.vip[1].interface",
            "network.vip[2].address: 224.0.0.1 is not the address of one host",
            "network.vip[2].interface",
            "network.vip[3].address: ::1/200 has no prefix length from 1 to 128",
            "network.fence.ports[0]: holds the heartbeats' port",
            "network.fence.ports[1]: holds the port of http",
            "network.fence.ports[2]: 9 to 8 is no range",
        ] {
            assert!(text.contains(part), "{part} is missing in\n{text}");
        }
    }

    #[test]
    fn without_a_vip_the_node_serves_at_its_own_address() {
        let (plan, problems) = plan_of("  fence: {ports: [{port: 5060}]}\n");
        assert_eq!(problems, [""; 0]);
        assert_eq!(
            plan.unwrap().service_addresses(),
            [IpAddr::from([192, 0, 2, 11])]
        );
        let (plan, problems) = plan_of(
            "  vip: [{address: 192.0.2.50/24, interface: eth0}]\n  waitForTraffic: 1h\n  healthCheck: {port: 8081}\n  fence: {reject: true}\n",
        );
        assert_eq!(
            plan.unwrap().service_addresses(),
            [IpAddr::from([192, 0, 2, 50])]
        );
        let paths: Vec<_> = problems
            .iter()
            .filter_map(|it| it.split(':').next())
            .collect();
        assert_eq!(
            paths,
            [
                "network.waitForTraffic",
                "network.healthCheck.port",
                "network.fence.reject"
            ]
        );
    }

    #[test]
    fn no_address_and_one_named_twice_are_refused() {
        assert!(plan_of("  vip: []\n").1[0].starts_with("network.vip: 0 addresses"));
        let twice = "  vip: [{address: 192.0.2.50/24, interface: eth0}, {address: 192.0.2.50/32, interface: eth0}]\n";
        assert!(plan_of(twice).1[0].contains("twice"));
    }
}
