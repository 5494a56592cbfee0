//! This node's files, their changes and deletions while it was active, and the next listing for each peer. Pure.
//!
//! The active logs each change and sends it to the peers. A peer that is new or has missed changes gets a listing of each folder in reverse order, so that
//! folders named by date send the newest recordings first.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Bound;

use super::listing::{FileEntry, FileVersion, FolderFiles, Listing, NameRange};
use crate::disk::{RawPath, RecentSet};

/// Limit on the change log (2 MiB). A peer that is further behind compares all folders.
const MAX_CHANGES: usize = 10_000;
/// Files per listing: far below the message limit, even with the longest names.
const LISTING_FILES: usize = 1000;
/// Deletions per listing. Files beyond this limit stay on the peer.
const LISTING_REMOVED: usize = 2000;

/// Device and inode of a folder: another volume at the same path is another folder.
pub type FolderId = (u64, u64);

#[derive(Debug, Default)]
struct Folder {
    names: FolderFiles,
    identity: FolderId,
    /// At the last scan the folder was new, or had kept its identity.
    is_same: bool,
    /// The last scan that found the folder.
    scan: u64,
}

#[derive(Debug, Default)]
pub struct FileIndex {
    folders: BTreeMap<RawPath, Folder>,
    is_active: bool,
    scan: u64,
    /// Number of files found by the last scan.
    scanned_files: usize,
    /// File versions that were deleted or replaced on an active: folder, name and state.
    tombstones: RecentSet<(RawPath, RawPath, FileVersion)>,
    /// The change log: folder and name of each changed file.
    changes: VecDeque<(RawPath, RawPath)>,
    /// The sequence number of the oldest logged change.
    first_change: u64,
}

/// A peer's replication position.
#[derive(Debug)]
pub struct Cursor {
    /// Folders that the peer takes, with all below them.
    roots: Vec<RawPath>,
    /// The sequence number of the next change to send.
    next_change: u64,
    next: NextFolder,
}

/// The folder to compare next.
#[derive(Debug, PartialEq, Eq)]
enum NextFolder {
    /// The last folder.
    Last,
    /// The folder before this one.
    Before(RawPath),
    /// This folder, continuing with the names before this name.
    Within(RawPath, RawPath),
    Done,
}

impl FileIndex {
    /// Starts a new role. Changes made while another node served do not count as deletions.
    pub fn reset(&mut self, is_active: bool) {
        self.is_active = is_active;
        self.folders.clear();
        self.first_change += self.changes.len() as u64;
        self.changes.clear();
    }

    pub fn is_active(&self) -> bool {
        self.is_active
    }

    /// How many files there are.
    pub fn count(&self) -> usize {
        self.folders.values().map(|folder| folder.names.len()).sum()
    }

    /// A file, as it was seen last.
    pub fn state(&self, folder: &RawPath, name: &RawPath) -> Option<FileVersion> {
        self.folders.get(folder)?.names.get(name).copied()
    }

    /// The files of a folder.
    pub fn names(&self, folder: &RawPath) -> Option<&FolderFiles> {
        self.folders.get(folder).map(|folder| &folder.names)
    }

    /// A folder, as it was seen last.
    pub fn identity(&self, folder: &RawPath) -> Option<FolderId> {
        self.folders.get(folder).map(|folder| folder.identity)
    }

    /// Starts a full scan.
    pub fn begin_scan(&mut self) {
        self.scan += 1;
        self.scanned_files = 0;
    }

    /// Number of files found by the last scan or added since.
    pub fn scanned_files(&self) -> usize {
        self.scanned_files
    }

    /// Records a folder's files.
    pub fn record_folder(&mut self, name: &RawPath, identity: FolderId, names: FolderFiles) {
        let folder = self.folders.entry(name.clone()).or_default();
        folder.is_same = folder.scan == 0 || folder.identity == identity;
        folder.identity = identity;
        folder.scan = self.scan;
        self.scanned_files += names.len();
        if !folder.is_same {
            folder.names.retain(|name, _| names.contains_key(name));
        }
        let deleted = folder.names.keys().filter(|name| !names.contains_key(name));
        let deleted: Vec<RawPath> = deleted.cloned().collect();
        for file in deleted {
            self.record_file(name, &file, None);
        }
        for (file, state) in names {
            self.record_file(name, &file, Some(state));
        }
    }

    /// Records the state of a file in a known folder; `None` if it is gone.
    pub fn record_file(&mut self, folder: &RawPath, name: &RawPath, now: Option<FileVersion>) {
        let Some(known) = self.folders.get_mut(folder) else {
            return;
        };
        let before = match now {
            Some(state) => known.names.insert(name.clone(), state),
            None => known.names.remove(name),
        };
        if before == now || !self.is_active {
            return;
        }
        let at = |state| (folder.clone(), name.clone(), state);
        self.tombstones.remove(&now.map(at));
        self.tombstones.add(before.map(at));
        self.changes.push_back((folder.clone(), name.clone()));
        if self.changes.len() > MAX_CHANGES {
            self.changes.pop_front();
            self.first_change += 1;
        }
    }

    /// Ends a full scan. A missing folder counts as deleted if its parent is the same as before; otherwise a volume is missing.
    pub fn end_scan(&mut self) {
        for name in self.unscanned() {
            let ancestors = name.as_ref().ancestors().skip(1);
            let mut ancestors =
                ancestors.filter_map(|ancestors| self.folders.get(&ancestors.to_owned().into()));
            if !ancestors.next().is_some_and(|ancestors| ancestors.is_same) {
                self.folders.remove(&name);
                continue;
            }
            // Keep the folder as empty, so that a node that was away learns of the deletions.
            let folder = self.folders.get(&name);
            let files = folder.map(|folder| folder.names.keys().cloned());
            for file in files.map(Vec::from_iter).unwrap_or_default() {
                self.record_file(&name, &file, None);
            }
        }
    }

    /// Forgets folders that the scan missed, without recording deletions.
    pub fn forget_unscanned(&mut self) {
        for name in self.unscanned() {
            self.folders.remove(&name);
        }
    }

    fn unscanned(&self) -> Vec<RawPath> {
        let folders = self.folders.iter();
        let unscanned = folders.filter(|(_, folder)| folder.scan != self.scan);
        unscanned.map(|(name, _)| name.clone()).collect()
    }

    /// Records the active's deletions, in case this node serves next.
    pub fn record_remote_deletions(&mut self, listing: &Listing) {
        let at = |file: &FileEntry| (listing.folder.clone(), file.name.clone(), file.state);
        let present: Vec<_> = listing.files.iter().map(at).collect();
        self.tombstones.add(listing.removed.iter().map(at));
        self.tombstones.remove(&present);
    }

    /// Whether this version of the file was deleted or replaced on the active.
    pub fn has_tombstone(&self, folder: &RawPath, name: &RawPath, state: FileVersion) -> bool {
        let key = (folder.clone(), name.clone(), state);
        self.tombstones.range(key.clone()..).next() == Some(&key)
    }

    /// The initial position of a peer that accepts `roots`.
    pub fn cursor(&self, roots: Vec<RawPath>) -> Cursor {
        Cursor {
            roots,
            next_change: self.first_change + self.changes.len() as u64,
            next: NextFolder::Last,
        }
    }

    /// The peer's next listing; `None` if it is up to date.
    pub fn next(&self, cursor: &mut Cursor) -> Option<Listing> {
        self.next_changes(cursor)
            .or_else(|| self.next_folder(cursor))
    }

    /// The next listing of the change log.
    pub fn next_changes(&self, cursor: &mut Cursor) -> Option<Listing> {
        if cursor.next_change < self.first_change {
            *cursor = self.cursor(std::mem::take(&mut cursor.roots));
        }
        loop {
            let at = usize::try_from(cursor.next_change - self.first_change).ok()?;
            let (folder, _) = self.changes.get(at)?;
            let changes = self.changes.range(at..).take(LISTING_FILES);
            let changes = changes.take_while(|(other, _)| other == folder);
            let changes: Vec<_> = changes.map(|(_, name)| name).collect();
            cursor.next_change += changes.len() as u64;
            if !cursor.accepts(folder) {
                continue;
            }
            let names: BTreeSet<_> = changes.into_iter().collect();
            let files = names.iter().filter_map(|name| {
                let state = self.state(folder, name)?;
                let name = (*name).clone();
                Some(FileEntry { name, state })
            });
            let removed = names.iter().flat_map(|name| {
                let tombstones = self.tombstones_from(folder, Some(name));
                tombstones.take_while(move |file| file.name == **name)
            });
            return Some(Listing {
                folder: folder.clone(),
                range: None,
                files: files.collect(),
                removed: removed.take(LISTING_REMOVED).collect(),
            });
        }
    }

    fn next_folder(&self, cursor: &mut Cursor) -> Option<Listing> {
        loop {
            let (at, before) = match std::mem::replace(&mut cursor.next, NextFolder::Done) {
                NextFolder::Done => return None,
                NextFolder::Last => (self.folders.last_key_value(), None),
                NextFolder::Before(folder) => (self.folders.range(..folder).next_back(), None),
                NextFolder::Within(folder, name) => {
                    (self.folders.get_key_value(&folder), Some(name))
                }
            };
            let (name, folder) = at?;
            if !cursor.accepts(name) {
                cursor.next = NextFolder::Before(name.clone());
                continue;
            }
            let end = before.as_ref().map_or(Bound::Unbounded, Bound::Excluded);
            let files = folder.names.range::<RawPath, _>((Bound::Unbounded, end));
            let files = files
                .rev()
                .take(LISTING_FILES)
                .map(|(name, state)| FileEntry {
                    name: name.clone(),
                    state: *state,
                });
            let files: Vec<_> = files.collect();
            let from = files.last().filter(|_| files.len() == LISTING_FILES);
            let from = from.map(|file| file.name.clone());
            cursor.next = match &from {
                Some(from) => NextFolder::Within(name.clone(), from.clone()),
                None => NextFolder::Before(name.clone()),
            };
            let is_in = |file: &FileEntry| before.as_ref().is_none_or(|before| file.name < *before);
            let removed = self.tombstones_from(name, from.as_ref()).take_while(is_in);
            return Some(Listing {
                folder: name.clone(),
                removed: removed.take(LISTING_REMOVED).collect(),
                range: Some(NameRange { from, before }),
                files,
            });
        }
    }

    /// A folder's deletions, starting at a name.
    fn tombstones_from<'a>(
        &'a self,
        folder: &'a RawPath,
        name: Option<&RawPath>,
    ) -> impl Iterator<Item = FileEntry> + 'a {
        let name = name.cloned().unwrap_or_else(|| "".into());
        let from = (folder.clone(), name, FileVersion::default());
        let tombstones = self.tombstones.range(from..);
        let tombstones = tombstones.take_while(move |(other, _, _)| other == folder);
        tombstones.map(|(_, name, state)| FileEntry {
            name: name.clone(),
            state: *state,
        })
    }
}

impl Cursor {
    fn accepts(&self, folder: &RawPath) -> bool {
        let mut roots = self.roots.iter();
        roots.any(|root| folder.as_ref().starts_with(root))
    }

    /// Restarts the comparison of all folders, to retry files that the peer could not store.
    pub fn restart_comparison(&mut self) {
        self.next = NextFolder::Last;
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::{file, names};
    use super::*;

    const MONITOR: &str = "/monitor";

    /// A folder, its inode, and its files.
    type ScannedFolder<'a> = (&'a str, u64, &'a [(&'a str, u64)]);

    fn active_index(files: &[(&str, u64)]) -> FileIndex {
        let mut index = FileIndex::default();
        index.reset(true);
        scan(&mut index, &[(MONITOR, 1, files)]);
        index
    }

    fn scan(index: &mut FileIndex, folders: &[ScannedFolder]) {
        index.begin_scan();
        for (folder, inode, files) in folders {
            index.record_folder(&(*folder).into(), (1, *inode), names(files));
        }
        index.end_scan();
    }

    fn all(index: &FileIndex, cursor: &mut Cursor) -> Vec<Listing> {
        std::iter::from_fn(|| index.next(cursor)).collect()
    }

    fn cursor(index: &FileIndex) -> Cursor {
        index.cursor(vec![MONITOR.into()])
    }

    #[test]
    fn synced_peer_gets_only_changes() {
        let mut index = active_index(&[("a", 1), ("b", 2)]);
        let mut peer = cursor(&index);
        let listings = all(&index, &mut peer);
        assert_eq!(listings.len(), 1);
        assert_eq!(listings[0].files, [file("b", 2), file("a", 1)]);
        assert!(listings[0].range.is_some() && listings[0].removed.is_empty());
        scan(&mut index, &[(MONITOR, 1, &[("b", 3), ("c", 4)])]);
        let listings = all(&index, &mut peer);
        assert_eq!(listings.len(), 1);
        assert_eq!(listings[0].range, None);
        assert_eq!(listings[0].files, [file("b", 3), file("c", 4)]);
        assert_eq!(listings[0].removed, [file("a", 1), file("b", 2)]);
        assert!(all(&index, &mut peer).is_empty());
    }

    #[test]
    fn a_missing_volume_is_no_deletion_and_a_removed_folder_is_one() {
        let (day, other) = ("/monitor/2026/12", "/monitor/2027");
        let mut index = active_index(&[]);
        let folders: [ScannedFolder; 3] = [
            (MONITOR, 1, &[]),
            (day, 2, &[("a", 1)]),
            (other, 3, &[("b", 1)]),
        ];
        scan(&mut index, &folders);
        let mut peer = cursor(&index);
        all(&index, &mut peer);
        // Another volume, or the bare mount point.
        scan(
            &mut index,
            &[(MONITOR, 1, &[]), (day, 2, &[("a", 1)]), (other, 9, &[])],
        );
        assert!(all(&index, &mut peer).is_empty());
        scan(&mut index, &[(MONITOR, 1, &[])]);
        let listings = all(&index, &mut peer);
        assert_eq!(listings.len(), 1);
        assert_eq!(listings[0].removed, [file("a", 1)]);
        // A peer that was away learns of it too.
        let listings = all(&index, &mut cursor(&index));
        assert!(
            listings
                .iter()
                .any(|listing| listing.removed == [file("a", 1)])
        );
        scan(&mut index, &[]);
        assert_eq!(index.count(), 0);
    }

    #[test]
    fn large_folder_is_listed_in_adjacent_ranges() {
        let numbers: Vec<String> = (0..2500).map(|number| format!("{number:04}")).collect();
        let files: Vec<_> = numbers.iter().map(|name| (name.as_str(), 1)).collect();
        let mut index = active_index(&files);
        let listings = all(&index, &mut cursor(&index));
        let listed: usize = listings.iter().map(|listing| listing.files.len()).sum();
        assert_eq!((listings.len(), listed), (3, 2500));
        let ranges: Vec<_> = listings
            .iter()
            .filter_map(|listing| listing.range.as_ref())
            .collect();
        assert!(ranges.windows(2).all(|two| two[0].from == two[1].before));
        assert_eq!((&ranges[0].before, &ranges[2].from), (&None, &None));
        // The change log overflows, so the peer gets a full listing.
        let mut peer = cursor(&index);
        all(&index, &mut peer);
        for round in 2..8 {
            let files: Vec<_> = files.iter().map(|(name, _)| (*name, round)).collect();
            scan(&mut index, &[(MONITOR, 1, &files)]);
        }
        let listings = all(&index, &mut peer);
        assert!(listings.iter().all(|listing| listing.range.is_some()));
    }

    #[test]
    fn a_change_while_another_node_served_is_no_deletion() {
        let mut index = active_index(&[("a", 1)]);
        index.reset(false);
        scan(&mut index, &[(MONITOR, 1, &[("a", 1)])]);
        scan(&mut index, &[(MONITOR, 1, &[])]);
        index.reset(true);
        scan(&mut index, &[(MONITOR, 1, &[])]);
        let listings = all(&index, &mut cursor(&index));
        assert!(listings.iter().all(|listing| listing.removed.is_empty()));
    }

    #[test]
    fn successor_propagates_previous_actives_deletions() {
        let mut active = active_index(&[("a", 1), ("b", 1)]);
        scan(&mut active, &[(MONITOR, 1, &[("b", 1)])]);
        let mut successor = FileIndex::default();
        for listing in all(&active, &mut cursor(&active)) {
            successor.record_remote_deletions(&listing);
        }
        successor.reset(true);
        scan(&mut successor, &[(MONITOR, 2, &[("b", 1)])]);
        let listings = all(&successor, &mut cursor(&successor));
        assert_eq!(listings[0].removed, [file("a", 1)]);
        assert!(successor.has_tombstone(&MONITOR.into(), &"a".into(), file("a", 1).state));
        assert!(!successor.has_tombstone(&MONITOR.into(), &"b".into(), file("b", 1).state));
    }
}
