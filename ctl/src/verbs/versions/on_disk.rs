//! The versions of `asterisk.managedDir`, read from this server's disk. That works also while its sidecar is stopped.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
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

/// A version has no links. Asterisk's user may write to its folder, and must not have root read another file by one.
pub(super) fn read(folder: &Path, names: &[String]) -> Result<Files> {
    let read = |name: &String| {
        let path = folder.join(name);
        let mut below = path.ancestors().take_while(|it| *it != folder);
        ensure!(
            !below.any(Path::is_symlink),
            "{} is behind a link, which no version has: find out who has changed that folder",
            path.display()
        );
        let bytes = fs::read(&path).with_context(|| format!("cannot read {}", path.display()))?;
        Ok((name.clone(), bytes))
    };
    names.iter().map(read).collect()
}

#[cfg(all(test, unix))]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn no_file_is_read_through_a_link() {
        let scratch = tempfile::tempdir().unwrap();
        let (outside, folder) = (scratch.path(), scratch.path().join("1-a"));
        fs::create_dir_all(folder.join("d")).unwrap();
        fs::write(folder.join("d/own"), "own").unwrap();
        fs::write(outside.join("key"), "key").unwrap();
        symlink(outside.join("key"), folder.join("file")).unwrap();
        symlink(outside, folder.join("folder")).unwrap();
        assert_eq!(read(&folder, &["d/own".into()]).unwrap()["d/own"], b"own");
        for name in ["file", "folder/key"] {
            let error = read(&folder, &[name.into()]).unwrap_err();
            assert!(error.to_string().contains("behind a link"), "{error}");
        }
    }
}
