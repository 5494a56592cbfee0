//! A problem, as both a report and the status name it.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::Reason;

/// Something that a person may have to mend.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct Problem {
    /// Its name in the reference of reasons.
    pub reason: Reason,
    /// A sentence that names the object, the fault and the remedy.
    pub message: String,
}

impl Problem {
    /// The message is for a person, and says what to change.
    pub fn new(reason: Reason, message: String) -> Self {
        Self { reason, message }
    }
}
