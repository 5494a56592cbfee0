//! The items of a folder. Pure.
//!
//! A content is known by its length and time, as in rsync: reading all recordings after each start would keep the disk busy for hours.

use std::ffi::OsStr;
use std::fs::Metadata;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::MetadataExt as _;
use std::time::{Duration, SystemTime};

use serde::{Deserialize, Serialize};

use crate::disk::modified_ns;
use crate::rules::Value;

/// The steps in which file systems keep times, in nanoseconds: SMB, some NFS servers, and those with whole seconds.
const TIME_RESOLUTIONS: [u64; 4] = [1, 100, 1000, 1_000_000_000];

/// The metadata of a file, which replication preserves.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Stamp {
    /// The size.
    pub bytes: u64,
    /// Modification time since the Unix epoch.
    pub modified_ns: u64,
    /// Permission bits.
    pub mode: u32,
}

impl Stamp {
    /// The stamp of a file on this disk.
    pub fn of(metadata: &Metadata) -> Self {
        Self {
            bytes: metadata.len(),
            modified_ns: modified_ns(metadata),
            mode: metadata.mode() & 0o777,
        }
    }

    /// The modification time.
    pub fn modified(self) -> SystemTime {
        SystemTime::UNIX_EPOCH + Duration::from_nanos(self.modified_ns)
    }

    /// Whether a file that was found with this stamp has the content of `wanted`.
    pub fn has_content_of(self, wanted: Self) -> bool {
        let is_rounded =
            |step: &u64| self.modified_ns == wanted.modified_ns - wanted.modified_ns % step;
        self.bytes == wanted.bytes && TIME_RESOLUTIONS.iter().any(is_rounded)
    }
}

/// The files of a message by what follows its number, such as `.wav`.
pub type MessageFiles = Vec<(Box<[u8]>, Stamp)>;

/// A voicemail message. Its key names its mailbox and the hash of its text.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct VoicemailMessage {
    /// `INBOX`, `Old`, …
    pub folder: Box<[u8]>,
    /// Its place in the folder's order. Unlike its number, this stays when Asterisk renumbers after a deletion.
    pub rank: u32,
    /// The text is last: Asterisk knows a message by it.
    pub files: MessageFiles,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum FileItem {
    File(Stamp),
    /// A symbolic link with this target.
    Link(Box<[u8]>),
    Message(Box<VoicemailMessage>),
}

impl FileItem {
    /// The stamps of its files.
    pub fn stamps(&self) -> Vec<Stamp> {
        match self {
            Self::File(stamp) => vec![*stamp],
            Self::Link(_) => Vec::new(),
            Self::Message(message) => message.files.iter().map(|(_, stamp)| *stamp).collect(),
        }
    }

    pub fn bytes(&self) -> u64 {
        self.stamps().iter().map(|stamp| stamp.bytes).sum()
    }

    pub fn message(&self) -> Option<&VoicemailMessage> {
        match self {
            Self::Message(message) => Some(message),
            _ => None,
        }
    }

    pub fn message_folder(&self) -> Option<&OsStr> {
        Some(OsStr::from_bytes(&self.message()?.folder))
    }

    /// Whether `wanted` can be made of this item without fetching anything.
    pub fn has_content_of(&self, wanted: &Self) -> bool {
        match (self, wanted) {
            (Self::File(own), Self::File(wanted)) => own.has_content_of(*wanted),
            (Self::Link(own), Self::Link(wanted)) => own == wanted,
            (Self::Message(own), Self::Message(wanted)) => {
                let mut pairs = own.files.iter().zip(&wanted.files);
                own.files.len() == wanted.files.len()
                    && pairs
                        .all(|(own, wanted)| own.0 == wanted.0 && own.1.has_content_of(wanted.1))
            }
            _ => false,
        }
    }

    /// This item with the times of the first `known` one whose content it has, which this file system may have rounded.
    #[must_use]
    pub fn unrounded<'a>(mut self, known: impl IntoIterator<Item = &'a Self>) -> Self {
        let Some(known) = known.into_iter().find(|known| self.has_content_of(known)) else {
            return self;
        };
        let own: Vec<&mut Stamp> = match &mut self {
            Self::File(stamp) => vec![stamp],
            Self::Link(_) => Vec::new(),
            Self::Message(message) => message.files.iter_mut().map(|(_, stamp)| stamp).collect(),
        };
        for (own, known) in own.into_iter().zip(known.stamps()) {
            own.modified_ns = known.modified_ns;
        }
        self
    }

    /// When the last of its files was written.
    pub fn modified(&self) -> Option<SystemTime> {
        Some(SystemTime::UNIX_EPOCH + Duration::from_nanos(self.modified_ns()?))
    }

    pub fn modified_ns(&self) -> Option<u64> {
        self.stamps().iter().map(|stamp| stamp.modified_ns).max()
    }
}

impl Value for FileItem {
    const IS_INLINE: bool = false;

    fn size(&self) -> usize {
        match self {
            Self::File(_) => size_of::<Stamp>(),
            Self::Link(target) => target.len(),
            Self::Message(message) => {
                message.folder.len() + message.files.len() * 2 * size_of::<Stamp>()
            }
        }
    }

    /// An image's own music has another time on each node.
    fn resembles(&self, tombstone: &Self) -> bool {
        self.is_message() || self.bytes() == tombstone.bytes()
    }

    /// Other permissions alone are no write: FreePBX and kubelet set them at each start.
    fn is_newer_than(&self, other: &Self) -> bool {
        let place = |item: &Self| {
            item.message()
                .map(|message| (message.folder.clone(), message.rank))
        };
        if self.has_content_of(other) && place(self) == place(other) {
            return false;
        }
        let times = self.modified_ns().zip(other.modified_ns());
        times.is_none_or(|(own, other)| own >= other && self.bytes() > 0)
    }

    /// Of a message only the text counts: halfway through a copy, an old text lies beside the audio of a newer message with its number.
    fn is_written_after(&self, other: &Self) -> bool {
        let time = |item: &Self| item.stamps().last().map(|stamp| stamp.modified_ns);
        time(self) > time(other)
    }

    fn content_id(&self) -> Option<u64> {
        let (mut hasher, mut has_content) = (DefaultHasher::new(), false);
        self.is_message().hash(&mut hasher);
        for stamp in self.stamps() {
            (stamp.bytes, stamp.modified_ns).hash(&mut hasher);
            has_content |= stamp.bytes > 0;
        }
        has_content.then(|| hasher.finish())
    }

    fn is_shorter_than(&self, other: &Self) -> bool {
        self.bytes() < other.bytes()
    }

    fn is_message(&self) -> bool {
        self.message().is_some()
    }

    /// A new image's music reaches the standby first.
    fn stays_on_standby(&self) -> bool {
        !self.is_message()
    }
}
