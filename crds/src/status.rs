//! The resource's status. It has only values that seldom change (I4): calls, scores and round-trip times are in HTTP and metrics.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::{Condition, Time};
use kube::KubeSchema;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::Cause;
use crate::Reason;
use crate::asterisk_exit::AsteriskExit;
use crate::backups::BackupsStatus;
use crate::copies::{CopyStatus, DataProblemStatus};
use crate::data_holders::DataStatus;
use crate::health::{HealthLevel, HealthStatus};
use crate::problem::Problem;
use crate::rollout::UpgradeState;
use crate::switchover::SwitchoverStatus;
use crate::timing::DeadtimeStatus;

/// The cluster's state, as the operator has observed it.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, KubeSchema)]
#[serde(rename_all = "camelCase")]
// kstatus takes a resource without a status for finished, so the API server supplies one that is about no generation.
#[schemars(extend("default" = {"observedGeneration": 0}))]
pub struct PbxClusterStatus {
    /// The generation of the spec that this status is about; 0 until the operator has seen the resource.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub observed_generation: Option<i64>,
    /// Namespace and Lease of the operator that has written this. The status is current only while that Lease is renewed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub operator: Option<String>,
    /// Healthy, or in a word what is wrong or awaited: the column STATUS.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub summary: Option<String>,
    /// Where phones reach the cluster: its oldest floating address, or that of its Service. Of a NodePort, only the port.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub address: Option<String>,
    /// Nodes that serve or could take over, of all, such as 2/2.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ready_nodes: Option<String>,
    /// The node that serves; empty while none does.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub active: Option<String>,
    /// Since when it serves.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub active_since: Option<Time>,
    /// Grows with every promotion.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub epoch: Option<i64>,
    /// Standbys that could take over now, of those configured, such as 1/1.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ready: Option<String>,
    /// Nodes that have a pod, as `kubectl scale` and autoscalers count them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replicas: Option<i32>,
    /// The label selector of the pods, for the scale subresource.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub selector: Option<String>,
    /// What is wrong or awaited, in a word: why the cluster is not Ready, or else a warning. Empty while all is well.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub problem: Option<String>,
    /// Why the active changed last.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_cause: Option<Cause>,
    /// Asterisk's version on the active node.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub version: Option<String>,
    /// Hash of the configuration in effect on the active; while no node serves, the last such hash. It changes once the active has loaded a changed file.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub config_hash: Option<String>,
    /// Level of the active node's health.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub health: Option<HealthLevel>,
    /// The deadtime that the active uses now, and what has lengthened it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub deadtime: Option<DeadtimeStatus>,
    /// The planned move that is under way, or the last one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub switchover: Option<SwitchoverStatus>,
    /// Nodes that get the role only in a failover or on request: a rollout is about to replace them, or their machine is being deleted or is
    /// excluded from load balancers.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub avoided: Vec<String>,
    /// Only while an upgrade of pbx-ha has pods to replace: Waiting, Rolling, or Stuck, which keeps further clusters from beginning.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub upgrade: Option<UpgradeState>,
    /// Which pods have the data, once a node has served.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub data: Option<DataStatus>,
    /// The last good backup and the problems of backups, while spec.backups is set.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub backups: Option<BackupsStatus>,
    /// Available: a node serves. Redundant: a standby could take over. Progressing: something is being made or rolled.
    /// Ready: all nodes run as the spec asks; while they do not, Reconciling or Stalled is there too, as kstatus defines them.
    /// HeartbeatKeyRotated, while the Secret with the heartbeat key has two: the old one is refused.
    /// DataLost, DataAway, ClaimDeleted, OnlyCopy and DataNotCopied: warnings about the data, only while they are True. Likewise BackupOverdue,
    /// BackupFailed, and the other warnings of `status.backups`, SecretMissing and MachineAvoided.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[x_kube(merge_strategy = ListMerge::Map(vec!["type".into()]))]
    pub conditions: Vec<Condition>,
    /// The nodes, by name.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[x_kube(merge_strategy = ListMerge::Map(vec!["name".into()]))]
    pub nodes: Vec<NodeStatus>,
    /// The newest 20 changes of the active, newest first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[x_kube(merge_strategy = ListMerge::Map(vec!["epoch".into()]))]
    pub failover_history: Vec<FailoverRecord>,
    /// The newest 20 times that an active's Asterisk was suspended, newest first. They are no failovers.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub suspensions: Vec<crate::suspension::SuspensionRecord>,
    /// Counts since the cluster was made. They never go back.
    #[serde(default)]
    pub counts: ClusterCounts,
    /// The witness Lease as the operator made it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub witness: Option<WitnessStatus>,
}

/// One node.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, KubeSchema)]
#[serde(rename_all = "camelCase")]
pub struct NodeStatus {
    /// Name of the node: its pod's.
    pub name: String,
    /// active serves; standby is alive and does not; dead does not answer, or its Asterisk cannot run.
    pub state: NodeState,
    /// The state in one word: Serving, NoSip, Stalled, Ready, Cold, Copying, AwaitingDatabase, Draining, Starting, Quarantined, Restarting, Suspended, ShuttingDown, Leaving, Hibernated, AsteriskDown, Alone, Silent, NoPod, NotSeen, Unreachable.
    pub detail: String,
    /// Since when it is in this state.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub since: Option<Time>,
    /// The highest epoch that it has seen.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub epoch: Option<i64>,
    /// Its address.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub address: Option<String>,
    /// The Kubernetes node it runs on.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node_name: Option<String>,
    /// Its Asterisk.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub asterisk: Option<AsteriskStatus>,
    /// Its health.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub health: Option<HealthStatus>,
    /// Of a standby: its copies of the active's registrations, AstDB, voicemail and files.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[x_kube(merge_strategy = ListMerge::Map(vec!["name".into()]))]
    pub copies: Vec<CopyStatus>,
    /// What is skipped, set aside, missing or old in its data.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[x_kube(merge_strategy = ListMerge::Map(vec!["name".into(), "reason".into()]))]
    pub data_problems: Vec<DataProblemStatus>,
    /// The network paths to its peers.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[x_kube(merge_strategy = ListMerge::Map(vec!["name".into()]))]
    pub links: Vec<LinkStatus>,
    /// Why it became, or ceased to be, active last.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_cause: Option<Cause>,
    /// The node's counts since the cluster was created.
    #[serde(default)]
    pub counts: NodeCounts,
}

impl NodeStatus {
    /// Whether it is dead because not even its sidecar answers.
    pub fn is_absent(&self) -> bool {
        self.state == NodeState::Dead && self.asterisk.is_none()
    }
}

/// How a node is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum NodeState {
    /// Serves.
    Active,
    /// Is alive, and does not serve.
    Standby,
    /// Does not answer, or its Asterisk cannot run.
    Dead,
}

impl NodeState {
    /// As it stands in status and metrics.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Active => "active",
            Self::Standby => "standby",
            Self::Dead => "dead",
        }
    }
}

/// Asterisk on a node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct AsteriskStatus {
    /// Stopped, Starting or Running (fully booted).
    pub state: AsteriskState,
    /// Its version, once it runs.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub version: Option<String>,
    /// Its last end that the sidecar had not ordered, since the sidecar started.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_exit: Option<AsteriskExit>,
    /// What it lacks for features that are in use: each with the feature that it costs, and the cure.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub missing: Vec<String>,
}

/// [`PbxClusterStatus::summary`] while nothing is wrong or awaited.
pub const HEALTHY: &str = "Healthy";

/// The reason of all conditions, and the detail of all nodes, while `spec.hibernate` has stopped the pods.
pub const HIBERNATED: &str = "Hibernated";

/// How a sentence of [`AsteriskStatus::missing`] says that calls are not tracked.
pub const CALLS_NOT_TRACKED: &str =
    "calls are not tracked, and a failover neither recovers nor ends them";

/// The sentence of [`AsteriskStatus::missing`] with [`CALLS_NOT_TRACKED`], if there is one.
pub fn untracked_calls(missing: &[String]) -> Option<&String> {
    missing.iter().find(|it| it.contains(CALLS_NOT_TRACKED))
}

impl AsteriskStatus {
    /// All that Asterisk on `node` lacks, as a warning for an Event.
    pub fn problem(&self, node: &str) -> Option<Problem> {
        (!self.missing.is_empty()).then(|| Problem {
            reason: Reason::AsteriskIncomplete,
            message: format!("Asterisk on {node}: {}", self.missing.join("; ")),
        })
    }
}

/// Whether Asterisk runs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize, JsonSchema)]
pub enum AsteriskState {
    /// No process.
    #[default]
    Stopped,
    /// A process that is not yet fully booted.
    Starting,
    /// Fully booted.
    Running,
}

/// A network path from a node to a peer.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct LinkStatus {
    /// The peer; on a host with several links, peer/link.
    pub name: String,
    /// Up: heard within warntime.
    pub state: LinkState,
}

impl LinkStatus {
    /// The peer that it leads to.
    pub fn peer(&self) -> &str {
        self.name.split('/').next().unwrap_or_default()
    }
}

/// Whether a link carries heartbeats.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize, JsonSchema)]
pub enum LinkState {
    /// Heard within warntime.
    Up,
    /// Silent for warntime or longer.
    Down,
}

/// A node's counts. They only grow.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct NodeCounts {
    /// Times it became active.
    pub promotions: u64,
    /// Times it ceased to be active.
    pub demotions: u64,
    /// Times it was replaced unplanned.
    pub failovers: u64,
    /// Times it was replaced as planned.
    pub switchovers: u64,
    /// Times its Asterisk was started again in place.
    pub asterisk_restarts: u64,
    /// Moves that were suppressed.
    pub suppressed: u64,
    /// Times it was replaced by a drill.
    pub drills: u64,
}

/// Counts of a cluster. They grow only.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct ClusterCounts {
    /// Unplanned moves.
    pub failovers: u64,
    /// Planned moves.
    pub switchovers: u64,
    /// Moves that were suppressed.
    pub suppressed: u64,
    /// Planned moves that were drills.
    pub drills: u64,
    /// Changes up to this epoch are in the counts, whether or not they still stand in the history.
    pub through_epoch: i64,
}

/// One change of the active.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct FailoverRecord {
    /// The epoch that this change began. It identifies the change.
    pub epoch: i64,
    /// Time of the change.
    pub time: Time,
    /// The node that was active before; empty at the first start.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub from: Option<String>,
    /// The node that became active.
    pub to: String,
    /// Cause of the change.
    pub cause: Cause,
    /// Whether it was planned.
    pub planned: bool,
    /// Milliseconds from the cause to the decision.
    pub detection_ms: i64,
    /// Milliseconds from the decision until the new node could serve.
    pub promotion_ms: i64,
    /// Milliseconds from then until the traffic was pointed here.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub traffic_ms: Option<i64>,
    /// Answered calls that were up when the previous active stopped. Omitted if none is known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub calls_before: Option<u32>,
    /// Calls that continue on the new active.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub calls_recovered: Option<u32>,
    /// Calls that were lost; their phones are notified.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub calls_lost: Option<u32>,
    /// Unanswered calls, and recovered ones with one-way audio. Omitted if there were none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub call_outcomes: Option<crate::calls::CallOutcomes>,
    /// With cause AsteriskExited: how the previous active's Asterisk ended, if its sidecar could tell.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub exit: Option<AsteriskExit>,
    /// A person had told the node to serve without a majority. Only on servers, so the resource lacks it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    #[schemars(skip)]
    pub forced: bool,
}

/// The witness Lease as the operator made it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct WitnessStatus {
    /// Name of the Lease.
    pub lease: String,
    /// UID of the PbxCluster for which this was written. Another one shows a status that was restored from a backup.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cluster_uid: Option<String>,
    /// UID of the occupant (pod) of each seat, as last read from the Lease; empty: nobody.
    #[serde(default)]
    pub seats: Vec<String>,
    /// The number of seats is being changed: the Lease may not have it yet, or was recreated during the change.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub resizing: bool,
    /// Seats whose occupant was asked to leave for good.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub requested: Vec<u8>,
    /// The Kubernetes node of each occupant, as last seen: the loss of that node proves the occupant's death.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub node_names: Vec<String>,
    /// The machine of each occupant, once its Kubernetes node has shown the boot in which the occupant votes: another boot of the
    /// same machine proves the occupant's death.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub machines: Vec<MachineStatus>,
}

/// A machine, in one boot. Empty while it is not known.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct MachineStatus {
    /// UID of the Kubernetes node.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub node_uid: String,
    /// The machine's own UUID, as the node reports it.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub system_uuid: String,
    /// The boot.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub boot_id: String,
}
