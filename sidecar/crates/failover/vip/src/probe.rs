//! Asks the neighbours whether one of them has a floating address: by ARP probes (RFC 5227, 2.1.1) and neighbour solicitations (RFC 4861, 4.3).
//! Neither names that address as its sender, so they pass a shut fence and teach nobody anything.

use std::io;
use std::net::{IpAddr, Ipv6Addr, SocketAddrV6};
use std::time::Duration;

use tokio::time::{Instant, timeout_at};

use super::address::Link;
use super::announce::{Message, arp_frame, open_arp, open_icmpv6};
use super::conflict::{Claim, ConflictWatch};
use super::network::is_own_link;
use super::plan::Vip;

const PROBES: usize = 3;
/// Less than the RFC's second: the cluster's first start waits for them.
const PROBE_INTERVAL: Duration = Duration::from_millis(200);

/// The machine that answers for `vip`, unless it also answers for one of the cluster's `own` addresses.
pub(super) async fn other_holder(
    vip: &Vip,
    link: &Link,
    own: &[IpAddr],
) -> io::Result<Option<Claim>> {
    let watch = ConflictWatch::open(link)?;
    let holders = ask(&watch, vip, link, &[vip.ip]).await?;
    if holders.is_empty() {
        return Ok(None);
    }
    let nodes = ask(&watch, vip, link, own).await?;
    let is_own = |mac| is_own_link(mac) || nodes.iter().any(|node| node.mac == mac);
    Ok(holders.into_iter().find(|holder| !is_own(holder.mac)))
}

async fn ask(
    watch: &ConflictWatch,
    vip: &Vip,
    link: &Link,
    ips: &[IpAddr],
) -> io::Result<Vec<Claim>> {
    const MAX_CLAIMS: usize = 64;
    let probes = ips.iter().map(|ip| open(&vip.interface, link, *ip));
    let (probes, mut claims) = (probes.collect::<io::Result<Vec<_>>>()?, Vec::new());
    for _ in 0..PROBES {
        for probe in &probes {
            // As a probe that the network has lost.
            let _ = probe.send();
        }
        let until = Instant::now() + PROBE_INTERVAL;
        while Instant::now() < until
            && let Ok(claim) = timeout_at(until, watch.next()).await
        {
            let claim = claim?;
            if ips.contains(&claim.ip) && !claims.contains(&claim) && claims.len() < MAX_CLAIMS {
                claims.push(claim);
            }
        }
    }
    Ok(claims)
}

fn open(interface: &str, link: &Link, ip: IpAddr) -> io::Result<Message> {
    const NEIGHBOUR_SOLICITATION: u8 = 135;
    const SOURCE_LINK_LAYER: [u8; 2] = [1, 1];
    const SOLICITED_NODES: Ipv6Addr = Ipv6Addr::new(0xff02, 0, 0, 0, 0, 1, 0xff00, 0);
    let mac = link.mac.ok_or(io::ErrorKind::Unsupported)?;
    match ip {
        IpAddr::V4(ip) => {
            let mut frame = arp_frame(ip, mac);
            frame[28..32].fill(0);
            open_arp(interface, frame)
        }
        IpAddr::V6(ip) => {
            let mut message = [0; 32];
            message[0] = NEIGHBOUR_SOLICITATION;
            message[8..24].copy_from_slice(&ip.octets());
            message[24..26].copy_from_slice(&SOURCE_LINK_LAYER);
            message[26..32].copy_from_slice(&mac);
            let group = SOLICITED_NODES | (ip & Ipv6Addr::from_bits(0xff_ffff));
            Ok(Message::Icmpv6 {
                socket: open_icmpv6(link.index)?,
                to: SocketAddrV6::new(group, 0, 0, link.index),
                message,
            })
        }
    }
}
