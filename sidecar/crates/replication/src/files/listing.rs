//! The wire format of folder listings and deletions. Pure.

use std::collections::BTreeMap;
use std::ops::Bound;

use serde::{Deserialize, Serialize};

use crate::disk::RawPath;

/// The metadata that identifies a version of a file. Replication preserves it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct FileVersion {
    pub bytes: u64,
    /// Modification time since the Unix epoch.
    pub modified_ns: u64,
    /// Permission bits.
    pub mode: u32,
}

/// The files of a folder, by name.
pub type FolderFiles = BTreeMap<RawPath, FileVersion>;

/// A file of a folder.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FileEntry {
    /// Without its folder.
    pub name: RawPath,
    pub state: FileVersion,
}

/// A range of file names.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NameRange {
    /// Inclusive start; `None` is unbounded.
    pub from: Option<RawPath>,
    /// Exclusive end; `None` is unbounded.
    pub before: Option<RawPath>,
}

/// The active's listing of a folder, or of its changes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Listing {
    /// As Asterisk names it: `/var/spool/asterisk/monitor/2026`.
    pub folder: RawPath,
    /// If set, `files` lists all files in this range of names; otherwise only changed ones.
    pub range: Option<NameRange>,
    pub files: Vec<FileEntry>,
    /// Files deleted on the active, in their last state.
    pub removed: Vec<FileEntry>,
}

impl NameRange {
    /// The bounds for a map's range query.
    pub fn bounds(&self) -> (Bound<&RawPath>, Bound<&RawPath>) {
        let from = self.from.as_ref();
        let before = self.before.as_ref();
        (
            from.map_or(Bound::Unbounded, Bound::Included),
            before.map_or(Bound::Unbounded, Bound::Excluded),
        )
    }

    fn is_valid(&self) -> bool {
        let both = self.from.as_ref().zip(self.before.as_ref());
        both.is_none_or(|(from, before)| from <= before)
    }
}

impl Listing {
    /// Whether no path escapes its folder.
    pub fn is_valid(&self) -> bool {
        let files = self.files.iter().chain(&self.removed);
        files.map(|file| &file.name).all(is_file_name)
            && self.range.as_ref().is_none_or(NameRange::is_valid)
    }
}

/// Whether this is the name of a file, without a folder.
pub fn is_file_name(name: &RawPath) -> bool {
    name.component_count() == Some(1)
}
