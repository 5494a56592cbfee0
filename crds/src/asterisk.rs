//! `spec.asterisk`: image, files, placement, and what else the pods hold.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::{
    Affinity, Container, EnvVar, LocalObjectReference, PodSecurityContext, ResourceRequirements,
    Toleration, TopologySpreadConstraint, Volume, VolumeMount,
};
use kube::KubeSchema;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::copied_folders;
use crate::duration::ShortDuration;
use crate::files::ConfigSource;
use crate::metadata::MetadataSpec;
use crate::pod_parts;
use crate::storage::{self, StorageSpec};

/// Asterisk itself.
// Additions to the pods are separate fields, not a pod template: the operator owns nearly all of a template and would reject changes to it.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, KubeSchema)]
#[serde(rename_all = "camelCase")]
#[x_kube(
    validation = pod_parts::own_volume_names(),
    validation = pod_parts::own_mount_paths(),
    validation = pod_parts::own_container_names(),
    validation = pod_parts::restart_policies(),
    validation = storage::own_volume_name(),
    validation = copied_folders::rule()
)]
pub struct AsteriskSpec {
    /// Container image with Asterisk 16.28, 18.14, or 20 and later; any that has `asterisk` on its PATH. Default: the image the operator was installed with.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 500))]
    pub image: Option<String>,
    /// When the image is pulled: Always, IfNotPresent or Never. Default: IfNotPresent.
    #[serde(default)]
    pub image_pull_policy: PullPolicy,
    /// Secrets to pull the images with, in the namespace of the cluster.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub image_pull_secrets: Vec<LocalObjectReference>,
    /// Asterisk's configuration files.
    pub config: ConfigSource,
    /// Registrations at providers (trunks). ActiveOnly: only the active node registers. Untouched: every node does what the files say.
    /// Default: ActiveOnly.
    #[serde(default)]
    pub trunks: TrunkPolicy,
    /// Hot: a standby's Asterisk runs, fully booted. Cold: it is stopped, and started at promotion. Default: Hot.
    #[serde(default)]
    pub standby: StandbyMode,
    /// CPU and memory of the Asterisk container. Unless an amount is named, it requests 250m of CPU, its share of a busy machine, and 64Mi of memory.
    /// Set no CPU limit: throttling stops the telephone system for moments.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub resources: Option<ResourceRequirements>,
    /// CPU and memory of the container `sidecar`, over its defaults: an amount that is named here replaces the default, the others stay.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sidecar_resources: Option<ResourceRequirements>,
    /// CPU and memory of the container `seed`, which copies the image's own files when a pod starts; over its defaults, as with the sidecar.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub seed_resources: Option<ResourceRequirements>,
    /// Name of the PriorityClass of the pods, so that others give way when a machine is full. Default: that of the Kubernetes cluster.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 253))]
    pub priority_class_name: Option<String>,
    /// Only Kubernetes nodes with these labels run the pods.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub node_selector: BTreeMap<String, String>,
    /// Taints of Kubernetes nodes that the pods tolerate.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub tolerations: Vec<Toleration>,
    /// Placement rules. In addition to them the pods prefer different machines, or need them with network.mode Host. To replace that rule,
    /// write a podAntiAffinity that selects the pods themselves, or an empty one (`{}`). They also avoid control planes, unless you write a preferred nodeAffinity.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub affinity: Option<Affinity>,
    /// How the pods spread over racks or other domains. Each constraint needs a labelSelector, such as pbxha.dev/cluster: office.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub topology_spread_constraints: Vec<TopologySpreadConstraint>,
    /// Spreads the pods evenly over zones (topology.kubernetes.io/zone). Preferred: where that is possible. Required: over two zones or more, or
    /// a pod waits. Default: as the scheduler likes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub zones: Option<ZoneSpread>,
    /// Labels and annotations of the pods. A change replaces the pods one after the other.
    #[serde(default, skip_serializing_if = "MetadataSpec::is_empty")]
    pub pod_metadata: MetadataSpec,
    /// Labels and annotations of the pods' ServiceAccount, such as a cloud's workload identity.
    #[serde(default, skip_serializing_if = "MetadataSpec::is_empty")]
    pub service_account_metadata: MetadataSpec,
    /// The pods' securityContext, in place of user and group 101. `{}` leaves the user to the platform, as OpenShift needs. Unless they are
    /// set, fsGroup is runAsUser, supplementalGroups is [101] (which may read the image's files), runAsNonRoot is true, and seccompProfile is
    /// RuntimeDefault.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(transform = pod_parts::brief)]
    pub pod_security_context: Option<PodSecurityContext>,
    /// A volume claim for each node, so that what Asterisk writes outlives the pods: /var/lib/asterisk (its database, sounds),
    /// /var/spool/asterisk (voicemail, recordings) and /var/log/asterisk. It can be changed while the cluster serves. Default: 10Gi of the default
    /// StorageClass; pods that run without volumes get them only when this is set.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub storage: Option<StorageSpec>,
    /// Further folders that are copied to every node, with their subfolders, such as /var/lib/asterisk/agi-bin. Recordings (monitor, recording, dictate),
    /// faxes (fax), and sounds and music added at run time are always copied. Voicemail and AstDB are copied separately.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(
        length(max = 32),
        inner(
            length(max = 253),
            regex(pattern = r"^/var/(lib|spool)/asterisk(/[^/]+)+$")
        )
    )]
    pub copied_folders: Vec<String>,
    /// The rate at which files are copied to each node; voicemail has the same rate in addition. 0 is unlimited. A change replaces the pods one after the
    /// other. Default: 32, which is 4 MB a second.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 0, max = 100_000))]
    pub copy_megabits_per_second: Option<i32>,
    /// How long the standbys keep voicemail, files and AstDB keys that were deleted on the active. With 0s they delete at once. Default: 24h.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub trash_retention: Option<ShortDuration>,
    /// For how many days every node keeps the call records that Asterisk writes into files (CDR, CEL, the queue log), for `kubectl pbx records`.
    /// With 0 none are collected, and those that were are deleted. A change replaces the pods one after the other. Default: for ever.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 0, max = 36500))]
    pub call_record_retention_days: Option<i32>,
    /// Environment of the Asterisk container. The dialplan reads it with ENV(NAME). pjsip.conf and most other files cannot: for passwords, see config.secrets. Asterisk ignores TZ: set timeZone.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 100), transform = pod_parts::brief)]
    #[x_kube(merge_strategy = ListMerge::Map(vec!["name".into()]))]
    pub env: Vec<EnvVar>,
    /// Further volumes of the pods: sounds, recordings, certificates, AGI scripts. All pods use the same ones, so a claim that they write to
    /// must be ReadWriteMany.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 32), transform = pod_parts::brief, transform = pod_parts::short_names)]
    #[x_kube(merge_strategy = ListMerge::Map(vec!["name".into()]))]
    pub volumes: Vec<Volume>,
    /// Where the Asterisk container mounts these volumes. Mount one below a folder of Asterisk, such as at /var/spool/asterisk/voicemail, to keep those
    /// files when the pod ends. The folders /var/lib/asterisk, /var/log/asterisk and /var/spool/asterisk themselves are reserved for pbx-ha.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 32), transform = pod_parts::brief, transform = pod_parts::short_paths)]
    #[x_kube(merge_strategy = ListMerge::Map(vec!["mountPath".into()]))]
    pub volume_mounts: Vec<VolumeMount>,
    /// Further containers of the pods, which Asterisk reaches at 127.0.0.1, such as a FastAGI server. With `restartPolicy: Always` one starts
    /// before Asterisk and ends after its last call; without it, it ends as soon as the pod is told to. Beside `volumes` they can mount
    /// asterisk-lib, asterisk-log, asterisk-spool and run-asterisk. Without a securityContext they get one that Pod Security `restricted`
    /// allows; they run as the same user as Asterisk.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 8), transform = pod_parts::brief, transform = pod_parts::short_names)]
    #[x_kube(merge_strategy = ListMerge::Map(vec!["name".into()]))]
    pub containers: Vec<Container>,
}

impl AsteriskSpec {
    /// The owner wants no volumes.
    pub fn is_ephemeral(&self) -> bool {
        self.storage.as_ref().is_some_and(|it| it.ephemeral)
    }
}

/// How strictly the pods are spread over zones.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
// kube would put this description in the place of an optional field's own.
#[schemars(description = "")]
pub enum ZoneSpread {
    /// Where that is possible.
    Preferred,
    /// A pod waits rather than run in the same zone.
    Required,
}

/// When an image is pulled.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum PullPolicy {
    /// At every start of a pod.
    Always,
    /// When the node does not have it.
    #[default]
    IfNotPresent,
    /// Not at all: the node must have it.
    Never,
}

impl PullPolicy {
    /// As a container's `imagePullPolicy` has it.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Always => "Always",
            Self::IfNotPresent => "IfNotPresent",
            Self::Never => "Never",
        }
    }
}

/// The handling of outbound registrations on a standby.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum TrunkPolicy {
    /// Held back from standbys, given at promotion.
    #[default]
    ActiveOnly,
    /// The configuration stays as written, on every node.
    Untouched,
}

/// Whether a standby's Asterisk runs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum StandbyMode {
    /// It runs, fully booted, without its trunks.
    #[default]
    Hot,
    /// It is stopped, and started at promotion: half a second more without service, and nothing runs twice.
    Cold,
}
