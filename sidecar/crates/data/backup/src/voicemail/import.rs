//! Restores voicemail from an archive on the active, with replication's writer of mailboxes. The other nodes get it by normal replication.
//!
//! All files are staged before the first is renamed, so that a corrupt archive changes nothing. It only adds: a message gets the next free number of
//! its folder, and one that is there already is known by its ID and its audio, whatever its number and folder are.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Read as _};
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use pbx_replication::for_backups::{
    DiskError, Folder, Layout, Listing, MAILBOX_DEPTH, MAX_TEXT_BYTES, MailboxWriter, RawPath,
    Stamp, VoicemailMessage, audio_on_disk, io_error_at, is_plain_name, is_temporary,
    message_groups, open, reject_symlinks,
};
use pbx_support::fs;

use crate::placing::{
    Attributes, ContentId, ImportOutcome, NOT_ACTIVE, StagingFolder, files_in, for_each_folder,
};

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
    /// A file or link outside the mailboxes.
    File,
}

/// The audio of each message, by its ID.
type Messages = BTreeMap<Vec<u8>, Vec<BTreeSet<ContentId>>>;

/// Staged files; removed on drop.
#[derive(Debug)]
pub struct Staging {
    folder: StagingFolder,
    layout: Layout,
    /// Equal messages of the archive count as one.
    pub merges_equal: bool,
    /// The archive's messages have their rows in a database.
    keeps_numbers: bool,
    /// The mailbox that is added to, and those of its messages that stand for none of the archive yet.
    present: Option<(Folder, Result<Messages, DiskError>)>,
    /// For the folder that is added to, and since when.
    writer: Option<(MailboxWriter, Instant)>,
}

impl Staging {
    /// `root` is the voicemail folder.
    pub fn begin(root: PathBuf) -> Result<Self, DiskError> {
        Ok(Self {
            layout: Layout::voicemail_at(root.clone()),
            folder: StagingFolder::begin(root)?,
            merges_equal: false,
            keeps_numbers: false,
            present: None,
            writer: None,
        })
    }

    /// Whether a link might be followed by replication and by later backups, which no archive may bring about.
    pub fn leads_out(&self, path: &Path, target: &Path) -> bool {
        self.layout.leads_out(&Folder::root(0).join(path), target)
    }

    /// Stages a link, or a file from `read`; returns whether such a path is replicated.
    pub fn stage_file<E: From<DiskError>>(
        &mut self,
        path: &Path,
        attributes: Attributes,
        read: impl FnMut(&mut [u8]) -> Result<usize, E>,
    ) -> Result<bool, E> {
        if path == Path::new(audio_on_disk::SIGN) {
            self.keeps_numbers = true;
            return Ok(true);
        }
        if !is_replicated(path) {
            return Ok(false);
        }
        self.folder.add(path, attributes, read).map(|()| true)
    }

    /// Takes a file back, with the others of its message.
    pub fn unstage(&self, path: &Path) {
        let (staged, file) = (self.folder.path(), RawPath::from(path.to_owned()));
        let folder = path.parent().unwrap_or(path);
        if is_replicated(path) && reject_symlinks(&staged, folder).is_ok() {
            for other in files_in(&staged, folder).unwrap_or_default() {
                if other.message_key() == file.message_key() {
                    let _ = fs::remove_file(staged.join(other));
                }
            }
        }
    }

    /// Moves the staged files into place while this node `is_active`, and reports the result for each item.
    pub fn commit(
        mut self,
        replaces: bool,
        is_active: impl Fn() -> bool,
        mut report: impl FnMut(&Path, ItemKind, ImportOutcome),
    ) -> Result<(), DiskError> {
        self.folder.flush()?;
        for_each_folder(&self.folder.path(), |relative, files| {
            let folder = Folder::root(0).join(relative);
            for group in message_groups(files, |file| file) {
                let (name, kind) = match group.iter().find(|file| file.is_message_text()) {
                    Some(text) => (text, ItemKind::Message),
                    None if self.keeps_numbers && group[0].is_message_file() => {
                        (&group[0], ItemKind::Message)
                    }
                    None if folder.depth() < MAILBOX_DEPTH => (&group[0], ItemKind::File),
                    None => (&group[0], ItemKind::Greeting),
                };
                let outcome = if !is_active() {
                    Ok(ImportOutcome::Skipped(NOT_ACTIVE.into()))
                } else if self.keeps_numbers {
                    self.put_other(&folder, group, replaces)
                } else if kind == ItemKind::Message {
                    self.put_message(&folder, group)
                } else if name.is_message_file() {
                    Ok(ImportOutcome::Skipped(
                        "the archive lacks the text of this message".into(),
                    ))
                } else {
                    self.put_other(&folder, group, replaces)
                };
                report(
                    name.as_ref(),
                    kind,
                    outcome.unwrap_or_else(|error| ImportOutcome::failed(&error)),
                );
                if self
                    .writer
                    .take_if(|(_, since)| since.elapsed() > MAX_LOCK_TIME)
                    .is_some()
                {
                    std::thread::sleep(LOCK_PAUSE);
                }
            }
            self.writer = None;
        })?;
        self.folder.flush()
    }

    fn put_message(
        &mut self,
        folder: &Folder,
        group: &[RawPath],
    ) -> Result<ImportOutcome, DiskError> {
        let mailbox = folder.parent().expect("a message is in a mailbox");
        let mut files = group.to_vec();
        files.sort_by_key(RawPath::is_message_text);
        let sources: Vec<PathBuf> = files
            .iter()
            .map(|file| self.folder.path().join(file))
            .collect();
        self.present.take_if(|(of, _)| *of != mailbox);
        let read = || (mailbox.clone(), read_mailbox(&self.layout, &mailbox));
        let present = match &mut self.present.get_or_insert_with(read).1 {
            Ok(present) => present,
            Err(error) => return Ok(ImportOutcome::failed(&*error)),
        };
        let (id, audio) = identity(&sources)?;
        let same_id = present.entry(id).or_default();
        // A forwarded message keeps its ID, also with an introduction in front of its audio.
        if let Some(at) = same_id
            .iter()
            .position(|known| audio.is_empty() || !audio.is_disjoint(known))
        {
            if !self.merges_equal {
                same_id.swap_remove(at);
            }
            return Ok(ImportOutcome::Present);
        }
        let stamped = files.iter().zip(&sources).map(|(file, source)| {
            let metadata = fs::symlink_metadata(source).map_err(io_error_at(source))?;
            Ok((file.suffix().into(), Stamp::of(&metadata)))
        });
        let message = VoicemailMessage {
            folder: folder
                .relative
                .file_name()
                .unwrap_or_default()
                .as_bytes()
                .into(),
            rank: 0,
            files: stamped.collect::<Result<_, DiskError>>()?,
        };
        let open = || {
            let writer =
                MailboxWriter::open(&self.layout, &mailbox, std::slice::from_ref(folder), true);
            writer.map(|writer| (writer, Instant::now()))
        };
        let writer = self.writer.take().map_or_else(open, Ok)?;
        let (writer, _) = self.writer.insert(writer);
        writer.put(&message, None, &sources, |path| {
            self.folder.note_change(path);
        })?;
        same_id.extend(self.merges_equal.then_some(audio));
        Ok(ImportOutcome::Restored)
    }

    /// A greeting in its formats, a PIN, or any other file or link.
    fn put_other(
        &mut self,
        folder: &Folder,
        group: &[RawPath],
        replaces: bool,
    ) -> Result<ImportOutcome, DiskError> {
        self.layout.enter(folder, true)?;
        let (root, staged) = (self.folder.root().to_owned(), self.folder.path());
        if self
            .layout
            .enter(&Folder::root(0).join(&group[0]), false)
            .is_ok()
            || fs::read_link(root.join(&group[0]))
                .is_ok_and(|target| self.leads_out(group[0].as_ref(), &target))
        {
            return Ok(ImportOutcome::Skipped("a folder is in its place".into()));
        }
        let mut known = if folder.depth() == MAILBOX_DEPTH {
            files_in(&root, &folder.relative)?
        } else {
            group.to_vec()
        };
        known.retain(|file| {
            file.message_key() == group[0].message_key()
                && is_replicated(file.as_ref())
                && fs::symlink_metadata(root.join(file)).is_ok()
        });
        if !known.is_empty() {
            let old = contents(known.iter().map(|file| root.join(file)))?;
            if contents(group.iter().map(|file| staged.join(file)))?.is_subset(&old) {
                return Ok(ImportOutcome::Present);
            }
            if !replaces {
                return Ok(ImportOutcome::conflict());
            }
        }
        for file in group {
            self.folder.place(&staged.join(file), &root.join(file))?;
        }
        // Asterisk might play the old greeting in another format.
        for old in known.iter().filter(|old| !group.contains(old)) {
            let path = root.join(old);
            fs::remove_file(&path).map_err(io_error_at(&path))?;
        }
        Ok(ImportOutcome::Restored)
    }
}

fn is_replicated(path: &Path) -> bool {
    path.iter()
        .all(|name| is_plain_name(name.as_bytes()) && !is_temporary(name))
}

/// A message whose audio cannot be read counts as absent: twice is better than never.
fn read_mailbox(layout: &Layout, mailbox: &Folder) -> Result<Messages, DiskError> {
    let path = layout.enter(mailbox, true)?;
    let read = || {
        let (listing, mut messages) = (Listing::read(&path)?, Messages::new());
        for found in &listing.messages {
            let files: Vec<PathBuf> = found.paths().iter().map(|file| path.join(file)).collect();
            if let Ok((id, audio)) = identity(&files) {
                messages.entry(id).or_default().push(audio);
            }
        }
        let is_settled = Listing::read(&path)?.messages == listing.messages;
        is_settled
            .then_some(messages)
            .ok_or_else(|| DiskError::Changed(path.clone()))
    };
    (1..MAX_READINGS).fold(read(), |result, _| result.or_else(|_| read()))
}

/// The ID and the audio of a message, whose text is the last of its `files`. The rest of the text may have been edited since the backup.
fn identity(files: &[PathBuf]) -> Result<(Vec<u8>, BTreeSet<ContentId>), DiskError> {
    let (text, audio) = files.split_last().expect("a message has a text");
    // A listing of a mailbox has no links.
    let audio = audio.iter().filter(|file| !file.is_symlink()).cloned();
    Ok((
        message_id(text).map_err(io_error_at(text))?,
        contents(audio)?,
    ))
}

fn contents(files: impl Iterator<Item = PathBuf>) -> Result<BTreeSet<ContentId>, DiskError> {
    files
        .map(|path| ContentId::of(&path).map_err(io_error_at(&path)))
        .collect()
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
