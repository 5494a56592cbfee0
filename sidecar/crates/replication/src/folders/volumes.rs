//! Whether a root is still the folder that the index describes. A missing or exchanged disk looks like a deletion of everything, and must not travel as one.
//!
//! While the sidecar runs, it watches the identity of the root and of the disks mounted or linked below it. Across its restarts a marker in the root tells.

use std::fs::File;
use std::io;
use std::os::unix::fs::{FileExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use pbx_crds::copied_folders::{ALWAYS, CALL_RECORDS, VOICEMAIL};
use pbx_crds::error_chain::chain;
use pbx_support::clock::now;
use pbx_support::fs::{self, OpenConfined as _};

use super::item::FileItem;
use super::layout::Folder;
use super::schedule::Task;
use super::store::FolderStore;
use crate::disk::{DiskError, STAGING_DIR, create_dirs, io_error_at};
use crate::rules::{Index, Origin};

/// Device, inode and time of birth: a new folder may get the inode of a removed one.
type Identity = (u64, u64, Option<SystemTime>);

fn identity(path: &Path) -> Option<Identity> {
    let metadata = fs::metadata(path).ok().filter(fs::Metadata::is_dir)?;
    Some((metadata.dev(), metadata.ino(), metadata.created().ok()))
}

/// What is known of a root.
#[derive(Debug)]
pub struct Volumes {
    root: Option<Identity>,
    /// Folders below it that are on another disk, and whether a link leads there.
    below: Vec<(PathBuf, Identity, bool)>,
}

impl Volumes {
    pub fn new(root: &Path) -> Self {
        Self {
            root: identity(root),
            below: Vec::new(),
        }
    }

    pub fn exists(&self) -> bool {
        self.root.is_some()
    }

    /// Notes a folder if it is a link or a mount point.
    pub fn on_folder(&mut self, path: &Path, is_link: bool) {
        let (Some(own), Some(parent)) = (identity(path), path.parent().and_then(identity)) else {
            return;
        };
        if (is_link || own.0 != parent.0) && self.below.iter().all(|(known, ..)| known != path) {
            self.below.push((path.to_owned(), own, is_link));
        }
    }

    pub fn are_unchanged(&mut self, root: &Path) -> bool {
        // To remove a link is to delete what it leads to.
        self.below
            .retain(|(path, _, is_link)| !is_link || fs::symlink_metadata(path).is_ok());
        identity(root) == self.root
            && self
                .below
                .iter()
                .all(|(path, known, _)| identity(path) == Some(*known))
    }

    /// A folder on each other disk.
    pub fn other_disks(&self) -> impl Iterator<Item = &PathBuf> {
        self.below.iter().map(|(path, ..)| path)
    }
}

/// Nodes that share a volume each have their own.
pub fn marker_path(root: &Path, seat: usize) -> PathBuf {
    root.join(STAGING_DIR).join(format!("position-{seat}"))
}

/// Writes the index's ID and the marker's number, in place and with a fixed length, so that a full disk or a power cut leaves one of the two.
pub fn write_marker(
    root: &Path,
    seat: usize,
    index: u64,
    number: u64,
) -> Result<PathBuf, DiskError> {
    create_dirs(root, Path::new(STAGING_DIR))?;
    let path = marker_path(root, seat);
    let write = || -> io::Result<()> {
        let file = File::options()
            .write(true)
            .create(true)
            .truncate(false)
            .open_confined(&path)?;
        file.write_all_at(format!("{index:020} {number:020}\n").as_bytes(), 0)
    };
    write().map_err(io_error_at(&path))?;
    Ok(path)
}

/// The most that differences in this root can count for, if its marker should be `expected`.
pub fn max_origin(root: &Path, seat: usize, (index, expected): (u64, u64)) -> Origin {
    let text = fs::read_to_string(marker_path(root, seat)).unwrap_or_default();
    let numbers: Vec<_> = text
        .split_ascii_whitespace()
        .map(str::parse::<u64>)
        .collect();
    match numbers[..] {
        [Ok(found), Ok(number)] if found == index && number >= expected => Origin::Unwatched,
        [Ok(found), Ok(_)] if found == index => Origin::Rollback,
        _ => Origin::Damage,
    }
}

impl FolderStore {
    /// Has the next flush write a root's marker, unless it is right or there is nothing to mark.
    pub(super) fn renew_marker(&mut self, index: &Index<FileItem>, root: usize) {
        let path = self.layout.roots[root].path.clone();
        let expected = index.header.markers.get(&self.marker_key(root));
        if expected.is_some_and(|number| {
            max_origin(&path, self.seat, (index.header.id, *number)) != Origin::Unwatched
        }) {
            self.touch(root, &path);
        }
    }

    /// Begins anew with a root that has not been scanned, or is on another disk than it was.
    pub(super) fn check_volumes(&mut self, index: &Index<FileItem>, root: usize) {
        let (path, name) = (
            self.layout.roots[root].path.clone(),
            self.layout.roots[root].name.clone(),
        );
        let volumes = self.roots[root].volumes.as_mut();
        let is_first = volumes.is_none();
        if volumes.is_some_and(|volumes| {
            volumes.are_unchanged(&path) && (volumes.exists() || fs::create_dir(&path).is_err())
        }) {
            return;
        }
        // Inotify reports the first recording only if its folder is there.
        let is_optional = ALWAYS
            .iter()
            .chain([&VOICEMAIL])
            .any(|always| name == Path::new(always));
        match create_dirs(&path, Path::new(STAGING_DIR)) {
            Err(error) if !path.is_dir() && (!is_optional || path.is_symlink()) => {
                self.skip(
                    &path,
                    format!("{}; or correct asterisk.copiedFolders", chain(&error)),
                );
            }
            _ => drop(self.skipped.remove(&path)),
        }
        let expected = index.header.markers.get(&self.marker_key(root));
        let found = expected.map(|number| max_origin(&path, self.seat, (index.header.id, *number)));
        let prefix = self.marker_key(root);
        let had_items = index
            .with_prefix(&prefix)
            .any(|(_, entry)| entry.stored().is_some());
        if found == Some(Origin::Rollback)
            || had_items && (!is_first || found == Some(Origin::Damage))
        {
            let what = format!(
                "{} was emptied, unmounted, replaced or rolled back: it gets its files back from the other nodes",
                name.display()
            );
            self.reset.set(now(), what);
        }
        let state = &mut self.roots[root];
        state.volumes = Some(Volumes::new(&path));
        // Without a marker nothing was ever stored here, so all that is here is new.
        state.max_origin = found.unwrap_or(Origin::Unwatched);
        state.keeps_old_marker = found == Some(Origin::Rollback);
        self.schedule.push(Task::Folder(Folder::root(root)));
    }

    /// `origin`, or less if the root's disks are not what they were. Call it after reading the disk, and before believing that something is gone.
    pub(super) fn checked_origin(
        &mut self,
        index: &Index<FileItem>,
        root: usize,
        origin: Origin,
    ) -> Origin {
        self.check_volumes(index, root);
        // Each node writes segments of its own there, in any role.
        let has_own_files = self.layout.roots[root].name == Path::new(CALL_RECORDS);
        match &self.roots[root] {
            state if has_own_files && state.max_origin > Origin::Rollback => {
                origin.min(state.max_origin).max(Origin::Unwatched)
            }
            // What another node has deleted there is deleted.
            state if state.is_shared && state.max_origin == Origin::Service => Origin::Service,
            state => origin.min(state.max_origin),
        }
    }
}
