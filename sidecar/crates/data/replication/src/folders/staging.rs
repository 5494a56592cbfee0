//! The partial files in `pbx-ha-new/`, and the room that they will take. They are named after their item, so a transfer goes on after a cut or a restart.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};
use std::time::Duration;

use data_encoding::HEXLOWER;
use pbx_core::BootTime;
use pbx_support::clock::now;
use pbx_support::fs::{self, File, OpenConfined as _};
use sha2::{Digest as _, Sha256};

use super::item::FileItem;
use super::queue::MEDIUM_BYTES;
use super::store::FolderStore;
use super::transfer::Fetch;
use crate::disk::{DiskError, STAGING_DIR};
use crate::rules::{Index, Key};

const PARTIAL_PREFIX: &str = "partial-";
/// How often the partial files of items that wait are looked at.
const CLEANUP_INTERVAL: Duration = Duration::from_secs(10);

#[derive(Debug, Default)]
pub struct Staging {
    /// For each item under way its device, and the bytes that it has yet to write.
    reserved: BTreeMap<Key, (u64, u64)>,
    reserved_by_device: BTreeMap<u64, u64>,
    /// The files and lengths of the large ones, whose reservations shrink as they are written.
    large: BTreeMap<Key, (Vec<PathBuf>, u64)>,
    /// For each root that this step has looked at: its device, and how much may be reserved there without another look.
    room: BTreeMap<usize, (u64, u64)>,
    /// No partial file is left.
    is_clean: bool,
    cleanup_at: BootTime,
}

impl Staging {
    pub fn on_step(&mut self) {
        self.room.clear();
        for (key, (paths, length)) in &self.large {
            if let Some((device, bytes)) = self.reserved.get_mut(key) {
                let rest = unwritten(paths, *length).min(*bytes);
                *self.reserved_by_device.entry(*device).or_default() -=
                    std::mem::replace(bytes, rest) - rest;
            }
        }
    }

    pub fn release(&mut self, key: &Key) {
        self.large.remove(key);
        if let Some((device, bytes)) = self.reserved.remove(key) {
            *self.reserved_by_device.entry(device).or_default() -= bytes;
        }
    }
}

impl FolderStore {
    /// Names the staged files of a fetch, and reserves their room.
    pub(super) fn reserve(&mut self, fetch: &mut Fetch) -> Result<(), DiskError> {
        let (folder, _) = self
            .layout
            .place(&fetch.key)
            .expect("a fetched item has a place");
        let (root, name) = (
            &self.layout.roots[folder.root].path,
            partial_name(&fetch.key),
        );
        let path = |file| root.join(STAGING_DIR).join(format!("{name}.{file}"));
        let (paths, length): (Vec<_>, _) = (
            (0..fetch.item.stamps().len()).map(path).collect(),
            fetch.item.bytes(),
        );
        let known = self.staging.room.get(&folder.root).copied();
        let (device, mut limit) =
            known.unwrap_or_else(|| (fs::metadata(root).map_or(0, |found| found.dev()), 0));
        let bytes = if length > MEDIUM_BYTES {
            unwritten(&paths, length)
        } else {
            length
        };
        let total = bytes + self.staging.reserved_by_device.get(&device).unwrap_or(&0);
        if total >= limit {
            self.make_room(folder.root, total)?;
            limit = total
                + self
                    .check_room(root, total + MEDIUM_BYTES)
                    .map_or(0, |()| MEDIUM_BYTES);
        }
        let staging = &mut self.staging;
        staging.room.insert(folder.root, (device, limit));
        staging.is_clean = false;
        staging.reserved_by_device.insert(device, total);
        staging.reserved.insert(fetch.key.clone(), (device, bytes));
        if length > MEDIUM_BYTES {
            staging
                .large
                .insert(fetch.key.clone(), (paths.clone(), length));
        }
        fetch.staged = paths;
        Ok(())
    }

    /// Removes the partial files of items that are deleted or in place. Call it when all pending items are deferred.
    pub(super) fn remove_unused_partials(&mut self, index: &Index<FileItem>) {
        if self.staging.is_clean || now() < self.staging.cleanup_at && index.counts().pending > 0 {
            return;
        }
        (self.staging.is_clean, self.staging.cleanup_at) = (true, now().after(CLEANUP_INTERVAL));
        let mut needed: Option<BTreeSet<String>> = None;
        let folders = self
            .layout
            .roots
            .iter()
            .filter_map(|root| fs::read_dir(root.path.join(STAGING_DIR)).ok());
        for path in folders.flatten().flatten().map(|entry| entry.path()) {
            let name = path.file_stem().and_then(|name| name.to_str());
            let Some(name) = name.filter(|name| name.starts_with(PARTIAL_PREFIX)) else {
                continue;
            };
            if needed
                .get_or_insert_with(|| index.backlog.all_deferred().map(partial_name).collect())
                .contains(name)
            {
                self.staging.is_clean = false;
            } else {
                remove_staged(&[path]);
            }
        }
    }
}

fn partial_name(key: &Key) -> String {
    format!(
        "{PARTIAL_PREFIX}{}",
        HEXLOWER.encode(&Sha256::digest(&**key)[..16])
    )
}

fn unwritten(paths: &[PathBuf], length: u64) -> u64 {
    let found = paths
        .iter()
        .filter_map(|path| fs::symlink_metadata(path).ok());
    length.saturating_sub(found.map(|found| found.len()).sum())
}

pub fn remove_staged(paths: &[PathBuf]) {
    for path in paths {
        let _ = fs::remove_file(path);
    }
}

/// Opens a partial file for writing. It gets its own mode in its place.
pub fn open_partial(path: &Path, creates: bool) -> io::Result<File> {
    let file = File::options()
        .write(true)
        .create(creates)
        .mode(0o600)
        .open_no_follow(path)?;
    let found = file.metadata()?;
    if !found.is_file() || found.nlink() != 1 {
        return Err(io::Error::other("it is not a file of the sidecar's own"));
    }
    Ok(file)
}
