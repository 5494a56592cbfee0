//! A problem, as both a report and the status name it. The reasons that only reports use are in `report`.

use serde::{Deserialize, Serialize};

/// Problem reason, a warning: Asterisk lacks a module, or is too old, for a feature that is in use.
pub const ASTERISK_INCOMPLETE: &str = "AsteriskIncomplete";

/// Something that a person may have to mend.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Problem {
    /// Stable, `CamelCase`: AsteriskCrashLoop, ConfigInvalid, TrafficFailed, WithoutQuorum, LinkTooSlow, HeartbeatsBlocked, HearsNobody,
    /// HeartbeatKeyDiffers.
    pub reason: String,
    /// A sentence that names the object, the fault and the remedy.
    pub message: String,
}
