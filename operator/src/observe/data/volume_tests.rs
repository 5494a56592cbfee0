//! Histories of a cluster's volumes: emptied, away, and with deleted claims.

use pbx_crds::Cause;
use pbx_crds::data_holders::DataReport;

use super::tests::{blocked, move_role, protection, replace_all, replaces, turn, with_volumes};
use super::*;
use crate::facts::claims::ClaimFacts;
use crate::facts::data::DataFacts;
use crate::testing::{self, ago, observed, pod_mut, report_mut, set_merged, uid};

const NODES: [&str; 2] = ["office-0", "office-1"];

/// Every volume has items: the image's music, if nothing else.
fn set_id(observed: &mut Observed, node: &str, id: Option<&str>) {
    report_mut(observed, node).report.data = Some(DataReport {
        has_items: true,
        id: id.map(Into::into),
        ..DataReport::default()
    });
}

fn set_claim(observed: &mut Observed, node: &str, claim: Option<ClaimFacts>) {
    let claims = observed.data.claims.0.get_or_insert_default();
    claims.remove(node);
    claims.extend(claim.map(|claim| (node.to_owned(), claim)));
}

fn claim(age: i64, is_terminating: bool) -> ClaimFacts {
    ClaimFacts {
        uid: format!("made {age} s ago"),
        created_at: ago(age),
        is_terminating,
    }
}

/// Each node has a claim, and its name for an ID.
fn with_claims(observed: Observed) -> Observed {
    let mut observed = with_volumes(observed);
    for node in NODES {
        set_id(&mut observed, node, Some(node));
        set_claim(&mut observed, node, Some(claim(3600, false)));
    }
    turn(&mut observed, 0);
    observed
}

fn message<'a>(observed: &'a Observed, type_: &str) -> &'a str {
    let found = observed
        .status
        .conditions
        .iter()
        .find(|one| one.type_ == type_);
    found.map_or("", |one| &one.message)
}

fn hibernates(observed: &Observed) -> bool {
    let mut cluster = testing::cluster(
        "{hibernate: true, asterisk: {config: {configMap: a}, storage: {size: 1Gi}}}",
    );
    cluster.status = Some(observed.status.clone());
    DataFacts::with_claims(
        &cluster,
        observed.data.claims.clone(),
        observed.pods.values(),
    )
    .is_hibernated
}

#[test]
fn volumes_are_known_by_their_ids_and_not_before_their_pods_have_told_them() {
    for (ids, is_lost) in [
        (NODES.map(Some), false),
        ([None, None], false),
        ([Some("new"), Some("newer")], true),
    ] {
        let mut observed = with_claims(observed());
        replace_all(&mut observed, Cause::Startup);
        for node in NODES {
            report_mut(&mut observed, node).report.data = None;
        }
        assert_eq!(turn(&mut observed, 60).1, [""; 0]);
        set_id(&mut observed, "office-0", ids[0]);
        assert_eq!(turn(&mut observed, 61).1, [""; 0]);
        set_id(&mut observed, "office-1", ids[1]);
        assert_eq!(
            turn(&mut observed, 62).1 == ["DataLost"],
            is_lost,
            "{ids:?}"
        );
        assert_eq!(observed.status.problem.is_some(), is_lost, "{ids:?}");
    }
}

#[test]
fn volume_that_is_emptied_under_its_pod_is_no_copy() {
    let mut observed = with_claims(blocked());
    set_id(&mut observed, "office-0", Some("new"));
    assert_eq!(turn(&mut observed, 1).1, ["DataLost"]);
}

#[test]
fn empty_node_that_serves_names_the_claim_to_keep_until_that_returns() {
    for (id, problem) in [("office-0", None), ("new", Some("DataLost"))] {
        let mut observed = with_claims(observed());
        replace_all(&mut observed, Cause::Startup);
        set_id(&mut observed, "office-1", Some("empty"));
        report_mut(&mut observed, "office-0").is_connected = false;
        assert_eq!(turn(&mut observed, 60).1, ["DataAway"]);
        turn(&mut observed, 86_400);
        assert_eq!(observed.status.problem.as_deref(), Some("DataAway"));
        assert!(message(&observed, "DataAway").contains("is on claim asterisk-data-office-0,"));

        report_mut(&mut observed, "office-0").is_connected = true;
        set_id(&mut observed, "office-0", Some(id));
        set_merged(&mut observed, "office-1", &["office-0"]);
        turn(&mut observed, 86_401);
        assert_eq!(observed.status.problem.as_deref(), problem);
        assert_eq!(observed.status.data.unwrap().holders.len(), 2);
    }
}

#[test]
fn pod_on_a_deleted_claim_has_no_volume_for_rollouts_evictions_and_hibernation() {
    for deleted in [Some(claim(3600, true)), None, Some(claim(1, false))] {
        let mut observed = with_claims(blocked());
        assert!(replaces(&mut observed, 0) && hibernates(&observed));
        set_claim(&mut observed, "office-0", deleted);
        assert!(!hibernates(&observed), "before the status tells");
        assert!(!replaces(&mut observed, 1));
        assert!(protection(&observed).blocks_evictions && !hibernates(&observed));
        assert_eq!(observed.status.problem.as_deref(), Some("ClaimDeleted"));
        assert!(message(&observed, "ClaimDeleted").contains("delete no pod"));
    }
}

#[test]
fn deleted_claims_are_replaced_standby_first_and_then_nothing_is_left_to_report() {
    let mut observed = with_claims(observed());
    let replace = |observed: &mut Observed, node: &str| {
        let (old, report) = (
            observed.pods.remove(node).unwrap(),
            observed.reports.remove(&uid(node)),
        );
        set_claim(observed, node, Some(claim(1, false)));
        turn(observed, 60);
        let waiting = message(observed, "ClaimDeleted").to_owned();
        observed.pods.insert(node.into(), old);
        observed.reports.insert(uid(node), report.unwrap());
        pod_mut(observed, node).scheduled_at = Some(ago(0));
        set_id(observed, node, Some("new"));
        turn(observed, 60);
        waiting
    };
    for node in NODES {
        set_claim(&mut observed, node, Some(claim(3600, true)));
    }
    assert_eq!(turn(&mut observed, 0).1, ["ClaimDeleted"]);
    assert!(message(&observed, "ClaimDeleted").contains("kubectl delete pod office-1 "));
    assert!(replace(&mut observed, "office-1").contains("delete no pod"));
    assert!(message(&observed, "ClaimDeleted").contains("kubectl pbx switchover"));
    move_role(&mut observed, "office-0", "office-1");
    turn(&mut observed, 60);
    assert!(message(&observed, "ClaimDeleted").contains("kubectl delete pod office-0 "));
    assert_eq!(replace(&mut observed, "office-0"), "");
    assert_eq!(observed.status.problem, None);
    assert!(hibernates(&observed));
}

#[test]
fn claims_deleted_during_a_hibernation_are_reported_wake_nothing_and_may_be_restored() {
    for (id, problem) in [(None, None), (Some("new"), Some("DataLost"))] {
        let mut observed = with_claims(observed());
        observed.data.is_hibernated = true;
        for node in NODES {
            pod_mut(&mut observed, node).is_terminating = true;
        }
        set_claim(&mut observed, "office-0", Some(claim(3600, true)));
        turn(&mut observed, 0);
        assert!(hibernates(&observed));
        assert!(message(&observed, "ClaimDeleted").contains("Keep claim asterisk-data-office-1"));
        observed.pods.clear();
        for node in NODES {
            set_claim(&mut observed, node, Some(claim(1, false)));
        }
        turn(&mut observed, 1);
        assert!(hibernates(&observed));
        assert_eq!(observed.status.problem.as_deref(), Some("ClaimDeleted"));
        assert!(message(&observed, "ClaimDeleted").contains("restore a snapshot"));

        observed.data.is_hibernated = false;
        for node in NODES {
            let mut pod = testing::pod(node);
            (pod.own_claim, pod.scheduled_at) = (Some(node.into()), Some(ago(0)));
            observed.pods.insert(node.into(), pod);
            set_id(&mut observed, node, id.or(Some(node)));
        }
        replace_all(&mut observed, Cause::Startup);
        turn(&mut observed, 60);
        assert_eq!(observed.status.problem.as_deref(), problem);
    }
}
