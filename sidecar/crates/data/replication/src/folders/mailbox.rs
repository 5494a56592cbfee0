//! The messages of a mailbox. Asterisk renumbers them after each deletion and moves them between folders, so a message is known by the hash of its text.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsStr;
use std::io::{self, ErrorKind, Read as _};
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};

use digest_io::IoWrapper;
use pbx_support::fs;
use sha2::{Digest as _, Sha256};

use super::item::{FileItem, MessageFiles, Stamp, VoicemailMessage};
use super::layout::{Folder, Layout, Leaf, is_plain_name};
use crate::disk::{DiskError, io_error_at, open};
use crate::rules::{Entry, Index, Key};
use crate::voicemail::names::{is_lock, is_temporary};

const TEXT_SUFFIX: &[u8] = b".txt";
/// A text has some hundred bytes; a transcription may follow.
pub const MAX_TEXT_BYTES: u64 = 64 << 10;
pub const HASH_BYTES: usize = 12;

/// A message as it lies on the disk.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FoundMessage {
    pub hash: [u8; HASH_BYTES],
    pub number: u32,
    /// Its rank is not known yet.
    pub message: VoicemailMessage,
}

impl FoundMessage {
    pub fn item(&self) -> FileItem {
        FileItem::Message(Box::new(self.message.clone()))
    }

    /// Its files below the mailbox, the text last.
    pub fn paths(&self) -> Vec<PathBuf> {
        message_paths(&self.message, self.number)
    }
}

/// The files of a message with this number, below its mailbox.
pub fn message_paths(message: &VoicemailMessage, number: u32) -> Vec<PathBuf> {
    let name = |suffix: &[u8]| [format!("msg{number:04}").as_bytes(), suffix].concat();
    let folder = Path::new(OsStr::from_bytes(&message.folder));
    let files = message.files.iter();
    files
        .map(|(suffix, _)| folder.join(OsStr::from_bytes(&name(suffix))))
        .collect()
}

/// Whether a message that a peer describes stays within its mailbox.
pub fn is_valid(message: &VoicemailMessage) -> bool {
    let mut files = message.files.iter();
    is_plain_name(&message.folder)
        && files.all(|(suffix, _)| suffix.starts_with(b".") && !suffix.contains(&b'/'))
}

/// The number of a message's file, and what follows it.
pub fn parse_name(name: &OsStr) -> Option<(u32, &[u8])> {
    let (digits, suffix) = name.as_bytes().strip_prefix(b"msg")?.split_at_checked(4)?;
    let is_valid =
        digits.iter().all(u8::is_ascii_digit) && suffix.starts_with(b".") && !is_temporary(name);
    let number = std::str::from_utf8(digits).ok()?.parse().ok()?;
    is_valid.then_some((number, suffix))
}

/// What a mailbox has on disk.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Listing {
    /// By folder and number.
    pub messages: Vec<FoundMessage>,
    /// Audio without a text, below the mailbox. Asterisk does not see it.
    pub orphans: Vec<FoundMessage>,
    /// Asterisk's lock files.
    pub locks: Vec<PathBuf>,
}

impl Listing {
    /// Lists a mailbox, which need not exist. An error is `NotFound` if it has changed meanwhile.
    pub fn read(mailbox: &Path) -> Result<Self, DiskError> {
        let mut listing = Self::default();
        let mut folders = match entries(mailbox) {
            Err(error)
                if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) =>
            {
                Vec::new()
            }
            folders => folders.map_err(io_error_at(mailbox))?,
        };
        folders.sort_by_key(fs::DirEntry::file_name);
        for folder in folders {
            let name = folder.file_name();
            if folder.file_type().is_ok_and(|kind| kind.is_dir())
                && !is_temporary(&name)
                && is_plain_name(name.as_bytes())
            {
                listing.read_folder(&folder.path(), &name)?;
            }
        }
        Ok(listing)
    }

    fn read_folder(&mut self, path: &Path, folder: &OsStr) -> Result<(), DiskError> {
        let mut by_number: BTreeMap<u32, MessageFiles> = BTreeMap::new();
        for entry in entries(path).map_err(io_error_at(path))? {
            let name = entry.file_name();
            if is_lock(&name) {
                self.locks.push(entry.path());
            } else if let Some((number, suffix)) = parse_name(&name) {
                let metadata = entry.metadata().map_err(io_error_at(&entry.path()))?;
                if metadata.is_file() {
                    by_number
                        .entry(number)
                        .or_default()
                        .push((suffix.into(), Stamp::of(&metadata)));
                }
            }
        }
        for (number, mut files) in by_number {
            files.sort_by_key(|(suffix, _)| (**suffix == *TEXT_SUFFIX, suffix.clone()));
            let has_text = files
                .last()
                .is_some_and(|(suffix, _)| **suffix == *TEXT_SUFFIX);
            let message = VoicemailMessage {
                folder: folder.as_bytes().into(),
                rank: 0,
                files,
            };
            let (list, hash) = if has_text {
                let text = path.join(format!("msg{number:04}.txt"));
                (
                    &mut self.messages,
                    hash_text(&text).map_err(io_error_at(&text))?,
                )
            } else {
                (&mut self.orphans, [0; HASH_BYTES])
            };
            list.push(FoundMessage {
                hash,
                number,
                message,
            });
        }
        Ok(())
    }

    /// Groups of messages that differ in nothing but their audio's bytes, as a script makes them. Each is in the same order on all nodes.
    pub fn alike(&self, mailbox: &Path) -> Result<Vec<Vec<&FoundMessage>>, DiskError> {
        let mut groups: BTreeMap<_, Vec<&FoundMessage>> = BTreeMap::new();
        for found in &self.messages {
            let files = found.message.files.iter();
            let stamps = files.map(|(_, stamp)| (stamp.bytes, stamp.modified_ns));
            let group = groups.entry((found.hash, stamps.collect::<Vec<_>>()));
            group.or_default().push(found);
        }
        let mut alike = Vec::new();
        for group in groups.into_values().filter(|group| group.len() > 1) {
            let mut by_audio: BTreeMap<_, Vec<&FoundMessage>> = BTreeMap::new();
            for found in group {
                let mut hash = IoWrapper(Sha256::new());
                for path in found.paths().iter().map(|file| mailbox.join(file)) {
                    let read = open(&path).and_then(|mut file| io::copy(&mut file, &mut hash));
                    read.map_err(io_error_at(&path))?;
                }
                by_audio.entry(hash.0.finalize()).or_default().push(found);
            }
            if by_audio.len() > 1 {
                alike.push(by_audio.into_values().flatten().collect());
            }
        }
        Ok(alike)
    }

    /// The message that has this ID's text, and the content of `wanted` if any has.
    pub fn find(&self, id: &[u8], wanted: &FileItem) -> Option<&FoundMessage> {
        let mut same_text = self
            .messages
            .iter()
            .filter(|found| id.starts_with(&found.hash));
        let exact = same_text
            .clone()
            .find(|found| found.item().has_content_of(wanted));
        exact.or_else(|| same_text.next())
    }

    /// Each message with its key, and its rank as far as the index knows it. A message that is forwarded twice gives equal texts, so the key ends with a
    /// count, which stays with the message that the index knows by it.
    pub fn identify(
        &self,
        layout: &Layout,
        mailbox: &Folder,
        index: &Index<FileItem>,
    ) -> Vec<Identified> {
        let prefix = |found: &FoundMessage| layout.key(mailbox, Leaf::Message(&found.hash));
        let mut keys: Vec<Option<Key>> = vec![None; self.messages.len()];
        let mut taken = BTreeSet::new();
        let is_in_place = |found: &FoundMessage, known: &FileItem| {
            found.item().has_content_of(known)
                && known
                    .message()
                    .is_some_and(|known| known.folder == found.message.folder)
        };
        let has_content =
            |found: &FoundMessage, known: &FileItem| found.item().has_content_of(known);
        let tests: [fn(&FoundMessage, &FileItem) -> bool; 3] =
            [is_in_place, has_content, |_, _| true];
        for test in tests {
            for (found, key) in self
                .messages
                .iter()
                .zip(&mut keys)
                .filter(|(_, key)| key.is_none())
            {
                let prefix = prefix(found);
                let mut free = index
                    .with_prefix(&prefix)
                    .filter(|(key, _)| !taken.contains(*key));
                *key = free
                    .find(|(_, entry)| entry.stored().is_some_and(|stored| test(found, stored)))
                    .map(|(key, _)| key.clone());
                drop(free);
                taken.extend(key.clone());
            }
        }
        let identified = self.messages.iter().zip(keys).map(|(found, key)| {
            let mut counted = (0..=u16::MAX)
                .map(|count| Key::from([&prefix(found), &count.to_be_bytes()[..]].concat()));
            let key = key
                .or_else(|| counted.find(|key| taken.insert(key.clone())))
                .unwrap_or_default();
            Identified {
                rank: index
                    .get(&key)
                    .and_then(|entry| known_rank(entry, &found.message.folder)),
                found: found.clone(),
                key,
            }
        });
        identified.collect()
    }
}

#[derive(Clone, Debug)]
pub struct Identified {
    pub key: Key,
    pub found: FoundMessage,
    /// `None`: the message is new in its folder.
    pub rank: Option<u32>,
}

fn known_rank(entry: &Entry<FileItem>, folder: &[u8]) -> Option<u32> {
    let known = [entry.wanted(), entry.stored()].into_iter().flatten();
    let mut known = known.filter_map(FileItem::message);
    known
        .find(|known| *known.folder == *folder)
        .map(|known| known.rank)
}

fn entries(folder: &Path) -> io::Result<Vec<fs::DirEntry>> {
    fs::read_dir(folder)?.collect()
}

pub fn hash_text(path: &Path) -> io::Result<[u8; HASH_BYTES]> {
    let mut text = Vec::new();
    open(path)?.take(MAX_TEXT_BYTES).read_to_end(&mut text)?;
    let hash = Sha256::digest(text);
    Ok(std::array::from_fn(|at| hash[at]))
}
