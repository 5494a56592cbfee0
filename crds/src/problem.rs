//! A problem, as both a report and the status name it.

use serde::{Deserialize, Serialize};

use crate::Reason;

/// Something that a person may have to mend.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Problem {
    /// What it is.
    pub reason: Reason,
    /// A sentence that names the object, the fault and the remedy.
    pub message: String,
}
