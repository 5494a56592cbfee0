//! Restores mailboxes from an archive on the active. The other nodes get them by normal replication.
//!
//! All files are staged on the same file system before the first is renamed, so that a corrupt archive changes nothing. It only adds: a
//! message gets the next free number of its folder, and one that is there already is known by its ID, whatever its number and folder are.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File as DiskFile, FileTimes, Permissions};
use std::io::{ErrorKind, Read as _, Write as _};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, UNIX_EPOCH};

use pbx_crds::error_chain::chain;
use sha2::{Digest as _, Sha256};

use super::export::{message_groups, parent, text_file};
use super::folder::{
    MAX_FILE_BYTES, MAX_FILES, ScannedFile, StoreError, list_files, mailboxes, store_error_at,
};
use super::lock::FolderLock;
use super::names::is_mailbox_file;
use crate::disk::{self, RawPath, open};

/// Left free on the disk, which Asterisk needs for more than voicemail.
const RESERVED_BYTES: u64 = 100 << 20;
/// The staging folder.
const RESTORE_DIR: &str = "pbx-ha-restore";
/// Asterisk's highest message number.
const MAX_MESSAGE_NUMBER: u32 = 9999;
/// Read limit for a message's text file, which contains its ID.
const MAX_TEXT_BYTES: u64 = 64 << 10;
const BUFFER_BYTES: usize = 64 << 10;

/// The result of restoring a message or greeting.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ImportOutcome {
    /// Restored from the archive.
    Restored,
    /// Already present.
    Present,
    /// Not restored, for this reason.
    Skipped(String),
}

/// Staged files; removed on drop.
#[derive(Debug)]
pub struct Staging {
    root: PathBuf,
    files: usize,
}

impl Drop for Staging {
    fn drop(&mut self) {
        if let Err(error) = clear(&self.root) {
            tracing::warn!(error = %chain(&error), "cannot remove the staged files of a restore: remove them manually");
        }
    }
}

/// Removes files left by a sidecar that exited during a restore.
pub fn clear(root: &Path) -> Result<(), StoreError> {
    let path = root.join(RESTORE_DIR);
    match fs::remove_dir_all(&path) {
        Err(error) if error.kind() != ErrorKind::NotFound => Err(store_error_at(&path)(error)),
        _ => Ok(()),
    }
}

impl Staging {
    /// `root` is the voicemail folder.
    pub fn begin(root: PathBuf) -> Result<Self, StoreError> {
        clear(&root)?;
        Ok(Self { root, files: 0 })
    }

    /// Stages a file from `read`; returns whether it belongs to a mailbox.
    pub fn stage_file<E: From<StoreError>>(
        &mut self,
        path: &Path,
        (bytes, modified): (u64, Duration),
        mut read: impl FnMut(&mut [u8]) -> Result<usize, E>,
    ) -> Result<bool, E> {
        if !is_mailbox_file(path) {
            return Ok(false);
        }
        self.files += 1;
        if bytes > MAX_FILE_BYTES || self.files > MAX_FILES {
            return Err(StoreError::LimitExceeded(path.to_owned()).into());
        }
        let relative = Path::new(RESTORE_DIR).join(path);
        disk::create_dirs(&self.root, relative.parent().unwrap_or(&relative))
            .map_err(StoreError::from)?;
        disk::check_free_space(&self.root, bytes, |_| RESERVED_BYTES).map_err(StoreError::from)?;
        let staged_path = self.root.join(&relative);
        let failed = store_error_at(&staged_path);
        let mut handle = DiskFile::create(&staged_path).map_err(&failed)?;
        let mut buffer = vec![0; BUFFER_BYTES];
        loop {
            let length = read(&mut buffer)?;
            if length == 0 {
                break;
            }
            handle.write_all(&buffer[..length]).map_err(&failed)?;
        }
        let times = FileTimes::new().set_modified(UNIX_EPOCH + modified);
        let result = handle
            .set_times(times)
            .and_then(|()| handle.set_permissions(Permissions::from_mode(0o640)));
        result
            .and_then(|()| disk::inherit_owner(&self.root, &staged_path))
            .map_err(&failed)?;
        Ok(true)
    }

    /// Moves the staged files into place while this node `is_active`, and reports the result for each message and each other item.
    pub fn commit(
        self,
        replaces: bool,
        is_active: impl Fn() -> bool,
        mut report: impl FnMut(&Path, bool, ImportOutcome),
    ) -> Result<(), StoreError> {
        let staged_dir = self.root.join(RESTORE_DIR);
        for name in mailboxes(&staged_dir)? {
            let staged = list_files(&staged_dir.join(&name))?;
            let mailbox = TargetMailbox::read(&self.root, &name);
            let mut mailbox = match mailbox {
                Ok(mailbox) => mailbox,
                Err(error) => {
                    for group in message_groups(&staged) {
                        let skipped = ImportOutcome::Skipped(chain(&error));
                        report(&path_of(&name, group), text_file(group).is_some(), skipped);
                    }
                    continue;
                }
            };
            for folder in staged
                .chunk_by(|one, next| parent(&one.relative_path) == parent(&next.relative_path))
            {
                let mut lock = None;
                for group in message_groups(folder) {
                    let outcome = if is_active() {
                        mailbox.put(&staged_dir.join(&name), group, replaces, &mut lock)
                    } else {
                        Err(StoreError::NotActive)
                    };
                    let outcome =
                        outcome.unwrap_or_else(|error| ImportOutcome::Skipped(chain(&error)));
                    report(&path_of(&name, group), text_file(group).is_some(), outcome);
                }
            }
        }
        Ok(())
    }
}

fn path_of(name: &RawPath, group: &[ScannedFile]) -> PathBuf {
    let file = text_file(group).unwrap_or(&group[0]);
    Path::new(name.as_ref()).join(&file.relative_path)
}

/// A folder that is locked, and its next free number.
type Locked = Option<(FolderLock, u32)>;

/// The mailbox that is added to.
struct TargetMailbox<'a> {
    root: &'a Path,
    name: &'a RawPath,
    /// IDs of its messages.
    messages: BTreeSet<String>,
    /// Its greetings and the like, by their names without a format.
    others: BTreeMap<PathBuf, Vec<ScannedFile>>,
}

impl<'a> TargetMailbox<'a> {
    fn read(root: &'a Path, name: &'a RawPath) -> Result<Self, StoreError> {
        disk::create_dirs(root, name.as_ref())?;
        let folder = root.join(name);
        let (mut messages, mut others) = (BTreeSet::new(), BTreeMap::new());
        for group in message_groups(&list_files(&folder)?) {
            match text_file(group) {
                Some(text) => drop(messages.insert(message_id(&folder.join(&text.relative_path))?)),
                None => drop(others.insert(stem(&group[0].relative_path), group.to_vec())),
            }
        }
        Ok(Self {
            root,
            name,
            messages,
            others,
        })
    }

    fn put(
        &mut self,
        staged_dir: &Path,
        group: &[ScannedFile],
        replaces: bool,
        lock: &mut Locked,
    ) -> Result<ImportOutcome, StoreError> {
        match text_file(group) {
            Some(text) => {
                let id = message_id(&staged_dir.join(&text.relative_path))?;
                if !self.messages.insert(id) {
                    return Ok(ImportOutcome::Present);
                }
                self.put_message(staged_dir, group, lock)
            }
            None if group[0].relative_path.is_message_file() => Ok(ImportOutcome::Skipped(
                "the archive lacks the text of this message".into(),
            )),
            None => self.put_other(staged_dir, group, replaces),
        }
    }

    /// The audio first: Asterisk knows a message by its text.
    fn put_message(
        &self,
        staged_dir: &Path,
        group: &[ScannedFile],
        lock: &mut Locked,
    ) -> Result<ImportOutcome, StoreError> {
        let relative = Path::new(self.name.as_ref()).join(parent(&group[0].relative_path));
        if lock.is_none() {
            disk::create_dirs(&self.root, &relative)?;
            let folder = self.root.join(&relative);
            let acquired = FolderLock::acquire(&folder).map_err(store_error_at(&folder))?;
            *lock = Some((acquired, next_number(&folder)?));
        }
        let Some((_, next)) = lock else {
            return Err(StoreError::Changed(relative));
        };
        if *next > MAX_MESSAGE_NUMBER {
            return Ok(ImportOutcome::Skipped(format!(
                "its folder is full: delete messages of {}",
                relative.display()
            )));
        }
        let mut files: Vec<&RawPath> = group.iter().map(|file| &file.relative_path).collect();
        files.sort_by_key(|relative_path| relative_path.is_text());
        for relative_path in files {
            let to = self.root.join(self.name);
            let to = to.join(relative_path.renumbered(*next));
            fs::rename(staged_dir.join(relative_path), &to).map_err(store_error_at(&to))?;
        }
        *next += 1;
        Ok(ImportOutcome::Restored)
    }

    /// A greeting in its formats, or a PIN.
    fn put_other(
        &mut self,
        staged_dir: &Path,
        group: &[ScannedFile],
        replaces: bool,
    ) -> Result<ImportOutcome, StoreError> {
        let folder = self.root.join(self.name);
        let known = self.others.get(&stem(&group[0].relative_path));
        if let Some(known) = known {
            if content_digests(&folder, known)? == content_digests(staged_dir, group)? {
                return Ok(ImportOutcome::Present);
            }
            if !replaces {
                return Ok(ImportOutcome::Skipped(
                    "there is another one: it is replaced with ?replace=true".into(),
                ));
            }
        }
        for old in known.into_iter().flatten() {
            let path = folder.join(&old.relative_path);
            fs::remove_file(&path).map_err(store_error_at(&path))?;
        }
        for file in group {
            let relative = Path::new(self.name.as_ref()).join(&file.relative_path);
            disk::create_dirs(&self.root, relative.parent().unwrap_or(&relative))?;
            let to = self.root.join(relative);
            fs::rename(staged_dir.join(&file.relative_path), &to).map_err(store_error_at(&to))?;
        }
        Ok(ImportOutcome::Restored)
    }
}

fn content_digests(folder: &Path, files: &[ScannedFile]) -> Result<BTreeSet<[u8; 32]>, StoreError> {
    let digests = files.iter().map(|file| {
        let path = folder.join(&file.relative_path);
        let mut hasher = Sha256::new();
        let read = open(&path).and_then(|mut file| std::io::copy(&mut file, &mut hasher));
        read.map_err(store_error_at(&path))?;
        Ok(hasher.finalize().into())
    });
    digests.collect()
}

/// The path without its extension.
fn stem(relative_path: &RawPath) -> PathBuf {
    let (_, stem) = relative_path.message_key();
    parent(relative_path).join(Path::new(std::ffi::OsStr::from_bytes(stem)))
}

/// Asterisk gives each message an ID, which stays when it is moved. One of an old Asterisk is known by its text.
fn message_id(text: &Path) -> Result<String, StoreError> {
    let mut bytes = Vec::new();
    let read = open(text).and_then(|file| file.take(MAX_TEXT_BYTES).read_to_end(&mut bytes));
    read.map_err(store_error_at(text))?;
    let mut lines = bytes.split(|byte| *byte == b'\n');
    let id = lines.find_map(|line| line.strip_prefix(b"msg_id="));
    let id = id.map(<[u8]>::trim_ascii).filter(|id| !id.is_empty());
    Ok(id.map_or_else(
        || format!("{:x?}", Sha256::digest(&bytes)),
        |id| String::from_utf8_lossy(id).into_owned(),
    ))
}

fn next_number(folder: &Path) -> Result<u32, StoreError> {
    let mut next = 0;
    for entry in fs::read_dir(folder).map_err(store_error_at(folder))? {
        let name = entry.map_err(store_error_at(folder))?.file_name();
        let number = RawPath::from(PathBuf::from(name)).number();
        next = next.max(number.map_or(0, |number| number.saturating_add(1)));
    }
    Ok(next)
}
