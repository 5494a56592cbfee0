//! This node's files, their changes and deletions while it was active, and the next part for each peer. Pure.
//!
//! The active logs each change and sends it to the peers. A peer that is new or has missed changes gets a listing of each folder in reverse order, so that
//! folders named by date send the newest recordings first.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Bound;

use super::listing::{File, Names, Part, Range, State};
use crate::disk::{Place, Recent};

/// Limit on the change log (2 MiB). A peer that is further behind compares all folders.
const MAX_NEWS: usize = 10_000;
/// Files per part: far below the message limit, even with the longest names.
const PART_FILES: usize = 1000;
/// Deletions per part. Files beyond this limit stay on the peer.
const PART_REMOVED: usize = 2000;

/// Device and inode of a folder: another volume at the same path is another folder.
pub type Identity = (u64, u64);

#[derive(Debug, Default)]
struct Folder {
    names: Names,
    identity: Identity,
    /// At the last scan the folder was new, or had kept its identity.
    is_same: bool,
    /// The last scan that found the folder.
    look: u64,
}

#[derive(Debug, Default)]
pub struct Catalogue {
    folders: BTreeMap<Place, Folder>,
    serves: bool,
    look: u64,
    /// Number of files found by the last scan.
    seen: usize,
    /// File versions that were deleted or replaced on an active: folder, name and state.
    gone: Recent<(Place, Place, State)>,
    /// The change log: folder and name of each changed file.
    news: VecDeque<(Place, Place)>,
    /// The sequence number of the oldest logged change.
    first: u64,
}

/// A peer's replication position.
#[derive(Debug)]
pub struct Position {
    /// Folders that the peer takes, with all below them.
    roots: Vec<Place>,
    /// The sequence number of the next change to send.
    news: u64,
    next: Next,
}

/// The folder to compare next.
#[derive(Debug, PartialEq, Eq)]
enum Next {
    /// The last folder.
    Last,
    /// The folder before this one.
    Before(Place),
    /// This folder, continuing with the names before this name.
    Within(Place, Place),
    Nothing,
}

impl Catalogue {
    /// Starts a new role. Changes made while another node served do not count as deletions.
    pub fn begin(&mut self, serves: bool) {
        self.serves = serves;
        self.folders.clear();
        self.first += self.news.len() as u64;
        self.news.clear();
    }

    pub fn serves(&self) -> bool {
        self.serves
    }

    /// How many files there are.
    pub fn count(&self) -> usize {
        self.folders.values().map(|folder| folder.names.len()).sum()
    }

    /// A file, as it was seen last.
    pub fn state(&self, folder: &Place, name: &Place) -> Option<State> {
        self.folders.get(folder)?.names.get(name).copied()
    }

    /// The files of a folder.
    pub fn names(&self, folder: &Place) -> Option<&Names> {
        self.folders.get(folder).map(|folder| &folder.names)
    }

    /// A folder, as it was seen last.
    pub fn identity(&self, folder: &Place) -> Option<Identity> {
        self.folders.get(folder).map(|folder| folder.identity)
    }

    /// Starts a full scan.
    pub fn begin_look(&mut self) {
        self.look += 1;
        self.seen = 0;
    }

    /// Number of files found by the last scan or added since.
    pub fn seen(&self) -> usize {
        self.seen
    }

    /// Records a folder's files.
    pub fn see_folder(&mut self, name: &Place, identity: Identity, names: Names) {
        let folder = self.folders.entry(name.clone()).or_default();
        folder.is_same = folder.look == 0 || folder.identity == identity;
        folder.identity = identity;
        folder.look = self.look;
        self.seen += names.len();
        if !folder.is_same {
            folder.names.retain(|name, _| names.contains_key(name));
        }
        let gone = folder.names.keys().filter(|name| !names.contains_key(name));
        let gone: Vec<Place> = gone.cloned().collect();
        for file in gone {
            self.see(name, &file, None);
        }
        for (file, state) in names {
            self.see(name, &file, Some(state));
        }
    }

    /// Records the state of a file in a known folder; `None` if it is gone.
    pub fn see(&mut self, folder: &Place, name: &Place, now: Option<State>) {
        let Some(known) = self.folders.get_mut(folder) else {
            return;
        };
        let before = match now {
            Some(state) => known.names.insert(name.clone(), state),
            None => known.names.remove(name),
        };
        if before == now || !self.serves {
            return;
        }
        let at = |state| (folder.clone(), name.clone(), state);
        self.gone.forget(&now.map(at));
        self.gone.add(before.map(at));
        self.news.push_back((folder.clone(), name.clone()));
        if self.news.len() > MAX_NEWS {
            self.news.pop_front();
            self.first += 1;
        }
    }

    /// Ends a full scan. A missing folder counts as deleted if its parent is the same as before; otherwise a volume is missing.
    pub fn end_look(&mut self) {
        for name in self.unseen() {
            let above = name.as_ref().ancestors().skip(1);
            let mut above = above.filter_map(|above| self.folders.get(&above.to_owned().into()));
            if !above.next().is_some_and(|above| above.is_same) {
                self.folders.remove(&name);
                continue;
            }
            // Keep the folder as empty, so that a node that was away learns of the deletions.
            let folder = self.folders.get(&name);
            let files = folder.map(|folder| folder.names.keys().cloned());
            for file in files.map(Vec::from_iter).unwrap_or_default() {
                self.see(&name, &file, None);
            }
        }
    }

    /// Forgets folders that the scan missed, without recording deletions.
    pub fn forget_unseen(&mut self) {
        for name in self.unseen() {
            self.folders.remove(&name);
        }
    }

    fn unseen(&self) -> Vec<Place> {
        let folders = self.folders.iter();
        let unseen = folders.filter(|(_, folder)| folder.look != self.look);
        unseen.map(|(name, _)| name.clone()).collect()
    }

    /// Records the active's deletions, in case this node serves next.
    pub fn learn(&mut self, part: &Part) {
        let at = |file: &File| (part.folder.clone(), file.name.clone(), file.state);
        let present: Vec<_> = part.files.iter().map(at).collect();
        self.gone.add(part.removed.iter().map(at));
        self.gone.forget(&present);
    }

    /// Whether this version of the file was deleted or replaced on the active.
    pub fn is_gone(&self, folder: &Place, name: &Place, state: State) -> bool {
        let key = (folder.clone(), name.clone(), state);
        self.gone.range(key.clone()..).next() == Some(&key)
    }

    /// The initial position of a peer that accepts `roots`.
    pub fn position(&self, roots: Vec<Place>) -> Position {
        Position {
            roots,
            news: self.first + self.news.len() as u64,
            next: Next::Last,
        }
    }

    /// The peer's next part; `None` if it is up to date.
    pub fn next(&self, position: &mut Position) -> Option<Part> {
        self.next_news(position)
            .or_else(|| self.next_folder(position))
    }

    /// The next part of the change log.
    pub fn next_news(&self, position: &mut Position) -> Option<Part> {
        if position.news < self.first {
            *position = self.position(std::mem::take(&mut position.roots));
        }
        loop {
            let at = usize::try_from(position.news - self.first).ok()?;
            let (folder, _) = self.news.get(at)?;
            let news = self.news.range(at..).take(PART_FILES);
            let news = news.take_while(|(other, _)| other == folder);
            let news: Vec<_> = news.map(|(_, name)| name).collect();
            position.news += news.len() as u64;
            if !position.takes(folder) {
                continue;
            }
            let names: BTreeSet<_> = news.into_iter().collect();
            let files = names.iter().filter_map(|name| {
                let state = self.state(folder, name)?;
                let name = (*name).clone();
                Some(File { name, state })
            });
            let removed = names.iter().flat_map(|name| {
                let gone = self.gone_from(folder, Some(name));
                gone.take_while(move |file| file.name == **name)
            });
            return Some(Part {
                folder: folder.clone(),
                range: None,
                files: files.collect(),
                removed: removed.take(PART_REMOVED).collect(),
            });
        }
    }

    fn next_folder(&self, position: &mut Position) -> Option<Part> {
        loop {
            let (at, before) = match std::mem::replace(&mut position.next, Next::Nothing) {
                Next::Nothing => return None,
                Next::Last => (self.folders.last_key_value(), None),
                Next::Before(folder) => (self.folders.range(..folder).next_back(), None),
                Next::Within(folder, name) => (self.folders.get_key_value(&folder), Some(name)),
            };
            let (name, folder) = at?;
            if !position.takes(name) {
                position.next = Next::Before(name.clone());
                continue;
            }
            let end = before.as_ref().map_or(Bound::Unbounded, Bound::Excluded);
            let files = folder.names.range::<Place, _>((Bound::Unbounded, end));
            let files = files.rev().take(PART_FILES).map(|(name, state)| File {
                name: name.clone(),
                state: *state,
            });
            let files: Vec<_> = files.collect();
            let from = files.last().filter(|_| files.len() == PART_FILES);
            let from = from.map(|file| file.name.clone());
            position.next = match &from {
                Some(from) => Next::Within(name.clone(), from.clone()),
                None => Next::Before(name.clone()),
            };
            let is_in = |file: &File| before.as_ref().is_none_or(|before| file.name < *before);
            let removed = self.gone_from(name, from.as_ref()).take_while(is_in);
            return Some(Part {
                folder: name.clone(),
                removed: removed.take(PART_REMOVED).collect(),
                range: Some(Range { from, before }),
                files,
            });
        }
    }

    /// A folder's deletions, starting at a name.
    fn gone_from<'a>(
        &'a self,
        folder: &'a Place,
        name: Option<&Place>,
    ) -> impl Iterator<Item = File> + 'a {
        let name = name.cloned().unwrap_or_else(|| "".into());
        let from = (folder.clone(), name, State::default());
        let gone = self.gone.range(from..);
        let gone = gone.take_while(move |(other, _, _)| other == folder);
        gone.map(|(_, name, state)| File {
            name: name.clone(),
            state: *state,
        })
    }
}

impl Position {
    fn takes(&self, folder: &Place) -> bool {
        let mut roots = self.roots.iter();
        roots.any(|root| folder.as_ref().starts_with(root))
    }

    /// Restarts the comparison of all folders, to retry files that the peer could not store.
    pub fn compare_again(&mut self) {
        self.next = Next::Last;
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::{file, names};
    use super::*;

    const MONITOR: &str = "/monitor";

    /// A folder, its inode, and its files.
    type Seen<'a> = (&'a str, u64, &'a [(&'a str, u64)]);

    fn serving(files: &[(&str, u64)]) -> Catalogue {
        let mut catalogue = Catalogue::default();
        catalogue.begin(true);
        look(&mut catalogue, &[(MONITOR, 1, files)]);
        catalogue
    }

    fn look(catalogue: &mut Catalogue, folders: &[Seen]) {
        catalogue.begin_look();
        for (folder, inode, files) in folders {
            catalogue.see_folder(&(*folder).into(), (1, *inode), names(files));
        }
        catalogue.end_look();
    }

    fn all(catalogue: &Catalogue, position: &mut Position) -> Vec<Part> {
        std::iter::from_fn(|| catalogue.next(position)).collect()
    }

    fn position(catalogue: &Catalogue) -> Position {
        catalogue.position(vec![MONITOR.into()])
    }

    #[test]
    fn a_peer_with_the_whole_list_gets_only_changes() {
        let mut catalogue = serving(&[("a", 1), ("b", 2)]);
        let mut peer = position(&catalogue);
        let parts = all(&catalogue, &mut peer);
        assert_eq!(parts.len(), 1);
        assert_eq!(parts[0].files, [file("b", 2), file("a", 1)]);
        assert!(parts[0].range.is_some() && parts[0].removed.is_empty());
        look(&mut catalogue, &[(MONITOR, 1, &[("b", 3), ("c", 4)])]);
        let parts = all(&catalogue, &mut peer);
        assert_eq!(parts.len(), 1);
        assert_eq!(parts[0].range, None);
        assert_eq!(parts[0].files, [file("b", 3), file("c", 4)]);
        assert_eq!(parts[0].removed, [file("a", 1), file("b", 2)]);
        assert!(all(&catalogue, &mut peer).is_empty());
    }

    #[test]
    fn a_missing_volume_is_no_deletion_and_a_removed_folder_is_one() {
        let (day, other) = ("/monitor/2026/12", "/monitor/2027");
        let mut catalogue = serving(&[]);
        let folders: [Seen; 3] = [
            (MONITOR, 1, &[]),
            (day, 2, &[("a", 1)]),
            (other, 3, &[("b", 1)]),
        ];
        look(&mut catalogue, &folders);
        let mut peer = position(&catalogue);
        all(&catalogue, &mut peer);
        // Another volume, or the bare mount point.
        look(
            &mut catalogue,
            &[(MONITOR, 1, &[]), (day, 2, &[("a", 1)]), (other, 9, &[])],
        );
        assert!(all(&catalogue, &mut peer).is_empty());
        look(&mut catalogue, &[(MONITOR, 1, &[])]);
        let parts = all(&catalogue, &mut peer);
        assert_eq!(parts.len(), 1);
        assert_eq!(parts[0].removed, [file("a", 1)]);
        // A peer that was away learns of it too.
        let parts = all(&catalogue, &mut position(&catalogue));
        assert!(parts.iter().any(|part| part.removed == [file("a", 1)]));
        look(&mut catalogue, &[]);
        assert_eq!(catalogue.count(), 0);
    }

    #[test]
    fn all_of_a_large_folder_is_told_in_parts_that_touch() {
        let numbers: Vec<String> = (0..2500).map(|number| format!("{number:04}")).collect();
        let files: Vec<_> = numbers.iter().map(|name| (name.as_str(), 1)).collect();
        let mut catalogue = serving(&files);
        let parts = all(&catalogue, &mut position(&catalogue));
        let told: usize = parts.iter().map(|part| part.files.len()).sum();
        assert_eq!((parts.len(), told), (3, 2500));
        let ranges: Vec<_> = parts
            .iter()
            .filter_map(|part| part.range.as_ref())
            .collect();
        assert!(ranges.windows(2).all(|two| two[0].from == two[1].before));
        assert_eq!((&ranges[0].before, &ranges[2].from), (&None, &None));
        // The change log overflows, so the peer gets a full listing.
        let mut peer = position(&catalogue);
        all(&catalogue, &mut peer);
        for round in 2..8 {
            let files: Vec<_> = files.iter().map(|(name, _)| (*name, round)).collect();
            look(&mut catalogue, &[(MONITOR, 1, &files)]);
        }
        let parts = all(&catalogue, &mut peer);
        assert!(parts.iter().all(|part| part.range.is_some()));
    }

    #[test]
    fn a_change_while_another_node_served_is_no_deletion() {
        let mut catalogue = serving(&[("a", 1)]);
        catalogue.begin(false);
        look(&mut catalogue, &[(MONITOR, 1, &[("a", 1)])]);
        look(&mut catalogue, &[(MONITOR, 1, &[])]);
        catalogue.begin(true);
        look(&mut catalogue, &[(MONITOR, 1, &[])]);
        let parts = all(&catalogue, &mut position(&catalogue));
        assert!(parts.iter().all(|part| part.removed.is_empty()));
    }

    #[test]
    fn an_heir_tells_what_the_active_before_it_removed() {
        let mut active = serving(&[("a", 1), ("b", 1)]);
        look(&mut active, &[(MONITOR, 1, &[("b", 1)])]);
        let mut heir = Catalogue::default();
        for part in all(&active, &mut position(&active)) {
            heir.learn(&part);
        }
        heir.begin(true);
        look(&mut heir, &[(MONITOR, 2, &[("b", 1)])]);
        let parts = all(&heir, &mut position(&heir));
        assert_eq!(parts[0].removed, [file("a", 1)]);
        assert!(heir.is_gone(&MONITOR.into(), &"a".into(), file("a", 1).state));
        assert!(!heir.is_gone(&MONITOR.into(), &"b".into(), file("b", 1).state));
    }
}
