//! `spec.asterisk.storage`: a volume claim for each node.

use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use kube::KubeSchema;
use kube::core::{Message, Rule};
use serde::{Deserialize, Serialize};

use crate::metadata::MetadataSpec;

/// The pod volume for Asterisk's folders below `/var/lib`, `/var/spool` and `/var/log`; also the prefix of the claims' names.
pub const VOLUME: &str = "asterisk-data";

/// A volume claim for each node.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, KubeSchema)]
#[serde(rename_all = "camelCase")]
#[x_kube(
    validation = Rule::new("isQuantity(self.size) && !quantity(self.size).isLessThan(quantity('256Mi'))").message("size is no amount of storage from 256Mi: write it like 10Gi")
)]
pub struct StorageSpec {
    /// Size of each claim, such as 10Gi. A larger size also expands existing claims, if their StorageClass allows it. A smaller size takes back a growth
    /// that has not happened yet, and otherwise applies to new claims only. Default: 10Gi.
    #[serde(default = "default_size")]
    #[schemars(with = "String", length(max = 32))]
    pub size: Quantity,
    /// StorageClass of new claims. Default: that of the Kubernetes cluster.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 253))]
    pub storage_class_name: Option<String>,
    /// Labels and annotations of the claims, also of those that exist. A change replaces no pod.
    #[serde(default, skip_serializing_if = "MetadataSpec::is_empty")]
    pub claim_metadata: MetadataSpec,
    /// No volumes: the data is copied between the pods, and is lost when all of them end. Claims that exist stay, unused. Default: false.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub ephemeral: bool,
}

fn default_size() -> Quantity {
    Quantity("10Gi".into())
}

impl Default for StorageSpec {
    fn default() -> Self {
        Self {
            size: default_size(),
            storage_class_name: None,
            claim_metadata: MetadataSpec::default(),
            ephemeral: false,
        }
    }
}

/// Validation of `spec.asterisk`: `volumes` must not use the storage volume's name.
pub fn own_volume_name() -> Rule {
    Rule::new(format!(
        "!has(self.storage) || has(self.storage.ephemeral) && self.storage.ephemeral || !has(self.volumes) || !self.volumes.exists(volume, volume.name == '{VOLUME}')"
    ))
    .message(Message::Message(format!(
        "volumes has the name {VOLUME}, which storage gives to a volume of its own: choose another, such as office-data"
    )))
}
