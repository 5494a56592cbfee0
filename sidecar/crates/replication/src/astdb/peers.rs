//! Tracks each peer's position in the replication of keys, and builds its next part. Pure.
//!
//! A peer gets all keys first, in the order of their last change, and so every later change follows by itself. The next part is made
//! when the one before has left: a slow peer costs one part of memory.

use pbx_core::MAX_NODES;
use serde::{Deserialize, Serialize};

use super::book::Book;

/// Limit on the text in one part. Even with worst-case JSON escaping it fits into a message.
const PART_BYTES: usize = 64 << 10;

/// One message of the active's replication stream.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Part {
    /// The sender's epoch.
    pub epoch: u64,
    /// The epoch whose data the sender had in full when it was promoted.
    pub heir_of: u64,
    /// A list of all keys begins with this part.
    pub begins: bool,
    /// Keys and their values.
    pub keys: Vec<(Box<str>, Box<str>)>,
    /// Keys that were deleted.
    pub deleted: Vec<Box<str>>,
    /// This part ends the full list: keys missing from the list were deleted.
    pub is_whole: bool,
    /// The sender's Asterisk cannot read its database, so changes are not sent.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_unreadable: bool,
}

#[allow(clippy::struct_excessive_bools, reason = "each is a fact of its own")]
#[derive(Clone, Copy, Debug)]
struct Peer {
    /// The next change to send.
    next: u64,
    begins: bool,
    /// The full list has been sent.
    is_whole: bool,
    /// The previous part has been sent to the peer.
    is_idle: bool,
    /// The peer has been told that the database cannot be read.
    knows_unreadable: bool,
}

const NEW: Peer = Peer {
    next: 0,
    begins: true,
    is_whole: false,
    is_idle: true,
    knows_unreadable: false,
};

/// The connected peers.
#[derive(Debug, Default)]
pub struct Peers {
    peers: [Option<Peer>; MAX_NODES],
}

impl Peers {
    /// A peer has connected and needs the full list.
    pub fn on_opened(&mut self, seat: usize) {
        if let Some(peer) = self.peers.get_mut(seat) {
            *peer = Some(NEW);
        }
    }

    /// The previous part has been sent to the peer.
    pub fn on_left(&mut self, seat: usize) {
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
    pub fn are_told(&self, book: &Book) -> bool {
        let is_told =
            |peer: &Peer| peer.is_whole && peer.is_idle && peer.next == book.next_change();
        self.peers.iter().flatten().all(is_told)
    }

    /// The seat of a peer that needs a part to learn whether the database can be read.
    pub fn next_uninformed(&mut self, is_unreadable: bool) -> Option<usize> {
        let mut peers = self.peers.iter_mut().enumerate();
        peers.find_map(|(seat, peer)| {
            let is_due = |peer: &&mut Peer| peer.is_idle && peer.knows_unreadable != is_unreadable;
            let peer = peer.as_mut().filter(is_due)?;
            (peer.is_idle, peer.knows_unreadable) = (false, is_unreadable);
            Some(seat)
        })
    }

    /// The next part to send, with the peer's seat.
    pub fn next(&mut self, book: &Book) -> Option<(usize, Part)> {
        for (seat, peer) in self.peers.iter_mut().enumerate() {
            let Some(peer) = peer.as_mut().filter(|peer| peer.is_idle) else {
                continue;
            };
            if !peer.is_whole || peer.next < book.next_change() {
                return Some((seat, peer.next_part(book)));
            }
        }
        None
    }
}

impl Peer {
    fn next_part(&mut self, book: &Book) -> Part {
        let changes = book.since(self.next);
        if changes.is_none() {
            *self = NEW;
        }
        let changes = changes.or_else(|| book.since(0)).into_iter().flatten();
        let mut part = Part {
            begins: std::mem::take(&mut self.begins),
            ..Part::default()
        };
        self.is_idle = false;
        let mut bytes = 0;
        for (number, key, entry) in changes {
            if bytes >= PART_BYTES {
                return part;
            }
            bytes += key.len() + entry.value.as_ref().map_or(0, |value| value.len());
            match &entry.value {
                Some(value) => part.keys.push(((**key).into(), value.clone())),
                None => part.deleted.push((**key).into()),
            }
            self.next = number + 1;
        }
        self.next = book.next_change();
        part.is_whole = !std::mem::replace(&mut self.is_whole, true);
        part
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Applies all pending parts to `told`; returns their number.
    fn tell_all(peers: &mut Peers, book: &Book, told: &mut Book) -> usize {
        let mut parts = 0;
        while let Some((seat, part)) = peers.next(book) {
            parts += 1;
            assert!(serde_json::to_vec(&part).unwrap().len() < 1 << 20);
            if part.begins {
                told.begin_list();
            }
            for (key, value) in part.keys {
                told.put(&key, &value);
            }
            for key in part.deleted {
                told.delete(&key);
            }
            if part.is_whole {
                told.end_list();
            }
            peers.on_left(seat);
        }
        parts
    }

    fn living(book: &Book) -> Vec<(&str, &str)> {
        let value = |entry: &'_ super::super::book::Entry| entry.value.is_some();
        let all = book.iter().filter(|(_, entry)| value(entry));
        all.map(|(key, entry)| (&**key, entry.value.as_deref().unwrap()))
            .collect()
    }

    #[test]
    fn a_peer_is_told_all_and_then_what_changes() {
        let (mut book, mut told, mut peers) = (Book::default(), Book::default(), Peers::default());
        for number in 0..2000 {
            // The worst case for JSON escaping.
            book.put(&format!("/CF/{number}"), &"\u{1}".repeat(100));
        }
        told.put("/CF/old", "1");
        peers.on_opened(2);
        assert!(!peers.are_told(&book));
        assert!(tell_all(&mut peers, &book, &mut told) > 3);
        assert_eq!(living(&told), living(&book));
        assert!(peers.are_told(&book));
        book.delete("/CF/7");
        book.put("/CF/8", "new");
        assert!(!peers.are_told(&book));
        assert_eq!(tell_all(&mut peers, &book, &mut told), 1);
        assert_eq!(living(&told), living(&book));
    }

    #[test]
    fn a_change_in_the_middle_of_the_list_follows_it() {
        let (mut book, mut told, mut peers) = (Book::default(), Book::default(), Peers::default());
        for number in 0..2000 {
            book.put(&format!("/CF/{number}"), &"x".repeat(100));
        }
        peers.on_opened(2);
        let (_, first) = peers.next(&book).unwrap();
        assert!(first.begins && !first.is_whole);
        assert_eq!(peers.next(&book), None, "one part at a time");
        for (key, value) in first.keys {
            told.put(&key, &value);
        }
        book.delete("/CF/0");
        book.put("/CF/1999", "y");
        peers.on_left(2);
        tell_all(&mut peers, &book, &mut told);
        assert_eq!(living(&told), living(&book));
    }

    #[test]
    fn an_empty_book_is_a_list_too() {
        let (book, mut told, mut peers) = (Book::default(), Book::default(), Peers::default());
        told.put("/CF/old", "1");
        peers.on_opened(0);
        assert_eq!(tell_all(&mut peers, &book, &mut told), 1);
        assert_eq!(told.len(), 0);
    }
}
