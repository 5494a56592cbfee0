//! The times for which an active's Asterisk was suspended. A suspension is no change of the active, so it has no epoch of its own and counts as no failover.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::Cause;

/// One suspension of an active's Asterisk that has ended.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct SuspensionRecord {
    /// When it began, by the clock of its node.
    pub time: Time,
    /// The node whose Asterisk was suspended.
    pub node: String,
    /// The epoch that this node had served under.
    pub epoch: i64,
    /// QuorumLost: the votes did not arrive. GuardExpired: the node's sidecar or guard did not run in time.
    pub cause: Cause,
    /// How long Asterisk stood still, in milliseconds.
    pub duration_ms: i64,
    /// How it ended.
    pub outcome: SuspensionOutcome,
    /// A person had told the node to serve without a majority. Only on servers, so the resource lacks it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    #[schemars(skip)]
    pub forced: bool,
}

/// How a suspension ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum SuspensionOutcome {
    /// Asterisk went on, with its calls.
    Resumed,
    /// Killed, since failover.suspendLimit had passed.
    Limit,
    /// Killed, since the voters could not attest that no other node had served.
    Doubt,
    /// Killed, since another node served.
    OtherActive,
    /// Killed, since its node was stopped.
    Leaving,
    /// Something else ended Asterisk.
    Exited,
}

impl SuspensionOutcome {
    /// As in the status, and as the label of a metric.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Resumed => "Resumed",
            Self::Limit => "Limit",
            Self::Doubt => "Doubt",
            Self::OtherActive => "OtherActive",
            Self::Leaving => "Leaving",
            Self::Exited => "Exited",
        }
    }
}

impl SuspensionRecord {
    /// Whether both tell of one suspension. The status keeps whole seconds, so the length tells apart two that began in the same second.
    pub fn is_same(&self, other: &Self) -> bool {
        let key = |it: &Self| (it.time.0.as_second(), it.epoch, it.duration_ms);
        self.node == other.node && key(self) == key(other)
    }

    /// A sentence without its full stop, for Events and for `pbxctl`.
    pub fn describe(&self) -> String {
        let why = match self.cause {
            Cause::GuardExpired => "its sidecar or guard did not run in time",
            _ => "its node had no majority of the votes",
        };
        let end = match self.outcome {
            SuspensionOutcome::Resumed if self.forced => {
                "it went on with its calls, as a person forced it to serve without a majority"
            }
            SuspensionOutcome::Resumed => "it went on with its calls",
            SuspensionOutcome::Limit => "it was killed when failover.suspendLimit had passed",
            SuspensionOutcome::Doubt => {
                "it was killed, as the voters could not attest that no other node had served"
            }
            SuspensionOutcome::OtherActive => "it was killed, as another node had taken over",
            SuspensionOutcome::Leaving => "it was killed, as its node was stopped",
            SuspensionOutcome::Exited => "then something else ended it",
        };
        let length = match self.duration_ms {
            milliseconds @ ..1000 => format!("{milliseconds} ms"),
            milliseconds => format!("{}.{} s", milliseconds / 1000, milliseconds % 1000 / 100),
        };
        let node = &self.node;
        format!("Asterisk on {node} was suspended for {length}, because {why}; {end}")
    }
}
