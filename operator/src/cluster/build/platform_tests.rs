//! The fields that fit a cluster into a platform: each reaches its object, and those that concern no pod replace none.

use k8s_openapi::api::core::v1::PodTemplateSpec;
use kube::ResourceExt as _;
use serde_json::json;

use super::{Resources, build};
use crate::testing;

fn built(asterisk: &str, network: &str) -> Resources {
    build(&testing::validated(&format!(
        "asterisk: {{config: {{configMap: a}}, {asterisk}}}\nnetwork: {{{network}}}"
    )))
}

fn template(resources: Resources) -> PodTemplateSpec {
    resources.stateful_set.unwrap().spec.unwrap().template
}

#[test]
fn pods_get_the_users_metadata_and_keep_their_own() {
    let given = "podMetadata: {labels: {team: voice, pbxha.dev/cluster: x}, annotations: {a: b}}";
    let metadata = template(built(given, "")).metadata.unwrap();
    let (labels, annotations) = (metadata.labels.unwrap(), metadata.annotations.unwrap());
    assert_eq!(labels["team"], "voice");
    assert_eq!(labels["pbxha.dev/cluster"], "office");
    let keys: Vec<_> = annotations.keys().collect();
    assert_eq!(keys, ["a", "pbxha.dev/config-hash"]);
}

#[test]
fn fields_of_other_objects_reach_them_and_replace_no_pod() {
    let resources = built(
        "serviceAccountMetadata: {annotations: {role: pbx}}, storage: {size: 1Gi, claimMetadata: {labels: {backup: daily}}}",
        "policy: {}, service: {type: LoadBalancer, loadBalancerSourceRanges: [192.0.2.0/24]}",
    );
    assert_eq!(resources.service_account.annotations()["role"], "pbx");
    let set = resources.stateful_set.clone().unwrap().spec.unwrap();
    let templates = set.volume_claim_templates.unwrap();
    for claim in resources.claims.iter().chain(&templates) {
        assert_eq!(claim.labels()["backup"], "daily");
    }
    let service = resources.traffic.clone().unwrap().service.spec.unwrap();
    let ranges = service.load_balancer_source_ranges.unwrap();
    assert_eq!(ranges, ["192.0.2.0/24"]);
    let plain = built("storage: {size: 1Gi}", "");
    assert_eq!(template(resources), template(plain));
}

#[test]
fn required_zones_are_two_or_more() {
    let pod = template(built("zones: Required", "")).spec.unwrap();
    let expected = json!([{
        "topologyKey": "topology.kubernetes.io/zone",
        "maxSkew": 1,
        "minDomains": 2,
        "whenUnsatisfiable": "DoNotSchedule",
        "labelSelector": {"matchLabels": {"pbxha.dev/cluster": "office"}},
    }]);
    assert_eq!(json!(pod.topology_spread_constraints), expected);
}

#[test]
fn sidecar_with_vips_replicates_as_the_chosen_user() {
    let resources = built(
        "podSecurityContext: {runAsUser: 7000}, storage: {size: 1Gi}",
        "mode: Host, vip: [{address: 192.0.2.50/24, interface: eth0}]",
    );
    let containers = template(resources).spec.unwrap().init_containers.unwrap();
    let mut env = containers[0].env.iter().flatten();
    let user = env.find(|variable| variable.name == "PBXHA_ASTERISK_UID");
    assert_eq!(user.unwrap().value.as_deref(), Some("7000"));
}

#[test]
fn only_the_sidecar_mounts_what_backups_need_and_their_settings_replace_no_pod() {
    let with = |settings: &str| {
        let backups = format!("backups: {{claimName: archives, secretName: keys, {settings}}}");
        let spec = format!("asterisk: {{config: {{configMap: a}}}}\n{backups}");
        template(build(&testing::validated(&spec)))
    };
    assert_eq!(with("schedule: '0 2 * * *', startFrom: {}"), with(""));
    let pod = with("").spec.unwrap();
    let mut found = Vec::new();
    for container in pod.init_containers.iter().flatten().chain(&pod.containers) {
        let mounts = container.volume_mounts.iter().flatten();
        for mount in mounts.filter(|mount| mount.name.contains("backups")) {
            assert!(pbx_crds::pod_parts::is_private_volume(&mount.name));
            found.push(format!("{} {}", container.name, mount.mount_path));
        }
    }
    assert_eq!(
        found,
        [
            "sidecar /etc/pbx-ha/backups/keys",
            "sidecar /pbx-ha/backups/archives"
        ]
    );
    let mut secrets = pod
        .volumes
        .iter()
        .flatten()
        .flat_map(|volume| &volume.secret);
    let keys = secrets.find(|secret| secret.secret_name.as_deref() == Some("keys"));
    assert_eq!(keys.unwrap().optional, Some(true));
}
