//! The versions of `asterisk.managedDir`, read from this server's disk. That works also while its sidecar is stopped.
//!
//! Asterisk's user may write to their folder, and must not have root read another file through it.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::fs;
use std::io::{self, Read as _};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use jiff::Timestamp;
use pbx_crds::managed_dir::{LAST_GOOD_VERSION, MANIFEST};
use serde::Deserialize;

use super::open_folder::OpenFolder;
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

/// A version's folder.
pub(super) struct Stored {
    folder: OpenFolder,
    /// For messages.
    path: PathBuf,
    /// Of the manifest. Whoever has written that gets only files of their own read.
    owner: u32,
    names: Vec<String>,
}

/// The oldest first.
pub(super) fn list(root: &Path) -> Result<Vec<Version>> {
    let opened = OpenFolder::open(root).and_then(|top| Ok((top, fs::read_dir(root)?)));
    let (top, entries) = opened.with_context(|| {
        format!(
            "cannot read {}: run this as root, once this server has seen an active",
            root.display()
        )
    })?;
    let mut found: Vec<_> = entries
        .flatten()
        .filter_map(|it| open_version(&top, root, &it.file_name()).ok())
        .collect();
    found.sort_by_key(|(manifest, _)| manifest.number);
    let last_good = fs::read_link(root.join(LAST_GOOD_VERSION)).ok();
    let versions = found.into_iter().map(|(manifest, stored)| Version {
        name: Name::Number(manifest.number),
        node: manifest.node,
        saved_at: manifest.saved_at,
        changed: manifest.changed,
        is_last_good: stored.path.file_name() == last_good.as_deref().map(Path::as_os_str),
        content: Content::Stored(stored),
    });
    Ok(versions.collect())
}

fn open_version(top: &OpenFolder, root: &Path, name: &OsStr) -> io::Result<(Manifest, Stored)> {
    let folder = top.enter(name)?;
    let file = folder.open_file(MANIFEST.as_ref())?;
    let owner = file.metadata()?.uid();
    let manifest: Manifest = serde_json::from_reader(io::BufReader::new(file))?;
    let files = manifest
        .entries
        .iter()
        .filter(|(_, it)| it.digest.is_some());
    let stored = Stored {
        folder,
        path: root.join(name),
        owner,
        names: files.map(|(name, _)| name.clone()).collect(),
    };
    Ok((manifest, stored))
}

impl Stored {
    pub(super) fn read(&self) -> Result<Files> {
        let read = |name: &String| {
            let bytes = self.read_file(name).with_context(|| {
                format!(
                    "cannot read {name} in {}. A version has only plain files of one owner, and no links: find out who has changed that folder",
                    self.path.display()
                )
            })?;
            Ok((name.clone(), bytes))
        };
        self.names.iter().map(read).collect()
    }

    fn read_file(&self, name: &str) -> io::Result<Vec<u8>> {
        let mut file = self.folder.open_file(name.as_ref())?;
        let (found, mut bytes) = (file.metadata()?, Vec::new());
        if !found.is_file() || found.uid() != self.owner {
            return Err(io::ErrorKind::PermissionDenied.into());
        }
        file.read_to_end(&mut bytes)?;
        Ok(bytes)
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use rustix::fs::{CWD, Mode, mkfifoat};

    use super::*;

    #[test]
    fn only_a_plain_file_of_the_manifests_owner_is_read() {
        let scratch = tempfile::tempdir().unwrap();
        let (outside, path) = (scratch.path(), scratch.path().join("1-a"));
        fs::create_dir_all(path.join("d")).unwrap();
        fs::write(path.join("d/own"), "own").unwrap();
        fs::write(outside.join("key"), "key").unwrap();
        symlink(outside.join("key"), path.join("file")).unwrap();
        symlink(outside, path.join("folder")).unwrap();
        mkfifoat(CWD, path.join("pipe"), Mode::RWXU).unwrap();
        let own = path.metadata().unwrap().uid();
        let read = |name: &str, owner| {
            let stored = Stored {
                folder: OpenFolder::open(&path).unwrap(),
                path: path.clone(),
                owner,
                names: vec![name.into()],
            };
            stored.read()
        };
        assert_eq!(read("d/own", own).unwrap()["d/own"], b"own");
        assert!(read("d/own", own + 1).is_err());
        let absolute = outside.join("key").display().to_string();
        for name in ["file", "folder/key", "pipe", "../key", &absolute] {
            let error = read(name, own).unwrap_err();
            assert!(error.to_string().contains("no links"), "{error}");
        }
    }
}
