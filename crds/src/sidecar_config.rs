//! The YAML file of a sidecar. In a pod the operator writes it (ConfigMap `<cluster>-sidecar`), on a bare host its owner does.
//!
//! The comments of the fields are the table in docs/reference/standalone.md, and their links are relative to that page.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::asterisk::AsteriskSpec;
use crate::backups::BackupsSpec;
use crate::calls::CallsSpec;
use crate::cluster::{FailoverSpec, PortSpec, StandbyMode, TrunkPolicy};
use crate::duration::ShortDuration;
use crate::health::HealthSpec;
use crate::names;
use crate::node_values_spec::NodeValuesSpec;
use crate::role_services::RoleService;
use crate::sidecar_doors::DoorsConfig;
pub use crate::sidecar_network::{FenceConfig, FencedPorts, NetworkConfig, VipConfig};
use crate::switchover::{DrillSpec, HookSpec, LiveSettings};

/// In the schema, for a section whose fields another page of the manual has.
pub(crate) type Section = serde_json::Map<String, serde_json::Value>;

/// Everything a sidecar is told. Unknown fields are refused.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct SidecarConfig {
    /// Name of the cluster.
    pub cluster: String,
    /// Name of this node, one of `nodes`. In a pod the environment's POD_NAME stands for it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node: Option<String>,
    /// All nodes, 2 to 5, in the same order on all servers.
    pub nodes: Vec<PeerConfig>,
    /// Heartbeats.
    pub heartbeat: HeartbeatConfig,
    /// When a standby takes over, [as in a PbxCluster](fields.md#failover). See [timings](../timings.md), [suspension](../suspension.md) and
    /// [without a quorum](../failure_modes.md#quorum-loss-and-split-brain).
    #[serde(default)]
    #[schemars(with = "Section")]
    pub failover: FailoverSpec,
    /// What becomes of calls whose Asterisk has died, [as in a PbxCluster](fields.md#calls). Without this section none is recovered.
    #[serde(default, skip_serializing_if = "CallsSpec::is_default")]
    #[schemars(with = "Section")]
    pub calls: CallsSpec,
    /// When this node [counts as sick](../health.md), as in a PbxCluster.
    #[serde(default)]
    #[schemars(with = "Section")]
    pub health: HealthSpec,
    /// The zone of the schedules of backups and drills, such as `Europe/Vienna`; UTC if it is left out. Asterisk keeps the server's own.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub time_zone: Option<String>,
    /// [Scheduled switchovers](../switchover.md), as in a PbxCluster.
    #[serde(default)]
    #[schemars(with = "Section")]
    pub drills: DrillSpec,
    /// [Backups by schedule](../backup.md#back-up-by-schedule), with [its own fields for files](../backup.md#backups-by-schedule). A pod reads them from the resource.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Option<Section>")]
    pub backups: Option<BackupsSpec>,
    /// [Webhooks and programs](../hooks.md) that are notified of events, as in a PbxCluster.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(with = "Vec<Section>")]
    pub hooks: Vec<HookSpec>,
    /// Databases and other [services that follow the role](services.md).
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(with = "Vec<Section>")]
    pub services: Vec<RoleService>,
    /// Maintenance: monitoring continues, but the role does not move.
    #[serde(default)]
    pub paused: bool,
    /// This server has no Asterisk, and [only votes](#a-third-server-that-only-votes).
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub vote_only: bool,
    /// Where HTTP is served.
    #[serde(default = "default_http")]
    pub http: SocketAddr,
    /// [Interfaces for clients](interfaces.md), beside HTTP.
    #[serde(default)]
    #[schemars(with = "Section")]
    pub doors: DoorsConfig,
    /// Asterisk and its guard.
    pub asterisk: AsteriskConfig,
    /// Where the sidecar records each vote before it gives it. The folder must survive a restart of the sidecar. Keep it on tmpfs, since a busy disk would delay
    /// a failover; the sidecar warns otherwise.
    #[serde(default = "default_record_dir")]
    pub record_dir: PathBuf,
    /// Floating addresses, and the fence that the kernel keeps around them. It also serves [clouds, routed networks and two sites](../networks.md).
    /// Left out: roles only, no address moves.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub network: Option<NetworkConfig>,
    /// Values that differ from node to node, [as in a PbxCluster](fields.md#nodevalues). Of the entries that match, the last wins.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(with = "Vec<Section>")]
    pub node_values: Vec<NodeValuesSpec>,
    /// The cluster's objects in Kubernetes: the witness, the seats and the traffic. Left out on bare hosts that have three nodes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub kubernetes: Option<KubernetesConfig>,
}

impl SidecarConfig {
    /// Each error names a line, and what to change there.
    pub fn parse(text: &str) -> Result<Self, Vec<String>> {
        serde_yaml::from_str(text).map_err(|error| match crate::yaml_mistakes::find(text) {
            found if found.is_empty() => vec![error.to_string()],
            found => found,
        })
    }

    /// The file's settings that may change while the sidecar runs.
    pub fn live_settings(&self) -> LiveSettings {
        LiveSettings {
            paused: self.paused,
            mode: self.failover.mode,
            switchover: self.failover.switchover.clone(),
            drills: self.drills.clone(),
            health: self.health.clone(),
            hooks: self.hooks.clone(),
        }
    }
}

/// One node of the cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct PeerConfig {
    /// Its name; in a pod, the pod's.
    pub name: String,
    /// Address and port of its heartbeats. Left out in a pod: found by reading the pods.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub address: Option<SocketAddr>,
    /// Instead of `address`: one for each [link](#several-networks-between-the-servers).
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub addresses: Vec<LinkAddress>,
}

impl PeerConfig {
    /// Its heartbeat address on each link.
    pub fn heartbeat_addresses(&self) -> impl Iterator<Item = SocketAddr> + '_ {
        let of_links = self.addresses.iter().map(|link| link.address);
        self.address.into_iter().chain(of_links)
    }
}

/// A node's address on a link.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct LinkAddress {
    /// Name of the link, the same on all nodes.
    pub name: String,
    /// Address and port of the node's heartbeats on it.
    pub address: SocketAddr,
}

/// Heartbeats.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct HeartbeatConfig {
    /// Where the sidecar listens for its peers: heartbeats by UDP, [streams](interfaces.md#between-the-nodes) by TCP. Not with `nodes[].addresses`.
    /// Default: `0.0.0.0:6940`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub listen: Option<SocketAddr>,
    /// The cluster's key: at least 32 random bytes, the same on all nodes. It is [changed](../secrets.md) through a second file, whose name has
    /// `-next` appended.
    pub key_file: PathBuf,
}

impl HeartbeatConfig {
    /// Where they are received, without named links.
    pub fn listen(&self) -> SocketAddr {
        self.listen
            .unwrap_or_else(|| SocketAddr::from(([0, 0, 0, 0], names::HEARTBEAT_PORT)))
    }

    /// The port of a peer's heartbeats, when its address comes from its pod.
    pub fn peer_port(&self) -> u16 {
        match self.listen().port() {
            0 => names::HEARTBEAT_PORT,
            port => port,
        }
    }
}

/// Asterisk and its guard.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct AsteriskConfig {
    /// Socket of the guard.
    #[serde(default = "default_guard_socket")]
    pub guard_socket: PathBuf,
    /// Asterisk's own files, such as `/etc/asterisk`. Not read with `managedDir`.
    #[serde(default = "default_defaults_dir")]
    pub defaults_dir: PathBuf,
    /// Folders with your files, which must be the same on all servers. A later one wins, and all win over `managedDir`.
    #[serde(default)]
    pub user_dirs: Vec<PathBuf>,
    /// A folder with all of Asterisk's files. You [edit it on any server](../servers/configuration.md), and the others get a copy.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub managed_dir: Option<PathBuf>,
    /// Where the sidecar builds the files that Asterisk reads. Asterisk is started with `current/asterisk.conf` below it.
    #[serde(default = "default_config_dir")]
    pub config_dir: PathBuf,
    /// Whether [only the active registers](../phones.md#only-the-active-registers) with providers.
    #[serde(default)]
    pub trunks: TrunkPolicy,
    /// Whether this Asterisk runs while the node stands by: [cold standbys](../configuration.md#cold-standbys).
    #[serde(default)]
    pub standby: StandbyMode,
    /// Where the sidecar finds [voicemail](../replication.md#voicemail), if it sees that folder at another path than Asterisk. With `/x/var/spool/asterisk/voicemail`,
    /// it looks for all replicated folders below `/x`. Default: `/var/spool/asterisk/voicemail`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub voicemail_dir: Option<PathBuf>,
    /// Further folders to replicate, besides [recordings](../replication.md#recordings-and-other-files): paths as Asterisk sees them, the same on all nodes.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub copied_folders: Vec<PathBuf>,
    /// The [rate](../replication.md#order-and-rate) at which this node fetches files, and voicemail on top of that; 0: unlimited. Default: 32.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub copy_megabits_per_second: Option<u32>,
    /// How long this node keeps [what was deleted on the active](../backup.md#the-trash); `0s`: not at all. Default: `24h`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub trash_retention: Option<ShortDuration>,
    /// For how many days the [call records](../call_records.md) of all nodes are kept; 0: none are collected. The same on all nodes. Default: for ever.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub call_record_retention_days: Option<u32>,
}

impl AsteriskConfig {
    /// The settings of a resource, with the default paths.
    pub fn of(spec: &AsteriskSpec) -> Self {
        Self {
            guard_socket: default_guard_socket(),
            defaults_dir: default_defaults_dir(),
            user_dirs: Vec::new(),
            managed_dir: None,
            config_dir: default_config_dir(),
            trunks: spec.trunks,
            standby: spec.standby,
            voicemail_dir: None,
            copied_folders: spec.copied_folders.iter().map(Into::into).collect(),
            copy_megabits_per_second: spec.copy_megabits_per_second.map(i32::unsigned_abs),
            trash_retention: spec.trash_retention,
            call_record_retention_days: spec.call_record_retention_days.map(i32::unsigned_abs),
        }
    }

    /// Where the sidecar finds the root folder of the file system that Asterisk sees.
    pub fn file_system(&self) -> PathBuf {
        let voicemail = self.voicemail_folder();
        let is_usual = voicemail.ends_with("var/spool/asterisk/voicemail");
        let root = voicemail.ancestors().nth(4).filter(|_| is_usual);
        root.unwrap_or(Path::new("/")).to_owned()
    }

    /// Where the versions of `managed_dir` are.
    pub fn versions_folder(&self) -> PathBuf {
        self.file_system().join(&crate::managed_dir::VERSIONS[1..])
    }

    /// An empty file on a server. Its time is when that server's data was last known to be current, to a minute.
    pub fn current_at_file(&self) -> PathBuf {
        self.file_system()
            .join("var/lib/asterisk/pbx-ha-current-at")
    }

    /// How long deleted items stay in the trash.
    pub fn trash_retention(&self) -> Duration {
        self.trash_retention
            .map_or(Duration::from_hours(24), ShortDuration::get)
    }

    /// Where voicemail is.
    pub fn voicemail_folder(&self) -> PathBuf {
        let usual = || PathBuf::from("/var/spool/asterisk/voicemail");
        self.voicemail_dir.clone().unwrap_or_else(usual)
    }
}

/// The cluster's objects in Kubernetes.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct KubernetesConfig {
    /// Their namespace.
    pub namespace: String,
    /// The witness Lease.
    pub lease: String,
    /// The EndpointSlice of the active node, which the operator names for pods.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Option<Section>")]
    pub endpoint_slice: Option<EndpointSliceConfig>,
    /// A kubeconfig, on bare hosts. In a pod the ServiceAccount is used.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub kubeconfig: Option<PathBuf>,
}

/// The EndpointSlice of the active node: made by the operator, its endpoints written by the sidecars.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct EndpointSliceConfig {
    /// Its name.
    pub name: String,
    /// The ports, as the operator wrote them.
    pub ports: Vec<PortSpec>,
}

fn default_http() -> SocketAddr {
    SocketAddr::from(([0, 0, 0, 0], names::HTTP_PORT))
}
fn default_record_dir() -> PathBuf {
    "/run/pbx-ha/record".into()
}
fn default_guard_socket() -> PathBuf {
    "/run/pbx-ha/guard.sock".into()
}
fn default_defaults_dir() -> PathBuf {
    "/run/pbx-ha/defaults".into()
}
fn default_config_dir() -> PathBuf {
    "/run/pbx-ha/config".into()
}
