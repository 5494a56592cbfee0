//! Which template is applied.

use super::*;
use crate::cluster::build::build;
use crate::cluster::validate::ValidatedCluster;
use crate::facts::template_record::is_upgrade;
use crate::testing;

/// With the defaults of 0.5.0.
const MINIMAL: &str = "{asterisk: {config: {configMap: office-asterisk}, storage: {ephemeral: true}}, calls: {recover: false}, doors: {http: {requireToken: false}}}";

/// As an earlier release has applied it, which builds the same spec differently.
fn released() -> StatefulSet {
    let mut set = built(|_| {});
    let pod = set.spec.as_mut().unwrap().template.spec.as_mut().unwrap();
    pod.host_users = Some(true);
    choose(&cluster(1), &set, None)
}

fn cluster(generation: i64) -> PbxCluster {
    let mut cluster = testing::cluster(MINIMAL);
    cluster.metadata.generation = Some(generation);
    cluster
}

fn built(change: impl FnOnce(&mut ValidatedCluster)) -> StatefulSet {
    let mut validated = testing::validated(MINIMAL);
    change(&mut validated);
    build(&validated).stateful_set.unwrap()
}

fn applied(generation: i64, built: &StatefulSet, live: &StatefulSet) -> StatefulSet {
    choose(&cluster(generation), built, Some(live))
}

#[test]
fn pods_of_an_earlier_release_stay_until_the_spec_changes_them() {
    let today = built(|_| {});
    assert_ne!(template(&today), template(&released()));
    let first = applied(1, &today, &released());
    assert_eq!(template(&first), template(&released()));
    assert_eq!(applied(1, &today, &first), first);
    let scaled = applied(2, &built(|cluster| cluster.nodes = 3), &first);
    assert_eq!(template(&scaled), template(&released()));
    assert_eq!(scaled.spec.as_ref().unwrap().replicas, Some(3));
    let changed = built(|cluster| cluster.asterisk.priority_class_name = Some("high".into()));
    let rolled = applied(3, &changed, &scaled);
    assert_eq!(template(&rolled), template(&changed));
    assert!(!is_upgrade(&rolled));
}

#[test]
fn a_new_default_in_the_sidecars_file_is_an_upgrade() {
    let today = built(|cluster| cluster.doors.http.require_token = None);
    let chosen = applied(1, &today, &released());
    assert_eq!(template(&chosen), template(&today));
    assert!(is_upgrade(&chosen));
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
