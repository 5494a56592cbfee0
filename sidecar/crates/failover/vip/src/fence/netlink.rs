//! The few messages of nftables' netlink protocol that the fence needs, as bytes: all of them only read. Pure.
//!
//! Numbers are those of `linux/netlink.h` and `linux/netfilter/nf_tables.h`. All that is received is bounded by its buffer, and a
//! length that does not fit ends the reading.

const NETLINK_HEADER_BYTES: usize = 16;
/// Behind it, every message of nftables has its family, a version and a resource number.
const HEADERS_BYTES: usize = NETLINK_HEADER_BYTES + 4;

const MESSAGE_ERROR: u16 = 2;
const MESSAGE_DONE: u16 = 3;
const NFTABLES: u16 = 10;
const GET_TABLE: u16 = (NFTABLES << 8) + 1;
const GET_RULE: u16 = (NFTABLES << 8) + 7;
const GET_GENERATION: u16 = (NFTABLES << 8) + 16;

const REQUEST: u16 = 1;
const ACKNOWLEDGE: u16 = 4;
const DUMP: u16 = 0x300;
const NESTED: u16 = 0x8000;
/// An attribute of tables and rules.
const TABLE_NAME: u16 = 1;

/// A table of the fence.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Family {
    /// `inet`: packets of IPv4 and IPv6.
    Inet,
    /// `netdev`: ARP, and neighbour messages of IPv6, on their link.
    Netdev,
    /// `arp`: ARP on all other links.
    Arp,
}

impl Family {
    /// All.
    pub const ALL: [Self; 3] = [Self::Inet, Self::Netdev, Self::Arp];

    fn number(self) -> u8 {
        match self {
            Self::Inet => 1,
            Self::Netdev => 5,
            Self::Arp => 3,
        }
    }
}

/// Asks for all rules of a table. The answer carries the number `sequence`.
pub fn read_rules(family: Family, table: &str, sequence: u32) -> Vec<u8> {
    request((GET_RULE, DUMP), family.number(), Some(table), sequence)
}

/// Asks for the table itself: whether it is there, and not made dormant.
pub fn read_table(family: Family, table: &str, sequence: u32) -> Vec<u8> {
    let kind = (GET_TABLE, ACKNOWLEDGE);
    request(kind, family.number(), Some(table), sequence)
}

/// Asks for the nftables generation of this network namespace, which every rule change increments.
pub fn read_generation(sequence: u32) -> Vec<u8> {
    request((GET_GENERATION, ACKNOWLEDGE), 0, None, sequence)
}

/// A message of the kernel.
#[derive(Debug, PartialEq, Eq)]
pub enum Answer<'a> {
    /// The request is done: zero, or a negative error number.
    Result(i32),
    /// The end of a dump.
    Done,
    /// Attributes of an object.
    Object(&'a [u8]),
}

/// The messages in what was received, each with its sequence number.
pub fn answers(received: &[u8]) -> impl Iterator<Item = (u32, Answer<'_>)> {
    let mut rest = received;
    std::iter::from_fn(move || {
        let length = u32_at(rest, 0)? as usize;
        let kind = u16::from_ne_bytes(rest.get(4..6)?.try_into().ok()?);
        let sequence = u32_at(rest, 8)?;
        let message = rest.get(..length).filter(|_| length >= HEADERS_BYTES)?;
        rest = rest.get(padded(length)..).unwrap_or_default();
        let answer = match kind {
            MESSAGE_ERROR => Answer::Result(u32_at(message, NETLINK_HEADER_BYTES)?.cast_signed()),
            MESSAGE_DONE => Answer::Done,
            _ => Answer::Object(&message[HEADERS_BYTES..]),
        };
        Some((sequence, answer))
    })
}

/// The number in an answer to [`read_generation`].
pub fn generation_of(object: &[u8]) -> Option<u32> {
    let bytes = find(object, 1)?.try_into().ok()?;
    Some(u32::from_be_bytes(bytes))
}

/// The content of the first attribute of this kind.
fn find(attributes: &[u8], kind: u16) -> Option<&[u8]> {
    let mut rest = attributes;
    loop {
        let length = usize::from(u16::from_ne_bytes(rest.get(..2)?.try_into().ok()?));
        let found = u16::from_ne_bytes(rest.get(2..4)?.try_into().ok()?) & !NESTED;
        let content = rest.get(4..length)?;
        if found == kind {
            return Some(content);
        }
        rest = rest.get(padded(length)..)?;
    }
}

fn u32_at(bytes: &[u8], at: usize) -> Option<u32> {
    let word = bytes.get(at..at + 4)?;
    Some(u32::from_ne_bytes(word.try_into().ok()?))
}

fn padded(length: usize) -> usize {
    length.next_multiple_of(4)
}

/// One message: its headers, and the table's name as its only attribute.
fn request((kind, flags): (u16, u16), family: u8, table: Option<&str>, sequence: u32) -> Vec<u8> {
    let mut bytes = vec![0; 4];
    bytes.extend(kind.to_ne_bytes());
    bytes.extend((REQUEST | flags).to_ne_bytes());
    bytes.extend(sequence.to_ne_bytes());
    bytes.extend([0; 4]);
    bytes.extend([family, 0, 0, 0]);
    if let Some(table) = table {
        // With a zero at its end.
        let length = 4 + table.len() + 1;
        bytes.extend((length as u16).to_ne_bytes());
        bytes.extend(TABLE_NAME.to_ne_bytes());
        bytes.extend(table.as_bytes());
        bytes.resize(HEADERS_BYTES + padded(length), 0);
    }
    let length = bytes.len() as u32;
    bytes[..4].copy_from_slice(&length.to_ne_bytes());
    bytes
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn request_is_one_complete_message() {
        let bytes = read_rules(Family::Netdev, "pbxha_office", 7);
        let expected = [&b"\x11\0\x01\0pbxha_office\0"[..], &[0; 3]].concat();
        assert_eq!(bytes[HEADERS_BYTES..], expected);
        let found: Vec<_> = answers(&bytes).collect();
        assert_eq!(found, [(7, Answer::Object(&expected))]);
    }

    #[test]
    fn error_message_carries_errno() {
        let mut message = vec![36, 0, 0, 0, 2, 0, 0, 0, 9, 0, 0, 0, 0, 0, 0, 0];
        message.extend_from_slice(&(-2i32).to_ne_bytes());
        message.resize(36, 0);
        let found: Vec<_> = answers(&message).collect();
        assert_eq!(found, [(9, Answer::Result(-2))]);
    }

    proptest! {
        #[test]
        fn arbitrary_bytes_end_the_reading_and_never_panic(bytes in proptest::collection::vec(any::<u8>(), 0..200)) {
            for (_, answer) in answers(&bytes) {
                if let Answer::Object(object) = answer {
                    generation_of(object);
                }
            }
        }
    }
}
