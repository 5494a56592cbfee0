//! Receives Asterisk's SIP messages as HEP packets on loopback, passes them to the tracker, and forwards them to the user's own capture server.

use std::collections::BTreeSet;
use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::time::Duration;

use pbx_asterisk_config::{HEP_PORT, Snapshot, capture_server};
use pbx_call_state::{Tracker, hep};
use pbx_core::BootTime;
use pbx_support::clock::unix_time;
use rustix::net::sockopt::set_socket_recv_buffer_size_force;
use socket2::{Domain, SockFilter, Socket, Type};
use tokio::net::{UdpSocket, lookup_host};

/// With an ordinary buffer an eighth of the packets is lost at 50 new calls a second on a busy machine; with this none.
const BUFFER_BYTES: usize = 8 << 20;
const MAX_DATAGRAM_BYTES: usize = 1 << 16;
/// Datagrams read before yielding to other tasks.
const MAX_READS_PER_TURN: u32 = 64;
/// This machine's addresses are read again at most this often.
const ADDRESSES_INTERVAL: Duration = Duration::from_secs(1);
/// Retry interval for resolving the capture server's name.
const RESOLVE_RETRY_INTERVAL: Duration = Duration::from_secs(30);

/// The socket that receives HEP packets.
pub struct HepCapture {
    socket: Option<UdpSocket>,
    buffer: Vec<u8>,
    /// The forwarding socket and the capture server's address.
    server: Option<(UdpSocket, SocketAddr)>,
    addresses_at: Option<BootTime>,
}

impl HepCapture {
    /// If the port cannot be bound, calls are not tracked and everything else still works.
    pub fn open() -> Self {
        let opened = open().inspect_err(|error| {
            tracing::error!(port = HEP_PORT, %error, "cannot bind the HEP port, so calls are not tracked: free this UDP port on loopback, and restart the sidecar");
        });
        Self {
            socket: opened.ok(),
            buffer: vec![0; MAX_DATAGRAM_BYTES],
            server: None,
            addresses_at: None,
        }
    }

    pub fn is_open(&self) -> bool {
        self.socket.is_some()
    }

    /// Waits until the socket is readable.
    pub async fn wait(&self) {
        match &self.socket {
            Some(socket) if socket.readable().await.is_ok() => {}
            _ => std::future::pending().await,
        }
    }

    /// Sets the capture server that packets are forwarded to.
    pub fn set_server(&mut self, server: Option<SocketAddr>) {
        self.server = server.and_then(|server| {
            let any = SocketAddr::new(
                match server {
                    SocketAddr::V4(_) => Ipv4Addr::UNSPECIFIED.into(),
                    SocketAddr::V6(_) => std::net::Ipv6Addr::UNSPECIFIED.into(),
                },
                0,
            );
            let socket = std::net::UdpSocket::bind(any).and_then(|socket| {
                socket.set_nonblocking(true)?;
                UdpSocket::from_std(socket)
            });
            Some((socket.ok()?, server))
        });
    }

    /// Passes received datagrams to the tracker; returns their number.
    pub fn read(&mut self, now: BootTime, tracker: &mut Tracker) -> u32 {
        let Some(socket) = &self.socket else { return 0 };
        tracker.set_clock(unix_time().as_secs());
        for read in 0..MAX_READS_PER_TURN {
            let Ok(length) = socket.try_recv(&mut self.buffer) else {
                return read;
            };
            let packet = &self.buffer[..length];
            if let Some((from, server)) = &self.server {
                // Like Asterisk, drop a packet that cannot be sent at once.
                let _ = from.try_send_to(packet, *server);
            }
            let Ok(Some(decoded)) = hep::decode(packet) else {
                continue;
            };
            let is_due = |at: BootTime| now.since(at) >= ADDRESSES_INTERVAL;
            if !tracker.on_hep_packet(now, &decoded) && self.addresses_at.is_none_or(is_due) {
                self.addresses_at = Some(now);
                tracker.set_local_ips(local_ips());
                tracker.on_hep_packet(now, &decoded);
            }
        }
        MAX_READS_PER_TURN
    }
}

/// Resolves the user's capture server, retrying until that succeeds; `None` if none is configured.
pub async fn resolve_server(snapshot: &Snapshot) -> Option<SocketAddr> {
    let named = capture_server(snapshot).ok().flatten()?;
    loop {
        match lookup_host(&named).await {
            Ok(mut found) => return found.next(),
            Err(error) => {
                tracing::warn!(server = named, %error, "cannot resolve the capture server of hep.conf: HEP packets are not forwarded yet");
            }
        }
        tokio::time::sleep(RESOLVE_RETRY_INTERVAL).await;
    }
}

/// All addresses of this machine, VIPs included.
pub fn local_ips() -> BTreeSet<IpAddr> {
    let links = nix::ifaddrs::getifaddrs().into_iter().flatten();
    let addresses = links.filter_map(|link| {
        let address = link.address?;
        let ipv4 = address.as_sockaddr_in().map(|ipv4| ipv4.ip().into());
        ipv4.or_else(|| address.as_sockaddr_in6().map(|ipv6| ipv6.ip().into()))
    });
    addresses.collect()
}

fn open() -> io::Result<UdpSocket> {
    let socket = Socket::new(Domain::IPV4, Type::DGRAM, None)?;
    // Needs CAP_NET_ADMIN; without it the kernel's limit for everybody counts.
    if set_socket_recv_buffer_size_force(&socket, BUFFER_BYTES).is_err() {
        socket.set_recv_buffer_size(BUFFER_BYTES)?;
    }
    socket.attach_filter(&DROP_OWN_OPTIONS_FILTER)?;
    socket.bind(&SocketAddr::from((Ipv4Addr::LOCALHOST, HEP_PORT)).into())?;
    socket.set_nonblocking(true)?;
    UdpSocket::from_std(socket.into())
}

/// The sidecar's own OPTIONS would wake this thread twice a second. Their Call-IDs begin with `pbxh`. This is the Call-ID's offset, UDP header included, in
/// a HEP packet for IPv4 without a password.
const CALL_ID_OFFSET: u32 = 8 + 99;
const DROP_OWN_OPTIONS_FILTER: [SockFilter; 4] = {
    const LOAD_WORD: u16 = 0x20;
    const JUMP_IF_EQUAL: u16 = 0x15;
    const RETURN: u16 = 0x06;
    [
        SockFilter::new(LOAD_WORD, 0, 0, CALL_ID_OFFSET),
        SockFilter::new(JUMP_IF_EQUAL, 0, 1, u32::from_be_bytes(*b"pbxh")),
        SockFilter::new(RETURN, 0, 0, 0),
        SockFilter::new(RETURN, 0, 0, u32::MAX),
    ]
};
