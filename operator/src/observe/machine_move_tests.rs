//! When the role leaves its machine, and for which.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use pbx_crds::copies::CopyLevel;
use pbx_crds::switchover::SwitchoverStrategy;

use super::*;
use crate::observe::status::status_of;
use crate::testing::{
    add_third_node, change, now, observed, report_mut, set_voicemail_replica_level,
};

/// A word for each pod's machine, of `d` for deleted and `x` for excluded. office-0 is the active.
fn on(machines: &[&str]) -> Observed {
    let mut observed = observed();
    if machines.len() == 3 {
        add_third_node(&mut observed);
    }
    for (seat, word) in machines.iter().enumerate() {
        let machine = MachineFacts {
            is_deleted: word.contains('d'),
            is_excluded: word.contains('x'),
            is_control_plane: false,
        };
        observed
            .machines
            .by_name
            .insert(format!("kube-{seat}"), machine);
    }
    observed
}

fn request_after(observed: &Observed, seconds: i64) -> Option<String> {
    let at = now() + SignedDuration::from_secs(seconds);
    let (status, rollout) = status_of(observed, at);
    request(observed, &status, &rollout, at)
}

fn warning_of(observed: &Observed) -> String {
    let conditions = status_of(observed, now()).0.conditions;
    let found = conditions
        .into_iter()
        .find(|it| it.reason == "MachineAvoided");
    found.map_or_default(|it| it.message)
}

#[test]
fn role_moves_only_to_a_better_machine() {
    for (machines, to, avoided) in [
        (&["", ""][..], None, ""),
        (&["d", ""], Some("office-1"), "office-0"),
        (&["x", ""], Some("office-1"), "office-0"),
        (&["", "x"], None, "office-1"),
        (&["x", "x"], None, ""),
        (&["x", "d"], None, "office-1"),
        (&["d", "d"], None, "office-0 office-1"),
        (&["d", "x"], None, "office-0"),
        (&["dx", "x"], Some("office-1"), "office-0"),
        (&["x", "x", ""], Some("office-2"), "office-0 office-1"),
    ] {
        let observed = on(machines);
        let request = request_after(&observed, 0);
        let named = request.as_ref().and_then(|it| it.split(' ').next());
        assert_eq!(named, to, "{machines:?}");
        assert!(request.is_none_or(|it| it.contains(SPARE_CALLS) && it.contains(WAIT_FOR_DATA)));
        let status = status_of(&observed, now()).0;
        assert_eq!(status.avoided.join(" "), avoided, "{machines:?}");
        assert_eq!(
            warning_of(&observed).is_empty(),
            !avoided.contains("office-0"),
            "{machines:?}"
        );
    }
}

#[test]
fn role_that_cannot_leave_says_why() {
    type Cause = fn(&mut Observed);
    let cases: [(&str, Cause); 4] = [
        ("paused", |it| it.rollout.is_paused = true),
        ("no standby", |it| {
            report_mut(it, "office-1").report.ready = false;
        }),
        ("no standby", |it| {
            report_mut(it, "office-1").report.health.level = HealthLevel::Critical;
        }),
        ("voicemail", |it| {
            set_voicemail_replica_level(it, "office-1", CopyLevel::Behind);
        }),
    ];
    for (why, cause) in cases {
        let mut observed = on(&["d", ""]);
        cause(&mut observed);
        assert_eq!(request_after(&observed, 0), None, "{why}");
        assert!(
            warning_of(&observed).contains(why),
            "{}",
            warning_of(&observed)
        );
    }
}

#[test]
fn request_is_repeated_until_it_waits_and_cancelled_once_the_label_is_gone() {
    let mut observed = on(&["x", ""]);
    observed.rollout.request = request_after(&observed, 0);
    assert_eq!(request_after(&observed, 14), None);
    assert!(request_after(&observed, 15).is_some());
    report_mut(&mut observed, "office-0").report.switchover = Some(SwitchoverStatus {
        requested_by: observed.rollout.request.clone().unwrap(),
        to: None,
        strategy: SwitchoverStrategy::WhenIdle,
        state: SwitchoverState::Waiting,
        message: String::new(),
        calls_left: None,
        since: Time(now()),
    });
    assert_eq!(request_after(&observed, 600), None);
    observed.machines.by_name.clear();
    observed.rollout.request = request_after(&observed, 600);
    assert_eq!(observed.rollout.request.as_deref(), Some("cancel #machine"));
    assert_eq!(request_after(&observed, 600), None);
}

#[test]
fn role_that_faults_bring_back_stays_longer_each_time() {
    let mut observed = on(&["x", ""]);
    observed.rollout.request = request_after(&observed, 0);
    for (epoch, due) in [(6, 60), (8, 180), (10, 420)] {
        let report = &mut report_mut(&mut observed, "office-0").report;
        report.epoch = epoch;
        report
            .ledger
            .record(change(epoch, Some("office-1"), "office-0"));
        assert_eq!(request_after(&observed, due - 1), None);
        observed.rollout.request = request_after(&observed, due);
        assert!(observed.rollout.request.is_some(), "after {due} s");
    }
}
