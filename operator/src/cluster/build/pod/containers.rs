//! The containers, in start order: sidecar (keeps running, and installs the guard for the others), seed, asterisk. Each further init container would
//! add a second to every start: kubelet checks once a second whether the previous one has ended.

use k8s_openapi::api::core::v1::{
    Capabilities, Container, ContainerPort, EnvVar, EnvVarSource, ExecAction, HTTPGetAction,
    Lifecycle, LifecycleHandler, ObjectFieldSelector, Probe, SecurityContext,
};
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
use pbx_crds::doors::AddressRules;
use pbx_crds::names;

use super::{ValidatedCluster, grace_seconds, non_empty, resources, security, volumes};
use crate::cluster::build::interfaces;

pub const GUARD: &str = "/pbx-ha/bin/pbx-guard";
/// An environment variable of the guard; see its `seed/`.
const SEED_ALL_VARIABLE: &str = "PBXHA_SEED_ALL";

/// Copies the image's files from the folders that volumes will hide. Under another user than the image's own it fails on a file that it may not
/// read: Asterisk would run without it. Otherwise the sidecar reports such a file.
pub fn seed(cluster: &ValidatedCluster) -> Container {
    let seed_all = EnvVar {
        name: SEED_ALL_VARIABLE.into(),
        value: Some("true".into()),
        value_from: None,
    };
    Container {
        name: "seed".into(),
        env: cluster
            .asterisk
            .pod_security_context
            .is_some()
            .then(|| vec![seed_all]),
        command: Some(to_strings(&[
            GUARD,
            "seed",
            "/etc/asterisk",
            "/run/pbx-ha/defaults",
            "/var/lib/asterisk",
            volumes::SEED_DIR,
        ])),
        volume_mounts: Some(volumes::seed_mounts()),
        resources: Some(resources::seed(cluster)),
        ..asterisk_image(cluster)
    }
}

/// The sidecar: an init container that runs on, so that it starts before Asterisk and ends after it.
pub fn sidecar(cluster: &ValidatedCluster) -> Container {
    Container {
        name: "sidecar".into(),
        restart_policy: Some("Always".into()),
        command: Some(to_strings(&[
            "/usr/bin/pbx-guard",
            "sidecar",
            "--",
            "/usr/bin/pbx-sidecar",
            "run",
            "--config",
            volumes::SIDECAR_FILE,
        ])),
        env: Some(
            downward_env()
                .into_iter()
                .chain(asterisk_user(cluster))
                .chain(loopback_rules(cluster))
                .chain(time_zone(cluster))
                .collect(),
        ),
        ports: Some(ports(cluster)),
        lifecycle: Some(install("/usr/bin/pbx-guard")),
        readiness_probe: Some(probe("/readyz", 10, 1)),
        liveness_probe: Some(liveness_probe()),
        resources: Some(resources::sidecar(cluster)),
        volume_mounts: Some(volumes::sidecar_mounts(cluster)),
        security_context: Some(if cluster.vip_config.is_some() {
            with_network_capabilities()
        } else {
            restricted()
        }),
        ..sidecar_image(cluster)
    }
}

/// Puts `program` and the guard where the containers of other images find them, so that any image will do. Kubelet starts no further container
/// before this is done.
pub fn install(program: &str) -> Lifecycle {
    Lifecycle {
        post_start: Some(LifecycleHandler {
            exec: Some(ExecAction {
                command: Some(to_strings(&[program, "install", "/pbx-ha/bin"])),
            }),
            ..LifecycleHandler::default()
        }),
        ..Lifecycle::default()
    }
}

/// Asterisk, under the guard as PID 1.
pub fn asterisk(cluster: &ValidatedCluster) -> Container {
    Container {
        name: "asterisk".into(),
        command: Some(to_strings(&[
            GUARD,
            "pbx",
            "--socket",
            "/run/pbx-ha/guard.sock",
            "--grace",
            &grace_seconds(cluster).to_string(),
            "--",
            "asterisk",
            "-f",
            "-C",
            "/run/pbx-ha/config/current/asterisk.conf",
            // No colour codes in the log.
            "-n",
        ])),
        env: non_empty(&cluster.asterisk.env),
        resources: Some(resources::asterisk(cluster)),
        volume_mounts: Some(
            volumes::asterisk_mounts()
                .into_iter()
                .chain(volumes::local_time(cluster))
                .chain(cluster.asterisk.volume_mounts.clone())
                .collect(),
        ),
        ..asterisk_image(cluster)
    }
}

/// The user's containers that start before Asterisk and end after it: Kubernetes has those among the init containers.
pub fn user_sidecars(cluster: &ValidatedCluster) -> impl Iterator<Item = Container> {
    select_user_containers(cluster, true)
}

/// The user's other containers, which get SIGTERM together with Asterisk's container, and do not wait for its calls.
pub fn user_containers(cluster: &ValidatedCluster) -> impl Iterator<Item = Container> {
    select_user_containers(cluster, false)
}

fn select_user_containers(
    cluster: &ValidatedCluster,
    is_native_sidecar: bool,
) -> impl Iterator<Item = Container> {
    let selected = cluster.asterisk.containers.iter().cloned();
    let selected =
        selected.filter(move |container| container.restart_policy.is_some() == is_native_sidecar);
    selected.map(|container| Container {
        security_context: container.security_context.or_else(|| Some(unprivileged())),
        ..container
    })
}

fn sidecar_image(cluster: &ValidatedCluster) -> Container {
    Container {
        image: Some(cluster.sidecar_image.clone()),
        image_pull_policy: Some(cluster.sidecar_pull_policy.clone()),
        ..Container::default()
    }
}

fn asterisk_image(cluster: &ValidatedCluster) -> Container {
    Container {
        image: Some(cluster.asterisk_image.clone()),
        image_pull_policy: Some(cluster.asterisk.image_pull_policy.as_str().into()),
        security_context: Some(restricted()),
        ..Container::default()
    }
}

pub fn restricted() -> SecurityContext {
    SecurityContext {
        read_only_root_filesystem: Some(true),
        ..unprivileged()
    }
}

/// The container settings that Pod Security `restricted` requires in addition to the pod's.
fn unprivileged() -> SecurityContext {
    SecurityContext {
        allow_privilege_escalation: Some(false),
        capabilities: Some(Capabilities {
            drop: Some(vec!["ALL".into()]),
            add: None,
        }),
        ..SecurityContext::default()
    }
}

/// Floating addresses and their fence need `NET_ADMIN`, their announcements `NET_RAW`. Kubernetes gives capabilities only to root. With all other
/// capabilities dropped, root has no more access to the pod's files than their group has; `SETUID` is for [`asterisk_user`].
fn with_network_capabilities() -> SecurityContext {
    SecurityContext {
        capabilities: Some(Capabilities {
            drop: Some(vec!["ALL".into()]),
            add: Some(to_strings(&["NET_ADMIN", "NET_RAW", "SETUID"])),
        }),
        run_as_user: Some(0),
        run_as_non_root: Some(false),
        ..restricted()
    }
}

fn time_zone(cluster: &ValidatedCluster) -> Option<EnvVar> {
    Some(EnvVar {
        name: names::TIME_ZONE_VARIABLE.into(),
        value: Some(cluster.time_zone_name.clone()?),
        value_from: None,
    })
}

fn loopback_rules(cluster: &ValidatedCluster) -> Option<EnvVar> {
    (cluster.doors.address_rules == AddressRules::Loopback).then(|| EnvVar {
        name: names::LOOPBACK_RULES_VARIABLE.into(),
        value: Some(true.to_string()),
        value_from: None,
    })
}

/// With floating addresses the sidecar is root without access to Asterisk's files, so the threads that replicate them switch to Asterisk's user.
fn asterisk_user(cluster: &ValidatedCluster) -> Option<EnvVar> {
    cluster.vip_config.as_ref()?;
    Some(EnvVar {
        name: names::ASTERISK_UID_VARIABLE.into(),
        value: Some(security::context(cluster).run_as_user?.to_string()),
        value_from: None,
    })
}

pub fn downward_env() -> Vec<EnvVar> {
    [
        ("POD_NAME", "metadata.name"),
        ("POD_UID", "metadata.uid"),
        ("POD_IP", "status.podIP"),
        ("POD_IPS", "status.podIPs"),
        ("POD_NAMESPACE", "metadata.namespace"),
        ("NODE_NAME", "spec.nodeName"),
    ]
    .into_iter()
    .map(|(name, path)| EnvVar {
        name: name.into(),
        value_from: Some(EnvVarSource {
            field_ref: Some(ObjectFieldSelector {
                field_path: path.into(),
                api_version: Some("v1".into()),
            }),
            ..EnvVarSource::default()
        }),
        ..EnvVar::default()
    })
    .collect()
}

/// Kills a hung sidecar within a minute. The pod's grace period, which can be hours for draining calls, does not apply: a hung sidecar cannot hand over.
fn liveness_probe() -> Probe {
    Probe {
        timeout_seconds: Some(5),
        termination_grace_period_seconds: Some(5),
        ..probe("/healthz", 10, 3)
    }
}

fn probe(path: &str, period_seconds: i32, failure_threshold: i32) -> Probe {
    Probe {
        http_get: Some(HTTPGetAction {
            path: Some(path.into()),
            port: IntOrString::String("http".into()),
            ..HTTPGetAction::default()
        }),
        period_seconds: Some(period_seconds),
        failure_threshold: Some(failure_threshold),
        ..Probe::default()
    }
}

fn port(name: &str, number: u16, protocol: &str) -> ContainerPort {
    ContainerPort {
        name: Some(name.into()),
        container_port: number.into(),
        protocol: Some(protocol.into()),
        ..ContainerPort::default()
    }
}

fn ports(cluster: &ValidatedCluster) -> Vec<ContainerPort> {
    let mut ports = vec![
        port("http", names::HTTP_PORT, "TCP"),
        port("heartbeat", names::HEARTBEAT_PORT, "UDP"),
        port("peers", names::HEARTBEAT_PORT, "TCP"),
    ];
    let interface_ports = interfaces::ports(&cluster.doors);
    ports.extend(interface_ports.map(|(name, number)| port(name, number, "TCP")));
    ports
}

pub fn to_strings(command: &[&str]) -> Vec<String> {
    command.iter().map(|word| (*word).to_owned()).collect()
}
