//! Lists the voicemail folder for archives: its mailboxes, and their files.

use std::fs::Metadata;
use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Component, Path, PathBuf};

use pbx_crds::copied_folders::VOICEMAIL;
use pbx_support::fs;
use thiserror::Error;

use super::names::is_temporary;
use crate::backup::entry::{DANGLING_LINK, NO_FILE, why_unreadable};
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
    /// Nothing is written through a link within the voicemail folder.
    #[error("{} is a link to another mailbox or context: remove it, and restore again", .0.display())]
    Alias(PathBuf),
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

/// The files of a message, or of a greeting in several formats, are beside each other.
pub fn message_groups(scanned: &[ScannedFile]) -> impl Iterator<Item = &[ScannedFile]> {
    scanned
        .chunk_by(|one, next| one.relative_path.message_key() == next.relative_path.message_key())
}

pub fn text_file(group: &[ScannedFile]) -> Option<&ScannedFile> {
    group
        .iter()
        .find(|file| file.relative_path.is_message_text())
}

pub fn parent(relative_path: &RawPath) -> PathBuf {
    let parent = relative_path.as_ref().parent();
    parent.unwrap_or(Path::new("")).to_owned()
}

/// What the voicemail folder holds, by paths below it.
#[derive(Debug, Default)]
pub struct Mailboxes {
    /// In order: the folders in the folders of contexts.
    pub names: Vec<RawPath>,
    /// See [`is_alias`].
    pub aliases: Vec<PathBuf>,
    /// What cannot be listed or is no mailbox, and why.
    pub left_out: Vec<(PathBuf, String)>,
}

pub fn mailboxes(root: &Path) -> Mailboxes {
    let mut found = Mailboxes::default();
    if root.is_symlink() && !root.exists() {
        found.left_out.push((PathBuf::new(), DANGLING_LINK.into()));
    }
    for context in found.folders_in(root, Path::new("")) {
        let names = found.folders_in(root, &context);
        found.names.extend(names.into_iter().map(RawPath::from));
    }
    found.names.sort_unstable();
    found
}

impl Mailboxes {
    fn folders_in(&mut self, root: &Path, folder: &Path) -> Vec<PathBuf> {
        let mut folders = Vec::new();
        for (name, metadata) in entries(root, folder, &mut self.left_out) {
            let path = root.join(&name);
            if fs::read_link(&path).is_ok_and(|target| is_alias(root, &name, &target)) {
                self.aliases.push(name);
            } else if path.is_dir() {
                folders.push(name);
            } else if metadata.is_symlink() {
                self.left_out.push((name, DANGLING_LINK.into()));
            } else {
                self.left_out.push((name, "it is in no mailbox".into()));
            }
        }
        folders
    }
}

/// Whether a link in the place of the context or mailbox `name` stays in the voicemail folder, as FreePBX's `device/100` does. Such a link is kept as a
/// link. Any other leads to another disk, and is followed.
pub fn is_alias(root: &Path, name: &Path, target: &Path) -> bool {
    let roots = [
        Some(root.to_owned()),
        Some(VOICEMAIL.into()),
        root.canonicalize().ok(),
    ];
    roots.into_iter().flatten().any(|root| {
        let mut path = PathBuf::new();
        for component in root.join(name).with_file_name(target).components() {
            match component {
                Component::ParentDir => drop(path.pop()),
                other => path.push(other),
            }
        }
        path.starts_with(root)
    })
}

/// What a mailbox holds, by paths below it.
#[derive(Debug, Default)]
pub struct Listing {
    /// Files and links, in order.
    pub files: Vec<ScannedFile>,
    /// What cannot be listed, or is nothing of Asterisk's, and why.
    pub left_out: Vec<(PathBuf, String)>,
}

/// A mailbox that is not there is empty. No link within it is followed.
pub fn list_files(mailbox: &Path) -> Listing {
    let (mut listing, mut folders) = (Listing::default(), vec![PathBuf::new()]);
    while let Some(folder) = folders.pop() {
        for (name, metadata) in entries(mailbox, &folder, &mut listing.left_out) {
            if metadata.is_file() || metadata.is_symlink() {
                listing.files.push(ScannedFile {
                    relative_path: name.into(),
                    state: FileVersion::of(&metadata),
                });
            } else if !metadata.is_dir() {
                listing.left_out.push((name, NO_FILE.into()));
            } else if folder.as_os_str().is_empty() {
                folders.push(name);
            } else {
                let why = "Asterisk keeps no folder in a folder of messages";
                listing.left_out.push((name, why.into()));
            }
        }
    }
    let files = &mut listing.files;
    files.sort_unstable_by(|one, other| one.relative_path.cmp(&other.relative_path));
    listing
}

/// What `folder` below `root` holds, but for temporary files and the sidecar's own; nothing if it is not there.
fn entries(
    root: &Path,
    folder: &Path,
    left_out: &mut Vec<(PathBuf, String)>,
) -> Vec<(PathBuf, Metadata)> {
    let mut note = |path: PathBuf, error: io::Error| {
        if error.kind() != ErrorKind::NotFound {
            left_out.push((path, why_unreadable(&error)));
        }
    };
    let listed = fs::read_dir(root.join(folder)).and_then(Iterator::collect::<io::Result<Vec<_>>>);
    let listed = listed.map_err(|error| note(folder.to_owned(), error));
    let mut entries = Vec::new();
    for entry in listed.unwrap_or_default() {
        let name = entry.file_name();
        if is_reserved(&name) || is_temporary(&name) {
            continue;
        }
        match entry.metadata() {
            Ok(metadata) => entries.push((folder.join(name), metadata)),
            Err(error) => note(folder.join(name), error),
        }
    }
    entries
}
