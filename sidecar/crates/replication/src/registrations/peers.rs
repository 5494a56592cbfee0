//! Tracks each peer's position in the replication of registrations, and builds its next part. Pure.
//!
//! A peer gets the full list first, in parts, and every change from then on. The next part is made when the one before has left, so a slow
//! peer costs one part of memory, and one that is too far behind begins anew.

use std::sync::Arc;

use pbx_core::MAX_NODES;
use serde::{Deserialize, Serialize};

use super::book::Book;
use super::registration::Registration;

/// Registrations per part; even with the longest fields they fit into a message.
const PART: usize = 64;

/// One message of the active's replication stream.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Part {
    /// The sender's epoch.
    pub epoch: u64,
    /// A list of all registrations begins with this part.
    pub begins: bool,
    /// New or changed registrations.
    pub registrations: Vec<Registration>,
    /// Names of ended registrations.
    pub ended: Vec<Box<str>>,
    /// This part ends the full list: registrations missing from the list have ended.
    pub is_whole: bool,
    /// Why the active copies no registrations; such a part has nothing else.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub not_copied: Option<String>,
}

/// Replication state of one connected peer.
#[derive(Clone, Debug)]
struct Peer {
    progress: Progress,
    /// The previous part has been sent to the peer.
    is_idle: bool,
}

#[derive(Clone, Debug)]
enum Progress {
    /// Nothing has been sent.
    Begins,
    /// The list has been sent up to this name; changes from this number on follow.
    Lists(Arc<str>, u64),
    /// The full list and the changes before this number have been sent.
    Follows(u64),
}

/// The connected peers.
#[derive(Debug, Default)]
pub struct Peers {
    peers: [Option<Peer>; MAX_NODES],
}

impl Peers {
    /// A peer has connected and needs the full list.
    pub fn on_opened(&mut self, seat: usize) {
        if let Some(peer) = self.peers.get_mut(seat) {
            *peer = Some(Peer {
                progress: Progress::Begins,
                is_idle: true,
            });
        }
    }

    /// The previous part has been sent to the peer.
    pub fn on_idle(&mut self, seat: usize) {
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
        let is_told = |peer: &Peer| match peer.progress {
            Progress::Follows(number) => peer.is_idle && number == book.next_change(),
            _ => false,
        };
        self.peers.iter().flatten().all(is_told)
    }

    /// The next part to send, with the peer's seat.
    pub fn next(&mut self, book: &Book, served: u32, epoch: u64) -> Option<(usize, Part)> {
        for (seat, peer) in self.peers.iter_mut().enumerate() {
            let Some(peer) = peer.as_mut().filter(|peer| peer.is_idle) else {
                continue;
            };
            if let Some(part) = next_part(&mut peer.progress, book, served) {
                peer.is_idle = false;
                return Some((seat, Part { epoch, ..part }));
            }
        }
        None
    }
}

fn next_part(progress: &mut Progress, book: &Book, served: u32) -> Option<Part> {
    match progress.clone() {
        Progress::Begins => {
            let part = list(progress, book, served, None, book.next_change());
            Some(Part {
                begins: true,
                ..part
            })
        }
        Progress::Lists(after, number) => Some(list(progress, book, served, Some(&after), number)),
        Progress::Follows(number) => follow(progress, book, served, number),
    }
}

fn list(
    progress: &mut Progress,
    book: &Book,
    served: u32,
    after: Option<&Arc<str>>,
    number: u64,
) -> Part {
    let mut part = Part::default();
    for (id, entry) in book.after(after) {
        part.registrations.extend(entry.registration(id, served));
        if part.registrations.len() == PART {
            *progress = Progress::Lists(id.clone(), number);
            return part;
        }
    }
    *progress = Progress::Follows(number);
    part.is_whole = true;
    part
}

fn follow(progress: &mut Progress, book: &Book, served: u32, from: u64) -> Option<Part> {
    let mut part = Part::default();
    let mut number = from;
    while part.registrations.len() + part.ended.len() < PART {
        let Ok(change) = book.change(number) else {
            *progress = Progress::Begins;
            return next_part(progress, book, served);
        };
        let Some(id) = change else { break };
        match book.get(id).and_then(|one| one.registration(id, served)) {
            Some(registration) => part.registrations.push(registration),
            None => part.ended.push((**id).into()),
        }
        number += 1;
    }
    *progress = Progress::Follows(number);
    (number > from).then_some(part)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn phone(id: &str) -> Registration {
        Registration {
            id: id.into(),
            fields: "{}".into(),
            seconds_left: 60,
            is_reachable: true,
        }
    }

    /// Applies all pending parts to `told`.
    fn tell_all(peers: &mut Peers, book: &Book, told: &mut Book) {
        while let Some((seat, part)) = peers.next(book, 0, 7) {
            assert_eq!((seat, part.epoch), (2, 7));
            if part.begins {
                told.begin_list();
            }
            for registration in part.registrations {
                told.take(registration, 0);
            }
            for id in part.ended {
                told.end(&id);
            }
            if part.is_whole {
                told.end_list();
            }
            peers.on_idle(seat);
        }
    }

    fn living(book: &Book) -> Vec<&str> {
        let all = book.after(None);
        all.filter(|(_, one)| one.fields.is_some())
            .map(|(id, _)| &**id)
            .collect()
    }

    #[test]
    fn a_peer_is_told_all_and_then_what_changes() {
        let (mut book, mut told, mut peers) = (Book::default(), Book::default(), Peers::default());
        for number in 100..300 {
            book.take(phone(&format!("{number};@1")), 0);
        }
        told.take(phone("old;@1"), 0);
        peers.on_opened(2);
        assert!(!peers.are_told(&book));
        tell_all(&mut peers, &book, &mut told);
        assert_eq!(living(&told), living(&book));
        assert!(peers.are_told(&book));
        book.end("150;@1");
        book.take(phone("new;@1"), 0);
        assert!(!peers.are_told(&book));
        tell_all(&mut peers, &book, &mut told);
        assert_eq!(living(&told), living(&book));
    }

    #[test]
    fn a_change_in_the_middle_of_the_list_follows_it() {
        let (mut book, mut told, mut peers) = (Book::default(), Book::default(), Peers::default());
        for number in 100..300 {
            book.take(phone(&format!("{number};@1")), 0);
        }
        peers.on_opened(2);
        let (_, first) = peers.next(&book, 0, 7).unwrap();
        assert!(first.begins && !first.is_whole);
        assert_eq!(peers.next(&book, 0, 7), None, "one part at a time");
        for registration in first.registrations {
            told.take(registration, 0);
        }
        book.end("100;@1");
        peers.on_idle(2);
        tell_all(&mut peers, &book, &mut told);
        assert_eq!(living(&told), living(&book));
    }

    #[test]
    fn a_peer_that_is_too_far_behind_begins_anew() {
        let (mut book, mut told, mut peers) = (Book::default(), Book::default(), Peers::default());
        peers.on_opened(2);
        tell_all(&mut peers, &book, &mut told);
        for number in 0..5000 {
            book.take(phone(&format!("{number};@1")), 0);
        }
        tell_all(&mut peers, &book, &mut told);
        assert_eq!(living(&told), living(&book));
    }
}
