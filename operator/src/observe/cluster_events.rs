//! Decides which observed changes become Events. Pure.

use std::collections::BTreeSet;

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Condition;
use kube::runtime::events::EventType;
use pbx_crds::PbxClusterStatus;
use pbx_crds::report::Problem;
use pbx_crds::status::FailoverRecord;
use pbx_crds::switchover::REDUNDANCY_TIMEOUT;

use super::facts::Observed;
use super::readiness::node_problem;
use crate::events::ClusterEvent;

/// Changes of the active that are in `new` but not in `old`, oldest first.
pub fn new_changes(old: &PbxClusterStatus, new: &PbxClusterStatus) -> Vec<FailoverRecord> {
    let newest = old.failover_history.iter().map(|record| record.epoch).max();
    let known = newest.max(Some(old.counts.through_epoch));
    let mut changes: Vec<_> = new
        .failover_history
        .iter()
        .filter(|record| Some(record.epoch) > known)
        .cloned()
        .collect();
    changes.sort_by_key(|record| record.epoch);
    changes
}

/// The Event for a change of the active.
pub fn role_change_event(record: &FailoverRecord) -> ClusterEvent {
    let is_first = record.from.is_none();
    let in_place = match &record.from {
        Some(from) => format!(" in place of {from}"),
        None => String::new(),
    };
    ClusterEvent {
        type_: if record.planned || is_first {
            EventType::Normal
        } else {
            EventType::Warning
        },
        reason: record.cause.as_str().into(),
        message: format!(
            "{} became active{in_place} ({}), epoch {}",
            record.to, record.cause, record.epoch
        ),
        action: format!("Epoch{}", record.epoch),
    }
}

/// Lost calls that `new` counts and `old` did not. A move's calls are counted seconds after the move itself.
pub fn new_lost_calls(old: &PbxClusterStatus, new: &PbxClusterStatus) -> Vec<ClusterEvent> {
    let to_event = |record: &FailoverRecord| {
        let lost = record.calls_lost.filter(|lost| *lost > 0)?;
        let mut known = old.failover_history.iter();
        let was_counted = known.any(|old| old.epoch == record.epoch && old.calls_lost.is_some());
        (!was_counted).then(|| ClusterEvent {
            type_: EventType::Warning,
            reason: "CallsLost".into(),
            message: format!(
                "{lost} of {} calls ended when {} took over ({})",
                record.calls_before.unwrap_or(lost),
                record.to,
                record.cause
            ),
            action: format!("Epoch{}", record.epoch),
        })
    };
    new.failover_history.iter().filter_map(to_event).collect()
}

/// The Event for a change of the active's configuration, if there was one. The first configuration is no change.
pub fn new_config(old: &PbxClusterStatus, new: &PbxClusterStatus) -> Option<ClusterEvent> {
    let (before, now) = (old.config_hash.as_ref()?, new.config_hash.as_ref()?);
    let active = new.active.as_ref().filter(|_| before != now)?;
    Some(ClusterEvent {
        type_: EventType::Normal,
        reason: "ConfigApplied".into(),
        message: format!("{active} answers by configuration {now} (before: {before})"),
        action: "Reload".into(),
    })
}

/// In-place restarts of Asterisk that are in `new` but not in `old`, by node.
pub fn new_restarts(old: &PbxClusterStatus, new: &PbxClusterStatus) -> Vec<(String, u64)> {
    let known = |name: &str| {
        let node = old.nodes.iter().find(|node| node.name == name);
        node.map_or(0, |node| node.counts.asterisk_restarts)
    };
    let nodes = new.nodes.iter();
    nodes
        .map(|node| {
            let restarts = node.counts.asterisk_restarts;
            (
                node.name.clone(),
                restarts.saturating_sub(known(&node.name)),
            )
        })
        .filter(|(_, restarts)| *restarts > 0)
        .collect()
}

/// The Event for an in-place restart.
pub fn restart_event(node: &str, epoch: Option<i64>) -> ClusterEvent {
    ClusterEvent {
        type_: EventType::Warning,
        reason: "AsteriskRestarted".into(),
        message: format!(
            "Asterisk of the active {node} was started again in place, since no standby could do better: its calls have ended"
        ),
        action: format!("Epoch{}", epoch.unwrap_or(0)),
    }
}

/// Whether the loss of redundancy was announced. `None` until the first observation; a previous operator may have announced that state already.
#[derive(Clone, Copy, Debug, Default)]
pub struct RedundancyTracker(Option<bool>);

impl RedundancyTracker {
    /// The Event due at `now`, if any: no standby has been able to take over for a while, or redundancy is restored.
    pub fn due_event(&mut self, status: &PbxClusterStatus, now: Timestamp) -> Option<ClusterEvent> {
        let condition = redundancy(status)?;
        let is_lost = loss_reportable_at(status).is_some_and(|at| now >= at);
        let was_reported = *self.0.get_or_insert(is_lost);
        let is_back = condition.status == "True";
        self.0 = Some(is_lost || (was_reported && !is_back));
        let (type_, reason) = match (was_reported, is_lost) {
            (false, true) => (EventType::Warning, "RedundancyLost"),
            (true, _) if is_back => (EventType::Normal, "RedundancyBack"),
            _ => return None,
        };
        Some(ClusterEvent {
            type_,
            reason: reason.into(),
            message: condition.message.clone(),
            action: format!("Since{}", condition.last_transition_time.0.as_second()),
        })
    }

    /// When an Event becomes due if nothing else changes.
    pub fn next_change(self, status: &PbxClusterStatus) -> Option<Timestamp> {
        loss_reportable_at(status).filter(|_| self.0 == Some(false))
    }
}

fn redundancy(status: &PbxClusterStatus) -> Option<&Condition> {
    let mut conditions = status.conditions.iter();
    conditions.find(|condition| condition.type_ == "Redundant")
}

fn loss_reportable_at(status: &PbxClusterStatus) -> Option<Timestamp> {
    let lost = redundancy(status).filter(|condition| condition.status == "False")?;
    let delay = SignedDuration::try_from(REDUNDANCY_TIMEOUT).unwrap_or(SignedDuration::MAX);
    status
        .active
        .is_some()
        .then(|| lost.last_transition_time.0 + delay)
}

/// Problems that were announced.
#[derive(Clone, Debug, Default)]
pub struct ReportedProblems(BTreeSet<ProblemKey>);

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct ProblemKey {
    /// A pod's UID, or nothing for the cluster.
    subject: String,
    reason: String,
    /// The kind of data, if the problem is one of data.
    data: Option<String>,
}

impl ReportedProblems {
    /// Problems not yet announced. A problem is remembered until its subject recovers, so that flapping causes no duplicate Events.
    pub fn due_events(&mut self, observed: &Observed) -> Vec<ClusterEvent> {
        let present = problems(observed);
        self.0.retain(|key| {
            let is_there = present.iter().any(|(other, _)| other == key);
            let is_unready = observed
                .pods
                .values()
                .any(|pod| pod.uid == key.subject && !pod.is_ready);
            is_there || is_unready
        });
        present
            .into_iter()
            .filter(|(key, _)| self.0.insert(key.clone()))
            .map(|(key, message)| ClusterEvent {
                type_: EventType::Warning,
                reason: key.reason,
                message,
                action: "Observe".into(),
            })
            .collect()
    }
}

/// Each present problem, with its message.
fn problems(observed: &Observed) -> Vec<(ProblemKey, String)> {
    let mut problems = Vec::new();
    let mut add = |subject: &str, data: Option<&String>, Problem { reason, message }| {
        let key = ProblemKey {
            subject: subject.to_owned(),
            reason,
            data: data.cloned(),
        };
        problems.push((key, message));
    };
    for problem in observed.objects.problem.iter().chain(&observed.refused) {
        add("", None, problem.clone());
    }
    for pod in observed.pods.values() {
        if let Some(problem) = node_problem(observed, &pod.name) {
            add(&pod.uid, None, problem);
        }
        let report = observed.connected(&pod.name);
        for problem in report.iter().flat_map(|report| &report.data_problems) {
            add(&pod.uid, Some(&problem.name), problem.to_problem(&pod.name));
        }
    }
    problems
}

#[cfg(test)]
#[path = "cluster_events_tests.rs"]
mod tests;
