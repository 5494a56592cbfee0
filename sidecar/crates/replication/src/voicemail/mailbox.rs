//! The wire format of a mailbox: its files by name and digest. Pure.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::folder::MAX_FILE_BYTES;
use crate::disk::RawPath;

/// A SHA-256, as four numbers.
pub type Digest = [u64; 4];

/// A file of a mailbox.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct MailboxFile {
    /// Below the mailbox.
    #[serde(rename = "place")]
    pub relative_path: RawPath,
    pub bytes: u64,
    /// Modification time since the Unix epoch.
    pub modified_ns: u64,
    /// Permission bits.
    pub mode: u32,
    /// SHA-256 of the content.
    pub digest: Digest,
}

/// A mailbox, as the active has it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Mailbox {
    /// Below the folder of voicemail.
    pub name: RawPath,
    pub files: Vec<MailboxFile>,
    /// Digests of files that were deleted on an active.
    #[serde(default)]
    pub removed: Vec<Digest>,
}

impl Mailbox {
    /// Whether no path escapes its folder.
    pub fn is_valid(&self) -> bool {
        let is_valid = |file: &MailboxFile| file.relative_path.has_depth(&[1, 2]);
        self.name.has_depth(&[2]) && self.files.iter().all(is_valid)
    }

    /// Drops oversized files and the other files of their messages; returns whether there were any.
    pub fn drop_oversized_files(&mut self) -> bool {
        let is_oversized = |file: &&MailboxFile| file.bytes > MAX_FILE_BYTES;
        let oversized: Vec<RawPath> = self
            .files
            .iter()
            .filter(is_oversized)
            .map(|file| file.relative_path.clone())
            .collect();
        let oversized: BTreeSet<_> = oversized.iter().map(RawPath::message_key).collect();
        self.files
            .retain(|file| !oversized.contains(&file.relative_path.message_key()));
        !oversized.is_empty()
    }

    /// When its newest file was written.
    pub fn last_modified(&self) -> u64 {
        self.files
            .iter()
            .map(|file| file.modified_ns)
            .max()
            .unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn file(relative_path: &str, bytes: u64) -> MailboxFile {
        let relative_path = relative_path.into();
        MailboxFile {
            relative_path,
            bytes,
            modified_ns: 0,
            mode: 0o644,
            digest: [0; 4],
        }
    }

    #[test]
    fn paths_that_escape_a_mailbox_are_invalid() {
        let mailbox = |name: &str, relative_path: &str| Mailbox {
            name: name.into(),
            files: vec![file(relative_path, 1)],
            removed: vec![],
        };
        assert!(mailbox("default/100", "INBOX/msg0000.txt").is_valid());
        assert!(mailbox("default/100", "unavail.wav").is_valid());
        for (name, relative_path) in [
            ("default/..", "a"),
            ("default", "a"),
            ("/default/100", "a"),
            ("default/100", "../a"),
            ("default/100", "/a"),
            ("default/100", "a/b/c"),
            ("default/100", ""),
        ] {
            assert!(
                !mailbox(name, relative_path).is_valid(),
                "{name} {relative_path}"
            );
        }
    }

    #[test]
    fn oversized_message_is_dropped_with_all_its_files() {
        let oversized = MAX_FILE_BYTES + 1;
        let files = [
            ("INBOX/msg0000.txt", 1),
            ("INBOX/msg0000.wav", oversized),
            ("Old/msg0000.txt", 1),
        ];
        let mut mailbox = Mailbox {
            name: "default/100".into(),
            files: files
                .map(|(relative_path, bytes)| file(relative_path, bytes))
                .into(),
            removed: vec![],
        };
        assert!(mailbox.drop_oversized_files());
        assert_eq!(mailbox.files, [file("Old/msg0000.txt", 1)]);
        assert!(!mailbox.drop_oversized_files());
    }
}
