//! Raw sockets that get a copy of the packets to some ports, once these have passed the fence.

use std::io;
use std::net::IpAddr;
use std::ops::RangeInclusive;
use std::task::Poll;

use socket2::{Protocol, SockFilter};
use tokio::net::UdpSocket;

use crate::sip_sender::{UDP_HEADER_BYTES, open_raw};

/// The longest IPv4 header, UDP's, and the beginning of the payload.
const CAPTURED_BYTES: usize = 96;
/// Datagrams read before yielding to other tasks.
const MAX_READS_PER_TURN: usize = 64;

/// It is read as a datagram socket is. Of TCP it gets only the segments with SYN.
pub fn open_filtered(
    ip: IpAddr,
    protocol: Protocol,
    ports: &[RangeInclusive<u16>],
) -> io::Result<UdpSocket> {
    let socket = open_raw(ip, protocol)?;
    socket.attach_filter(&filter(ip, protocol, ports))?;
    UdpSocket::from_std(socket.into())
}

/// Waits until one of the sockets is readable.
pub async fn wait_readable(sockets: &[UdpSocket]) {
    std::future::poll_fn(|context| {
        let mut ready = sockets.iter().map(|it| it.poll_recv_ready(context));
        ready
            .find(Poll::is_ready)
            .unwrap_or(Poll::Pending)
            .map(drop)
    })
    .await;
}

/// Gives `take` the sender, the destination port and the beginning of each datagram that waits.
pub fn read_datagrams(sockets: &[UdpSocket], mut take: impl FnMut(IpAddr, u16, &[u8])) {
    let mut packet = [0; CAPTURED_BYTES];
    for socket in sockets {
        for _ in 0..MAX_READS_PER_TURN {
            let Ok((length, from)) = socket.try_recv_from(&mut packet) else {
                break;
            };
            // Only IPv4 delivers its header (raw(7), ipv6(7)).
            let header_words = if from.is_ipv4() { packet[0] & 0xf } else { 0 };
            let datagram = packet.get(usize::from(header_words) * 4..length);
            if let Some((header, payload)) =
                datagram.and_then(|it| it.split_at_checked(UDP_HEADER_BYTES))
            {
                take(
                    from.ip(),
                    u16::from_be_bytes([header[2], header[3]]),
                    payload,
                );
            }
        }
    }
}

/// Accepts the packets to `ports`. The machine's own address also gets heartbeats, and all traffic of an overlay network.
fn filter(ip: IpAddr, protocol: Protocol, ports: &[RangeInclusive<u16>]) -> Vec<SockFilter> {
    const LOAD_IPV4_HEADER_LENGTH: u16 = 0xb1;
    const LOAD_INDEX: u16 = 0x01;
    const LOAD_HALF_WORD_AT_INDEX: u16 = 0x48;
    const JUMP_IF_AT_LEAST: u16 = 0x35;
    const JUMP_IF_ABOVE: u16 = 0x25;
    const JUMP_IF_SET: u16 = 0x45;
    const RETURN: u16 = 0x06;
    const DESTINATION_PORT_OFFSET: u32 = 2;
    const TCP_FLAGS_OFFSET: u32 = 12;
    const SYN: u32 = 2;
    let find_header = if ip.is_ipv4() {
        LOAD_IPV4_HEADER_LENGTH
    } else {
        LOAD_INDEX
    };
    let mut program = vec![SockFilter::new(find_header, 0, 0, 0)];
    if protocol == Protocol::TCP {
        program.extend([
            SockFilter::new(LOAD_HALF_WORD_AT_INDEX, 0, 0, TCP_FLAGS_OFFSET),
            SockFilter::new(JUMP_IF_SET, 1, 0, SYN),
            SockFilter::new(RETURN, 0, 0, 0),
        ]);
    }
    program.push(SockFilter::new(
        LOAD_HALF_WORD_AT_INDEX,
        0,
        0,
        DESTINATION_PORT_OFFSET,
    ));
    for range in ports {
        program.extend([
            SockFilter::new(JUMP_IF_AT_LEAST, 0, 2, (*range.start()).into()),
            SockFilter::new(JUMP_IF_ABOVE, 1, 0, (*range.end()).into()),
            SockFilter::new(RETURN, 0, 0, u32::MAX),
        ]);
    }
    program.push(SockFilter::new(RETURN, 0, 0, 0));
    program
}
