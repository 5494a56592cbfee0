//! The operator's reasons end with their causes, though each status is made from the one before.

use pbx_crds::copies::CopyLevel;
use pbx_crds::report::Problem;
use pbx_crds::status::WitnessStatus;

use super::status::status_of;
use crate::facts::{Observed, PodFacts, TrafficFacts};
use crate::testing::{
    now, observed, pod_mut, report_mut, set_voicemail_replica_level as set_level,
};

fn assert_ends(reason: &str, cause: impl FnOnce(&mut Observed)) {
    let (mut faulty, mut mended) = (observed(), observed());
    cause(&mut faulty);
    // Twice: the second status rests on one with the reason.
    for _ in 0..2 {
        faulty.status = status_of(&faulty, now()).0;
    }
    let shown = serde_json::to_string(&faulty.status.conditions).unwrap();
    assert!(
        shown.contains(&format!("\"{reason}\"")),
        "{reason} is not in {shown}"
    );
    mended.status = faulty.status;
    let (status, _) = status_of(&mended, now());
    assert_eq!(status.problem, None, "after {reason}");
}

fn problem(reason: &str) -> Problem {
    Problem {
        reason: pbx_crds::Reason::named(reason),
        message: "the cause".into(),
    }
}

#[test]
fn what_a_reconcile_has_found_ends_with_the_next_one() {
    for reason in [
        "ConfigMapEntryMissing",
        "ConfigMapMissing",
        "ConfigMapUnreadable",
        "HibernationRefused",
        "InvalidSpec",
        "LoadBalancerPending",
        "NameTaken",
        "NoRandom",
        "ObjectNotWritten",
        "ObjectUnreadable",
        "OldPodsRemain",
        "RestoreUnconfirmed",
        "ServiceFixed",
        "ServiceRefused",
        "VolumeFixed",
        "VolumeNotGrown",
        "VolumeRefused",
    ] {
        assert_ends(reason, |it| it.objects.problem = Some(problem(reason)));
    }
    assert_ends("PodRefused", |it| it.refused = Some(problem("PodRefused")));
}

#[test]
fn seat_is_taken_until_its_occupant_has_gone() {
    assert_ends("StandbyNotReady", |it| {
        let report = &mut report_mut(it, "office-1").report;
        (report.ready, report.detail) = (false, "Quarantined".into());
        it.status.witness = Some(WitnessStatus {
            seats: vec![String::new(), "gone".into()],
            ..WitnessStatus::default()
        });
    });
}

#[test]
fn growing_claim_is_awaited_and_not_stalled() {
    assert_ends("VolumeGrowing", |it| {
        it.objects.growth = Some(problem("VolumeGrowing"));
        let conditions = status_of(it, now()).0.conditions;
        let awaited = conditions
            .iter()
            .filter(|one| one.reason == "VolumeGrowing");
        let types: Vec<&str> = awaited.map(|one| &*one.type_).collect();
        assert_eq!(types, ["Progressing", "Ready", "Reconciling"]);
    });
}

#[test]
fn what_keeps_a_pod_from_running_ends_when_it_runs() {
    let waiting = |name: &str, why: &str| {
        format!(
            "containerStatuses: [{{name: {name}, image: a, imageID: '', ready: false, restartCount: 0, state: {{waiting: {{reason: {why}}}}}}}]"
        )
    };
    let unscheduled = |why: &str| {
        format!(
            "conditions: [{{type: PodScheduled, status: 'False', reason: Unschedulable, message: {why}}}]"
        )
    };
    for (reason, status) in [
        ("AsteriskCrashLoop", waiting("asterisk", "CrashLoopBackOff")),
        ("ContainerCrashLoop", waiting("agi", "CrashLoopBackOff")),
        (
            "ContainerNotCreated",
            waiting("agi", "CreateContainerError"),
        ),
        ("ImageUnavailable", waiting("agi", "ErrImagePull")),
        ("Unschedulable", unscheduled("no cpu")),
        ("VolumePending", unscheduled("no volume")),
    ] {
        let yaml = format!(
            "metadata: {{name: office-1, uid: u, creationTimestamp: '2026-01-01T00:00:00Z'}}
spec: {{containers: [], volumes: [{{name: data, persistentVolumeClaim: {{claimName: data}}}}]}}
status: {{{status}}}"
        );
        let pod = PodFacts::of(&serde_yaml::from_str(&yaml).unwrap()).unwrap();
        assert_ends(reason, |it| pod_mut(it, "office-1").problem = pod.problem);
    }
}

#[test]
fn what_is_wrong_with_traffic_placement_or_copies_ends_when_that_is_mended() {
    assert_ends("TrafficFailed", |it| {
        it.traffic = Some(TrafficFacts::default());
    });
    assert_ends("OneMachine", |it| {
        pod_mut(it, "office-1").node_name = Some("kube-0".into());
    });
    assert_ends("OnlyCopy", |it| {
        set_level(it, "office-1", CopyLevel::Behind);
    });
    assert_ends("DataNotCopied", |it| {
        pod_mut(it, "office-0").revision = Some("r0".into());
        set_level(it, "office-1", CopyLevel::NotCopied);
    });
}
