//! Makes a standby's mailbox match the active's.
//!
//! All contents are staged on the same file system first; then they are renamed, in a millisecond and in one job of the disk thread. What
//! this node alone had is set aside in `pbx-ha-kept/`, by the time at which that was found.

use std::collections::BTreeMap;
use std::fs::{self, File as DiskFile, FileTimes, Permissions};
use std::io::{self, ErrorKind, Write as _};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, UNIX_EPOCH};

use sha2::{Digest as _, Sha256};

use super::mailbox::{Digest, Mailbox, MailboxFile};
use super::plan::{missing_contents, plan};
use super::store::{Store, StoreError, finish_digest, store_error_at};
use crate::disk::{self, KEPT_DIR, RawPath, STAGING_DIR};

/// Left free on the disk, which Asterisk needs for more than voicemail.
const RESERVED_BYTES: u64 = 100 << 20;

/// A file being received.
#[derive(Debug)]
pub struct IncomingFile {
    path: PathBuf,
    handle: DiskFile,
    hasher: Sha256,
    file: MailboxFile,
}

impl IncomingFile {
    /// Writes the next chunk.
    pub fn write(&mut self, chunk: &[u8]) -> Result<(), StoreError> {
        self.hasher.update(chunk);
        self.handle
            .write_all(chunk)
            .map_err(store_error_at(&self.path))
    }
}

impl Store {
    /// Prepares staging; returns the indexes of the files whose content is missing here.
    pub fn missing_files(&mut self, remote: &Mailbox) -> Result<Vec<usize>, StoreError> {
        if !remote.is_valid() {
            return Err(StoreError::InvalidPath);
        }
        let missing = missing_contents(&self.local_digests(&remote.name)?, remote);
        self.clear_staging()?;
        if missing.is_empty() {
            return Ok(missing);
        }
        self.create_dirs(&Self::staging_dir())?;
        let bytes = missing.iter().map(|index| remote.files[*index].bytes);
        self.check_free_space(bytes.sum())?;
        Ok(missing)
    }

    /// Checks that writing `bytes` leaves enough space for Asterisk.
    pub(super) fn check_free_space(&self, bytes: u64) -> Result<(), StoreError> {
        Ok(disk::check_free_space(&self.root, bytes, |_| {
            RESERVED_BYTES
        })?)
    }

    fn local_digests(&mut self, name: &RawPath) -> Result<Vec<(RawPath, Digest)>, StoreError> {
        self.rescan(name, &[])?;
        let files = self.hash_files(name, &mut 0)?;
        Ok(files
            .into_iter()
            .map(|file| (file.relative_path, file.digest))
            .collect())
    }

    /// Starts receiving a file.
    pub fn begin_file(&self, file: &MailboxFile) -> Result<IncomingFile, StoreError> {
        let path = self.staged_path(&file.digest);
        Ok(IncomingFile {
            handle: DiskFile::create(&path).map_err(store_error_at(&path))?,
            hasher: Sha256::new(),
            file: file.clone(),
            path,
        })
    }

    /// Finishes receiving a file.
    pub fn finish_file(&self, content: IncomingFile) -> Result<(), StoreError> {
        let IncomingFile {
            path,
            handle,
            hasher,
            file,
        } = content;
        if finish_digest(hasher) != file.digest {
            return Err(StoreError::Changed(path));
        }
        let modified = UNIX_EPOCH + Duration::from_nanos(file.modified_ns);
        let permissions = Permissions::from_mode(file.mode & 0o777);
        let times = FileTimes::new().set_modified(modified);
        let result = handle
            .set_times(times)
            .and_then(|()| handle.set_permissions(permissions));
        result
            .and_then(|()| self.inherit_owner(&path))
            .map_err(store_error_at(&path))
    }

    /// The staging folder.
    fn staging_dir() -> PathBuf {
        Path::new(STAGING_DIR).join("contents")
    }

    fn staged_path(&self, digest: &Digest) -> PathBuf {
        let [a, b, c, d] = digest;
        let name = format!("{a:016x}{b:016x}{c:016x}{d:016x}");
        self.root.join(Self::staging_dir()).join(name)
    }

    fn clear_staging(&self) -> Result<(), StoreError> {
        let path = self.root.join(Self::staging_dir());
        match fs::remove_dir_all(&path) {
            Err(error) if error.kind() != ErrorKind::NotFound => Err(store_error_at(&path)(error)),
            _ => Ok(()),
        }
    }

    /// Makes the mailbox match `remote`, once all missing contents are staged. Returns the number of files set aside.
    pub fn apply(&mut self, remote: &Mailbox) -> Result<usize, StoreError> {
        let local = self.local_digests(&remote.name)?;
        let plan = plan(&local, remote);
        let mailbox = self.root.join(&remote.name);
        self.create_dirs(remote.name.as_ref())?;
        if !plan.put.is_empty() {
            self.create_dirs(&Self::staging_dir())?;
        }
        let relative_paths: BTreeMap<Digest, &RawPath> = local
            .iter()
            .map(|(relative_path, digest)| (*digest, relative_path))
            .collect();
        let mut staged = Vec::new();
        for (number, file) in plan.put.iter().enumerate() {
            let path = self.root.join(Self::staging_dir()).join(number.to_string());
            let source = relative_paths.get(&file.digest).map_or_else(
                || self.staged_path(&file.digest),
                |relative_path| mailbox.join(relative_path),
            );
            // Some file systems have no hard links.
            let copied =
                fs::hard_link(&source, &path).or_else(|_| fs::copy(&source, &path).map(drop));
            copied.map_err(store_error_at(&source))?;
            if let Some(folder) = file.relative_path.as_ref().parent() {
                self.create_dirs(&remote.name.as_ref().join(folder))?;
            }
            staged.push(path);
        }
        let kept = self.set_aside(&remote.name, &plan.set_aside)?;
        for (file, path) in plan.put.iter().zip(&staged) {
            let relative_path = mailbox.join(&file.relative_path);
            fs::rename(path, &relative_path).map_err(store_error_at(&relative_path))?;
        }
        for relative_path in plan.deleted {
            let path = mailbox.join(relative_path);
            fs::remove_file(&path).map_err(store_error_at(&path))?;
        }
        self.clear_staging()?;
        self.tombstones.forget_present(remote);
        self.tombstones
            .add(&remote.name, remote.removed.iter().copied());
        self.rescan(&remote.name, &remote.files)?;
        Ok(kept)
    }

    /// Makes Asterisk the owner, if it runs as another user than the sidecar.
    pub(super) fn inherit_owner(&self, path: &Path) -> io::Result<()> {
        disk::inherit_owner(&self.root, path)
    }

    /// Moves files of a mailbox aside, for manual recovery.
    fn set_aside(&self, name: &RawPath, relative_paths: &[&RawPath]) -> Result<usize, StoreError> {
        if relative_paths.is_empty() {
            return Ok(0);
        }
        let now = disk::kept_dir_timestamp();
        let mut folder = Path::new(KEPT_DIR).join(&now).join(name);
        let mut number = 2;
        while self.root.join(&folder).exists() {
            folder = Path::new(KEPT_DIR)
                .join(format!("{now}-{number}"))
                .join(name);
            number += 1;
        }
        for relative_path in relative_paths {
            let to = folder.join(relative_path);
            self.create_dirs(to.parent().unwrap_or(&folder))?;
            let (from, to) = (self.root.join(name).join(relative_path), self.root.join(to));
            fs::rename(&from, &to).map_err(store_error_at(&from))?;
        }
        tracing::warn!(
            files = relative_paths.len(),
            folder = %self.root.join(&folder).display(),
            "this node had voicemail unknown to the active: it was set aside"
        );
        Ok(relative_paths.len())
    }

    /// Makes a folder below the one of voicemail, and those above it.
    pub(super) fn create_dirs(&self, relative: &Path) -> Result<(), StoreError> {
        Ok(disk::create_dirs(&self.root, relative)?)
    }
}
