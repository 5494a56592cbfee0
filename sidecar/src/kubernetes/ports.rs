//! Chooses the slice's ports: those that this node's Asterisk listens on. A port changes in the resource at once, in each Asterisk when it has read
//! its new files, and in the slice only when the active's Asterisk listens on it.

use std::collections::BTreeSet;
use std::fs;

use k8s_openapi::api::discovery::v1::EndpointPort;
use pbx_crds::cluster::{PortSpec, Protocol};

/// The kernel's socket tables, which a pod's containers share.
const SOCKET_TABLES: [(&str, Protocol); 4] = [
    ("/proc/self/net/udp", Protocol::Udp),
    ("/proc/self/net/udp6", Protocol::Udp),
    ("/proc/self/net/tcp", Protocol::Tcp),
    ("/proc/self/net/tcp6", Protocol::Tcp),
];
/// State codes in these tables: an unconnected UDP socket, and a listening TCP socket.
const UDP_UNCONNECTED: &str = "07";
const TCP_LISTEN: &str = "0A";

/// One port of the slice.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SlicePort {
    /// The port's name in the Service.
    pub name: String,
    /// The port of the pod.
    pub port: u16,
    pub protocol: Protocol,
}

/// The ports that the resource asks for.
pub fn desired(ports: &[PortSpec]) -> Vec<SlicePort> {
    let desired = ports.iter().map(|port| SlicePort {
        name: port.name.clone(),
        port: port.target_port.unwrap_or(port.port),
        protocol: port.protocol,
    });
    desired.collect()
}

/// The current ports of a slice.
pub fn from_slice(ports: &[EndpointPort]) -> Vec<SlicePort> {
    let current = ports.iter().filter_map(|port| {
        Some(SlicePort {
            name: port.name.clone().unwrap_or_default(),
            port: port.port?.try_into().ok()?,
            protocol: match port.protocol.as_deref() {
                Some("TCP") => Protocol::Tcp,
                _ => Protocol::Udp,
            },
        })
    });
    current.collect()
}

/// The ports to write in place of the slice's `current` ports; `None` if they are correct.
pub fn change(
    desired: &[SlicePort],
    current: &[SlicePort],
    sockets: impl FnOnce() -> ListeningPorts,
) -> Option<Vec<SlicePort>> {
    if desired == current {
        return None;
    }
    let sockets = sockets();
    let chosen: Vec<SlicePort> = desired
        .iter()
        .map(|port| choose(port, current, &sockets).clone())
        .collect();
    (chosen != current).then_some(chosen)
}

/// Keeps the old port while Asterisk listens on it and not on the new one.
fn choose<'a>(
    desired: &'a SlicePort,
    current: &'a [SlicePort],
    sockets: &ListeningPorts,
) -> &'a SlicePort {
    let is_same =
        |port: &&SlicePort| port.name == desired.name && port.protocol == desired.protocol;
    let before = current.iter().find(is_same);
    let before = before.filter(|before| sockets.contains(before) && !sockets.contains(desired));
    before.unwrap_or(desired)
}

/// The pod's listening ports, excluding those bound to loopback.
#[derive(Debug, Default)]
pub struct ListeningPorts(BTreeSet<(&'static str, u16)>);

impl ListeningPorts {
    /// Reads the kernel's tables; an unreadable table counts as empty.
    #[expect(
        clippy::disallowed_methods,
        reason = "Asterisk cannot change this path"
    )]
    pub fn read() -> Self {
        let mut sockets = Self::default();
        for (path, protocol) in SOCKET_TABLES {
            sockets.add(&fs::read_to_string(path).unwrap_or_default(), protocol);
        }
        sockets
    }

    fn add(&mut self, table: &str, protocol: Protocol) {
        let ports = table.lines().skip(1).filter_map(|line| {
            let mut fields = line.split_ascii_whitespace().skip(1);
            let (address, port) = fields.next()?.split_once(':')?;
            let state = fields.nth(1)?;
            let is_open = match protocol {
                Protocol::Udp => state == UDP_UNCONNECTED,
                Protocol::Tcp => state == TCP_LISTEN,
            };
            let port = u16::from_str_radix(port, 16).ok()?;
            (is_open && !is_loopback(address)).then_some((protocol.as_str(), port))
        });
        self.0.extend(ports);
    }

    fn contains(&self, port: &SlicePort) -> bool {
        self.0.contains(&(port.protocol.as_str(), port.port))
    }
}

/// The kernel prints addresses as native-endian words, so the first byte of an IPv4 address comes last here.
fn is_loopback(address: &str) -> bool {
    match address.len() {
        8 => address.ends_with("7F"),
        _ => address == "00000000000000000000000001000000",
    }
}

#[cfg(test)]
mod tests {
    use std::net::UdpSocket;

    use super::*;

    const UDP: &str = "  sl  local_address rem_address   st tx_queue rx_queue tr tm->when retrnsmt   uid  timeout inode ref pointer drops
  100: 00000000:13C4 00000000:0000 07 00000000:00000000 00:00000000 00000000     0        0 1 2 0 0
  101: 0100007F:13CE 00000000:0000 07 00000000:00000000 00:00000000 00000000     0        0 1 2 0 0
  102: 0200000A:13D8 0300000A:13D8 01 00000000:00000000 00:00000000 00000000     0        0 1 2 0 0
";

    fn sip(port: u16) -> Vec<SlicePort> {
        desired(&[PortSpec {
            name: "sip".into(),
            port: 5060,
            protocol: Protocol::Udp,
            target_port: Some(port),
            node_port: None,
        }])
    }

    fn listens_on(ports: &[u16]) -> ListeningPorts {
        ListeningPorts(ports.iter().map(|port| ("UDP", *port)).collect())
    }

    #[test]
    fn the_old_port_stays_until_asterisk_listens_on_the_new_one() {
        let change = |sockets: &[u16]| change(&sip(5070), &sip(5060), || listens_on(sockets));
        assert_eq!(change(&[5060]), None);
        assert_eq!(change(&[5070]), Some(sip(5070)));
        assert_eq!(change(&[5060, 5070]), Some(sip(5070)));
        assert_eq!(change(&[]), Some(sip(5070)), "a cold one is being started");
    }

    #[test]
    fn a_port_of_a_new_name_is_added_as_asked() {
        let mut both = sip(5060);
        both.push(SlicePort {
            name: "sips".into(),
            port: 5061,
            protocol: Protocol::Tcp,
        });
        let added = change(&both, &sip(5060), || listens_on(&[5060]));
        assert_eq!(added, Some(both));
    }

    #[test]
    fn nothing_is_read_where_nothing_changes() {
        let read = || -> ListeningPorts { panic!("it costs time at a failover") };
        assert_eq!(change(&sip(5060), &sip(5060), read), None);
    }

    #[test]
    fn loopback_and_connected_sockets_serve_nobody() {
        let mut sockets = ListeningPorts::default();
        sockets.add(UDP, Protocol::Udp);
        assert_eq!(sockets.0, [("UDP", 5060)].into());
    }

    #[test]
    fn a_real_socket_is_found_by_its_port() {
        let socket = UdpSocket::bind("0.0.0.0:0").unwrap();
        let port = socket.local_addr().unwrap().port();
        assert!(ListeningPorts::read().contains(&sip(port)[0]));
    }
}
