//! How an Asterisk ended that nobody had asked to: in the report, the status, the history and Events.

use std::fmt;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// An end of Asterisk that its sidecar had not ordered.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct AsteriskExit {
    /// When it ended.
    pub time: Time,
    /// The signal that ended it, such as SIGSEGV.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub signal: Option<String>,
    /// Its exit code, if it ended by itself.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub exit_code: Option<i32>,
    /// Why the program could not be executed, if it never ran.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub start_error: Option<String>,
    /// Its last five warnings and errors, oldest first: shortened, with numbers, addresses and passwords masked.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub log: Vec<String>,
}

/// One line, to follow a name in a message: `signal SIGSEGV; last log lines: "…", "…"`.
impl fmt::Display for AsteriskExit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (&self.signal, self.exit_code, &self.start_error) {
            (Some(signal), ..) => write!(f, "signal {signal}")?,
            (_, Some(code), _) => write!(f, "exit code {code}")?,
            (.., Some(error)) => write!(f, "not executed: {error}")?,
            (None, None, None) => f.write_str("unknown status")?,
        }
        for (index, line) in self.log.iter().enumerate() {
            let separator = if index == 0 { "; last log lines:" } else { "," };
            write!(f, "{separator} {line:?}")?;
        }
        Ok(())
    }
}
