//! Stages the files and links of an archive beside their place, moves them there, and flushes them. Nothing is written through a symbolic link.

use std::collections::BTreeMap;
use std::fs::Permissions;
use std::io::{self, Write as _};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};
use std::time::{Duration, UNIX_EPOCH};

use digest_io::IoWrapper;
use pbx_crds::error_chain::chain;
use pbx_replication::for_backups::{
    DiskError, RawPath, Unflushed, check_free_space, create_dirs, inherit_owner, io_error_at,
    move_file, open,
};
use pbx_support::fs::{self, symlink};
use sha2::{Digest as _, Sha256};

/// The staging folder.
const RESTORE_DIR: &str = "pbx-ha-restore";
/// Left free on the disk, for Asterisk.
const RESERVED_BYTES: u64 = 100 << 20;
const BUFFER_BYTES: usize = 64 << 10;

pub const NOT_ACTIVE: &str = "this node serves no more: restore again at the node that does";

/// The result of restoring a message, a greeting or a file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ImportOutcome {
    /// Restored from the archive.
    Restored,
    /// Already present.
    Present,
    /// Not restored, for this reason.
    Skipped(String),
}

impl ImportOutcome {
    pub fn conflict() -> Self {
        Self::Skipped("there is another one: it is replaced with ?replace=true".into())
    }

    pub fn failed(error: &(impl std::error::Error + 'static)) -> Self {
        Self::Skipped(chain(error))
    }
}

/// What an archive says of a file or link.
#[derive(Clone, Copy, Debug, Default)]
pub struct Attributes<'a> {
    pub bytes: u64,
    /// Modification time since the Unix epoch.
    pub modified: Duration,
    /// Permission bits.
    pub mode: u32,
    /// The target, if it is a symbolic link.
    pub link: Option<&'a Path>,
}

/// The files that wait below a replicated folder; removed on drop.
#[derive(Debug)]
pub struct StagingFolder {
    root: PathBuf,
    unflushed: Unflushed,
    /// A folder on each device that was written to.
    disks: BTreeMap<u64, PathBuf>,
}

impl Drop for StagingFolder {
    fn drop(&mut self) {
        if let Err(error) = clear(&self.root) {
            tracing::warn!(error = %chain(&error), "cannot remove the staged files of a restore: remove them manually");
        }
    }
}

/// Removes files left by a sidecar that exited during a restore.
pub fn clear(root: &Path) -> Result<(), DiskError> {
    let path = root.join(RESTORE_DIR);
    if fs::symlink_metadata(&path).is_err() {
        return Ok(());
    }
    fs::remove_dir_all(&path).map_err(io_error_at(&path))
}

impl StagingFolder {
    pub fn begin(root: PathBuf) -> Result<Self, DiskError> {
        clear(&root)?;
        Ok(Self {
            root,
            unflushed: Unflushed::default(),
            disks: BTreeMap::new(),
        })
    }

    /// The replicated folder.
    pub fn root(&self) -> &Path {
        &self.root
    }

    pub fn path(&self) -> PathBuf {
        self.root.join(RESTORE_DIR)
    }

    /// Stages a link, or a file from `read`. As with tar, the last of one name counts.
    pub fn add<E: From<DiskError>>(
        &mut self,
        relative: &Path,
        attributes: Attributes,
        read: impl FnMut(&mut [u8]) -> Result<usize, E>,
    ) -> Result<(), E> {
        let relative = Path::new(RESTORE_DIR).join(relative);
        create_dirs(&self.root, relative.parent().unwrap_or(&relative))?;
        check_free_space(&self.root, attributes.bytes, |_| RESERVED_BYTES)?;
        let path = self.root.join(relative);
        let _ = fs::remove_file(&path);
        let written = match attributes.link {
            Some(target) => {
                symlink(target, &path).map_err(|error| io_error_at(&path)(error).into())
            }
            None => self.write(&path, attributes, read),
        };
        if written.is_err() {
            let _ = fs::remove_file(&path);
        }
        written?;
        Ok(inherit_owner(&self.root, &path).map_err(io_error_at(&path))?)
    }

    fn write<E: From<DiskError>>(
        &mut self,
        path: &Path,
        attributes: Attributes,
        mut read: impl FnMut(&mut [u8]) -> Result<usize, E>,
    ) -> Result<(), E> {
        let failed = io_error_at(path);
        let mut file = fs::create_new(path).map_err(&failed)?;
        let mut buffer = vec![0; BUFFER_BYTES];
        loop {
            match read(&mut buffer)? {
                0 => break,
                length => file.write_all(&buffer[..length]).map_err(&failed)?,
            }
        }
        let modified = UNIX_EPOCH.checked_add(attributes.modified);
        file.set_modified(modified.unwrap_or(UNIX_EPOCH))
            .map_err(&failed)?;
        // Its owner must read it, to replicate it.
        let permissions = Permissions::from_mode(attributes.mode & 0o777 | 0o400);
        file.set_permissions(permissions).map_err(&failed)?;
        self.note_change(path);
        Ok(())
    }

    /// Moves a staged file to `to`, whose folder exists.
    pub fn place(&mut self, staged: &Path, to: &Path) -> Result<(), DiskError> {
        self.note_change(to);
        let moved = move_file(staged, to).and_then(|()| inherit_owner(&self.root, to));
        moved.map_err(io_error_at(to))
    }

    /// `path` and the folders above it are to be flushed.
    pub fn note_change(&mut self, path: &Path) {
        self.unflushed.add(&self.root, path);
        let folder = path.parent().unwrap_or(path);
        if let Ok(found) = fs::metadata(folder) {
            self.disks
                .entry(found.dev())
                .or_insert_with(|| folder.to_owned());
        }
    }

    /// Flushes what was staged or placed so far. Due before files are placed, or a power cut could leave them empty, and afterwards.
    pub fn flush(&mut self) -> Result<(), DiskError> {
        self.unflushed.flush(self.disks.values())
    }
}

/// The files and links, and the subfolders, of `folder` below `root`, in order and by their paths below `root`.
fn list(root: &Path, folder: &Path) -> Result<[Vec<RawPath>; 2], DiskError> {
    let (path, mut lists) = (root.join(folder), [Vec::new(), Vec::new()]);
    let failed = io_error_at(&path);
    for entry in fs::read_dir(&path).map_err(&failed)? {
        let entry = entry.map_err(&failed)?;
        let is_folder = entry.file_type().map_err(&failed)?.is_dir();
        lists[usize::from(is_folder)].push(folder.join(entry.file_name()).into());
    }
    for list in &mut lists {
        list.sort_unstable();
    }
    Ok(lists)
}

/// The files and links of `folder` below `root`, in order and by their paths below `root`.
pub fn files_in(root: &Path, folder: &Path) -> Result<Vec<RawPath>, DiskError> {
    list(root, folder).map(|[files, _]| files)
}

/// Gives each staged folder and its files to `visit`, depth first, by their paths below `staged`.
pub fn for_each_folder(
    staged: &Path,
    mut visit: impl FnMut(&Path, &[RawPath]),
) -> Result<(), DiskError> {
    let mut folders = Vec::from_iter(staged.exists().then(|| RawPath::from("")));
    while let Some(folder) = folders.pop() {
        let [files, subfolders] = list(staged, folder.as_ref())?;
        visit(folder.as_ref(), &files);
        folders.extend(subfolders.into_iter().rev());
    }
    Ok(())
}

/// Equal for files of equal content, and for links of equal target.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ContentId {
    File([u8; 32]),
    Link(Vec<u8>),
}

impl ContentId {
    pub fn of(path: &Path) -> io::Result<Self> {
        if let Ok(target) = fs::read_link(path) {
            return Ok(Self::of_link(&target));
        }
        let mut hasher = IoWrapper(Sha256::new());
        io::copy(&mut open(path)?, &mut hasher)?;
        Ok(Self::File(hasher.0.finalize().into()))
    }

    /// Of an entry of an archive.
    pub fn read<E>(
        attributes: Attributes,
        mut read: impl FnMut(&mut [u8]) -> Result<usize, E>,
    ) -> Result<Self, E> {
        if let Some(target) = attributes.link {
            return Ok(Self::of_link(target));
        }
        let (mut hasher, mut buffer) = (Sha256::new(), vec![0; BUFFER_BYTES]);
        loop {
            match read(&mut buffer)? {
                0 => return Ok(Self::File(hasher.finalize().into())),
                length => hasher.update(&buffer[..length]),
            }
        }
    }

    fn of_link(target: &Path) -> Self {
        Self::Link(target.as_os_str().as_bytes().to_vec())
    }
}
