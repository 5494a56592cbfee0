//! The user's labels and annotations for objects that the operator makes.

use std::collections::BTreeMap;

use kube::KubeSchema;
use serde::{Deserialize, Serialize};

/// Labels and annotations, in addition to those of pbx-ha.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, KubeSchema)]
#[serde(rename_all = "camelCase")]
#[x_kube(
    validation = Rule::new("!has(self.labels) || !self.labels.exists(key, key.startsWith('pbxha.dev/') || key in ['app.kubernetes.io/name', 'app.kubernetes.io/instance', 'app.kubernetes.io/managed-by'])")
        .message("labels has a key that pbx-ha sets itself (app.kubernetes.io/name, /instance, /managed-by, or one that begins with pbxha.dev/): remove it"),
    validation = Rule::new("!has(self.annotations) || !self.annotations.exists(key, key.startsWith('pbxha.dev/'))")
        .message("annotations has a key that begins with pbxha.dev/, which pbx-ha sets itself: remove it")
)]
pub struct MetadataSpec {
    /// Labels.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    #[schemars(extend("maxProperties" = 64))]
    pub labels: BTreeMap<String, String>,
    /// Annotations.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    #[schemars(extend("maxProperties" = 64))]
    pub annotations: BTreeMap<String, String>,
}

impl MetadataSpec {
    /// Whether it has neither a label nor an annotation.
    pub fn is_empty(&self) -> bool {
        self.labels.is_empty() && self.annotations.is_empty()
    }
}
