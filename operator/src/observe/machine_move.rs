//! Takes the role off a machine that is being deleted, or that the load balancer excludes. Pure.
//!
//! Karpenter's drain never evicts the active, which has its annotation `do-not-disrupt`, and it excludes the machine from load balancers first. So the
//! operator asks for a switchover, by the annotation and the rule of a rollout: it waits for the data, and for calls that it would cut.
//!
//! The role does not come back by a planned move, since the sidecars [avoid](is_avoided) such a machine. It can by a failover, which is then undone
//! after a wait that doubles each time.

use jiff::{SignedDuration, Timestamp};
use pbx_crds::copies::{CopyStatus, why_behind};
use pbx_crds::health::HealthLevel;
use pbx_crds::report::Report;
use pbx_crds::switchover::{SwitchoverState, SwitchoverStatus};
use pbx_crds::{PbxClusterStatus, Reason};
use pbx_planner::rule::{SPARE_CALLS, WAIT_FOR_DATA};

use super::readiness::is_successor;
use super::rollout::Rollout;
use crate::facts::machines::{EXCLUDED_LABEL, MachineFacts};
use crate::facts::{Observed, PodFacts};

/// Begins the comment of a request.
const MARK: &str = "#machine";
/// Longer than a standby takes to try changed files, the usual cause of a refusal.
const RETRY_INTERVAL: SignedDuration = SignedDuration::from_secs(15);
/// From a request to the next, if a fault has brought the role back.
const FIRST_RETURN_WAIT: SignedDuration = SignedDuration::from_mins(1);
const MAX_DOUBLINGS: u32 = 6;
/// Longer than the longest wait. A fault after this time counts as the first.
const RETURN_MEMORY: SignedDuration = SignedDuration::from_hours(2);

/// The comment of the last request, from which another operator can go on.
struct Asked {
    epoch: i64,
    /// How often a fault had brought the role back.
    returns: u32,
    at: Timestamp,
}

/// Whether the role belongs on another pod's machine. kubeadm excludes every control plane, so an exclusion counts only beside a better machine.
pub fn is_avoided(observed: &Observed, pod: &PodFacts) -> bool {
    let machine = |pod| observed.machines.of_pod(pod);
    let is_fit = |it: MachineFacts| !it.is_deleted && !it.is_excluded;
    let has_better = || observed.node_pods().filter_map(machine).any(is_fit);
    machine(pod).is_some_and(|it| it.is_deleted || it.is_excluded && has_better())
}

/// Whether the active is on such a machine.
pub fn is_wanted(observed: &Observed, status: &PbxClusterStatus) -> bool {
    misplaced_active(observed, status).is_some()
}

/// The value of the switchover annotation that is due.
pub fn request(
    observed: &Observed,
    status: &PbxClusterStatus,
    rollout: &Rollout,
    now: Timestamp,
) -> Option<String> {
    let Some(active) = misplaced_active(observed, status) else {
        let own = own_switchover(observed.connected(status.active.as_ref()?)?)?;
        let is_last = observed.rollout.request.as_ref() == Some(&own.requested_by);
        return (is_last && own.state == SwitchoverState::Waiting)
            .then(|| format!("cancel {MARK}"));
    };
    // A rollout that is under way has the annotation, and would delete the successor or move the role by itself.
    let is_rolling = matches!(
        rollout,
        Rollout::Rolling { .. } | Rollout::Replace { .. } | Rollout::Switchover { .. }
    );
    next_request(observed, status, active, now)
        .ok()
        .filter(|_| !is_rolling)
}

/// The warning while the role has not left.
pub fn warning(
    observed: &Observed,
    status: &PbxClusterStatus,
    now: Timestamp,
) -> Option<(Reason, String)> {
    let active = misplaced_active(observed, status)?;
    let state = if observed.machines.of_pod(active)?.is_deleted {
        "is being deleted".to_owned()
    } else {
        format!("has the label {EXCLUDED_LABEL}, so the load balancer may send it nothing")
    };
    let wait = next_request(observed, status, active, now).err();
    let (name, namespace) = (&observed.name, &observed.rollout.namespace);
    let message = format!(
        "{} serves on {}, which {state}: {}. To move at once, which may end calls: kubectl pbx switchover --pbx {name} --namespace {namespace}",
        active.name,
        active.node_name.as_ref()?,
        wait.as_deref().unwrap_or(MOVING),
    );
    Some((Reason::MachineAvoided, message))
}

const MOVING: &str = "the role is about to move";

fn misplaced_active<'a>(observed: &'a Observed, status: &PbxClusterStatus) -> Option<&'a PodFacts> {
    let active = observed.pods.get(status.active.as_ref()?)?;
    (!active.is_terminating && is_avoided(observed, active)).then_some(active)
}

/// The error says what the request waits for.
fn next_request(
    observed: &Observed,
    status: &PbxClusterStatus,
    active: &PodFacts,
    now: Timestamp,
) -> Result<String, String> {
    if observed.rollout.is_paused {
        return Err("the cluster is paused".into());
    }
    let report = (observed.connected(&active.name)).ok_or("the operator does not reach it")?;
    let own = own_switchover(report);
    match own.map(|it| it.state) {
        Some(SwitchoverState::Waiting) => {
            return Err("the move waits for calls that it would cut".into());
        }
        Some(state) if !state.is_final() => return Err(MOVING.into()),
        _ => {}
    }
    let successor = successor(observed, active)?;
    let mut returns = 0;
    let asked = observed.rollout.request.as_deref().and_then(parse);
    if let Some(asked) = asked.filter(|it| now < it.at + RETURN_MEMORY) {
        returns = asked.returns;
        let last_move = status.failover_history.first();
        if report.epoch == asked.epoch && now < asked.at + RETRY_INTERVAL {
            let refusal = own.filter(|it| it.state == SwitchoverState::Refused);
            return Err(refusal.map_or(MOVING, |it| &it.message).into());
        } else if last_move.is_some_and(|it| it.epoch > asked.epoch && !it.planned) {
            let due = asked.at + FIRST_RETURN_WAIT * (1 << returns.min(MAX_DOUBLINGS));
            if now < due {
                return Err(format!(
                    "a failover has brought the role back, so it stays until {due:.0}"
                ));
            }
            returns = returns.saturating_add(1);
        }
    }
    let epoch = report.epoch;
    Ok(format!(
        "{successor} {MARK} {epoch} {returns} {now:.0} {SPARE_CALLS} {WAIT_FOR_DATA}"
    ))
}

/// A ready and healthy standby with all data, on a machine that phones reach no worse.
fn successor<'a>(observed: &'a Observed, active: &PodFacts) -> Result<&'a str, String> {
    let is_excluded = |pod| {
        observed
            .machines
            .of_pod(pod)
            .is_some_and(|it| it.is_excluded)
    };
    let placed = observed.node_pods().filter(|pod| {
        !pod.is_terminating
            && !is_avoided(observed, pod)
            && (is_excluded(active) || !is_excluded(pod))
    });
    let reports = placed.filter_map(|pod| observed.connected(&pod.name));
    let fit = reports.filter(|it| is_successor(it) && it.health.level < HealthLevel::Critical);
    let lacks_data = |it: &Report| it.copies.iter().any(CopyStatus::is_lacking);
    let best = fit.min_by_key(|it| (lacks_data(it), it.health.level));
    let best = best.ok_or("no standby on a better machine is ready and healthy")?;
    if lacks_data(best) {
        let why = why_behind(&best.node, &best.copies);
        return Err(why.unwrap_or_else(|| format!("{} does not have all data yet", best.node)));
    }
    Ok(&best.node)
}

fn own_switchover(report: &Report) -> Option<&SwitchoverStatus> {
    let switchover = report.switchover.as_ref();
    switchover.filter(|it| parse(&it.requested_by).is_some())
}

fn parse(request: &str) -> Option<Asked> {
    let mut words = request.split_once(MARK)?.1.split_whitespace();
    Some(Asked {
        epoch: words.next()?.parse().ok()?,
        returns: words.next()?.parse().ok()?,
        at: words.next()?.parse().ok()?,
    })
}

#[cfg(test)]
#[path = "machine_move_tests.rs"]
mod tests;
