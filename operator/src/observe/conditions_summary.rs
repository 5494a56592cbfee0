//! What the other conditions add up to: Ready, Reconciling and Stalled as kstatus defines them, by which Helm and Flux judge a resource, and the
//! one word of the column STATUS. Pure.
//!
//! These tools give up at once on Stalled. So it is kept for what waiting does not mend, and Reconciling stands for all else that is not ready.

use std::collections::BTreeSet;

use jiff::{SignedDuration, Timestamp};
use pbx_crds::PbxClusterStatus;
use pbx_crds::Reason;
use pbx_crds::advice;
use pbx_crds::reason::{Mark, Severity, Subject};
use pbx_crds::status::HEALTHY;

use super::{Verdict, describe_node, verdict};
use crate::facts::Observed;
use crate::observe::readiness::{node_problem, node_problems, ready_standbys};
use crate::observe::seats::predecessor::seat_taken_problem;

/// How long a pod may take to become ready, for a new machine and its images. A Deployment's default `progressDeadlineSeconds`.
pub const PROGRESS_DEADLINE: SignedDuration = SignedDuration::from_mins(10);

/// Ready; while that is False, also either Reconciling or Stalled.
pub(super) fn verdicts(
    observed: &Observed,
    status: &PbxClusterStatus,
    basic: &[Verdict; 3],
    now: Timestamp,
) -> Vec<Verdict> {
    let Some((reason, message)) = why_not_ready(observed, status, basic) else {
        // Events expire, so the text of a warning stands here.
        let mut warnings = observed
            .node_names()
            .filter_map(|name| node_problem(observed, &name));
        let remark = warnings
            .next()
            .map_or_else(String::new, |it| format!("; {}: {}", it.reason, it.message));
        let message = format!("a node serves, and all others could take over{remark}");
        return vec![verdict("Ready", true, &Reason::AllNodesReady, message)];
    };
    let [_, _, progressing] = basic;
    let abnormal = if is_stalled(observed, progressing, now) {
        let message = progressing.message.clone();
        verdict("Stalled", true, &progressing.reason, message)
    } else {
        verdict("Reconciling", true, &reason, message.clone())
    };
    vec![verdict("Ready", false, &reason, message), abnormal]
}

/// The reason and message of what matters most.
fn why_not_ready(
    observed: &Observed,
    status: &PbxClusterStatus,
    [available, redundant, progressing]: &[Verdict; 3],
) -> Option<(Reason, String)> {
    let of = |verdict: &Verdict| Some((verdict.reason.clone(), verdict.message.clone()));
    if available.is_true != Some(true) {
        return of(available);
    }
    let is_blocked = observed.objects.problem.is_some()
        || observed.refused.is_some()
        || progressing.reason.has(Mark::FilesNotInUse);
    if is_blocked {
        return of(progressing);
    }
    let of_pod = observed.pods.values().find_map(|pod| pod.problem.clone());
    let mut names = observed.node_names();
    let problem = of_pod.or_else(|| names.find_map(|name| seat_taken_problem(observed, &name)));
    if let Some(problem) = problem {
        return Some((problem.reason, problem.message));
    }
    // While only an upgrade of pbx-ha is held, the pods are as the spec asks.
    let is_spec_held = progressing.reason.has(Mark::HoldsRollout) && !observed.template.is_upgrade;
    if is_spec_held
        || progressing.is_true == Some(true)
        || progressing.reason == Reason::RolloutStuck
    {
        return of(progressing);
    }
    // Not Redundant itself: that is True with one standby of several, and False for good on a Kubernetes of one machine.
    let ready = ready_standbys(observed, status.active.as_deref(), status.epoch);
    if ready + 1 >= usize::from(observed.nodes) {
        return None;
    }
    if ready == 0 {
        return of(redundant);
    }
    let nodes: Vec<String> = status.nodes.iter().map(describe_node).collect();
    Some((Reason::StandbyNotReady, nodes.join(", ")))
}

fn is_stalled(observed: &Observed, progressing: &Verdict, now: Timestamp) -> bool {
    let mut never_ready = observed.pods.values().filter(|pod| pod.was_never_ready);
    progressing.reason.has(Mark::Stalls)
        || (progressing.reason == Reason::RolloutStuck
            && never_ready.any(|pod| now >= pod.created_at + PROGRESS_DEADLINE))
}

/// What endangers the data, or why the cluster is not ready, or else the first warning of a condition, of a node, or about its data.
pub fn problem(observed: &Observed, status: &PbxClusterStatus) -> Option<String> {
    let conditions = status.conditions.iter();
    let ready_first = conditions.clone().filter(|one| one.type_ == "Ready");
    let of_conditions = ready_first
        .chain(conditions)
        .map(|one| Reason::named(&one.reason));
    let of_nodes = observed
        .node_names()
        .filter_map(|name| Some(node_problem(observed, &name)?.reason));
    let of_data = status.nodes.iter().flat_map(|node| &node.data_problems);
    let mut available = status
        .conditions
        .iter()
        .filter(|one| one.type_ == "Available");
    let is_outage = !observed.data.is_hibernated && available.any(|one| one.status != "True");
    let rank = |reason: &Reason| match reason {
        // The usual remedy of the fault beside them may destroy the data.
        Reason::DataAway | Reason::ClaimDeleted if !is_outage => 0,
        // The rollout that has brought the address waits for it.
        Reason::AddressInUse => 0,
        // A past loss must not hide a present fault for a day.
        Reason::DataLost => 2,
        other if other.is_about(Subject::Backups) && other.has(Mark::OwnCondition) => 3,
        // It can stand for months.
        Reason::NoVolumes => 4,
        _ => 1,
    };
    of_conditions
        .filter(|reason| reason.row().severity != Severity::Good)
        .chain(of_nodes)
        .chain(of_data.map(|problem| problem.reason.clone()))
        .min_by_key(rank)
        .map(String::from)
}

/// What `problem` leaves to other fields: a pause, and sensors that fail.
fn other_problems<'a>(
    observed: &'a Observed,
    status: &'a PbxClusterStatus,
) -> impl Iterator<Item = Reason> + 'a {
    let unhealthy = status
        .nodes
        .iter()
        .filter_map(|node| advice::unhealthy(&node.name, node.health.as_ref()?));
    unhealthy
        .map(|it| it.reason)
        .chain(observed.rollout.is_paused.then_some(Reason::Paused))
}

/// The column STATUS, of a status that has its `problem`.
pub fn word(observed: &Observed, status: &PbxClusterStatus) -> String {
    let other = || other_problems(observed, status).next().map(String::from);
    status
        .problem
        .clone()
        .or_else(other)
        .unwrap_or_else(|| HEALTHY.into())
}

/// All that needs attention, for the metrics.
pub fn all_problems(observed: &Observed, status: &PbxClusterStatus) -> BTreeSet<Reason> {
    let of_conditions = status.conditions.iter().map(|it| Reason::named(&it.reason));
    let of_nodes = observed
        .node_names()
        .flat_map(|name| node_problems(observed, &name));
    let of_data = status.nodes.iter().flat_map(|node| &node.data_problems);
    of_conditions
        .chain(of_nodes.map(|it| it.reason))
        .chain(of_data.map(|it| it.reason.clone()))
        .chain(other_problems(observed, status))
        .filter(Reason::needs_attention)
        .collect()
}

#[cfg(test)]
#[path = "conditions_summary_tests.rs"]
mod tests;
