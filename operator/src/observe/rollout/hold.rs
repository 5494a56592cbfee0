//! What holds a rollout: `paused`, a missing approval, and in an upgrade of pbx-ha the other clusters. Pure.

use pbx_crds::Reason;
use pbx_crds::names::APPROVAL_ANNOTATION;
use pbx_crds::rollout::UpgradeState;

use super::step::Rollout;
use crate::facts::Observed;
use crate::facts::rollout::Turn;

/// The hold that the cluster's owner has asked for, if any pod is still to be replaced.
pub fn by_owner(observed: &Observed) -> Option<Rollout> {
    let facts = &observed.rollout;
    let revision = observed.template.revision.as_deref()?;
    observed.old_pods().next()?;
    if facts.is_paused {
        let message =
            "pods are to be replaced, and the cluster is paused: set spec.paused to false";
        return Some(held(Reason::RolloutPaused, message.into()));
    }
    let is_approved = !facts.needs_approval || facts.approved.as_deref() == Some(revision);
    (!is_approved).then(|| {
        let command = observed.annotate_command(APPROVAL_ANNOTATION, revision);
        let message = format!("pods are to be replaced, which waits for approval: {command}");
        held(Reason::ApprovalNeeded, message)
    })
}

/// The hold of a cluster whose turn has not come. Only the stored status admits it, because only that outlasts this operator.
pub fn by_queue(observed: &Observed) -> Option<Rollout> {
    if !observed.template.is_upgrade || is_under_way(observed.status.upgrade) {
        return None;
    }
    Some(match &observed.rollout.turn {
        Turn::Granted => super::step::rolling("the upgrade of pbx-ha begins".into()),
        Turn::Queued => held(
            Reason::UpgradeQueued,
            "pods are to be replaced for an upgrade of pbx-ha, which takes a few clusters at a time (chart value maxConcurrentUpgrades)".into(),
        ),
        Turn::Stopped { namespace, name } => held(
            Reason::UpgradeStopped,
            format!(
                "the upgrade of pbx-ha is stuck at {namespace}/{name}, whose condition Progressing says why: mend that, roll the chart back, or leave that cluster out by its spec.rollout.approval: Manual"
            ),
        ),
    })
}

/// Whether the cluster counts towards the limit.
pub fn is_under_way(state: Option<UpgradeState>) -> bool {
    matches!(state, Some(UpgradeState::Rolling | UpgradeState::Stuck))
}

/// The next value of `status.upgrade`.
pub fn upgrade_state(observed: &Observed, rollout: &Rollout) -> Option<UpgradeState> {
    let before = observed.status.upgrade;
    if observed.template.revision.is_none() {
        return before;
    }
    if !observed.template.is_upgrade || *rollout == Rollout::Complete {
        return None;
    }
    if by_owner(observed).is_some() {
        return Some(UpgradeState::Waiting);
    }
    if !is_under_way(before) {
        return observed
            .old_pods()
            .next()
            .map(|_| match observed.rollout.turn {
                Turn::Granted => UpgradeState::Rolling,
                Turn::Queued | Turn::Stopped { .. } => UpgradeState::Waiting,
            });
    }
    match rollout {
        Rollout::Stuck { .. } => Some(UpgradeState::Stuck),
        _ if observed.refused.is_some() => Some(UpgradeState::Stuck),
        Rollout::Replace { .. } | Rollout::Switchover { .. } => Some(UpgradeState::Rolling),
        // Only a step ends Stuck. A pod that is made again, or not seen yet after the operator's start, proves nothing.
        _ => before,
    }
}

fn held(reason: Reason, message: String) -> Rollout {
    Rollout::Held { reason, message }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::observe::rollout::tests::{outdated, replaced, step};
    use crate::observe::rollout::wants_turn;
    use crate::observe::status::status_of;
    use crate::testing::{ago, now, observed, pod_mut, report_mut};

    fn reason(observed: &Observed) -> Option<&'static str> {
        match step(observed) {
            Rollout::Held { reason, .. } => Some(reason.row().name),
            _ => None,
        }
    }

    fn upgraded() -> Observed {
        let mut observed = outdated();
        observed.template.is_upgrade = true;
        observed
    }

    /// Stores the status, as a turn of the observer does.
    fn store(observed: &mut Observed) -> Option<UpgradeState> {
        observed.status = status_of(observed, now()).0;
        observed.status.upgrade
    }

    fn break_standby(observed: &mut Observed, revision: &str) {
        report_mut(observed, "office-1").report.ready = false;
        let pod = pod_mut(observed, "office-1");
        (pod.revision, pod.created_at) = (Some(revision.into()), ago(120));
        (pod.was_never_ready, pod.is_ready) = (true, false);
    }

    #[test]
    fn paused_holds_every_pod_and_says_so_only_if_a_rollout_waits() {
        let (mut waiting, mut current) = (outdated(), observed());
        (waiting.rollout.is_paused, current.rollout.is_paused) = (true, true);
        assert_eq!(reason(&waiting), Some("RolloutPaused"));
        break_standby(&mut waiting, "r1");
        assert_eq!(reason(&waiting), Some("RolloutPaused"));
        assert_eq!(step(&current), Rollout::Complete);
    }

    #[test]
    fn approval_counts_for_one_revision() {
        let mut observed = outdated();
        observed.rollout.needs_approval = true;
        observed.rollout.approved = Some("r1".into());
        assert_eq!(reason(&observed), Some("ApprovalNeeded"));
        observed.rollout.approved = Some("r2".into());
        assert_eq!(replaced(&step(&observed)), Some("office-1"));
    }

    #[test]
    fn pod_that_never_became_ready_needs_neither_approval_nor_turn() {
        let mut observed = upgraded();
        observed.rollout.needs_approval = true;
        break_standby(&mut observed, "r1");
        assert_eq!(replaced(&step(&observed)), Some("office-1"));
    }

    #[test]
    fn upgrade_deletes_no_pod_before_its_turn_is_stored() {
        let mut observed = upgraded();
        assert!(wants_turn(&observed, now()));
        assert_eq!(reason(&observed), Some("UpgradeQueued"));
        assert_eq!(store(&mut observed), Some(UpgradeState::Waiting));
        observed.rollout.turn = Turn::Granted;
        assert_eq!(replaced(&step(&observed)), None);
        assert_eq!(store(&mut observed), Some(UpgradeState::Rolling));
        // As after a restart of the operator.
        observed.rollout.turn = Turn::Queued;
        assert_eq!(replaced(&step(&observed)), Some("office-1"));
        for name in ["office-0", "office-1"] {
            pod_mut(&mut observed, name).revision = Some("r2".into());
        }
        assert_eq!(store(&mut observed), None);
    }

    #[test]
    fn cluster_that_cannot_roll_takes_no_turn() {
        let (mut paused, mut unready) = (upgraded(), upgraded());
        paused.rollout.is_paused = true;
        report_mut(&mut unready, "office-1").report.ready = false;
        for observed in [paused, unready, outdated()] {
            assert!(!wants_turn(&observed, now()));
        }
    }

    #[test]
    fn stuck_upgrade_stays_stuck_until_a_step_is_made_or_it_is_left_out() {
        let mut observed = upgraded();
        observed.status.upgrade = Some(UpgradeState::Rolling);
        break_standby(&mut observed, "r2");
        assert_eq!(store(&mut observed), Some(UpgradeState::Stuck));
        let mut restarted = observed.clone();
        restarted.pods.clear();
        assert_eq!(store(&mut restarted), Some(UpgradeState::Stuck));
        let mut left_out = observed.clone();
        left_out.rollout.needs_approval = true;
        assert_eq!(store(&mut left_out), Some(UpgradeState::Waiting));
        observed.template.revision = Some("r1".into());
        assert_eq!(store(&mut observed), Some(UpgradeState::Rolling));
    }
}
