//! Which of two states of an item stays. The active and its peer each decide alone, and come to the same result.

use super::item::{Item, Value};
use super::version::Position;

/// What a node does with a peer's item.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Decision {
    Ignore,
    /// The peer's state follows this node's.
    Replace,
    /// The peer's state was made without knowing this node's, which is set aside.
    ReplaceAndKeep,
}

/// The two nodes.
#[derive(Clone, Copy, Debug)]
pub struct Sides<'a> {
    pub own_position: &'a Position,
    pub peer_position: &'a Position,
    /// This node serves; otherwise the peer does.
    pub is_active: bool,
}

pub fn decide<V: Value>(own: Option<&Item<V>>, peer: &Item<V>, sides: Sides<'_>) -> Decision {
    let is_known = sides.own_position.covers(&peer.version);
    let Some(own) = own.filter(|own| own.has_version()) else {
        return match own {
            // It was deleted, and its tombstone has been dropped.
            _ if is_known => Decision::Ignore,
            Some(own) if !(peer.is_deleted && own.value.resembles(&peer.value)) => {
                Decision::ReplaceAndKeep
            }
            _ => Decision::Replace,
        };
    };
    if own.version.descends_from(&peer.version) {
        return Decision::Ignore;
    }
    if peer.version.descends_from(&own.version) {
        return Decision::Replace;
    }
    let is_deleted_message = own.value.is_message() && own.is_deleted != peer.is_deleted;
    // A node that knows both versions has the result of an earlier decision.
    let peer_wins = match (is_known, sides.peer_position.covers(&own.version)) {
        (true, false) => false,
        (false, true) => true,
        _ if is_deleted_message => peer.is_deleted,
        _ => !sides.is_active,
    };
    match (peer_wins, is_deleted_message) {
        (false, _) => Decision::Ignore,
        (true, true) => Decision::Replace,
        (true, false) => Decision::ReplaceAndKeep,
    }
}
