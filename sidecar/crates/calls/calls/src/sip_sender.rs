//! Sends SIP on behalf of a dead Asterisk, from the address and port that phones know, so that NAT and firewalls let it pass.
//!
//! The new Asterisk owns that port, so the message is sent by a raw socket. Asterisk ignores the response, and the sidecar sees its HEP packet. A sidecar
//! that may not open raw sockets (mode Pod) sends and receives on a port of its own.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use pbx_call_state::hep::HepPacket;
use pbx_call_state::relay::OutgoingMessage;
use pbx_call_state::resets::SocketPair;
use pbx_call_state::{Leg, Tracker};
use pbx_core::BootTime;
use socket2::{Domain, Protocol, SockFilter, Socket, Type};
use tokio::net::UdpSocket;

const MAX_RESPONSE_BYTES: usize = 1 << 16;
const TCP: u8 = 6;
const UDP: u8 = 17;
pub const UDP_HEADER_BYTES: usize = 8;
/// A filter that drops everything: a raw socket would otherwise get a copy of each incoming datagram.
const DROP_ALL_FILTER: [SockFilter; 1] = [SockFilter::new(0x06, 0, 0, 0)];

/// The sockets for sending to phones.
pub struct SipSender {
    /// The VIPs, or the machine's own address behind fenced ports.
    vips: Vec<IpAddr>,
    /// The raw socket, with its source address.
    raw: Option<(IpAddr, Socket)>,
    /// The fallback socket, on its own port.
    fallback: Option<UdpSocket>,
    has_warned: bool,
}

impl SipSender {
    pub fn new(vips: Vec<IpAddr>) -> Self {
        Self {
            vips,
            raw: None,
            fallback: None,
            has_warned: false,
        }
    }

    /// Sends the request that ends a leg, once.
    pub fn send_teardown(&mut self, leg: &Leg) {
        let result = match self.send_from_asterisk_port(leg) {
            Err(error) if error.kind() == io::ErrorKind::PermissionDenied => {
                self.send_from_own_port(leg)
            }
            result => result,
        };
        if let Err(error) = result
            && !std::mem::replace(&mut self.has_warned, true)
        {
            tracing::warn!(to = %leg.next_hop, %error, "cannot send the request that ends a lost call or subscription");
        }
    }

    /// Waits for a response on the fallback socket.
    pub async fn wait(&self) {
        match &self.fallback {
            Some(socket) if socket.readable().await.is_ok() => {}
            _ => std::future::pending().await,
        }
    }

    /// Passes the responses on the fallback socket to the tracker.
    pub fn read(&self, now: BootTime, tracker: &mut Tracker) {
        let Some(socket) = &self.fallback else { return };
        let mut buffer = vec![0; MAX_RESPONSE_BYTES];
        while let Ok((length, from)) = socket.try_recv_from(&mut buffer) {
            let response = HepPacket {
                is_udp: true,
                from,
                to: SocketAddr::from((Ipv4Addr::LOCALHOST, 0)),
                message: &buffer[..length],
            };
            tracker.on_response(now, &response);
        }
    }

    fn send_from_asterisk_port(&mut self, leg: &Leg) -> io::Result<()> {
        let source = SocketAddr::new(
            self.source(leg.local_address.ip(), leg.next_hop)?,
            leg.local_address.port(),
        );
        let socket = self.raw_socket(source.ip())?;
        send(socket, source, leg.next_hop, &leg.teardown_message(source))
    }

    /// Sends a relayed message, from Asterisk's address or the relay's.
    pub fn send_raw(&mut self, outgoing: &OutgoingMessage) {
        let result = self.raw_socket(outgoing.from.ip());
        let result = result.and_then(|socket| {
            send(
                socket,
                outgoing.from,
                outgoing.to,
                &outgoing.message.bytes(),
            )
        });
        if let Err(error) = result
            && !std::mem::replace(&mut self.has_warned, true)
        {
            tracing::warn!(to = %outgoing.to, %error, "cannot send a relayed SIP message: a call is not recovered");
        }
    }

    /// Gives this node's Asterisk a datagram as if a phone had sent it: Asterisk identifies trunks by the source address, and responds there.
    pub fn replay(&mut self, outgoing: &OutgoingMessage) {
        if let Err(error) = send_with_ip_header(outgoing)
            && !std::mem::replace(&mut self.has_warned, true)
        {
            tracing::warn!(from = %outgoing.from, %error, "cannot pass a phone's request on to Asterisk: a ringing call or a transfer fails");
        }
    }

    /// A phone does not notice that its PBX's machine is gone until it sends something. It answers a segment with a wrong number by an ACK (RFC 9293,
    /// 3.10.7.4), and this machine, which does not know the connection, answers that by a reset. Linux's NAT drops most such segments, but lets a
    /// SYN-ACK pass, so each is sent in both forms.
    pub fn reset_connection(&self, (local, remote): SocketPair) -> io::Result<()> {
        const ACK: u8 = 0x10;
        const SYN: u8 = 0x02;
        if self.vips.is_empty() {
            return Ok(());
        }
        let (from, port, to) = (self.source(local.ip(), remote)?, local.port(), remote.ip());
        let segments = [ACK, SYN | ACK].map(|flags| {
            // Sequence and acknowledgement numbers, header length, flags, window, checksum and urgent pointer.
            let tail = [0, 0, 0, 0, 0, 0, 0, 0, 0x50, flags, 4, 0, 0, 0, 0, 0];
            let mut segment =
                [&port.to_be_bytes()[..], &remote.port().to_be_bytes(), &tail].concat();
            let sum = checksum_between(from, to, TCP, &segment);
            segment[16..18].copy_from_slice(&sum);
            segment
        });
        let (socket, to) = (
            open_raw(from, Protocol::TCP)?,
            SocketAddr::new(to, 0).into(),
        );
        let sent = segments.map(|segment| socket.send_to(&segment, &to));
        sent.into_iter().try_for_each(|result| result.map(drop))
    }

    fn raw_socket(&mut self, ip: IpAddr) -> io::Result<&Socket> {
        let open = match self.raw.take() {
            Some((known, socket)) if known == ip => socket,
            _ => open_raw(ip, Protocol::UDP)?,
        };
        Ok(&self.raw.insert((ip, open)).1)
    }

    fn send_from_own_port(&mut self, leg: &Leg) -> io::Result<()> {
        let socket = if let Some(socket) = self.fallback.take() {
            socket
        } else {
            let socket = std::net::UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0))?;
            socket.set_nonblocking(true)?;
            UdpSocket::from_std(socket)?
        };
        let port = socket.local_addr()?.port();
        let source = SocketAddr::new(preferred_source(leg.next_hop)?, port);
        // Past tokio, which refuses to write to a new socket until it has polled it.
        let result = socket2::SockRef::from(&socket)
            .send_to(&leg.teardown_message(source), &leg.next_hop.into());
        self.fallback = Some(socket);
        result.map(drop)
    }

    /// The address that the phone knows, if it has moved here; or the VIP, or else what the route prefers, as Asterisk does.
    fn source(&self, known: IpAddr, remote: SocketAddr) -> io::Result<IpAddr> {
        let is_same_family = |ip: &&IpAddr| ip.is_ipv4() == remote.is_ipv4();
        if is_same_family(&&known) && std::net::UdpSocket::bind((known, 0)).is_ok() {
            return Ok(known);
        }
        let vip = self.vips.iter().find(is_same_family);
        vip.map_or_else(|| preferred_source(remote), |ip| Ok(*ip))
    }
}

fn preferred_source(hop: SocketAddr) -> io::Result<IpAddr> {
    let any: IpAddr = if hop.is_ipv4() {
        Ipv4Addr::UNSPECIFIED.into()
    } else {
        Ipv6Addr::UNSPECIFIED.into()
    };
    let socket = std::net::UdpSocket::bind((any, 0))?;
    socket.connect(hop)?;
    Ok(socket.local_addr()?.ip())
}

/// A raw socket at this address that receives nothing.
pub fn open_raw(source: IpAddr, protocol: Protocol) -> io::Result<Socket> {
    let domain = if source.is_ipv4() {
        Domain::IPV4
    } else {
        Domain::IPV6
    };
    let socket = Socket::new(domain, Type::RAW, Some(protocol))?;
    socket.attach_filter(&DROP_ALL_FILTER)?;
    socket.bind(&SocketAddr::new(source, 0).into())?;
    socket.set_nonblocking(true)?;
    Ok(socket)
}

fn send(socket: &Socket, from: SocketAddr, to: SocketAddr, text: &[u8]) -> io::Result<()> {
    let datagram = datagram(from, to, text);
    // The port is in the UDP header.
    let destination = SocketAddr::new(to.ip(), 0);
    socket.send_to(&datagram, &destination.into()).map(drop)
}

/// IPv4 only. The kernel fills in length, identification and checksum (raw(7)).
fn send_with_ip_header(
    OutgoingMessage {
        from, to, message, ..
    }: &OutgoingMessage,
) -> io::Result<()> {
    const HEADER: [u8; 12] = [0x45, 0, 0, 0, 0, 0, 0, 0, 64, UDP, 0, 0];
    let socket = Socket::new(Domain::IPV4, Type::RAW.nonblocking(), Some(Protocol::UDP))?;
    socket.set_header_included_v4(true)?;
    let packet = [
        HEADER.into(),
        octets(from.ip()),
        octets(to.ip()),
        datagram(*from, *to, &message.bytes()),
    ];
    socket
        .send_to(&packet.concat(), &SocketAddr::new(to.ip(), 0).into())
        .map(drop)
}

/// UDP's header and the text (RFC 768).
fn datagram(from: SocketAddr, to: SocketAddr, text: &[u8]) -> Vec<u8> {
    let length = (UDP_HEADER_BYTES + text.len()) as u16;
    let mut datagram = Vec::with_capacity(length.into());
    datagram.extend(from.port().to_be_bytes());
    datagram.extend(to.port().to_be_bytes());
    datagram.extend(length.to_be_bytes());
    datagram.extend([0, 0]);
    datagram.extend(text);
    let sum = checksum_between(from.ip(), to.ip(), UDP, &datagram);
    datagram[6..8].copy_from_slice(&sum);
    datagram
}

/// The checksum of a UDP or TCP packet, with its pseudo-header.
fn checksum_between(from: IpAddr, to: IpAddr, protocol: u8, packet: &[u8]) -> [u8; 2] {
    let length = (packet.len() as u16).to_be_bytes();
    checksum(
        &[
            &octets(from)[..],
            &octets(to),
            &[0, protocol],
            &length,
            packet,
        ]
        .concat(),
    )
    .to_be_bytes()
}

fn octets(ip: IpAddr) -> Vec<u8> {
    match ip {
        IpAddr::V4(ip) => ip.octets().into(),
        IpAddr::V6(ip) => ip.octets().into(),
    }
}

/// The UDP checksum. Never zero, which means "no checksum".
fn checksum(bytes: &[u8]) -> u16 {
    let words = bytes.chunks(2).map(|pair| {
        let second = pair.get(1).copied().unwrap_or_default();
        u32::from(u16::from_be_bytes([pair[0], second]))
    });
    let mut sum: u32 = words.sum();
    while sum > 0xffff {
        sum = (sum >> 16) + (sum & 0xffff);
    }
    match !(sum as u16) {
        0 => 0xffff,
        sum => sum,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_datagram_is_as_the_kernel_would_make_it() {
        let (from, to) = (
            "192.0.2.1:5060".parse().unwrap(),
            "192.0.2.2:5062".parse().unwrap(),
        );
        let datagram = datagram(from, to, b"odd");
        assert_eq!(datagram[..6], [0x13, 0xc4, 0x13, 0xc6, 0, 11]);
        // With its own checksum, everything sums to zero.
        let mut summed = [octets(from.ip()), octets(to.ip())].concat();
        summed.extend([0, UDP, 0, 11]);
        summed.extend(&datagram);
        assert_eq!(checksum(&summed), 0xffff);
    }
}
