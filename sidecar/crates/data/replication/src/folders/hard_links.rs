//! Finds the other names of a changed file: inotify tells only the one through which it was written. They have its former stamp in the index, so no
//! table of inodes is needed.

use std::collections::BTreeSet;
use std::os::unix::fs::MetadataExt as _;
use std::time::Duration;

use pbx_support::fs::{self, Metadata};

use super::item::{FileItem, Stamp};
use super::layout::Leaf;
use super::schedule::Task;
use super::store::FolderStore;
use crate::rules::{Entry, Index, Key};

/// The index does not lead to all names of a file that was also renamed. Others may be outside the roots, so the full scan that follows is not at once.
const FULL_SCAN_DELAY: Duration = Duration::from_secs(30);

impl FolderStore {
    /// Call it before the index takes in what was `found` at `key`.
    pub(super) fn scan_other_names(
        &mut self,
        index: &Index<FileItem>,
        key: &Key,
        found: &Metadata,
    ) {
        if found.nlink() < 2 {
            return;
        }
        let item = FileItem::File(Stamp::of(found));
        let stamps = index.get(key).and_then(Entry::stored).into_iter();
        let holders = stamps.chain([&item]).flat_map(|item| index.holders(item));
        let mut names = 1;
        for other in holders.filter(|it| *it != key).collect::<BTreeSet<_>>() {
            if let Some((folder, Leaf::File(name))) = self.layout.place(other)
                && let Ok(metadata) = fs::symlink_metadata(self.layout.path(&folder.join(name)))
                && (metadata.dev(), metadata.ino()) == (found.dev(), found.ino())
            {
                names += 1;
                if index.get(other).and_then(Entry::stored) != Some(&item) {
                    self.schedule.push(Task::File(folder, name.to_owned()));
                }
            }
        }
        if names < found.nlink() {
            self.schedule.scan_all_within(FULL_SCAN_DELAY);
        }
    }
}
