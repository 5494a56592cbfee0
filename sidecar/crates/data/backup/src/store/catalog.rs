//! What a cluster records of its archives beside them, since neither a name nor an encrypted archive tells it. Pure.
//!
//! Each identity has its own, which only its active writes. Each change makes a new file, since a store may forbid overwriting. An archive of 0.4.0 has no entry.

use jiff::Timestamp;
use serde::{Deserialize, Serialize};

/// Older entries are dropped, and their archives are then judged like those of 0.4.0.
pub(crate) const MAX_ENTRIES: usize = 1000;
/// The least amounts whose loss is more than a day's tidying up.
const NOTABLE: Contents = Contents {
    mailboxes: 0,
    used_mailboxes: 0,
    messages: 50,
    greetings: 3,
    keys: 20,
    files: 50,
    file_bytes: 0,
    dump_bytes: 100_000,
};

/// The content of that file.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Catalog {
    /// The time of the identity's first archive, which may have expired.
    pub since: Option<Timestamp>,
    /// That of the PbxCluster.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub namespace: Option<String>,
    /// In the order in which they were written. An entry is written just before its archive is completed.
    pub entries: Vec<Entry>,
    /// The full archives from before a loss. No retention removes them until the owner has acknowledged that.
    pub kept: Vec<Kept>,
    /// The names of damaged archives, and schedules of six fields, that the owner has acknowledged.
    pub acknowledged: Vec<String>,
    /// The identity's first archive here was made when recordings were in by default, and encryption had to be decided on.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub has_safe_defaults: bool,
}

/// One archive.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Entry {
    /// The archive's name.
    pub name: String,
    /// Random, for each backup that is begun. The cluster has the last two in AstDB too.
    pub token: String,
    /// How many incomplete attempts it follows, and replaces.
    pub retries: usize,
    /// How many were sent.
    pub bytes: u64,
    /// Also if that was found after the name was given.
    #[serde(rename = "incomplete")]
    pub is_incomplete: bool,
    /// What it holds.
    pub contents: Contents,
    /// The folders with data that its settings have left out.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub left_out: Vec<String>,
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
    /// Greetings and PINs, each once whatever its formats, and without temporary greetings.
    pub greetings: usize,
    /// Of AstDB.
    pub keys: usize,
    /// Recordings, announcements and the like.
    pub files: usize,
    /// The size of all files, before compression.
    pub file_bytes: u64,
    /// The size of the services' data, before compression.
    pub dump_bytes: u64,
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
    /// The next archive had lost most of its voicemail or keys.
    Shrunk,
    /// The next archive had lost most of its other files or of the services' data. That may be tidying up, so a start still takes the newest voicemail.
    FewerFiles,
    /// The next cluster of its name began without its data.
    BeganEmpty,
    /// The catalog is gone, which may have named it as a full one.
    CatalogLost,
}

impl Contents {
    /// How more than half of a kind is gone. For a cluster's first archive, `is_first`, also a few items count.
    pub(crate) fn loss_since(self, before: Self, is_first: bool) -> Option<Loss> {
        let is_gone = |amount: fn(Self) -> u64| {
            let (now, before) = (amount(self), amount(before));
            2 * now < before && (is_first || before - now >= amount(NOTABLE))
        };
        let has_shrunk = 2 * self.mailboxes < before.used_mailboxes
            || is_gone(|it| it.messages as u64)
            || is_gone(|it| it.greetings as u64)
            || is_gone(|it| it.keys as u64);
        let has_fewer_files = is_gone(|it| it.files as u64) || is_gone(|it| it.dump_bytes);
        if is_first {
            (has_shrunk || has_fewer_files).then_some(Loss::BeganEmpty)
        } else if has_shrunk {
            Some(Loss::Shrunk)
        } else {
            has_fewer_files.then_some(Loss::FewerFiles)
        }
    }
}

/// The name of the file with that `number`, which counts up. The 1 is its format.
pub(crate) fn file_name(cluster: &str, identity: &str, number: u64) -> String {
    format!("{cluster}-{identity}.{number}.catalog-1.json")
}

/// The number of `file`, if it is a catalog of that cluster and identity. Up to 0.5.0 its name began with a dot, which `cp *` leaves behind.
pub(crate) fn number_of(cluster: &str, identity: &str, file: &str) -> Option<u64> {
    let number = file.rsplit('.').nth(2)?.parse().ok()?;
    (file.trim_start_matches('.') == file_name(cluster, identity, number)).then_some(number)
}
