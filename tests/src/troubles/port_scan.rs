//! What an office's network scanner sends to each port that pbx-ha has open: empty and short datagrams, and connections that end early.

use std::io::Write as _;
use std::net::{Ipv4Addr, SocketAddr, TcpStream, UdpSocket};
use std::thread::sleep;
use std::time::Duration;

use anyhow::{Result, ensure};

use super::by_dropping;
use crate::netns::{command_in, run_in};
use crate::progress::output_of;
use crate::site::{Heal, Site};

/// More than any header that a program reads before it has checked the sender.
const MAX_DATAGRAM_BYTES: u8 = 100;
const REQUESTS: [&[u8]; 4] = [b"", b"\r\n\r\n", b"GET / HTTP/1.0\r\n\r\n", &[0; 32]];

pub(super) fn scan(site: &dyn Site, node: usize) -> Result<Heal<'_>> {
    let namespace = site.namespace(node)?;
    let listed = output_of(command_in(&namespace, "ss").arg("-Hlntup"))?;
    let own = listed.lines().filter(|line| line.contains("((\"pbx-"));
    let sockets: Vec<_> = own.filter_map(protocol_and_address).collect();
    ensure!(!sockets.is_empty(), "no program of pbx-ha listens there");
    run_in(&namespace, || {
        for &(protocol, address) in &sockets {
            // Another trouble may have closed the port.
            let _ = match protocol {
                "udp" => send_datagrams(address),
                _ => send_requests(address),
            };
        }
    })?;
    Ok(by_dropping(()))
}

/// From a line of `ss`, with the IPv4 address at which the node itself reaches the socket.
fn protocol_and_address(line: &str) -> Option<(&str, SocketAddr)> {
    let mut fields = line.split_whitespace();
    let (protocol, (host, port)) = (fields.next()?, fields.nth(3)?.rsplit_once(':')?);
    let ip = match host {
        "*" | "0.0.0.0" | "[::]" => Ipv4Addr::LOCALHOST,
        _ => host.parse().ok()?,
    };
    Some((protocol, SocketAddr::from((ip, port.parse().ok()?))))
}

fn send_datagrams(address: SocketAddr) -> std::io::Result<()> {
    let socket = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0))?;
    for length in 0..MAX_DATAGRAM_BYTES {
        socket.send_to(&vec![length; length.into()], address)?;
        sleep(Duration::from_millis(5));
    }
    Ok(())
}

fn send_requests(address: SocketAddr) -> std::io::Result<()> {
    for request in REQUESTS {
        TcpStream::connect_timeout(&address, Duration::from_millis(200))?.write_all(request)?;
    }
    Ok(())
}
