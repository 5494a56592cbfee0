//! AMI on the wire: bytes to actions (from clients) and to messages (from Asterisk), without a copy. No sockets and no clock.

pub mod action;
pub mod message;

pub use action::{ActionReader, Fault, Frame};
pub use message::{Message, MessageError, MessageReader};

/// For the line at `start`, returns where its content ends and where the next line begins. `None` while the line is incomplete.
fn line_at(bytes: &[u8], start: usize, search_from: usize) -> Option<(usize, usize)> {
    let newline = search_from + memchr::memchr(b'\n', &bytes[search_from..])?;
    let end = if newline > start && bytes[newline - 1] == b'\r' {
        newline - 1
    } else {
        newline
    };
    Some((end, newline + 1))
}

/// The line's value, if it is the header `name`. As in Asterisk, the name ends at the colon and blanks before the value are skipped.
pub fn value_of<'a>(line: &'a [u8], name: &[u8]) -> Option<&'a [u8]> {
    let found = line.get(..name.len())?;
    if line.get(name.len()) != Some(&b':') || !found.eq_ignore_ascii_case(name) {
        return None;
    }
    Some(line[name.len() + 1..].trim_ascii_start())
}

/// The lines of a complete frame or message, without line ends and without the empty last one.
pub fn lines(bytes: &[u8]) -> impl Iterator<Item = &[u8]> {
    bytes
        .split(|&byte| byte == b'\n')
        .map(|line| line.strip_suffix(b"\r").unwrap_or(line))
        .filter(|line| !line.is_empty())
}
