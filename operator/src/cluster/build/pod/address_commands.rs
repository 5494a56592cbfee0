//! What `network.commands` adds to the pod: a container of the user's image, which alone has the credentials, and a socket that only it and the
//! sidecar have.
//!
//! The container is an ordinary one. As a native sidecar it would keep Asterisk from starting while its image or a Secret is missing.

use k8s_openapi::api::core::v1::{Container, EnvVar, PodSpec, VolumeMount};
use pbx_crds::address_commands::{CONTAINER, CommandsContainerSpec};

use super::{ValidatedCluster, containers, non_empty, resources, volumes};
use crate::cluster::build::config_map;
use crate::cluster::commands_names::{HOME_VOLUME, SOCKET_DIR, SOCKET_VOLUME};

/// CLIs keep their caches in HOME, and temporary files here.
const HOME: &str = "/tmp";
/// The webhook of EKS gives a ServiceAccount's AWS identity to all containers but those that this annotation names.
const EKS_SKIP_CONTAINERS: &str = "eks.amazonaws.com/skip-containers";

/// Adds the container and its volumes, if the cluster has commands.
pub fn add(cluster: &ValidatedCluster, mut pod: PodSpec) -> PodSpec {
    let Some(spec) = &cluster.commands_container else {
        return pod;
    };
    pod.containers.push(container(spec));
    pod.volumes.get_or_insert_default().extend([
        volumes::in_memory(SOCKET_VOLUME, 1),
        volumes::empty_dir(HOME_VOLUME),
    ]);
    let init_containers = pod.init_containers.iter_mut().flatten();
    for sidecar in init_containers.filter(|one| one.name == "sidecar") {
        sidecar.lifecycle = Some(containers::install("/usr/bin/pbx-sidecar"));
        let mounts = sidecar.volume_mounts.get_or_insert_default();
        mounts.push(volumes::read_only(SOCKET_VOLUME, SOCKET_DIR));
    }
    pod
}

/// The annotation that keeps a cloud's identity out of the other containers, unless the user has set it.
pub fn annotation(cluster: &ValidatedCluster) -> Option<(String, String)> {
    cluster.commands_container.as_ref()?;
    let users = cluster
        .asterisk
        .containers
        .iter()
        .map(|one| one.name.as_str());
    let others = pbx_crds::pod_parts::CONTAINERS.into_iter().chain(users);
    let annotations = &cluster.asterisk.pod_metadata.annotations;
    (!annotations.contains_key(EKS_SKIP_CONTAINERS)).then(|| {
        (
            EKS_SKIP_CONTAINERS.into(),
            others.collect::<Vec<_>>().join(","),
        )
    })
}

fn container(spec: &CommandsContainerSpec) -> Container {
    let home = EnvVar {
        name: "HOME".into(),
        value: Some(HOME.into()),
        value_from: None,
    };
    let ours = containers::downward_env().into_iter().chain([home]);
    let ours = ours.filter(|ours| spec.env.iter().all(|users| users.name != ours.name));
    let mounts = [
        volumes::bin(true),
        VolumeMount {
            sub_path: Some(config_map::FILE.into()),
            ..volumes::read_only("sidecar-config", volumes::SIDECAR_FILE)
        },
        volumes::mount(SOCKET_VOLUME, SOCKET_DIR),
        volumes::mount(HOME_VOLUME, HOME),
    ];
    Container {
        name: CONTAINER.into(),
        image: Some(spec.image.clone()),
        image_pull_policy: Some(spec.image_pull_policy.as_str().into()),
        // The guard reaps the orphans of killed commands.
        command: Some(containers::to_strings(&[
            containers::GUARD,
            "sidecar",
            "--",
            "/pbx-ha/bin/pbx-sidecar",
            "commands",
            "--config",
            volumes::SIDECAR_FILE,
        ])),
        env: Some(ours.chain(spec.env.clone()).collect()),
        env_from: non_empty(&spec.env_from),
        resources: Some(resources::commands(spec.resources.as_ref())),
        volume_mounts: Some([&mounts[..], &spec.volume_mounts].concat()),
        security_context: Some(containers::restricted()),
        ..Container::default()
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::cluster::build::pod;
    use crate::cluster::commands_names::SOCKET;
    use crate::testing;

    const SPEC: &str = "
asterisk:
  config: {configMap: a}
  volumes: [{name: key-file, secret: {secretName: cloud}}]
  containers: [{name: agi, image: agi}]
network:
  mode: Host
  fence: {ports: [{port: 5060}]}
  commands:
    check: [cli, where]
    take: [cli, move]
    container:
      image: vendor/cli
      env: [{name: HOME, value: /key}]
      envFrom: [{secretRef: {name: cloud}}]
      volumeMounts: [{name: key-file, mountPath: /key}]
";

    #[test]
    fn credentials_reach_one_container_and_its_socket_only_the_sidecar() {
        let cluster = testing::validated(SPEC);
        let pod = pod::build(&cluster);
        let with = |text: &str| -> Vec<&str> {
            let all = pod.init_containers.iter().flatten().chain(&pod.containers);
            let found = all.filter(|one| json!(one).to_string().contains(text));
            found.map(|one| one.name.as_str()).collect()
        };
        assert_eq!(with("secretRef"), [CONTAINER]);
        assert_eq!(with("key-file"), [CONTAINER]);
        assert_eq!(with(SOCKET_DIR), ["sidecar", CONTAINER]);
        assert_eq!(with("heartbeat-key"), ["sidecar"]);
        let commands = json!(pod.containers.last()).to_string();
        assert_eq!(commands.matches("\"HOME\"").count(), 1);
        assert_eq!(annotation(&cluster).unwrap().1, "asterisk,seed,sidecar,agi");
        assert!(config_map::sidecar_yaml(&cluster).contains(SOCKET));
    }
}
