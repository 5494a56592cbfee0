//! Scans this node's replicated folders. Owned by one thread, which may block on the disk. Writing received files is in `placing.rs`.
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

use super::catalogue::Catalogue;
use super::content::Outgoing;
use super::listing::{File, Names, State};
use super::watch::Watch;
use crate::disk::{DiskError, Place, failed, is_own, make_folder, open};

/// Limit on scanned files: 25 MiB of the sidecar's memory.
const MAX_FILES: usize = 200_000;
/// If the kernel cannot report a file's writers, the file counts as complete after this long without a write.
const QUIET: Duration = Duration::from_mins(1);

/// Why a store operation failed.
#[derive(Debug, Error)]
pub enum FilesError {
    #[error(transparent)]
    Disk(#[from] DiskError),
    /// The peer sent invalid data.
    #[error("a peer tells of files with impossible names: run the same version on all nodes")]
    Unsound,
    /// The folder is not replicated in this node's configuration.
    #[error("{} is not copied to this node: name the same asterisk.copiedFolders on all nodes", .0.display())]
    Unknown(PathBuf),
    /// The file was corrupted or changed during the transfer.
    #[error("{} did not arrive as it is at the serving node", .0.display())]
    Changed(PathBuf),
    /// This node is active, so its files must not be replaced.
    #[error("this node serves by now")]
    Serves,
    /// A folder has too many files.
    #[error("{} has more than {MAX_FILES} files: move some into folders of their own, or delete some", .0.display())]
    TooMany(PathBuf),
}

/// When Asterisk dies, the node is demoted first and learns of the death afterwards.
const AT_ONCE: Duration = Duration::from_secs(2);

/// The staging path of an incoming file.
pub(super) const NEW_FILE: &str = "pbx-ha-new/file";

/// A folder that is copied with all below it.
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
pub(super) type Files = BTreeSet<(Place, Place)>;

#[derive(Debug)]
pub struct Store {
    pub(super) roots: Vec<Root>,
    pub(super) catalogue: Catalogue,
    watch: Option<Watch>,
    /// Files that are open for writing.
    writing: Files,
    /// When the current role began.
    began: Instant,
    /// Files whose writer died.
    pub(super) cut_off: Files,
    /// Names the folder of what is set aside for the present stream.
    pub(super) kept_at: Option<String>,
    /// Whether the previous scan and this one failed, so that an error is logged once.
    was_wrong: bool,
    is_wrong: bool,
    /// The last error, for the status.
    pub(super) problem: Option<String>,
}

impl Store {
    pub fn new(roots: Vec<Root>, watch: Option<Watch>) -> Self {
        Self {
            roots,
            catalogue: Catalogue::default(),
            watch,
            writing: Files::new(),
            began: Instant::now(),
            cut_off: Files::new(),
            kept_at: None,
            was_wrong: false,
            is_wrong: false,
            problem: None,
        }
    }

    /// Starts a new role.
    pub fn begin(&mut self, serves: bool) {
        self.catalogue.begin(serves);
        self.began = Instant::now();
        for root in &self.roots {
            // Discard a partial file from the previous active.
            let _ = fs::remove_file(root.path.join(NEW_FILE));
            // The kernel tells of the first recording only if its folder is there.
            if serves
                && !root.path.is_dir()
                && let Err(error) = make_folder(&root.path, Path::new(""))
                && !ALWAYS.iter().any(|always| root.name == Path::new(always))
            {
                tracing::warn!(error = %chain(&error), "a folder is not there, and nothing of it is copied: correct asterisk.copiedFolders, or make it");
            }
        }
        if let Some(watch) = &mut self.watch {
            watch.clear();
        }
    }

    /// Marks the files that Asterisk was writing as truncated. An Asterisk that kept running after the demotion has finished its calls by now.
    pub fn asterisk_has_died(&mut self) {
        if !self.catalogue.serves() && self.began.elapsed() > AT_ONCE {
            self.writing.clear();
        }
        if let Some((folder, name)) = self.writing.first() {
            tracing::warn!(
                files = self.writing.len(),
                first = %folder.as_ref().join(name).display(),
                "recordings were cut off when Asterisk died"
            );
        }
        self.cut_off.append(&mut self.writing);
    }

    /// Processes inotify events; returns whether a full scan is needed.
    pub fn look_at_news(&mut self) -> bool {
        let Some(watch) = &mut self.watch else {
            return true;
        };
        let events = watch.take();
        if !self.catalogue.serves() {
            return false;
        }
        for folder in events.folders {
            if let Ok((root, below)) = self.place_of(&folder) {
                self.look_below(&root, below);
            }
        }
        for (folder, name) in events.files {
            self.see(&folder, &name);
        }
        events.is_more
    }

    /// Scans all folders; returns whether inotify covers them all.
    pub fn look(&mut self) -> bool {
        self.was_wrong = std::mem::take(&mut self.is_wrong);
        self.catalogue.begin_look();
        let mut is_whole = true;
        for root in self.roots.clone() {
            is_whole &= self.look_below(&root, PathBuf::new());
        }
        if self.catalogue.seen() > MAX_FILES {
            self.catalogue.forget_unseen();
            if self.is_news() {
                tracing::error!(
                    most = MAX_FILES,
                    "there are too many files: the folders whose names come last are copied, the others not. Move old recordings elsewhere"
                );
            }
        } else if is_whole {
            self.catalogue.end_look();
        }
        self.watch.as_ref().is_some_and(Watch::is_whole)
    }

    /// Scans a folder recursively, in reverse order; returns whether that succeeded.
    fn look_below(&mut self, root: &Root, below: PathBuf) -> bool {
        let (mut folders, mut is_whole) = (vec![below], true);
        while self.catalogue.seen() <= MAX_FILES
            && let Some(below) = folders.pop()
        {
            let folder = below_of(&root.name, &below).into();
            match self.list(&folder, &below_of(&root.path, &below)) {
                Ok(mut found) => {
                    found.sort_unstable();
                    folders.extend(found.into_iter().map(|name| below.join(name)));
                }
                Err(error) => {
                    is_whole = false;
                    self.complain(&error);
                }
            }
        }
        is_whole
    }

    /// Scans a folder if it exists; returns its subfolders.
    pub(super) fn list(&mut self, folder: &Place, path: &Path) -> Result<Vec<PathBuf>, FilesError> {
        let identity = match fs::metadata(path) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Vec::new()),
            metadata => identity(&metadata.map_err(failed(path))?),
        };
        if self.catalogue.serves()
            && let Some(watch) = &mut self.watch
        {
            watch.add(path, folder);
        }
        let (mut names, mut folders) = (Names::new(), Vec::new());
        for entry in fs::read_dir(path).map_err(failed(path))? {
            let entry = entry.map_err(failed(path))?;
            let (name, kind) = (entry.file_name(), entry.file_type().map_err(failed(path))?);
            if is_own(&name) {
                continue;
            }
            if kind.is_dir() {
                folders.push(name.into());
            } else if kind.is_file() {
                let name = name.into();
                let state = match entry.metadata() {
                    Err(error) if error.kind() == ErrorKind::NotFound => continue,
                    metadata => State::of(&metadata.map_err(failed(path))?),
                };
                let whole = self.whole(folder, &name, path, state);
                whole.map(|state| names.insert(name, state));
            }
            if names.len() > MAX_FILES {
                return Err(FilesError::TooMany(path.to_owned()));
            }
        }
        self.catalogue.see_folder(folder, identity, names);
        Ok(folders)
    }

    /// Rescans one file of a known folder.
    pub(super) fn see(&mut self, folder: &Place, name: &Place) {
        let Ok((root, below)) = self.place_of(folder) else {
            return;
        };
        let path = below_of(&root.path, &below);
        let Ok(now) = fs::metadata(&path) else { return };
        if self.catalogue.identity(folder) != Some(identity(&now)) {
            // A standby recreates folders, so it rescans. On the active, a replaced folder must not count as deleted files.
            if !self.catalogue.serves()
                && let Err(error) = self.list(folder, &path)
            {
                self.complain(&error);
            }
            return;
        }
        let state = match fs::symlink_metadata(path.join(name)) {
            Ok(metadata) if metadata.is_file() => {
                self.whole(folder, name, &path, State::of(&metadata))
            }
            Err(error) if error.kind() != ErrorKind::NotFound => {
                return self.complain(&failed(&path.join(name))(error).into());
            }
            _ => {
                self.writing.remove(&(folder.clone(), name.clone()));
                None
            }
        };
        self.catalogue.see(folder, name, state);
    }

    /// The state to record for a file: while it is open for writing, its previous state.
    fn whole(&mut self, folder: &Place, name: &Place, path: &Path, state: State) -> Option<State> {
        let known = self.catalogue.state(folder, name);
        if !self.catalogue.serves() || known == Some(state) && self.writing.is_empty() {
            return Some(state);
        }
        let (file, path) = ((folder.clone(), name.clone()), path.join(name));
        if known == Some(state) {
            // The file was closed unchanged.
            self.writing.remove(&file);
            return known;
        }
        match is_written(&path, state) {
            Ok(false) => {
                self.writing.remove(&file);
                return Some(state);
            }
            Ok(true) => drop(self.writing.insert(file)),
            Err(error) if error.kind() == ErrorKind::NotFound => {}
            Err(error) => self.complain(&failed(&path)(error).into()),
        }
        known
    }

    /// Resolves a folder to its root and the path below that root.
    pub(super) fn place_of(&self, folder: &Place) -> Result<(Root, PathBuf), FilesError> {
        let folder = folder.as_ref();
        let found = self.roots.iter().find_map(|root| {
            let below = folder.strip_prefix(&root.name).ok()?;
            Place::from(below.to_owned()).names()?;
            Some((root.clone(), below.to_owned()))
        });
        found.ok_or_else(|| FilesError::Unknown(folder.to_owned()))
    }

    /// Opens a file for sending, if it still has the announced state.
    pub fn outgoing(&mut self, folder: &Place, file: &File) -> Result<Outgoing, Unsent> {
        let Ok((root, below)) = self.place_of(folder) else {
            return Err(Unsent { has_changed: true });
        };
        let path = below_of(&root.path, &below).join(&file.name);
        self.explained(Outgoing::open(&path, file.state), &path)
    }

    /// Logs why a file was not sent, unless the reason is that it changed.
    pub fn explained<T>(&mut self, sent: io::Result<T>, path: &Path) -> Result<T, Unsent> {
        sent.map_err(|error| {
            let changes = [
                ErrorKind::NotFound,
                ErrorKind::InvalidData,
                ErrorKind::UnexpectedEof,
            ];
            let has_changed = changes.contains(&error.kind());
            if !has_changed {
                self.complain(&failed(path)(error).into());
            }
            Unsent { has_changed }
        })
    }

    fn is_news(&mut self) -> bool {
        !std::mem::replace(&mut self.is_wrong, true) && !self.was_wrong
    }

    /// Logs the error; other files are still copied.
    pub(super) fn complain(&mut self, error: &FilesError) {
        self.problem = Some(chain(error));
        if !matches!(error, FilesError::Serves) && self.is_news() {
            tracing::error!(error = %chain(error), "files are not copied for now, and perhaps others");
        }
    }
}

fn identity(metadata: &Metadata) -> (u64, u64) {
    (metadata.dev(), metadata.ino())
}

/// Joins the paths without a trailing slash.
pub(super) fn below_of(root: &Path, below: &Path) -> PathBuf {
    root.iter().chain(below).collect()
}

/// Whether the file is still being written.
fn is_written(path: &Path, state: State) -> io::Result<bool> {
    let file = open(path)?;
    Ok(has_writer(&file).unwrap_or_else(|| {
        let modified = UNIX_EPOCH + Duration::from_nanos(state.modified_ns);
        let age = SystemTime::now().duration_since(modified);
        // A modification time in the future comes from another clock.
        age.is_ok_and(|age| age < QUIET)
    }))
}
