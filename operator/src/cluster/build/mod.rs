//! Step 3: a [`ValidatedCluster`] becomes the objects it needs. Pure: one builder per file, no client.
//!
//! Not here: the Secrets with the heartbeat key and with the last good configuration, and the witness Lease. They are created once and belong to others
//! afterwards; see [`crate::cluster::apply`].

pub mod config_map;
mod disruption_budget;
mod endpoint_slice;
mod interfaces;
mod last_good;
mod local_time;
mod network_policy;
mod pod;
mod rbac;
mod service;
mod stateful_set;
mod storage;
mod user_files;

use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::api::coordination::v1::Lease;
use k8s_openapi::api::core::v1::{ConfigMap, PersistentVolumeClaim, Service, ServiceAccount};
use k8s_openapi::api::discovery::v1::EndpointSlice;
use k8s_openapi::api::networking::v1::NetworkPolicy;
use k8s_openapi::api::policy::v1::PodDisruptionBudget;
use k8s_openapi::api::rbac::v1::{Role, RoleBinding};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use pbx_crds::metadata::MetadataSpec;
use pbx_crds::names;

pub use self::endpoint_slice::merge_ports;
pub use self::last_good::LastGood;
pub use self::rbac::slice_rules;
use super::validate::{Config, ValidatedCluster};

/// The objects of a cluster that are applied.
#[derive(Clone, Debug)]
pub struct Resources {
    pub service_account: ServiceAccount,
    pub role: Role,
    pub role_binding: RoleBinding,
    /// The sidecars' permission to save the last good configuration.
    pub last_good: LastGood,
    /// Carries heartbeats while their port is blocked; its annotations are the sidecars'.
    pub detour: Lease,
    /// The sidecars' file.
    pub sidecar_config: ConfigMap,
    /// The Service and its slice; `None` in Host mode without `keepService`.
    pub traffic: Option<Traffic>,
    /// In mode Host, the Service for programs.
    pub clients: Option<Service>,
    /// Keeps voluntary disruptions to one pod at a time.
    pub disruption_budget: PodDisruptionBudget,
    /// Closes the ports of pbx-ha, if that is asked for.
    pub network_policy: Option<NetworkPolicy>,
    /// A volume claim for each node, if they are asked for.
    pub claims: Vec<PersistentVolumeClaim>,
    /// `None` while a ConfigMap is missing, so that running pods are left alone.
    pub stateful_set: Option<StatefulSet>,
}

/// The objects that lead to the active node.
#[derive(Clone, Debug)]
pub struct Traffic {
    /// The Service without a selector.
    pub service: Service,
    /// Its one endpoint: ports and metadata only, the endpoints are the sidecars'.
    pub endpoint_slice: EndpointSlice,
}

/// Builds all objects of `cluster`.
pub fn build(cluster: &ValidatedCluster) -> Resources {
    let sidecar_yaml = config_map::sidecar_yaml(cluster);
    let stateful_set = match &cluster.config {
        // The sidecars pick up changes to the user's files themselves; see `sidecar/src/controller/configuration/steps.rs`.
        Config::Present { .. } => {
            let hash = config_map::file_hash(cluster);
            Some(stateful_set::build(cluster, &hash))
        }
        Config::Missing(_) => None,
    };
    Resources {
        service_account: rbac::service_account(cluster),
        role: rbac::role(cluster),
        role_binding: rbac::role_binding(cluster),
        last_good: last_good::build(cluster),
        detour: Lease {
            metadata: metadata(cluster, names::detour(&cluster.name)),
            spec: None,
        },
        sidecar_config: config_map::build(cluster, sidecar_yaml),
        traffic: cluster.has_service.then(|| Traffic {
            service: service::build(cluster),
            endpoint_slice: endpoint_slice::build(cluster),
        }),
        clients: service::for_clients(cluster),
        disruption_budget: disruption_budget::build(cluster),
        network_policy: network_policy::build(cluster),
        claims: storage::claims(cluster),
        stateful_set,
    }
}

/// Metadata of an object called `name`, owned by `cluster`.
pub fn metadata(cluster: &ValidatedCluster, name: String) -> ObjectMeta {
    ObjectMeta {
        name: Some(name),
        namespace: Some(cluster.namespace.clone()),
        labels: Some(names::labels(&cluster.name)),
        owner_references: Some(vec![cluster.owner.clone()]),
        ..ObjectMeta::default()
    }
}

/// Adds the user's labels and annotations to `metadata`. Its own ones stay.
fn with_users(mut metadata: ObjectMeta, users: &MetadataSpec) -> ObjectMeta {
    for (own, added) in [
        (&mut metadata.labels, &users.labels),
        (&mut metadata.annotations, &users.annotations),
    ] {
        for (key, value) in added {
            let entry = own.get_or_insert_default().entry(key.clone());
            entry.or_insert_with(|| value.clone());
        }
    }
    metadata
}

#[cfg(test)]
mod platform_tests;

#[cfg(test)]
mod tests {
    use pbx_crds::pod_parts;

    use super::*;
    use crate::cluster::config_maps::Missing;
    use crate::testing;

    const MINIMAL: &str = "asterisk: {config: {configMap: office-asterisk}}";
    const FULL: &str = "
nodes: 3
asterisk:
  image: registry.example/asterisk:22
  imagePullPolicy: Always
  imagePullSecrets: [{name: registry}]
  config:
    configMap: a
    secrets: [s, t]
    sources:
    - {configMap: phones, folder: pjsip.d}
    - {secret: trunks, items: [{key: provider.conf, path: pjsip.d/provider.conf}]}
  trunks: Untouched
  resources: {requests: {cpu: 1, memory: 256Mi}}
  sidecarResources: {limits: {cpu: 1}}
  seedResources: {limits: {cpu: 1}}
  priorityClassName: telephony
  affinity: {nodeAffinity: {requiredDuringSchedulingIgnoredDuringExecution: {nodeSelectorTerms: [{matchExpressions: [{key: disk, operator: Exists}]}]}}}
  nodeSelector: {disk: ssd}
  tolerations: [{key: pbx, operator: Exists}]
  topologySpreadConstraints: [{maxSkew: 1, topologyKey: zone, whenUnsatisfiable: ScheduleAnyway}]
  env: [{name: TZ, value: Europe/Vienna}]
  volumes: [{name: sounds, persistentVolumeClaim: {claimName: office-sounds}}]
  volumeMounts: [{name: sounds, mountPath: /sounds, readOnly: true}]
  containers:
  - {name: agi, image: registry.example/agi:1, restartPolicy: Always}
  - {name: logs, image: registry.example/logs:1, securityContext: {runAsUser: 1000}, volumeMounts: [{name: asterisk-log, mountPath: /logs, readOnly: true}]}
network:
  service:
    type: LoadBalancer
    annotations: {a: b}
    clusterIP: 10.96.0.50
    loadBalancerIP: 192.0.2.50
    loadBalancerClass: example.com/lb
    ports: [{name: sip, port: 5060, targetPort: 5062, nodePort: 30060}]
failover: {preferredNode: office-1, deadtime: 2s}
doors: {tokenSecret: t, tlsSecret: c, http: {tlsPort: 8443}, haast: {port: 3002}, sysadm: {enabled: true}, droonga: {enabled: true}, ami: {enabled: true, tlsPort: 5039, usersSecret: u}, webrtc: {enabled: true, tlsPort: 8089, paths: [/ari]}}
";

    const FLOATING: &str = "
asterisk: {config: {configMap: a}}
network: {mode: Host, vip: [{address: 192.0.2.50/24, interface: eth0}], fence: {ports: [{port: 5060}]}}
";

    fn yaml(spec: &str) -> String {
        let Resources {
            service_account,
            role,
            role_binding,
            last_good,
            detour,
            sidecar_config,
            traffic,
            disruption_budget,
            clients: _,
            network_policy: _,
            claims: _,
            stateful_set,
        } = build(&testing::validated(spec));
        let (service, endpoint_slice) = traffic
            .map(|traffic| (traffic.service, traffic.endpoint_slice))
            .unzip();
        [
            serde_yaml::to_string(&service_account),
            serde_yaml::to_string(&role),
            serde_yaml::to_string(&role_binding),
            serde_yaml::to_string(&last_good.role),
            serde_yaml::to_string(&last_good.role_binding),
            serde_yaml::to_string(&detour),
            serde_yaml::to_string(&sidecar_config),
            serde_yaml::to_string(&service),
            serde_yaml::to_string(&endpoint_slice),
            serde_yaml::to_string(&disruption_budget),
            serde_yaml::to_string(&stateful_set),
        ]
        .map(Result::unwrap)
        .join("---\n")
    }

    #[test]
    fn the_objects_of_a_minimal_cluster() {
        insta::assert_snapshot!(yaml(MINIMAL));
    }

    #[test]
    fn the_objects_of_a_cluster_with_everything_set() {
        insta::assert_snapshot!(yaml(FULL));
    }

    #[test]
    fn the_objects_of_a_cluster_with_a_floating_address() {
        insta::assert_snapshot!(yaml(FLOATING));
    }

    #[test]
    fn a_missing_config_map_leaves_the_pods_alone() {
        let mut cluster = testing::validated(MINIMAL);
        cluster.config = Config::Missing(Missing::ConfigMap("default/a".into()));
        assert!(build(&cluster).stateful_set.is_none());
    }

    /// The CRD refuses the names and mount paths that pbx-ha uses itself, so it must list them all.
    #[test]
    fn the_pods_own_names_and_paths_are_reserved() {
        for spec in [MINIMAL, FULL, FLOATING] {
            let mut cluster = testing::validated(spec);
            cluster.asterisk.volumes.clear();
            cluster.asterisk.volume_mounts.clear();
            cluster.asterisk.containers.clear();
            let template = build(&cluster).stateful_set.unwrap().spec.unwrap().template;
            let pod = template.spec.unwrap();
            for volume in pod.volumes.unwrap() {
                let name = volume.name.as_str();
                let is_listed =
                    pod_parts::is_private_volume(name) || pod_parts::SHARED_VOLUMES.contains(&name);
                assert!(is_listed, "volume {name}");
            }
            let asterisk = pod.containers[0].clone();
            for mount in asterisk.volume_mounts.unwrap() {
                let path = mount.mount_path.as_str();
                assert!(pod_parts::MOUNT_PATHS.contains(&path), "mount {path}");
            }
            for container in pod.init_containers.unwrap().iter().chain(&pod.containers) {
                let name = container.name.as_str();
                assert!(pod_parts::CONTAINERS.contains(&name), "container {name}");
            }
        }
    }

    /// The pods of earlier releases would refuse the field in their file.
    #[test]
    fn rules_for_loopback_change_the_pods_and_not_the_sidecars_file() {
        let spec = format!("doors: {{addressRules: Loopback}}\n{MINIMAL}");
        let [usual, changed] = [MINIMAL, &spec].map(|it| build(&testing::validated(it)));
        assert_eq!(usual.sidecar_config, changed.sidecar_config);
        let pods = serde_yaml::to_string(&changed.stateful_set).unwrap();
        assert!(pods.contains(names::LOOPBACK_RULES_VARIABLE), "{pods}");
    }

    #[test]
    fn another_node_does_not_change_the_pods_of_the_others() {
        let template = |nodes: &str| {
            let cluster = testing::validated(&format!("nodes: {nodes}\n{MINIMAL}"));
            build(&cluster).stateful_set.unwrap().spec.unwrap().template
        };
        assert_eq!(template("2"), template("3"));
    }

    #[test]
    fn a_change_of_the_sidecars_file_rolls_the_pods_and_one_of_the_users_files_does_not() {
        let annotation = |cluster: &ValidatedCluster| {
            let template = build(cluster).stateful_set.unwrap().spec.unwrap().template;
            template.metadata.unwrap().annotations.unwrap()[names::CONFIG_HASH_ANNOTATION].clone()
        };
        let cluster = testing::validated(MINIMAL);
        let mut changed_files = cluster.clone();
        changed_files.config = Config::Present {
            hash: "other".into(),
        };
        let mut changed_timing = cluster.clone();
        changed_timing.failover.deadtime = pbx_crds::ShortDuration::from_millis(2000);
        let mut changed_port = cluster.clone();
        changed_port.service.ports[0].target_port = Some(5070);
        assert_eq!(annotation(&cluster), annotation(&changed_files));
        assert_eq!(annotation(&cluster), annotation(&changed_port));
        assert_ne!(annotation(&cluster), annotation(&changed_timing));
    }
}
