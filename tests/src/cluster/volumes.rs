//! The default StorageClass. No provisioner runs, so a stock of empty volumes stands ready. Like network disks, they follow their pods to any machine.

use std::fs;

use anyhow::{Context, Result};
use serde_json::{Value, json};

use super::Cluster;

/// The name of the default StorageClass.
pub const DEFAULT_CLASS: &str = "standard";
/// So many volumes stand ready after each restocking.
const STOCK: usize = 24;

/// Deletes the volumes whose claims are gone, and makes new ones once half of the stock is used.
pub(super) fn restock(cluster: &Cluster) -> Result<()> {
    let label = format!("--selector=class={DEFAULT_CLASS}");
    let columns = "--output=custom-columns=:.metadata.name,:.status.phase";
    let listed = cluster.kubectl(&["get", "pv", &label, columns])?;
    let in_phase = |phase| -> Vec<&str> {
        let lines = listed.lines().filter_map(|it| it.strip_suffix(phase));
        lines.map(str::trim).collect()
    };
    let (available, released) = (in_phase("Available").len(), in_phase("Released"));
    if available > STOCK / 2 {
        return Ok(());
    }
    let folder = cluster.layout().run().join(DEFAULT_CLASS);
    if !released.is_empty() {
        cluster.kubectl(&[&["delete", "pv", "--wait=false"][..], &released].concat())?;
    }
    for name in released {
        fs::remove_dir_all(folder.join(name)).with_context(|| format!("remove volume {name}"))?;
    }
    let mut items = vec![json!({
        "apiVersion": "storage.k8s.io/v1",
        "kind": "StorageClass",
        "metadata": {"name": DEFAULT_CLASS, "annotations": {"storageclass.kubernetes.io/is-default-class": "true"}},
        "provisioner": "kubernetes.io/no-provisioner",
    })];
    let now = crate::clock::now_ms();
    for number in available..STOCK {
        let name = format!("{DEFAULT_CLASS}-{now}-{number}");
        let path = folder.join(&name);
        fs::create_dir_all(&path).with_context(|| format!("make {}", path.display()))?;
        items.push(volume(&name, &path));
    }
    let list = json!({"apiVersion": "v1", "kind": "List", "items": items});
    cluster.apply_text(&["--server-side", "--force-conflicts"], &list.to_string())
}

fn volume(name: &str, path: &std::path::Path) -> Value {
    let anywhere = json!({"key": "kubernetes.io/hostname", "operator": "Exists"});
    json!({
        "apiVersion": "v1",
        "kind": "PersistentVolume",
        "metadata": {"name": name, "labels": {"class": DEFAULT_CLASS}},
        "spec": {
            "storageClassName": DEFAULT_CLASS,
            "capacity": {"storage": "10Gi"},
            "accessModes": ["ReadWriteOnce"],
            "local": {"path": path},
            "nodeAffinity": {"required": {"nodeSelectorTerms": [{"matchExpressions": [anywhere]}]}},
        },
    })
}
