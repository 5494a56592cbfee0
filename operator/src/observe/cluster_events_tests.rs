//! Which Events are published, and that each is published once.

use super::*;
use crate::observe::status::status_of;
use crate::testing::{ago, now, observed, pod_mut, report_mut, take_over};

#[test]
fn a_takeover_is_announced_once_with_its_cause() {
    let mut observed = observed();
    take_over(&mut observed);
    let (status, _) = status_of(&observed, now());
    let changes = new_changes(&observed.status, &status);
    let announcements: Vec<_> = changes.iter().map(role_change_event).collect();
    let expected = ClusterEvent {
        type_: EventType::Warning,
        reason: "NodeSilent".into(),
        message: "office-1 became active in place of office-0 (NodeSilent), epoch 5".into(),
        action: "Epoch5".into(),
    };
    assert_eq!(announcements, [expected]);
    assert_eq!(new_changes(&status, &status), []);
}

#[test]
fn problem_is_reported_once_until_its_pod_is_ready() {
    let mut announced = ReportedProblems::default();
    let mut observed = observed();
    let problem = Problem {
        reason: pbx_crds::Reason::ImageUnavailable,
        message: "correct the image".into(),
    };
    let pod = pod_mut(&mut observed, "office-1");
    pod.is_ready = false;
    pod.problem = Some(problem.clone());
    assert_eq!(announced.due_events(&observed, now()).len(), 1);
    assert_eq!(announced.due_events(&observed, now()), []);
    pod_mut(&mut observed, "office-1").problem = None;
    assert_eq!(announced.due_events(&observed, now()), []);
    pod_mut(&mut observed, "office-1").problem = Some(problem.clone());
    assert!(
        announced.due_events(&observed, now()).is_empty(),
        "it never was well"
    );
    let pod = pod_mut(&mut observed, "office-1");
    pod.problem = None;
    pod.is_ready = true;
    assert_eq!(announced.due_events(&observed, now()), []);
    pod_mut(&mut observed, "office-1").problem = Some(problem);
    assert_eq!(announced.due_events(&observed, now()).len(), 1);
}

#[test]
fn each_problem_of_data_is_announced_and_listed_and_changes_no_condition() {
    use pbx_crds::copies::DataProblemStatus;

    let mut observed = observed();
    let now = Timestamp::now();
    let status = |observed: &Observed| super::super::status::status_of(observed, now).0;
    let before = status(&observed);
    let problems = [
        ("files", "DataSkipped"),
        ("astdb", "DataSkipped"),
        ("astdb", "DataKeptAside"),
    ];
    let problems = problems.map(|(name, reason)| DataProblemStatus {
        name: name.into(),
        reason: pbx_crds::Reason::named(reason),
        message: "see there".into(),
    });
    let report = &mut report_mut(&mut observed, "office-0").report;
    report.problems = Vec::from_iter(problems.iter().map(|it| it.to_problem("office-0")));
    report.data_problems = problems.to_vec();
    let mut announced = ReportedProblems::default();
    let events = announced.due_events(&observed, now);
    let reasons: Vec<_> = events.iter().map(|event| event.reason.as_str()).collect();
    assert_eq!(reasons, ["DataSkipped", "DataSkipped", "DataKeptAside"]);
    assert_eq!(events[1].message, "astdb on office-0: see there");
    assert_eq!(announced.due_events(&observed, now), []);
    let after = status(&observed);
    assert_eq!(after.nodes[0].data_problems, problems);
    assert_eq!(after.conditions, before.conditions);
}

#[test]
fn a_restart_in_place_is_announced() {
    let mut observed = observed();
    let ledger = &mut report_mut(&mut observed, "office-0").report.ledger;
    ledger
        .own
        .entry("office-0".into())
        .or_default()
        .asterisk_restarts = 2;
    let (status, _) = status_of(&observed, now());
    let restarts = new_restarts(&observed.status, &status);
    assert_eq!(restarts, [("office-0".to_owned(), 2)]);
    assert_eq!(new_restarts(&status, &status), []);
}

#[test]
fn a_configuration_is_announced_once_the_active_answers_by_it() {
    let mut observed = observed();
    let mut report_events = |node: &str, hash: &str| {
        report_mut(&mut observed, node).report.config_hash = Some(hash.into());
        let (status, _) = status_of(&observed, now());
        let events = new_config(&observed.status, &status);
        observed.status = status;
        (
            observed.status.config_hash.clone().unwrap_or_default(),
            events.map(|events| (events.reason, events.message)),
        )
    };
    assert_eq!(
        report_events("office-0", "old"),
        ("old".into(), None),
        "the first"
    );
    assert_eq!(
        report_events("office-1", "new"),
        ("old".into(), None),
        "on trial"
    );
    let message = "office-0 answers by configuration new (before: old)";
    let events = ("ConfigApplied".to_owned(), message.to_owned());
    assert_eq!(
        report_events("office-0", "new"),
        ("new".into(), Some(events))
    );
    assert_eq!(report_events("office-0", "new"), ("new".into(), None));
}

#[test]
fn an_active_that_tells_no_hash_changes_no_configuration() {
    let mut observed = observed();
    observed.status.config_hash = Some("old".into());
    take_over(&mut observed);
    let (status, _) = status_of(&observed, now());
    assert_eq!(status.config_hash.as_deref(), Some("old"));
    assert_eq!(new_config(&observed.status, &status), None);
}

#[test]
fn a_late_first_start_is_no_loss_of_redundancy() {
    let mut observed = observed();
    report_mut(&mut observed, "office-1").report.ready = false;
    let (mut status, _) = status_of(&observed, ago(5));
    for condition in &mut status.conditions {
        let is_old = condition.type_ == "Redundant";
        condition.last_transition_time.0 = ago(if is_old { 60 } else { 5 });
    }
    let mut events = RedundancyTracker(Some(false));
    assert!(events.due_event(&status, ago(4)).is_none());
    assert!(events.due_event(&status, ago(-5)).is_some());
}

#[test]
fn lost_redundancy_is_announced_once_it_lasts_and_when_it_is_back() {
    let mut observed = observed();
    let mut events = RedundancyTracker::default();
    let mut report_events = |observed: &Observed, at: Timestamp| {
        let (status, _) = status_of(observed, at);
        let event = events.due_event(&status, at);
        (
            status,
            event.map(|event| event.reason),
            events.next_change(&observed.status),
        )
    };
    assert_eq!(report_events(&observed, ago(60)).1, None);
    report_mut(&mut observed, "office-1").report.ready = false;
    let (status, immediate_event, _) = report_events(&observed, ago(50));
    observed.status = status;
    assert_eq!(immediate_event, None);
    assert_eq!(
        report_events(&observed, ago(41)),
        (observed.status.clone(), None, Some(ago(40)))
    );
    assert_eq!(
        report_events(&observed, ago(40)).1.as_deref(),
        Some("RedundancyLost")
    );
    assert_eq!(
        report_events(&observed, ago(39)),
        (observed.status.clone(), None, None)
    );
    report_mut(&mut observed, "office-1").report.ready = true;
    assert_eq!(
        report_events(&observed, ago(30)).1.as_deref(),
        Some("RedundancyBack")
    );
    assert_eq!(report_events(&observed, ago(29)).1, None);
}

#[test]
fn an_operator_that_starts_repeats_no_loss() {
    let mut observed = observed();
    report_mut(&mut observed, "office-1").report.ready = false;
    observed.status = status_of(&observed, ago(50)).0;
    let mut events = RedundancyTracker::default();
    assert_eq!(events.due_event(&observed.status, now()), None);
    report_mut(&mut observed, "office-1").report.ready = true;
    let back = events.due_event(&status_of(&observed, now()).0, now());
    assert_eq!(
        back.map(|back| back.reason).as_deref(),
        Some("RedundancyBack")
    );
}

#[test]
fn lost_calls_are_announced_once_when_they_are_counted() {
    let status = |calls_lost| PbxClusterStatus {
        failover_history: vec![FailoverRecord {
            calls_before: Some(3),
            calls_lost,
            ..crate::testing::change(7, Some("office-0"), "office-1")
        }],
        ..PbxClusterStatus::default()
    };
    let report_events = new_lost_calls(&status(None), &status(Some(2)));
    assert!(
        report_events[0]
            .message
            .starts_with("2 of 3 calls ended when office-1")
    );
    assert_eq!(new_lost_calls(&status(Some(2)), &status(Some(2))), []);
    assert_eq!(new_lost_calls(&status(None), &status(Some(0))), []);
}

fn crash() -> AsteriskExit {
    AsteriskExit {
        time: k8s_openapi::apimachinery::pkg::apis::meta::v1::Time(now()),
        signal: Some("SIGSEGV".into()),
        exit_code: None,
        start_error: None,
        log: vec!["ERROR a.c: one".into(), "ERROR b.c: two".into()],
    }
}

#[test]
fn the_event_of_a_crash_waits_for_the_exit_but_not_for_ever() {
    let mut observed = observed();
    take_over(&mut observed);
    let entries = &mut report_mut(&mut observed, "office-1").report.ledger.entries;
    entries.get_mut(&5).unwrap().cause = Cause::AsteriskExited;
    let (status, _) = status_of(&observed, now());
    let mut events = RoleEvents::default();
    events.on_written(&observed.status, &status, now());
    assert_eq!(events.due_events(&status, now()), []);
    let (mut in_vain, due_at) = (events.clone(), events.next_change().unwrap());
    assert!(
        in_vain.due_events(&status, due_at)[0]
            .message
            .ends_with("epoch 5")
    );

    observed.status = status;
    let entries = &mut report_mut(&mut observed, "office-1").report.ledger.entries;
    entries.get_mut(&5).unwrap().exit = Some(crash());
    let (status, _) = status_of(&observed, now());
    events.on_written(&observed.status, &status, now());
    let due = events.due_events(&status, now());
    let message = "office-1 became active in place of office-0 (AsteriskExited), epoch 5. Asterisk on office-0 ended: signal SIGSEGV; \
                   last log lines: \"ERROR a.c: one\", \"ERROR b.c: two\"";
    assert_eq!((due.len(), &*due[0].message), (1, message));
    assert_eq!(events.next_change(), None);

    // As after a restart of the operator, with all pods replaced.
    observed.status = status;
    observed.reports.clear();
    let (kept, _) = status_of(&observed, now());
    assert_eq!(kept.failover_history[0].exit, Some(crash()));
}

#[test]
fn the_event_of_a_restart_in_place_has_the_new_exit_and_not_the_one_before() {
    let mut observed = observed();
    report_mut(&mut observed, "office-0")
        .report
        .asterisk
        .last_exit = Some(crash());
    observed.status = status_of(&observed, now()).0;
    let own = &mut report_mut(&mut observed, "office-0").report.ledger.own;
    own.entry("office-0".into()).or_default().asterisk_restarts = 1;
    let (status, _) = status_of(&observed, now());
    let mut events = RoleEvents::default();
    events.on_written(&observed.status, &status, now());
    assert_eq!(events.due_events(&status, now()), []);
    report_mut(&mut observed, "office-0")
        .report
        .asterisk
        .last_exit = Some(AsteriskExit {
        signal: None,
        exit_code: Some(1),
        ..crash()
    });
    let due = events.due_events(&status_of(&observed, now()).0, now());
    assert_eq!(due[0].reason, "AsteriskRestarted");
    assert!(due[0].message.contains("ended: exit code 1;"), "{due:?}");
}

#[test]
fn what_asterisk_lacks_is_announced_once_beside_another_problem() {
    let mut observed = observed();
    let report = &mut report_mut(&mut observed, "office-1").report;
    report.asterisk.missing = vec!["res_hep.so does not run".into()];
    report.problems = Vec::from_iter(report.asterisk.problem("office-1"));
    assert_eq!(
        ReportedProblems::default()
            .due_events(&observed, now())
            .len(),
        1
    );
    let ignored = Problem::new(pbx_crds::Reason::ConfigIgnored, String::new());
    let report = &mut report_mut(&mut observed, "office-1").report;
    report.problems.insert(0, ignored);
    let due = ReportedProblems::default().due_events(&observed, now());
    let reasons: Vec<_> = due.iter().map(|event| &*event.reason).collect();
    assert_eq!(reasons, ["ConfigIgnored", "AsteriskIncomplete"]);
}
