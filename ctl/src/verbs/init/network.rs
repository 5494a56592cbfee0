//! This server's interfaces, and where a floating address belongs among them.

use std::io::ErrorKind;
use std::net::{IpAddr, Ipv4Addr, TcpStream, UdpSocket};
use std::str::FromStr;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use ipnet::{IpNet, Ipv4Net, ip_mask_to_prefix};
use nix::sys::socket::SockaddrStorage;
use pbx_crds::names::HEARTBEAT_PORT;
use serde::{Deserialize, Serialize};

/// Far longer than a neighbour takes to answer ARP.
const ARP_TIMEOUT: Duration = Duration::from_millis(300);
/// Time for a lost SYN to be sent again.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// Discard (RFC 863).
const DISCARD_PORT: u16 = 9;

/// An address of this server.
pub struct Interface {
    pub name: String,
    pub ip: IpAddr,
    pub prefix: u8,
}

/// A floating address, as the user wrote it.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Vip {
    pub ip: IpAddr,
    pub prefix: Option<u8>,
}

/// All addresses that another machine can use.
pub fn interfaces() -> Result<Vec<Interface>> {
    let ip_of = |address: Option<SockaddrStorage>| {
        let v4 = address?.as_sockaddr_in().map(|v4| IpAddr::from(v4.ip()));
        v4.or(address?.as_sockaddr_in6().map(|v6| v6.ip().into()))
    };
    let all = nix::ifaddrs::getifaddrs().context("cannot list this server's addresses")?;
    let found = all.filter_map(|one| {
        Some(Interface {
            // An alias such as eth0:1 is no link.
            name: one.interface_name.split(':').next()?.to_owned(),
            ip: ip_of(one.address).filter(|ip| is_host(*ip))?,
            prefix: ip_mask_to_prefix(ip_of(one.netmask)?).ok()?,
        })
    });
    Ok(found.collect())
}

pub fn parse_host(text: &str) -> Result<IpAddr> {
    let ip = text.trim_matches(['[', ']']).parse().ok();
    let ip = ip.with_context(|| {
        format!("{text:?} is no IP address: write it as 192.0.2.11 or 2001:db8::11, without a port")
    })?;
    ensure!(
        is_host(ip),
        "other machines cannot reach {ip}: use an address of the servers' network"
    );
    Ok(ip)
}

fn is_host(ip: IpAddr) -> bool {
    let is_link_local = matches!(ip, IpAddr::V6(v6) if v6.is_unicast_link_local());
    !(ip.is_loopback() || ip.is_multicast() || ip.is_unspecified() || is_link_local)
}

impl Interface {
    pub fn is_in_network(&self, ip: IpAddr) -> bool {
        IpNet::new(self.ip, self.prefix).is_ok_and(|network| network.contains(&ip))
    }

    /// For messages.
    pub fn list(all: &[Self]) -> String {
        let shown = |one: &Self| format!("{}/{} on {}", one.ip, one.prefix, one.name);
        all.iter().map(shown).collect::<Vec<_>>().join(", ")
    }
}

impl FromStr for Vip {
    type Err = anyhow::Error;

    fn from_str(text: &str) -> Result<Self> {
        let Some((address, prefix)) = text.split_once('/') else {
            let ip = parse_host(text)?;
            return Ok(Self { ip, prefix: None });
        };
        let ip = parse_host(address)?;
        let length = IpNet::from(ip).max_prefix_len();
        let prefix = prefix.parse().ok();
        ensure!(
            prefix.is_some_and(|prefix| (1..=length).contains(&prefix)),
            "write a prefix length from 1 to {length}, or leave it out"
        );
        Ok(Self { ip, prefix })
    }
}

impl Vip {
    /// Its interface and prefix length: those of its network. Of several interfaces in that network, the one with `own` wins.
    pub fn place<'a>(&self, own: IpAddr, interfaces: &'a [Interface]) -> Result<(&'a str, u8)> {
        let ip = self.ip;
        ensure!(
            interfaces.iter().all(|interface| interface.ip != ip),
            "this server has {ip} itself: choose a free address for --vip, or give the server another one first"
        );
        let of_network = interfaces.iter().filter(|one| one.is_in_network(ip));
        let interface = of_network.max_by_key(|one| (one.prefix, one.ip == own));
        let interface = interface.with_context(|| {
            format!(
                "the floating address {ip} is in none of this server's networks ({}): choose a free address of a network that all servers with an Asterisk are in, or add --routed if routers bring it",
                Interface::list(interfaces)
            )
        })?;
        let prefix = self.prefix.unwrap_or(interface.prefix);
        if let (IpAddr::V4(v4), ..=30) = (ip, prefix) {
            let network = Ipv4Net::new(v4, prefix)?;
            ensure!(
                ![network.network(), network.broadcast()].contains(&v4),
                "{ip} is the first or last address of its network, which no host can have: choose another"
            );
        }
        Ok((&interface.name, prefix))
    }
}

/// Whether a server is there. Before it has joined, nothing listens on the port: a refusal is an answer.
pub fn answers(ip: IpAddr) -> bool {
    let connected = TcpStream::connect_timeout(&(ip, HEARTBEAT_PORT).into(), CONNECT_TIMEOUT);
    connected
        .err()
        .is_none_or(|error| error.kind() == ErrorKind::ConnectionRefused)
}

/// Whether a neighbour answers ARP for `ip`. Always false for IPv6: the sidecar asks later.
pub fn is_in_use(ip: IpAddr) -> bool {
    let socket = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0));
    let sent = socket.and_then(|socket| socket.send_to(&[], (ip, DISCARD_PORT)));
    if sent.is_err() {
        return false;
    }
    std::thread::sleep(ARP_TIMEOUT);
    let table = std::fs::read_to_string("/proc/net/arp").unwrap_or_default();
    table.lines().any(|line| {
        let columns: Vec<&str> = line.split_whitespace().collect();
        // The flag ATF_COM: the hardware address is known.
        matches!(columns[..], [address, _, "0x2", ..] if address == ip.to_string())
    })
}
