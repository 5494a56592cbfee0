//! Volumes that are bound to a machine each, unlike those of the default StorageClass, and the files on them.

use std::fs;
use std::os::unix::fs::chown;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result};
use serde_json::{Value, json};

use super::pods::{pod_uids, wait_pods_replaced_within};
use super::role_change::{RoleChange, Steps, observe};
use crate::clock::Moment;
use crate::cluster::{Cluster, wait_until};
use crate::progress::output_of;
use crate::test_cluster::{NAME, NAMESPACE, TestCluster};

/// The class of these volumes.
pub const CLASS: &str = "pbxha-folders";
/// Asterisk's user and group ID.
const ASTERISK: Option<u32> = Some(101);
const REPLACED_LIMIT: Duration = Duration::from_mins(2);

/// One volume per node. The volumes, their claims and their data are deleted on drop.
#[derive(Debug)]
pub struct Volumes<'a> {
    office: &'a TestCluster,
    folder: PathBuf,
}

impl<'a> Volumes<'a> {
    /// Creates the volumes with a nominal capacity of 1 GiB.
    pub fn provide(office: &'a TestCluster) -> Result<Self> {
        let folder = office.cluster.layout().run().join("volumes");
        let volumes = Self { office, folder };
        volumes.remove()?;
        let class = json!({
            "apiVersion": "storage.k8s.io/v1",
            "kind": "StorageClass",
            "metadata": { "name": CLASS },
            "provisioner": "kubernetes.io/no-provisioner",
            "volumeBindingMode": "WaitForFirstConsumer",
        });
        office.cluster.apply_text(&[], &class.to_string())?;
        for node in office.cluster.nodes() {
            let path = volumes.folder.join(node.to_string());
            fs::create_dir_all(&path).with_context(|| format!("make {}", path.display()))?;
            let volume = volume(&node.to_string(), &path);
            office.cluster.apply_text(&[], &volume.to_string())?;
        }
        Ok(volumes)
    }

    /// Waits until `count` volumes have lost their claims, and puts empty ones in their place, as a provisioner would.
    pub fn replace_released(&self, count: usize) -> Result<()> {
        let cluster = &self.office.cluster;
        let released = r#"--output=jsonpath={.items[?(@.status.phase=="Released")].metadata.name}"#;
        let mut nodes: Vec<String> = Vec::new();
        wait_until("released volumes", REPLACED_LIMIT, || {
            let names = cluster.kubectl(&["get", "pv", released])?;
            nodes = cluster.nodes().iter().map(ToString::to_string).collect();
            nodes.retain(|node| names.contains(&volume_name(node)));
            Ok(nodes.len() >= count)
        })?;
        for node in nodes {
            cluster.kubectl(&["delete", "pv", &volume_name(&node)])?;
            self.empty(&node)?;
            let volume = volume(&node, &self.folder.join(&node));
            cluster.apply_text(&[], &volume.to_string())?;
        }
        Ok(())
    }

    /// Deletes all that is on the volume of a Kubernetes node.
    pub fn empty(&self, node: &str) -> Result<()> {
        let path = self.folder.join(node);
        fs::remove_dir_all(&path)
            .and_then(|()| fs::create_dir(&path))
            .with_context(|| format!("empty {}", path.display()))
    }

    fn remove(&self) -> Result<()> {
        let kubectl = |arguments: &[&str]| self.office.cluster.kubectl(arguments);
        let of_class = format!(
            "--output=jsonpath={{.items[?(@.spec.storageClassName=='{CLASS}')].metadata.name}}"
        );
        for claim in
            kubectl(&["get", "pvc", &of_class, "--namespace", NAMESPACE])?.split_whitespace()
        {
            kubectl(&["delete", "pvc", claim, "--namespace", NAMESPACE])?;
        }
        for node in self.office.cluster.nodes() {
            let name = volume_name(&node.to_string());
            kubectl(&["delete", "pv", &name, "--ignore-not-found"])?;
        }
        kubectl(&["delete", "storageclass", CLASS, "--ignore-not-found"])?;
        match fs::remove_dir_all(&self.folder) {
            Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
                Err(error).context("remove the volumes")
            }
            _ => Ok(()),
        }
    }
}

impl Drop for Volumes<'_> {
    fn drop(&mut self) {
        let end = || {
            let old = pod_uids(self.office);
            if names_class(self.office)? {
                set_storage(
                    self.office,
                    &json!({"ephemeral": true, "storageClassName": null}),
                )?;
                wait_pods_replaced_within(self.office, &old, REPLACED_LIMIT)?;
            }
            self.office.wait_healthy()?;
            self.remove()
        };
        if let Err(error) = end() {
            eprintln!("the telephone system keeps the volumes of a test: {error:#}");
        }
    }
}

/// A `ReadWriteMany` claim backed by a folder that all nodes share. The claim is deleted on drop.
#[derive(Debug)]
pub struct SharedClaim<'a> {
    cluster: &'a Cluster,
    namespace: &'a str,
    /// The backing folder.
    pub folder: PathBuf,
}

impl<'a> SharedClaim<'a> {
    /// The name of the claim and its volume.
    pub const NAME: &'static str = "pbxha-shared";

    /// Makes the volume and the claim.
    pub fn provide(cluster: &'a Cluster, namespace: &'a str) -> Result<Self> {
        let folder = cluster.layout().run().join(Self::NAME);
        let (modes, size) = (["ReadWriteMany"], json!({ "storage": "1Gi" }));
        for (kind, spec) in [
            (
                "PersistentVolume",
                json!({ "accessModes": modes, "capacity": size, "hostPath": { "path": folder } }),
            ),
            (
                "PersistentVolumeClaim",
                json!({ "accessModes": modes, "storageClassName": "", "resources": { "requests": size } }),
            ),
        ] {
            let object = json!({ "apiVersion": "v1", "kind": kind, "metadata": { "name": Self::NAME }, "spec": spec });
            cluster.apply_text(&["--namespace", namespace], &object.to_string())?;
        }
        Ok(Self {
            cluster,
            namespace,
            folder,
        })
    }
}

impl Drop for SharedClaim<'_> {
    fn drop(&mut self) {
        let delete = [
            "delete",
            "pvc,pv",
            Self::NAME,
            "--namespace",
            self.namespace,
            "--wait=false",
        ];
        if let Err(error) = self.cluster.kubectl(&delete) {
            eprintln!("the shared claim of a test stays: {error:#}");
        }
    }
}

fn volume_name(node: &str) -> String {
    format!("pbxha-{node}")
}

fn volume(node: &str, path: &Path) -> Value {
    let on_node = json!({"key": "kubernetes.io/hostname", "operator": "In", "values": [node]});
    json!({
        "apiVersion": "v1",
        "kind": "PersistentVolume",
        "metadata": { "name": volume_name(node) },
        "spec": {
            "storageClassName": CLASS,
            "capacity": { "storage": "1Gi" },
            "accessModes": ["ReadWriteOnce"],
            "persistentVolumeReclaimPolicy": "Retain",
            "local": { "path": path },
            "nodeAffinity": { "required": { "nodeSelectorTerms": [{ "matchExpressions": [on_node] }] } },
        },
    })
}

/// Sets `spec.asterisk.storage`.
pub fn set_storage(office: &TestCluster, storage: &Value) -> Result<()> {
    let patch = json!({ "spec": { "asterisk": { "storage": storage } } });
    office.patch("pbxcluster", NAME, &patch.to_string())
}

fn names_class(office: &TestCluster) -> Result<bool> {
    let path = "jsonpath={.spec.asterisk.storage.storageClassName}";
    let get = [
        "get",
        "pbxcluster",
        NAME,
        "--namespace",
        NAMESPACE,
        "-o",
        path,
    ];
    Ok(!office.cluster.kubectl(&get)?.is_empty())
}

/// Changes `spec.asterisk.storage` under a SIP probe: all pods are replaced, and the role moves once.
pub fn change(office: &TestCluster, storage: &Value) -> Result<RoleChange> {
    let old = pod_uids(office);
    let cause = |office: &TestCluster| {
        let at = Moment::now();
        set_storage(office, storage)?;
        Ok(at)
    };
    let repair = |office: &TestCluster| wait_pods_replaced_within(office, &old, REPLACED_LIMIT);
    observe(
        office,
        &Steps {
            cause: &cause,
            repair: &repair,
        },
    )
}

/// The host-side path of the absolute `path` in a pod's Asterisk container.
pub fn folder_of(office: &TestCluster, pod: &str, path: &str) -> Result<PathBuf> {
    let asterisk = office.asterisk_of(&office.pod(pod)?)?;
    Ok(PathBuf::from(format!("/proc/{}/root{path}", asterisk.pid)))
}

/// Writes a file below `folder`, creating its parent folders, all owned by Asterisk's user.
pub fn write_file(folder: &Path, name: &str, text: &str) -> Result<()> {
    let path = folder.join(name);
    let mut folders: Vec<&Path> = path.ancestors().skip(1).collect();
    folders.retain(|parent| parent.starts_with(folder) && !parent.exists());
    for parent in folders.into_iter().rev() {
        fs::create_dir(parent)?;
        chown(parent, ASTERISK, ASTERISK)?;
    }
    fs::write(&path, text).with_context(|| format!("write {}", path.display()))?;
    chown(&path, ASTERISK, ASTERISK).map_err(Into::into)
}

/// Runs an Asterisk CLI command in a pod.
pub fn console(office: &TestCluster, pod: &str, command: &str) -> Result<String> {
    let asterisk = office.asterisk_of(&office.pod(pod)?)?.pid.to_string();
    let mut console = Command::new("nsenter");
    console.args(["--target", &asterisk, "--mount", "--net", "asterisk"]);
    console.args(["-C", "/run/pbx-ha/config/current/asterisk.conf", "-rx"]);
    output_of(console.arg(command))
}
