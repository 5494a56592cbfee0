//! What one node sends another about one kind of data. Each direction is a stream of its own, which keeps the order.

use std::time::Duration;

use serde::{Deserialize, Deserializer, Serialize};

use super::item::{Item, Key};
use super::version::Position;

/// Sent when the stream opens, and whenever there is something new.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Message<V> {
    pub summary: Summary,
    pub batch: Option<Batch<V>>,
    /// A message without it ends before this field.
    #[serde(
        skip_serializing_if = "Option::is_none",
        deserialize_with = "if_present"
    )]
    pub scan_age: Option<ScanAge>,
}

fn if_present<'de, D: Deserializer<'de>>(rest: D) -> Result<Option<ScanAge>, D::Error> {
    Option::deserialize(rest).or(Ok(None))
}

/// How old the last full scan is, of an active that does not take in changes at once. Ages, since the nodes' clocks differ.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ScanAge {
    pub since_start: Duration,
    pub since_end: Duration,
    /// For the status.
    pub cause: String,
}

/// The sender's state when it made the message.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Summary {
    /// The epoch in which the sender serves, if it does.
    pub active_epoch: Option<u64>,
    /// False for a node that only votes, or cannot see Asterisk's folders.
    pub holds_data: bool,
    /// Of a node that holds no data: all that it has heard of.
    pub position: Position,
    pub pruned: Position,
    /// Equal positions have equal digests.
    pub digest: u64,
    /// All that the position covers is flushed to the sender's disk, as far as any node can supply it.
    pub is_durable: bool,
    /// The sender wants the receiver's items.
    pub subscription: Option<Subscription>,
    pub store: StoreState,
}

/// What a node's store says to its peers.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoreState {
    /// Why the store cannot read its data, so that changes are not sent.
    pub unreadable: Option<String>,
    /// The store cannot write, so a planned move need not wait for it.
    pub has_failed: bool,
    /// The replicated folders.
    pub folders: Vec<Key>,
    /// What the sender has written into each of them for this receiver, to detect a shared volume.
    pub token: u64,
    /// Grows when the active has fetched contents that it lacked.
    pub fetched: u64,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Subscription {
    /// Never used again, so that batches for an earlier process or index are ignored.
    pub id: (u64, u64),
    /// Items that this position covers may be left out. `None` asks for all.
    pub since: Option<Position>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Batch<V> {
    pub subscription: (u64, u64),
    pub items: Vec<(Key, Item<V>)>,
    /// The sender has no other items in this range.
    pub range: Option<KeyRange>,
    /// With this batch the receiver has had all that the summary's position covers.
    pub is_last: bool,
}

/// `None` is unbounded.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyRange {
    pub after: Option<Key>,
    pub last: Option<Key>,
}
