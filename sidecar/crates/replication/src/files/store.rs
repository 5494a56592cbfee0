//! Scans this node's replicated folders. Owned by one thread, which may block on the disk. Writing received files is in `apply.rs`.
//!
//! Symbolic links below the folders are not followed. A file is ignored while it is being written.

use std::collections::BTreeSet;
use std::fs::{self, Metadata};
use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use pbx_crds::copied_folders::ALWAYS;
use pbx_crds::error_chain::chain;
use pbx_guard::writers::has_writer;
use thiserror::Error;

use super::delta::OutgoingFile;
use super::index::FileIndex;
use super::inotify::Inotify;
use super::listing::{FileEntry, FileVersion, FolderFiles};
use crate::disk::{DiskError, RawPath, create_dirs, io_error_at, is_reserved, open};

/// Limit on scanned files: 25 MiB of the sidecar's memory.
const MAX_FILES: usize = 200_000;
/// If the kernel cannot report a file's writers, the file counts as complete after this long without a write.
const WRITE_IDLE_TIME: Duration = Duration::from_mins(1);

/// Why a store operation failed.
#[derive(Debug, Error)]
pub enum FilesError {
    #[error(transparent)]
    Disk(#[from] DiskError),
    /// The peer sent invalid data.
    #[error("a peer sent files with invalid names: run the same version on all nodes")]
    InvalidPath,
    /// The folder is not replicated in this node's configuration.
    #[error("{} is not copied to this node: name the same asterisk.copiedFolders on all nodes", .0.display())]
    UnknownFolder(PathBuf),
    /// The file was corrupted or changed during the transfer.
    #[error("{} did not arrive as it is at the serving node", .0.display())]
    Changed(PathBuf),
    /// This node is active, so its files must not be replaced.
    #[error("this node serves by now")]
    IsActive,
    /// A folder has too many files.
    #[error("{} has more than {MAX_FILES} files: move some into folders of their own, or delete some", .0.display())]
    TooManyFiles(PathBuf),
}

/// When Asterisk dies, the node is demoted first and learns of the death afterwards.
const CRASH_DEMOTION_WINDOW: Duration = Duration::from_secs(2);

/// The staging path of an incoming file.
pub(super) const STAGING_FILE: &str = "pbx-ha-new/file";

/// A folder that is replicated recursively.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Root {
    /// The path as Asterisk sees it, which is the same on all nodes.
    pub name: PathBuf,
    /// The path as this sidecar sees it.
    pub path: PathBuf,
}

/// A file that was not sent.
#[derive(Debug)]
pub struct Unsent {
    /// The file has changed, and will be announced again.
    pub has_changed: bool,
}

/// Files, by folder and name.
pub(super) type Files = BTreeSet<(RawPath, RawPath)>;

#[derive(Debug)]
pub struct Store {
    pub(super) roots: Vec<Root>,
    pub(super) index: FileIndex,
    inotify: Option<Inotify>,
    /// Files that are open for writing.
    writing: Files,
    /// When the current role began.
    role_since: Instant,
    /// Files whose writer died.
    pub(super) truncated: Files,
    /// Names the folder of what is set aside for the present stream.
    pub(super) kept_timestamp: Option<String>,
    /// Whether the previous scan and this one failed, so that an error is logged once.
    had_error: bool,
    has_error: bool,
    /// The last error, for the status.
    pub(super) last_error: Option<String>,
}

impl Store {
    pub fn new(roots: Vec<Root>, watch: Option<Inotify>) -> Self {
        Self {
            roots,
            index: FileIndex::default(),
            inotify: watch,
            writing: Files::new(),
            role_since: Instant::now(),
            truncated: Files::new(),
            kept_timestamp: None,
            had_error: false,
            has_error: false,
            last_error: None,
        }
    }

    /// Starts a new role.
    pub fn on_role_change(&mut self, is_active: bool) {
        self.index.reset(is_active);
        self.role_since = Instant::now();
        for root in &self.roots {
            // Discard a partial file from the previous active.
            let _ = fs::remove_file(root.path.join(STAGING_FILE));
            // Inotify reports the first recording only if its folder is there.
            if is_active
                && !root.path.is_dir()
                && let Err(error) = create_dirs(&root.path, Path::new(""))
                && !ALWAYS.iter().any(|always| root.name == Path::new(always))
            {
                tracing::warn!(error = %chain(&error), "cannot create a replicated folder: correct asterisk.copiedFolders, or create it");
            }
        }
        if let Some(watch) = &mut self.inotify {
            watch.clear();
        }
    }

    /// Marks the files that Asterisk was writing as truncated. An Asterisk that kept running after the demotion has finished its calls by now.
    pub fn on_asterisk_exit(&mut self) {
        if !self.index.is_active() && self.role_since.elapsed() > CRASH_DEMOTION_WINDOW {
            self.writing.clear();
        }
        if let Some((folder, name)) = self.writing.first() {
            tracing::warn!(
                files = self.writing.len(),
                first = %folder.as_ref().join(name).display(),
                "recordings were cut off when Asterisk died"
            );
        }
        self.truncated.append(&mut self.writing);
    }

    /// Processes inotify events; returns whether a full scan is needed.
    pub fn process_inotify_events(&mut self) -> bool {
        let Some(watch) = &mut self.inotify else {
            return true;
        };
        let events = watch.drain();
        if !self.index.is_active() {
            return false;
        }
        for folder in events.folders {
            if let Ok((root, relative)) = self.resolve(&folder) {
                self.scan_tree(&root, relative);
            }
        }
        for (folder, name) in events.files {
            self.scan_file(&folder, &name);
        }
        events.needs_full_scan
    }

    /// Scans all folders; returns whether inotify covers them all.
    pub fn scan(&mut self) -> bool {
        self.had_error = std::mem::take(&mut self.has_error);
        self.index.begin_scan();
        let mut is_complete = true;
        for root in self.roots.clone() {
            is_complete &= self.scan_tree(&root, PathBuf::new());
        }
        if self.index.scanned_files() > MAX_FILES {
            self.index.forget_unscanned();
            if self.should_log_error() {
                tracing::error!(
                    most = MAX_FILES,
                    "too many files: only the folders whose names sort last are replicated. Move old recordings elsewhere"
                );
            }
        } else if is_complete {
            self.index.end_scan();
        }
        self.inotify.as_ref().is_some_and(Inotify::is_complete)
    }

    /// Scans a folder recursively, in reverse order; returns whether that succeeded.
    fn scan_tree(&mut self, root: &Root, relative: PathBuf) -> bool {
        let (mut folders, mut is_complete) = (vec![relative], true);
        while self.index.scanned_files() <= MAX_FILES
            && let Some(relative) = folders.pop()
        {
            let folder = join_relative(&root.name, &relative).into();
            match self.scan_folder(&folder, &join_relative(&root.path, &relative)) {
                Ok(mut found) => {
                    found.sort_unstable();
                    folders.extend(found.into_iter().map(|name| relative.join(name)));
                }
                Err(error) => {
                    is_complete = false;
                    self.log_error_once(&error);
                }
            }
        }
        is_complete
    }

    /// Scans a folder if it exists; returns its subfolders.
    pub(super) fn scan_folder(
        &mut self,
        folder: &RawPath,
        path: &Path,
    ) -> Result<Vec<PathBuf>, FilesError> {
        let identity = match fs::metadata(path) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Vec::new()),
            metadata => identity(&metadata.map_err(io_error_at(path))?),
        };
        if self.index.is_active()
            && let Some(watch) = &mut self.inotify
        {
            watch.add(path, folder);
        }
        let (mut names, mut folders) = (FolderFiles::new(), Vec::new());
        for entry in fs::read_dir(path).map_err(io_error_at(path))? {
            let entry = entry.map_err(io_error_at(path))?;
            let (name, kind) = (
                entry.file_name(),
                entry.file_type().map_err(io_error_at(path))?,
            );
            if is_reserved(&name) {
                continue;
            }
            if kind.is_dir() {
                folders.push(name.into());
            } else if kind.is_file() {
                let name = name.into();
                let state = match entry.metadata() {
                    Err(error) if error.kind() == ErrorKind::NotFound => continue,
                    metadata => FileVersion::of(&metadata.map_err(io_error_at(path))?),
                };
                let settled = self.settled_state(folder, &name, path, state);
                settled.map(|state| names.insert(name, state));
            }
            if names.len() > MAX_FILES {
                return Err(FilesError::TooManyFiles(path.to_owned()));
            }
        }
        self.index.record_folder(folder, identity, names);
        Ok(folders)
    }

    /// Rescans one file of a known folder.
    pub(super) fn scan_file(&mut self, folder: &RawPath, name: &RawPath) {
        let Ok((root, relative)) = self.resolve(folder) else {
            return;
        };
        let path = join_relative(&root.path, &relative);
        let Ok(now) = fs::metadata(&path) else { return };
        if self.index.identity(folder) != Some(identity(&now)) {
            // A standby recreates folders, so it rescans. On the active, a replaced folder must not count as deleted files.
            if !self.index.is_active()
                && let Err(error) = self.scan_folder(folder, &path)
            {
                self.log_error_once(&error);
            }
            return;
        }
        let state = match fs::symlink_metadata(path.join(name)) {
            Ok(metadata) if metadata.is_file() => {
                self.settled_state(folder, name, &path, FileVersion::of(&metadata))
            }
            Err(error) if error.kind() != ErrorKind::NotFound => {
                return self.log_error_once(&io_error_at(&path.join(name))(error).into());
            }
            _ => {
                self.writing.remove(&(folder.clone(), name.clone()));
                None
            }
        };
        self.index.record_file(folder, name, state);
    }

    /// The state to record for a file: while it is open for writing, its previous state.
    fn settled_state(
        &mut self,
        folder: &RawPath,
        name: &RawPath,
        path: &Path,
        state: FileVersion,
    ) -> Option<FileVersion> {
        if crate::call_records::is_followed(&folder.as_ref().join(name)) {
            return None;
        }
        let known = self.index.state(folder, name);
        if !self.index.is_active() || known == Some(state) && self.writing.is_empty() {
            return Some(state);
        }
        let (file, path) = ((folder.clone(), name.clone()), path.join(name));
        if known == Some(state) {
            // The file was closed unchanged.
            self.writing.remove(&file);
            return known;
        }
        match is_being_written(&path, state) {
            Ok(false) => {
                self.writing.remove(&file);
                return Some(state);
            }
            Ok(true) => drop(self.writing.insert(file)),
            Err(error) if error.kind() == ErrorKind::NotFound => {}
            Err(error) => self.log_error_once(&io_error_at(&path)(error).into()),
        }
        known
    }

    /// Resolves a folder to its root and the path below that root.
    pub(super) fn resolve(&self, folder: &RawPath) -> Result<(Root, PathBuf), FilesError> {
        let folder = folder.as_ref();
        let found = self.roots.iter().find_map(|root| {
            let relative = folder.strip_prefix(&root.name).ok()?;
            RawPath::from(relative.to_owned()).component_count()?;
            Some((root.clone(), relative.to_owned()))
        });
        found.ok_or_else(|| FilesError::UnknownFolder(folder.to_owned()))
    }

    /// Opens a file for sending, if it still has the announced state.
    pub fn open_outgoing(
        &mut self,
        folder: &RawPath,
        file: &FileEntry,
    ) -> Result<OutgoingFile, Unsent> {
        let Ok((root, relative)) = self.resolve(folder) else {
            return Err(Unsent { has_changed: true });
        };
        let path = join_relative(&root.path, &relative).join(&file.name);
        self.check_sent(OutgoingFile::open(&path, file.state), &path)
    }

    /// Logs why a file was not sent, unless the reason is that it changed.
    pub fn check_sent<T>(&mut self, sent: io::Result<T>, path: &Path) -> Result<T, Unsent> {
        sent.map_err(|error| {
            let changes = [
                ErrorKind::NotFound,
                ErrorKind::InvalidData,
                ErrorKind::UnexpectedEof,
            ];
            let has_changed = changes.contains(&error.kind());
            if !has_changed {
                self.log_error_once(&io_error_at(path)(error).into());
            }
            Unsent { has_changed }
        })
    }

    fn should_log_error(&mut self) -> bool {
        !std::mem::replace(&mut self.has_error, true) && !self.had_error
    }

    /// Logs the error; other files are still replicated.
    pub(super) fn log_error_once(&mut self, error: &FilesError) {
        self.last_error = Some(chain(error));
        if !matches!(error, FilesError::IsActive) && self.should_log_error() {
            tracing::error!(error = %chain(error), "cannot replicate some files (logged once)");
        }
    }
}

fn identity(metadata: &Metadata) -> (u64, u64) {
    (metadata.dev(), metadata.ino())
}

/// Joins the paths without a trailing slash.
pub(super) fn join_relative(root: &Path, relative: &Path) -> PathBuf {
    root.iter().chain(relative).collect()
}

/// Whether the file is still being written.
fn is_being_written(path: &Path, state: FileVersion) -> io::Result<bool> {
    let file = open(path)?;
    Ok(has_writer(&file).unwrap_or_else(|| {
        let modified = UNIX_EPOCH + Duration::from_nanos(state.modified_ns);
        let age = SystemTime::now().duration_since(modified);
        // A modification time in the future comes from another clock.
        age.is_ok_and(|age| age < WRITE_IDLE_TIME)
    }))
}
