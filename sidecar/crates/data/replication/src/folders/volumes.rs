//! Whether a root is still the folder that the index describes. A missing, exchanged or rolled-back disk looks like many deletions and writes, and must not
//! travel as such.
//!
//! The sidecar compares the identity of the root and of the disks mounted or linked below it, the list of mount points, and a [`Marker`] on each disk. The
//! last two also tell across its restarts. After any difference the root is *reset*: it is scanned in full, and only [new writes](super::past) count.

use std::collections::BTreeSet;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use pbx_crds::copied_folders::{ALWAYS, CALL_FILES, CALL_RECORDS, VOICEMAIL};
use pbx_crds::error_chain::chain;
use pbx_support::clock::now;
use pbx_support::fs;
use rustix::fs::{StatVfsMountFlags, statvfs};
use sha2::{Digest as _, Sha256};

use super::item::FileItem;
use super::layout::{Folder, Layout};
use super::marker::Marker;
use super::mounts;
use super::on_standby::Novelty;
use super::schedule::Task;
use super::store::FolderStore;
use crate::disk::{DiskError, STAGING_DIR, create_dirs};
use crate::rules::{Entry, Index, Key, Origin};

/// Device, inode and time of birth: a new folder may get the inode of a removed one.
type Identity = (u64, u64, Option<SystemTime>);

fn identity(path: &Path) -> Option<Identity> {
    let metadata = fs::metadata(path).ok().filter(fs::Metadata::is_dir)?;
    Some((metadata.dev(), metadata.ino(), metadata.created().ok()))
}

/// Relative to the root. A disk of a root that lies within it has that root's marker.
fn mount_points(layout: &Layout, root: usize) -> BTreeSet<PathBuf> {
    let mut points = mounts::below(&layout.roots[root].path);
    points.retain(|point| layout.reaches(&Folder::root(root).join(point)));
    points
}

/// Why a root is reset.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cause {
    Start,
    /// The root, or a disk below it, is another folder now.
    OtherFolder,
    /// A marker was overwritten, by a copy that has kept its time or not.
    OtherMarker {
        keeps_times: bool,
    },
}

/// A root or a mount point below it, as it was when its marker was last read or written.
#[derive(Debug)]
struct Disk {
    path: PathBuf,
    identity: Option<Identity>,
    marker: Option<Marker>,
    marked_at: Option<SystemTime>,
    ctime: Option<i64>,
}

impl Disk {
    fn read(path: PathBuf, seat: usize) -> Self {
        let marked = fs::symlink_metadata(Marker::path(&path, seat));
        Self {
            identity: identity(&path),
            marker: Marker::read(&path, seat),
            marked_at: marked.and_then(|found| found.modified()).ok(),
            ctime: fs::metadata(&path).ok().map(|found| found.ctime()),
            path,
        }
    }

    fn is_read_only(&self) -> bool {
        statvfs(&self.path).is_ok_and(|found| found.f_flag.contains(StatVfsMountFlags::RDONLY))
    }

    fn difference(&self, seat: usize) -> Option<Cause> {
        if identity(&self.path) != self.identity {
            return Some(Cause::OtherFolder);
        }
        if Marker::read(&self.path, seat) == self.marker {
            return None;
        }
        let found = Self::read(self.path.clone(), seat);
        // `rm -r *` and clean-up jobs remove the marker too. Only a file system's own rollback sets a ctime back.
        let is_other = found.marker.is_some() || found.ctime < self.ctime;
        let keeps_times = self.marked_at.is_none() || found.marked_at <= self.marked_at;
        (is_other && found.marker != self.marker).then_some(Cause::OtherMarker { keeps_times })
    }
}

/// What is known of a root.
#[derive(Debug)]
pub struct Volumes {
    /// The root first.
    disks: Vec<Disk>,
    /// Relative to the root.
    mount_points: BTreeSet<PathBuf>,
    mount_watch: mounts::MountWatch,
    /// Until the end of the scan: new mount points in which no node has a file. All on such a disk is new, whatever its marker says. Files that were moved
    /// there from the same folder count as deleted, and the disk has their only copy.
    pub added: BTreeSet<PathBuf>,
    /// Folders below it that a scan found on another disk, and whether a link leads there.
    below: Vec<(PathBuf, Identity, bool)>,
}

impl Volumes {
    fn read(layout: &Layout, root: usize, seat: usize) -> Self {
        let (mount_watch, mount_points) = (mounts::MountWatch::new(), mount_points(layout, root));
        let root = &layout.roots[root].path;
        let mounted = mount_points.iter().map(|point| root.join(point));
        let paths = std::iter::once(root.to_owned()).chain(mounted);
        Self {
            disks: paths.map(|path| Disk::read(path, seat)).collect(),
            mount_points,
            mount_watch,
            added: BTreeSet::new(),
            below: Vec::new(),
        }
    }

    pub fn exists(&self) -> bool {
        self.device().is_some()
    }

    fn device(&self) -> Option<u64> {
        self.disks[0].identity.map(|(device, ..)| device)
    }

    /// Notes a folder if it is a link or on another disk than its parent, and returns whether it is.
    pub fn on_folder(&mut self, path: &Path, is_link: bool) -> bool {
        let (Some(own), Some(parent)) = (identity(path), path.parent().and_then(identity)) else {
            return false;
        };
        let is_elsewhere = is_link || own.0 != parent.0;
        if is_elsewhere && self.below.iter().all(|(known, ..)| known != path) {
            self.below.push((path.to_owned(), own, is_link));
        }
        is_elsewhere
    }

    /// How the known disks differ.
    fn difference(&mut self, seat: usize) -> Option<Cause> {
        // To remove a link is to delete what it leads to.
        self.below
            .retain(|(path, _, is_link)| !is_link || fs::symlink_metadata(path).is_ok());
        let mut below = self.below.iter();
        if below.any(|(path, known, _)| identity(path) != Some(*known)) {
            return Some(Cause::OtherFolder);
        }
        self.disks.iter().find_map(|disk| disk.difference(seat))
    }

    /// A folder on each other disk.
    pub fn other_disks(&self) -> impl Iterator<Item = &PathBuf> {
        self.below.iter().map(|(path, ..)| path)
    }

    /// What the markers allow. A disk below the root has none if it is new, and keeps an old one once it is read-only.
    fn max_origin(&self, expected: Marker) -> Origin {
        self.disks[1..]
            .iter()
            .filter(|disk| !disk.is_read_only() && !self.added.contains(&disk.path))
            .map(|disk| expected.max_origin(disk.marker))
            .find(|origin| *origin == Origin::Rollback)
            .unwrap_or_else(|| expected.max_origin(self.disks[0].marker))
    }

    fn mounts_digest(&self) -> u64 {
        let mut hash = Sha256::new();
        for point in &self.mount_points {
            hash.update([point.as_os_str().as_encoded_bytes(), b"\0"].concat());
        }
        let hash = hash.finalize();
        u64::from_be_bytes(std::array::from_fn(|at| hash[at]))
    }
}

impl FolderStore {
    fn expected_marker(&self, index: &Index<FileItem>, root: usize) -> Option<Marker> {
        Some(Marker {
            index: index.header.id,
            number: *index.header.markers.get(&self.marker_key(root))?,
        })
    }

    /// Where the index has the digest of a root's mount points, among its markers.
    fn mounts_key(&self, root: usize) -> Key {
        [&self.marker_key(root), &b"/mounts"[..]].concat().into()
    }

    /// Has the next flush write a root's markers, unless they are right. An empty root gets one too, for its snapshots.
    pub(super) fn renew_marker(&mut self, index: &Index<FileItem>, root: usize) {
        let path = self.layout.roots[root].path.clone();
        let found = Marker::read(&path, self.seat);
        let mounts = self.roots[root]
            .volumes
            .as_ref()
            .map(Volumes::mounts_digest);
        let is_right = found == self.expected_marker(index, root)
            && index.header.markers.get(&self.mounts_key(root)) == mounts.as_ref();
        if !is_right && path.is_dir() {
            self.touch(root, &path);
        }
    }

    /// Flushes what was touched in a root, and its next markers.
    pub(super) fn flush_root(
        &mut self,
        index: &mut Index<FileItem>,
        root: usize,
    ) -> Result<(), DiskError> {
        // The new marker would hide a rollback that has just happened.
        self.check_volumes(index, root);
        let marker = Marker {
            index: index.header.id,
            number: self
                .expected_marker(index, root)
                .map_or(0, |last| last.number)
                + 1,
        };
        let keys = [self.marker_key(root), self.mounts_key(root)];
        let (path, state) = (&self.layout.roots[root].path, &mut self.roots[root]);
        let volumes = state.volumes.as_mut().expect("they were just checked");
        if !state.keeps_old_marker && volumes.exists() {
            for disk in &mut volumes.disks {
                // Without a marker, changes are still replicated.
                if let Ok(written) = marker.replace(disk.marker, &disk.path, self.seat) {
                    let Some(written) = written else {
                        // The check of the volumes finds that marker now, and resets the root.
                        return self.flush_root(index, root);
                    };
                    state.unflushed.add(path, &written);
                    let found = Disk::read(disk.path.clone(), self.seat);
                    (disk.marker, disk.marked_at) = (Some(marker), found.marked_at);
                    disk.ctime = found.ctime;
                }
            }
        }
        state.unflushed.flush(volumes.other_disks().chain([path]))?;
        if volumes.disks[0].marker == Some(marker) {
            let values = [marker.number, volumes.mounts_digest()];
            index.header.markers.extend(keys.into_iter().zip(values));
        }
        Ok(())
    }

    /// Resets a root that has not been scanned, or whose disks are not what they were.
    pub(super) fn check_volumes(&mut self, index: &Index<FileItem>, root: usize) {
        let path = &self.layout.roots[root].path;
        let Some(volumes) = &mut self.roots[root].volumes else {
            return self.reset_root(index, root, Cause::Start, Origin::Unwatched);
        };
        if !volumes.exists() {
            let _ = fs::create_dir(path);
        }
        if let Some(cause) = volumes.difference(self.seat) {
            return self.reset_root(index, root, cause, Origin::Exchange);
        }
        if !volumes.mount_watch.has_changed() {
            return;
        }
        let points = mount_points(&self.layout, root);
        let changed = &points ^ &volumes.mount_points;
        if changed.is_empty() {
            return;
        }
        if !changed
            .iter()
            .all(|point| points.contains(point) && self.is_unused(index, root, point))
        {
            return self.reset_root(index, root, Cause::OtherFolder, Origin::Exchange);
        }
        // Nothing was hidden. A reset would undo what is deleted or moved meanwhile.
        let volumes = self.roots[root]
            .volumes
            .as_mut()
            .expect("they were just checked");
        volumes.mount_points = points;
        for point in changed {
            volumes.disks.push(Disk::read(path.join(&point), self.seat));
            volumes.added.insert(path.join(point));
        }
        self.schedule.push(Task::Folder(Folder::root(root)));
    }

    /// Whether a folder has no items, and should have none.
    fn is_unused(&self, index: &Index<FileItem>, root: usize, relative: &Path) -> bool {
        let prefix = self.layout.prefix(&Folder::root(root).join(relative));
        let mut entries = index.with_prefix(&prefix);
        entries.all(|(_, entry)| entry.stored().or(entry.wanted()).is_none())
    }

    /// Whether a root has such an entry. Those of a root that lies within it do not count.
    fn has_entry(
        &self,
        index: &Index<FileItem>,
        root: usize,
        counts: fn(&Entry<FileItem>) -> bool,
    ) -> bool {
        let is_own = |key: &Key| {
            !self.layout.roots[root].has_only_custom
                || self
                    .layout
                    .place(key)
                    .is_some_and(|(it, _)| it.root == root)
        };
        let prefix = self.marker_key(root);
        let mut entries = index.with_prefix(&prefix);
        entries.any(|(key, entry)| counts(entry) && is_own(key))
    }

    fn create_root(&mut self, root: usize) {
        let root = self.layout.roots[root].clone();
        // Inotify reports the first recording only if its folder is there.
        let is_optional = root.has_only_custom
            || ALWAYS
                .iter()
                .chain([&VOICEMAIL, &CALL_FILES])
                .any(|always| root.name == Path::new(always));
        match create_dirs(&root.path, Path::new(STAGING_DIR)) {
            Err(error) if !root.path.is_dir() && (!is_optional || root.path.is_symlink()) => {
                self.skip(
                    &root.path,
                    format!("{}; or correct asterisk.copiedFolders", chain(&error)),
                );
            }
            _ => drop(self.skipped.remove(&root.path)),
        }
    }

    /// Has a root scanned in full. What differs counts for `limit` at most, and for less if the markers say so.
    fn reset_root(&mut self, index: &Index<FileItem>, root: usize, cause: Cause, limit: Origin) {
        self.create_root(root);
        self.removals.on_gap();
        let (path, before) = (
            &self.layout.roots[root].path,
            self.roots[root].volumes.as_ref(),
        );
        let mut volumes = Volumes::read(&self.layout, root, self.seat);
        let mounts = index.header.markers.get(&self.mounts_key(root));
        let has_other_mounts = mounts.is_some_and(|known| *known != volumes.mounts_digest());
        let added = volumes.mount_points.iter().filter(|point| {
            before.map_or(has_other_mounts, |it| !it.mount_points.contains(*point))
                && self.is_unused(index, root, point)
        });
        let unscanned = before.into_iter().flat_map(|before| before.added.clone());
        volumes.added = added
            .map(|point| path.join(point))
            .chain(unscanned)
            .collect();
        let expected = self.expected_marker(index, root);
        let mut origin = expected.map_or(limit, |marker| volumes.max_origin(marker).min(limit));
        if cause == Cause::Start && has_other_mounts && volumes.added.is_empty() {
            origin = origin.min(Origin::Exchange);
        }
        // A sidecar that has kept the role was away for less than deadtime: what is missing on the same disks was deleted in service.
        let is_resumed = cause == Cause::Start
            && self.was_serving
            && expected.is_some()
            && !has_other_mounts
            && origin == Origin::Unwatched;
        // Nothing was ever stored here, so all that is here is new.
        let is_first = expected.is_none() && before.is_some_and(|before| !before.exists());
        if origin == Origin::Exchange && (is_first || !self.has_entry(index, root, |_| true)) {
            origin = Origin::Unwatched;
        }
        if origin == Origin::Rollback
            || origin == Origin::Exchange && self.has_entry(index, root, |it| it.stored().is_some())
        {
            let what = format!(
                "{} was emptied, replaced or rolled back, or a disk was mounted or unmounted there: it gets its files back from the other nodes, and files that were deleted there go to the trash",
                self.layout.roots[root].name.display()
            );
            self.reset.set(now(), what);
        }
        let (state, device) = (&mut self.roots[root], volumes.device());
        let before = state.volumes.replace(volumes);
        if cause == Cause::Start && expected.is_none() {
            let has_other_roots = !self.layout.is_voicemail && !index.header.markers.is_empty();
            state.novelty = if has_other_roots {
                Novelty::Root
            } else {
                Novelty::Index
            };
        }
        state.max_origin = if is_resumed {
            Origin::Service
        } else {
            state.max_origin.min(origin)
        };
        state.keeps_old_marker |= origin.is_reset();
        state.past.on_reset(cause, state.max_origin);
        if cause == Cause::OtherFolder && device.is_some() {
            state.is_shared &= before.is_some_and(|before| before.device() == device);
            self.check_sharing();
        }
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
        match &self.roots[root] {
            // What another node has deleted there is deleted.
            state if state.is_shared && state.max_origin == Origin::Service => Origin::Service,
            state => match origin.min(state.max_origin) {
                Origin::Damage if self.has_own_files(root) => Origin::Unwatched,
                origin => origin,
            },
        }
    }

    /// Each node writes segments of its own there, in any role.
    pub(super) fn has_own_files(&self, root: usize) -> bool {
        self.layout.roots[root].name == Path::new(CALL_RECORDS)
    }
}
