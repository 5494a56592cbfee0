//! Lists the voicemail folder for archives: its mailboxes, and their files.

use std::fs::{self, Metadata};
use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use thiserror::Error;

use super::names::is_temporary;
use crate::disk::{DiskError, RawPath, io_error_at, is_reserved, modified_ns};

/// A longer file is not replicated: an hour of audio has 58 MB as a WAV file.
pub const MAX_FILE_BYTES: u64 = 256 << 20;
/// Limit on the files of all mailboxes.
pub const MAX_FILES: usize = 50_000;

/// Why mailboxes cannot be read or written.
#[derive(Debug, Error)]
pub enum StoreError {
    #[error(transparent)]
    Disk(#[from] DiskError),
    /// The file changed during the operation.
    #[error("{} was changed while it was read", .0.display())]
    Changed(PathBuf),
    /// The peer sent invalid data.
    #[error("a peer sent a mailbox with invalid paths: run the same version on all nodes")]
    InvalidPath,
    /// This node is active, so its files must not be replaced.
    #[error("this node serves by now")]
    IsActive,
    /// Only the serving node's mailboxes are added to.
    #[error("this node serves no more: restore the archive again at the node that does")]
    NotActive,
    /// An archive exceeds the limit on file size or count.
    #[error(
        "{} is too much: a file may have {} MiB, and an archive {MAX_FILES} files of voicemail",
        .0.display(), MAX_FILE_BYTES >> 20
    )]
    LimitExceeded(PathBuf),
}

/// Adds the path to an I/O error.
pub fn store_error_at(path: &Path) -> impl Fn(io::Error) -> StoreError + use<> {
    let failed = io_error_at(path);
    move |source| failed(source).into()
}

/// The metadata that identifies a version of a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct FileVersion {
    inode: u64,
    pub bytes: u64,
    pub modified_ns: u64,
    pub mode: u32,
}

impl FileVersion {
    pub fn of(metadata: &Metadata) -> Self {
        Self {
            inode: metadata.ino(),
            bytes: metadata.len(),
            modified_ns: modified_ns(metadata),
            mode: metadata.mode() & 0o777,
        }
    }
}

/// A file of a mailbox.
#[derive(Clone, Debug)]
pub struct ScannedFile {
    /// Below the mailbox.
    pub relative_path: RawPath,
    pub state: FileVersion,
}

/// Names of all mailboxes, in order: the folders in the folders of contexts.
pub fn mailboxes(root: &Path) -> Result<Vec<RawPath>, StoreError> {
    let mut names = Vec::new();
    for (context, metadata) in entries(root).map_err(store_error_at(root))? {
        if !metadata.is_dir() {
            continue;
        }
        let path = root.join(&context);
        for (number, metadata) in entries(&path).map_err(store_error_at(&path))? {
            if metadata.is_dir() {
                names.push(context.join(number).into());
            }
        }
    }
    names.sort_unstable();
    Ok(names)
}

/// The files of a mailbox, in order; one that is not there has none.
pub fn list_files(mailbox: &Path) -> Result<Vec<ScannedFile>, StoreError> {
    let (mut files, mut folders) = (Vec::new(), vec![PathBuf::new()]);
    while let Some(folder) = folders.pop() {
        let path = mailbox.join(&folder);
        for (name, metadata) in entries(&path).map_err(store_error_at(&path))? {
            if is_temporary(name.as_os_str()) {
                continue;
            }
            if metadata.is_dir() && folder.as_os_str().is_empty() {
                folders.push(name);
            } else if metadata.is_file() {
                files.push(ScannedFile {
                    relative_path: folder.join(name).into(),
                    state: FileVersion::of(&metadata),
                });
            }
        }
    }
    files.sort_unstable_by(|one, other| one.relative_path.cmp(&other.relative_path));
    Ok(files)
}

/// What a folder holds, but for the sidecar's own; nothing if it is not there.
fn entries(folder: &Path) -> io::Result<Vec<(PathBuf, Metadata)>> {
    let listed = match fs::read_dir(folder) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Vec::new()),
        listed => listed?,
    };
    let mut entries = Vec::new();
    for entry in listed {
        let entry = entry?;
        match entry.metadata() {
            _ if is_reserved(&entry.file_name()) => {}
            Err(error) if error.kind() == ErrorKind::NotFound => {}
            metadata => entries.push((entry.file_name().into(), metadata?)),
        }
    }
    Ok(entries)
}
