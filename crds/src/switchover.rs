//! Planned moves of the role: how they treat calls, drills, hooks that are told, and what is shown of a move under way.

use std::time::Duration;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use kube::KubeSchema;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::duration::ShortDuration;
use crate::health::HealthSpec;

/// The reaction to a failure of the active node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum FailoverMode {
    /// A standby takes over.
    #[default]
    Automatic,
    /// The role stays until somebody moves it. An Asterisk that ends is started again in place.
    Manual,
}

/// How a switchover treats calls, unless its request says otherwise.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct SwitchoverSpec {
    /// Immediate: the role moves at once; as Move with calls.recover, and otherwise calls end. Drain: the role moves at once, and calls go on at the old active for up to timeout.
    /// WhenIdle: the role moves when the last call has ended, or after timeout. Move: the role moves at once and takes the calls along, as far as
    /// calls.recover can. Default: Immediate.
    #[serde(default)]
    pub strategy: SwitchoverStrategy,
    /// How long Drain, WhenIdle and a move that nobody has asked for wait for the end of calls at most. Default: 1h.
    #[serde(default = "default_timeout")]
    pub timeout: ShortDuration,
}

impl Default for SwitchoverSpec {
    fn default() -> Self {
        Self {
            strategy: SwitchoverStrategy::default(),
            timeout: default_timeout(),
        }
    }
}

/// What a planned move does with calls.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
// kube would put this description in the place of an optional field's own.
#[schemars(description = "")]
pub enum SwitchoverStrategy {
    /// Moves at once: the calls of the old active end.
    #[default]
    Immediate,
    /// New calls go to the new active at once. Existing calls continue on the old one up to the timeout.
    Drain,
    /// Waits until there are no calls, up to the timeout, then moves.
    WhenIdle,
    /// Moves as soon as the other nodes know each call: the new active takes them over.
    Move,
}

impl SwitchoverStrategy {
    /// As it stands in the resource.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Immediate => "Immediate",
            Self::Drain => "Drain",
            Self::WhenIdle => "WhenIdle",
            Self::Move => "Move",
        }
    }
}

/// Switchovers by schedule, which prove that the standby can take over.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct DrillSpec {
    /// When there is a drill, as cron has it, such as `0 3 * * 0` (Sundays at 3), in timeZone. Default: never.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 9, max = 100))]
    pub schedule: Option<String>,
    /// The handling of calls in a drill: see failover.switchover.strategy. Immediate ends them. Default: one that cuts no call. The drill waits for that, and gives up after failover.switchover.timeout.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub strategy: Option<SwitchoverStrategy>,
}

/// A webhook or program that is notified of events. The node on which an event occurs sends the notification.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, KubeSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
#[x_kube(
    validation = Rule::new("has(self.url) != (has(self.command) && self.command.size() > 0)").message("a hook is told by either url or command: set one of them")
)]
pub struct HookSpec {
    /// Its name, unique in the list.
    #[schemars(
        length(min = 1, max = 40),
        regex(pattern = r"^[a-zA-Z0-9]([-a-zA-Z0-9]*[a-zA-Z0-9])?$")
    )]
    pub name: String,
    /// The events that it is told of.
    #[schemars(length(min = 1, max = 32))]
    pub events: Vec<HookEvent>,
    /// The address that the event is sent to, as JSON by POST. Any status of 2xx is a success.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 1000), regex(pattern = r"^https?://.+"))]
    pub url: Option<String>,
    /// Program and arguments. It gets the event as JSON on its standard input, and its name in the environment as PBXHA_EVENT.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 32), inner(length(max = 1000)))]
    pub command: Vec<String>,
    /// After this time the HTTP request is abandoned, or the program is killed with its child processes. Default: 10s.
    #[serde(default = "default_hook_timeout")]
    pub timeout: ShortDuration,
}

/// Redundancy counts as lost after this long without a standby. A node that was just replaced is back within a few seconds.
pub const REDUNDANCY_TIMEOUT: Duration = Duration::from_secs(10);

/// The events that call hooks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize, JsonSchema)]
pub enum HookEvent {
    /// This node became active.
    Promote,
    /// This node ceased to be active.
    Demote,
    /// This node became active by an unplanned move.
    Failover,
    /// The level of this node's health changed.
    HealthChange,
    /// A drill moved the role to this node, or was skipped here.
    Drill,
    /// Asterisk of this node, the active, was started again in place: without calls.recover its calls have ended.
    AsteriskRestart,
    /// This node is active, and for 10 s no other could have taken over.
    RedundancyLost,
    /// After that another node could take over again.
    RedundancyBack,
    /// This node took over, and calls of the node before could not go on.
    CallsLost,
}

impl HookEvent {
    /// As it stands in the resource.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Promote => "Promote",
            Self::Demote => "Demote",
            Self::Failover => "Failover",
            Self::HealthChange => "HealthChange",
            Self::Drill => "Drill",
            Self::AsteriskRestart => "AsteriskRestart",
            Self::RedundancyLost => "RedundancyLost",
            Self::RedundancyBack => "RedundancyBack",
            Self::CallsLost => "CallsLost",
        }
    }
}

/// A planned move that is under way, or the last one.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct SwitchoverStatus {
    /// The requester. For a request by annotation, the annotation's value.
    pub requested_by: String,
    /// The node that is to become active; empty: the best standby.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub to: Option<String>,
    /// The switchover's handling of calls.
    pub strategy: SwitchoverStrategy,
    /// Progress of the move.
    pub state: SwitchoverState,
    /// The reason why the switchover waits, or why it ended.
    pub message: String,
    /// Calls that are still waited for, as of the last seconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub calls_left: Option<u32>,
    /// Since when it is in this state.
    pub since: Time,
}

/// Where a planned move is.
///
/// ```text
///  Waiting ──► Moving ──► Draining ──► Done
///     │ │         │
///     │ └► Cancelled, Refused ◄┘
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum SwitchoverState {
    /// Waiting for calls to end.
    Waiting,
    /// The role is being handed over.
    Moving,
    /// The role has moved; the old active still carries its remaining calls.
    Draining,
    /// Over.
    Done,
    /// Called off.
    Cancelled,
    /// Not made.
    Refused,
}

impl SwitchoverState {
    /// Whether nothing more comes.
    pub fn is_final(self) -> bool {
        matches!(self, Self::Done | Self::Cancelled | Self::Refused)
    }
}

/// The settings that may change while a sidecar runs. A pod reads them from the resource, a bare host from the file.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LiveSettings {
    /// Maintenance: monitoring continues, but the role does not move.
    pub paused: bool,
    /// The reaction to a failure of the active node.
    pub mode: FailoverMode,
    /// How planned moves treat calls.
    pub switchover: SwitchoverSpec,
    /// Scheduled switchovers.
    pub drills: DrillSpec,
    /// Sensors and thresholds.
    pub health: HealthSpec,
    /// Webhooks and programs that are notified of events.
    pub hooks: Vec<HookSpec>,
}

fn default_timeout() -> ShortDuration {
    ShortDuration::from_millis(3_600_000)
}
fn default_hook_timeout() -> ShortDuration {
    ShortDuration::from_millis(10_000)
}
