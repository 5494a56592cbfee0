//! Simulates other machines on a floating address's LAN: conflicting claims, ARP requests and SIP probes.

use std::collections::BTreeSet;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, SocketAddrV6, UdpSocket};
use std::os::fd::AsRawFd;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use nix::sys::socket::{AddressFamily, LinkAddr, MsgFlags, SockFlag, SockType, bind, send, socket};
use socket2::{Domain, Protocol, Socket, Type};

use crate::netns::{HOST_LINK, Host, run_in};
use crate::probe::sip::{answered_number, options};

const BROADCAST: [u8; 6] = [0xff; 6];
const ARP: u16 = 0x0806;
const ARP_REPLY: [u8; 2] = [0, 2];
const ALL_NODES: Ipv6Addr = Ipv6Addr::new(0xff02, 0, 0, 0, 0, 0, 0, 1);
const SIP: u16 = 5060;
/// The interval between requests.
const INTERVAL: Duration = Duration::from_millis(50);

/// Makes `host` falsely claim `ip` once, by gratuitous ARP or an unsolicited neighbour advertisement.
pub fn claim(host: &Host, ip: IpAddr) -> Result<()> {
    let hardware = host.mac();
    run_in(&host.path(), || match ip {
        IpAddr::V4(ip) => broadcast(&arp_request(hardware, ip, ip)),
        IpAddr::V6(ip) => advertise(hardware, ip),
    })?
    .with_context(|| format!("claim {ip}"))
}

/// The MAC addresses that answer repeated ARP requests for `ip` during `time`.
pub fn who_has(host: &Host, ip: Ipv4Addr, time: Duration) -> Result<BTreeSet<[u8; 6]>> {
    let request = arp_request(host.mac(), host.address, ip);
    run_in(&host.path(), || {
        let protocol = Protocol::from(i32::from(ARP.to_be()));
        let answers = Socket::new(Domain::PACKET, Type::RAW, Some(protocol))?;
        answers.set_read_timeout(Some(INTERVAL))?;
        let (mut found, begun) = (BTreeSet::new(), Instant::now());
        while begun.elapsed() < time {
            broadcast(&request)?;
            let asked = Instant::now();
            while asked.elapsed() < INTERVAL {
                found.extend(answer(&answers, ip));
            }
        }
        io::Result::Ok(found)
    })?
    .with_context(|| format!("ask who has {ip}"))
}

/// The time until `ip` answers repeated SIP requests from `host`, which relies on its neighbour cache as a phone would.
pub fn wait_answered(host: &Host, ip: IpAddr, limit: Duration) -> Result<Duration> {
    let any: IpAddr = match ip {
        IpAddr::V4(_) => Ipv4Addr::UNSPECIFIED.into(),
        IpAddr::V6(_) => Ipv6Addr::UNSPECIFIED.into(),
    };
    let phone = run_in(&host.path(), || UdpSocket::bind((any, 0)))??;
    phone.set_read_timeout(Some(INTERVAL))?;
    let (begun, to) = (Instant::now(), SocketAddr::from((ip, SIP)));
    phone.connect(to).context("name who is asked")?;
    let (from, run) = (phone.local_addr()?, u64::from(std::process::id()));
    let mut buffer = [0; 2048];
    for number in 0.. {
        let asked = Instant::now();
        // Sending fails while the address cannot be resolved.
        phone.send(options(run, number, from, to).as_bytes()).ok();
        while asked.elapsed() < INTERVAL {
            let received = phone.recv(&mut buffer).unwrap_or(0);
            if answered_number(run, &buffer[..received]).is_some() {
                return Ok(begun.elapsed());
            }
        }
        if begun.elapsed() > limit {
            break;
        }
    }
    bail!("{ip} did not answer {} within {limit:?}", host.namespace)
}

fn arp_request(hardware: [u8; 6], from: Ipv4Addr, asked: Ipv4Addr) -> Vec<u8> {
    const ETHERNET_IPV4_REQUEST: [u8; 8] = [0, 1, 8, 0, 6, 4, 0, 1];
    [
        &BROADCAST[..],
        &hardware,
        &ARP.to_be_bytes(),
        &ETHERNET_IPV4_REQUEST,
        &hardware,
        &from.octets(),
        &[0; 6],
        &asked.octets(),
    ]
    .concat()
}

fn broadcast(frame: &[u8]) -> io::Result<()> {
    let socket = socket(
        AddressFamily::Packet,
        SockType::Raw,
        SockFlag::SOCK_CLOEXEC,
        None,
    )?;
    bind(socket.as_raw_fd(), &host_link()?)?;
    send(socket.as_raw_fd(), frame, MsgFlags::empty())?;
    Ok(())
}

fn host_link() -> io::Result<LinkAddr> {
    let found = nix::ifaddrs::getifaddrs()?
        .filter(|entry| entry.interface_name == HOST_LINK)
        .find_map(|entry| entry.address?.as_link_addr().copied());
    found.ok_or_else(|| io::Error::other("the host has no link"))
}

/// Reads one frame and returns the sender's MAC address if it is an ARP reply for `ip`.
fn answer(socket: &Socket, ip: Ipv4Addr) -> Option<[u8; 6]> {
    let mut buffer = [0; 128];
    let length = io::Read::read(&mut &*socket, &mut buffer).ok()?;
    let frame = &buffer[..length];
    let is_answer = frame.get(20..22)? == ARP_REPLY && frame.get(28..32)? == ip.octets();
    is_answer.then(|| frame[22..28].try_into().expect("six bytes"))
}

fn advertise(hardware: [u8; 6], ip: Ipv6Addr) -> io::Result<()> {
    const OVERRIDE: u8 = 0x20;
    let index = host_link()?.ifindex() as u32;
    let socket = Socket::new(Domain::IPV6, Type::RAW, Some(Protocol::ICMPV6))?;
    socket.set_multicast_if_v6(index)?;
    // Receivers discard neighbour advertisements with any other hop limit.
    socket.set_multicast_hops_v6(255)?;
    let head = [136, 0, 0, 0, OVERRIDE, 0, 0, 0];
    let message = [&head[..], &ip.octets(), &[2, 1], &hardware].concat();
    let to = SocketAddrV6::new(ALL_NODES, 0, 0, index);
    socket.send_to(&message, &to.into()).map(drop)
}
