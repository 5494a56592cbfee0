//! `status.backups`, and the conditions that follow from it. Pure.

use pbx_crds::PbxClusterStatus;
use pbx_crds::Reason;
use pbx_crds::backups::BackupsStatus;
use pbx_crds::reason::Mark;
use pbx_crds::report::Problem;

use crate::facts::Observed;

/// Any node tells of these. Only an active can tell that the others have ended.
fn is_of_a_start(reason: &Reason) -> bool {
    reason.has(Mark::AwaitsArchive) || *reason == Reason::StartedFromBackup
}

/// The next `status.backups`. What the active does not know yet, as after a failover, is kept.
pub fn status_of(observed: &Observed, active: Option<&str>) -> Option<BackupsStatus> {
    if !observed.data.has_backups {
        return None;
    }
    let mut status = observed.status.backups.clone().unwrap_or_default();
    let serving = active.and_then(|name| observed.connected(name));
    if let Some(told) = serving.and_then(|report| report.backups.as_ref()) {
        let has_damage = told
            .problems
            .iter()
            .any(|it| it.reason == Reason::BackupDamaged);
        if told.last_good_at.is_some() || has_damage {
            status.last_good_at.clone_from(&told.last_good_at);
            status.last_archive.clone_from(&told.last_archive);
        }
        status.problems.clone_from(&told.problems);
    } else if let Some(report) = serving
        && observed.old_pods().any(|pod| pod.name == report.node)
    {
        status.problems = vec![Problem {
            reason: Reason::BackupFailed,
            message: format!(
                "{} makes no backups before its pod is replaced: see the condition Progressing",
                report.node
            ),
        }];
    } else {
        status.problems.retain(|one| !is_of_a_start(&one.reason));
    }
    let reported = observed
        .all_connected()
        .flat_map(|(_, report)| &report.backups);
    for problem in reported.flat_map(|backups| &backups.problems) {
        if status
            .problems
            .iter()
            .all(|known| known.reason != problem.reason)
        {
            status.problems.push(problem.clone());
        }
    }
    // A pod from before the setting lacks its Secret or claim. That is no failure while the rollout replaces it.
    let had_failed = problems(&observed.status).any(|it| it.reason == Reason::BackupFailed);
    if observed.old_pods().next().is_some() && !had_failed && !is_rollout_stopped(&observed.status)
    {
        status
            .problems
            .retain(|it| it.reason != Reason::BackupFailed);
    }
    // Server-side apply drops an empty object, which would then differ from this one at every turn.
    (status != BackupsStatus::default()).then_some(status)
}

fn is_rollout_stopped(status: &PbxClusterStatus) -> bool {
    let mut progressing = status
        .conditions
        .iter()
        .filter(|it| it.type_ == "Progressing");
    progressing.any(|it| it.status == "False" && it.reason != Reason::Complete)
}

/// Why a new cluster does not serve yet, if `startFrom` is the cause.
pub fn start(status: &PbxClusterStatus) -> Option<&Problem> {
    let find = |reason: Reason| problems(status).find(|one| one.reason == reason);
    // The others say `RestoringBackup` while the first cannot get the archive.
    let found = find(Reason::AwaitingBackup).or_else(|| find(Reason::RestoringBackup));
    found.filter(|_| status.active.is_none())
}

/// The reason and message of each condition about the backups that is True.
pub fn warnings(status: &PbxClusterStatus) -> impl Iterator<Item = (Reason, String)> {
    Reason::all_with(|row| row.marks.contains(&Mark::OwnCondition)).filter_map(|reason| {
        let problem = problems(status).find(|one| one.reason == *reason)?;
        Some((reason.clone(), problem.message.clone()))
    })
}

fn problems(status: &PbxClusterStatus) -> impl Iterator<Item = &Problem> {
    status.backups.iter().flat_map(|backups| &backups.problems)
}

#[cfg(test)]
mod tests {
    use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
    use pbx_crds::report::ReportedRole;

    use super::*;
    use crate::observe::cluster_events::new_data_warnings;
    use crate::observe::status;
    use crate::testing::{self, ago, now, pod_mut, report_mut, silence_active, take_over};

    fn observed() -> Observed {
        let mut observed = testing::observed();
        observed.data.has_backups = true;
        observed
    }

    fn tell(observed: &mut Observed, node: &str, last: Option<i64>, reasons: &[&str]) {
        let problem = |reason: &&str| Problem {
            reason: Reason::named(reason),
            message: format!("{reason} on {node}"),
        };
        report_mut(observed, node).report.backups = Some(BackupsStatus {
            left_out: Vec::new(),
            last_good_at: last.map(|seconds| Time(ago(seconds))),
            last_archive: last.map(|seconds| seconds.to_string()),
            problems: reasons.iter().map(problem).collect(),
        });
    }

    /// Returns PROBLEM, and the number of new Warnings.
    fn turn(observed: &mut Observed) -> (Option<&str>, usize) {
        let (status, _) = status::status_of(observed, now());
        let events = new_data_warnings(&observed.status, &status).len();
        observed.status = status;
        (observed.status.problem.as_deref(), events)
    }

    fn condition<'a>(observed: &'a Observed, type_: &str) -> Option<(&'a str, &'a str)> {
        let found = observed
            .status
            .conditions
            .iter()
            .find(|one| one.type_ == type_);
        found.map(|one| (&*one.status, &*one.reason))
    }

    #[test]
    fn each_warning_is_announced_once_leaves_ready_and_ends_with_its_cause() {
        for reason in Reason::all_with(|row| {
            row.subject == pbx_crds::reason::Subject::Backups
                && row.marks.contains(&Mark::OwnCondition)
        })
        .map(Reason::as_str)
        {
            let mut observed = observed();
            tell(&mut observed, "office-0", Some(600), &[reason]);
            assert_eq!(turn(&mut observed), (Some(reason), 1));
            assert_eq!(turn(&mut observed), (Some(reason), 0));
            assert_eq!(condition(&observed, "Ready").unwrap().0, "True");
            tell(&mut observed, "office-0", Some(1), &[]);
            assert_eq!(turn(&mut observed), (None, 0));
        }
    }

    #[test]
    fn last_backup_outlasts_a_failover_and_goes_with_the_field() {
        let mut observed = observed();
        tell(&mut observed, "office-0", Some(600), &["BackupFailed"]);
        turn(&mut observed);
        let before = observed.status.backups.clone();
        silence_active(&mut observed);
        turn(&mut observed);
        assert_eq!(observed.status.backups, before);
        take_over(&mut observed);
        tell(&mut observed, "office-1", None, &[]);
        turn(&mut observed);
        let kept = observed.status.backups.clone().unwrap();
        assert_eq!(
            (kept.last_good_at, kept.problems),
            (Some(Time(ago(600))), Vec::new())
        );
        observed.data.has_backups = false;
        turn(&mut observed);
        assert_eq!(observed.status.backups, None);
    }

    #[test]
    fn an_active_from_before_the_setting_is_said_to_make_none_once_the_rollout_stands_still() {
        let mut observed = observed();
        assert_eq!(turn(&mut observed), (None, 0));
        pod_mut(&mut observed, "office-0").revision = Some("r0".into());
        turn(&mut observed);
        turn(&mut observed);
        assert!(condition(&observed, "BackupFailed").is_none());
        observed.rollout.is_paused = true;
        turn(&mut observed);
        turn(&mut observed);
        assert!(condition(&observed, "BackupFailed").is_some());
    }

    #[test]
    fn start_from_a_backup_says_why_nobody_serves_and_never_stalls() {
        for reason in ["AwaitingBackup", "RestoringBackup"] {
            let mut observed = observed();
            observed.status = PbxClusterStatus::default();
            for (node, reason) in [("office-0", reason), ("office-1", "RestoringBackup")] {
                tell(&mut observed, node, None, &[reason]);
                let report = &mut report_mut(&mut observed, node).report;
                (report.role, report.active, report.ready) = (ReportedRole::Standby, None, false);
                let pod = pod_mut(&mut observed, node);
                (pod.is_ready, pod.was_never_ready) = (false, true);
            }
            assert_eq!(turn(&mut observed).0, Some(reason));
            assert_eq!(condition(&observed, "Available"), Some(("False", reason)));
            assert_eq!(condition(&observed, "Reconciling"), Some(("True", reason)));
        }
    }
}
