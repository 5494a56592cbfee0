//! The `PbxCluster` resource: what the user asks for. Every description here is the manual (`kubectl explain pbx`).

use kube::{CustomResource, KubeSchema};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::address_commands::CommandsSpec;
pub use crate::asterisk::{AsteriskSpec, PullPolicy, StandbyMode, TrunkPolicy, ZoneSpread};
use crate::backups::BackupsSpec;
use crate::calls::CallsSpec;
use crate::doors::DoorsSpec;
use crate::duration::ShortDuration;
pub use crate::files::ConfigSource;
use crate::health::HealthSpec;
use crate::network::{FenceSpec, HealthCheckSpec, NetworkMode, RouteSpec, VipSpec};
use crate::network_policy::NetworkPolicySpec;
use crate::node_values_spec::NodeValuesSpec;
use crate::rollout::RolloutSpec;
pub use crate::service::{PortSpec, Protocol, ServiceSpec, ServiceType, TrafficPolicy};
use crate::status::PbxClusterStatus;
use crate::switchover::{DrillSpec, FailoverMode, HookSpec, LiveSettings, SwitchoverSpec};

/// A highly available Asterisk: one active node, the others standing by.
///
/// Each node is a pod with Asterisk and a sidecar. The sidecars decide by a quorum lease which node is active;
/// at most one is, whatever fails. With an even number of nodes a Lease object breaks the tie.
#[derive(CustomResource, Clone, Debug, PartialEq, Serialize, Deserialize, KubeSchema)]
#[kube(
    group = "pbxha.dev",
    version = "v1alpha1",
    kind = "PbxCluster",
    plural = "pbxclusters",
    shortname = "pbx",
    shortname = "pbxc",
    category = "all",
    namespaced,
    status = "PbxClusterStatus",
    scale(spec_replicas_path = ".spec.nodes", status_replicas_path = ".status.replicas", label_selector_path = ".status.selector"),
    derive = "PartialEq",
    doc = "A highly available Asterisk: one active node, the others standing by.",
    validation = Rule::new("self.metadata.name.size() <= 40").message("the name is longer than 40 characters: shorten it, since the names of pods and objects are made from it"),
    validation = Rule::new("!self.metadata.name.contains('.')").message("the name contains a dot: use letters, digits and '-', since pods' host names are made from it"),
    validation = Rule::new("oldSelf.hasValue() || self.spec.network.mode == 'Host' || !self.metadata.name.matches('^[0-9]')").optional_old_self(true).message("the name begins with a digit, which Kubernetes refuses for the Service of the same name: begin it with a letter"),
    validation = Rule::new("!has(self.spec.network.keepService) || !self.spec.network.keepService || !self.metadata.name.matches('^[0-9]')").message("the name begins with a digit, which Kubernetes refuses for the Service of keepService: make a cluster whose name begins with a letter"),
    validation = Rule::new("self.spec.nodes % 2 != 0 || duration(self.spec.failover.deadtime) - duration(self.spec.failover.warntime) >= duration('350ms')").message("with an even number of nodes deadtime must be at least 350ms above warntime, the time to take the witness: raise deadtime, lower warntime, or use 3 or 5 nodes"),
    validation = Rule::new("self.spec.network.mode == 'Host' || duration(self.spec.failover.deadtime) >= duration('80ms')").message("deadtime is below 80ms, which only the floating addresses of network.mode Host allow: raise deadtime"),
    validation = Rule::new("!has(self.spec.calls) || self.spec.calls.recover || (self.spec.failover.switchover.strategy != 'Move' && (!has(self.spec.drills.strategy) || self.spec.drills.strategy != 'Move'))").message("the strategy Move takes calls along by calls.recover: set that to true, or choose another strategy"),
    validation = Rule::new("self.spec.network.mode != 'Host' || !has(self.spec.asterisk.podSecurityContext) || has(self.spec.asterisk.podSecurityContext.runAsUser)").message("with network.mode Host the sidecar must know Asterisk's user: set asterisk.podSecurityContext.runAsUser"),
    validation = Rule::new("!has(self.spec.rollout) || !has(self.spec.rollout.strategy) || self.spec.rollout.strategy != 'Move' || !has(self.spec.calls) || self.spec.calls.recover").message("rollout.strategy Move takes calls along by calls.recover: set that to true, or choose another strategy"),
    validation = Rule::new("!has(self.spec.calls) || !has(self.spec.calls.applications) || size(self.spec.calls.applications) == 0 || (has(self.spec.doors) && ((has(self.spec.doors.ari) && self.spec.doors.ari.enabled) || (has(self.spec.doors.webrtc) && self.spec.doors.webrtc.enabled && has(self.spec.doors.webrtc.paths))))").message("calls.applications needs programs that connect through the sidecar: set doors.ari.enabled"),
    printcolumn(name = "Status", type_ = "string", json_path = ".status.summary", description = "Healthy, or in a word what is wrong or awaited"),
    printcolumn(name = "Active", type_ = "string", json_path = ".status.active", description = "The node that serves"),
    printcolumn(name = "Nodes", type_ = "string", json_path = ".status.readyNodes", description = "Nodes that serve or could take over, of all"),
    printcolumn(name = "Address", type_ = "string", json_path = ".status.address", description = "Where phones reach the cluster"),
    printcolumn(name = "Failovers", type_ = "integer", json_path = ".status.counts.failovers", description = "Unplanned moves since the cluster was made"),
    printcolumn(name = "Last-Cause", type_ = "string", json_path = ".status.lastCause", description = "Why the active changed last"),
    printcolumn(name = "Since", type_ = "date", json_path = ".status.activeSince", description = "How long this node has been active"),
    printcolumn(name = "Age", type_ = "date", json_path = ".metadata.creationTimestamp"),
    printcolumn(name = "Ready", type_ = "string", json_path = ".status.ready", priority = "1", description = "Standbys that could take over, of those configured"),
    printcolumn(name = "Epoch", type_ = "integer", json_path = ".status.epoch", priority = "1", description = "Grows with every promotion"),
    printcolumn(name = "Paused", type_ = "boolean", json_path = ".spec.paused", priority = "1", description = "Maintenance: nothing moves by itself"),
    printcolumn(name = "Health", type_ = "string", json_path = ".status.health", priority = "1", description = "Level of the active node's health"),
    printcolumn(name = "Version", type_ = "string", json_path = ".status.version", priority = "1", description = "Asterisk's version on the active"),
    printcolumn(name = "Problem", type_ = "string", json_path = ".status.problem", priority = "1", description = "What is wrong or awaited, in a word")
)]
#[serde(rename_all = "camelCase")]
pub struct PbxClusterSpec {
    /// Number of nodes (pods), 2 to 5. With 2 or 4 a Lease object is the deciding vote, with 3 or 5 the nodes alone decide.
    /// It can be changed between 2 and 3, and between 4 and 5, while the cluster serves; other sizes need a new cluster.
    #[serde(default = "default_nodes")]
    #[schemars(range(min = 2, max = 5))]
    #[x_kube(validation = Rule::new("self + (self + 1) % 2 == oldSelf + (oldSelf + 1) % 2").message("nodes can be changed between 2 and 3, and between 4 and 5: for another size make a new PbxCluster and move the phones to it"))]
    pub nodes: u8,
    /// Asterisk itself: image, configuration and placement.
    pub asterisk: AsteriskSpec,
    /// How phones and trunks reach the active node.
    #[serde(default)]
    pub network: NetworkSpec,
    /// Values that differ from node to node, for Asterisk's files and network.commands. Of the entries that match a node, the last wins.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 64))]
    pub node_values: Vec<NodeValuesSpec>,
    /// A name such as Europe/Vienna: Asterisk's local time, as for GotoIfTime, voicemail and call records, and that of the schedules of backups and drills.
    /// A change replaces the pods one after the other. Default: UTC.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 64))]
    pub time_zone: Option<String>,
    /// When a standby takes over.
    #[serde(default)]
    pub failover: FailoverSpec,
    /// The handling of answered calls whose Asterisk has died. Default: they are recovered.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub calls: Option<CallsSpec>,
    /// When a node counts as sick. A change is applied at once.
    #[serde(default)]
    #[schemars(transform = without_default)]
    pub health: HealthSpec,
    /// Switchovers by schedule, which prove that the standby can take over.
    #[serde(default)]
    pub drills: DrillSpec,
    /// Backups by schedule, and a new cluster's start from one. A change is applied at once, except that of secretName or claimName. Default: none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub backups: Option<BackupsSpec>,
    /// How the pods are replaced, after a change of the spec or an upgrade of pbx-ha. A change is applied at once.
    #[serde(default, skip_serializing_if = "RolloutSpec::is_default")]
    pub rollout: RolloutSpec,
    /// Web servers and programs that are told of promotions, failovers and other events. A change is applied at once.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 16))]
    #[x_kube(merge_strategy = ListMerge::Map(vec!["name".into()]))]
    pub hooks: Vec<HookSpec>,
    /// Maintenance: the role stays where it is, whatever fails, switchovers and drills are refused, and rollouts wait. An Asterisk that ends is started
    /// again in place. A change is applied at once. Default: false.
    #[serde(default)]
    pub paused: bool,
    /// Stops all pods, and with them the telephone system; false starts them again. Without volumes that is refused, unless the annotation
    /// pbxha.dev/accept-data-loss is `hibernate`. Default: false.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub hibernate: bool,
    /// Interfaces for other programs: status, events and actions, AMI, ARI, WebRTC phones.
    #[serde(default)]
    #[schemars(transform = without_default)]
    pub doors: DoorsSpec,
}

impl PbxClusterSpec {
    /// `calls`, or its default. A default in the schema would reach every stored cluster before its operator is upgraded.
    pub fn calls(&self) -> CallsSpec {
        self.calls.clone().unwrap_or(CallsSpec {
            recover: true,
            ..CallsSpec::default()
        })
    }
}

impl LiveSettings {
    /// The settings in the resource's spec.
    pub fn of(spec: &PbxClusterSpec) -> Self {
        Self {
            paused: spec.paused,
            mode: spec.failover.mode,
            switchover: spec.failover.switchover.clone(),
            drills: spec.drills.clone(),
            health: spec.health.clone(),
            hooks: spec.hooks.clone(),
        }
    }
}

/// With a default in the schema, the API server would add the whole section to what the owner wrote.
fn without_default(schema: &mut schemars::Schema) {
    schema.remove("default");
}

fn default_nodes() -> u8 {
    2
}

/// How phones and trunks reach the active node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, KubeSchema)]
#[serde(rename_all = "camelCase")]
#[x_kube(
    validation = Rule::new("self.mode == oldSelf.mode").message("network.mode cannot be changed: run `kubectl pbx backup`, `kubectl delete pbx NAME --cascade=foreground`, and apply this again. Calls end. The volumes and their data stay; with storage.ephemeral, then run `kubectl pbx restore FILE`"),
    validation = Rule::new("self.mode != 'Host' || (has(self.vip) && self.vip.size() > 0) || (has(self.fence) && has(self.fence.ports) && self.fence.ports.size() > 0)").message("mode Host has no floating address and no fenced port: add vip with an address, or fence.ports for SIP and RTP, or use mode Pod"),
    validation = Rule::new("self.mode == 'Host' || !(has(self.waitForTraffic) || has(self.healthCheck) || has(self.route))").message("waitForTraffic, healthCheck and route need mode Host: set mode to Host, or leave them out"),
    validation = Rule::new("!has(self.route) || (has(self.vip) && self.vip.exists(one, has(one.routed) && one.routed))").message("route has no routed address: set routed to true in vip, or leave route out"),
    validation = Rule::new("self.mode == 'Host' || !has(self.commands)").message("commands need mode Host: set mode to Host, or leave them out"),
    validation = Rule::new("!has(self.route) || !has(self.vip) || self.vip.all(one, has(one.interface) || !one.address.contains(':'))").message("the route to an IPv6 address needs an interface: name the one towards the router in vip"),
    validation = Rule::new("!has(self.waitForTraffic) || (duration(self.waitForTraffic) >= duration('1s') && duration(self.waitForTraffic) <= duration('5m'))").message("waitForTraffic is not between 1s and 5m: correct it, or leave it out"),
    validation = Rule::new("self.mode == 'Host' || ((!has(self.vip) || self.vip.size() == 0) && !has(self.fence))").message("vip and fence need mode Host: set mode to Host, or leave them out"),
    validation = Rule::new("self.mode == 'Host' || !has(self.keepService) || !self.keepService").message("keepService needs mode Host: leave it out, since mode Pod always has the Service"),
    validation = Rule::new("!has(self.keepService) || !self.keepService || !has(self.vip) || self.vip.size() == 0 || (self.service.type == 'LoadBalancer' && self.vip.exists(vip, has(vip.routed) && vip.routed))").message("with keepService and vip, the Service's load balancer announces the floating address: set service.type to LoadBalancer, and routed to true for that address"),
    validation = Rule::new("self.mode != 'Host' || !has(self.policy)").message("a NetworkPolicy does not apply to pods on their machine's network: leave policy out with mode Host, and use the machines' firewall")
)]
pub struct NetworkSpec {
    /// Pod: phones use the Service. Host: phones use the machines' own network. It cannot be changed once the
    /// cluster is made.
    #[serde(default)]
    pub mode: NetworkMode,
    /// The Service, named like the cluster, whose one endpoint is the active node. With mode Host there is none, unless keepService is set; programs then
    /// have the Service NAME-clients.
    #[serde(default)]
    pub service: ServiceSpec,
    /// Makes the Service in mode Host too, with the active's machine as its endpoint. With vip, it has none of Asterisk's ports, and only makes a load
    /// balancer such as MetalLB announce the routed address from that machine. A change replaces the pods. Default: false.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub keep_service: bool,
    /// The addresses that are always at the active node; all of them move together. Mode Host only.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 8))]
    pub vip: Vec<VipSpec>,
    /// Ports that a standby's machine answers at none of its addresses. Mode Host only.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub fence: Option<FenceSpec>,
    /// Where the address takes seconds to move: a new active recovers calls, registers trunks and renews subscriptions when the first traffic has
    /// arrived, or after this time (1s to 5m). Mode Host only. Default: at once.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub wait_for_traffic: Option<ShortDuration>,
    /// A health URL for load balancers and DNS services. Mode Host only. Default: none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub health_check: Option<HealthCheckSpec>,
    /// A kernel route to each routed address on the active's machine, for BIRD or FRR to export; `{}` turns it on. Mode Host only. Default: none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub route: Option<RouteSpec>,
    /// Commands that keep an address at the active through a vendor's API, such as an Elastic IP. With them waitForTraffic is 60s unless it is
    /// set. Mode Host only. Default: none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub commands: Option<CommandsSpec>,
    /// A NetworkPolicy that closes the ports of pbx-ha itself (heartbeats, HTTP, AMI) to strangers; `{}` turns it on. SIP, RTP and all other
    /// ports stay open. A change is applied at once. Mode Pod only. Default: none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub policy: Option<NetworkPolicySpec>,
}

impl NetworkSpec {
    /// Whether the cluster has a Service and its EndpointSlice.
    pub fn has_service(&self) -> bool {
        self.mode == NetworkMode::Pod || self.keep_service
    }

    /// The ports of the Service and its slice. kube-proxy sends a Service's ports to the machine's own address, where an Asterisk that is bound to a
    /// floating address does not listen. Such a Service must have a port all the same, and gets that of the discard protocol (RFC 863).
    pub fn service_ports(&self) -> Vec<PortSpec> {
        if self.vip.is_empty() {
            return self.service.ports.clone();
        }
        vec![PortSpec {
            name: "discard".into(),
            port: 9,
            protocol: Protocol::Tcp,
            target_port: None,
            node_port: None,
        }]
    }
}

/// When a standby takes over. The times have the names of Linux-HA's.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, KubeSchema)]
#[serde(rename_all = "camelCase")]
#[x_kube(
    validation = Rule::new("duration(self.keepalive) >= duration('5ms')").message("keepalive is below 5ms: raise it"),
    validation = Rule::new("duration(self.keepalive) + duration(self.keepalive) <= duration(self.warntime)").message("warntime is below twice keepalive: raise warntime, or lower keepalive"),
    validation = Rule::new("duration(self.warntime) + duration(self.warntime) <= duration(self.deadtime)").message("deadtime is below twice warntime: raise deadtime, or lower warntime"),
    validation = Rule::new("duration(self.deadtime) >= duration('30ms')").message("deadtime is below 30ms: raise it"),
    validation = Rule::new("duration(self.deadtime) <= duration('60s')").message("deadtime is above 60s: lower it"),
    validation = Rule::new("!has(self.maxDeadtime) || duration(self.deadtime) <= duration(self.maxDeadtime)").message("maxDeadtime is below deadtime: raise maxDeadtime, or lower deadtime"),
    validation = Rule::new("!has(self.maxDeadtime) || duration(self.maxDeadtime) <= duration('60s')").message("maxDeadtime is above 60s: lower it"),
    validation = Rule::new("duration(self.deadtime) <= duration(self.initdead)").message("initdead is below deadtime: raise initdead, or lower deadtime")
)]
pub struct FailoverSpec {
    /// How often each node sends a heartbeat, at least 5ms. Default: 100ms.
    #[serde(default = "default_keepalive")]
    pub keepalive: ShortDuration,
    /// After this silence of the active the others prepare to take over, at least twice keepalive. Default: 400ms.
    #[serde(default = "default_warntime")]
    pub warntime: ShortDuration,
    /// An active that is silent for this long is replaced, at least twice warntime. The cluster lengthens it while machines or links stall. Default: 800ms.
    #[serde(default = "default_deadtime")]
    pub deadtime: ShortDuration,
    /// The longest that deadtime becomes, at most 60s. The value of deadtime pins it. Default: 10s, or deadtime if that is longer.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub max_deadtime: Option<ShortDuration>,
    /// How long the status shows a node that was never heard as starting, and not as dead; at least deadtime. Default: 30s.
    #[serde(default = "default_initdead")]
    pub initdead: ShortDuration,
    /// The active node's behaviour after it has lost the majority of votes. Demote: it stops in time, so at most one node ever serves.
    /// Continue: it serves on. Then two nodes can serve at the same time, until they hear each other and the one that was promoted first
    /// stops. Default: Demote.
    #[serde(default)]
    pub on_quorum_loss: OnQuorumLoss,
    /// Name of the node (such as office-0) that takes the role back whenever it can. Default: none; the role stays where it is.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 63))]
    pub preferred_node: Option<String>,
    /// Automatic: after a failure a standby takes over. Manual: the role stays until somebody moves it, and an Asterisk that has ended is
    /// started again in place. A change is applied at once. Default: Automatic.
    #[serde(default)]
    pub mode: FailoverMode,
    /// How planned moves treat calls. A change is applied at once, and replaces the pods if it changes their termination grace period.
    #[serde(default)]
    pub switchover: SwitchoverSpec,
    /// Where moving the traffic is slow: an Asterisk that has died is started again on its node, and only a second death within five minutes moves
    /// the role. Default: false.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub restart_in_place: bool,
    /// An active that loses the majority suspends its Asterisk for up to this long, and goes on with all its calls if no other node has served
    /// meanwhile. 0s: it kills Asterisk at once. Default: 60s.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub suspend_limit: Option<ShortDuration>,
}

impl FailoverSpec {
    /// `suspendLimit`, or its default.
    pub fn suspend_limit(&self) -> std::time::Duration {
        let default = ShortDuration::from_millis(60_000);
        self.suspend_limit.unwrap_or(default).get()
    }
}

/// The active node's behaviour without a quorum.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum OnQuorumLoss {
    /// It stops: safety before service.
    #[default]
    Demote,
    /// It serves on: service before safety.
    Continue,
}

impl Default for FailoverSpec {
    fn default() -> Self {
        Self {
            keepalive: default_keepalive(),
            warntime: default_warntime(),
            deadtime: default_deadtime(),
            max_deadtime: None,
            initdead: default_initdead(),
            on_quorum_loss: OnQuorumLoss::Demote,
            preferred_node: None,
            mode: FailoverMode::default(),
            switchover: SwitchoverSpec::default(),
            restart_in_place: false,
            suspend_limit: None,
        }
    }
}

/// `failover.maxDeadtime`, unless deadtime is longer.
pub const DEFAULT_MAX_DEADTIME: ShortDuration = ShortDuration::from_millis(10_000);

fn default_keepalive() -> ShortDuration {
    ShortDuration::from_millis(100)
}
fn default_warntime() -> ShortDuration {
    ShortDuration::from_millis(400)
}
fn default_deadtime() -> ShortDuration {
    ShortDuration::from_millis(800)
}
fn default_initdead() -> ShortDuration {
    ShortDuration::from_millis(30_000)
}
