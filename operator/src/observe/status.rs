//! The status of a cluster from what is observed. Pure: the same observation and moment give the same status, and a
//! steady observation gives an equal one, which is not written (I4).

use std::collections::BTreeSet;

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use pbx_crds::advice::SILENT;
use pbx_crds::ledger::Ledger;
use pbx_crds::report::Report;
use pbx_crds::status::{HIBERNATED, NodeState, NodeStatus};
use pbx_crds::switchover::SwitchoverStatus;
use pbx_crds::{PbxClusterStatus, names};

use super::active::{active_of, is_silent_to_peers};
use super::conditions::{self, summary};
use super::readiness::{is_successor, ready_standbys};
use super::rollout::{self, Rollout};
use super::{backups, cluster_events, data, machine_move};
use crate::facts::{Observed, PodFacts};

/// The status at `now`, and how far a new template has come.
pub fn status_of(observed: &Observed, now: Timestamp) -> (PbxClusterStatus, Rollout) {
    let old = &observed.status;
    let mut ledger = Ledger::from_status(old);
    for report in observed.reports.values() {
        ledger.merge(&report.report.ledger);
    }
    let active = active_of(observed);
    let active_name = active.as_ref().map(|(name, _)| name.clone());
    let serving = active_name
        .as_deref()
        .and_then(|name| observed.connected(name));
    let epoch = active.as_ref().map(|(_, epoch)| *epoch).max(old.epoch);
    let history = ledger.history();
    let mut status = PbxClusterStatus {
        observed_generation: observed.objects.generation.or(old.observed_generation),
        active_since: active_since(observed, active_name.as_deref(), serving, now),
        epoch,
        ready: Some(ready(observed, active_name.as_deref(), epoch)),
        replicas: Some(existing_pod_count(observed)),
        selector: Some(format!("{}={}", names::CLUSTER_LABEL, observed.name)),
        problem: None,
        summary: None,
        address: address(observed, active_name.as_deref()),
        ready_nodes: Some(ready_nodes(observed, active_name.as_deref(), epoch)),
        last_cause: history.first().map(|record| record.cause),
        version: serving.and_then(|report| report.asterisk.version.clone()),
        config_hash: serving
            .and_then(|report| report.config_hash.clone())
            .or_else(|| old.config_hash.clone()),
        health: serving.and_then(|report| Some(report.known_health()?.level)),
        deadtime: serving.and_then(|report| report.deadtime.clone()),
        switchover: switchover(observed),
        avoided: Vec::new(),
        upgrade: None,
        operator: Some(observed.operator.clone()),
        data: data::status_of(observed, active_name.as_deref(), now),
        backups: backups::status_of(observed, active_name.as_deref()),
        conditions: Vec::new(),
        nodes: nodes(observed, active_name.as_deref(), &ledger, now),
        failover_history: history,
        counts: ledger.cluster_counts(),
        suspensions: ledger.suspensions,
        witness: old.witness.clone(),
        active: active_name,
    };
    let rollout = rollout::decide(observed, status.active.as_deref(), now);
    status.avoided = avoided(observed, &rollout);
    status.upgrade = rollout::hold::upgrade_state(observed, &rollout);
    status.conditions = conditions::conditions_of(observed, &status, &rollout, now);
    status.problem = summary::problem(observed, &status);
    status.summary = Some(summary::word(observed, &status));
    (status, rollout)
}

/// The sidecars read this, and begin no move of their own to these nodes.
fn avoided(observed: &Observed, rollout: &Rollout) -> Vec<String> {
    let pods = observed.node_pods();
    let by_machine = pods.filter(|pod| machine_move::is_avoided(observed, pod));
    let all = rollout::pods_to_replace(observed, rollout).chain(by_machine);
    let names: BTreeSet<&String> = all.map(|pod| &pod.name).collect();
    names.into_iter().cloned().collect()
}

/// A floating address of the spec may still wait for its check, so the nodes' word comes first. Where none floats, phones reach the active's machine.
fn address(observed: &Observed, active: Option<&str>) -> Option<String> {
    let own = || {
        observed
            .pods
            .get(active.filter(|_| observed.is_host_mode)?)?
            .address
            .clone()
    };
    if observed.objects.generation.is_none() {
        return observed.status.address.clone();
    }
    let of_active = active.and_then(|name| observed.connected(name));
    let others = observed.all_connected().map(|(_, report)| report);
    let mut reports = of_active.into_iter().chain(others);
    let floating = reports.find_map(|it| it.floating_address);
    (floating.map(|ip| ip.to_string()))
        .or_else(|| observed.objects.address.clone())
        .or_else(own)
}

fn ready_nodes(observed: &Observed, active: Option<&str>, epoch: Option<i64>) -> String {
    let serves =
        active.is_some_and(|name| observed.connected(name).is_none_or(Report::is_in_service));
    let count = usize::from(serves) + ready_standbys(observed, active, epoch);
    format!("{count}/{}", observed.nodes)
}

fn existing_pod_count(observed: &Observed) -> i32 {
    let names = observed.node_names();
    let present = names.filter(|name| observed.pods.contains_key(name));
    present.fold(0, |count, _| count + 1)
}

/// Whether `new` only shows the gap between two actives. Writing it would delay the next status, which names the new active.
pub fn is_between_actives(observed: &Observed, new: &PbxClusterStatus) -> bool {
    observed.status.active.is_some()
        && new.active.is_none()
        && observed
            .all_connected()
            .any(|(_, report)| is_successor(report))
}

/// Whether `new` only shows that the traffic has not reached the active yet, which takes milliseconds.
pub fn awaits_traffic(observed: &Observed, new: &PbxClusterStatus) -> bool {
    new.active.is_some() && !observed.has_traffic(new.active.as_deref())
}

/// Whether `new` is the first status to report a planned move.
pub fn reports_switchover(observed: &Observed, new: &PbxClusterStatus) -> bool {
    cluster_events::new_changes(&observed.status, new)
        .iter()
        .any(|record| record.planned && record.from.is_some())
}

/// When the status will change though nothing happens: a start that takes too long, a new pod that has proven itself.
pub fn next_change(observed: &Observed, now: Timestamp) -> Option<Timestamp> {
    let starts = observed
        .pods
        .values()
        .filter(|pod| observed.connected(&pod.name).is_none())
        .flat_map(|pod| {
            let limits = [initdead(observed), rollout::STUCK_AFTER];
            limits.map(|limit| pod.created_at + limit)
        });
    let creation = observed.created_at + initdead(observed);
    let pods = observed.pods.values();
    let proofs = pods.map(|pod| pod.created_at + rollout::MIN_POD_AGE);
    let never_ready = observed.pods.values().filter(|pod| pod.was_never_ready);
    starts
        .chain(never_ready.map(|pod| pod.created_at + summary::PROGRESS_DEADLINE))
        .chain(proofs)
        .chain(
            observed
                .all_connected()
                .filter_map(|(_, report)| data::removal::last_scan_ends_at(report)),
        )
        .chain(data::deadlines(&observed.status))
        .chain([creation])
        .filter(|at| *at > now)
        .min()
}

fn initdead(observed: &Observed) -> SignedDuration {
    SignedDuration::try_from(observed.initdead).unwrap_or(SignedDuration::MAX)
}

fn active_since(
    observed: &Observed,
    active: Option<&str>,
    serving: Option<&Report>,
    now: Timestamp,
) -> Option<Time> {
    let old = &observed.status;
    if active.is_some() && active == old.active.as_deref() && old.active_since.is_some() {
        return old.active_since.clone();
    }
    active.map(|_| serving.map_or(Time(now), |report| report.since.clone()))
}

fn ready(observed: &Observed, active: Option<&str>, epoch: Option<i64>) -> String {
    let count = ready_standbys(observed, active, epoch);
    format!("{count}/{}", observed.nodes.saturating_sub(1))
}

/// The newest switchover that any sidecar reports, else the last known. Times are whole seconds: on a tie, a reported switchover beats the known one, and a
/// finished one beats a running one.
fn switchover(observed: &Observed) -> Option<SwitchoverStatus> {
    let reported = observed.all_connected();
    let reported = reported.filter_map(|(_, report)| report.switchover.clone());
    let known = observed.status.switchover.clone().into_iter();
    known
        .chain(reported)
        .max_by_key(|one| (one.since.0, one.state.is_final()))
}

fn nodes(
    observed: &Observed,
    active: Option<&str>,
    ledger: &Ledger,
    now: Timestamp,
) -> Vec<NodeStatus> {
    observed
        .node_names()
        .map(|name| node(observed, active, ledger, now, name))
        .collect()
}

fn node(
    observed: &Observed,
    active: Option<&str>,
    ledger: &Ledger,
    now: Timestamp,
    name: String,
) -> NodeStatus {
    let old = observed.status.nodes.iter().find(|node| node.name == name);
    let (state, detail) = state_of(observed, active, old, now, &name);
    let (pod, _) = observed.node(&name);
    let report = observed.connected(&name);
    let is_alive = state != NodeState::Dead;
    // The last known state of a live but unreachable node is stale.
    let is_known = is_alive && !observed.is_unreachable(&name);
    let kept = old.filter(|_| is_known && report.is_none());
    NodeStatus {
        state,
        detail,
        since: old
            .filter(|old| old.state == state)
            .and_then(|old| old.since.clone())
            .or(Some(Time(now))),
        epoch: report
            .map(|report| report.epoch)
            .or(old.and_then(|old| old.epoch)),
        address: pod.and_then(|pod| pod.address.clone()),
        node_name: pod.and_then(|pod| pod.node_name.clone()),
        asterisk: report
            .map(|report| report.asterisk.clone())
            .or(kept.and_then(|old| old.asterisk.clone())),
        health: report
            .and_then(|report| report.known_health().cloned())
            .or(kept.and_then(|old| old.health.clone())),
        copies: report
            .map(|report| report.copies.clone())
            .or(kept.map(|old| old.copies.clone()))
            .unwrap_or_default(),
        data_problems: report
            .map(|report| report.data_problems.clone())
            .or(kept.map(|old| old.data_problems.clone()))
            .unwrap_or_default(),
        links: report
            .map(|report| report.links.clone())
            .or(kept.map(|old| old.links.clone()))
            .unwrap_or_default(),
        last_cause: ledger.last_of(&name).map(|record| record.cause),
        counts: ledger.node_counts(&name),
        name,
    }
}

fn state_of(
    observed: &Observed,
    active: Option<&str>,
    old: Option<&NodeStatus>,
    now: Timestamp,
    name: &str,
) -> (NodeState, String) {
    let living = if active == Some(name) {
        NodeState::Active
    } else {
        NodeState::Standby
    };
    let (pod, report) = observed.node(name);
    let cannot_start = living == NodeState::Standby && pod.is_some_and(|it| it.problem.is_some());
    if let Some(report) = observed.connected(name) {
        let is_dead = living == NodeState::Standby
            && (report.state() == NodeState::Dead || (cannot_start && !report.ready));
        return (
            if is_dead { NodeState::Dead } else { living },
            report.detail.clone(),
        );
    }
    let Some(pod) = pod else {
        return without_pod(observed, old, now);
    };
    if is_silent_to_peers(observed, name) {
        return dead(SILENT);
    }
    if observed.is_unreachable(name) {
        return (living, "Unreachable".into());
    }
    let was_seen = report.is_some() || was_seen_before(old, pod);
    match (was_seen, pod.is_ready) {
        (true, true) => (living, old.map_or("Starting", |old| &old.detail).to_owned()),
        (true, false) => dead(SILENT),
        (false, _) if now < pod.created_at + initdead(observed) && !cannot_start => starting(),
        (false, _) => dead("NotSeen"),
    }
}

fn without_pod(
    observed: &Observed,
    old: Option<&NodeStatus>,
    now: Timestamp,
) -> (NodeState, String) {
    if observed.data.is_hibernated {
        return dead(HIBERNATED);
    }
    let is_new = old.is_none_or(|old| old.detail == "Starting" && old.address.is_none());
    if is_new && now < observed.created_at + initdead(observed) {
        return starting();
    }
    dead("NoPod")
}

/// Whether the status, written before this operator began, describes the sidecar of this very pod.
fn was_seen_before(old: Option<&NodeStatus>, pod: &PodFacts) -> bool {
    old.is_some_and(|old| {
        let never = ["Starting", "NoPod", "NotSeen", HIBERNATED];
        !never.contains(&old.detail.as_str()) && old.address == pod.address
    })
}

fn starting() -> (NodeState, String) {
    (NodeState::Standby, "Starting".into())
}

fn dead(detail: &str) -> (NodeState, String) {
    (NodeState::Dead, detail.into())
}

#[cfg(test)]
#[path = "status_tests.rs"]
mod tests;
