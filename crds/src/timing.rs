//! The rules between the timings of a cluster, said once for the CRD's CEL and for the sidecar's file.

use std::time::Duration;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::ShortDuration;
use crate::cluster::{DEFAULT_MAX_DEADTIME, FailoverSpec};

/// Begins a line of the sidecar's file. It is a comment, and so no field that users would set.
const PREVIOUS_PREFIX: &str = "# previous timings: ";

/// In the sidecar's state directory: the longest deadtime that it may be using. The 1 is the format's number.
pub const DEADTIME_FILE: &str = "deadtime-1.json";
/// Its content on a node that has never voted.
pub const NEVER_LENGTHENED: &str = r#"{"longest":"0s"}"#;

/// The timings that all nodes of a cluster share, except while they are changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Timings {
    /// As `failover.keepalive`.
    pub keepalive: ShortDuration,
    /// As `failover.warntime`.
    pub warntime: ShortDuration,
    /// As `failover.deadtime`.
    pub deadtime: ShortDuration,
    /// As `failover.maxDeadtime`, if that is set.
    #[serde(
        default,
        rename = "maxDeadtime",
        skip_serializing_if = "Option::is_none"
    )]
    pub max_deadtime: Option<ShortDuration>,
}

/// The deadtime that is in force, and why.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct DeadtimeStatus {
    /// An active that is silent for this long is replaced.
    pub in_force: ShortDuration,
    /// Configured, or what has lengthened it: LateBeats, SlowLink or Pause.
    pub cause: String,
    /// While it is lengthened: which node has stalled, when, and for how long.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub message: Option<String>,
}

impl DeadtimeStatus {
    /// A sentence for people, while the deadtime is lengthened.
    pub fn note(&self) -> Option<String> {
        let (in_force, message) = (self.in_force, self.message.as_ref()?);
        Some(format!(
            "The deadtime is lengthened to {in_force}: {message}."
        ))
    }
}

impl Timings {
    /// The timings of a resource or a sidecar's file.
    pub fn of(failover: &FailoverSpec) -> Self {
        Self {
            keepalive: failover.keepalive,
            warntime: failover.warntime,
            deadtime: failover.deadtime,
            max_deadtime: failover.max_deadtime,
        }
    }

    /// The longest that the deadtime becomes.
    pub fn longest_deadtime(&self) -> Duration {
        let default = DEFAULT_MAX_DEADTIME.max(self.deadtime);
        self.max_deadtime.unwrap_or(default).get()
    }

    /// R13 2c: how long the operator waits for the votes of a dead occupant. The eighth is for the clocks' drift, with much to spare.
    pub fn wait_for_dead_votes(&self) -> Duration {
        (self.deadtime.get() * 2).max(self.longest_deadtime() * 9 / 8)
    }

    /// The line of a sidecar's file which says that other nodes may still have these timings.
    pub fn previous_line(&self) -> String {
        let json = serde_json::to_string(self).expect("durations are JSON");
        format!("{PREVIOUS_PREFIX}{json}\n")
    }

    /// The timings of all such lines.
    pub fn previous_in(file: &str) -> impl Iterator<Item = Self> {
        let lines = file
            .lines()
            .filter_map(|line| line.strip_prefix(PREVIOUS_PREFIX));
        lines.filter_map(|json| serde_json::from_str(json).ok())
    }
}

/// One broken rule; its text says what to change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TimingProblem {
    /// The field to change.
    pub field: &'static str,
    /// The fault and its remedy.
    pub message: String,
}

/// Every rule that `failover` breaks; empty if it is valid. `is_fenced`: the kernel's fence around floating addresses stops service. Without a fence,
/// service stops when Asterisk is killed, which involves several processes and takes longer than a short deadtime's margins allow.
pub fn problems(failover: &FailoverSpec, is_fenced: bool) -> Vec<TimingProblem> {
    let keepalive = failover.keepalive.get();
    let warntime = failover.warntime.get();
    let deadtime = failover.deadtime.get();
    let initdead = failover.initdead.get();
    let longest = Timings::of(failover).longest_deadtime();
    let rules = [
        (
            keepalive < MIN_KEEPALIVE,
            "keepalive",
            format!("keepalive {keepalive:?} is below {MIN_KEEPALIVE:?}: raise it"),
        ),
        (
            warntime < keepalive * 2,
            "warntime",
            format!(
                "warntime {warntime:?} is below twice keepalive {keepalive:?}: raise warntime to {:?}",
                keepalive * 2
            ),
        ),
        (
            deadtime < warntime * 2,
            "deadtime",
            format!(
                "deadtime {deadtime:?} is below twice warntime {warntime:?}: raise deadtime to {:?}",
                warntime * 2
            ),
        ),
        (
            deadtime < MIN_DEADTIME,
            "deadtime",
            format!("deadtime {deadtime:?} is below {MIN_DEADTIME:?}: raise it"),
        ),
        (
            deadtime > MAX_DEADTIME,
            "deadtime",
            format!("deadtime {deadtime:?} is above {MAX_DEADTIME:?}: lower it"),
        ),
        (
            longest < deadtime,
            "maxDeadtime",
            format!(
                "maxDeadtime {longest:?} is below deadtime {deadtime:?}: raise maxDeadtime to {deadtime:?}"
            ),
        ),
        (
            longest > MAX_DEADTIME.max(deadtime),
            "maxDeadtime",
            format!("maxDeadtime {longest:?} is above {MAX_DEADTIME:?}: lower it"),
        ),
        (
            initdead < deadtime,
            "initdead",
            format!(
                "initdead {initdead:?} is below deadtime {deadtime:?}: raise initdead to {deadtime:?}"
            ),
        ),
        (
            !is_fenced && deadtime < MIN_UNFENCED_DEADTIME,
            "deadtime",
            format!(
                "deadtime {deadtime:?} is below {MIN_UNFENCED_DEADTIME:?}, which only floating addresses allow: raise it"
            ),
        ),
    ];
    rules
        .into_iter()
        .filter(|(is_broken, _, _)| *is_broken)
        .map(|(_, field, message)| TimingProblem { field, message })
        .collect()
}

/// Below it, the kernel's own ticks (up to 10 ms) would be the larger part of every margin.
pub const MIN_KEEPALIVE: Duration = Duration::from_millis(5);
/// With a shorter deadtime, the fence's margins would use up the whole grant.
pub const MIN_DEADTIME: Duration = Duration::from_millis(30);
/// Below it, only the fence of floating addresses ends a service in time.
pub const MIN_UNFENCED_DEADTIME: Duration = Duration::from_millis(80);
/// Above it, nobody needs sub-second anything.
pub const MAX_DEADTIME: Duration = Duration::from_mins(1);
