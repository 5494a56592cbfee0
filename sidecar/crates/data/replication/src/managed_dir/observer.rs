//! Compares the folder with the newest version whenever either has changed, and collects the facts that [`edits`](super::edits) judges. Blocks.

use std::collections::{BTreeMap, BTreeSet};
use std::os::unix::fs::MetadataExt as _;
use std::path::PathBuf;
use std::time::Duration;

use pbx_asterisk::config_watch::{FileStamp, stamps};
use pbx_core::BootTime;
use pbx_crds::managed_dir::VersionName;
use pbx_support::clock::now;
use pbx_support::fs;

use super::edits::{Burst, Change, Edit, Kind, Seen};
use super::folder::Scan;
use super::store::Store;
use super::version::{Entries, Entry, changes};
use super::writers::Writers;
use crate::disk::DiskError;

/// A file that stays open for longer is left out, so that it holds up no other edit.
const MAX_OPEN_TIME: Duration = Duration::from_mins(1);
/// A file whose modification time is more seconds before its arrival was copied.
const MAX_BACKDATING_SECONDS: i64 = 2;

/// An edit that is in no version yet.
pub struct Pending {
    pub edit: Edit,
    /// The folder with it.
    pub scan: Scan,
    pub since: BootTime,
    burst: Burst,
}

impl Pending {
    /// When it is complete, unless the folder changes again.
    pub fn complete_at(&self, has_gui: bool) -> Option<BootTime> {
        let rest = self.edit.rest_time(self.burst.duration(), has_gui)?;
        Some(self.burst.changed_at.after(rest))
    }
}

pub struct Observer {
    pub writers: Writers,
    /// The folder and the newest version at the last comparison; `None` before the first.
    compared: Option<(Vec<FileStamp>, Option<VersionName>)>,
    was_active: bool,
    /// The certificates that the files have named elsewhere at that comparison.
    outside: BTreeSet<String>,
    pub pending: Option<Pending>,
    last_burst: Option<Burst>,
    open_since: BTreeMap<String, BootTime>,
    /// By name, why a file is left out, and the remedy.
    pub skipped: BTreeMap<String, String>,
}

impl Observer {
    /// `was_active`: this node has kept the role throughout the sidecar's restart.
    pub fn new(was_active: bool) -> Self {
        Self {
            writers: Writers::new(),
            compared: None,
            was_active,
            outside: BTreeSet::new(),
            pending: None,
            last_burst: None,
            open_since: BTreeMap::new(),
            skipped: BTreeMap::new(),
        }
    }

    pub fn has_open_files(&self) -> bool {
        !self.open_since.is_empty()
    }

    pub fn look(&mut self, store: &Store, is_active: bool) -> Result<(), DiskError> {
        let has_events = self.writers.take_events();
        let newest = store.newest.as_ref();
        let mut stamps = stamps(&folders(store));
        stamps.extend(self.outside.iter().filter_map(|path| stamp_of(path)));
        // A file that is left out and still grows would keep the folder from resting.
        let left_out = self
            .open_since
            .keys()
            .filter(|it| self.skipped.contains_key(*it));
        let left_out: Vec<_> = left_out.map(|name| store.folder.join(name)).collect();
        stamps.retain(|(path, ..)| !left_out.contains(path));
        let found = (stamps, newest.map(|it| it.name.clone()));
        let is_promoted = is_active && !self.was_active && !self.outside.is_empty();
        if has_events
            || is_promoted
            || self.has_open_files()
            || self.compared.as_ref() != Some(&found)
        {
            let has_changed = self.compared.as_ref().is_none_or(|it| it.0 != found.0);
            // What this look finds may have been written just before the role left.
            let is_actives = self.was_active || is_active && self.compared.is_some();
            if let Err(error) = self.compare(store, is_actives, has_changed) {
                self.pending = None;
                self.compared.iter_mut().for_each(|it| it.0.clear());
                return Err(error);
            }
            self.compared = Some(found);
        }
        self.was_active = is_active;
        Ok(())
    }

    fn compare(
        &mut self,
        store: &Store,
        is_actives: bool,
        has_changed: bool,
    ) -> Result<(), DiskError> {
        self.writers.watch(&store.folder, "");
        let mut scan = store.scan()?;
        self.outside.clone_from(&scan.outside);
        for prefix in &scan.subfolders {
            self.writers.watch(&store.folder, prefix);
        }
        let remedy = |(name, why): (&String, _)| {
            let text =
                format!("is not read ({why}): let the user asterisk read it, or move it out");
            (name.clone(), text)
        };
        let skipped = scan.unreadable.iter().map(remedy).collect();
        let was_skipped = std::mem::replace(&mut self.skipped, skipped);
        let Some(version) = store.newest.as_ref().map(|it| &it.entries) else {
            return Ok(());
        };
        let names = changes(version, &scan.entries).into_iter();
        let names = names.map(|name| self.change(store, name, version, &scan.entries));
        let mut changes: Vec<_> = names.collect();
        self.leave_out_open_files(&mut changes, version, &mut scan.entries);
        let before = self.pending.take();
        if changes.is_empty() {
            return Ok(());
        }
        let was_unread = |it: &Change| was_skipped.keys().any(|name| it.name.starts_with(name));
        let seen = match &before {
            Some(before) => before.edit.seen,
            None if is_actives => Seen::AsActive,
            None if self.compared.is_none() || changes.iter().any(was_unread) => Seen::Afterwards,
            None => Seen::AsStandby,
        };
        let edit = Edit {
            changes,
            seen,
            file_count: version.values().filter_map(Entry::in_folder).count(),
            is_earlier_version: seen == Seen::Afterwards && store.is_earlier_version(&scan),
        };
        let now = now();
        let unchanged = before.as_ref().filter(|_| !has_changed);
        let burst = unchanged.map_or_else(|| Burst::after(self.last_burst, now), |it| it.burst);
        self.last_burst = Some(burst);
        self.pending = Some(Pending {
            since: before.as_ref().map_or(now, |it| it.since),
            burst,
            edit,
            scan,
        });
        Ok(())
    }

    fn change(&self, store: &Store, name: String, version: &Entries, found: &Entries) -> Change {
        let [old, new] = [version, found].map(|all| all.get(&name).and_then(Entry::in_folder));
        let file = fs::symlink_metadata(store.folder.join(&name)).ok();
        let file = file.filter(|_| new.is_some());
        let kind = match &file {
            _ if old == new => Kind::BehindLink,
            None => Kind::Deleted,
            Some(file) if file.ctime() - file.mtime() > MAX_BACKDATING_SECONDS => Kind::Copied,
            Some(file) if file.len() == 0 => Kind::Emptied,
            Some(_) => Kind::Written,
        };
        let modified = file.and_then(|it| it.modified().ok());
        Change {
            kind,
            is_open: self.writers.is_open(&store.folder, &name),
            predates_version: modified.is_some() && modified < store.folder_written_at(),
            name,
        }
    }

    fn leave_out_open_files(
        &mut self,
        changes: &mut Vec<Change>,
        version: &Entries,
        found: &mut Entries,
    ) {
        let open = changes.iter().filter(|it| it.is_open == Some(true));
        let since = |name| self.open_since.get(name).copied().unwrap_or_else(now);
        self.open_since = open.map(|it| (it.name.clone(), since(&it.name))).collect();
        for (name, since) in &self.open_since {
            if now().since(*since) >= MAX_OPEN_TIME {
                changes.retain(|it| it.name != *name);
                found.remove(name);
                found.extend(version.get(name).map(|it| (name.clone(), it.clone())));
                let text = "is not read, since it stays open for writing: let its writer close it, or move it out";
                self.skipped.insert(name.clone(), text.into());
            }
        }
    }
}

fn stamp_of(path: &str) -> Option<FileStamp> {
    let found = fs::Pinned::named(path).and_then(|it| it.metadata()).ok()?;
    let access = [found.mode(), found.uid(), found.gid()];
    Some((
        path.into(),
        found.len(),
        found.modified().ok(),
        access,
        None,
    ))
}

/// The folder, and the links in it that may lead to other folders.
fn folders(store: &Store) -> Vec<PathBuf> {
    let entries = store.newest.iter().flat_map(|it| &it.entries);
    let links = entries.filter(|(_, it)| it.link.is_some() && it.digest.is_none());
    let links = links.map(|(name, _)| store.folder.join(name));
    std::iter::once(store.folder.clone()).chain(links).collect()
}
