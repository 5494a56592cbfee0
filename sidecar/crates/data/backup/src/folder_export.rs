//! Finds the files of folders that others go on changing: a night's job may convert recordings, or move them to a folder that was read already.
//!
//! So the folders are read again for what is new. That is repeated while files vanish between the listing and the opening.

use std::collections::HashMap;
use std::fs::Metadata;
use std::hash::{BuildHasher as _, RandomState};
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use pbx_replication::for_backups::{KEPT_DIR, is_reserved, modified_ns};
use pbx_support::fs;

use super::entry::{DANGLING_LINK, Entry, EntryBody, why_unreadable};
use super::folders::Folder;

const MAX_PASSES: usize = 6;

#[derive(Default)]
struct Export {
    hasher: RandomState,
    /// By the hash of its name: a file's size and time when it was visited.
    visited: HashMap<u64, [u64; 2]>,
    /// Those that the last pass has listed and could not open.
    vanished: Vec<PathBuf>,
}

/// Gives each file and link to `visit`, whose errors end it, and what cannot be read. A file that has changed may come again.
pub(super) fn for_each_entry<E>(
    folders: &[Folder],
    mut visit: impl FnMut(Entry) -> Result<(), E>,
) -> Result<(), E> {
    let mut export = Export::default();
    for pass in 0..MAX_PASSES {
        // A file that was being converted may have been visited half written. Recordings in progress change too, so no other pass looks for changes.
        let takes_changed = !std::mem::take(&mut export.vanished).is_empty();
        for folder in folders {
            export.pass(folder, takes_changed, &mut visit)?;
        }
        if pass > 0 && export.vanished.is_empty() {
            return Ok(());
        }
    }
    let why = "it was renamed or removed during the backup, and others kept being so";
    let mut vanished = export.vanished.into_iter();
    vanished.try_for_each(|name| visit(Entry::left_out(name, why)))
}

fn version(metadata: &Metadata) -> [u64; 2] {
    [metadata.len(), modified_ns(metadata)]
}

impl Export {
    fn pass<E>(
        &mut self,
        root: &Folder,
        takes_changed: bool,
        visit: &mut impl FnMut(Entry) -> Result<(), E>,
    ) -> Result<(), E> {
        if root.path.is_symlink() && !root.path.exists() {
            return self.once(Entry::left_out(root.name.clone(), DANGLING_LINK), visit);
        }
        let mut folders = vec![root.clone()];
        while let Some(folder) = folders.pop() {
            let entries = match folder.list() {
                Err(error) if error.kind() == ErrorKind::NotFound => {
                    self.vanished
                        .extend((folder != *root).then_some(folder.name));
                    continue;
                }
                Err(error) => {
                    self.once(Entry::left_out(folder.name, why_unreadable(&error)), visit)?;
                    continue;
                }
                Ok(entries) => entries,
            };
            for (file_name, is_folder) in entries {
                let (name, path) = (folder.name.join(&file_name), folder.path.join(&file_name));
                if is_reserved(file_name.as_os_str()) {
                    set_aside(name).map_or(Ok(()), |entry| self.once(entry, visit))?;
                } else if is_folder {
                    folders.push(Folder { name, path });
                } else if self.is_due(&name, &path, takes_changed) {
                    match Entry::open(&path, name.clone()) {
                        Some(entry) => self.visit(entry, visit)?,
                        None => self.vanished.push(name),
                    }
                }
            }
        }
        Ok(())
    }

    fn is_due(&self, name: &Path, path: &Path, takes_changed: bool) -> bool {
        let has_changed = |visited: &[u64; 2]| {
            fs::symlink_metadata(path).is_ok_and(|it| it.is_file() && version(&it) != *visited)
        };
        let visited = self.visited.get(&self.hasher.hash_one(name));
        visited.is_none_or(|it| takes_changed && has_changed(it))
    }

    fn once<E>(
        &mut self,
        entry: Entry,
        visit: &mut impl FnMut(Entry) -> Result<(), E>,
    ) -> Result<(), E> {
        if self
            .visited
            .contains_key(&self.hasher.hash_one(&entry.path))
        {
            return Ok(());
        }
        self.visit(entry, visit)
    }

    fn visit<E>(
        &mut self,
        entry: Entry,
        visit: &mut impl FnMut(Entry) -> Result<(), E>,
    ) -> Result<(), E> {
        let version = match &entry.body {
            EntryBody::File(_, metadata) => version(metadata),
            _ => [0; 2],
        };
        self.visited
            .insert(self.hasher.hash_one(&entry.path), version);
        visit(entry)
    }
}

/// Of the sidecar's own folders only this one holds data of people.
pub(crate) fn set_aside(path: PathBuf) -> Option<Entry> {
    let body = EntryBody::SetAside;
    path.ends_with(KEPT_DIR).then_some(Entry { path, body })
}
