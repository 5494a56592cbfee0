//! Decides which observed changes become Events. Pure.

use std::collections::BTreeSet;

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Condition;
use kube::runtime::events::EventType;
use pbx_crds::Reason;
use pbx_crds::asterisk_exit::AsteriskExit;
use pbx_crds::reason::Mark;
use pbx_crds::report::Problem;
use pbx_crds::status::FailoverRecord;
use pbx_crds::switchover::REDUNDANCY_TIMEOUT;
use pbx_crds::{Cause, PbxClusterStatus};

use super::readiness::node_problems;
use crate::events::ClusterEvent;
use crate::facts::Observed;

/// How long an Event waits to learn how Asterisk ended. That usually follows within a second, but never from a dead machine.
const EXIT_TIMEOUT: SignedDuration = SignedDuration::from_secs(3);

/// A cloud takes a minute or two to make a load balancer.
const BALANCER_TIMEOUT: SignedDuration = SignedDuration::from_mins(3);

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
fn role_change_event(record: &FailoverRecord) -> ClusterEvent {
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
        let was_counted =
            known.any(|old| old.epoch == record.epoch && old.calls_lost >= Some(lost));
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

/// The suspensions that `new` has and `old` had not, oldest first.
pub fn new_suspensions(old: &PbxClusterStatus, new: &PbxClusterStatus) -> Vec<ClusterEvent> {
    let records = new.suspensions.iter().rev();
    records
        .filter(|record| !old.suspensions.iter().any(|known| known.is_same(record)))
        .map(|record| ClusterEvent {
            type_: EventType::Warning,
            reason: "AsteriskWasSuspended".into(),
            message: record.describe(),
            action: format!("Epoch{}", record.epoch),
        })
        .collect()
}

/// The conditions about the data and its backups that `new` has and `old` had not. The message of a second loss has another time.
pub fn new_data_warnings(old: &PbxClusterStatus, new: &PbxClusterStatus) -> Vec<ClusterEvent> {
    // `ReportedProblems` announces a missing Secret.
    let is_warning = |type_: &str| {
        Reason::named(type_).has(Mark::OwnCondition) && Reason::SecretMissing != type_
    };
    let is_known = |one: &Condition| {
        let mut same = old.conditions.iter().filter(|old| old.type_ == one.type_);
        same.any(|old| one.type_ != Reason::DataLost || old.message == one.message)
    };
    new.conditions
        .iter()
        .filter(|one| is_warning(&one.type_) && !is_known(one))
        .map(|one| ClusterEvent {
            type_: EventType::Warning,
            reason: one.reason.clone(),
            message: one.message.clone(),
            action: format!("Epoch{}", new.epoch.unwrap_or(0)),
        })
        .collect()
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
fn restart_event(node: &str, epoch: Option<i64>) -> ClusterEvent {
    ClusterEvent {
        type_: EventType::Warning,
        reason: "AsteriskRestarted".into(),
        message: format!(
            "Asterisk of the active {node} was started again in place, by failover.restartInPlace or since no standby could do better: without calls.recover its calls have ended"
        ),
        action: format!("Epoch{}", epoch.unwrap_or(0)),
    }
}

/// The Events for changes of the active and restarts in place. The status tells of those at once; an Event may wait for Asterisk's exit.
#[derive(Clone, Debug, Default)]
pub struct RoleEvents(Vec<WaitingEvent>);

#[derive(Clone, Debug)]
struct WaitingEvent {
    event: ClusterEvent,
    due_at: Timestamp,
    /// The node whose Asterisk ended.
    node: String,
    exit: ExitSource,
}

/// Where the status has, or will have, the exit.
#[derive(Clone, Debug)]
enum ExitSource {
    /// In the history, at this epoch.
    History(i64),
    /// In the node's `lastExit`, once that is no longer this one.
    Node(Option<AsteriskExit>),
}

impl RoleEvents {
    /// The status was written.
    pub fn on_written(&mut self, old: &PbxClusterStatus, new: &PbxClusterStatus, now: Timestamp) {
        for record in new_changes(old, new) {
            let has_exit = record.cause == Cause::AsteriskExited;
            self.0.push(WaitingEvent {
                event: role_change_event(&record),
                due_at: if has_exit { now + EXIT_TIMEOUT } else { now },
                node: record.from.unwrap_or_default(),
                exit: ExitSource::History(record.epoch),
            });
        }
        for (node, _) in new_restarts(old, new) {
            self.0.push(WaitingEvent {
                event: restart_event(&node, new.epoch),
                due_at: now + EXIT_TIMEOUT,
                exit: ExitSource::Node(last_exit(old, &node).cloned()),
                node,
            });
        }
    }

    /// The Events whose exit is in `status`, or that wait no longer.
    pub fn due_events(&mut self, status: &PbxClusterStatus, now: Timestamp) -> Vec<ClusterEvent> {
        let is_due = |one: &mut WaitingEvent| now >= one.due_at || one.exit_in(status).is_some();
        let complete = |waiting: WaitingEvent| match waiting.exit_in(status) {
            Some(exit) => ClusterEvent {
                message: format!(
                    "{}. Asterisk on {} ended: {exit}",
                    waiting.event.message, waiting.node
                ),
                ..waiting.event
            },
            None => waiting.event,
        };
        self.0.extract_if(.., is_due).map(complete).collect()
    }

    /// When an Event becomes due if nothing else changes.
    pub fn next_change(&self) -> Option<Timestamp> {
        self.0.iter().map(|waiting| waiting.due_at).min()
    }
}

impl WaitingEvent {
    fn exit_in<'a>(&self, status: &'a PbxClusterStatus) -> Option<&'a AsteriskExit> {
        match &self.exit {
            ExitSource::History(epoch) => {
                let mut history = status.failover_history.iter();
                history.find(|record| record.epoch == *epoch)?.exit.as_ref()
            }
            ExitSource::Node(before) => {
                last_exit(status, &self.node).filter(|exit| Some(*exit) != before.as_ref())
            }
        }
    }
}

fn last_exit<'a>(status: &'a PbxClusterStatus, node: &str) -> Option<&'a AsteriskExit> {
    let node = status.nodes.iter().find(|one| one.name == node)?;
    node.asterisk.as_ref()?.last_exit.as_ref()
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

fn condition<'a>(status: &'a PbxClusterStatus, type_: &str) -> Option<&'a Condition> {
    status.conditions.iter().find(|it| it.type_ == type_)
}

fn redundancy(status: &PbxClusterStatus) -> Option<&Condition> {
    condition(status, "Redundant")
}

/// When a load balancer that has given no address is worth a Warning.
pub fn balancer_overdue_at(status: &PbxClusterStatus) -> Option<Timestamp> {
    let ready = condition(status, "Ready").filter(|it| it.reason == Reason::LoadBalancerPending)?;
    Some(ready.last_transition_time.0 + BALANCER_TIMEOUT)
}

fn loss_reportable_at(status: &PbxClusterStatus) -> Option<Timestamp> {
    let lost = redundancy(status).filter(|condition| condition.status == "False")?;
    let delay = SignedDuration::try_from(REDUNDANCY_TIMEOUT).unwrap_or(SignedDuration::MAX);
    // A rollout takes the standby away on purpose, and so does a trial of changed files. Each has its own Warning if it does not end.
    let progressing = condition(status, "Progressing");
    if progressing.is_some_and(|it| {
        it.status == "True"
            && matches!(
                Reason::named(&it.reason),
                Reason::Rolling | Reason::Resizing | Reason::Applying
            )
    }) {
        return None;
    }
    // While no node served, as before the first start, no standby was missing.
    let others = condition(status, "Available")
        .into_iter()
        .chain(progressing.filter(|it| it.status == "False"));
    let since = others.fold(lost.last_transition_time.0, |since, it| {
        since.max(it.last_transition_time.0)
    });
    status.active.is_some().then(|| since + delay)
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
    pub fn due_events(&mut self, observed: &Observed, now: Timestamp) -> Vec<ClusterEvent> {
        let mut present = problems(observed);
        if balancer_overdue_at(&observed.status).is_none_or(|at| now < at) {
            present.retain(|(key, _)| key.reason != Reason::LoadBalancerPending);
        }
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
            reason: String::from(reason),
            data: data.cloned(),
        };
        problems.push((key, message));
    };
    for problem in observed
        .objects
        .problem
        .iter()
        .chain(&observed.refused)
        .chain(&observed.missing_secret)
    {
        add("", None, problem.clone());
    }
    for pod in observed.pods.values() {
        for problem in node_problems(observed, &pod.name)
            .into_iter()
            .filter(|it| it.reason != Reason::SecretMissing)
        {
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
