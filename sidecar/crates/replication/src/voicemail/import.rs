//! Restores mailboxes from an archive on the active. The other nodes get them by normal replication.
//!
//! All files are staged before the first is renamed, so that a corrupt archive changes nothing. It only adds: a message gets the next free number of
//! its folder, and one that is there already is known by its ID and its audio, whatever its number and folder are.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, ErrorKind, Read as _};
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use pbx_support::fs::{self, symlink};

use super::folder::{
    FileVersion, MAX_FILE_BYTES, MAX_FILES, ScannedFile, StoreError, is_alias, list_files,
    mailboxes, message_groups, parent, store_error_at, text_file,
};
use super::lock::FolderLock;
use super::names::is_mailbox_file;
use crate::backup::placing::{Attributes, ContentId, ImportOutcome, NOT_ACTIVE, StagingFolder};
use crate::disk::{self, DiskError, RawPath, is_reserved, open};

/// Asterisk's highest message number.
const MAX_MESSAGE_NUMBER: u32 = 9999;
/// Read limit for a message's text file, which contains its ID.
const MAX_TEXT_BYTES: u64 = 64 << 10;
/// Asterisk waits five seconds for a lock, then loses the message.
const MAX_LOCK_TIME: Duration = Duration::from_secs(1);
/// Asterisk tries without a pause.
const LOCK_PAUSE: Duration = Duration::from_millis(20);
/// Limit on readings of a mailbox that Asterisk renumbers meanwhile.
const MAX_READINGS: usize = 5;

/// What was restored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ItemKind {
    Message,
    /// Or a PIN, or any other file of a mailbox.
    Greeting,
    /// A link in the place of a context or mailbox.
    Alias,
}

/// Staged files; removed on drop.
#[derive(Debug)]
pub struct Staging {
    folder: StagingFolder,
    files: usize,
    /// Links in the place of contexts and mailboxes, with their targets. Not staged on disk, where they would be followed.
    links: BTreeMap<PathBuf, PathBuf>,
}

impl Staging {
    /// `root` is the voicemail folder.
    pub fn begin(root: PathBuf) -> Result<Self, StoreError> {
        Ok(Self {
            folder: StagingFolder::begin(root)?,
            files: 0,
            links: BTreeMap::new(),
        })
    }

    /// Stages a link, or a file from `read`; returns whether it belongs to a mailbox.
    pub fn stage_file<E: From<StoreError> + From<DiskError>>(
        &mut self,
        path: &Path,
        attributes: Attributes,
        read: impl FnMut(&mut [u8]) -> Result<usize, E>,
    ) -> Result<bool, E> {
        let is_high = RawPath::from(path.to_owned()).has_depth(&[1, 2]);
        let link = attributes.link.filter(|_| is_high);
        if link.is_none() && !is_mailbox_file(path) || path.iter().any(is_reserved) {
            return Ok(false);
        }
        self.files += 1;
        if attributes.bytes > MAX_FILE_BYTES || self.files > MAX_FILES {
            return Err(StoreError::LimitExceeded(path.to_owned()).into());
        }
        match link {
            Some(target) => drop(self.links.insert(path.to_owned(), target.to_owned())),
            None => self.folder.add(path, attributes, read)?,
        }
        Ok(true)
    }

    /// Takes a file back, with the others of its message.
    pub fn unstage(&self, path: &Path) {
        let mailbox: PathBuf = path.iter().take(2).collect();
        let (Ok(relative), true) = (path.strip_prefix(&mailbox), is_mailbox_file(path)) else {
            return;
        };
        let (relative, staged) = (
            RawPath::from(relative.to_owned()),
            self.folder.path().join(mailbox),
        );
        for file in list_files(&staged).files {
            if file.relative_path.message_key() == relative.message_key() {
                let _ = fs::remove_file(staged.join(file.relative_path));
            }
        }
    }

    /// Moves the staged files into place while this node `is_active`, and reports the result for each item.
    pub fn commit(
        mut self,
        replaces: bool,
        is_active: impl Fn() -> bool,
        mut report: impl FnMut(&Path, ItemKind, ImportOutcome),
    ) -> Result<(), StoreError> {
        self.folder.flush()?;
        let settle = |put: &mut dyn FnMut() -> Result<ImportOutcome, StoreError>| {
            if !is_active() {
                return ImportOutcome::Skipped(NOT_ACTIVE.into());
            }
            put().unwrap_or_else(|error| ImportOutcome::failed(&error))
        };
        for name in mailboxes(&self.folder.path()).names {
            let staged = list_files(&self.folder.path().join(&name)).files;
            let mut mailbox = TargetMailbox::read(&mut self.folder, name.as_ref(), &staged);
            for group in message_groups(&staged) {
                let outcome = match &mut mailbox {
                    Ok(mailbox) => settle(&mut || mailbox.put(group, replaces)),
                    Err(error) => ImportOutcome::failed(error),
                };
                let (file, kind) = match text_file(group) {
                    Some(text) => (text, ItemKind::Message),
                    None => (&group[0], ItemKind::Greeting),
                };
                report(&name.as_ref().join(&file.relative_path), kind, outcome);
            }
        }
        for (name, target) in std::mem::take(&mut self.links) {
            let outcome = settle(&mut || self.put_alias(&name, &target, replaces));
            report(&name, ItemKind::Alias, outcome);
        }
        Ok(self.folder.flush()?)
    }

    fn put_alias(
        &mut self,
        name: &Path,
        target: &Path,
        replaces: bool,
    ) -> Result<ImportOutcome, StoreError> {
        let root = self.folder.root();
        // Later backups and restores would follow any other link.
        if !is_alias(root, name, target) {
            let why = "it is a link out of the voicemail folder: make it by hand";
            return Ok(ImportOutcome::Skipped(why.into()));
        }
        create_mailbox(root, name.parent().unwrap_or(name))?;
        let path = root.join(name);
        match fs::read_link(&path) {
            Ok(found) if found == target => return Ok(ImportOutcome::Present),
            Ok(found) if is_alias(root, name, &found) && replaces => {
                fs::remove_file(&path).map_err(store_error_at(&path))?;
            }
            Ok(found) if is_alias(root, name, &found) => return Ok(ImportOutcome::conflict()),
            Err(error) if error.kind() == ErrorKind::NotFound => {}
            _ => {
                return Ok(ImportOutcome::Skipped(
                    "a folder is in the place of this link".into(),
                ));
            }
        }
        let created = symlink(target, &path).and_then(|()| disk::inherit_owner(root, &path));
        created.map_err(store_error_at(&path))?;
        self.folder.note_change(&path);
        Ok(ImportOutcome::Restored)
    }
}

/// Makes a context or a mailbox. Either may be a link to another disk.
fn create_mailbox(root: &Path, name: &Path) -> Result<(), StoreError> {
    disk::create_dirs(root, Path::new(""))?;
    let mut relative = PathBuf::new();
    for component in name {
        relative.push(component);
        let path = root.join(&relative);
        if fs::read_link(&path).is_ok_and(|target| is_alias(root, &relative, &target)) {
            return Err(StoreError::Alias(path));
        }
        disk::create_dirs(&path, Path::new(""))?;
    }
    Ok(())
}

/// A folder of messages that is locked.
struct LockedFolder {
    relative: PathBuf,
    next_number: u32,
    locked_at: Instant,
    _lock: FolderLock,
}

/// The audio of the messages with each ID.
type Messages = BTreeMap<Vec<u8>, BTreeSet<ContentId>>;

/// The mailbox that is added to.
struct TargetMailbox<'a> {
    staging: &'a mut StagingFolder,
    staged: PathBuf,
    folder: PathBuf,
    /// Those of its messages whose IDs are in the archive.
    messages: Messages,
    /// Its greetings and the like, by their names without a format.
    others: BTreeMap<PathBuf, Vec<ScannedFile>>,
    locked: Option<LockedFolder>,
}

impl<'a> TargetMailbox<'a> {
    fn read(
        staging: &'a mut StagingFolder,
        name: &Path,
        staged: &[ScannedFile],
    ) -> Result<Self, StoreError> {
        create_mailbox(staging.root(), name)?;
        let mut mailbox = Self {
            staged: staging.path().join(name),
            folder: staging.root().join(name),
            staging,
            messages: Messages::new(),
            others: BTreeMap::new(),
            locked: None,
        };
        let texts = message_groups(staged).filter_map(text_file);
        let ids =
            texts.filter_map(|text| message_id(&mailbox.staged.join(&text.relative_path)).ok());
        let ids: BTreeSet<Vec<u8>> = ids.collect();
        let versions = |files: &[ScannedFile]| -> Vec<FileVersion> {
            files.iter().map(|file| file.state).collect()
        };
        let mut files = list_files(&mailbox.folder).files;
        for _ in 0..MAX_READINGS {
            mailbox.note_present(&files, &ids);
            let before = std::mem::replace(&mut files, list_files(&mailbox.folder).files);
            if versions(&before) == versions(&files) {
                return Ok(mailbox);
            }
        }
        Err(StoreError::Changed(mailbox.folder))
    }

    /// A message that cannot be read counts as absent: twice is better than never.
    fn note_present(&mut self, files: &[ScannedFile], ids: &BTreeSet<Vec<u8>>) {
        self.messages.clear();
        self.others.clear();
        for group in message_groups(files) {
            let Some(text) = text_file(group) else {
                let name = stem(&group[0].relative_path);
                self.others.insert(name, group.to_vec());
                continue;
            };
            if let Ok(id) = message_id(&self.folder.join(&text.relative_path))
                && ids.contains(&id)
                && let Ok(audio) = audio(&self.folder, group)
            {
                self.messages.entry(id).or_default().extend(audio);
            }
        }
    }

    fn put(&mut self, group: &[ScannedFile], replaces: bool) -> Result<ImportOutcome, StoreError> {
        if self
            .locked
            .take_if(|it| it.locked_at.elapsed() > MAX_LOCK_TIME)
            .is_some()
        {
            std::thread::sleep(LOCK_PAUSE);
        }
        let Some(text) = text_file(group) else {
            if group[0].relative_path.is_message_file() {
                let why = "the archive lacks the text of this message";
                return Ok(ImportOutcome::Skipped(why.into()));
            }
            return self.put_other(group, replaces);
        };
        let text = self.staged.join(&text.relative_path);
        let id = message_id(&text).map_err(store_error_at(&text))?;
        let audio = audio(&self.staged, group)?;
        // A forwarded message keeps its ID, also with an introduction in front of its audio.
        let is_same = |known: &BTreeSet<ContentId>| audio.is_empty() || !audio.is_disjoint(known);
        if self.messages.get(&id).is_some_and(is_same) {
            return Ok(ImportOutcome::Present);
        }
        let outcome = self.put_message(group)?;
        if outcome == ImportOutcome::Restored {
            self.messages.entry(id).or_default().extend(audio);
        }
        Ok(outcome)
    }

    /// The audio first: Asterisk knows a message by its text.
    fn put_message(&mut self, group: &[ScannedFile]) -> Result<ImportOutcome, StoreError> {
        let relative = parent(&group[0].relative_path);
        let locked = self.locked.take().filter(|it| it.relative == relative);
        let locked = locked.map_or_else(|| self.lock(relative), Ok)?;
        let locked = self.locked.insert(locked);
        let number = locked.next_number;
        if number > MAX_MESSAGE_NUMBER {
            let why = "its folder is full: delete messages there";
            return Ok(ImportOutcome::Skipped(why.into()));
        }
        let mut files: Vec<&RawPath> = group.iter().map(|file| &file.relative_path).collect();
        files.sort_by_key(|relative_path| relative_path.is_text());
        for relative_path in files {
            let to = self.folder.join(relative_path.renumbered(number));
            self.staging.place(&self.staged.join(relative_path), &to)?;
        }
        locked.next_number += 1;
        Ok(ImportOutcome::Restored)
    }

    fn lock(&self, relative: PathBuf) -> Result<LockedFolder, StoreError> {
        disk::create_dirs(&self.folder, &relative)?;
        let folder = self.folder.join(&relative);
        let lock = FolderLock::acquire(&folder).map_err(store_error_at(&folder))?;
        Ok(LockedFolder {
            relative,
            next_number: next_number(&folder).map_err(store_error_at(&folder))?,
            locked_at: Instant::now(),
            _lock: lock,
        })
    }

    /// A greeting in its formats, or a PIN.
    fn put_other(
        &mut self,
        group: &[ScannedFile],
        replaces: bool,
    ) -> Result<ImportOutcome, StoreError> {
        let known = self.others.get(&stem(&group[0].relative_path));
        if let Some(known) = known {
            if contents(&self.staged, group.iter())?
                .is_subset(&contents(&self.folder, known.iter())?)
            {
                return Ok(ImportOutcome::Present);
            }
            if !replaces {
                return Ok(ImportOutcome::conflict());
            }
        }
        disk::create_dirs(&self.folder, &parent(&group[0].relative_path))?;
        for ScannedFile { relative_path, .. } in group {
            let (from, to) = (
                self.staged.join(relative_path),
                self.folder.join(relative_path),
            );
            self.staging.place(&from, &to)?;
        }
        // Asterisk might play the old greeting in another format.
        for old in known.into_iter().flatten() {
            if group
                .iter()
                .all(|new| new.relative_path != old.relative_path)
            {
                let path = self.folder.join(&old.relative_path);
                fs::remove_file(&path).map_err(store_error_at(&path))?;
            }
        }
        Ok(ImportOutcome::Restored)
    }
}

fn audio(mailbox: &Path, group: &[ScannedFile]) -> Result<BTreeSet<ContentId>, StoreError> {
    contents(
        mailbox,
        group.iter().filter(|file| !file.relative_path.is_text()),
    )
}

fn contents<'a>(
    mailbox: &Path,
    files: impl Iterator<Item = &'a ScannedFile>,
) -> Result<BTreeSet<ContentId>, StoreError> {
    let content = |file: &ScannedFile| {
        let path = mailbox.join(&file.relative_path);
        ContentId::of(&path).map_err(store_error_at(&path))
    };
    files.map(content).collect()
}

/// The path without its extension.
fn stem(relative_path: &RawPath) -> PathBuf {
    let (_, stem) = relative_path.message_key();
    parent(relative_path).join(Path::new(std::ffi::OsStr::from_bytes(stem)))
}

/// Asterisk gives each message an ID, which stays when it is moved. All of an old Asterisk have the empty one, and differ by their audio.
fn message_id(text: &Path) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    if !text.is_symlink() {
        open(text)?.take(MAX_TEXT_BYTES).read_to_end(&mut bytes)?;
    }
    let mut lines = bytes.split(|byte| *byte == b'\n');
    let id = lines.find_map(|line| line.strip_prefix(b"msg_id="));
    Ok(id.unwrap_or_default().trim_ascii().to_vec())
}

fn next_number(folder: &Path) -> io::Result<u32> {
    let mut next = 0;
    for entry in fs::read_dir(folder)? {
        let number = RawPath::from(PathBuf::from(entry?.file_name())).number();
        next = next.max(number.map_or(0, |number| number.saturating_add(1)));
    }
    Ok(next)
}
