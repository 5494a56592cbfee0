//! Tracks each peer's position in the replication of keys, and builds its next batch. Pure.
//!
//! A peer gets all keys first, in the order of their last change, and so every later change follows by itself. The next batch is built
//! when the previous one has been sent: a slow peer costs one batch of memory.

use pbx_core::MAX_NODES;
use serde::{Deserialize, Serialize};

use super::change_log::ChangeLog;

/// Limit on the text in one batch. Even with worst-case JSON escaping it fits into a message.
const BATCH_BYTES: usize = 64 << 10;

/// One message of the active's replication stream.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Batch {
    /// The sender's epoch.
    pub epoch: u64,
    /// The epoch whose data the sender had in full when it was promoted.
    #[serde(rename = "heirOf")]
    pub successor_of: u64,
    /// A list of all keys begins with this batch.
    #[serde(rename = "begins")]
    pub begins_list: bool,
    /// Keys and their values.
    pub keys: Vec<(Box<str>, Box<str>)>,
    /// Keys that were deleted.
    pub deleted: Vec<Box<str>>,
    /// This batch ends the full list: keys missing from the list were deleted.
    #[serde(rename = "isWhole")]
    pub ends_list: bool,
    /// The sender's Asterisk cannot read its database, so changes are not sent.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_unreadable: bool,
}

#[allow(clippy::struct_excessive_bools, reason = "each is a fact of its own")]
#[derive(Clone, Copy, Debug)]
struct Cursor {
    /// The next change to send.
    next: u64,
    begins_list: bool,
    /// The full list has been sent.
    has_full_list: bool,
    /// The previous batch has been sent to the peer.
    is_idle: bool,
    /// The peer has been notified that the database cannot be read.
    knows_unreadable: bool,
}

const NEW_CURSOR: Cursor = Cursor {
    next: 0,
    begins_list: true,
    has_full_list: false,
    is_idle: true,
    knows_unreadable: false,
};

/// The connected peers.
#[derive(Debug, Default)]
pub struct Cursors {
    peers: [Option<Cursor>; MAX_NODES],
}

impl Cursors {
    /// A peer has connected and needs the full list.
    pub fn on_opened(&mut self, seat: usize) {
        if let Some(peer) = self.peers.get_mut(seat) {
            *peer = Some(NEW_CURSOR);
        }
    }

    /// The previous batch has been sent to the peer.
    pub fn on_sent(&mut self, seat: usize) {
        if let Some(Some(peer)) = self.peers.get_mut(seat) {
            peer.is_idle = true;
        }
    }

    /// The peer's stream has closed.
    pub fn on_closed(&mut self, seat: usize) {
        if let Some(peer) = self.peers.get_mut(seat) {
            *peer = None;
        }
    }

    /// Whether every connected peer is up to date.
    pub fn are_up_to_date(&self, change_log: &ChangeLog) -> bool {
        let is_up_to_date = |peer: &Cursor| {
            peer.has_full_list && peer.is_idle && peer.next == change_log.next_change()
        };
        self.peers.iter().flatten().all(is_up_to_date)
    }

    /// The seat of a peer that needs a batch to learn whether the database can be read.
    pub fn next_uninformed(&mut self, is_unreadable: bool) -> Option<usize> {
        let mut peers = self.peers.iter_mut().enumerate();
        peers.find_map(|(seat, peer)| {
            let is_due =
                |peer: &&mut Cursor| peer.is_idle && peer.knows_unreadable != is_unreadable;
            let peer = peer.as_mut().filter(is_due)?;
            (peer.is_idle, peer.knows_unreadable) = (false, is_unreadable);
            Some(seat)
        })
    }

    /// The next batch to send, with the peer's seat.
    pub fn next(&mut self, change_log: &ChangeLog) -> Option<(usize, Batch)> {
        for (seat, peer) in self.peers.iter_mut().enumerate() {
            let Some(peer) = peer.as_mut().filter(|peer| peer.is_idle) else {
                continue;
            };
            if !peer.has_full_list || peer.next < change_log.next_change() {
                return Some((seat, peer.next_batch(change_log)));
            }
        }
        None
    }
}

impl Cursor {
    fn next_batch(&mut self, change_log: &ChangeLog) -> Batch {
        let changes = change_log.since(self.next);
        if changes.is_none() {
            *self = NEW_CURSOR;
        }
        let changes = changes
            .or_else(|| change_log.since(0))
            .into_iter()
            .flatten();
        let mut batch = Batch {
            begins_list: std::mem::take(&mut self.begins_list),
            ..Batch::default()
        };
        self.is_idle = false;
        let mut bytes = 0;
        for (number, key, entry) in changes {
            if bytes >= BATCH_BYTES {
                return batch;
            }
            bytes += key.len() + entry.value.as_ref().map_or(0, |value| value.len());
            match &entry.value {
                Some(value) => batch.keys.push(((**key).into(), value.clone())),
                None => batch.deleted.push((**key).into()),
            }
            self.next = number + 1;
        }
        self.next = change_log.next_change();
        batch.ends_list = !std::mem::replace(&mut self.has_full_list, true);
        batch
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Applies all pending batches to `replica`; returns their number.
    fn replicate_all(
        peers: &mut Cursors,
        change_log: &ChangeLog,
        replica: &mut ChangeLog,
    ) -> usize {
        let mut batches = 0;
        while let Some((seat, batch)) = peers.next(change_log) {
            batches += 1;
            assert!(serde_json::to_vec(&batch).unwrap().len() < 1 << 20);
            if batch.begins_list {
                replica.begin_list();
            }
            for (key, value) in batch.keys {
                replica.put(&key, &value);
            }
            for key in batch.deleted {
                replica.delete(&key);
            }
            if batch.ends_list {
                replica.end_list();
            }
            peers.on_sent(seat);
        }
        batches
    }

    fn live_keys(change_log: &ChangeLog) -> Vec<(&str, &str)> {
        let value = |entry: &'_ super::super::change_log::Entry| entry.value.is_some();
        let all = change_log.iter().filter(|(_, entry)| value(entry));
        all.map(|(key, entry)| (&**key, entry.value.as_deref().unwrap()))
            .collect()
    }

    #[test]
    fn peer_gets_full_list_then_changes() {
        let (mut change_log, mut replica, mut peers) = (
            ChangeLog::default(),
            ChangeLog::default(),
            Cursors::default(),
        );
        for number in 0..2000 {
            // The worst case for JSON escaping.
            change_log.put(&format!("/CF/{number}"), &"\u{1}".repeat(100));
        }
        replica.put("/CF/old", "1");
        peers.on_opened(2);
        assert!(!peers.are_up_to_date(&change_log));
        assert!(replicate_all(&mut peers, &change_log, &mut replica) > 3);
        assert_eq!(live_keys(&replica), live_keys(&change_log));
        assert!(peers.are_up_to_date(&change_log));
        change_log.delete("/CF/7");
        change_log.put("/CF/8", "new");
        assert!(!peers.are_up_to_date(&change_log));
        assert_eq!(replicate_all(&mut peers, &change_log, &mut replica), 1);
        assert_eq!(live_keys(&replica), live_keys(&change_log));
    }

    #[test]
    fn a_change_in_the_middle_of_the_list_follows_it() {
        let (mut change_log, mut replica, mut peers) = (
            ChangeLog::default(),
            ChangeLog::default(),
            Cursors::default(),
        );
        for number in 0..2000 {
            change_log.put(&format!("/CF/{number}"), &"x".repeat(100));
        }
        peers.on_opened(2);
        let (_, first) = peers.next(&change_log).unwrap();
        assert!(first.begins_list && !first.ends_list);
        assert_eq!(peers.next(&change_log), None, "one batch at a time");
        for (key, value) in first.keys {
            replica.put(&key, &value);
        }
        change_log.delete("/CF/0");
        change_log.put("/CF/1999", "y");
        peers.on_sent(2);
        replicate_all(&mut peers, &change_log, &mut replica);
        assert_eq!(live_keys(&replica), live_keys(&change_log));
    }

    #[test]
    fn empty_log_is_sent_as_a_full_list() {
        let (change_log, mut replica, mut peers) = (
            ChangeLog::default(),
            ChangeLog::default(),
            Cursors::default(),
        );
        replica.put("/CF/old", "1");
        peers.on_opened(0);
        assert_eq!(replicate_all(&mut peers, &change_log, &mut replica), 1);
        assert_eq!(replica.len(), 0);
    }
}
