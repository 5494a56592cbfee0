//! What a cluster records of its archives beside them, since neither a name nor an encrypted archive tells it. Pure.
//!
//! Each identity has one file, which only its active writes. An archive of 0.4.0 has no entry.

use jiff::Timestamp;
use serde::{Deserialize, Serialize};

/// Older entries are dropped, and their archives are then judged like those of 0.4.0.
pub(crate) const MAX_ENTRIES: usize = 1000;
/// The least numbers of messages, keys and files whose loss is more than a day's tidying up.
const NOTABLE: [usize; 3] = [50, 20, 50];

/// The content of that file.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Catalog {
    /// The time of the identity's first archive, which may have expired.
    pub since: Option<Timestamp>,
    /// In the order in which they were written. An entry is written just before its archive is completed.
    pub entries: Vec<Entry>,
    /// The full archives from before a loss. No retention removes them until the owner has acknowledged that.
    pub kept: Vec<Kept>,
    /// The names of damaged archives, and schedules of six fields, that the owner has acknowledged.
    pub acknowledged: Vec<String>,
}

/// One archive.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Entry {
    /// The archive's name.
    pub name: String,
    /// Counts up with each backup that is begun. The cluster has the last one in AstDB too.
    pub serial: u64,
    /// How many incomplete attempts it follows, and replaces.
    pub retries: usize,
    /// How many were sent.
    pub bytes: u64,
    /// Also if that was found after the name was given.
    #[serde(rename = "incomplete")]
    pub is_incomplete: bool,
    /// What it holds.
    pub contents: Contents,
}

/// The amount of data in an archive.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Contents {
    /// The folders of mailboxes. Asterisk removes none.
    pub mailboxes: usize,
    /// Those that hold a file.
    pub used_mailboxes: usize,
    /// Of voicemail.
    pub messages: usize,
    /// Of AstDB.
    pub keys: usize,
    /// Recordings, announcements and the like.
    pub files: usize,
    /// The size of all files, before compression.
    pub file_bytes: u64,
}

/// A full archive.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Kept {
    /// It may be an earlier cluster's.
    pub name: String,
    /// What has happened after it.
    pub cause: Loss,
}

/// Why a full archive is kept.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Loss {
    /// The next archive had lost most of it.
    Shrunk,
    /// The next cluster of its name began without its data.
    BeganEmpty,
}

impl Contents {
    /// Whether more than half of any kind is gone. With `in_any_number`, also a few items count.
    pub(crate) fn has_lost_most_of(self, before: Self, in_any_number: bool) -> bool {
        let kinds = [
            (self.messages, before.messages),
            (self.keys, before.keys),
            (self.files, before.files),
        ];
        let mut kinds = kinds.into_iter().zip(NOTABLE);
        2 * self.mailboxes < before.used_mailboxes
            || kinds.any(|((now, before), notable)| {
                2 * now < before && (in_any_number || before - now >= notable)
            })
    }
}

/// The file's name. The number is that of its format.
pub(crate) fn file_name(cluster: &str, identity: &str) -> String {
    format!(".{cluster}-{identity}.catalog-1.json")
}
