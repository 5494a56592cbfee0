//! Histories of a cluster's data: each turn stores its status, as the observer does.

use pbx_crds::Cause;
use pbx_crds::copies::DataProblemStatus;
use pbx_crds::data_holders::DataReport;
use pbx_crds::report::ReportedRole;

use super::removal::{Protection, hold_scale_down};
use super::*;
use crate::observe::cluster_events::new_data_warnings;
use crate::observe::rollout::Rollout;
use crate::observe::status;
use crate::testing::{
    self, ago, now, observed, pod_mut, report_mut, set_merged,
    set_voicemail_replica_level as set_level, take_over, uid,
};

/// Returns the rollout's step, and the reasons of the new Warnings.
pub(super) fn turn(observed: &mut Observed, seconds: i64) -> (Rollout, Vec<String>) {
    let (status, rollout) = status::status_of(observed, ago(-seconds));
    let events = new_data_warnings(&observed.status, &status);
    observed.status = status;
    (rollout, events.into_iter().map(|one| one.reason).collect())
}

pub(super) fn replaces(observed: &mut Observed, seconds: i64) -> bool {
    matches!(turn(observed, seconds).0, Rollout::Replace { pod, .. } if pod == "office-0")
}

pub(super) fn protection(observed: &Observed) -> Protection {
    let mut cluster = testing::cluster("asterisk: {config: {configMap: a}}");
    cluster.status = Some(observed.status.clone());
    Protection::of(&cluster)
}

/// An upgrade whose new standby receives nothing. Between releases the planner of moves only warns, so what holds the rollout is decided here.
pub(super) fn blocked() -> Observed {
    let mut observed = observed();
    observed.template.revision = Some("r2".into());
    pod_mut(&mut observed, "office-1").revision = Some("r2".into());
    report_mut(&mut observed, "office-1").report.release = Some("next".into());
    set_level(&mut observed, "office-1", CopyLevel::Behind);
    observed
}

pub(super) fn with_volumes(mut observed: Observed) -> Observed {
    observed.data.has_storage = true;
    for name in ["office-0", "office-1"] {
        pod_mut(&mut observed, name).own_claim = Some(name.into());
        set_merged(&mut observed, name, &[]);
    }
    turn(&mut observed, 0);
    observed
}

/// The former active calls itself current, as a sidecar does at first.
pub(super) fn move_role(observed: &mut Observed, from: &str, to: &str) {
    let epoch = observed.status.epoch.unwrap() + 1;
    for (name, role) in [(from, ReportedRole::Standby), (to, ReportedRole::Active)] {
        let report = &mut report_mut(observed, name).report;
        (report.role, report.epoch, report.active) = (role, epoch, Some(to.into()));
        (report.started_at, report.since) = (Some(Time(ago(600))), Time(now()));
        report.copies.clear();
        report.ledger.record(testing::change(epoch, Some(from), to));
        set_merged(observed, name, &[]);
    }
    set_level(observed, from, CopyLevel::Current);
    observed.traffic = None;
}

/// All pods are new ones, and office-1 has become active for `cause`.
pub(super) fn replace_all(observed: &mut Observed, cause: Cause) {
    take_over(observed);
    let ledger = &mut report_mut(observed, "office-1").report.ledger;
    ledger.entries.get_mut(&5).unwrap().cause = cause;
    let old = &mut report_mut(observed, "office-0").report;
    (old.role, old.epoch, old.active) = (ReportedRole::Standby, 5, Some("office-1".into()));
    for holder in &mut observed.status.data.as_mut().unwrap().holders {
        holder.uid = "gone".into();
    }
}

#[test]
fn stuck_rollout_names_the_cause_and_a_command_that_counts_for_one_pod() {
    let mut observed = blocked();
    observed.data.accepted = Some("an earlier pod".into());
    let (Rollout::Stuck { message }, events) = turn(&mut observed, 0) else {
        panic!("the rollout is stuck");
    };
    assert!(message.contains("the disk is full"), "{message}");
    assert_eq!(events, ["OnlyCopy"]);
    observed.data.accepted = message.rsplit('=').next().map(Into::into);
    assert!(replaces(&mut observed, 1));
    assert!(!protection(&observed).blocks_evictions);
}

#[test]
fn volume_lets_the_active_go_unless_the_rollout_takes_it_away() {
    let mut observed = with_volumes(blocked());
    assert!(replaces(&mut observed, 0));
    observed.data.has_storage = false;
    assert!(!replaces(&mut observed, 0));
}

#[test]
fn data_that_is_never_copied_only_warns() {
    let mut unseen = blocked();
    set_level(&mut unseen, "office-1", CopyLevel::NotCopied);
    let mut skipped = blocked();
    set_level(&mut skipped, "office-1", CopyLevel::Current);
    let problem = serde_yaml::from_str("{name: files, reason: DataSkipped, message: too large}");
    report_mut(&mut skipped, "office-0").report.data_problems = vec![problem.unwrap()];
    for mut observed in [unseen, skipped] {
        assert_eq!(turn(&mut observed, 0).1, ["DataNotCopied"]);
        assert!(replaces(&mut observed, 0));
    }
}

#[test]
fn standby_with_the_only_copy_stays_until_the_active_has_merged_it() {
    for was_never_ready in [false, true] {
        let mut observed = blocked();
        turn(&mut observed, 0);
        move_role(&mut observed, "office-0", "office-1");
        pod_mut(&mut observed, "office-0").was_never_ready = was_never_ready;
        assert!(!replaces(&mut observed, 1));
        assert!(!replaces(&mut observed, 600));
        set_merged(&mut observed, "office-1", &["office-0"]);
        assert!(replaces(&mut observed, 601));
    }
}

#[test]
fn standby_whose_data_the_active_cannot_store_is_named_as_the_only_copy() {
    let mut observed = blocked();
    turn(&mut observed, 0);
    move_role(&mut observed, "office-0", "office-1");
    let report = &mut report_mut(&mut observed, "office-1").report;
    report.data_problems.push(DataProblemStatus {
        name: "voicemail".into(),
        reason: pbx_crds::Reason::DataSkipped,
        message: "the disk is full".into(),
    });
    turn(&mut observed, 1);
    let mut conditions = observed.status.conditions.iter();
    let only = conditions.find(|one| one.type_ == "OnlyCopy").unwrap();
    let words = "pod office-0 has the only copy of some data (the active office-1 lacks it: the disk is full)";
    assert!(only.message.contains(words), "{only:?}");
}

#[test]
fn empty_node_that_served_for_a_moment_is_no_copy() {
    let mut observed = blocked();
    turn(&mut observed, 0);
    move_role(&mut observed, "office-0", "office-1");
    turn(&mut observed, 0);
    move_role(&mut observed, "office-1", "office-0");
    assert!(!replaces(&mut observed, 29));
    assert!(replaces(&mut observed, 35), "it is still current");
}

#[test]
fn evictions_are_refused_for_an_hour_and_nothing_is_written_meanwhile() {
    let mut observed = blocked();
    turn(&mut observed, 0);
    let first = observed.status.clone();
    assert!(protection(&observed).blocks_evictions);
    assert_eq!(status::next_change(&observed, now()), Some(ago(-3600)));
    turn(&mut observed, 3599);
    assert_eq!(observed.status, first);
    for seconds in [3600, 3601] {
        assert!(!replaces(&mut observed, seconds));
        assert!(!protection(&observed).blocks_evictions);
    }
}

#[test]
fn scale_down_waits_until_a_node_that_stays_has_the_data() {
    let mut observed = observed();
    (observed.nodes, observed.data.has_storage) = (3, true);
    observed
        .pods
        .insert("office-2".into(), testing::pod("office-2"));
    observed
        .reports
        .insert(uid("office-2"), testing::report("office-2"));
    pod_mut(&mut observed, "office-2").own_claim = Some("its own".into());
    turn(&mut observed, 0);
    move_role(&mut observed, "office-0", "office-2");
    set_level(&mut observed, "office-1", CopyLevel::Behind);
    for (level, nodes) in [(CopyLevel::Behind, 3), (CopyLevel::Current, 2)] {
        set_level(&mut observed, "office-0", level);
        (observed.nodes, observed.data.scale_down_wait) = (2, None);
        hold_scale_down(&mut observed, ago(-60));
        turn(&mut observed, 60);
        assert_eq!(protection(&observed).nodes, nodes);
        assert_eq!(
            observed.status.problem.as_deref() == Some("Resizing"),
            nodes == 3
        );
    }
}

#[test]
fn loss_of_all_pods_is_announced_once_and_shown_for_a_day_or_until_accepted() {
    let mut observed = observed();
    replace_all(&mut observed, Cause::Startup);
    assert_eq!(turn(&mut observed, 0).1, ["DataLost"]);
    assert_eq!(turn(&mut observed, 86_399).1, [""; 0]);
    assert_eq!(observed.status.problem.as_deref(), Some("DataLost"));
    let mut accepted = observed.clone();
    accepted.data.accepted = Some(now().to_string());
    for (mut observed, seconds) in [(observed, 86_400), (accepted, 60)] {
        turn(&mut observed, seconds);
        assert_eq!(observed.status.problem, None);
    }
}

#[test]
fn status_without_pods_keeps_a_field_of_data_for_server_side_apply() {
    let mut observed = observed();
    observed.pods.clear();
    turn(&mut observed, 0);
    let written = serde_json::to_string(&observed.status.data).unwrap();
    assert_eq!(written, r#"{"holders":[]}"#);
}

#[test]
fn loss_of_the_only_copy_is_announced_though_a_standby_takes_over() {
    let mut observed = blocked();
    turn(&mut observed, 0);
    move_role(&mut observed, "office-0", "office-1");
    observed.pods.remove("office-0");
    assert_eq!(turn(&mut observed, 1).1, ["DataLost"]);
}

#[test]
fn new_pods_lose_nothing_with_their_volumes_unless_those_are_empty() {
    let mut kept = with_volumes(observed());
    replace_all(&mut kept, Cause::Startup);
    let mut emptied = kept.clone();
    assert_eq!(turn(&mut kept, 0).1, [""; 0]);
    for node in emptied.reports.values_mut() {
        node.report.data = Some(DataReport::default());
    }
    assert_eq!(turn(&mut emptied, 0).1, ["DataLost"]);
}

#[test]
fn pods_replaced_one_by_one_while_no_operator_ran_are_no_loss() {
    let mut observed = observed();
    replace_all(&mut observed, Cause::Switchover);
    assert_eq!(turn(&mut observed, 0).1, [""; 0]);
}
