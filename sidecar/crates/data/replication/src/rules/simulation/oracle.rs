//! Compares the end of a history with the ledger. The [module](super) states the promises and the exemptions.

use super::content::{Content, ITEMS, Kind, key};
use super::ledger::{Exemption, Made, Promise, Set};
use super::world::World;

impl<const IS_INLINE: bool> World<IS_INLINE> {
    pub fn check_end(&mut self) {
        let active = self.active.expect("a node serves at the end");
        for node in &mut self.nodes {
            node.disk.flush(&mut self.ledger);
        }
        self.check_equal(active);
        for item in 0..ITEMS {
            let entry = self.nodes[active].index().get(&key(item));
            let live = entry.filter(|entry| !entry.item.is_deleted);
            match live.and_then(|entry| self.ledger.find(item, &entry.item.version)) {
                Some(last) => {
                    self.check_not_replaced(item, last);
                    self.check_message_not_deleted(item, last);
                }
                None => self.check_deleted(item),
            }
        }
        self.check_nothing_lost();
    }

    fn check_equal(&mut self, active: usize) {
        let (serving, ledger) = (&self.nodes[active], &mut self.ledger);
        let replica = &serving.sidecar.as_ref().expect("all nodes run").replica;
        let position = &replica.index.header.position;
        for node in self.nodes.iter().filter(|node| node.holds_data) {
            let (seat, own) = (
                node.seat,
                &node.sidecar.as_ref().expect("all nodes run").replica,
            );
            let is_current = seat == active
                || own.is_level_with_active() && replica.has_stored(seat, position) == Some(true);
            if !is_current
                || own.index.header.position != *position
                || own.index.counts().pending > 0
            {
                ledger.fail(Promise::NodesEndEqual, format!("{seat} is not current"));
            }
            for (item, place) in node.disk.data.places.iter().enumerate() {
                let wanted = replica
                    .index
                    .get(&key(item))
                    .and_then(|entry| entry.wanted());
                let (wanted, found) = (wanted.map(|value| value.0), place.content);
                if found != wanted {
                    let entry = own.index.get(&key(item));
                    let stays = self.kind == Kind::Files
                        && wanted.is_none()
                        && entry.is_some_and(|entry| !entry.item.has_version());
                    let what = || format!("{seat} has {:?} = {found:?}, not {wanted:?}", key(item));
                    ledger.excuse(
                        stays.then_some(Exemption::OnlyOnStandby),
                        Promise::NodesEndEqual,
                        what,
                    );
                }
            }
        }
    }

    /// The content that an item ends with was not deleted or replaced.
    fn check_not_replaced(&mut self, item: usize, last: usize) {
        let ledger = &self.ledger;
        let (versions, end) = (&ledger.versions[item], &ledger.versions[item][last]);
        let has_content = |at: &usize| versions[*at].content == end.content;
        let same: Set = (0..versions.len()).filter(has_content).collect();
        let replaces =
            |made: &Made| made.content != end.content && made.ancestors & same != Set::default();
        let successors = ledger.committed(item).filter(|(_, made)| replaces(made));
        let mut verdicts: Vec<_> = successors
            .map(|(at, made)| match end.source {
                _ if !made.survives => Some(Exemption::IndexesGone),
                Err(exemption) if !made.ancestors.has(last) => Some(exemption),
                // An index that was lost had given the same write another version.
                Ok(_) if !made.ancestors.has(last) => Some(Exemption::NoVersions),
                _ => ledger.why_undone(item, at),
            })
            .collect();
        if verdicts.is_empty()
            && end
                .content
                .is_some_and(|end| ledger.overwritten.has(end.write))
        {
            verdicts.push(Some(Exemption::NeverCommitted));
        }
        for exemption in verdicts {
            let what = || format!("{:?}{last} is back", key(item));
            self.ledger.excuse(exemption, Promise::NothingReturns, what);
        }
    }

    /// A message that is there at the end was restored after each of its deletions.
    fn check_message_not_deleted(&mut self, item: usize, last: usize) {
        if self.kind != Kind::Voicemail {
            return;
        }
        let ledger = &self.ledger;
        let (versions, end) = (&ledger.versions[item], &ledger.versions[item][last]);
        let is_creation = |made: &Made| made.source.is_ok_and(|write| ledger.writes[write].creates);
        let deletions = ledger
            .committed(item)
            .filter(|(_, made)| made.content.is_none());
        let verdicts: Vec<_> = deletions
            .filter_map(|(at, deletion)| {
                // What the deleting node did not know: a move alone must not have brought the message back.
                let unknown = ledger.committed(item).filter(|(other, made)| {
                    made.content.is_some() && !deletion.ancestors.has(*other)
                });
                let unknown: Vec<_> = unknown.collect();
                let is_restored = |(other, made): &(usize, &Made)| {
                    is_creation(made)
                        && made.known.has(at)
                        && (*other == last || end.ancestors.has(*other))
                };
                if unknown.iter().any(is_restored) {
                    return None;
                }
                Some(if !deletion.survives {
                    Some(Exemption::IndexesGone)
                } else if unknown.iter().any(|(_, made)| is_creation(made)) {
                    Some(Exemption::MessageRestored)
                } else if let Some(exemption) =
                    unknown.iter().find_map(|(_, made)| made.source.err())
                {
                    Some(exemption)
                } else {
                    let is_pruned = versions.iter().any(|made| made.is_pruned);
                    is_pruned.then_some(Exemption::MoveAfterPruning)
                })
            })
            .collect();
        for exemption in verdicts {
            let what = || format!("the message {:?}{last} is back", key(item));
            self.ledger.excuse(exemption, Promise::NothingReturns, what);
        }
    }

    /// An item that is absent at the end has a deletion which no write followed.
    fn check_deleted(&mut self, item: usize) {
        let ledger = &self.ledger;
        let writes = || {
            ledger
                .committed(item)
                .filter(|(_, made)| made.survives && made.content.is_some())
        };
        let is_followed = |at| writes().any(|(_, made)| made.ancestors.has(at));
        let deletions = || {
            ledger
                .committed(item)
                .filter(|(_, made)| made.content.is_none())
        };
        if writes().next().is_some() && deletions().all(|(at, _)| is_followed(at)) {
            let was_deleted = deletions().next().is_some();
            let exemption = writes().find_map(|(at, _)| ledger.why_undone(item, at));
            let what = || format!("{:?} is absent", key(item));
            self.ledger.excuse(
                exemption.filter(|_| was_deleted),
                Promise::WritesTakeEffect,
                what,
            );
        }
    }

    fn check_nothing_lost(&mut self) {
        let (mut present, mut owed) = (self.ledger.overwritten, Set::default());
        for node in &self.nodes {
            present |= node.disk.data.in_place() | node.disk.data.kept;
            owed |= node.disk.data.owed;
        }
        for write in 0..self.ledger.writes.len() {
            let is_promised =
                self.ledger.writes[write].is_by_asterisk && self.ledger.flushed.has(write);
            if is_promised && !present.has(write) {
                let exemption = self.why_lost(write, owed);
                self.ledger.excuse(exemption, Promise::NothingLost, || {
                    format!("w{write} is lost")
                });
            }
        }
    }

    fn why_lost(&self, write: usize, owed: Set) -> Option<Exemption> {
        let (ledger, item) = (&self.ledger, self.ledger.writes[write].item);
        let is_it = |content: Content| content.write == write;
        let own = ledger
            .committed(item)
            .filter(|(_, made)| made.content.is_some_and(is_it));
        let own: Set = own.map(|(at, _)| at).collect();
        let is_followed = |deletion: &Made| {
            let surviving = || {
                ledger
                    .committed(item)
                    .filter(|(at, made)| own.has(*at) && made.survives)
            };
            surviving().next().is_some()
                && surviving().all(|(_, made)| made.version.descends_from(&deletion.version))
        };
        let others = || ledger.committed(item).filter(|(at, _)| !own.has(*at));
        let deletions =
            || others().filter(|(_, made)| made.content.is_none() && !is_followed(made));
        let is_loser = ledger
            .committed(item)
            .any(|(at, _)| own.has(at) && ledger.has_rival(item, at));
        // A timeline's later change also follows its own earlier one that had lost a conflict.
        let replaces = |later: &Made| {
            let mut known = ledger
                .committed(item)
                .filter(|(at, _)| (own & later.known).has(*at));
            known.any(|(at, made)| {
                later.ancestors.has(at) || later.version.descends_from(&made.version)
            })
        };
        if !owed.has(write) {
            Some(Exemption::DisksGone)
        } else if others().any(|(_, made)| replaces(made)) {
            Some(Exemption::ReplacedBeforeStored)
        } else if self.kind == Kind::Voicemail && deletions().next().is_some() {
            Some(Exemption::MessageDeleted)
        } else if is_loser && others().any(|(_, made)| made.is_pruned) {
            Some(Exemption::LoserOfPrunedDeletion)
        } else {
            ledger
                .rolled_back
                .has(write)
                .then_some(Exemption::WrittenOnRollback)
        }
    }
}
