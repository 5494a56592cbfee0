//! Compares a folder, or one of its files, with the index.

use std::collections::BTreeMap;
use std::ffi::{OsStr, OsString};
use std::fs::Metadata;
use std::io::{self, ErrorKind};
use std::ops::Bound;
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;
use std::time::{Duration, SystemTime};

use pbx_crds::error_chain::chain;
use pbx_guard::writers::has_writer;
use pbx_support::fs;

use super::item::{FileItem, Stamp};
use super::layout::{CUSTOM_DEPTH, Folder, Leaf, LinkKind, MAILBOX_DEPTH};
use super::mounts::is_on_network;
use super::schedule::{NO_WATCHES, ON_NETWORK, Task};
use super::store::FolderStore;
use super::volumes::Volumes;
use super::wav;
use crate::call_records::is_followed;
use crate::disk::{DiskError, io_error_at, is_reserved, open};
use crate::rules::{Entry, Index, Key, Origin};
use crate::voicemail::names::is_temporary;

/// Limit on the items of one store.
pub const MAX_ITEMS: usize = 200_000;
/// The kernel does not report the writers of another user's file. That counts as complete when it is closed, or after this long without a write.
const OPEN_IDLE_TIME: Duration = Duration::from_mins(1);
/// The same if no event has told that it is open, as in a new folder. Should it grow after all, it is copied again.
const UNKNOWN_IDLE_TIME: Duration = Duration::from_secs(1);

impl FolderStore {
    /// The mailbox, if this is one of its folders of messages.
    pub(super) fn mailbox_of(&self, folder: &Folder) -> Option<Folder> {
        let is_of_mailbox = self.layout.is_voicemail && folder.depth() == MAILBOX_DEPTH + 1;
        folder.parent().filter(|_| is_of_mailbox)
    }

    pub(super) fn is_ignored(&self, name: &OsStr) -> bool {
        is_reserved(name) || self.layout.is_voicemail && is_temporary(name)
    }

    /// Of the sounds only the announcements are read. With a link such as `en` to `en_US`, another root has those already.
    fn is_due(&self, task: &Task) -> bool {
        let layout = &self.layout;
        match task {
            Task::File(folder, _) => layout.has_files_of(folder),
            Task::Mailbox(_) => true,
            Task::Folder(folder) => {
                layout.reaches(folder)
                    && !(layout.roots[folder.root].has_only_custom
                        && folder.depth() == CUSTOM_DEPTH
                        && layout.leads_into_root(&layout.path(folder)))
            }
        }
    }

    pub(super) fn run_task(
        &mut self,
        index: &mut Index<FileItem>,
        task: &Task,
        origin: Origin,
    ) -> Vec<Task> {
        if self.roots[task.folder().root].is_shared && !index.is_active() || !self.is_due(task) {
            return Vec::new();
        }
        let path = match task {
            Task::File(folder, name) => self.layout.path(&folder.join(name)),
            Task::Folder(folder) => self.layout.path(folder),
            Task::Mailbox(folder) => self.layout.path(folder).join("*"),
        };
        let was_skipped = self.skipped.contains_key(&path);
        if self.roots[task.folder().root]
            .volumes
            .as_ref()
            .is_some_and(Volumes::exists)
        {
            self.skipped.remove(&path);
        }
        let result = match task {
            Task::File(folder, name) => self.scan_entry(index, folder, name, origin),
            Task::Folder(folder) => self.scan_folder(index, folder, origin),
            Task::Mailbox(folder) => self
                .scan_mailbox(index, folder, origin)
                .map(|()| Vec::new()),
        };
        result.unwrap_or_else(|error| {
            match error {
                ScanError::Unsettled => {}
                ScanError::Skipped(why) => {
                    if !was_skipped && self.skipped.is_empty() {
                        tracing::warn!(why, "something is not replicated");
                    }
                    self.skip(&path, why);
                }
                ScanError::TooMany(why) => {
                    if !was_skipped && self.skipped.is_empty() {
                        tracing::error!(why, "too many files");
                    }
                    self.skip(&path, why);
                    // Too costly to repeat before the next full scan.
                    return Vec::new();
                }
            }
            let limit = self.roots[task.folder().root].max_origin;
            self.schedule.retry(task.clone(), origin.min(limit));
            Vec::new()
        })
    }

    /// Reports a folder with too many files ahead of its scan, which renews or ends the report.
    pub(super) fn check_file_count(&mut self, folder: &Folder) {
        if let Ok(path) = self.layout.enter(folder, false)
            && !self.skipped.contains_key(&path)
            && let Ok(entries) = fs::read_dir(&path)
            && entries.map_while(Result::ok).nth(MAX_ITEMS).is_some()
        {
            let why = too_many_message(&path);
            if self.skipped.is_empty() {
                tracing::error!(why, "too many files");
            }
            self.skip(&path, why);
        }
    }

    /// Returns the tasks for its subfolders, and for the entries that differ from the index.
    fn scan_folder(
        &mut self,
        index: &mut Index<FileItem>,
        folder: &Folder,
        origin: Origin,
    ) -> Result<Vec<Task>, ScanError> {
        let path = self.layout.path(folder);
        let mut entries = BTreeMap::new();
        match self
            .layout
            .enter(folder, false)
            .and_then(|path| self.read_folder(folder, &path))
        {
            Ok(found) => {
                for entry in found {
                    let entry = entry.map_err(io_error_at(&path))?;
                    if entries.len() == MAX_ITEMS {
                        return Err(ScanError::TooMany(too_many_message(&path)));
                    }
                    entries.insert(
                        entry.file_name(),
                        entry.file_type().is_ok_and(|kind| kind.is_dir()),
                    );
                }
            }
            Err(error) if is_gone(&error) => self.check_link(folder)?,
            Err(error) => return Err(error.into()),
        }
        let has_files = self.layout.has_files_of(folder);
        entries.retain(|name, is_folder| !self.is_ignored(name) && (has_files || *is_folder));
        let prefix = self.layout.prefix(folder);
        let known_folders = subfolders(index, &prefix).into_iter();
        let mut tasks: Vec<Task> = known_folders
            .map(|name| Task::Folder(folder.join(name)))
            .collect();
        let files = self.layout.key(folder, Leaf::File(OsStr::new("")));
        let stored = index
            .with_prefix(&files)
            .filter(|(_, entry)| entry.stored().is_some());
        let names = stored.map(|(key, _)| OsStr::from_bytes(&key[files.len()..]));
        let gone = names.filter(|name| {
            !name.as_bytes().starts_with(b"/")
                && (entries.get(*name) != Some(&false) || self.is_of_message(index, folder, name))
        });
        tasks.extend(gone.map(|name| Task::File(folder.clone(), name.to_owned())));
        for (name, is_folder) in entries {
            if is_folder {
                tasks.push(Task::Folder(folder.join(name)));
            } else if !self.is_of_message(index, folder, &name) {
                let key = [&files, name.as_bytes()].concat();
                let found = fs::symlink_metadata(path.join(&name))
                    .ok()
                    .filter(Metadata::is_file);
                let found = found.map(|found| FileItem::File(Stamp::of(&found)));
                if found.is_none() || found.as_ref() != index.get(&key).and_then(Entry::stored) {
                    tasks.push(Task::File(folder.clone(), name));
                }
            }
        }
        if self.layout.is_voicemail && folder.depth() == MAILBOX_DEPTH {
            tasks.push(Task::Mailbox(folder.clone()));
        }
        self.checked_origin(index, folder.root, origin);
        Ok(tasks)
    }

    fn read_folder(&mut self, folder: &Folder, path: &Path) -> Result<fs::ReadDir, DiskError> {
        let is_watched = self
            .inotify
            .as_mut()
            .is_some_and(|inotify| inotify.add(path, folder));
        let state = &mut self.roots[folder.root];
        let volumes = state.volumes.as_mut().filter(|_| folder.depth() > 0);
        let begins_disk = volumes.is_none_or(|volumes| volumes.on_folder(path, path.is_symlink()));
        if !is_watched {
            self.schedule.poll(folder.root, path, NO_WATCHES);
        } else if begins_disk && !state.is_shared && is_on_network(path) {
            self.schedule.poll(folder.root, path, ON_NETWORK);
        }
        fs::read_dir(path).map_err(io_error_at(path))
    }

    /// Fails if `folder` is, or lies in, a mailbox on a disk that is away.
    pub(super) fn check_link(&self, folder: &Folder) -> Result<(), ScanError> {
        if !self.layout.is_voicemail {
            return Ok(());
        }
        for part in std::iter::successors(Some(folder.clone()), Folder::parent) {
            let path = self.layout.path(&part);
            let target = fs::read_link(&path).ok().filter(|_| part.depth() > 0);
            if let Some(target) = target.filter(|target| {
                self.layout.link_kind(&part, target) == LinkKind::UnreachableFolder
            }) {
                if let Err(error) = fs::metadata(&path)
                    && error.kind() == ErrorKind::PermissionDenied
                {
                    return Err(ScanError::Skipped(format!(
                        "{} is not replicated: {error}",
                        path.display()
                    )));
                }
                return Err(ScanError::Skipped(format!(
                    "{} is not replicated, since the sidecar finds no folder {}: mount that disk for it too, or remove the link",
                    path.display(),
                    target.display()
                )));
            }
        }
        Ok(())
    }

    /// Compares one entry of a folder with the index.
    fn scan_entry(
        &mut self,
        index: &mut Index<FileItem>,
        folder: &Folder,
        name: &OsStr,
        origin: Origin,
    ) -> Result<Vec<Task>, ScanError> {
        let (key, entry) = (self.layout.key(folder, Leaf::File(name)), folder.join(name));
        if self.is_ignored(name) || is_followed(&self.layout.name(&entry)) {
            return Ok(Vec::new());
        }
        let found = self.read_entry(folder, name)?;
        let found = found.filter(|_| !self.is_of_message(index, folder, name));
        let path = self.layout.path(&entry);
        if found.is_some() && index.get(&key).and_then(Entry::stored).is_none() {
            if self.packages.has(&path) {
                return Ok(Vec::new());
            }
            if self.packages.may_get(&path) {
                return Err(ScanError::Unsettled);
            }
        }
        if let Some(FileItem::Link(_)) = found {
            self.report_linked_folder(&path);
        }
        let known = index.get(&key);
        let known = [known.and_then(Entry::stored), known.and_then(Entry::wanted)];
        let mut found = found.map(|found| found.unrounded(known.into_iter().flatten()));
        // It may be, or have been, a mailbox that is a link.
        let may_be_folder = self.layout.is_voicemail && entry.depth() <= MAILBOX_DEPTH;
        let tasks = Vec::from_iter(may_be_folder.then_some(Task::Folder(entry)));
        if found.as_ref() == known[0] {
            return Ok(tasks);
        }
        let mut origin = self.checked_origin(index, folder.root, origin);
        if let Some(found) = &found {
            check_limit(index, &key, &self.layout.path(folder))?;
            if origin == Origin::Damage {
                origin = self.origin_on_standby(index, (folder.root, &path), &key, found)?;
            }
        }
        let task = Task::File(folder.clone(), name.to_owned());
        let Some(origin) = self.origin_of(index, &task, (&key, found.as_ref()), origin) else {
            return Ok(tasks);
        };
        if let Some(FileItem::File(stamp)) = &mut found {
            let file = open(&path).map_err(io_error_at(&path))?;
            let idle_time = match self.schedule.is_open.get(&task) {
                Some(true) => OPEN_IDLE_TIME,
                Some(false) => Duration::ZERO,
                None => UNKNOWN_IDLE_TIME,
            };
            if has_writer(&file).unwrap_or_else(|| is_written_within(*stamp, idle_time)) {
                return Err(ScanError::Unsettled);
            }
            // It may have been finished since its stamp was read.
            if !Stamp::of(&file.metadata().map_err(io_error_at(&path))?).has_content_of(*stamp) {
                return Err(ScanError::Unsettled);
            }
            if origin >= Origin::Unwatched && wav::repair(&file, &path).unwrap_or_default() {
                tracing::warn!(file = %path.display(), "repaired the header of a recording that was cut off");
                *stamp = Stamp::of(&file.metadata().map_err(io_error_at(&path))?);
            }
            self.recent.note(&file, *stamp);
            // The first scan of a root comes to all names anyway.
            if self.roots[folder.root].max_origin == Origin::Service {
                self.scan_other_names(index, &key, &file.metadata().map_err(io_error_at(&path))?);
            }
        }
        self.touch(folder.root, &path);
        index.observe(&key, found, origin);
        Ok(tasks)
    }

    /// Whoever moves a subfolder to another disk and links it back is left with one copy. So is whoever links a script of theirs.
    fn report_linked_folder(&mut self, link: &Path) {
        let is_script = link.iter().any(|name| name == "agi-bin");
        let is_own = |target: &std::path::PathBuf| {
            target.is_dir() || is_script && !self.packages.has(target)
        };
        let Some(target) = fs::canonicalize(link).ok().filter(is_own) else {
            return;
        };
        let layout = &self.layout;
        let mut sounds = layout.roots.iter().filter(|root| root.has_only_custom);
        let is_announcement = sounds.any(|root| {
            let path = fs::canonicalize(&root.path).unwrap_or_default();
            let relative = target.strip_prefix(path);
            relative.is_ok_and(|relative| layout.folder(&root.name.join(relative)).is_some())
        });
        if !layout.is_voicemail && !is_announcement && !layout.leads_into_root(&target) {
            let (name, target) = (link.display(), target.display());
            self.skip(link, format!("{name} is copied as a link, but not {target} itself: put that in the link's place, or add its folder to asterisk.copiedFolders"));
        }
    }

    /// What an entry of a folder is; `None` if it is missing or a folder.
    pub(super) fn read_entry(
        &self,
        folder: &Folder,
        name: &OsStr,
    ) -> Result<Option<FileItem>, ScanError> {
        let entry = folder.join(name);
        let path = self.layout.path(&entry);
        let read = |_| fs::symlink_metadata(&path).map_err(io_error_at(&path));
        let metadata = match self.layout.enter(folder, false).and_then(read) {
            Err(error) if is_gone(&error) => return self.check_link(folder).map(|()| None),
            metadata => metadata?,
        };
        if metadata.is_file() {
            return Ok(Some(FileItem::File(Stamp::of(&metadata))));
        }
        if metadata.is_symlink() {
            let target = fs::read_link(&path).map_err(io_error_at(&path))?;
            let is_plain = self.layout.link_kind(&entry, &target) == LinkKind::Plain;
            return Ok(is_plain.then(|| FileItem::Link(target.as_os_str().as_bytes().into())));
        }
        if metadata.is_dir() {
            return Ok(None);
        }
        let why = format!(
            "{} is a socket, pipe or device, which is not replicated: move it out of the folder",
            path.display()
        );
        Err(ScanError::Skipped(why))
    }
}

/// Why a task was not finished.
#[derive(Debug)]
pub enum ScanError {
    /// Somebody is writing there.
    Unsettled,
    Skipped(String),
    TooMany(String),
}

impl From<DiskError> for ScanError {
    fn from(error: DiskError) -> Self {
        if is_gone(&error) {
            Self::Unsettled
        } else {
            Self::Skipped(chain(&error))
        }
    }
}

pub(super) fn is_gone(error: &DiskError) -> bool {
    let is_gone =
        |error: &io::Error| matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory);
    matches!(error, DiskError::Io { source, .. } if is_gone(source))
}

fn too_many_message(folder: &Path) -> String {
    let folder = folder.display();
    format!("{folder} has more than {MAX_ITEMS} files: move old ones elsewhere")
}

pub(super) fn check_limit(
    index: &Index<FileItem>,
    key: &Key,
    folder: &Path,
) -> Result<(), ScanError> {
    if index.counts().live < MAX_ITEMS || index.get(key).and_then(Entry::wanted).is_some() {
        return Ok(());
    }
    Err(ScanError::TooMany(format!(
        "new files in {} are not replicated, since there are {MAX_ITEMS} already: move old ones elsewhere",
        folder.display()
    )))
}

/// A modification time in the future comes from another clock.
fn is_written_within(stamp: Stamp, time: Duration) -> bool {
    let modified = SystemTime::UNIX_EPOCH + Duration::from_nanos(stamp.modified_ns);
    modified.elapsed().is_ok_and(|age| age < time)
}

/// The names of the subfolders in which the index has entries.
fn subfolders(index: &Index<FileItem>, prefix: &[u8]) -> Vec<OsString> {
    let (mut names, mut from) = (Vec::new(), prefix.to_vec());
    while let Some((key, _)) = index.range(Bound::Included(&from)).next()
        && let Some(rest) = key.strip_prefix(prefix)
    {
        let name = rest.split(|byte| *byte == 0).next().unwrap_or_default();
        // `0` follows `/` in ASCII.
        let next = if rest.starts_with(b"/") {
            b"0".to_vec()
        } else {
            names.push(OsStr::from_bytes(name).to_owned());
            [name, &[1]].concat()
        };
        from = [prefix, &next].concat();
    }
    names
}
