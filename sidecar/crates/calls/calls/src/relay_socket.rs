//! The relay's UDP port, which receives from Asterisk and from the phones of recovered calls.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use pbx_call_state::Tracker;
use pbx_call_state::relay::OutgoingMessage;
use pbx_core::BootTime;
use pbx_fence_requests::RELAY_PORT;
use socket2::{Domain, SockRef, Socket, Type};
use tokio::net::UdpSocket;

const MAX_DATAGRAM_BYTES: usize = 1 << 16;
/// Datagrams read before yielding to other tasks.
const MAX_READS_PER_TURN: usize = 64;

/// The relay's socket; absent if recovery is off.
pub struct RelaySocket {
    socket: Option<UdpSocket>,
    buffer: Vec<u8>,
}

impl RelaySocket {
    pub fn open(addresses: &[IpAddr]) -> Self {
        let open = || UdpSocket::from_std(bind(addresses, Type::DGRAM)?.into());
        let opened = (!addresses.is_empty()).then(open).transpose().inspect_err(|error| {
            tracing::error!(port = RELAY_PORT, %error, "cannot bind the relay's UDP port, so calls are not recovered: free the port, and restart the sidecar");
        });
        let socket = opened.ok().flatten();
        Self {
            buffer: vec![
                0;
                if socket.is_some() {
                    MAX_DATAGRAM_BYTES
                } else {
                    0
                }
            ],
            socket,
        }
    }

    /// Sends from the relay's own port. A datagram that cannot leave is lost, and SIP repeats it.
    pub fn send(&self, outgoing: &OutgoingMessage) {
        if let Some(socket) = &self.socket {
            let _ = SockRef::from(socket).send_to(&outgoing.message.bytes(), &outgoing.to.into());
        }
    }

    /// Sends the fence one of the relay's requests. Its rule drops the datagram, which the sender sees as an error.
    pub fn ask_fence(request: &[u8], port: u16) {
        let socket = std::net::UdpSocket::bind((Ipv4Addr::LOCALHOST, 0));
        let _ = socket.and_then(|it| it.send_to(request, (Ipv4Addr::LOCALHOST, port)));
    }

    /// Waits until the socket is readable.
    pub async fn wait(&self) {
        match &self.socket {
            Some(socket) if socket.readable().await.is_ok() => {}
            _ => std::future::pending().await,
        }
    }

    /// Passes received datagrams to the tracker.
    pub fn read(&mut self, now: BootTime, tracker: &mut Tracker) {
        let Some(socket) = &self.socket else { return };
        for _ in 0..MAX_READS_PER_TURN {
            let Ok((length, from)) = socket.try_recv_from(&mut self.buffer) else {
                return;
            };
            tracker.on_datagram(now, canonical(from), &self.buffer[..length]);
        }
    }
}

/// A socket on the relay's port, for the families of `addresses`. A machine may have IPv6 turned off.
pub fn bind(addresses: &[IpAddr], kind: Type) -> io::Result<Socket> {
    let has_ipv6 = addresses.iter().any(IpAddr::is_ipv6);
    let any: IpAddr = if has_ipv6 {
        Ipv6Addr::UNSPECIFIED.into()
    } else {
        Ipv4Addr::UNSPECIFIED.into()
    };
    let address = SocketAddr::new(any, RELAY_PORT);
    let socket = Socket::new(Domain::for_address(address), kind.nonblocking(), None)?;
    if has_ipv6 {
        socket.set_only_v6(false)?;
    }
    // The connections of a restarted sidecar linger.
    socket.set_reuse_address(kind == Type::STREAM)?;
    socket.bind(&address.into())?;
    Ok(socket)
}

/// An IPv4 address as such, also when an IPv6 socket reports it.
pub fn canonical(address: SocketAddr) -> SocketAddr {
    SocketAddr::new(address.ip().to_canonical(), address.port())
}
