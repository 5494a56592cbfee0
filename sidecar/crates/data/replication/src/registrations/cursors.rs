//! Tracks each peer's position in the replication of registrations, and builds its next batch. Pure.
//!
//! A peer gets the full list first, in batches, and every change from then on. The next batch is built when the previous one has been sent, so a slow
//! peer costs one batch of memory, and one that is too far behind begins anew.

use std::sync::Arc;
use std::time::Duration;

use pbx_core::MAX_NODES;
use serde::{Deserialize, Serialize};

use super::change_log::ChangeLog;
use super::merge::{Gap, OfferPart};
use super::registration::{BATCH_SIZE, Registration};

/// How long a former active tries to send its last batches. Less than a node that ends waits for its sync.
pub const SEND_TIMEOUT: Duration = Duration::from_secs(3);

/// One message of the active's replication stream, or of a standby's offer.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Batch {
    /// The sender's epoch.
    pub epoch: u64,
    /// A list of all registrations begins with this batch.
    #[serde(rename = "begins")]
    pub begins_list: bool,
    /// New or changed registrations.
    pub registrations: Vec<Registration>,
    /// From a former active: its other registrations, in case its stream has not delivered them all.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub unchanged: Vec<Registration>,
    /// Names of ended registrations.
    pub ended: Vec<Box<str>>,
    /// This batch ends the full list: registrations missing from the list have ended.
    #[serde(rename = "isWhole")]
    pub ends_list: bool,
    /// Why the active replicates no registrations; such a batch has nothing else.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[serde(rename = "notCopied")]
    pub disabled_reason: Option<String>,
    /// With the beginning of a list: what the active has missed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub gap: Option<Gap>,
    /// From a standby to the active; such a batch has nothing else.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub offer: Option<OfferPart>,
}

/// Replication state of one connected peer.
#[derive(Clone, Debug)]
struct Cursor {
    position: Position,
    /// The previous batch has been sent to the peer.
    is_idle: bool,
}

impl Cursor {
    fn is_up_to_date(&self, change_log: &ChangeLog) -> bool {
        match self.position {
            Position::Following(number) => self.is_idle && number == change_log.next_change(),
            Position::Start | Position::Listing(..) => false,
        }
    }
}

#[derive(Clone, Debug)]
enum Position {
    /// Nothing has been sent.
    Start,
    /// The list has been sent up to this name; changes from this number on follow.
    Listing(Arc<str>, u64),
    /// The full list and the changes before this number have been sent.
    Following(u64),
}

/// The connected peers.
#[derive(Debug, Default)]
pub struct Cursors {
    peers: [Option<Cursor>; MAX_NODES],
}

impl Cursors {
    /// A peer has connected and needs the full list.
    pub fn on_opened(&mut self, seat: usize) {
        if let Some(peer) = self.peers.get_mut(seat) {
            *peer = Some(Cursor {
                position: Position::Start,
                is_idle: true,
            });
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

    /// Whether each peer is connected.
    pub fn connected(&self) -> [bool; MAX_NODES] {
        self.peers.each_ref().map(Option::is_some)
    }

    /// Whether every connected peer is up to date.
    pub fn are_up_to_date(&self, change_log: &ChangeLog) -> bool {
        let mut peers = self.peers.iter().flatten();
        peers.all(|peer| peer.is_up_to_date(change_log))
    }

    /// Whether the peer is connected and up to date.
    pub fn is_up_to_date(&self, seat: usize, change_log: &ChangeLog) -> bool {
        let peer = self.peers.get(seat).and_then(Option::as_ref);
        peer.is_some_and(|peer| peer.is_up_to_date(change_log))
    }

    /// The next batch to send, with the peer's seat.
    pub fn next(
        &mut self,
        change_log: &ChangeLog,
        service_time: u32,
        epoch: u64,
    ) -> Option<(usize, Batch)> {
        for (seat, peer) in self.peers.iter_mut().enumerate() {
            let Some(peer) = peer.as_mut().filter(|peer| peer.is_idle) else {
                continue;
            };
            if let Some(batch) = next_batch(&mut peer.position, change_log, service_time) {
                peer.is_idle = false;
                return Some((seat, Batch { epoch, ..batch }));
            }
        }
        None
    }
}

fn next_batch(position: &mut Position, change_log: &ChangeLog, service_time: u32) -> Option<Batch> {
    match position.clone() {
        Position::Start => {
            let batch = list_batch(
                position,
                change_log,
                service_time,
                None,
                change_log.next_change(),
            );
            Some(Batch {
                begins_list: true,
                ..batch
            })
        }
        Position::Listing(after, number) => Some(list_batch(
            position,
            change_log,
            service_time,
            Some(&after),
            number,
        )),
        Position::Following(number) => changes_batch(position, change_log, service_time, number),
    }
}

fn list_batch(
    position: &mut Position,
    change_log: &ChangeLog,
    service_time: u32,
    after: Option<&Arc<str>>,
    number: u64,
) -> Batch {
    let mut batch = Batch::default();
    for (id, entry) in change_log.after(after) {
        batch
            .registrations
            .extend(entry.registration(id, service_time));
        if batch.registrations.len() == BATCH_SIZE {
            *position = Position::Listing(id.clone(), number);
            return batch;
        }
    }
    *position = Position::Following(number);
    batch.ends_list = true;
    batch
}

fn changes_batch(
    position: &mut Position,
    change_log: &ChangeLog,
    service_time: u32,
    from: u64,
) -> Option<Batch> {
    let mut batch = Batch::default();
    let mut number = from;
    while batch.registrations.len() + batch.ended.len() < BATCH_SIZE {
        let Ok(change) = change_log.change(number) else {
            *position = Position::Start;
            return next_batch(position, change_log, service_time);
        };
        let Some(id) = change else { break };
        match change_log
            .get(id)
            .and_then(|entry| entry.registration(id, service_time))
        {
            Some(registration) => batch.registrations.push(registration),
            None => batch.ended.push((**id).into()),
        }
        number += 1;
    }
    *position = Position::Following(number);
    (number > from).then_some(batch)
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

    /// Applies all pending batches to `replica`.
    fn replicate_all(peers: &mut Cursors, change_log: &ChangeLog, replica: &mut ChangeLog) {
        while let Some((seat, batch)) = peers.next(change_log, 0, 7) {
            assert_eq!((seat, batch.epoch), (2, 7));
            if batch.begins_list {
                replica.begin_list();
            }
            for registration in batch.registrations {
                replica.upsert(registration, 0);
            }
            for id in batch.ended {
                replica.remove(&id);
            }
            if batch.ends_list {
                replica.end_list();
            }
            peers.on_sent(seat);
        }
    }

    fn live_ids(change_log: &ChangeLog) -> Vec<&str> {
        let all = change_log.after(None);
        all.filter(|(_, entry)| entry.fields.is_some())
            .map(|(id, _)| &**id)
            .collect()
    }

    #[test]
    fn peer_gets_full_list_then_changes() {
        let (mut change_log, mut replica, mut peers) = (
            ChangeLog::default(),
            ChangeLog::default(),
            Cursors::default(),
        );
        for number in 100..300 {
            change_log.upsert(phone(&format!("{number};@1")), 0);
        }
        replica.upsert(phone("old;@1"), 0);
        peers.on_opened(2);
        assert!(!peers.are_up_to_date(&change_log));
        replicate_all(&mut peers, &change_log, &mut replica);
        assert_eq!(live_ids(&replica), live_ids(&change_log));
        assert!(peers.are_up_to_date(&change_log));
        change_log.remove("150;@1");
        change_log.upsert(phone("new;@1"), 0);
        assert!(!peers.are_up_to_date(&change_log));
        replicate_all(&mut peers, &change_log, &mut replica);
        assert_eq!(live_ids(&replica), live_ids(&change_log));
    }

    #[test]
    fn a_change_in_the_middle_of_the_list_follows_it() {
        let (mut change_log, mut replica, mut peers) = (
            ChangeLog::default(),
            ChangeLog::default(),
            Cursors::default(),
        );
        for number in 100..300 {
            change_log.upsert(phone(&format!("{number};@1")), 0);
        }
        peers.on_opened(2);
        let (_, first) = peers.next(&change_log, 0, 7).unwrap();
        assert!(first.begins_list && !first.ends_list);
        assert_eq!(peers.next(&change_log, 0, 7), None, "one batch at a time");
        for registration in first.registrations {
            replica.upsert(registration, 0);
        }
        change_log.remove("100;@1");
        peers.on_sent(2);
        replicate_all(&mut peers, &change_log, &mut replica);
        assert_eq!(live_ids(&replica), live_ids(&change_log));
    }

    #[test]
    fn peer_too_far_behind_gets_full_list_again() {
        let (mut change_log, mut replica, mut peers) = (
            ChangeLog::default(),
            ChangeLog::default(),
            Cursors::default(),
        );
        peers.on_opened(2);
        replicate_all(&mut peers, &change_log, &mut replica);
        for number in 0..5000 {
            change_log.upsert(phone(&format!("{number};@1")), 0);
        }
        replicate_all(&mut peers, &change_log, &mut replica);
        assert_eq!(live_ids(&replica), live_ids(&change_log));
    }
}
