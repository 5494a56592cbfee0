//! The report of a restore. Pure.

use std::path::Path;

use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use super::placing::ImportOutcome;

/// Limit on listed items; further ones are only counted.
const MAX_LISTED: usize = 200;

/// The answer to a restore.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct RestoreReport {
    /// Where the archive is from.
    pub archive: Origin,
    /// Messages of voicemail.
    pub messages: RestoreCounts,
    /// Greetings and PINs.
    pub greetings: RestoreCounts,
    /// Recordings, announcements, music and the like.
    pub files: RestoreCounts,
    /// Keys of Asterisk's database.
    pub keys: RestoreCounts,
    /// Keys that were deleted, since the archive lacks them.
    #[serde(skip_serializing_if = "is_zero")]
    pub deleted_keys: usize,
    /// Registrations of phones.
    pub registrations: RestoreCounts,
    /// Items that were not restored, with reasons.
    pub left: Vec<SkippedItem>,
    /// What was wrong with the archive, if only a part of it could be used.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub damage: Option<String>,
    /// The archive lacks a folder, a service's data or the newest changes, which `left` names.
    #[serde(rename = "incomplete", skip_serializing_if = "std::ops::Not::not")]
    pub is_incomplete: bool,
    /// Number of items omitted from `left`.
    #[serde(skip_serializing_if = "is_zero")]
    pub left_unnamed: usize,
}

/// Where an archive is from.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Origin {
    pub cluster: String,
    /// The node that wrote the archive.
    pub node: String,
    pub created_at: Timestamp,
    /// The folders with data that its settings have left out.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub left_out: Vec<String>,
}

/// Restore counts for one kind of item.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RestoreCounts {
    /// Restored from the archive.
    pub restored: usize,
    /// Already present.
    pub present: usize,
    /// Not restored.
    pub left: usize,
}

/// Something that was not restored.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SkippedItem {
    pub what: String,
    pub why: String,
    /// Set for what no sidecar restores.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub part: Option<Part>,
}

/// A part of an archive that the owner or `pbxctl` puts back.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Part {
    /// Asterisk's files.
    Configuration,
    /// A service's data.
    Service,
}

#[allow(clippy::trivially_copy_pass_by_ref, reason = "serde gives it so")]
fn is_zero(number: &usize) -> bool {
    *number == 0
}

impl RestoreReport {
    /// Counts the outcome in the chosen counts.
    pub fn add(
        &mut self,
        counts: fn(&mut Self) -> &mut RestoreCounts,
        path: &Path,
        outcome: ImportOutcome,
    ) {
        match outcome {
            ImportOutcome::Restored => counts(self).restored += 1,
            ImportOutcome::Present => counts(self).present += 1,
            ImportOutcome::Skipped(why) => {
                counts(self).left += 1;
                self.add_skipped(path.display().to_string(), why);
            }
        }
    }

    /// Lists an item that was not restored. The caller updates the counts.
    pub fn add_skipped(&mut self, what: impl Into<String>, why: impl Into<String>) {
        self.add_part(what, why, None);
    }

    /// The same for a `part` that no sidecar restores.
    pub fn add_part(
        &mut self,
        what: impl Into<String>,
        why: impl Into<String>,
        part: Option<Part>,
    ) {
        if self.left.len() >= MAX_LISTED {
            self.left_unnamed += 1;
            return;
        }
        let (what, why) = (what.into(), why.into());
        self.left.push(SkippedItem { what, why, part });
    }
}
