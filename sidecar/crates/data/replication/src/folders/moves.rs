//! Carries out a move by a rename. Length and time only suggest the predecessor: the two legs of a recorded call have the same. So it is first compared
//! with the peer's file.

use std::ffi::OsStr;
use std::path::PathBuf;

use super::apply::Change;
use super::item::FileItem;
use super::layout::{Folder, Leaf, parse};
use super::pending::MIN_COPIED_BYTES;
use super::store::FolderStore;
use crate::rules::{Index, Key, Obstacle, Replica};

/// Why an item must not be written yet. A file cannot wait for a successor that needs its place for a folder, or its folder's place.
pub fn obstacle(replica: &Replica<FileItem>, key: &Key) -> Option<Obstacle> {
    let obstacle = replica.obstacle_of_move(key)?;
    let is_in_the_way = path_of(key).is_some_and(|own| {
        let mut others = replica.index.successors(key).filter_map(path_of);
        others.any(|other| other.starts_with(&own) || own.starts_with(other))
    });
    // Small files that were written together often have one length and time.
    let is_coincidence = obstacle == Obstacle::Listing
        && replica.index.predecessor(key).is_some_and(|(old, entry)| {
            entry.item.value.bytes() < MIN_COPIED_BYTES && name_of(old) != name_of(key)
        });
    (!is_in_the_way && !is_coincidence).then_some(obstacle)
}

fn name_of(key: &Key) -> Option<Leaf<'_>> {
    Some(parse(key)?.1)
}

fn path_of(key: &Key) -> Option<PathBuf> {
    match parse(key)? {
        (folder, Leaf::File(name)) => Some(folder.join(name)),
        (_, Leaf::Message(_)) => None,
    }
}

impl FolderStore {
    /// Whether a file was moved from a name whose deletion the index lacks. If the peers heard of the new name alone, they would make a copy.
    pub(super) fn is_moved_here(
        &self,
        index: &Index<FileItem>,
        key: &Key,
        found: Option<&FileItem>,
    ) -> bool {
        let old = found.and_then(|found| self.layout.place(index.holder(key, found)?));
        matches!(old, Some((folder, Leaf::File(name))) if matches!(self.read_entry(&folder, name), Ok(None)))
    }

    /// Where the file `old` is, if it is deleted and still on the disk with the length and time of `item`. A message is copied instead: its mailbox has
    /// locks and numbers.
    pub(super) fn movable<'a>(
        &self,
        index: &Index<FileItem>,
        old: &'a Key,
        item: &FileItem,
    ) -> Option<(Folder, &'a OsStr)> {
        let (folder, Leaf::File(name)) = self.layout.place(old)? else {
            return None;
        };
        let is_movable = index.get(old)?.item.is_deleted
            && !self.roots[folder.root].is_shared
            && self.read_entry(&folder, name).ok()??.has_content_of(item);
        is_movable.then_some((folder, name))
    }

    /// Makes the pending item `new` of the file `old`; returns whether that was tried.
    pub(super) fn rename(&mut self, replica: &mut Replica<FileItem>, old: &Key, new: &Key) -> bool {
        let index = &replica.index;
        let found = index
            .get(new)
            .and_then(|entry| Some((entry.clone(), self.movable(index, old, entry.wanted()?)?)));
        let Some((entry, (folder, name))) = found else {
            return false;
        };
        let path = self.layout.path(&folder).join(name);
        self.touch(folder.root, &path);
        self.write(
            replica,
            vec![Change {
                key: new.clone(),
                entry,
                staged: vec![path],
            }],
        );
        if matches!(self.read_entry(&folder, name), Ok(None)) {
            replica.index.on_written(old, None, &[]);
            self.fetches_as_active += u64::from(replica.index.is_active());
            if !replica.is_writing() {
                self.remove_empty(&folder);
            }
        }
        true
    }

    /// The node that moved a file is gone, so nothing can be compared. The active then trusts name, length and time, as for a file that stays in place.
    pub(super) fn rename_uncompared(&mut self, replica: &mut Replica<FileItem>, new: &Key) -> bool {
        let old = replica.index.sole_predecessor(new);
        let old = old
            .filter(|old| replica.index.is_active() && name_of(old) == name_of(new))
            .cloned();
        old.is_some_and(|old| self.rename(replica, &old, new))
    }
}
