//! The plan by what a cluster finds.

use super::*;
use crate::testing;

const DANGLING: &str = "ownerReferences: [{apiVersion: v1, kind: Any, name: office, uid: gone}]";

fn object<K: serde::de::DeserializeOwned>(metadata: &str) -> K {
    serde_yaml::from_str(&format!("metadata: {{{metadata}}}")).unwrap()
}

fn nothing(mode: &str) -> Found {
    let spec = format!("{{asterisk: {{config: {{configMap: a}}}}, network: {{mode: {mode}}}}}");
    Found {
        cluster: testing::cluster(&spec),
        lease: None,
        slice: None,
        stateful_set: None,
        pods: Vec::new(),
    }
}

/// Everything is back, with new UIDs and without owners. The pod `old` had seat 0, under epoch 7.
fn restored(mode: &str) -> Found {
    let mut record = QuorumRecord::first(2);
    (record.epoch, record.seats.occupants[0]) = (7, Some("old".into()));
    let mut lease = Lease::default();
    let content = json!(record).to_string();
    lease
        .annotations_mut()
        .insert(names::LEASE_ANNOTATION.into(), content);
    Found {
        lease: Some(lease),
        stateful_set: Some(object("name: office, uid: set")),
        pods: vec![object("name: office-0, uid: new")],
        ..nothing(mode)
    }
}

fn with_status(mut found: Found, cluster_uid: Option<String>) -> Found {
    let mut status = json!({"epoch": 9, "witness": {"lease": "l", "seats": ["old", ""]}});
    status["witness"]["clusterUid"] = cluster_uid.into();
    found.cluster.status = serde_json::from_value(status).unwrap();
    found
}

fn with_vip_owner(mut found: Found, uid: Option<String>) -> Found {
    let annotations = found.cluster.annotations_mut();
    annotations.insert(VIP_OWNER_ANNOTATION.into(), uid.unwrap());
    found
}

#[test]
fn new_cluster_waits_for_nothing() {
    for mode in ["Pod", "Host"] {
        assert_eq!(plan(&nothing(mode)), Plan::MakeLease);
    }
}

#[test]
fn restored_seats_are_replaced_above_every_known_epoch() {
    assert_eq!(plan(&restored("Pod")), Plan::Withhold { epoch: 7 });
    let from_backup: fn(&str) -> Found = restored;
    for (objects, uid) in [
        (from_backup, Some("former")),
        (from_backup, None),
        (nothing, Some("former")),
    ] {
        let found = with_status(objects("Pod"), uid.map(Into::into));
        assert_eq!(plan(&found), Plan::Withhold { epoch: 9 });
    }
    let without_lease = Found {
        lease: None,
        ..restored("Pod")
    };
    assert_eq!(plan(&without_lease), Plan::Withhold { epoch: 0 });
}

#[test]
fn r13_seat_of_a_living_pod_is_never_emptied() {
    let mut orphaned = restored("Host");
    orphaned.pods = vec![object("name: office-0, uid: old")];
    assert_eq!(plan(&orphaned), Plan::AdoptAsItIs);
    let own = orphaned.cluster.uid();
    assert_eq!(
        plan(&with_status(restored("Pod"), own.clone())),
        Plan::ReplaceCopy
    );
    for uid in [own, None] {
        assert_eq!(plan(&with_status(nothing("Pod"), uid)), Plan::MakeLease);
    }
}

#[test]
fn pods_of_a_deleted_cluster_are_awaited() {
    let of_set = "ownerReferences: [{apiVersion: v1, kind: Any, name: office, uid: set}]";
    for (pod, set, is_awaited) in [
        ("deletionTimestamp: '2026-01-01T00:00:00Z'", "", true),
        (DANGLING, "", true),
        (of_set, DANGLING, true),
        (of_set, "", false),
    ] {
        let mut found = restored("Pod");
        found.pods = vec![object(&format!("name: office-0, uid: new, {pod}"))];
        found.stateful_set = Some(object(&format!("uid: set, {set}")));
        let waits = plan(&found) == Plan::WaitForPods(vec!["office-0".into()]);
        assert_eq!(waits, is_awaited, "{pod} {set}");
    }
}

#[test]
fn floating_address_waits_for_a_confirmation_of_this_very_cluster() {
    let came_first = with_vip_owner(nothing("Host"), Some("former".into()));
    for found in [restored("Host"), came_first] {
        assert_eq!(plan(&found), Plan::WaitForConfirmation);
        let own = found.cluster.uid();
        let confirmed = plan(&with_vip_owner(found, own));
        assert!(matches!(confirmed, Plan::Withhold { .. }));
    }
}
