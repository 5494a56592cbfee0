//! How far a file of Asterisk's was read. Pure.
//!
//! A file is known by its content, not by name or inode: a rotation changes the first, `copytruncate` the second, and a reboot may.

use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};

/// How much of a file's start is compared.
pub const HEAD_BYTES: u64 = 1024;
/// How much before the offset is compared.
pub const TAIL_BYTES: u64 = 256;

/// The end of what was copied from one file.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Position {
    /// Numbers the files of one node.
    pub id: u64,
    pub kind: String,
    /// When Asterisk had last written to the file.
    pub time: Timestamp,
    pub offset: u64,
    /// Checksums of the first line, of the first [`HEAD_BYTES`] and of the last [`TAIL_BYTES`], all up to `offset`.
    pub first_line: u32,
    pub head: u32,
    pub tail: u32,
}

impl Position {
    /// Moves to `offset`. `head` is the file's start, and `before` ends at the offset.
    pub fn advance(&mut self, offset: u64, head: &[u8], before: &[u8]) {
        let head = up_to(head, offset);
        self.offset = offset;
        self.first_line = checksum(first_line(head));
        self.head = checksum(head);
        self.tail = checksum(&before[before.len().saturating_sub(TAIL_BYTES as usize)..]);
    }

    /// Whether a file that starts with `head` starts like the one that was read.
    pub fn has_head(&self, head: &[u8]) -> bool {
        self.head == checksum(up_to(head, self.offset))
    }

    pub fn has_first_line(&self, head: &[u8]) -> bool {
        self.first_line == checksum(first_line(head))
    }

    /// Where the bytes of `tail` begin.
    pub fn tail_offset(&self) -> u64 {
        self.offset.saturating_sub(TAIL_BYTES)
    }

    /// Of bytes that begin at [`Self::tail_offset`], those after the offset; none if they are of another file.
    pub fn unread<'a>(&self, bytes: &'a [u8]) -> Option<&'a [u8]> {
        let (tail, unread) = bytes.split_at_checked(self.offset.min(TAIL_BYTES) as usize)?;
        (self.offset == 0 || self.tail == checksum(tail)).then_some(unread)
    }
}

/// The first four bytes of SHA-256.
pub fn checksum(bytes: &[u8]) -> u32 {
    let digest = Sha256::digest(bytes);
    u32::from_be_bytes([digest[0], digest[1], digest[2], digest[3]])
}

fn up_to(head: &[u8], offset: u64) -> &[u8] {
    &head[..head.len().min(offset.min(HEAD_BYTES) as usize)]
}

fn first_line(head: &[u8]) -> &[u8] {
    head.split(|byte| *byte == b'\n').next().unwrap_or(head)
}
