//! `network.commands`: the user's commands that read and move an address through a vendor's API.

use std::path::PathBuf;

use k8s_openapi::api::core::v1::{EnvFromSource, EnvVar, ResourceRequirements, VolumeMount};
use kube::KubeSchema;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::asterisk::PullPolicy;
use crate::duration::ShortDuration;
use crate::pod_parts;

/// Name of the container that runs the commands.
pub const CONTAINER: &str = "commands";
/// How long a command may run, unless `timeout` is set.
pub const DEFAULT_TIMEOUT: ShortDuration = ShortDuration::from_millis(30_000);

/// Commands that keep an address at the active. No shell reads them. $(PBXHA_NAME) in them is replaced by the node's value.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, KubeSchema)]
#[serde(rename_all = "camelCase")]
#[x_kube(
    validation = Rule::new("!has(self.timeout) || (duration(self.timeout) >= duration('1s') && duration(self.timeout) <= duration('5m'))")
        .message("timeout is not between 1s and 5m: correct it, or leave it out")
)]
pub struct CommandsSpec {
    /// Program and arguments that tell where the address is; every node runs them. Without expect, the exit code 0 means at this node, and 7
    /// elsewhere. Any other code is a failure.
    #[schemars(length(min = 1, max = 64))]
    pub check: Vec<String>,
    /// What check prints when the address is at this node. Other output means elsewhere, and any exit code but 0 is a failure.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 1000))]
    pub expect: Option<String>,
    /// Program and arguments that bring the address to this node, wherever it is; only the active runs them.
    #[schemars(length(min = 1, max = 64))]
    pub take: Vec<String>,
    /// A command that runs longer (1s to 5m) is killed, and has failed. Default: 30s.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub timeout: Option<ShortDuration>,
    /// The container in which the commands run. It alone has their credentials.
    pub container: CommandsContainerSpec,
}

// Kubernetes' types do not derive it, though these hold no floating-point number.
impl Eq for CommandsSpec {}

/// The container `commands`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct CommandsContainerSpec {
    /// An image with the programs, such as the vendor's CLI. It needs no shell, and its entrypoint is not used.
    #[schemars(length(min = 1, max = 500))]
    pub image: String,
    /// When the image is pulled: Always, IfNotPresent or Never. Default: IfNotPresent.
    #[serde(default)]
    pub image_pull_policy: PullPolicy,
    /// Environment of the commands, such as a token from a Secret.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 100), transform = pod_parts::brief)]
    pub env: Vec<EnvVar>,
    /// Secrets and ConfigMaps whose entries all become environment variables.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 16), transform = pod_parts::brief)]
    pub env_from: Vec<EnvFromSource>,
    /// Where this container mounts volumes of spec.asterisk.volumes, such as a Secret with a key file.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 16), transform = pod_parts::brief)]
    pub volume_mounts: Vec<VolumeMount>,
    /// CPU and memory, over the defaults: an amount that is named here replaces the default, the others stay.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(transform = pod_parts::brief)]
    pub resources: Option<ResourceRequirements>,
}

/// `network.commands` in a sidecar's file.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct CommandsConfig {
    /// See [`CommandsSpec::check`].
    pub check: Vec<String>,
    /// See [`CommandsSpec::expect`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub expect: Option<String>,
    /// See [`CommandsSpec::take`].
    pub take: Vec<String>,
    /// See [`CommandsSpec::timeout`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub timeout: Option<ShortDuration>,
    /// Where `pbx-sidecar commands` listens, which then runs them. Left out: the sidecar runs them itself.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub socket: Option<PathBuf>,
}
