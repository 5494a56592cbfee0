//! `spec.asterisk.storage`: the claims, and the pods that use them. One claim for each node holds three folders of Asterisk's, so that a node has
//! all of its data or none.

use std::collections::BTreeMap;

use k8s_openapi::api::apps::v1::StatefulSetPersistentVolumeClaimRetentionPolicy;
use k8s_openapi::api::core::v1::{
    Container, EnvVar, PersistentVolumeClaim, PersistentVolumeClaimSpec, PodSpec, VolumeMount,
    VolumeResourceRequirements,
};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use pbx_crds::names;
use pbx_crds::storage::{StorageSpec, VOLUME};

use super::pod::{LIB_VOLUME, LOG_VOLUME, SEED_DIR, SPOOL_VOLUME};
use super::{ValidatedCluster, with_users};

/// For each volume that the claim replaces, its subfolder on the claim.
const SUB_PATHS: [(&str, &str); 3] = [
    (LIB_VOLUME, "lib"),
    (SPOOL_VOLUME, "spool"),
    (LOG_VOLUME, "log"),
];
/// An environment variable of the guard; see its `seed/`.
const PERSISTENT_VOLUME_VARIABLE: &str = "PBXHA_LASTING_VOLUME";
/// A tool that tracks its objects by labels takes the claims for its own, and prunes them as not being in Git. These are not in the claims'
/// template, which cannot change.
const NOT_PRUNED: [(&str, &str); 3] = [
    ("argocd.argoproj.io/compare-options", "IgnoreExtraneous"),
    (
        "argocd.argoproj.io/sync-options",
        "Prune=false,Delete=false",
    ),
    ("kustomize.toolkit.fluxcd.io/prune", "disabled"),
];

/// The claims of all nodes. They have no owner reference, so deleting the cluster deletes no data.
pub fn claims(cluster: &ValidatedCluster) -> Vec<PersistentVolumeClaim> {
    let nodes = cluster.storage.iter().flat_map(|storage| {
        let seats = 0..cluster.nodes;
        seats.map(move |seat| PersistentVolumeClaim {
            metadata: ObjectMeta {
                name: Some(names::claim(&cluster.name, seat)),
                namespace: Some(cluster.namespace.clone()),
                ..not_pruned(claim_metadata(storage, Some(names::labels(&cluster.name))))
            },
            spec: Some(claim(storage)),
            status: None,
        })
    });
    nodes.collect()
}

fn not_pruned(mut metadata: ObjectMeta) -> ObjectMeta {
    let annotations = metadata.annotations.get_or_insert_default();
    for (key, value) in NOT_PRUNED {
        annotations
            .entry(key.into())
            .or_insert_with(|| value.into());
    }
    metadata
}

/// The template from which the StatefulSet recreates a deleted claim.
pub fn templates(cluster: &ValidatedCluster) -> Option<Vec<PersistentVolumeClaim>> {
    let storage = cluster.storage.as_ref()?;
    Some(vec![PersistentVolumeClaim {
        metadata: ObjectMeta {
            name: Some(VOLUME.into()),
            ..claim_metadata(storage, None)
        },
        spec: Some(claim(storage)),
        status: None,
    }])
}

/// The claims stay, whatever becomes of the pods.
pub fn retention(
    cluster: &ValidatedCluster,
) -> Option<StatefulSetPersistentVolumeClaimRetentionPolicy> {
    let retain = || Some("Retain".to_owned());
    let policy = || StatefulSetPersistentVolumeClaimRetentionPolicy {
        when_deleted: retain(),
        when_scaled: retain(),
    };
    cluster.storage.as_ref().map(|_| policy())
}

/// `labels`, the user's labels and annotations, and the record of these that `apply/claim_metadata.rs` reads.
fn claim_metadata(storage: &StorageSpec, labels: Option<BTreeMap<String, String>>) -> ObjectMeta {
    let users = &storage.claim_metadata;
    let record = serde_json::to_string(users).expect("labels and annotations are texts");
    let record = [(names::CLAIM_METADATA_ANNOTATION.to_owned(), record)];
    let own = ObjectMeta {
        labels,
        annotations: (!users.is_empty()).then(|| record.into()),
        ..ObjectMeta::default()
    };
    with_users(own, users)
}

fn claim(storage: &StorageSpec) -> PersistentVolumeClaimSpec {
    let storage_request = ("storage".to_owned(), storage.size.clone());
    PersistentVolumeClaimSpec {
        access_modes: Some(vec!["ReadWriteOnce".into()]),
        resources: Some(VolumeResourceRequirements {
            requests: Some([storage_request].into()),
            limits: None,
        }),
        storage_class_name: storage.storage_class_name.clone(),
        ..PersistentVolumeClaimSpec::default()
    }
}

/// Moves the folders of a pod onto its claim, also for the user's containers.
pub fn use_claim(mut pod: PodSpec) -> PodSpec {
    let is_moved = |name: &str| SUB_PATHS.iter().any(|(volume, _)| *volume == name);
    if let Some(volumes) = &mut pod.volumes {
        volumes.retain(|volume| !is_moved(&volume.name));
    }
    let before_asterisk = pod.init_containers.iter_mut().flatten();
    for container in before_asterisk.chain(&mut pod.containers) {
        if container.name == "seed" {
            set(container, PERSISTENT_VOLUME_VARIABLE, SEED_DIR.into());
        }
        for mount in container.volume_mounts.iter_mut().flatten() {
            move_mount(mount);
        }
    }
    if let Some(security) = &mut pod.security_context {
        // Change ownership once, not at every start: a spool may hold a million files.
        let policy = &mut security.fs_group_change_policy;
        policy.get_or_insert_with(|| "OnRootMismatch".into());
    }
    pod
}

fn set(container: &mut Container, name: &str, value: String) {
    container.env.get_or_insert_default().push(EnvVar {
        name: name.into(),
        value: Some(value),
        value_from: None,
    });
}

fn move_mount(mount: &mut VolumeMount) {
    let subfolder = SUB_PATHS.iter().find(|(volume, _)| *volume == mount.name);
    let Some((_, subfolder)) = subfolder else {
        return;
    };
    mount.name = VOLUME.into();
    let below = |path: &String| format!("{subfolder}/{path}");
    match (&mount.sub_path, &mount.sub_path_expr) {
        (_, Some(path)) if !path.is_empty() => mount.sub_path_expr = Some(below(path)),
        (Some(path), _) if !path.is_empty() => mount.sub_path = Some(below(path)),
        _ => mount.sub_path = Some((*subfolder).into()),
    }
}

#[cfg(test)]
mod tests {
    use k8s_openapi::api::apps::v1::StatefulSet;

    use crate::cluster::build::build;
    use crate::testing;

    const SPEC: &str = "
asterisk:
  config: {configMap: a}
  storage: {size: 10Gi, storageClassName: fast}
  containers:
  - {name: upload, image: u, volumeMounts: [{name: asterisk-spool, mountPath: /spool, subPath: monitor}]}
";

    fn pods(spec: &str) -> StatefulSet {
        build(&testing::validated(spec)).stateful_set.unwrap()
    }

    #[test]
    fn the_pods_of_a_cluster_with_storage() {
        insta::assert_snapshot!(serde_yaml::to_string(&pods(SPEC)).unwrap());
    }

    #[test]
    fn each_node_has_the_claim_that_its_stateful_set_would_make() {
        let cluster = testing::validated(SPEC);
        let resources = build(&cluster);
        let set = resources.stateful_set.unwrap().spec.unwrap();
        let template = set.volume_claim_templates.unwrap().remove(0);
        let names: Vec<String> = resources
            .claims
            .iter()
            .map(|claim| claim.metadata.name.clone().unwrap())
            .collect();
        assert_eq!(names, ["asterisk-data-office-0", "asterisk-data-office-1"]);
        for claim in resources.claims {
            assert_eq!(claim.spec, template.spec);
            assert_eq!(claim.metadata.owner_references, None);
        }
    }

    #[test]
    fn sidecar_with_vips_replicates_voicemail_as_asterisks_user() {
        let floating = "network: {mode: Host, vip: [{address: 192.0.2.50/24, interface: eth0}]}";
        let without_volumes = "asterisk: {config: {configMap: a}, storage: {ephemeral: true}}\n";
        for (spec, sub_path) in [(SPEC, Some("spool")), (without_volumes, None)] {
            let set = pods(&format!("{spec}{floating}"));
            let pod = set.spec.unwrap().template.spec.unwrap();
            let sidecar = pod.init_containers.unwrap().remove(0);
            let mounts = sidecar.volume_mounts.unwrap();
            let spool = mounts
                .iter()
                .find(|mount| mount.mount_path == "/var/spool/asterisk");
            assert_eq!(spool.unwrap().sub_path.as_deref(), sub_path);
            let added = sidecar.security_context.unwrap().capabilities.unwrap().add;
            assert_eq!(added.unwrap(), ["NET_ADMIN", "NET_RAW", "SETUID"]);
            let mut env = sidecar.env.unwrap().into_iter();
            let user = env.find(|variable| variable.name == "PBXHA_ASTERISK_UID");
            assert_eq!(user.unwrap().value.as_deref(), Some("101"));
        }
    }

    #[test]
    fn another_size_leaves_the_pods_as_they_are() {
        let template = |spec: &str| pods(spec).spec.unwrap().template;
        assert_eq!(template(SPEC), template(&SPEC.replace("10Gi", "20Gi")));
    }
}
