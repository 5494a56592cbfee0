//! The YAML file of a sidecar. In a pod the operator writes it (ConfigMap `<cluster>-sidecar`), on a bare host its owner does.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use serde::{Deserialize, Serialize};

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

/// Everything a sidecar is told. Unknown fields are refused.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct SidecarConfig {
    /// Name of the cluster.
    pub cluster: String,
    /// Name of this node, one of `nodes`. In a pod the environment's POD_NAME stands for it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node: Option<String>,
    /// All nodes, in the order of their seats.
    pub nodes: Vec<PeerConfig>,
    /// Heartbeats.
    pub heartbeat: HeartbeatConfig,
    /// When a standby takes over.
    #[serde(default)]
    pub failover: FailoverSpec,
    /// The handling of answered calls whose Asterisk has died.
    #[serde(default, skip_serializing_if = "CallsSpec::is_default")]
    pub calls: CallsSpec,
    /// When this node counts as sick.
    #[serde(default)]
    pub health: HealthSpec,
    /// Scheduled switchovers.
    #[serde(default)]
    pub drills: DrillSpec,
    /// On servers: backups by schedule. A pod reads them from the resource.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub backups: Option<BackupsSpec>,
    /// Webhooks and programs that are notified of events.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub hooks: Vec<HookSpec>,
    /// On servers: databases and other services that follow the role.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub services: Vec<RoleService>,
    /// Maintenance: monitoring continues, but the role does not move.
    #[serde(default)]
    pub paused: bool,
    /// This server has no Asterisk: it only votes, and is never made active.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub vote_only: bool,
    /// Where HTTP is served.
    #[serde(default = "default_http")]
    pub http: SocketAddr,
    /// Interfaces for clients.
    #[serde(default)]
    pub doors: DoorsConfig,
    /// Asterisk and its guard.
    pub asterisk: AsteriskConfig,
    /// The folder of the record: on tmpfs, and kept across a restart of the sidecar.
    #[serde(default = "default_record_dir")]
    pub record_dir: PathBuf,
    /// Floating addresses, and the fence that the kernel keeps around them. Left out: roles only, no address moves.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub network: Option<NetworkConfig>,
    /// Values that differ from node to node. Of the entries that match, the last wins.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub node_values: Vec<NodeValuesSpec>,
    /// The cluster's objects in Kubernetes: the witness, the seats and the traffic. Left out on bare hosts that have three nodes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub kubernetes: Option<KubernetesConfig>,
}

impl SidecarConfig {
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
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct PeerConfig {
    /// Its name; in a pod, the pod's.
    pub name: String,
    /// Address and port of its heartbeats. Left out in a pod: found by reading the pods.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub address: Option<SocketAddr>,
    /// Instead of `address`, where the nodes are joined by several links: one address on each.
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
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct LinkAddress {
    /// Name of the link, the same on all nodes.
    pub name: String,
    /// Address and port of the node's heartbeats on it.
    pub address: SocketAddr,
}

/// Heartbeats.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct HeartbeatConfig {
    /// Where they are received; not with `nodes[].addresses`. Default: port 6940 of all addresses.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub listen: Option<SocketAddr>,
    /// File with the cluster's key: at least 32 bytes, the same on all nodes. While it is changed, the new one is in a second file beside
    /// it, of the same name with `-next`.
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
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct AsteriskConfig {
    /// Socket of the guard.
    #[serde(default = "default_guard_socket")]
    pub guard_socket: PathBuf,
    /// The image's own configuration, such as a copy of /etc/asterisk.
    #[serde(default = "default_defaults_dir")]
    pub defaults_dir: PathBuf,
    /// Folders with the user's files; a later one wins.
    #[serde(default)]
    pub user_dirs: Vec<PathBuf>,
    /// On servers: a folder with all of Asterisk's files, of which the active's counts. It takes the place of `defaultsDir`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub managed_dir: Option<PathBuf>,
    /// Where the configuration that Asterisk reads is built; Asterisk is started with `-C <config_dir>/current/asterisk.conf`.
    #[serde(default = "default_config_dir")]
    pub config_dir: PathBuf,
    /// Outbound registrations.
    #[serde(default)]
    pub trunks: TrunkPolicy,
    /// Whether this Asterisk runs while the node stands by.
    #[serde(default)]
    pub standby: StandbyMode,
    /// Where the sidecar finds what Asterisk keeps in /var/spool/asterisk/voicemail. Default: there.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub voicemail_dir: Option<PathBuf>,
    /// Further folders whose files every node has, as Asterisk names them; the same on all nodes.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub copied_folders: Vec<PathBuf>,
    /// The rate at which this node fetches files from a peer, and voicemail in addition; 0: unlimited. Default: 32.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub copy_megabits_per_second: Option<u32>,
    /// How long this node keeps what was deleted on the active. Default: a day.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub trash_retention: Option<ShortDuration>,
    /// For how many days the call records of all nodes are kept; 0: none are collected. The same on all nodes. Default: for ever.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub call_record_retention_days: Option<u32>,
}

impl AsteriskConfig {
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
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct KubernetesConfig {
    /// Their namespace.
    pub namespace: String,
    /// The witness Lease.
    pub lease: String,
    /// The EndpointSlice of the active node. Left out on bare hosts.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub endpoint_slice: Option<EndpointSliceConfig>,
    /// A kubeconfig, on bare hosts. In a pod the ServiceAccount is used.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub kubeconfig: Option<PathBuf>,
}

/// The EndpointSlice of the active node: made by the operator, its endpoints written by the sidecars.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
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
