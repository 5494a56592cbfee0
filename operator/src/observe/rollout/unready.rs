//! Whether an old pod that does not become ready is replaced. The new template may be its only cure, as when it mounts a missing Secret. Pure.

use jiff::{SignedDuration, Timestamp};
use pbx_crds::report::SUSPENDED;

use super::step::{Rollout, rolling};
use super::{STUCK_AFTER, is_ready_or_active, replace};
use crate::facts::{Observed, PodFacts};
use crate::observe::data::removal;

/// Longer than a standby takes to start Asterisk after a move, or to try changed files.
const UNREADY_TIMEOUT: SignedDuration = SignedDuration::from_secs(30);

/// The step for those of the old `pods` that are not ready, if any is.
pub fn step<'a>(
    observed: &Observed,
    active: Option<&str>,
    pods: impl Iterator<Item = &'a PodFacts>,
    now: Timestamp,
) -> Option<Rollout> {
    let unready = pods.filter(|pod| !is_ready_or_active(observed, pod));
    let steps = unready.map(|pod| {
        let since = observed.rollout.unready_since.get(&pod.uid);
        let waited = now.duration_since(since.copied().unwrap_or(now));
        let waiting = format!("waiting for {} to be ready", pod.name);
        if waited < UNREADY_TIMEOUT || active == Some(&pod.name) {
            return rolling(waiting);
        }
        match obstacle(observed, active, pod, now) {
            None => replace(pod, "it does not become ready with its old configuration"),
            Some(why) if waited < STUCK_AFTER => rolling(format!("{waiting}: {why}")),
            Some(why) => Rollout::Stuck {
                message: format!("{waiting}: {why}"),
            },
        }
    });
    steps.min_by_key(|step| !step.is_action())
}

/// Why `pod` must stay.
fn obstacle(
    observed: &Observed,
    active: Option<&str>,
    pod: &PodFacts,
    now: Timestamp,
) -> Option<String> {
    let report = observed.connected(&pod.name);
    let why = if report.is_none() && pod.problem.is_none() {
        // Its machine may be off. Then it would stay Terminating, and its seat taken.
        "the operator does not reach it: see its machine, and `kubectl describe pod`"
    } else if report.is_some_and(|it| it.fenced) {
        "it is fenced, which its replacement would not be: unfence it"
    } else if report.is_some_and(|it| it.detail == SUSPENDED) || observed.may_have_calls(&pod.name)
    {
        "it may still have calls"
    } else if !has_no_vote(observed, pod) && !has_majority_without(observed, pod) {
        "the other nodes have no majority without it: bring back those that do not vote"
    } else {
        let objection = removal::of_replacement(observed, active, pod, now)
            .or_else(|| removal::of_unmerged(observed, active?, pod));
        return objection.map(|it| it.message);
    };
    Some(why.into())
}

/// Whether `pod` is known not to vote.
pub fn has_no_vote(observed: &Observed, pod: &PodFacts) -> bool {
    match observed.connected(&pod.name) {
        Some(_) => !votes(observed, pod),
        None => pod.problem.is_some(),
    }
}

fn votes(observed: &Observed, pod: &PodFacts) -> bool {
    let report = observed.connected(&pod.name);
    report.is_some_and(|it| !it.departed && it.detail != "Quarantined")
}

/// The operator has reached the API server, so the witness counts.
fn has_majority_without(observed: &Observed, pod: &PodFacts) -> bool {
    let others = observed.node_pods().filter(|other| {
        let is_leaving = observed
            .connected(&other.name)
            .is_some_and(|it| it.terminating);
        other.uid != pod.uid
            && votes(observed, other)
            && !is_leaving
            && !observed.is_cut_off(&other.name)
    });
    let nodes = usize::from(observed.nodes);
    let witness = usize::from(nodes.is_multiple_of(2));
    2 * (others.count() + witness) > nodes + witness
}

#[cfg(test)]
mod tests {
    use pbx_crds::Reason;
    use pbx_crds::report::{Problem, ReportedRole};

    use super::*;
    use crate::observe::rollout::tests::{outdated, replaced, step};
    use crate::observe::rollout::{decide, wants_turn};
    use crate::observe::status::status_of;
    use crate::testing::{add_third_node, ago, now, pod_mut, report_mut, set_merged, uid};

    fn break_pod(observed: &mut Observed, name: &str, seconds: i64) {
        report_mut(observed, name).report.ready = false;
        let since = &mut observed.rollout.unready_since;
        since.insert(uid(name), ago(seconds));
    }

    fn broken_for(seconds: i64) -> Observed {
        let mut observed = outdated();
        break_pod(&mut observed, "office-1", seconds);
        observed
    }

    fn assert_stuck(observed: &Observed, why: &str) {
        let step = step(observed);
        let is_stuck = matches!(&step, Rollout::Stuck { message } if message.contains(why));
        assert!(is_stuck, "{why}: {step:?}");
    }

    #[test]
    fn old_pod_that_stays_unready_is_replaced() {
        assert!(matches!(step(&broken_for(29)), Rollout::Rolling { .. }));
        let mut observed = broken_for(30);
        assert_eq!(replaced(&step(&observed)), Some("office-1"));
        pod_mut(&mut observed, "office-0").revision = Some("r2".into());
        assert_eq!(replaced(&step(&observed)), Some("office-1"));
    }

    #[test]
    fn old_pods_are_avoided_unless_the_rollout_is_held() {
        let avoided = |observed: &Observed| status_of(observed, now()).0.avoided;
        let mut observed = outdated();
        assert_eq!(avoided(&observed), ["office-0", "office-1"]);
        pod_mut(&mut observed, "office-1").revision = Some("r2".into());
        assert_eq!(avoided(&observed), ["office-0"]);
        observed.rollout.needs_approval = true;
        assert_eq!(avoided(&observed), Vec::<String>::new());
    }

    #[test]
    fn it_needs_approval_but_no_turn() {
        let mut observed = broken_for(30);
        observed.template.is_upgrade = true;
        assert!(!wants_turn(&observed, now()));
        assert_eq!(replaced(&step(&observed)), Some("office-1"));
        observed.rollout.needs_approval = true;
        assert!(matches!(step(&observed), Rollout::Held { .. }));
    }

    #[test]
    fn it_stays_while_the_active_lacks_its_changes() {
        let mut observed = broken_for(120);
        set_merged(&mut observed, "office-1", &[]);
        set_merged(&mut observed, "office-0", &[]);
        assert_stuck(&observed, "only copy");
        set_merged(&mut observed, "office-0", &["office-1"]);
        assert_eq!(replaced(&step(&observed)), Some("office-1"));
    }

    #[test]
    fn it_stays_while_the_majority_needs_its_vote() {
        let mut observed = broken_for(120);
        add_third_node(&mut observed);
        assert_eq!(replaced(&step(&observed)), Some("office-1"));
        report_mut(&mut observed, "office-2").is_connected = false;
        assert_stuck(&observed, "no majority");
    }

    #[test]
    fn fenced_or_unreached_pod_stays_unless_kubelet_says_that_it_cannot_run() {
        let mut observed = broken_for(120);
        report_mut(&mut observed, "office-1").report.fenced = true;
        assert_stuck(&observed, "unfence");
        report_mut(&mut observed, "office-1").is_connected = false;
        assert_stuck(&observed, "does not reach it");
        pod_mut(&mut observed, "office-1").problem = Some(Problem {
            reason: Reason::ContainerCrashLoop,
            message: String::new(),
        });
        assert_eq!(replaced(&step(&observed)), Some("office-1"));
    }

    #[test]
    fn pods_that_have_all_left_are_replaced_until_one_has_the_only_copy() {
        let mut observed = outdated();
        for name in ["office-0", "office-1"] {
            break_pod(&mut observed, name, 30);
            let report = &mut report_mut(&mut observed, name).report;
            (report.role, report.departed) = (ReportedRole::Standby, true);
        }
        assert_eq!(replaced(&decide(&observed, None, now())), Some("office-0"));
        let new = pod_mut(&mut observed, "office-0");
        (new.uid, new.revision) = ("new".into(), Some("r2".into()));
        assert_eq!(replaced(&decide(&observed, None, now())), None);
    }
}
