//! Volumes and where they are mounted. Token, heartbeat key and the user's files reach the sidecar alone.

use std::path::Path;

use k8s_openapi::api::core::v1::{
    ConfigMapProjection, ConfigMapVolumeSource, DownwardAPIProjection, DownwardAPIVolumeFile,
    EmptyDirVolumeSource, KeyToPath, ObjectFieldSelector, PersistentVolumeClaimVolumeSource,
    ProjectedVolumeSource, SecretVolumeSource, ServiceAccountTokenProjection, Volume, VolumeMount,
    VolumeProjection,
};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use pbx_crds::backups::{CLAIM_MOUNTS, SECRET_MOUNTS};
use pbx_crds::{copied_folders, last_good, names};

use super::ValidatedCluster;
use crate::cluster::build::{config_map, interfaces, local_time, user_files};

/// The sidecar's file.
pub const SIDECAR_FILE: &str = "/etc/pbx-ha/sidecar.yaml";
/// Where the seeding container sees what is later /var/lib/asterisk.
pub const SEED_DIR: &str = "/seed/lib";
/// Becomes /var/lib/asterisk.
pub const LIB_VOLUME: &str = "asterisk-lib";
/// Becomes /var/spool/asterisk.
pub const SPOOL_VOLUME: &str = "asterisk-spool";
const SPOOL_DIR: &str = "/var/spool/asterisk";
const LIB_DIR: &str = "/var/lib/asterisk";
/// Becomes /var/log/asterisk, where Asterisk also keeps call records in SQLite.
pub const LOG_VOLUME: &str = "asterisk-log";
const LOG_DIR: &str = "/var/log/asterisk";
const TOKEN_DIR: &str = "/var/run/secrets/kubernetes.io/serviceaccount";
const LAST_GOOD_VOLUME: &str = "last-good";
/// For the record, the newest flight recordings (8 MiB while one is written), the journal of calls (10 MiB at most) and the queue of AMI actions.
const RUN_MIB: u32 = 32;
/// For the snapshots of the configuration: three, each with a copy for the active and one for the standbys. A copy has 16 MiB at most,
/// and each of its 1,000 files may leave a page half empty.
const CONFIG_MIB: u32 = 3 * 2 * (16 + 4);
/// Total size of the in-memory volumes that the sidecar fills, on top of its process memory.
pub const SIDECAR_MIB: u32 = RUN_MIB + CONFIG_MIB;

/// All volumes of the pod.
pub fn all(cluster: &ValidatedCluster) -> Vec<Volume> {
    let mut volumes = vec![
        empty_dir("bin"),
        in_memory("run", RUN_MIB),
        // Separate from the record's volume: a full configuration volume must not keep a node from voting.
        in_memory("config", CONFIG_MIB),
        empty_dir("defaults"),
        in_memory("run-asterisk", 1),
        empty_dir(LIB_VOLUME),
        empty_dir(LOG_VOLUME),
        empty_dir(SPOOL_VOLUME),
        empty_dir("tmp"),
        sidecar_file(cluster),
        secret("heartbeat-key", names::heartbeat_secret(&cluster.name)),
        last_good_configuration(cluster),
        token(),
    ];
    volumes.extend(
        user_files::all(&cluster.asterisk.config)
            .into_iter()
            .map(|files| files.volume),
    );
    let doors = interfaces::secrets(&cluster.doors);
    volumes.extend(doors.map(|interface| secret(interface.volume, interface.name.clone())));
    volumes.extend(backups(cluster).map(|(volume, _)| volume));
    volumes.extend(cluster.asterisk.volumes.iter().cloned());
    volumes
}

/// The guard's folder.
pub fn bin(is_read_only: bool) -> VolumeMount {
    if is_read_only {
        read_only("bin", "/pbx-ha/bin")
    } else {
        mount("bin", "/pbx-ha/bin")
    }
}

pub fn seed_mounts() -> Vec<VolumeMount> {
    vec![
        bin(true),
        mount("defaults", "/run/pbx-ha/defaults"),
        mount(LIB_VOLUME, SEED_DIR),
    ]
}

pub fn asterisk_mounts() -> Vec<VolumeMount> {
    vec![
        bin(true),
        mount("run", "/run/pbx-ha"),
        mount("config", "/run/pbx-ha/config"),
        mount("run-asterisk", "/run/asterisk"),
        mount(LIB_VOLUME, LIB_DIR),
        mount(LOG_VOLUME, LOG_DIR),
        mount(SPOOL_VOLUME, SPOOL_DIR),
        mount("tmp", "/tmp"),
        // Asterisk passes the output of `#exec` through a file in /var/tmp.
        mount("tmp", "/var/tmp"),
    ]
}

/// Asterisk's zone, if the spec names one.
pub fn local_time(cluster: &ValidatedCluster) -> Option<VolumeMount> {
    cluster.time_zone_name.as_ref().map(|_| VolumeMount {
        sub_path: Some(local_time::FILE.into()),
        ..read_only("sidecar-config", local_time::PATH)
    })
}

/// The sidecar's file is a subPath mount: a running pod keeps the version it started with, and a new file rolls the pods.
pub fn sidecar_mounts(cluster: &ValidatedCluster) -> Vec<VolumeMount> {
    let mut mounts = vec![
        bin(false),
        mount("run", "/run/pbx-ha"),
        // These paths are unchanged from when they were folders of the `run` volume, so the same sidecar file works when an older pod's sidecar restarts.
        mount("config", "/run/pbx-ha/config"),
        read_only("defaults", "/run/pbx-ha/defaults"),
        VolumeMount {
            sub_path: Some(config_map::FILE.into()),
            ..read_only("sidecar-config", SIDECAR_FILE)
        },
        read_only("heartbeat-key", config_map::KEY_DIR),
        read_only(LAST_GOOD_VOLUME, last_good::DIR),
        read_only("token", TOKEN_DIR),
    ];
    // Voicemail, recordings and sounds are replicated in these folders.
    mounts.push(mount(SPOOL_VOLUME, SPOOL_DIR));
    mounts.push(mount(LIB_VOLUME, LIB_DIR));
    mounts.extend(user_mounts_of_copied_folders(cluster));
    // Call records are collected from here.
    mounts.push(mount(LOG_VOLUME, LOG_DIR));
    mounts.extend(user_mounts_of_own_logs(cluster));
    mounts.extend(
        user_files::all(&cluster.asterisk.config)
            .into_iter()
            .map(|files| files.mount),
    );
    // Whole folders: the files in them change with the Secret.
    let doors = interfaces::secrets(&cluster.doors);
    mounts.extend(doors.map(|interface| read_only(interface.volume, interface.dir)));
    mounts.extend(backups(cluster).map(|(_, mount)| mount));
    mounts
}

/// The Secret and the claim of backups. Their volumes' names have prefixes that users have never been allowed.
fn backups(cluster: &ValidatedCluster) -> impl Iterator<Item = (Volume, VolumeMount)> {
    // A missing Secret fails the backups, and stops no pod.
    let credentials = cluster.backups.secret.as_ref().map(|name| {
        let volume = optional_secret("user-secret-backups", name.clone());
        let mount = read_only(&volume.name, &format!("{SECRET_MOUNTS}/{name}"));
        (volume, mount)
    });
    let archives = cluster.backups.claim.as_ref().map(|name| {
        let volume = Volume {
            name: "user-source-backups".into(),
            persistent_volume_claim: Some(PersistentVolumeClaimVolumeSource {
                claim_name: name.clone(),
                read_only: None,
            }),
            ..Volume::default()
        };
        let mount = mount(&volume.name, &format!("{CLAIM_MOUNTS}/{name}"));
        (volume, mount)
    });
    credentials.into_iter().chain(archives)
}

/// The sidecar sees these as Asterisk does: it notices a shared claim, removes a dead Asterisk's locks there, and puts voicemail into backups.
fn user_mounts_of_copied_folders(cluster: &ValidatedCluster) -> impl Iterator<Item = VolumeMount> {
    let is_copied = |mount: &&VolumeMount| {
        let named = cluster.asterisk.copied_folders.iter().map(String::as_str);
        let mut copied = named
            .chain(copied_folders::ALWAYS)
            .chain([copied_folders::VOICEMAIL]);
        // The kubelet mounts these read-only, whatever the mount says.
        let is_from_api = cluster.asterisk.volumes.iter().any(|volume| {
            volume.name == mount.name
                && (volume.config_map.is_some()
                    || volume.secret.is_some()
                    || volume.projected.is_some()
                    || volume.downward_api.is_some())
        });
        // The variables of a subPathExpr are those of Asterisk's container.
        mount.read_only != Some(true)
            && !is_from_api
            && mount.sub_path_expr.is_none()
            && copied.any(|folder| folder == mount.mount_path.trim_end_matches('/'))
    };
    cluster
        .asterisk
        .volume_mounts
        .iter()
        .filter(is_copied)
        .cloned()
}

/// Volumes below the log folder that no other pod has. From a shared one every node would collect the same records.
fn user_mounts_of_own_logs(cluster: &ValidatedCluster) -> impl Iterator<Item = VolumeMount> {
    let is_own_log = |mount: &&VolumeMount| {
        let mut volumes = cluster.asterisk.volumes.iter();
        Path::new(&mount.mount_path).starts_with(LOG_DIR)
            && mount.sub_path_expr.is_none()
            && volumes.any(|volume| {
                volume.name == mount.name
                    && (volume.empty_dir.is_some() || volume.ephemeral.is_some())
            })
    };
    cluster
        .asterisk
        .volume_mounts
        .iter()
        .filter(is_own_log)
        .cloned()
}

pub fn mount(name: &str, path: &str) -> VolumeMount {
    VolumeMount {
        name: name.into(),
        mount_path: path.into(),
        ..VolumeMount::default()
    }
}

pub fn read_only(name: &str, path: &str) -> VolumeMount {
    VolumeMount {
        read_only: Some(true),
        ..mount(name, path)
    }
}

pub fn empty_dir(name: &str) -> Volume {
    Volume {
        name: name.into(),
        empty_dir: Some(EmptyDirVolumeSource::default()),
        ..Volume::default()
    }
}

/// In memory: the record must be gone after a power loss, no disk may delay a vote, and Secrets are among the snapshots.
pub fn in_memory(name: &str, mib: u32) -> Volume {
    Volume {
        name: name.into(),
        empty_dir: Some(EmptyDirVolumeSource {
            medium: Some("Memory".into()),
            size_limit: Some(Quantity(format!("{mib}Mi"))),
        }),
        ..Volume::default()
    }
}

fn sidecar_file(cluster: &ValidatedCluster) -> Volume {
    Volume {
        name: "sidecar-config".into(),
        config_map: Some(ConfigMapVolumeSource {
            name: names::sidecar_config_map(&cluster.name),
            ..ConfigMapVolumeSource::default()
        }),
        ..Volume::default()
    }
}

fn secret(volume: &str, name: String) -> Volume {
    Volume {
        name: volume.into(),
        secret: Some(SecretVolumeSource {
            secret_name: Some(name),
            ..SecretVolumeSource::default()
        }),
        ..Volume::default()
    }
}

/// Optional, so that no pod waits for the Secret: it is needed only when all pods were lost and the user's files are refused.
fn last_good_configuration(cluster: &ValidatedCluster) -> Volume {
    optional_secret(LAST_GOOD_VOLUME, last_good::name(&cluster.name))
}

fn optional_secret(volume: &str, name: String) -> Volume {
    let mut volume = secret(volume, name);
    if let Some(source) = &mut volume.secret {
        source.optional = Some(true);
    }
    volume
}

/// The service account volume that kubelet would mount into every container; here only the sidecar gets it.
fn token() -> Volume {
    let token = VolumeProjection {
        service_account_token: Some(ServiceAccountTokenProjection {
            path: "token".into(),
            expiration_seconds: Some(3607),
            audience: None,
        }),
        ..VolumeProjection::default()
    };
    let authority = VolumeProjection {
        config_map: Some(ConfigMapProjection {
            name: "kube-root-ca.crt".into(),
            items: Some(vec![KeyToPath {
                key: "ca.crt".into(),
                path: "ca.crt".into(),
                mode: None,
            }]),
            optional: None,
        }),
        ..VolumeProjection::default()
    };
    let namespace = VolumeProjection {
        downward_api: Some(DownwardAPIProjection {
            items: Some(vec![DownwardAPIVolumeFile {
                path: "namespace".into(),
                field_ref: Some(ObjectFieldSelector {
                    field_path: "metadata.namespace".into(),
                    api_version: Some("v1".into()),
                }),
                ..DownwardAPIVolumeFile::default()
            }]),
        }),
        ..VolumeProjection::default()
    };
    Volume {
        name: "token".into(),
        projected: Some(ProjectedVolumeSource {
            sources: Some(vec![token, authority, namespace]),
            default_mode: None,
        }),
        ..Volume::default()
    }
}
