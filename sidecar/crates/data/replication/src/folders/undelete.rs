//! Takes files back from the trash whose successors never arrived. A job writes `a.mp3` and deletes `a.wav`; the deletion travels at once and the
//! content later, so a node that takes over in between has neither.
//!
//! Nothing tells which file replaces which. So all return that a node deleted after it had written a missing one, which their versions show. They get
//! versions of this node's, and so are not taken back twice.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

use pbx_core::BootTime;
use pbx_crds::copied_folders::CALL_RECORDS;
use pbx_crds::error_chain::chain;
use pbx_support::clock::now;
use pbx_support::fs;

use super::item::{FileItem, Stamp};
use super::layout::{Layout, Leaf};
use super::store::FolderStore;
use crate::disk::{DiskError, io_error_at};
use crate::rules::{Index, Key, Obstacle, Origin, Replica};
use crate::trash::{Item, Selection, TrashedFile};

/// A content that no peer has for this long is not just being replaced. The index is searched again after the same time.
const DELAY: Duration = Duration::from_secs(10);

#[derive(Debug, Default)]
pub struct Undelete {
    /// `None` unless this node serves and lacks contents.
    due_at: Option<BootTime>,
    /// How many deleted files were not in the trash. It is searched again only if their number changes.
    not_found: usize,
    /// How many files are back, and the first.
    returned: Option<(usize, PathBuf)>,
}

impl Undelete {
    pub fn message(&self) -> Option<String> {
        let (count, first) = self.returned.as_ref()?;
        Some(format!(
            "files that were deleted after missing ones had been written are back from the trash ({count}, such as {}): convert them again, or delete them",
            first.display()
        ))
    }
}

/// The path of a file that may be missed or return. Call records are deleted by their age, and a call file would be placed again.
fn name_of(layout: &Layout, key: &Key) -> Option<PathBuf> {
    let (folder, Leaf::File(name)) = layout.place(key)? else {
        return None;
    };
    let root = &layout.roots[folder.root];
    let counts = !root.has_call_files() && root.name != Path::new(CALL_RECORDS);
    counts.then(|| layout.name(&folder).join(name))
}

/// The files that were deleted after a missing one was written, by their paths.
fn deleted_too_early(layout: &Layout, index: &Index<FileItem>) -> BTreeMap<PathBuf, (Key, Stamp)> {
    let mut first_missing = BTreeMap::new();
    for key in index.backlog.deferred(Obstacle::Unavailable) {
        // A moved file is still here under its old name.
        let old = index.predecessor(key);
        if name_of(layout, key).is_some()
            && !old.is_some_and(|(_, old)| old.item.is_deleted)
            && let Some(change) = index.get(key).and_then(|it| it.item.version.latest())
        {
            let first = first_missing.entry(change.timeline).or_insert(u64::MAX);
            *first = change.number.min(*first);
        }
    }
    let entries = index.with_prefix(b"");
    let entries = entries.take_while(|_| !first_missing.is_empty());
    let deleted = entries.filter(|(_, entry)| entry.item.is_deleted && !entry.is_pending());
    let too_early = deleted.filter_map(|(key, entry)| {
        let (change, FileItem::File(stamp)) = (entry.item.version.latest()?, &entry.item.value)
        else {
            return None;
        };
        let is_later = change.number > *first_missing.get(&change.timeline)?;
        Some((
            name_of(layout, key).filter(|_| is_later)?,
            (key.clone(), *stamp),
        ))
    });
    too_early.collect()
}

impl FolderStore {
    pub(super) fn undelete_some(&mut self, replica: &mut Replica<FileItem>) {
        let may_write = replica.origin() == Origin::Service;
        let (index, state) = (&mut replica.index, &mut self.undelete);
        let lacks = index.backlog.count(Obstacle::Unavailable) > 0;
        // While items are pending, the peers may be being asked again.
        if self.layout.is_voicemail || !index.is_active() || !lacks && index.is_applied() {
            *state = Undelete::default();
            return;
        }
        if !lacks || !may_write || now() < *state.due_at.get_or_insert(now().after(DELAY)) {
            return;
        }
        state.due_at = Some(now().after(DELAY));
        let deleted = deleted_too_early(&self.layout, index);
        if std::mem::replace(&mut state.not_found, deleted.len()) == deleted.len() {
            return;
        }
        let mut found = BTreeMap::new();
        let searched = self.trash.for_each(&Selection::default(), |item| {
            if let Item::File(file) = item
                && let Some((key, stamp)) = deleted.get(&file.path)
                && let Ok(metadata) = fs::symlink_metadata(&file.in_trash)
                && Stamp::of(&metadata).has_content_of(*stamp)
            {
                found.insert(key, file);
            }
            Ok(())
        });
        if let Err(error) = searched {
            tracing::warn!(%error, "cannot read all of the trash");
        }
        for (key, file) in found {
            if let Err(error) = self.put_back(index, key, &file) {
                tracing::warn!(error = chain(&error), "a file stays in the trash");
            }
        }
    }

    fn put_back(
        &mut self,
        index: &mut Index<FileItem>,
        key: &Key,
        file: &TrashedFile,
    ) -> Result<(), DiskError> {
        let Some((folder, Leaf::File(name))) = self.layout.place(key) else {
            return Ok(());
        };
        let path = self.layout.enter(&folder, true)?.join(name);
        if fs::symlink_metadata(&path).is_ok() {
            return Ok(());
        }
        self.trash
            .take_out(file, &path)
            .map_err(io_error_at(&path))?;
        self.touch(folder.root, &path);
        if let Ok(found) = self.read_entry(&folder, name) {
            index.observe(key, found, Origin::Service);
        }
        let state = &mut self.undelete;
        state.not_found -= 1;
        let (count, _) = state.returned.get_or_insert_with(|| {
            tracing::warn!(file = %file.path.display(), "files are missing: taking back from the trash what was deleted after them");
            (0, file.path.clone())
        });
        *count += 1;
        Ok(())
    }
}
