//! The file that `init` writes for another server: a tar.gz with `cluster.json`, what each [service](super::services) needs below `services/`, and the
//! [outside files](super::outside_files) below `root/`. Format 1 has no services, and Asterisk's files below `asterisk/`.
//! Format 3 is that of `join-file`, and also has the [settings](Settings) of a running server.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Read};
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail, ensure};
use flate2::Compression;
use flate2::read::GzDecoder;
use flate2::write::GzEncoder;
use serde::{Deserialize, Serialize};
use tar::{Archive, Builder, Entry, EntryType, Header};

use super::outside_files::{self, Copied};
use super::plan::{Node, Plan};
use super::replacement::Settings;
use super::surroundings::Surroundings;
use crate::asterisk_access::AsteriskUser;
use crate::relative_path::stays_inside;

pub const FORMAT: u32 = 2;
pub const FORMAT_WITH_SETTINGS: u32 = 3;
const MANIFEST: &str = "cluster.json";
const ASTERISK: &str = "asterisk";
const SERVICES: &str = "services";
const ROOT: &str = "root";
/// The sidecar's own limit for one of Asterisk's files.
const MAX_FILE_BYTES: u64 = 4 << 20;

/// `cluster.json`.
#[derive(Clone, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Manifest {
    pub format: u32,
    /// The server that the file is for.
    pub node: String,
    /// The server that made it, and has the data.
    pub first: String,
    pub plan: Plan,
    pub key: String,
    pub token: String,
    /// What Asterisk's files name, and the first server has.
    pub named_paths: Vec<PathBuf>,
    /// They replace the sidecar's file that `plan` would give.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub settings: Option<Settings>,
    /// Empty in a file of release 0.5.0, and for a voter.
    #[serde(default)]
    pub surroundings: Surroundings,
}

/// All but the outside files, which may be large.
pub struct Contents {
    pub manifest: Manifest,
    pub asterisk_files: Files,
    /// By service.
    pub service_files: Files,
}

type Files = BTreeMap<String, Vec<u8>>;

/// Writes the file for `node` into the current folder, and returns its name. A voter gets nothing of Asterisk.
pub fn write(
    contents: &Contents,
    node: &Node,
    outside: &Copied,
    asterisk: &AsteriskUser,
) -> Result<String> {
    let name = format!("{}.join", node.name);
    let written = || -> Result<()> {
        // Its mode is 0600.
        let file = tempfile::NamedTempFile::new_in(".")?;
        pack(file.as_file(), contents, node, outside, asterisk)?;
        // The user who ran sudo is the one who copies it.
        let user = std::env::var("SUDO_UID")
            .ok()
            .and_then(|id| id.parse().ok());
        std::os::unix::fs::fchown(&file, user.filter(|id| *id != asterisk.uid), None)?;
        file.persist(&name)?;
        Ok(())
    };
    written().with_context(|| format!("cannot write {name} into the current folder"))?;
    Ok(name)
}

fn pack(
    file: &File,
    contents: &Contents,
    node: &Node,
    outside: &Copied,
    asterisk: &AsteriskUser,
) -> Result<()> {
    let mut archive = Builder::new(GzEncoder::new(file, Compression::fast()));
    let mut append = |path: &Path, bytes: &[u8]| {
        let mut header = Header::new_gnu();
        header.set_size(bytes.len() as u64);
        header.set_mode(0o600);
        archive.append_data(&mut header, path, bytes)
    };
    let mut manifest = Manifest {
        node: node.name.clone(),
        ..contents.manifest.clone()
    };
    if node.vote_only {
        manifest.surroundings = Surroundings::default();
    }
    append(Path::new(MANIFEST), &serde_json::to_vec_pretty(&manifest)?)?;
    if !node.vote_only {
        for (folder, files) in [
            (ASTERISK, &contents.asterisk_files),
            (SERVICES, &contents.service_files),
        ] {
            for (name, bytes) in files {
                append(&Path::new(folder).join(name), bytes)?;
            }
        }
        let packed = |path: &Path| path.strip_prefix("/").map(|it| Path::new(ROOT).join(it));
        for (path, target) in &outside.links {
            let mut header = Header::new_gnu();
            header.set_entry_type(EntryType::Symlink);
            header.set_size(0);
            header.set_mode(0o777);
            archive
                .append_link(&mut header, packed(path)?, target)
                .with_context(|| format!("cannot copy {}", path.display()))?;
        }
        for path in &outside.files {
            let (name, opened) = (packed(path)?, outside_files::open(path, asterisk));
            opened
                .and_then(|file| append_file(&mut archive, &name, &file))
                .with_context(|| format!("cannot copy {}", path.display()))?;
        }
    }
    archive.into_inner()?.finish()?;
    Ok(())
}

/// `tar` never compares what it copies with the size in the header. So the rest of a file that has grown would be read as further entries.
fn append_file(archive: &mut Builder<impl io::Write>, name: &Path, file: &File) -> io::Result<()> {
    let (metadata, mut header) = (file.metadata()?, Header::new_gnu());
    header.set_metadata(&metadata);
    // On the other server everyone may enter the new folders.
    if is_in_closed_folder(file)? {
        header.set_mode(metadata.mode() & 0o770);
    }
    let mut content = file.take(metadata.len());
    archive.append_data(&mut header, name, &mut content)?;
    if content.limit() > 0 {
        return Err(io::Error::other("it was changed meanwhile"));
    }
    Ok(())
}

fn is_in_closed_folder(file: &File) -> io::Result<bool> {
    let path = fs::read_link(format!("/proc/self/fd/{}", file.as_raw_fd()))?;
    let mut folders = path.ancestors().skip(1);
    Ok(folders.any(|folder| !fs::metadata(folder).is_ok_and(|it| it.mode() & 0o001 != 0)))
}

/// Reads the whole file, so that a damaged one changes nothing.
pub fn read(path: &Path) -> Result<Contents> {
    let shown = path.display();
    let file = File::open(path).with_context(|| {
        format!(
            "cannot read {shown}: copy it from the server on which pbxctl init or join-file ran"
        )
    })?;
    let (manifest, [asterisk_files, service_files]) = unpack(file)
        .with_context(|| format!("{shown} is damaged, or no file of pbxctl init: copy it again"))?;
    ensure!(
        manifest["format"]
            .as_u64()
            .is_some_and(|format| format <= FORMAT_WITH_SETTINGS.into()),
        "{shown} is of a newer release: install the same release of pbx-ha on all servers"
    );
    let manifest = serde_json::from_value(manifest);
    Ok(Contents {
        manifest: manifest.with_context(|| format!("{MANIFEST} in {shown} is wrong"))?,
        asterisk_files,
        service_files,
    })
}

fn unpack(file: impl Read) -> Result<(serde_json::Value, [Files; 2])> {
    let mut archive = Archive::new(GzDecoder::new(file));
    let (mut manifest, mut files) = (None, [Files::new(), Files::new()]);
    for entry in archive.entries()? {
        let mut entry = entry?;
        let name = name_of(&entry)?;
        if name.starts_with(ROOT) {
            continue;
        }
        ensure!(entry.size() <= MAX_FILE_BYTES, "a part is too large");
        let mut bytes = Vec::new();
        entry.read_to_end(&mut bytes)?;
        if let Ok(name) = name.strip_prefix(ASTERISK) {
            files[0].insert(name.to_string_lossy().into_owned(), bytes);
        } else if let Ok(name) = name.strip_prefix(SERVICES) {
            files[1].insert(name.to_string_lossy().into_owned(), bytes);
        } else if name == Path::new(MANIFEST) {
            manifest = Some(serde_json::from_slice(&bytes)?);
        }
    }
    // gzip's checksum is at the end.
    io::copy(&mut archive.into_inner(), &mut io::sink())?;
    Ok((manifest.context("it has no cluster.json")?, files))
}

/// Calls `place` with each outside file and its absolute path.
pub fn for_each_outside_file(
    path: &Path,
    mut place: impl FnMut(&mut Entry<'_, GzDecoder<File>>, &Path) -> Result<()>,
) -> Result<()> {
    let mut archive = Archive::new(GzDecoder::new(File::open(path)?));
    for entry in archive.entries()? {
        let mut entry = entry?;
        if let Ok(name) = name_of(&entry)?.strip_prefix(ROOT) {
            let target = Path::new("/").join(name);
            place(&mut entry, &target)
                .with_context(|| format!("cannot write {}", target.display()))?;
        }
    }
    Ok(())
}

fn name_of(entry: &Entry<'_, impl Read>) -> Result<PathBuf> {
    let name = entry.path()?;
    if stays_inside(&name) {
        return Ok(name.into_owned());
    }
    bail!("{} leads out of its folder", name.display())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Format 1. Never edited: a server may join with a later release than the one that wrote its file.
    const SAMPLE: &str = r#"{"format": 1, "node": "a", "first": "a", "key": "k", "token": "t", "namedPaths": ["/opt/lookup"],
        "plan": {"cluster": "office", "vips": [{"ip": "192.0.2.50", "prefix": null}], "recoversCalls": true, "nodes": [
            {"name": "b", "address": "192.0.2.12", "voteOnly": false}, {"name": "c", "address": "192.0.2.13", "voteOnly": true}]}}"#;

    /// Its key and token are those of a test's cluster.
    #[test]
    fn manifest_of_format_2_loses_nothing() {
        let sample = include_str!("samples/0.3.0/cluster.json");
        let manifest: Manifest = serde_json::from_str(sample).unwrap();
        let read = serde_json::to_value(manifest).unwrap();
        let sample: serde_json::Value = serde_json::from_str(sample).unwrap();
        for (field, value) in sample["plan"].as_object().unwrap() {
            assert_eq!(&read["plan"][field], value, "{field}");
        }
    }

    #[test]
    fn manifest_of_format_3_keeps_the_settings() {
        let sample = include_str!("samples/0.5.0/cluster.json");
        let manifest: Manifest = serde_json::from_str(sample).unwrap();
        let read = serde_json::to_value(manifest).unwrap();
        let sample: serde_json::Value = serde_json::from_str(sample).unwrap();
        assert_eq!(read["settings"], sample["settings"]);
    }

    #[test]
    fn manifest_keeps_the_surroundings() {
        let sample = include_str!("samples/0.6.0/cluster.json");
        pbx_testkit::samples::assert_round_trip::<Manifest>(sample);
    }

    #[test]
    fn a_voter_gets_no_passwords_and_a_truncated_file_is_refused() {
        let contents = Contents {
            manifest: serde_json::from_str(SAMPLE).unwrap(),
            asterisk_files: [("d/pjsip.conf".into(), b"password=x".into())].into(),
            service_files: [("mariadb".into(), b"key".into())].into(),
        };
        for node in &contents.manifest.plan.nodes {
            let file = tempfile::NamedTempFile::new().unwrap();
            pack(
                file.as_file(),
                &contents,
                node,
                &Copied::default(),
                &AsteriskUser::nobody(),
            )
            .unwrap();
            let found = read(file.path()).unwrap();
            assert_eq!(found.manifest.node, node.name);
            let has_file = found.asterisk_files.contains_key("d/pjsip.conf");
            assert_eq!(has_file, !node.vote_only);
            assert_eq!(found.service_files.is_empty(), node.vote_only);
            let length = file.as_file().metadata().unwrap().len();
            file.as_file().set_len(length - 1).unwrap();
            let error = read(file.path()).err().unwrap();
            assert!(error.to_string().contains("copy it again"));
        }
    }
}
