//! Whether a pod may go: the one decision for rollouts, scale-downs and evictions. Pure.

use jiff::{SignedDuration, Timestamp};
use pbx_crds::Reason;
use pbx_crds::copies::{CopyStatus, why_behind};
use pbx_crds::report::Report;
use pbx_crds::switchover::SwitchoverState;
use pbx_crds::{PbxCluster, PbxClusterStatus, names};

use super::holders::{Holders, LEVEL_DELAY};
use crate::facts::{Observed, PodFacts, hibernation};
use crate::observe::active::active_of;

/// Recordings are closed when their Asterisk ends. The successor hears of them only after the old node's next scan.
const LAST_SCAN_TIME: SignedDuration = SignedDuration::from_secs(3);

/// Why a pod must stay.
pub struct Objection {
    /// Names the pod, the cause, and the command to go on anyway.
    pub message: String,
    /// Waiting is not expected to help.
    pub is_lasting: bool,
}

/// What the observer has decided about the cluster's objects. It reaches a reconcile by the status, and so outlasts this operator.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Protection {
    /// `spec.nodes`, or one more while a scale-down waits.
    pub nodes: u8,
    pub blocks_evictions: bool,
    /// As far as the status tells: a reconcile looks at the claims too.
    pub is_hibernated: bool,
}

impl Protection {
    pub fn of(cluster: &PbxCluster) -> Self {
        let (wanted, status) = (cluster.spec.nodes, cluster.status.as_ref());
        let data = status.and_then(|status| status.data.as_ref());
        Self {
            nodes: wanted + u8::from(status.is_some_and(|status| is_shrinking(wanted, status))),
            blocks_evictions: data.is_some_and(|data| data.blocks_evictions),
            is_hibernated: hibernation::is_hibernated(cluster, &[]),
        }
    }
}

/// The number of nodes falls only from 3 to 2, or from 5 to 4.
fn is_shrinking(wanted: u8, status: &PbxClusterStatus) -> bool {
    wanted.is_multiple_of(2) && status.nodes.len() == usize::from(wanted) + 1
}

/// Keeps the last node among the cluster's while it has the only copy. Its volume does not help, since no pod would use that again.
pub fn hold_scale_down(observed: &mut Observed, now: Timestamp) {
    let wanted = observed.nodes;
    if !is_shrinking(wanted, &observed.status) {
        return;
    }
    let active = active_of(observed).map(|(name, _)| name);
    let last = observed.pods.get(&names::pod(&observed.name, wanted));
    if let Some(objection) = last.and_then(|pod| of_removal(observed, active.as_deref(), pod, now))
    {
        let message = format!("spec.nodes is {wanted}, but {}", objection.message);
        observed.data.scale_down_wait = Some(message);
        observed.nodes += 1;
    }
}

/// Why `pod` may not be replaced by a new one.
pub fn of_replacement(
    observed: &Observed,
    active: Option<&str>,
    pod: &PodFacts,
    now: Timestamp,
) -> Option<Objection> {
    if observed.data.outlives(pod) {
        return None;
    }
    of_removal(observed, active, pod, now)
}

/// Why `pod` may not go, if its volume goes too.
pub(super) fn of_removal(
    observed: &Observed,
    active: Option<&str>,
    pod: &PodFacts,
    now: Timestamp,
) -> Option<Objection> {
    let holders = Holders::of(observed, active, now);
    let is_active = active == Some(&pod.name);
    let is_running = |name: &str| observed.connected(name).is_some();
    // A pod that does not run may have lost its copy. So it counts as a second holder only if this pod does not run either.
    let stands_in = |other: &PodFacts| {
        other.name != pod.name
            && holders.has(&other.name)
            && !other.is_terminating
            && (is_running(&other.name) || !(is_active || is_running(&pod.name)))
    };
    let is_needed = if holders.has(&pod.name) {
        let mut others = observed
            .node_names()
            .filter_map(|name| observed.pods.get(&name));
        !others.any(stands_in)
    } else {
        is_active && !pod.was_never_ready
    };
    if !is_needed {
        return None;
    }
    let mut reports = observed.all_connected();
    let behind = reports.find_map(|(name, report)| why_behind(name, &report.copies));
    let lacking = active.filter(|name| !holders.has(name) && !is_active);
    let skipped = lacking.and_then(|name| {
        let mut problems = observed.connected(name)?.data_problems.iter();
        let problem = problems.find(|one| one.reason == Reason::DataSkipped)?;
        Some(format!("the active {name} lacks it: {}", problem.message))
    });
    let is_lasting = behind.is_some() || skipped.is_some() || active.is_none();
    let cause = match (behind, lacking) {
        (Some(behind), Some(active)) => {
            format!("the active {active} lacks it, and in turn {behind}")
        }
        (Some(behind), None) => behind,
        (None, _) => skipped.unwrap_or_else(|| "no other pod has received it yet".into()),
    };
    objection(observed, pod, &cause, is_lasting)
}

/// Why a rollout keeps a standby that cannot receive: after a failover its old copy is better than a new pod's empty one.
pub fn of_outdated_standby(
    observed: &Observed,
    active: Option<&str>,
    pod: &PodFacts,
    now: Timestamp,
) -> Option<Objection> {
    let report = observed.connected(&pod.name)?;
    let cause = why_behind(&pod.name, &report.copies)?;
    let is_needed = report.ready
        && report.data.as_ref()?.has_items
        && !observed.data.outlives(pod)
        && Holders::of(observed, active, now).pods.len() < 2;
    let (name, namespace) = (&pod.name, &observed.rollout.namespace);
    is_needed.then(|| Objection {
        message: format!("a new pod might get no data at all, since {cause}. To go on anyway: kubectl delete pod {name} --namespace {namespace}"),
        is_lasting: true,
    })
}

/// Why `pod`, which has handed over, may not be replaced: what its last calls have saved has not reached the active.
pub fn of_former_active(
    observed: &Observed,
    active: &str,
    pod: &PodFacts,
    now: Timestamp,
) -> Option<Objection> {
    let own = observed.connected(&pod.name)?;
    let successor = observed
        .connected(active)
        .and_then(|report| report.data.as_ref());
    let is_merged = match successor {
        Some(data) => {
            data.merged.contains(&pod.name) && last_scan_ends_at(own).is_none_or(|at| now >= at)
        }
        None => !own.copies.iter().any(CopyStatus::is_lacking),
    };
    if is_merged || observed.data.outlives(pod) {
        return None;
    }
    let cause = format!(
        "its last changes have not reached {active}, which needs TCP 6940 and room on its disk"
    );
    let is_lasting = now >= own.switchover.as_ref()?.since.0 + LEVEL_DELAY;
    objection(observed, pod, &cause, is_lasting)
}

/// Why `pod`, a standby that is not ready, may not be replaced: it may have been the active, and still have changes of its own.
pub fn of_unmerged(observed: &Observed, active: &str, pod: &PodFacts) -> Option<Objection> {
    let own = observed.connected(&pod.name)?.data.as_ref()?;
    let of_active = observed.connected(active).and_then(|it| it.data.as_ref());
    let is_merged = of_active.is_some_and(|it| it.merged.contains(&pod.name));
    if is_merged || !own.has_items || observed.data.outlives(pod) {
        return None;
    }
    let cause = format!("{active} has not confirmed its last changes, which needs TCP 6940");
    objection(observed, pod, &cause, false)
}

/// From when on the successor of this node knows what it still lacks.
pub fn last_scan_ends_at(report: &Report) -> Option<Timestamp> {
    let switchover = report.switchover.as_ref()?;
    (switchover.state == SwitchoverState::Done).then(|| switchover.since.0 + LAST_SCAN_TIME)
}

/// `None` if the owner gives the pod's data up.
fn objection(
    observed: &Observed,
    pod: &PodFacts,
    cause: &str,
    is_lasting: bool,
) -> Option<Objection> {
    let is_accepted = observed.data.accepted.as_ref() == Some(&pod.uid);
    (!is_accepted).then(|| Objection {
        message: format!(
            "pod {} has the only copy of some data ({cause}). To go on anyway, and lose that data: {}",
            pod.name,
            accept_command(observed, &pod.uid)
        ),
        is_lasting,
    })
}

/// The command by which the owner gives data up.
pub(super) fn accept_command(observed: &Observed, value: &str) -> String {
    observed.annotate_command(names::DATA_LOSS_ANNOTATION, value)
}
