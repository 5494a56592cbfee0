//! Which pod is replaced next when the template has changed. Pure.
//!
//! Standby first, one at a time, and only while a standby could take over; the active last (its sidecar hands over in
//! order), once the others have its data. One exception: a pod that never became ready may always go, since that is how a broken configuration is repaired.

use jiff::{SignedDuration, Timestamp};
use pbx_crds::copies::{CopyLevel, names_at};

use super::facts::{Observed, PodFacts};
use super::readiness::node_problem;

/// A pod that is not ready after this long stops the roll.
pub const STUCK_AFTER: SignedDuration = SignedDuration::from_mins(2);
/// How long a new pod must live before the next is replaced. Otherwise a pod that dies after a few seconds could be the only standby, and the next
/// move would coincide with the load that a pod's start puts on kubelet and the API server.
pub const MIN_POD_AGE: SignedDuration = SignedDuration::from_secs(10);

/// How far the pods have come.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Rollout {
    /// All pods have the present template.
    Complete,
    /// Pods are being made.
    Creating {
        /// Names the step that the rollout waits for.
        message: String,
    },
    /// Pods are being replaced; something is awaited.
    Rolling {
        /// Names the step that the rollout waits for.
        message: String,
    },
    /// This pod is to be deleted now.
    Replace {
        pod: String,
        /// The pod's UID, so that a newer pod of the same name is not deleted.
        uid: String,
        /// The reason for the replacement.
        message: String,
    },
    /// A pod with the present template does not become ready.
    Stuck {
        /// Names the pod and its problem.
        message: String,
    },
}

/// The next step.
pub fn decide(observed: &Observed, active: Option<&str>, now: Timestamp) -> Rollout {
    let Some(revision) = observed.template.revision.as_deref() else {
        return creating("the StatefulSet is being made or updated".into());
    };
    let (new, old): (Vec<&PodFacts>, Vec<&PodFacts>) = observed
        .pods
        .values()
        .filter(|pod| observed.node_names().any(|name| name == pod.name))
        .partition(|pod| pod.revision.as_deref() == Some(revision));
    let absent = first_absent(observed);
    if old.is_empty() {
        return step_without_old_pods(observed, &new, absent, now);
    }
    if let Some(name) = absent {
        return rolling(format!("waiting for pod {name} to be made again"));
    }
    if let Some(pod) = old
        .iter()
        .find(|pod| pod.was_never_ready && active != Some(&pod.name))
    {
        return replace(pod, "it never became ready with its old configuration");
    }
    if let Some(pod) = new.iter().find(|pod| !is_ready_or_active(observed, pod)) {
        return wait_for_pod(observed, pod, now);
    }
    if let Some(pod) = new.iter().find(|pod| now < pod.created_at + MIN_POD_AGE) {
        let seconds = MIN_POD_AGE.as_secs();
        return rolling(format!(
            "waiting for pod {} to have lived {seconds} s",
            pod.name
        ));
    }
    if active.is_none() {
        return rolling("waiting for a node to become active".into());
    }
    if let Some(pod) = old.iter().find(|pod| !is_ready_or_active(observed, pod)) {
        return rolling(format!("waiting for {} to be ready", pod.name));
    }
    let standby = old.iter().rev().find(|pod| active != Some(&pod.name));
    let next = standby.or(old.first()).expect("there is an old pod");
    let copying = new
        .iter()
        .find_map(|pod| pending_replication(observed, pod));
    if let Some(message) = copying.filter(|_| active == Some(&next.name)) {
        return rolling(message);
    }
    replace(next, "its configuration is an old one")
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
    if pod.was_never_ready && now >= pod.created_at + STUCK_AFTER {
        let problem = node_problem(observed, &pod.name).map_or_else(
            || "see `kubectl describe pod` and its logs".to_owned(),
            |problem| problem.message,
        );
        let message = format!("pod {} does not become ready: {problem}", pod.name);
        return Rollout::Stuck { message };
    }
    rolling(format!("waiting for pod {} to be ready", pod.name))
}

/// Data that only the active has would end with its pod. Replication that makes no progress is `Behind`, and does not block the rollout.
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

fn rolling(message: String) -> Rollout {
    Rollout::Rolling { message }
}

fn creating(message: String) -> Rollout {
    Rollout::Creating { message }
}

#[cfg(test)]
#[path = "rollout_tests.rs"]
mod tests;
