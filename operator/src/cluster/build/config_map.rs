//! The ConfigMap with the sidecars' file, and its hash, which rolls the pods when it changes.

use k8s_openapi::ByteString;
use k8s_openapi::api::core::v1::ConfigMap;
use pbx_crds::cluster::{FailoverSpec, PortSpec, ServiceSpec};
use pbx_crds::health::HealthSpec;
use pbx_crds::names;
use pbx_crds::sidecar_config::{
    AsteriskConfig, EndpointSliceConfig, HeartbeatConfig, KubernetesConfig, PeerConfig,
    SidecarConfig,
};
use pbx_crds::switchover::{DrillSpec, FailoverMode, SwitchoverSpec};
use sha2::{Digest, Sha256};

use super::{ValidatedCluster, interfaces, local_time, metadata, user_files};
use crate::cluster::dereference::short_hex;

/// Entry of the ConfigMap, and name of the file in the pod.
pub const FILE: &str = "sidecar.yaml";
/// Where the heartbeat key is mounted, in the sidecar only.
pub const KEY_DIR: &str = "/etc/pbx-ha/key";

/// The ConfigMap around `sidecar_yaml`.
pub fn build(cluster: &ValidatedCluster, sidecar_yaml: String) -> ConfigMap {
    ConfigMap {
        metadata: metadata(cluster, names::sidecar_config_map(&cluster.name)),
        data: Some([(FILE.to_owned(), sidecar_yaml)].into()),
        // Also for UTC: a pod from before the zone was taken out still mounts it when its container restarts.
        binary_data: Some(
            [(
                local_time::FILE.to_owned(),
                ByteString(local_time::file(&cluster.time_zone)),
            )]
            .into(),
        ),
        ..ConfigMap::default()
    }
}

/// The sidecars' file: the same for all nodes.
pub fn sidecar_yaml(cluster: &ValidatedCluster) -> String {
    serde_yaml::to_string(&sidecar_config(cluster))
        .expect("a sidecar's file holds texts, numbers and lists only")
}

/// Hash of the sidecars' file. It excludes the node list: running sidecars learn the count from the seat map, so scaling replaces no other pod. It
/// also excludes the Service's ports, which sidecars read from the resource. The default ports are hashed in their place, so that most clusters keep
/// the hash from releases that included the ports.
pub fn file_hash(cluster: &ValidatedCluster) -> String {
    let mut config = sidecar_config(cluster);
    config.nodes.clear();
    let kubernetes = config.kubernetes.as_mut();
    if let Some(slice) = kubernetes.and_then(|kubernetes| kubernetes.endpoint_slice.as_mut()) {
        slice.ports = with_target_ports(&ServiceSpec::default().ports);
    }
    let rest = serde_yaml::to_string(&config)
        .expect("a sidecar's file holds texts, numbers and lists only");
    short_hex(&Sha256::digest(rest))
}

fn sidecar_config(cluster: &ValidatedCluster) -> SidecarConfig {
    let nodes = (0..cluster.nodes).map(|seat| PeerConfig {
        name: names::pod(&cluster.name, seat),
        address: None,
        addresses: Vec::new(),
    });
    SidecarConfig {
        cluster: cluster.name.clone(),
        node: None,
        nodes: nodes.collect(),
        heartbeat: HeartbeatConfig {
            listen: Some(([0, 0, 0, 0], names::HEARTBEAT_PORT).into()),
            key_file: format!("{KEY_DIR}/key").into(),
        },
        // Settings that a sidecar watches in the resource stay out of its file, because changing the file rolls the pods.
        failover: FailoverSpec {
            mode: FailoverMode::default(),
            switchover: SwitchoverSpec::default(),
            ..cluster.failover.clone()
        },
        calls: cluster.calls.clone(),
        health: HealthSpec::default(),
        // A pod gets it by `TIME_ZONE_VARIABLE`.
        time_zone: None,
        drills: DrillSpec::default(),
        backups: None,
        hooks: Vec::new(),
        paused: false,
        vote_only: false,
        http: ([0, 0, 0, 0], names::HTTP_PORT).into(),
        doors: interfaces::config(&cluster.doors),
        services: Vec::new(),
        asterisk: AsteriskConfig {
            user_dirs: user_files::all(&cluster.asterisk.config)
                .into_iter()
                .map(|files| files.root)
                .collect(),
            ..AsteriskConfig::of(&cluster.asterisk)
        },
        record_dir: "/run/pbx-ha/record".into(),
        network: cluster.vip_config.clone(),
        node_values: cluster.node_values.clone(),
        kubernetes: Some(KubernetesConfig {
            namespace: cluster.namespace.clone(),
            lease: names::lease(&cluster.name),
            endpoint_slice: cluster.has_service.then(|| EndpointSliceConfig {
                name: names::endpoint_slice(&cluster.name),
                ports: with_target_ports(&cluster.service.ports),
            }),
            kubeconfig: None,
        }),
    }
}

/// The ports as the sidecars need them: with explicit target ports, and without node ports.
fn with_target_ports(ports: &[PortSpec]) -> Vec<PortSpec> {
    ports
        .iter()
        .map(|port| PortSpec {
            target_port: Some(port.target_port.unwrap_or(port.port)),
            node_port: None,
            ..port.clone()
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use std::path::PathBuf;

    use super::*;
    use crate::testing;

    #[test]
    fn the_sidecar_reads_what_is_written_here() {
        let cluster = testing::validated("asterisk: {config: {configMap: a, secrets: [s]}}");
        let read: SidecarConfig = serde_yaml::from_str(&sidecar_yaml(&cluster)).unwrap();
        assert_eq!(read, sidecar_config(&cluster));
        assert_eq!(
            read.asterisk.user_dirs,
            ["/etc/pbx-ha/user/config", "/etc/pbx-ha/user/secret-0"].map(PathBuf::from)
        );
    }
}
