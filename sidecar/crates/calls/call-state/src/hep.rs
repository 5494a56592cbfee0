//! HEP version 3, as Asterisk's `res_hep` sends it: one captured message, with its source and destination.
//!
//! A packet is `HEP3`, its length, and chunks, each of a vendor, a kind, its length (these six bytes included) and its value.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use thiserror::Error;

use crate::message::first_message_length;

const MAGIC: &[u8] = b"HEP3";
const HEADER_BYTES: usize = 6;
/// Vendor ID of the generic chunks.
const GENERIC_VENDOR: u16 = 0;
const UDP: u8 = 17;
const SIP: u8 = 1;

/// A message that went to or from the PBX.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HepPacket<'a> {
    /// Whether the transport is UDP.
    pub is_udp: bool,
    /// Source address.
    pub from: SocketAddr,
    /// Destination address.
    pub to: SocketAddr,
    /// The raw SIP message.
    pub message: &'a [u8],
}

impl<'a> HepPacket<'a> {
    /// The complete messages in the packet. For each message on a connection, Asterisk captures all the bytes that it has read at once.
    pub fn messages(&self) -> impl Iterator<Item = &'a [u8]> + use<'a> {
        let (mut rest, is_udp) = (self.message, self.is_udp);
        std::iter::from_fn(move || {
            let length = if is_udp {
                rest.len()
            } else {
                first_message_length(rest)?
            };
            rest.split_off(..length).filter(|first| !first.is_empty())
        })
    }
}

/// Why a HEP packet cannot be decoded.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum HepError {
    /// Another protocol.
    #[error("not HEP version 3")]
    NotHep,
    /// A length that leads beyond the packet's end.
    #[error("a HEP packet that was cut off")]
    Truncated,
    /// An address, a port or the message is missing.
    #[error("a HEP packet without {0}")]
    Missing(&'static str),
}

/// Decodes a packet; `None` if the payload is not SIP (RTCP, for example).
pub fn decode(packet: &[u8]) -> Result<Option<HepPacket<'_>>, HepError> {
    let (head, _) = packet
        .split_at_checked(HEADER_BYTES)
        .ok_or(HepError::NotHep)?;
    let length = head.strip_prefix(MAGIC).ok_or(HepError::NotHep)?;
    let length = usize::from(read_u16(length).ok_or(HepError::NotHep)?);
    let mut rest = packet
        .get(HEADER_BYTES..length)
        .ok_or(HepError::Truncated)?;
    let mut chunks = Chunks::default();
    while !rest.is_empty() {
        let length = rest
            .get(4..6)
            .and_then(read_u16)
            .ok_or(HepError::Truncated)?;
        let chunk = rest.get(..usize::from(length)).ok_or(HepError::Truncated)?;
        let value = chunk.get(HEADER_BYTES..).ok_or(HepError::Truncated)?;
        if read_u16(&chunk[..2]) == Some(GENERIC_VENDOR) {
            chunks.set(read_u16(&chunk[2..4]).unwrap_or_default(), value);
        }
        rest = &rest[chunk.len()..];
    }
    if chunks.kind != Some(SIP) {
        return Ok(None);
    }
    let at = |address: Option<IpAddr>, port: Option<u16>, what| {
        let both = address.zip(port).ok_or(HepError::Missing(what));
        both.map(|(address, port)| SocketAddr::new(address, port))
    };
    Ok(Some(HepPacket {
        is_udp: chunks.protocol.is_none_or(|protocol| protocol == UDP),
        from: at(chunks.from, chunks.from_port, "its source")?,
        to: at(chunks.to, chunks.to_port, "its destination")?,
        message: chunks.message.ok_or(HepError::Missing("a message"))?,
    }))
}

#[derive(Default)]
struct Chunks<'a> {
    protocol: Option<u8>,
    from: Option<IpAddr>,
    to: Option<IpAddr>,
    from_port: Option<u16>,
    to_port: Option<u16>,
    kind: Option<u8>,
    message: Option<&'a [u8]>,
}

impl<'a> Chunks<'a> {
    fn set(&mut self, kind: u16, value: &'a [u8]) {
        match kind {
            2 => self.protocol = value.first().copied(),
            3 | 5 => self.from = address(value),
            4 | 6 => self.to = address(value),
            7 => self.from_port = read_u16(value),
            8 => self.to_port = read_u16(value),
            11 => self.kind = value.first().copied(),
            15 => self.message = Some(value),
            _ => {}
        }
    }
}

fn read_u16(bytes: &[u8]) -> Option<u16> {
    bytes.try_into().ok().map(u16::from_be_bytes)
}

fn address(bytes: &[u8]) -> Option<IpAddr> {
    let ipv4: Result<[u8; 4], _> = bytes.try_into();
    let ipv6: Result<[u8; 16], _> = bytes.try_into();
    let ipv4 = ipv4.ok().map(|bytes| Ipv4Addr::from(bytes).into());
    ipv4.or_else(|| ipv6.ok().map(|bytes| Ipv6Addr::from(bytes).into()))
}

#[cfg(test)]
pub(crate) mod tests {
    use proptest::prelude::*;

    use super::*;

    /// Encodes a packet as `res_hep` does.
    pub(crate) fn packet(from: SocketAddr, to: SocketAddr, message: &[u8]) -> Vec<u8> {
        let ip = |address: SocketAddr| match address.ip() {
            IpAddr::V4(ip) => ip.octets().to_vec(),
            IpAddr::V6(ip) => ip.octets().to_vec(),
        };
        let chunks: [(u16, Vec<u8>); 9] = [
            (1, vec![2]),
            (2, vec![UDP]),
            (7, from.port().to_be_bytes().into()),
            (8, to.port().to_be_bytes().into()),
            (11, vec![SIP]),
            (3, ip(from)),
            (4, ip(to)),
            (17, b"a-call-id".to_vec()),
            (15, message.to_vec()),
        ];
        let mut packet = b"HEP3\0\0".to_vec();
        for (kind, value) in chunks {
            packet.extend([0, 0]);
            packet.extend(kind.to_be_bytes());
            packet.extend((value.len() as u16 + 6).to_be_bytes());
            packet.extend(value);
        }
        let length = packet.len() as u16;
        packet[4..6].copy_from_slice(&length.to_be_bytes());
        packet
    }

    #[test]
    fn packet_is_decoded_with_both_addresses() {
        let (from, to) = (
            "192.0.2.1:5060".parse().unwrap(),
            "192.0.2.9:5070".parse().unwrap(),
        );
        let packet = packet(from, to, b"BYE");
        let expected = HepPacket {
            is_udp: true,
            from,
            to,
            message: b"BYE",
        };
        assert_eq!(decode(&packet), Ok(Some(expected)));
        assert_eq!(
            decode(&packet[..packet.len() - 1]),
            Err(HepError::Truncated)
        );
        assert_eq!(decode(b"\x02\x10"), Err(HepError::NotHep));
    }

    proptest! {
        #[test]
        fn arbitrary_chunks_never_panic(mut bytes in prop::collection::vec(any::<u8>(), 0..300)) {
            let length = (bytes.len() as u16 + 6).to_be_bytes();
            bytes.splice(0..0, [b"HEP3", &length[..]].concat());
            decode(&bytes).ok();
        }
    }
}
