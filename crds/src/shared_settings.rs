//! What the sidecar and `pbxctl` both know of a server's settings: where the accepted copy of its file is, and the answer of `GET /v1/settings`.

use std::ffi::OsString;
use std::path::{Path, PathBuf};

use jiff::Timestamp;
use serde::{Deserialize, Serialize};

/// The copy that the unit makes of the sidecar's file at `path` when it starts or reloads, unless that file has a mistake.
pub fn accepted_copy_of(path: &Path) -> PathBuf {
    let mut name = OsString::from(".");
    name.extend([path.file_name().unwrap_or_default(), ".accepted".as_ref()]);
    path.with_file_name(name)
}

/// A setting of the whole cluster, as a server runs with it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct SharedSetting {
    /// Its path in the sidecar's file, such as `calls.recover`.
    pub field: String,
    /// As that file would have it.
    pub value: serde_json::Value,
    /// The server on which it was last edited. Left out if it never was.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub edited_on: Option<String>,
    /// When that edit was reloaded.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub edited_at: Option<Timestamp>,
}
