//! Health settings and status. A node's score rises as it degrades, and thresholds turn the score into a level.

use kube::KubeSchema;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::duration::ShortDuration;

/// When a node counts as sick. Each sensor that fails adds its points to the score of its node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, KubeSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
#[x_kube(
    validation = Rule::new("self.warning < self.critical && self.critical < self.failure").message("health thresholds do not rise: make warning lower than critical, and critical lower than failure")
)]
pub struct HealthSpec {
    /// Score from which a node is at level Warning. Default: 20.
    #[serde(default = "default_warning")]
    #[schemars(range(min = 1, max = 10_000))]
    pub warning: u16,
    /// Score from which a node is at level Critical. Default: 50.
    #[serde(default = "default_critical")]
    #[schemars(range(min = 1, max = 10_000))]
    pub critical: u16,
    /// Score from which a node is at level Failure: an active hands over to a healthier standby. Default: 100.
    #[serde(default = "default_failure")]
    #[schemars(range(min = 1, max = 10_000))]
    pub failure: u16,
    /// How long a score has to stay below a threshold before the level falls. Default: 10s.
    #[serde(default = "default_recovery")]
    pub recovery: ShortDuration,
    /// Further sensors. An entry of a built-in kind replaces the built-in sensor.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 32))]
    #[x_kube(merge_strategy = ListMerge::Map(vec!["name".into()]))]
    pub sensors: Vec<SensorSpec>,
}

impl Default for HealthSpec {
    fn default() -> Self {
        Self {
            warning: default_warning(),
            critical: default_critical(),
            failure: default_failure(),
            recovery: default_recovery(),
            sensors: Vec::new(),
        }
    }
}

/// One sensor.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, KubeSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
#[x_kube(
    validation = Rule::new("self.kind != 'Gateway' || has(self.address)").message("a sensor of kind Gateway needs address: the IP address to ping"),
    validation = Rule::new("self.kind != 'TestCall' || has(self.extension)").message("a sensor of kind TestCall needs extension: extension@context of a dialplan entry that answers and hangs up"),
    validation = Rule::new("self.kind != 'Command' || (has(self.command) && self.command.size() > 0)").message("a sensor of kind Command needs command: the program and its arguments")
)]
pub struct SensorSpec {
    /// Its name, unique in the list.
    #[schemars(
        length(min = 1, max = 40),
        regex(pattern = r"^[a-zA-Z0-9]([-a-zA-Z0-9]*[a-zA-Z0-9])?$")
    )]
    pub name: String,
    /// The kind of check that the sensor makes.
    pub kind: SensorKind,
    /// Time between checks. The default depends on the kind.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub interval: Option<ShortDuration>,
    /// An answer that takes longer counts as missing. Default: by kind.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub timeout: Option<ShortDuration>,
    /// Points added to the score while the sensor is critical; a warning adds a fifth of them. 0 disables the sensor. The default depends on the kind.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(max = 10_000))]
    pub points: Option<u16>,
    /// Failures in a row before it counts. Default: by kind.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1, max = 100))]
    pub failures: Option<u8>,
    /// Gateway: the address to ping.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 2, max = 45))]
    pub address: Option<String>,
    /// Disk: a folder of the file system to look at. Default: /var/spool/asterisk. Writable: a further folder to check.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 255))]
    pub path: Option<String>,
    /// TestCall: extension@context of a dialplan entry that answers and hangs up. It is called on standbys.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 3, max = 160), regex(pattern = r"^[^@\s]+@[^@\s]+$"))]
    pub extension: Option<String>,
    /// Command: program and arguments, run beside the sidecar. Exit code 0 is well, 1 a warning, others critical (Nagios); the
    /// first number behind a `|` of its first line is shown as its value.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 32), inner(length(max = 1000)))]
    pub command: Vec<String>,
}

/// The kinds of checks.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize, JsonSchema,
)]
pub enum SensorKind {
    /// AMI answers a Ping in time.
    AmiPing,
    /// The list of channels comes in time: finds deadlocks in which a Ping is still answered.
    Channels,
    /// Asterisk answers a SIP OPTIONS to itself.
    SipOptions,
    /// An outbound registration is lost, on the active.
    Registrations,
    /// On the active: a qualified contact of an outbound trunk does not answer.
    Trunks,
    /// A task processor's queue stands above its high-water mark.
    TaskProcessors,
    /// Free space of a file system.
    Disk,
    /// A gateway answers pings.
    Gateway,
    /// A test call through the dialplan is answered, on a standby.
    TestCall,
    /// A command of the user's.
    Command,
    /// Asterisk can write to its spool and to AstDB's folder. An active that cannot hands over by a planned move.
    Writable,
    /// Asterisk reaches the databases that its files name. An active that alone does not hands over by a planned move.
    Database,
    /// Asterisk gets each lock that a call needs: finds deadlocks in which OPTIONS are still answered. An active that does not hands over within a minute.
    CallSetup,
}

impl SensorKind {
    /// As it stands in the resource and in metrics.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::AmiPing => "AmiPing",
            Self::Channels => "Channels",
            Self::SipOptions => "SipOptions",
            Self::Registrations => "Registrations",
            Self::Trunks => "Trunks",
            Self::TaskProcessors => "TaskProcessors",
            Self::Disk => "Disk",
            Self::Gateway => "Gateway",
            Self::TestCall => "TestCall",
            Self::Command => "Command",
            Self::Writable => "Writable",
            Self::Database => "Database",
            Self::CallSetup => "CallSetup",
        }
    }
}

/// How well a node is. Higher is worse.
#[derive(
    Clone,
    Copy,
    Debug,
    Default,
    PartialEq,
    Eq,
    Hash,
    PartialOrd,
    Ord,
    Serialize,
    Deserialize,
    JsonSchema,
)]
// kube would put this description in the place of an optional field's own.
#[schemars(description = "")]
pub enum HealthLevel {
    /// Nothing to say.
    #[default]
    Good,
    /// Worth a look.
    Warning,
    /// Something is lost.
    Critical,
    /// It should not serve.
    Failure,
}

impl HealthLevel {
    /// As it stands in status and metrics.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Good => "Good",
            Self::Warning => "Warning",
            Self::Critical => "Critical",
            Self::Failure => "Failure",
        }
    }
}

/// A node's health level and the sensors that cause it. The score changes too often to be part of the status.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct HealthStatus {
    /// Good, Warning, Critical or Failure.
    pub level: HealthLevel,
    /// The sensors that the level comes from, the worst first, such as AmiPing; at most five.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub sensors: Vec<String>,
}

fn default_warning() -> u16 {
    20
}
fn default_critical() -> u16 {
    50
}
fn default_failure() -> u16 {
    100
}
fn default_recovery() -> ShortDuration {
    ShortDuration::from_millis(10_000)
}

/// The active's PJSIP trunks.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TrunkCounts {
    /// Outbound registrations that hold.
    pub registered: usize,
    /// Outbound registrations that do not.
    pub unregistered: usize,
    /// Static contacts that do not answer their OPTIONS.
    pub unreachable: usize,
}
