//! `spec.rollout`: how the pods are replaced. `status.upgrade`: where the cluster is in an upgrade of pbx-ha.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::switchover::SwitchoverStrategy;

/// How the pods are replaced, after a change of the spec or an upgrade of pbx-ha.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct RolloutSpec {
    /// How the role leaves the active before its pod is replaced: see failover.switchover.strategy. Drain and WhenIdle wait for up to failover.switchover.timeout. Default: one
    /// that cuts no call; the rollout waits for that, for up to the same time.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub strategy: Option<SwitchoverStrategy>,
    /// Manual: each rollout waits for the annotation pbxha.dev/approve-rollout; the condition Progressing has the command. Default: Automatic.
    #[serde(default)]
    pub approval: Approval,
}

impl RolloutSpec {
    /// Whether every field has its default.
    pub fn is_default(&self) -> bool {
        *self == Self::default()
    }
}

/// Whether a rollout waits for a person.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum Approval {
    /// It begins by itself.
    #[default]
    Automatic,
    /// It waits until it is approved.
    Manual,
}

/// How far a rollout has come that the operator's own upgrade has caused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
// kube would put this description in the place of an optional field's own.
#[schemars(description = "")]
pub enum UpgradeState {
    /// Not begun, or held.
    Waiting,
    /// One of the few clusters whose pods are being replaced.
    Rolling,
    /// It does not go on, and no further cluster begins.
    Stuck,
}
