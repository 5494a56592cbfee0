//! What is replicated: a key of AstDB, a voicemail message, a file or a link.

use std::borrow::Borrow;
use std::fmt::{self, Debug};
use std::ops::Deref;
use std::sync::Arc;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::version::Version;

/// The name of an item, the same on all nodes.
#[derive(Clone, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(from = "Vec<u8>", into = "Vec<u8>")]
pub struct Key(Arc<[u8]>);

impl From<Vec<u8>> for Key {
    fn from(bytes: Vec<u8>) -> Self {
        Self(bytes.into())
    }
}

impl From<&[u8]> for Key {
    fn from(bytes: &[u8]) -> Self {
        Self(bytes.into())
    }
}

impl From<Key> for Vec<u8> {
    fn from(key: Key) -> Self {
        key.to_vec()
    }
}

impl Deref for Key {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        &self.0
    }
}

impl Borrow<[u8]> for Key {
    fn borrow(&self) -> &[u8] {
        self
    }
}

impl Debug for Key {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{}", self.escape_ascii())
    }
}

/// The state of an item, and the few rules in which the kinds of data differ.
pub trait Value: Clone + Debug + Eq + Serialize + DeserializeOwned + Send + 'static {
    /// The value is the whole item. Otherwise it describes a content, which is fetched from a node that has it.
    const IS_INLINE: bool;

    /// About how many bytes it takes in a message.
    fn size(&self) -> usize;

    /// What a tombstone remembers of it.
    #[must_use]
    fn as_deleted(&self) -> Self {
        self.clone()
    }

    /// Whether it is probably the item that `tombstone` remembers.
    fn resembles(&self, tombstone: &Self) -> bool;

    /// Whether it can have been written after `other`.
    fn is_newer_than(&self, other: &Self) -> bool;

    /// Whether its time shows that it was written after `other`.
    fn is_written_after(&self, _other: &Self) -> bool {
        false
    }

    /// Items with the same content have the same ID, and others seldom. `None`: it has no content that a move could reuse.
    fn content_id(&self) -> Option<u64> {
        None
    }

    /// Whether it can be what is left of `other`.
    fn is_shorter_than(&self, _other: &Self) -> bool {
        false
    }

    /// A message's content never changes, so its deletion beats any other change.
    fn is_message(&self) -> bool {
        false
    }

    /// Whether it stays on a standby although the active has never had it.
    fn stays_on_standby(&self) -> bool {
        false
    }
}

/// An item as all nodes come to know it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Item<V> {
    pub version: Version,
    pub value: V,
    /// The item is a tombstone.
    pub is_deleted: bool,
}

impl<V> Item<V> {
    pub fn live_value(&self) -> Option<&V> {
        (!self.is_deleted).then_some(&self.value)
    }

    pub fn has_version(&self) -> bool {
        self.version.latest().is_some()
    }
}

/// An item in this node's index.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Entry<V> {
    pub item: Item<V>,
    pending: Option<Box<Pending<V>>>,
}

/// How this node's disk differs from an item.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Pending<V> {
    stored: Option<V>,
    to_keep: Vec<V>,
}

impl<V: Value> Entry<V> {
    /// `stored` is what the disk has; the values `to_keep` must be set aside before it is changed.
    pub fn new(item: Item<V>, stored: Option<V>, mut to_keep: Vec<V>) -> Self {
        let wanted = item.live_value();
        // A content can only be kept by a node that has it.
        to_keep.retain(|value| {
            Some(value) != wanted && (V::IS_INLINE || Some(value) == stored.as_ref())
        });
        to_keep.dedup();
        let is_pending = stored.as_ref() != wanted || !to_keep.is_empty();
        let pending = is_pending.then(|| Box::new(Pending { stored, to_keep }));
        Self { item, pending }
    }

    /// What the disk should have.
    pub fn wanted(&self) -> Option<&V> {
        self.item.live_value()
    }

    /// What the disk had when it was last read or written.
    pub fn stored(&self) -> Option<&V> {
        match &self.pending {
            Some(pending) => pending.stored.as_ref(),
            None => self.wanted(),
        }
    }

    /// Values that lost a conflict or have no version.
    pub fn to_keep(&self) -> &[V] {
        self.pending
            .as_ref()
            .map_or(&[], |pending| &pending.to_keep)
    }

    pub fn is_pending(&self) -> bool {
        self.pending.is_some()
    }
}
