//! How current a node's copies of the active's data are. Levels, not figures: a steady state writes no status (I4).

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::Reason;
use crate::problem::Problem;

/// A problem of one kind of a node's data. It makes no node unready.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct DataProblemStatus {
    /// The kind of data: registrations, astdb, voicemail or files.
    pub name: String,
    /// DataMissing, DataMayBeOld, DataReset, DataSkipped or DataKeptAside.
    pub reason: Reason,
    /// Names the path and the remedy.
    pub message: String,
}

impl DataProblemStatus {
    /// As a problem of `node`.
    pub fn to_problem(&self, node: &str) -> Problem {
        Problem {
            reason: self.reason.clone(),
            message: format!("{} on {node}: {}", self.name, self.message),
        }
    }
}

/// A node's copy of one kind of data.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct CopyStatus {
    /// The kind of data: registrations, astdb, voicemail or files.
    pub name: String,
    /// Current: equal to the active's and flushed to disk, but for changes in transit. CatchingUp: the node is new or was away, and receives the data. Behind: older than 30 s. NotCopied: the
    /// nodes share this data, or the sidecar cannot reach it.
    pub level: CopyLevel,
    /// Why the copy is Behind or NotCopied.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub message: Option<String>,
}

impl CopyStatus {
    /// Whether the node should have this data, and does not have all of it.
    pub fn is_lacking(&self) -> bool {
        matches!(self.level, CopyLevel::CatchingUp | CopyLevel::Behind)
    }
}

/// How current a copy is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum CopyLevel {
    /// Equal to the active's and flushed to disk, but for changes that have been in transit for less than 30 s.
    Current,
    /// The node is new or was away, and receives the data.
    CatchingUp,
    /// Older than 30 s.
    Behind,
    /// The nodes share this data, or the sidecar cannot reach it.
    NotCopied,
}

/// The names of the copies at `level`, as a list for a message; none if there is no such copy.
pub fn names_at(copies: &[CopyStatus], level: CopyLevel) -> Option<String> {
    let found = copies.iter().filter(|copy| copy.level == level);
    let names: Vec<&str> = found.map(|copy| copy.name.as_str()).collect();
    (!names.is_empty()).then(|| names.join(", "))
}

/// A sentence that names the outdated copies of `node`, with the cause of the first; none if no copy is behind.
pub fn why_behind(node: &str, copies: &[CopyStatus]) -> Option<String> {
    let names = names_at(copies, CopyLevel::Behind)?;
    let first = copies.iter().find(|copy| copy.level == CopyLevel::Behind)?;
    let cause = first.message.as_deref().unwrap_or("see its log");
    Some(format!("{node} has an outdated copy of {names}: {cause}"))
}
