//! A node's state, and what to do about a node that is not well. The operator, `pbxctl` and the web page all take them from here. Pure.
//!
//! `program` is what the user types: `pbxctl` or `kubectl pbx`.

use crate::Reason;
use crate::health::{HealthLevel, HealthStatus};
use crate::problem::Problem;
use crate::reason::Mark;
use crate::report::{Report, ReportedRole, VOTER};
use crate::status::NodeState;

/// The detail of a node that no other hears.
pub const SILENT: &str = "Silent";
/// Their findings are the problem `TrunksDown`, which names the trunks and can be acknowledged.
const TRUNK_SENSORS: [&str; 2] = ["Registrations", "Trunks"];

impl Report {
    /// A node whose Asterisk cannot run is `dead`, although its sidecar answers and votes.
    pub fn state(&self) -> NodeState {
        let is_fatal = |reason: &Reason| {
            reason.has(Mark::AsteriskCannotRun)
                || (*reason == Reason::ConfigInvalid && self.config_hash.is_none())
        };
        match self.role {
            ReportedRole::Active => NodeState::Active,
            ReportedRole::Standby if !self.ready && self.find_problem(is_fatal).is_some() => {
                NodeState::Dead
            }
            ReportedRole::Standby => NodeState::Standby,
        }
    }

    /// Its detail, or `Fenced`.
    pub fn shown_detail(&self) -> &str {
        if self.fenced { "Fenced" } else { &self.detail }
    }

    /// Whether it serves, only votes, or could take over.
    pub fn is_in_service(&self) -> bool {
        match self.role {
            ReportedRole::Active => self.detail == "Serving",
            ReportedRole::Standby => (self.ready && !self.fenced) || self.detail == VOTER,
        }
    }
}

/// What a node with this detail waits for.
pub fn meaning_of(detail: &str) -> Option<&'static str> {
    Some(match detail {
        "Starting" => "it boots, or tries changed files",
        "AsteriskDown" => {
            "Asterisk does not run, as is usual for some seconds after the node was active"
        }
        "Quarantined" => "it has just started, and waits until it may vote",
        "Copying" => "it receives the active's data",
        "AwaitingDatabase" => "its Asterisk has not read the database yet",
        "Suspended" => {
            "it has lost its majority, and its calls go on if the votes come back in time"
        }
        "Alone" => "it does not hear the nodes whose votes it would need, on UDP 6940",
        "Leaving" => "it shuts down",
        _ => return None,
    })
}

/// Of a node that does not answer.
pub fn no_answer(name: &str, detail: &str, program: &str) -> Problem {
    let message = if detail == SILENT {
        format!(
            "{name} does not answer ({detail}): start its machine, or see `{program} logs {name}`"
        )
    } else {
        format!(
            "{name} does not run ({detail}): mend the problem that names it, or see `{program} logs {name}`"
        )
    };
    Problem::new(Reason::NodeDead, message)
}

/// Of a node whose heartbeats reach `reporter`, while its reports do not.
pub fn no_report(name: &str, reporter: &str) -> Problem {
    let message = format!(
        "{reporter} hears {name}, but has no report of it: if that lasts, open TCP 6940 between them"
    );
    Problem::new(Reason::NotAsked, message)
}

/// Of a node that is not [in service](Report::is_in_service).
pub fn not_in_service(name: &str, detail: &str, program: &str) -> Problem {
    let (reason, message) = match detail {
        "Fenced" => (
            Reason::Fenced,
            format!("{name} is out of service: `{program} unfence {name}` lets it back"),
        ),
        "Draining" => (
            Reason::Draining,
            format!(
                "{name} stands by once its last call has ended; `{program} fence {name}` cuts them"
            ),
        ),
        _ => {
            // "Ready" tells only of its Asterisk.
            let shown = if detail == "Ready" {
                String::new()
            } else {
                format!(" ({detail})")
            };
            let meaning = meaning_of(detail).map_or_else(String::new, |it| format!("{it}; "));
            (
                Reason::NotReady,
                format!(
                    "{name} is not ready{shown}: {meaning}if this lasts, see `{program} logs {name}`"
                ),
            )
        }
    };
    Problem::new(reason, message)
}

/// Of a node with sensors that fail, or that may lose the role for its health.
pub fn unhealthy(name: &str, health: &HealthStatus) -> Option<Problem> {
    let is_of_trunks = |sensor: &String| TRUNK_SENSORS.contains(&sensor.as_str());
    if health.level == HealthLevel::Good
        || (health.level != HealthLevel::Failure && health.sensors.iter().all(is_of_trunks))
    {
        return None;
    }
    let (level, sensors) = (health.level.as_str(), health.sensors.join(", "));
    let message = if sensors.is_empty() {
        format!(
            "the health of {name} stays {level} until its sensors have been good for health.recovery"
        )
    } else {
        let remedies = health.sensors.iter().filter_map(|it| remedy_of(it));
        remedies.fold(
            format!("the health of {name} is {level}, by the sensors {sensors}"),
            |text, it| format!("{text}; {it}"),
        )
    };
    Some(Problem::new(Reason::Unhealthy, message))
}

fn remedy_of(sensor: &str) -> Option<&'static str> {
    Some(match sensor {
        "AmiPing" => "AMI does not answer: read Asterisk's log",
        "Channels" => "Asterisk does not list its channels: read its log",
        "SipOptions" => "Asterisk is overloaded or answers no SIP: read its log",
        "TaskProcessors" => "a queue is overfull or stalled: see `core show taskprocessors`",
        "Disk" => "make room on the disk",
        _ => return None,
    })
}

/// Of a path to a peer that answers otherwise.
pub fn link_down(name: &str, link: &str) -> Problem {
    let message = format!(
        "{name} does not hear {link}: check that network, and its UDP port of the heartbeats"
    );
    Problem::new(Reason::LinkDown, message)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_whose_asterisk_cannot_run_is_no_standby() {
        let state = |reason: Reason, has_files: bool| {
            let mut report: Report =
                serde_json::from_str(include_str!("samples/0.4.0/report.json")).unwrap();
            (report.role, report.ready) = (ReportedRole::Standby, false);
            report.config_hash = has_files.then(String::new);
            report.problems = vec![Problem::new(reason, String::new())];
            report.state()
        };
        assert_eq!(state(Reason::GuardMissing, true), NodeState::Dead);
        assert_eq!(state(Reason::AsteriskCrashLoop, true), NodeState::Dead);
        assert_eq!(state(Reason::ConfigInvalid, false), NodeState::Dead);
        assert_eq!(state(Reason::ConfigInvalid, true), NodeState::Standby);
        assert_eq!(state(Reason::CopyBehind, true), NodeState::Standby);
    }

    #[test]
    fn lost_trunks_are_no_second_problem_unless_they_cost_the_role() {
        let is_told = |level, sensors: &[&str]| {
            let sensors = sensors.iter().map(|it| (*it).to_owned()).collect();
            unhealthy("a", &HealthStatus { level, sensors }).is_some()
        };
        assert!(!is_told(HealthLevel::Critical, &TRUNK_SENSORS));
        assert!(is_told(HealthLevel::Failure, &TRUNK_SENSORS));
        assert!(is_told(HealthLevel::Warning, &["Trunks", "Disk"]));
    }
}
