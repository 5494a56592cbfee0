//! `status.data`: which pods have the cluster's data, and the conditions that follow from it.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Where the cluster's data is.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct DataStatus {
    /// The pods that are known to have the data. The operator does not remove the last of them.
    // Written even if empty: server-side apply drops an object with its last field, and without `data` the cluster would count as new.
    #[serde(default)]
    pub holders: Vec<DataHolder>,
    /// Since when a pod without a volume has had data that the other running pods lack.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub only_copy_since: Option<Time>,
    /// The disruption budget allows no eviction: for an hour from onlyCopySince.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub blocks_evictions: bool,
    /// When a node was found serving without the data that the cluster had. Kept for a day, or until the loss is accepted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lost_at: Option<Time>,
}

/// A pod that has the cluster's data.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct DataHolder {
    /// Name of the pod.
    pub name: String,
    /// UID of the pod.
    pub uid: String,
    /// The data is on the node's own volume, and outlives the pod.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub on_volume: bool,
    /// Something was stored on that volume, so an empty one is not the same.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_items: bool,
    /// The ID of its data: a new or emptied volume has another, a restored snapshot the same. Older sidecars tell none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub id: Option<String>,
    /// UID of the volume's claim.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub claim_uid: Option<String>,
}

/// What a sidecar reports of its AstDB, voicemail and files, in any role.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct DataReport {
    /// Its indexes have recorded at least one change.
    pub has_items: bool,
    /// Drawn when its indexes were made: an emptied or new volume has another, a restored snapshot the same.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub id: Option<String>,
    /// Of the active: the connected peers all of whose changes it has stored.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub merged: Vec<String>,
}
