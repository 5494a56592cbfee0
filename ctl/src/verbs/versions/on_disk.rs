//! The versions of `asterisk.managedDir`, read from this server's disk. That works also while its sidecar is stopped.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use jiff::Timestamp;
use pbx_crds::managed_dir::{LAST_GOOD_VERSION, MANIFEST};
use serde::Deserialize;

use super::{Content, Files, Name, Version};

/// A part of a version's manifest.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Manifest {
    number: u64,
    node: String,
    saved_at: Timestamp,
    changed: Vec<String>,
    entries: BTreeMap<String, Entry>,
}

#[derive(Deserialize)]
struct Entry {
    /// None for a link to a folder, or to nothing.
    digest: Option<String>,
}

/// The oldest first.
pub(super) fn list(root: &Path) -> Result<Vec<Version>> {
    let entries = fs::read_dir(root).with_context(|| {
        format!(
            "cannot read {}: run this as root, once this server has seen an active",
            root.display()
        )
    })?;
    let folders = entries
        .flatten()
        .filter(|it| it.file_type().is_ok_and(|kind| kind.is_dir()));
    let read = |folder: PathBuf| -> Option<(Manifest, _)> {
        let manifest = serde_json::from_slice(&fs::read(folder.join(MANIFEST)).ok()?).ok()?;
        Some((manifest, folder))
    };
    let mut found: Vec<_> = folders.filter_map(|it| read(it.path())).collect();
    found.sort_by_key(|(manifest, _)| manifest.number);
    let last_good = fs::read_link(root.join(LAST_GOOD_VERSION)).ok();
    let versions = found.into_iter().map(|(mut manifest, folder)| {
        manifest.entries.retain(|_, it| it.digest.is_some());
        Version {
            name: Name::Number(manifest.number),
            node: manifest.node,
            saved_at: manifest.saved_at,
            changed: manifest.changed,
            is_last_good: folder.file_name() == last_good.as_deref().map(Path::as_os_str),
            content: Content::Folder(folder, manifest.entries.into_keys().collect()),
        }
    });
    Ok(versions.collect())
}

pub(super) fn read(folder: &Path, names: &[String]) -> Result<Files> {
    let read = |name: &String| {
        let path = folder.join(name);
        let bytes = fs::read(&path).with_context(|| format!("cannot read {}", path.display()))?;
        Ok((name.clone(), bytes))
    };
    names.iter().map(read).collect()
}
