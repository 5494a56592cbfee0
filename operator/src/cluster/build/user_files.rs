//! The user's ConfigMaps and Secrets: a volume and a folder in the sidecar for each, in the order in which the sidecar lays them over one another.

use std::path::PathBuf;

use k8s_openapi::api::core::v1::{
    ConfigMapVolumeSource, KeyToPath, SecretVolumeSource, Volume, VolumeMount,
};
use pbx_crds::files::{ConfigSource, FileSource};

/// Where the user's files are mounted, in the sidecar only.
const USER_DIR: &str = "/etc/pbx-ha/user";

/// A ConfigMap or Secret of the user.
pub struct UserFiles {
    /// The volume with its entries.
    pub volume: Volume,
    /// The mount in the sidecar's container.
    pub mount: VolumeMount,
    /// The folder that the sidecar treats as /etc/asterisk: the mount point or an ancestor of it.
    pub root: PathBuf,
}

/// All of `files`; a later one wins.
pub fn all(files: &ConfigSource) -> Vec<UserFiles> {
    files
        .layers()
        .into_iter()
        .map(|(name, source)| mounted(&name, &source))
        .collect()
}

/// Items with a path create their folders inside the volume. `folder` becomes part of the mount path instead, because only kubelet knows a Secret's
/// entries, and adding an entry must not change the pod template.
fn mounted(name: &str, source: &FileSource) -> UserFiles {
    let root = format!("{USER_DIR}/{name}");
    let path = match &source.folder {
        Some(folder) => format!("{root}/{folder}"),
        None => root.clone(),
    };
    let volume = format!("user-{name}");
    UserFiles {
        mount: VolumeMount {
            name: volume.clone(),
            mount_path: path,
            read_only: Some(true),
            ..VolumeMount::default()
        },
        volume: volume_for(volume, source),
        root: root.into(),
    }
}

fn volume_for(name: String, source: &FileSource) -> Volume {
    let items = source.items.iter().map(|item| KeyToPath {
        key: item.key.clone(),
        path: item.path.clone(),
        mode: None,
    });
    let items: Vec<KeyToPath> = items.collect();
    let items = (!items.is_empty()).then_some(items);
    Volume {
        name,
        config_map: source.config_map.clone().map(|name| ConfigMapVolumeSource {
            name,
            items: items.clone(),
            ..ConfigMapVolumeSource::default()
        }),
        secret: source.secret.clone().map(|name| SecretVolumeSource {
            secret_name: Some(name),
            items,
            ..SecretVolumeSource::default()
        }),
        ..Volume::default()
    }
}
