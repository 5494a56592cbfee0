//! How Asterisk names the files of a mailbox. Pure.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;

use crate::disk::RawPath;
use crate::folders::layout::MAILBOX_DEPTH;

/// The prefix of a message's file names.
const MESSAGE_PREFIX: &[u8] = b"msg";

/// Below the folder of voicemail: of a mailbox (`default/100`), or of a file (`default/100/INBOX/msg0000.txt`).
impl RawPath {
    /// Whether the path has only normal components, as many as one of `counts`, and so cannot escape its folder.
    pub(super) fn has_depth(&self, counts: &[usize]) -> bool {
        self.component_count()
            .is_some_and(|depth| counts.contains(&depth))
    }

    /// Context and number of a mailbox, where they are text.
    pub fn context_and_number(&self) -> Option<(&str, &str)> {
        self.as_ref().to_str()?.split_once('/')
    }

    /// What follows the number of a message, or the name of a greeting: `.wav`.
    pub fn suffix(&self) -> &[u8] {
        let name = self.as_ref().file_name().unwrap_or_default().as_bytes();
        &name[self.message_key().1.len()..]
    }

    /// Whether a file is the text of a message.
    pub fn is_message_text(&self) -> bool {
        self.suffix() == b".txt" && self.is_message_file()
    }

    /// Whether a file is the text or the audio of a message.
    pub fn is_message_file(&self) -> bool {
        self.number().is_some() && !self.suffix().is_empty() && self.has_depth(&[MAILBOX_DEPTH + 2])
    }

    /// The number of the message that a file belongs to.
    pub fn number(&self) -> Option<u32> {
        let (_, stem) = self.message_key();
        let digits = std::str::from_utf8(stem.strip_prefix(MESSAGE_PREFIX)?).ok()?;
        // An archive of the trash may have more messages of a folder than Asterisk can number.
        digits.parse().ok().filter(|_| digits.len() >= 4)
    }

    /// The same file of a message with another number.
    #[must_use]
    pub fn renumbered(&self, number: u32) -> Self {
        let (folder, _) = self.message_key();
        let mut renamed = format!("msg{number:04}").into_bytes();
        renamed.extend(self.suffix());
        let folder = folder.unwrap_or(Path::new(""));
        folder.join(OsStr::from_bytes(&renamed)).into()
    }

    /// A key that all files of one message share.
    pub fn message_key(&self) -> (Option<&Path>, &[u8]) {
        let name = self.as_ref().file_name().unwrap_or_default().as_bytes();
        let stem = name.split(|byte| *byte == b'.').next();
        (self.as_ref().parent(), stem.unwrap_or_default())
    }
}

/// Splits sorted files into messages, greetings in their formats, and single other files.
pub fn message_groups<T>(files: &[T], path: fn(&T) -> &RawPath) -> impl Iterator<Item = &[T]> {
    files.chunk_by(move |one, next| {
        let (one, next) = (path(one), path(next));
        one.message_key() == next.message_key()
            && (one.is_message_file() || one.has_depth(&[MAILBOX_DEPTH + 1]))
    })
}

/// A lock of Asterisk's: `.lock`, and `.lock-…` while it is taken.
pub fn is_lock(name: &OsStr) -> bool {
    name.as_bytes().starts_with(b".lock")
}

/// Whether a name is temporary or hidden. Messages are recorded in `tmp`, `unavail.tmp.wav` will be a greeting, and `msg0000-bak.wav` exists while its
/// message is forwarded.
pub fn is_temporary(name: &OsStr) -> bool {
    let name = name.as_bytes();
    let mut parts = name.split(|byte| *byte == b'.');
    let stem = parts.next().unwrap_or_default();
    stem.is_empty()
        || name == b"tmp"
        || name == b"lock"
        || stem.ends_with(b"-bak")
        || stem.ends_with(b"-prepend")
        || parts.any(|part| part == b"tmp")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn temporary_files_are_recognized() {
        for name in [
            "tmp",
            "unavail.tmp.wav",
            "msg0001-bak.txt",
            ".nfs1",
            ".lock",
            "lock",
            "a-prepend.gsm",
        ] {
            assert!(is_temporary(OsStr::new(name)), "{name}");
        }
        for name in [
            "INBOX",
            "msg0001.txt",
            "unavail.wav",
            "temp.wav",
            "secret.conf",
        ] {
            assert!(!is_temporary(OsStr::new(name)), "{name}");
        }
    }

    #[test]
    fn a_message_gets_another_number() {
        let relative_path: RawPath = "INBOX/msg0007.wav".into();
        assert_eq!(relative_path.number(), Some(7));
        assert_eq!(relative_path.renumbered(12), "INBOX/msg0012.wav".into());
        assert_eq!(RawPath::from("unavail.wav").number(), None);
        assert_eq!(RawPath::from("msg.txt").number(), None);
    }
}
