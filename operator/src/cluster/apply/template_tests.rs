//! Which template is applied, beginning with the objects that the operator of 0.1.0 built for a minimal cluster.

use k8s_openapi::api::core::v1::ConfigMap;
use serde_json::json;

use super::*;
use crate::cluster::build::build;
use crate::cluster::validate::ValidatedCluster;
use crate::facts::template_record::is_upgrade;
use crate::testing;

/// With the defaults of that release.
const MINIMAL: &str = "{asterisk: {config: {configMap: office-asterisk}, storage: {ephemeral: true}}, calls: {recover: false}, doors: {http: {requireToken: false}}}";

fn released() -> StatefulSet {
    serde_yaml::from_str(include_str!("../../samples/0.1.0/stateful-set.yaml")).unwrap()
}

/// The cluster at `generation`, whose status is about the first.
fn cluster(generation: i64, progressing: &str) -> PbxCluster {
    let mut cluster = testing::cluster(MINIMAL);
    cluster.metadata.generation = Some(generation);
    let condition = json!({
        "type": "Progressing", "status": "False", "reason": progressing, "message": "", "observedGeneration": 1,
        "lastTransitionTime": "2026-01-01T00:00:00Z"
    });
    cluster.status = serde_json::from_value(json!({"conditions": [condition]})).unwrap();
    cluster
}

fn built(change: impl FnOnce(&mut ValidatedCluster)) -> StatefulSet {
    let mut validated = testing::validated(MINIMAL);
    change(&mut validated);
    build(&validated).stateful_set.unwrap()
}

fn applied(generation: i64, built: &StatefulSet, live: &StatefulSet) -> StatefulSet {
    choose(&cluster(generation, "Complete"), built, Some(live))
}

#[test]
fn pods_of_0_1_0_stay_until_the_spec_changes_them() {
    let today = built(|_| {});
    assert_ne!(template(&today), template(&released()));
    let first = applied(1, &today, &released());
    assert_eq!(template(&first), template(&released()));
    assert_eq!(applied(1, &today, &first), first);
    let scaled = applied(2, &built(|cluster| cluster.nodes = 3), &first);
    assert_eq!(template(&scaled), template(&released()));
    assert_eq!(scaled.spec.as_ref().unwrap().replicas, Some(3));
    let changed = built(|cluster| cluster.priority_class_name = Some("high".into()));
    let rolled = applied(3, &changed, &scaled);
    assert_eq!(template(&rolled), template(&changed));
    assert!(!is_upgrade(&rolled));
}

/// A sidecar of 0.1.0 reads the file again when it restarts, and refuses unknown fields.
#[test]
fn file_for_kept_pods_is_that_of_0_1_0() {
    let released: ConfigMap =
        serde_yaml::from_str(include_str!("../../samples/0.1.0/sidecar-config-map.yaml")).unwrap();
    let today = build(&testing::validated(MINIMAL)).sidecar_config;
    assert_eq!(today.data, released.data);
}

#[test]
fn change_that_0_1_0_has_not_applied_is_not_lost() {
    let today = built(|_| {});
    for cluster in [cluster(2, "Complete"), cluster(1, "ConfigMapMissing")] {
        let chosen = choose(&cluster, &today, Some(&released()));
        assert_eq!(template(&chosen), template(&today));
    }
}

#[test]
fn a_new_default_in_the_sidecars_file_is_an_upgrade() {
    let today = built(|cluster| cluster.doors.http.require_token = None);
    let chosen = applied(1, &today, &released());
    assert_eq!(template(&chosen), template(&today));
    assert!(is_upgrade(&chosen));
}

#[test]
fn later_release_that_builds_differently_keeps_the_template() {
    let live = choose(&cluster(1, "Complete"), &built(|_| {}), None);
    let mut later = built(|_| {});
    let pod = later.spec.as_mut().unwrap().template.spec.as_mut().unwrap();
    pod.host_users = Some(false);
    assert_eq!(template(&applied(1, &later, &live)), template(&live));
}

#[test]
fn images_of_the_operator_make_an_upgrade_and_those_of_the_spec_do_not() {
    let live = applied(1, &built(|_| {}), &released());
    let sidecar = built(|cluster| cluster.sidecar_image = "next".into());
    let policy = built(|cluster| cluster.sidecar_pull_policy = "Never".into());
    let asterisk = built(|cluster| cluster.asterisk_image = "next".into());
    for (generation, built, expected) in [
        (1, &sidecar, true),
        (2, &sidecar, true),
        (1, &policy, true),
        (1, &asterisk, true),
        (2, &asterisk, false),
    ] {
        let chosen = applied(generation, built, &live);
        assert_eq!(template(&chosen), template(built));
        assert_eq!(is_upgrade(&chosen), expected);
        assert_eq!(is_upgrade(&applied(3, built, &chosen)), expected);
    }
}

#[test]
fn record_of_format_1_is_read() {
    let text = r#"{"built":"c0ffee","generation":4,"isKept":false,"isUpgrade":true,"uid":"u"}"#;
    let mut set = released();
    let name = "pbxha.dev/template-1".into();
    set.annotations_mut().insert(name, text.into());
    assert_eq!(to_json(&record_of(&set)).to_string(), text);
}
