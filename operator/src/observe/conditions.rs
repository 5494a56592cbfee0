//! The conditions: Available (a node serves), Redundant (a standby could take over), Progressing (something is being
//! made or rolled), and while the heartbeat key is changed how far that is; [`summary`] derives those of kstatus. Pure. Messages name the object and what to do.

use jiff::Timestamp;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{Condition, Time};
use pbx_crds::Reason;
use pbx_crds::advice;
use pbx_crds::copies::why_behind;
use pbx_crds::reason::{Mark, Severity, Subject};
use pbx_crds::report::Problem;
use pbx_crds::status::{NodeState, NodeStatus};
use pbx_crds::{PbxClusterStatus, names};

use super::key_rotation::{self, Rotation};
use super::readiness::{failing_commands, find_problem, node_problem, ready_standbys};
use super::rollout::Rollout;
use super::{backups, data, machine_move, network_paths, placement, seats};
use crate::facts::Observed;

#[path = "conditions_summary.rs"]
pub mod summary;

/// The conditions at `now`. A transition's time moves only with the status of its condition.
pub fn conditions_of(
    observed: &Observed,
    status: &PbxClusterStatus,
    rollout: &Rollout,
    now: Timestamp,
) -> Vec<Condition> {
    if observed.data.is_hibernated {
        let verdicts = hibernated(observed, status).into_iter();
        let warnings = data::warnings(observed, status, now);
        let deleted = warnings.filter(|(reason, _)| *reason == Reason::ClaimDeleted);
        return verdicts
            .chain(
                deleted.map(|(reason, message)| verdict(reason.row().name, true, &reason, message)),
            )
            .map(|verdict| condition(observed, status, verdict, now))
            .collect();
    }
    let verdicts = [
        available(observed, status),
        redundant(observed, status),
        progressing(observed, status, rollout),
    ];
    let summary = summary::verdicts(observed, status, &verdicts, now);
    let of_secret = observed
        .missing_secret
        .clone()
        .map(|it| (it.reason, it.message));
    let warnings = of_secret
        .into_iter()
        .chain(machine_move::warning(observed, status, now))
        .chain(data::warnings(observed, status, now))
        .chain(backups::warnings(status));
    verdicts
        .into_iter()
        .chain(summary)
        .chain(key_rotated(observed))
        .chain(warnings.map(|(reason, message)| verdict(reason.row().name, true, &reason, message)))
        .map(|verdict| condition(observed, status, verdict, now))
        .collect()
}

/// Ready means that the cluster is as its spec asks, as of a Deployment without replicas. Helm and Flux would otherwise wait for ever.
fn hibernated(observed: &Observed, status: &PbxClusterStatus) -> [Verdict; 4] {
    let is_stopped = observed.pods.is_empty();
    let (reason, message) = if is_stopped {
        (
            Reason::Hibernated,
            "no pod runs, and no phone is answered: set spec.hibernate to false to start them",
        )
    } else {
        (
            Reason::Hibernating,
            "spec.hibernate is set, and the pods are ending",
        )
    };
    [
        ("Available", !is_stopped && status.active.is_some()),
        ("Redundant", false),
        ("Progressing", !is_stopped),
        ("Ready", is_stopped),
    ]
    .map(|(type_, is_true)| verdict(type_, is_true, &reason, message.into()))
}

struct Verdict {
    type_: &'static str,
    /// `None`: not known.
    is_true: Option<bool>,
    reason: Reason,
    message: String,
}

fn verdict(type_: &'static str, is_true: bool, reason: &Reason, message: String) -> Verdict {
    Verdict {
        type_,
        is_true: Some(is_true),
        reason: reason.clone(),
        message,
    }
}

fn condition(
    observed: &Observed,
    status: &PbxClusterStatus,
    verdict: Verdict,
    now: Timestamp,
) -> Condition {
    let status_text = match verdict.is_true {
        Some(true) => "True",
        Some(false) => "False",
        None => "Unknown",
    };
    let old = observed
        .status
        .conditions
        .iter()
        .find(|old| old.type_ == verdict.type_ && old.status == status_text);
    Condition {
        last_transition_time: old.map_or(Time(now), |old| old.last_transition_time.clone()),
        message: verdict.message,
        observed_generation: status.observed_generation,
        reason: verdict.reason.into(),
        status: status_text.into(),
        type_: verdict.type_.into(),
    }
}

fn available(observed: &Observed, status: &PbxClusterStatus) -> Verdict {
    if let Some(active) = &status.active {
        return serving(observed, active);
    }
    if let Some(start) = backups::start(status) {
        return verdict("Available", false, &start.reason, start.message.clone());
    }
    if let Some(problem) = any_problem(observed) {
        return verdict("Available", false, &problem.reason, problem.message);
    }
    if status.failover_history.is_empty() {
        let message = "no node has become active yet: the pods are starting".into();
        return verdict("Available", false, &Reason::Starting, message);
    }
    let details: Vec<String> = status.nodes.iter().map(describe_node).collect();
    let message = format!("no node is active: {}", details.join(", "));
    verdict("Available", false, &Reason::NoActive, message)
}

/// The verdict when a node is active: whether phones reach it, and the evidence.
fn serving(observed: &Observed, active: &str) -> Verdict {
    let is_confirmed_by_peer = observed
        .all_connected()
        .any(|(_, report)| report.active.as_deref() == Some(active));
    // The pod that serves has no object any more, so nothing is known of its traffic.
    let seat_taken = seats::predecessor::seat_taken_problem(observed, active);
    if let Some(problem) = seat_taken.filter(|_| is_confirmed_by_peer) {
        let message = format!(
            "a deleted pod serves, as the others tell; {}",
            problem.message
        );
        return Verdict {
            is_true: None,
            ..verdict("Available", false, &problem.reason, message)
        };
    }
    if !observed.has_traffic(Some(active)) {
        let traffic_problem = find_problem(observed, active, |it| *it == Reason::TrafficFailed);
        let problem = traffic_problem.unwrap_or_else(|| no_traffic(observed, active));
        return verdict("Available", false, &problem.reason, problem.message);
    }
    let find = |test: fn(&Reason) -> bool| {
        find_problem(observed, active, test).filter(|_| !observed.is_unreachable(active))
    };
    let detail = observed.connected(active).map(|report| &*report.detail);
    let answers_no_sip = matches!(
        detail,
        Some("NoSip" | "Restarting" | "ShuttingDown" | "Stalled")
    );
    let outage = find(Reason::is_fault).filter(|_| answers_no_sip);
    if let Some(problem) = outage.or_else(|| find(|it| it.row().severity == Severity::Outage)) {
        return verdict("Available", false, &problem.reason, problem.message);
    }
    if let Some(problem) = find(|it| it.row().severity == Severity::Degraded) {
        let message = format!("{active} serves; {}", problem.message);
        return verdict("Available", true, &problem.reason, message);
    }
    let message = format!("{active} serves");
    match node_problem(observed, active).filter(|_| observed.is_unreachable(active)) {
        None => verdict("Available", true, &Reason::NodeServes, message),
        Some(problem) if is_confirmed_by_peer => {
            let message = format!("{message}, as the others tell; {}", problem.message);
            verdict("Available", true, &problem.reason, message)
        }
        Some(problem) => Verdict {
            is_true: None,
            ..verdict("Available", false, &problem.reason, problem.message)
        },
    }
}

fn no_traffic(observed: &Observed, active: &str) -> Problem {
    // With IPv6 alone there is no Service, and no address for the slice.
    let of_objects = observed.objects.problem.clone();
    if let Some(refusal) = of_objects
        .filter(|it| it.reason == Reason::ServiceRefused && observed.objects.address.is_none())
    {
        return refusal;
    }
    let slice = names::endpoint_slice(&observed.name);
    let destination = observed.traffic_target();
    let destination = destination.map_or("to nobody".to_owned(), |other| format!("to {other}"));
    Problem {
        reason: Reason::TrafficFailed,
        message: format!(
            "{active} is active, and the traffic goes {destination}: it has not written the EndpointSlice {slice}; open the way from {active} to the API server"
        ),
    }
}

fn redundant(observed: &Observed, status: &PbxClusterStatus) -> Verdict {
    let standbys: Vec<&NodeStatus> = status
        .nodes
        .iter()
        .filter(|node| status.active.as_ref() != Some(&node.name))
        .collect();
    let ready = ready_standbys(observed, status.active.as_deref(), status.epoch);
    if status.active.is_some() && ready > 0 {
        if let Some(message) =
            placement::single_point_of_failure(observed, status.active.as_deref())
        {
            return verdict("Redundant", false, &Reason::OneMachine, message);
        }
        let successors = standbys
            .iter()
            .filter_map(|node| observed.connected(&node.name));
        let failing = successors.clone().filter(|report| report.ready);
        let failing = failing.filter_map(failing_commands);
        let failing: Vec<&str> = failing.map(|problem| &*problem.message).collect();
        if failing.len() >= ready {
            return verdict(
                "Redundant",
                false,
                &Reason::CommandFailed,
                failing.join("; "),
            );
        }
        let outdated: Vec<String> = successors
            .filter(|report| report.ready)
            .filter_map(|report| why_behind(&report.node, &report.copies))
            .collect();
        if outdated.len() >= ready {
            return verdict("Redundant", false, &Reason::CopyBehind, outdated.join("; "));
        }
        let when = if observed.is_manual {
            ", but only when asked: failover.mode is Manual"
        } else {
            ""
        };
        let message = format!(
            "{ready} of {} standbys could take over{when}",
            standbys.len()
        );
        if let Some(remark) = timing_problem(observed).or_else(|| blocked_path(observed)) {
            let message = format!("{message}; {}", remark.message);
            return verdict("Redundant", true, &remark.reason, message);
        }
        return verdict("Redundant", true, &Reason::StandbyReady, message);
    }
    let alive = standbys.iter().any(|node| !node.is_absent());
    let problems = standbys
        .iter()
        .map(|node| path_or_node_problem(observed, node));
    let problems: Vec<Option<Problem>> = problems.collect();
    let path_problem = problems
        .iter()
        .flatten()
        .find(|one| one.reason.has(Mark::BlockedPath));
    let reason = match path_problem {
        Some(problem) => &problem.reason,
        None if alive => &Reason::StandbyNotReady,
        None => &Reason::StandbyMissing,
    };
    let messages = standbys.iter().zip(&problems);
    let messages = messages.map(|(node, problem)| match problem {
        Some(problem) => problem.message.clone(),
        None => describe_node(node),
    });
    let mut messages: Vec<String> = messages.collect();
    messages.dedup();
    verdict("Redundant", false, reason, messages.join("; "))
}

/// Blocked heartbeats are reported first: they must be fixed before any other problem of a live node.
fn path_or_node_problem(observed: &Observed, node: &NodeStatus) -> Option<Problem> {
    network_paths::blocked_heartbeats_of(observed, &node.name)
        .or_else(|| standby_problem(observed, &node.name))
}

/// A blocked network path in an otherwise redundant cluster.
fn blocked_path(observed: &Observed) -> Option<Problem> {
    let unreachable = observed
        .node_names()
        .find(|name| observed.is_unreachable(name));
    let unreachable = unreachable.and_then(|name| network_paths::problem_of(observed, &name));
    network_paths::all_blocked_heartbeats(observed).or(unreachable)
}

fn progressing(observed: &Observed, status: &PbxClusterStatus, rollout: &Rollout) -> Verdict {
    if let Some(problem) = &observed.objects.problem {
        let message = problem.message.clone();
        return verdict("Progressing", false, &problem.reason, message);
    }
    if let Some(problem) = &observed.refused {
        let message = problem.message.clone();
        return verdict("Progressing", false, &problem.reason, message);
    }
    // A restore may take longer than a pod is given to become ready.
    if let Some(start) = backups::start(status) {
        return verdict("Progressing", true, &start.reason, start.message.clone());
    }
    let scale_down = observed.data.scale_down_wait.clone();
    if let Some(message) = scale_down.or_else(|| seats::count::waiting_message(observed)) {
        return verdict("Progressing", true, &Reason::Resizing, message);
    }
    match rollout {
        Rollout::Complete => {
            let problem = config_problem(observed);
            let is_stopped = problem
                .as_ref()
                .is_some_and(|it| it.reason.has(Mark::FilesNotInUse));
            if let Some(node) = node_with_former_files(observed).filter(|_| !is_stopped) {
                let message = format!(
                    "{node} does not run the changed files yet: a standby tries them first, and a change that needs a restart then waits for calls that a move would cut"
                );
                return verdict("Progressing", true, &Reason::Applying, message);
            }
            if let Some(problem) = problem {
                return verdict("Progressing", false, &problem.reason, problem.message);
            }
            if let Some(growth) = &observed.objects.growth {
                return verdict("Progressing", true, &growth.reason, growth.message.clone());
            }
            let message = "all pods have the present configuration".into();
            verdict("Progressing", false, &Reason::Complete, message)
        }
        Rollout::Creating { message } => {
            // The last step of a rollout or a resize is the wait for a new pod.
            let before = observed.status.conditions.iter();
            let mut reasons = before.filter(|one| one.type_ == "Progressing");
            let ongoing = reasons.next().map(|one| Reason::named(&one.reason));
            let ongoing = ongoing.filter(|it| matches!(it, Reason::Rolling | Reason::Resizing));
            verdict(
                "Progressing",
                true,
                &ongoing.unwrap_or(Reason::Creating),
                message.clone(),
            )
        }
        Rollout::Rolling { message }
        | Rollout::Replace { message, .. }
        | Rollout::Switchover { message, .. } => {
            verdict("Progressing", true, &Reason::Rolling, message.clone())
        }
        Rollout::Held { reason, message } => verdict("Progressing", false, reason, message.clone()),
        Rollout::Stuck { message } => {
            verdict("Progressing", false, &Reason::RolloutStuck, message.clone())
        }
    }
}

fn key_rotated(observed: &Observed) -> Option<Verdict> {
    let rotation = key_rotation::rotation(observed)?;
    let is_done = rotation == Rotation::Done;
    let message = rotation.message(&observed.name);
    let (type_, reason) = (key_rotation::CONDITION, rotation.reason());
    Some(verdict(type_, is_done, &reason, message))
}

fn any_problem(observed: &Observed) -> Option<Problem> {
    let of_objects = observed.objects.problem.clone();
    of_objects.or(observed.refused.clone()).or_else(|| {
        observed
            .node_names()
            .find_map(|name| serious_problem(observed, &name))
    })
}

/// Why `name` could not take over: Kubernetes makes no pod for it, or the pod's own trouble.
fn standby_problem(observed: &Observed, name: &str) -> Option<Problem> {
    let refused = observed.refused.clone();
    refused
        .filter(|_| !observed.pods.contains_key(name))
        .or_else(|| serious_problem(observed, name))
        .or_else(|| seats::predecessor::seat_taken_problem(observed, name))
}

fn serious_problem(observed: &Observed, name: &str) -> Option<Problem> {
    find_problem(observed, name, Reason::is_fault)
}

/// The pods are up to date, but the user's new files are not fully applied. The cause is preferred to the bare fact that the active waits.
fn config_problem(observed: &Observed) -> Option<Problem> {
    observed
        .node_names()
        .filter_map(|name| find_problem(observed, &name, |it| it.is_about(Subject::Files)))
        .min_by_key(|problem| problem.reason.clone())
}

/// A node that has neither applied nor refused the present ConfigMaps. One whose Asterisk is kept from running tries no files.
fn node_with_former_files(observed: &Observed) -> Option<&str> {
    let wanted = observed.objects.user_hash.as_ref()?;
    let mut running = observed
        .all_connected()
        .filter(|(_, it)| !it.fenced && it.state() != NodeState::Dead);
    let found = running.find(|(_, it)| {
        it.files
            .as_ref()
            .is_some_and(|files| files.join(",") != *wanted)
    });
    found.map(|(name, _)| name)
}

/// In an otherwise redundant cluster: a link that is too slow for the timings, which may cause false alarms, or timings that differ.
fn timing_problem(observed: &Observed) -> Option<Problem> {
    observed
        .node_names()
        .find_map(|name| find_problem(observed, &name, |it| it.has(Mark::Timings)))
}

fn describe_node(node: &NodeStatus) -> String {
    let meaning = advice::meaning_of(&node.detail).filter(|_| node.state == NodeState::Standby);
    let meaning = meaning.map_or_else(String::new, |it| format!(": {it}"));
    format!(
        "{} is {} ({}){meaning}",
        node.name,
        node.state.as_str(),
        node.detail
    )
}

#[cfg(test)]
#[path = "conditions_tests.rs"]
mod tests;
