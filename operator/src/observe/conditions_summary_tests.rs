//! What Helm, Flux and the column STATUS say of a cluster.

use pbx_crds::report::Problem;

use super::*;
use crate::facts::rollout::RolloutFacts;
use crate::observe::status::{next_change, status_of};
use crate::testing::{self, ago, now, observed, pod_mut, report_mut};

/// The result of kstatus, and the column.
fn judged(observed: &Observed) -> String {
    let (status, _) = status_of(observed, now());
    let is_true = |type_: &str| {
        let mut conditions = status.conditions.iter();
        conditions.any(|one| one.type_ == type_ && one.status == "True")
    };
    let result = match ["Ready", "Reconciling", "Stalled"].map(is_true) {
        [true, false, false] => "Current",
        [false, true, false] => "InProgress",
        [false, false, true] => "Failed",
        _ => panic!("{:#?}", status.conditions),
    };
    format!("{result} {}", status.problem.as_deref().unwrap_or("-"))
}

fn a_problem(reason: &str) -> Problem {
    Problem {
        reason: pbx_crds::Reason::named(reason),
        message: "what to do".into(),
    }
}

fn without_machines_for(seconds: i64) -> Observed {
    let mut observed = observed();
    observed.reports.clear();
    observed.status = PbxClusterStatus::default();
    observed.traffic = None;
    for pod in observed.pods.values_mut() {
        (pod.is_ready, pod.was_never_ready) = (false, true);
        pod.created_at = ago(seconds);
        pod.problem = Some(a_problem("Unschedulable"));
    }
    observed
}

#[test]
fn a_healthy_cluster_is_current_and_has_no_problem() {
    assert_eq!(judged(&observed()), "Current -");
}

#[test]
fn pods_that_do_not_start_are_waited_for_until_the_deadline() {
    assert_eq!(judged(&without_machines_for(5)), "InProgress Unschedulable");
    let waiting = without_machines_for(300);
    assert_eq!(judged(&waiting), "InProgress Unschedulable");
    assert_eq!(next_change(&waiting, now()), Some(ago(-300)));
    assert_eq!(judged(&without_machines_for(600)), "Failed Unschedulable");
}

#[test]
fn only_what_waiting_does_not_mend_fails_at_once() {
    for (reason, result) in [
        ("InvalidSpec", "Failed"),
        ("ServiceFixed", "Failed"),
        ("ConfigMapMissing", "InProgress"),
        ("ObjectNotWritten", "InProgress"),
    ] {
        let mut observed = observed();
        observed.objects.problem = Some(a_problem(reason));
        assert_eq!(judged(&observed), format!("{result} {reason}"));
    }
}

#[test]
fn a_rollout_is_waited_for() {
    let mut observed = observed();
    observed.template.revision = Some("r2".into());
    assert_eq!(judged(&observed), "InProgress Rolling");
    let paused = testing::cluster("{paused: true, asterisk: {config: {configMap: a}}}");
    observed.rollout = RolloutFacts::of(&paused);
    assert_eq!(judged(&observed), "InProgress RolloutPaused");
    observed.template.is_upgrade = true;
    assert_eq!(judged(&observed), "Current RolloutPaused");
}

#[test]
fn an_address_in_use_shows_instead_of_the_rollout_that_waits_for_it() {
    let mut observed = observed();
    observed.template.revision = Some("r2".into());
    report_mut(&mut observed, "office-1").report.problems = vec![a_problem("AddressInUse")];
    assert_eq!(judged(&observed), "InProgress AddressInUse");
}

#[test]
fn every_standby_must_be_ready() {
    let mut observed = observed();
    report_mut(&mut observed, "office-1").report.ready = false;
    assert_eq!(judged(&observed), "InProgress StandbyNotReady");
    observed.nodes = 3;
    let name = "office-2";
    observed.pods.insert(name.into(), testing::pod(name));
    let report = testing::report(name);
    observed.reports.insert(testing::uid(name), report);
    assert_eq!(judged(&observed), "InProgress StandbyNotReady");
}

#[test]
fn refused_files_are_not_ready_and_warnings_only_show_in_the_column() {
    for (reason, result) in [
        ("ConfigRejected", "InProgress"),
        ("ConfigIgnored", "Current"),
        ("LinkTooSlow", "Current"),
        ("CallRecordsFailed", "Current"),
    ] {
        let mut observed = observed();
        report_mut(&mut observed, "office-1").report.problems = vec![a_problem(reason)];
        assert_eq!(judged(&observed), format!("{result} {reason}"));
    }
    let mut observed = observed();
    pod_mut(&mut observed, "office-1").node_name = Some("kube-0".into());
    assert_eq!(judged(&observed), "Current OneMachine");
}

/// The columns STATUS and NODES.
fn line(observed: &Observed) -> String {
    let (status, _) = status_of(observed, now());
    format!(
        "{} {}",
        status.summary.unwrap(),
        status.ready_nodes.unwrap()
    )
}

#[test]
fn the_line_is_never_empty_and_counts_the_active() {
    let mut observed = observed();
    assert_eq!(line(&observed), "Healthy 2/2");
    report_mut(&mut observed, "office-0").report.problems = vec![a_problem("TrunksDown")];
    assert_eq!(line(&observed), "TrunksDown 2/2");
    assert_eq!(judged(&observed), "Current TrunksDown");
    assert_eq!(line(&without_machines_for(5)), "Unschedulable 0/2");
}

#[test]
fn changed_files_are_waited_for_until_each_node_has_them() {
    let mut observed = observed();
    observed.objects.user_hash = Some("new".into());
    for (node, files) in [("office-0", "old"), ("office-1", "new")] {
        report_mut(&mut observed, node).report.files = Some(vec![files.into()]);
    }
    assert_eq!(judged(&observed), "InProgress Applying");
    report_mut(&mut observed, "office-0").report.files = Some(vec!["new".into()]);
    assert_eq!(judged(&observed), "Current -");
}
