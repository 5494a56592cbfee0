//! The wire format of folder listings and deletions. Pure.

use std::collections::BTreeMap;
use std::ops::Bound;

use serde::{Deserialize, Serialize};

use crate::disk::Place;

/// The metadata that identifies a version of a file. Copies preserve it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct State {
    pub bytes: u64,
    /// Modification time since the Unix epoch.
    pub modified_ns: u64,
    /// Permission bits.
    pub mode: u32,
}

/// The files of a folder, by name.
pub type Names = BTreeMap<Place, State>;

/// A file of a folder.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct File {
    /// Without its folder.
    pub name: Place,
    pub state: State,
}

/// A range of file names.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Range {
    /// Inclusive start; `None` is unbounded.
    pub from: Option<Place>,
    /// Exclusive end; `None` is unbounded.
    pub before: Option<Place>,
}

/// The active's listing of a folder, or of its changes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Part {
    /// As Asterisk names it: `/var/spool/asterisk/monitor/2026`.
    pub folder: Place,
    /// If set, `files` lists all files in this range of names; otherwise only changed ones.
    pub range: Option<Range>,
    pub files: Vec<File>,
    /// Files deleted on the active, in their last state.
    pub removed: Vec<File>,
}

impl Range {
    /// The bounds for a map's range query.
    pub fn bounds(&self) -> (Bound<&Place>, Bound<&Place>) {
        let from = self.from.as_ref();
        let before = self.before.as_ref();
        (
            from.map_or(Bound::Unbounded, Bound::Included),
            before.map_or(Bound::Unbounded, Bound::Excluded),
        )
    }

    fn is_sound(&self) -> bool {
        let both = self.from.as_ref().zip(self.before.as_ref());
        both.is_none_or(|(from, before)| from <= before)
    }
}

impl Part {
    /// Whether no path escapes its folder.
    pub fn is_sound(&self) -> bool {
        let files = self.files.iter().chain(&self.removed);
        files.map(|file| &file.name).all(is_name) && self.range.as_ref().is_none_or(Range::is_sound)
    }
}

/// Whether this is the name of a file, without a folder.
pub fn is_name(name: &Place) -> bool {
    name.names() == Some(1)
}
