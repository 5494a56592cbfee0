//! Which pod is replaced next when the template has changed. Pure, but for [`reconciler`].
//!
//! Standby first, one at a time, and only while a standby could take over; the active last, once the others have its data and it has handed over
//! ([`switchover`]). The owner and, in an upgrade of pbx-ha, the other clusters ([`queue`]) can [`hold`] that. One exception: a pod that never became
//! ready may go unless the cluster is paused, since that is how a broken configuration is repaired. An old pod that stays [`unready`] goes too.
//! No pod goes with the only copy of the data ([`removal`]).

pub mod hold;
pub mod queue;
pub mod reconciler;
mod step;
mod switchover;
mod unready;

use jiff::{SignedDuration, Timestamp};
use pbx_crds::copies::{CopyLevel, names_at};

pub use self::step::Rollout;
use self::step::{creating, rolling};
use super::data::removal::{self, Objection};
use super::readiness::{failing_commands, node_problem};
use crate::facts::{Observed, PodFacts};

/// A pod that is not ready after this long stops the roll.
pub const STUCK_AFTER: SignedDuration = SignedDuration::from_mins(2);
/// How long a new pod must live before the next is replaced. Otherwise a pod that dies after a few seconds could be the only standby, and the next
/// move would coincide with the load that a pod's start puts on kubelet and the API server.
pub const MIN_POD_AGE: SignedDuration = SignedDuration::from_secs(10);

/// The next step.
pub fn decide(observed: &Observed, active: Option<&str>, now: Timestamp) -> Rollout {
    if observed.data.is_hibernated {
        return Rollout::Complete;
    }
    let step = next_step(observed, active, now);
    let is_repair = matches!(&step, Rollout::Replace { pod, .. }
        if observed.pods[pod].was_never_ready && active != Some(pod));
    if is_repair && !observed.rollout.is_paused {
        return step;
    }
    let by_queue = || hold::by_queue(observed).filter(|_| needs_turn(observed, &step));
    hold::by_owner(observed).or_else(by_queue).unwrap_or(step)
}

/// Whether only its turn in an upgrade keeps the cluster from beginning. One that could not begin must not keep others waiting.
fn wants_turn(observed: &Observed, now: Timestamp) -> bool {
    !observed.data.is_hibernated
        && hold::by_queue(observed).is_some()
        && hold::by_owner(observed).is_none()
        && needs_turn(
            observed,
            &next_step(observed, observed.status.active.as_deref(), now),
        )
}

/// A pod that is not ready may be so for a reason that its replacement has too, which must not stop the upgrade of the other clusters.
fn needs_turn(observed: &Observed, step: &Rollout) -> bool {
    let is_unready = matches!(step, Rollout::Replace { uid, .. }
        if observed.rollout.unready_since.contains_key(uid));
    step.is_action() && !is_unready
}

/// The pods that this rollout is about to delete. A rollout that is held or stuck deletes none.
pub fn pods_to_replace<'a>(
    observed: &'a Observed,
    rollout: &Rollout,
) -> impl Iterator<Item = &'a PodFacts> + use<'a> {
    let is_stopped = matches!(rollout, Rollout::Held { .. } | Rollout::Stuck { .. });
    observed.old_pods().filter(move |_| !is_stopped)
}

/// The next step if nothing holds it.
fn next_step(observed: &Observed, active: Option<&str>, now: Timestamp) -> Rollout {
    let Some(revision) = observed.template.revision.as_deref() else {
        return creating("the StatefulSet is being made or updated".into());
    };
    let (new, old): (Vec<&PodFacts>, Vec<&PodFacts>) = observed
        .node_pods()
        .partition(|pod| pod.revision.as_deref() == Some(revision));
    let absent = first_absent(observed);
    if old.is_empty() {
        return step_without_old_pods(observed, &new, absent, now);
    }
    if let Some(name) = absent {
        return rolling(format!("waiting for pod {name} to be made again"));
    }
    let never_ready = old
        .iter()
        .filter(|pod| pod.was_never_ready && active != Some(&pod.name));
    let why = "it never became ready with its old configuration";
    if let Some(step) = replace_first(observed, active, never_ready.copied(), why, now) {
        return step;
    }
    // The new pods may need its replacement's vote to become ready.
    let voteless = old.iter().filter(|pod| unready::has_no_vote(observed, pod));
    let step = unready::step(observed, active, voteless.copied(), now);
    if let Some(step) = step.filter(Rollout::is_action) {
        return step;
    }
    if let Some(pod) = new.iter().find(|pod| !is_ready_or_active(observed, pod)) {
        return wait_for_pod(observed, pod, now);
    }
    let mut reports = new.iter().filter_map(|pod| observed.connected(&pod.name));
    if let Some(problem) = reports.find_map(failing_commands) {
        let message = problem.message.clone();
        return Rollout::Stuck { message };
    }
    if let Some(pod) = new.iter().find(|pod| now < pod.created_at + MIN_POD_AGE) {
        let seconds = MIN_POD_AGE.as_secs();
        return rolling(format!(
            "waiting for pod {} to have lived {seconds} s",
            pod.name
        ));
    }
    // Before the wait for a switchover, which is called off if the successor has fallen behind.
    if let [last] = old[..]
        && let Some(objection) = removal::of_replacement(observed, active, last, now)
        && active.is_some()
    {
        return wait_for_data(objection);
    }
    if let Some(wait) = switchover::under_way(observed) {
        return wait;
    }
    match active {
        Some(active) => step_of_old_pod(observed, &new, &old, active, now),
        None => unready::step(observed, None, old.into_iter(), now)
            .unwrap_or_else(|| rolling("waiting for a node to become active".into())),
    }
}

/// The step once all new pods are ready.
fn step_of_old_pod(
    observed: &Observed,
    new: &[&PodFacts],
    old: &[&PodFacts],
    active: &str,
    now: Timestamp,
) -> Rollout {
    if let [last] = old
        && last.name != active
    {
        // Whoever has asked for the move.
        if let Some(objection) = removal::of_former_active(observed, active, last, now) {
            return wait_for_data(objection);
        }
        // Once it were ready again, a preferred node would take the role back.
        if switchover::has_handed_over(observed, last) && observed.has_traffic(Some(active)) {
            return replace(last, "it has handed over");
        }
    }
    if let Some(step) = unready::step(observed, Some(active), old.iter().copied(), now) {
        return step;
    }
    let standbys = old.iter().rev().filter(|pod| pod.name != active);
    let why = "its configuration is an old one";
    if let Some(step) = replace_first(observed, Some(active), standbys.copied(), why, now) {
        return step;
    }
    let pending = |pod: &&PodFacts| pending_replication(observed, pod);
    if let Some(message) = new.iter().find_map(pending) {
        return rolling(message);
    }
    let last = old.first().expect("there is an old pod");
    switchover::wait_for_successor(observed, new, last)
        .or_else(|| switchover::step(observed, last, now))
        .unwrap_or_else(|| replace(last, why))
}

/// Replaces the first of `pods` that may go, or else waits for the data of the first.
fn replace_first<'a>(
    observed: &Observed,
    active: Option<&str>,
    pods: impl Iterator<Item = &'a PodFacts>,
    why: &str,
    now: Timestamp,
) -> Option<Rollout> {
    let step = |pod| {
        removal::of_replacement(observed, active, pod, now)
            .or_else(|| removal::of_outdated_standby(observed, active, pod, now))
            .map_or_else(|| replace(pod, why), wait_for_data)
    };
    pods.map(step).min_by_key(|step| !step.is_action())
}

fn wait_for_data(
    Objection {
        message,
        is_lasting,
    }: Objection,
) -> Rollout {
    if is_lasting {
        return Rollout::Stuck { message };
    }
    rolling(message)
}

fn step_without_old_pods(
    observed: &Observed,
    new: &[&PodFacts],
    absent: Option<String>,
    now: Timestamp,
) -> Rollout {
    if let Some(pod) = new
        .iter()
        .find(|pod| pod.was_never_ready && !is_ready_or_active(observed, pod))
    {
        return match wait_for_pod(observed, pod, now) {
            Rollout::Rolling { message } => creating(message),
            other => other,
        };
    }
    match absent {
        Some(name) => creating(format!("waiting for pod {name} to be made")),
        None => Rollout::Complete,
    }
}

fn wait_for_pod(observed: &Observed, pod: &PodFacts, now: Timestamp) -> Rollout {
    let report = observed.connected(&pod.name);
    let is_copying = report.is_some_and(|report| report.detail == "Copying");
    if let Some(message) = pending_replication(observed, pod).filter(|_| is_copying) {
        return rolling(message);
    }
    let problem = node_problem(observed, &pod.name);
    let is_failing = pod.was_never_ready || (!pod.is_ready && problem.is_some());
    if is_failing && now >= pod.created_at + STUCK_AFTER {
        let problem = problem.map_or_else(
            || "see `kubectl describe pod` and its logs".to_owned(),
            |problem| problem.message,
        );
        let message = format!("pod {} does not become ready: {problem}", pod.name);
        return Rollout::Stuck { message };
    }
    rolling(format!("waiting for pod {} to be ready", pod.name))
}

/// Data that is on its way is awaited even where none could be lost, so that the successor serves with all of it.
fn pending_replication(observed: &Observed, pod: &PodFacts) -> Option<String> {
    let names = names_at(
        &observed.connected(&pod.name)?.copies,
        CopyLevel::CatchingUp,
    )?;
    Some(format!(
        "waiting for {} to have the active's {names}",
        pod.name
    ))
}

fn first_absent(observed: &Observed) -> Option<String> {
    observed
        .node_names()
        .find(|name| observed.pods.get(name).is_none_or(|pod| pod.is_terminating))
}

fn is_ready_or_active(observed: &Observed, pod: &PodFacts) -> bool {
    use pbx_crds::report::ReportedRole;
    observed
        .connected(&pod.name)
        .is_some_and(|report| report.ready || report.role == ReportedRole::Active)
}

fn replace(pod: &PodFacts, why: &str) -> Rollout {
    Rollout::Replace {
        pod: pod.name.clone(),
        uid: pod.uid.clone(),
        message: format!("replacing pod {}: {why}", pod.name),
    }
}

#[cfg(test)]
mod tests;
