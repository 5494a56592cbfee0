//! What a server reports of `asterisk.managedDir`, and the request of `pbxctl apply`.

use serde::{Deserialize, Serialize};

/// Where a server keeps the last versions of the folder.
pub const VERSIONS: &str = "/var/lib/asterisk/pbx-ha-versions";
/// The link beside them to the last version with which the node was ready.
pub const LAST_GOOD_VERSION: &str = "last-good";
/// The file in each version's folder that describes it.
pub const MANIFEST: &str = "..version.json";

/// Identifies a version of the folder.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct VersionName {
    /// One more than that of the version before.
    pub number: u64,
    /// Random. It tells apart versions that two servers have saved independently.
    pub id: String,
}

/// A node's copy of the folder.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ManagedDirReport {
    /// Its newest version; none before the first.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub version: Option<VersionName>,
    /// What its Asterisk has made of that version.
    pub state: VersionState,
    /// Why the version is refused, the change that needs a restart, or the new errors of one that is in effect.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub messages: Vec<String>,
}

/// What a node's Asterisk has made of a version.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum VersionState {
    /// It is being built, tried or reloaded.
    #[default]
    Pending,
    /// A reload cannot apply all of it, so the role moves to a standby that has started with it.
    NeedsRestart,
    /// Asterisk runs with it.
    InEffect,
    /// Asterisk runs with earlier files.
    Refused,
}

/// The body of `POST /v1/apply`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub struct ApplyRequest {
    /// The active reloads at once, and errors refuse nothing.
    pub no_trial: bool,
    /// First puts the files of this version back into the folder.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub version: Option<u64>,
}

/// Its answer.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Applied {
    /// The version that has the folder's files.
    #[serde(flatten)]
    pub version: VersionName,
    /// A sentence on each file that could not be read.
    pub skipped: Vec<String>,
}
