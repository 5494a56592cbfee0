//! Applies the active's files on a standby. Files that only this node has stay in place, and are replicated to the peers when this node serves. A file that
//! differs from the active's is set aside in `pbx-ha-kept/` of the same folder, under the time it was found; files truncated by a dead Asterisk go to
//! `TIME-cut-off/`.

use std::fs::{self, File as DiskFile, FileTimes, Permissions};
use std::io::{ErrorKind, Read as _, Write as _};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, UNIX_EPOCH};

use pbx_guard::writers::has_writer;
use sha2::{Digest as _, Sha256};

use super::delta::{decode, signature};
use super::listing::{FileEntry, FileVersion, FolderFiles, Listing, is_file_name};
use super::plan::{Plan, plan};
use super::sender::MissingFiles;
use super::store::{FilesError, Root, STAGING_FILE, Store, join_relative};
use crate::disk::{
    self, KEPT_DIR, RawPath, STAGING_DIR, check_free_space, create_dirs, inherit_owner,
    io_error_at, open, reject_symlinks,
};
use crate::transfer::CHUNK_BYTES;

/// A twentieth of the disk stays free: below 3 % the disk sensor of `pbx-health` is critical, and replication must not cause that.
const RESERVED_SPACE_DIVISOR: u64 = 20;

/// A file that a peer sends.
#[derive(Debug)]
pub struct IncomingFile {
    root: Root,
    relative: PathBuf,
    folder: RawPath,
    file: FileEntry,
    /// The staging path.
    staged_path: PathBuf,
    handle: DiskFile,
    /// The existing local version, which deltas are applied to.
    basis: Option<DiskFile>,
    basis_chunk: Vec<u8>,
    basis_hasher: Sha256,
    hasher: Sha256,
}

impl IncomingFile {
    /// The signature of the local version of the next chunk; empty if there is none.
    pub fn signature(&mut self) -> Vec<u8> {
        self.basis_chunk.clear();
        if let Some(basis) = &mut self.basis {
            let read = basis
                .take(CHUNK_BYTES as u64)
                .read_to_end(&mut self.basis_chunk);
            // Without a signature the entire chunk is sent.
            if read.is_err() {
                self.basis_chunk.clear();
            }
        }
        self.basis_hasher.update(&self.basis_chunk);
        signature(&self.basis_chunk)
    }

    /// Writes the next chunk.
    pub fn write(&mut self, message: &[u8]) -> Result<(), FilesError> {
        let chunk = decode(message, &self.basis_chunk);
        let chunk = chunk.ok_or_else(|| FilesError::Changed(self.path()))?;
        self.hasher.update(&chunk);
        let written = self.handle.write_all(&chunk);
        Ok(written.map_err(io_error_at(&self.staged_path))?)
    }

    fn path(&self) -> PathBuf {
        join_relative(&self.root.path, &self.relative).join(&self.file.name)
    }
}

impl Store {
    /// The folders that this node accepts. A folder with the `marker` of the peer in `seat` is shared, and is left out.
    pub fn accepted_folders(
        &mut self,
        folders: &[RawPath],
        seat: usize,
        marker: &str,
    ) -> Vec<RawPath> {
        self.kept_timestamp = None;
        let is_accepted = |folder: &&RawPath| {
            let root = self.roots.iter().find(|root| root.name == folder.as_ref());
            let Some(Root { path, name }) = root else {
                let name = folder.as_ref().display();
                tracing::warn!(folder = %name, "a folder is not replicated to this node: name the same asterisk.copiedFolders on all nodes");
                return false;
            };
            let is_shared = disk::has_marker(path, seat, marker);
            if is_shared {
                tracing::info!(folder = %name.display(), "folder is shared with the active: not replicating");
            }
            // A node that only votes has no folders of Asterisk's.
            !is_shared && path.parent().is_some_and(Path::is_dir)
        };
        folders.iter().filter(is_accepted).cloned().collect()
    }

    /// Applies the active's deletions; returns the files that this node lacks.
    pub fn apply_listing(&mut self, listing: &Listing) -> Result<MissingFiles, FilesError> {
        if self.index.is_active() {
            return Err(FilesError::IsActive);
        }
        if !listing.is_valid() {
            return Err(FilesError::InvalidPath);
        }
        let (root, relative) = self.resolve(&listing.folder)?;
        reject_symlinks(&root.path, &relative)?;
        let path = join_relative(&root.path, &relative);
        let range = listing.range.as_ref();
        if range.is_some_and(|range| range.before.is_none()) {
            self.scan_folder(&listing.folder, &path)?;
        } else {
            for file in listing.files.iter().chain(&listing.removed) {
                self.scan_file(&listing.folder, &file.name);
            }
        }
        self.index.record_remote_deletions(listing);
        let none = FolderFiles::new();
        let local = self.index.names(&listing.folder).unwrap_or(&none);
        let Plan {
            missing,
            deleted,
            unknown,
        } = plan(local, listing);
        let is_known = |index: &usize| local.contains_key(&listing.files[*index].name);
        let all = missing.iter().map(|index| (*index, is_known(index)));
        let mut missing = MissingFiles {
            files: all.collect(),
            can_store_all: true,
        };
        for name in &deleted {
            let path = path.join(name);
            fs::remove_file(&path).map_err(io_error_at(&path))?;
            self.index.record_file(&listing.folder, name, None);
        }
        if !deleted.is_empty() && !relative.as_os_str().is_empty() {
            // Succeeds only for an empty folder, which the active may have removed.
            let _ = fs::remove_dir(&path);
        }
        for name in unknown {
            if self
                .truncated
                .contains(&(listing.folder.clone(), name.clone()))
            {
                self.set_aside(&listing.folder, &name)?;
            }
        }
        self.drop_files_without_space(&root.path, listing, &mut missing);
        Ok(missing)
    }

    fn drop_files_without_space(
        &mut self,
        root: &Path,
        listing: &Listing,
        missing: &mut MissingFiles,
    ) {
        let parent = root.parent().filter(|_| !root.is_dir());
        let (mut bytes, mut last_error) = (0, None);
        missing.files.retain(|(index, _)| {
            let more = listing.files[*index].state.bytes;
            match check_free_space(parent.unwrap_or(root), bytes + more, |size| {
                size / RESERVED_SPACE_DIVISOR
            }) {
                Ok(()) => bytes += more,
                Err(error) => last_error = Some(error),
            }
            last_error.is_none()
        });
        if let Some(error) = last_error {
            missing.can_store_all = false;
            self.log_error_once(&error.into());
        }
    }

    /// Moves a file aside, for manual recovery.
    fn set_aside(&mut self, folder: &RawPath, name: &RawPath) -> Result<(), FilesError> {
        let (root, relative) = self.resolve(folder)?;
        let from = join_relative(&root.path, &relative).join(name);
        // A call that continues on this demoted node is still being recorded.
        if open(&from).is_ok_and(|file| has_writer(&file) == Some(true)) {
            return Ok(());
        }
        let file = (folder.clone(), name.clone());
        let suffix = if self.truncated.remove(&file) {
            "-cut-off"
        } else {
            ""
        };
        let time = self
            .kept_timestamp
            .get_or_insert_with(disk::kept_dir_timestamp);
        let kept = Path::new(KEPT_DIR).join(format!("{time}{suffix}"));
        let is_first = !root.path.join(&kept).exists();
        let mut to = join_relative(&kept, &relative);
        let mut number = 2;
        while root.path.join(&to).join(name).exists() {
            to = join_relative(
                Path::new(KEPT_DIR),
                Path::new(&format!("{time}{suffix}-{number}")),
            );
            to = join_relative(&to, &relative);
            number += 1;
        }
        create_dirs(&root.path, &to)?;
        fs::rename(&from, root.path.join(&to).join(name)).map_err(io_error_at(&from))?;
        self.index.record_file(folder, name, None);
        if is_first {
            tracing::warn!(
                first = %from.display(),
                folder = %root.path.join(&kept).display(),
                "setting aside files that are truncated or differ from the active's"
            );
        }
        Ok(())
    }

    /// Starts receiving a file. With `has_basis`, the existing file is the base for deltas.
    pub fn begin_incoming(
        &self,
        folder: RawPath,
        file: FileEntry,
        has_basis: bool,
    ) -> Result<IncomingFile, FilesError> {
        if !is_file_name(&file.name) {
            return Err(FilesError::InvalidPath);
        }
        let (root, relative) = self.resolve(&folder)?;
        create_dirs(&root.path, Path::new(STAGING_DIR))?;
        let staged_path = root.path.join(STAGING_FILE);
        // An older stream may still be writing to its staging file.
        let removed = fs::remove_file(&staged_path);
        let removed = removed.or_else(|error| match error.kind() {
            ErrorKind::NotFound => Ok(()),
            _ => Err(error),
        });
        let handle = removed.and_then(|()| DiskFile::create_new(&staged_path));
        let path = join_relative(&root.path, &relative).join(&file.name);
        Ok(IncomingFile {
            handle: handle.map_err(io_error_at(&staged_path))?,
            basis: has_basis.then(|| open(&path).ok()).flatten(),
            basis_chunk: Vec::new(),
            basis_hasher: Sha256::new(),
            hasher: Sha256::new(),
            root,
            relative,
            folder,
            file,
            staged_path,
        })
    }

    /// Verifies a received file and moves it into place.
    pub fn commit(&mut self, incoming: IncomingFile, digest: &[u8]) -> Result<(), FilesError> {
        if self.index.is_active() {
            return Err(FilesError::IsActive);
        }
        let path = incoming.path();
        let IncomingFile {
            root,
            relative,
            folder,
            file,
            staged_path,
            handle,
            basis_hasher,
            hasher,
            ..
        } = incoming;
        if hasher.finalize()[..] != *digest {
            return Err(FilesError::Changed(path));
        }
        let FileVersion {
            modified_ns, mode, ..
        } = file.state;
        let times = FileTimes::new().set_modified(UNIX_EPOCH + Duration::from_nanos(modified_ns));
        let result = handle
            .set_times(times)
            .and_then(|()| handle.set_permissions(Permissions::from_mode(mode & 0o777)));
        result
            .and_then(|()| inherit_owner(&root.path, &staged_path))
            .map_err(io_error_at(&staged_path))?;
        create_dirs(&root.path, &relative)?;
        self.scan_file(&folder, &file.name);
        let local = self.index.state(&folder, &file.name);
        // The image's own music has another time on each node.
        let differs = |local: &FileVersion| {
            local.bytes != file.state.bytes || basis_hasher.finalize()[..] != *digest
        };
        let is_unknown =
            |local: &FileVersion| !self.index.has_tombstone(&folder, &file.name, *local);
        if local
            .filter(is_unknown)
            .is_some_and(|local| differs(&local))
        {
            self.set_aside(&folder, &file.name)?;
        }
        fs::rename(&staged_path, &path).map_err(io_error_at(&path))?;
        self.scan_file(&folder, &file.name);
        Ok(())
    }
}
