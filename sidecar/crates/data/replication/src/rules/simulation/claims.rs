//! Compares what a node says of its peers with their real state at the time of their last message.

use super::content::{Content, ITEMS, Indexed, item_of, key};
use super::disk::{Place, Writer};
use super::ledger::{Exemption, Ledger, Promise, Set};
use super::node::Node;
use crate::rules::item::Item;
use crate::rules::message::Batch;
use crate::rules::{Index, Key};

/// An item in an index.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Held {
    /// Its number in the ledger.
    version: usize,
    is_deleted: bool,
}

/// A node's state when it sends.
#[derive(Clone, Copy, Debug)]
pub struct Truth {
    items: [Option<Held>; ITEMS],
    flushed: [Option<Content>; ITEMS],
    /// Items with a change that no scan has seen: it came after the last one, or was flushed and undone before.
    unseen: Set,
    asked: [Set; ITEMS],
}

impl Truth {
    pub fn of<const IS_INLINE: bool>(node: &Node<IS_INLINE>, ledger: &Ledger) -> Self {
        let sidecar = node.sidecar.as_ref().expect("a sender runs");
        let held = |item| {
            let entry = node.disk.index.as_ref()?.entries.get(&key(item))?;
            Some(Held {
                version: ledger.find(item, &entry.item.version)?,
                is_deleted: entry.item.is_deleted,
            })
        };
        let is_unseen = |item: &usize| {
            let places = [
                node.disk.flushed.places[*item],
                node.disk.data.places[*item],
            ];
            let is_new = |place: &Place| matches!(place.writer, Writer::Asterisk(write) if !ledger.committed.has(write));
            places[0].content != places[1].content && places.iter().any(is_new)
        };
        Self {
            items: std::array::from_fn(held),
            flushed: node.disk.flushed.contents(),
            unseen: sidecar.unscanned
                | node.waiting_for_moves()
                | (0..ITEMS).filter(is_unseen).collect(),
            asked: sidecar.asked,
        }
    }

    fn live(&self, item: usize) -> Option<usize> {
        let live = self.items[item].filter(|held| !held.is_deleted);
        live.map(|held| held.version)
    }

    /// Whether it has a state of the item from before this version.
    fn is_behind(&self, item: usize, version: usize, ledger: &Ledger) -> bool {
        let made = &ledger.versions[item][version];
        if let Some(own) = self.live(item) {
            return made.ancestors.has(own);
        }
        let mut versions = ledger.committed(item);
        !versions.any(|(at, other)| other.content.is_none() && !made.ancestors.has(at))
    }
}

/// Checks `is_level_with_active` and `has_stored`, whenever the engine would use them.
pub fn check<const IS_INLINE: bool>(node: &Node<IS_INLINE>, ledger: &mut Ledger) {
    let (seat, own) = (node.seat, Truth::of(node, ledger));
    let sidecar = node.sidecar.as_ref().expect("a sender runs");
    let (replica, position) = (&sidecar.replica, &node.index().header.position);
    if let Some((active, summary)) = replica.active().filter(|_| replica.is_level_with_active()) {
        let truth = &sidecar.heard[&active];
        for item in 0..ITEMS {
            let what = || format!("{seat} is not level with {active} in {:?}", key(item));
            if summary.position == *position && own.live(item) != truth.live(item) {
                ledger.fail(Promise::ClaimsAreTrue, what());
            } else if let Some(held) = truth.items[item] {
                check_has(&own, item, held.version, ledger, what);
            }
        }
    }
    let has_stored = |(peer, _): &(&usize, _)| replica.has_stored(**peer, position) == Some(true);
    for (peer, truth) in sidecar.heard.iter().filter(has_stored) {
        for item in 0..ITEMS {
            let is_covered =
                |held: &Held| position.covers(&ledger.versions[item][held.version].version);
            let Some(held) = own.items[item].filter(is_covered) else {
                continue;
            };
            let what = || {
                format!(
                    "{seat} believes that {peer} has stored {:?}{}",
                    key(item),
                    held.version
                )
            };
            check_has(truth, item, held.version, ledger, what);
            let wanted = truth
                .live(item)
                .and_then(|at| ledger.versions[item][at].content);
            if truth.items[item].is_some()
                && truth.flushed[item] != wanted
                && !truth.unseen.has(item)
            {
                let could_supply = own.flushed[item] == wanted && !truth.asked[item].has(seat);
                let is_unavailable = !IS_INLINE && wanted.is_some() && !could_supply;
                let exemption = is_unavailable.then_some(Exemption::ContentUnavailable);
                ledger.excuse(exemption, Promise::ClaimsAreTrue, what);
            }
        }
    }
}

fn check_has(
    truth: &Truth,
    item: usize,
    version: usize,
    ledger: &mut Ledger,
    what: impl FnOnce() -> String,
) {
    if truth.is_behind(item, version, ledger) {
        let exemption = ledger.why_undone(item, version);
        ledger.excuse(exemption, Promise::ClaimsAreTrue, what);
    }
}

/// `a3` is the fourth version of the item `a`, `a?` has no version, and `-` marks a tombstone.
fn describe<const IS_INLINE: bool>(
    key: &Key,
    item: &Item<Indexed<IS_INLINE>>,
    ledger: &Ledger,
) -> String {
    let number = ledger.find(item_of(key), &item.version);
    let number = number.map_or("?".into(), |number| number.to_string());
    format!("{}{key:?}{number}", if item.is_deleted { "-" } else { "" })
}

pub fn describe_batch<const IS_INLINE: bool>(
    batch: &Batch<Indexed<IS_INLINE>>,
    ledger: &Ledger,
) -> String {
    let items = batch.items.iter();
    let items: Vec<String> = items
        .map(|(key, item)| describe(key, item, ledger))
        .collect();
    let range = batch.range.as_ref();
    let range =
        range.map(|range| format!(" as all after {:?} up to {:?}", range.after, range.last));
    let end = if batch.is_last {
        " and its position"
    } else {
        ""
    };
    format!("[{}]{}{end}", items.join(" "), range.unwrap_or_default())
}

pub fn describe_index<const IS_INLINE: bool>(
    index: &Index<Indexed<IS_INLINE>>,
    ledger: &Ledger,
) -> String {
    let entries = index.with_prefix(b"");
    let items: Vec<String> = entries
        .map(|(key, entry)| describe(key, &entry.item, ledger))
        .collect();
    format!("[{}]", items.join(" "))
}
