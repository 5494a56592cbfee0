//! The open TCP connections of this network namespace, whichever program has them. Reading the kernel's table takes milliseconds.

use std::io::{BufRead, BufReader};
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};

/// ESTABLISHED and SYN-RECEIVED, as the kernel prints them.
const OPEN_STATES: [&str; 2] = ["01", "03"];

/// The local and the remote address of each.
pub fn connections() -> impl Iterator<Item = (SocketAddr, SocketAddr)> {
    rows().filter_map(|row| open_connection(&row))
}

/// Both ends of the connections that have sent a segment again at least `times` times in a row, and have had no acknowledgement.
pub fn retransmitting(times: u32) -> impl Iterator<Item = (SocketAddr, SocketAddr)> {
    let unanswered = rows().filter(move |row| retransmissions(row) >= Some(times));
    unanswered.filter_map(|row| open_connection(&row))
}

/// A socket for IPv6 has IPv4 connections too, and a kernel may lack that table.
#[expect(
    clippy::disallowed_methods,
    reason = "Asterisk cannot change these paths"
)]
fn rows() -> impl Iterator<Item = String> {
    let tables = ["/proc/net/tcp", "/proc/net/tcp6"]
        .into_iter()
        .flat_map(std::fs::File::open);
    tables.flat_map(|table| BufReader::new(table).lines().map_while(Result::ok))
}

/// The column `retrnsmt`.
fn retransmissions(row: &str) -> Option<u32> {
    u32::from_str_radix(row.split_ascii_whitespace().nth(6)?, 16).ok()
}

fn open_connection(row: &str) -> Option<(SocketAddr, SocketAddr)> {
    let mut columns = row.split_ascii_whitespace().skip(1);
    let (local, remote) = (columns.next()?, columns.next()?);
    if !OPEN_STATES.contains(&columns.next()?) {
        return None;
    }
    address(local).zip(address(remote))
}

/// The kernel prints an address as words of 32 bits, each in the machine's byte order.
fn address(text: &str) -> Option<SocketAddr> {
    let (ip, port) = text.split_once(':')?;
    let word = |at: usize| {
        Some(
            u32::from_str_radix(ip.get(at..at + 8)?, 16)
                .ok()?
                .to_ne_bytes(),
        )
    };
    let ip = if ip.len() == 8 {
        Ipv4Addr::from(word(0)?).into()
    } else {
        let bytes: [u8; 16] = [word(0)?, word(8)?, word(16)?, word(24)?]
            .as_flattened()
            .try_into()
            .ok()?;
        Ipv6Addr::from(bytes).to_canonical()
    };
    Some(SocketAddr::new(ip, u16::from_str_radix(port, 16).ok()?))
}
