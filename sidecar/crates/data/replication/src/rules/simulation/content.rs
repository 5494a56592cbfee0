//! The values of the simulation. Each names the write that made it, so that the ledger can follow it.

use std::fmt::{self, Debug};

use serde::{Deserialize, Serialize};

use super::mutation::{Rule, holds};
use crate::rules::{Key, Value};

/// Few items, so that nodes often change the same one.
pub const ITEMS: usize = 4;

pub fn key(item: usize) -> Key {
    [b'a' + item as u8].as_slice().into()
}

pub fn item_of(key: &Key) -> usize {
    usize::from(key[0] - b'a')
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Kind {
    AstDb,
    Files,
    /// A write creates a message, or moves it to another folder.
    Voicemail,
}

#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Content {
    pub kind: Kind,
    /// Its number in the ledger; also its modification time.
    pub write: usize,
    pub is_truncated: bool,
    /// In a history with moves: the write that made these bytes, under whatever name.
    pub first_write: Option<usize>,
}

impl Content {
    /// Whether a node that has `self` can supply `wanted`.
    pub fn supplies(self, wanted: Self) -> bool {
        self == wanted || self.kind == Kind::Voicemail
    }
}

impl Debug for Content {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let suffix = if self.is_truncated { " truncated" } else { "" };
        write!(formatter, "w{}{suffix}", self.write)
    }
}

/// A content as an index holds it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Indexed<const IS_INLINE: bool>(pub Content);

impl<const IS_INLINE: bool> Value for Indexed<IS_INLINE> {
    const IS_INLINE: bool = IS_INLINE;

    /// So large that a batch takes one to three items.
    fn size(&self) -> usize {
        (self.0.write % 3) * (33 << 10)
    }

    fn resembles(&self, tombstone: &Self) -> bool {
        !IS_INLINE && self.0.supplies(tombstone.0)
    }

    fn is_newer_than(&self, other: &Self) -> bool {
        IS_INLINE || self.0.write > other.0.write
    }

    /// A key has no time, and a moved message keeps its own.
    fn is_written_after(&self, other: &Self) -> bool {
        self.0.kind == Kind::Files && self.0.write > other.0.write
    }

    fn is_shorter_than(&self, other: &Self) -> bool {
        self.0.is_truncated && !other.0.is_truncated
    }

    fn content_id(&self) -> Option<u64> {
        let whole = self.0.first_write.filter(|_| !self.0.is_truncated);
        whole.map(|write| write as u64)
    }

    fn is_message(&self) -> bool {
        self.0.kind == Kind::Voicemail && holds(Rule::DeletionBeatsMove)
    }

    fn stays_on_standby(&self) -> bool {
        self.0.kind == Kind::Files
    }
}
