//! Reads a directory of Asterisk's files, and adjusts them to a cluster.

use std::fs;
use std::path::Path;

use anyhow::{Context, Result, ensure};
use serde_json::Value;
use walkdir::WalkDir;

use crate::cluster::sources::Files;
use crate::terminal;

/// As in the validation of `spec.asterisk.config.sources`.
const MAX_DEPTH: usize = 4;
/// What a sidecar takes.
const MAX_BYTES: u64 = 16 << 20;

/// The files as the cluster is to have them.
pub struct Adjusted {
    pub files: Files,
    /// A sentence for each change.
    pub changes: Vec<String>,
    /// The entries of `spec.doors` that the files call for, each with its YAML.
    pub doors: Vec<(&'static str, String)>,
}

/// Follows links. Hidden files, `.git` among them, are left out.
pub fn read(directory: &Path) -> Result<Files> {
    let shown = directory.display();
    ensure!(
        !directory.is_file(),
        "{shown} is a file: name the directory that holds pjsip.conf and extensions.conf, or use kubectl apply for a manifest"
    );
    let (mut files, mut bytes) = (Files::new(), 0);
    let entries = WalkDir::new(directory).follow_links(true).min_depth(1);
    let is_shown = |it: &walkdir::DirEntry| !it.file_name().as_encoded_bytes().starts_with(b".");
    for entry in entries.into_iter().filter_entry(is_shown) {
        let entry = entry.map_err(|it| anyhow::anyhow!("cannot read {shown}: {it}"))?;
        if !entry.file_type().is_file() {
            continue;
        }
        let names = entry.path().strip_prefix(directory)?.iter();
        let path = names
            .map(|it| it.to_string_lossy())
            .collect::<Vec<_>>()
            .join("/");
        let is_allowed = |it: char| it.is_ascii_alphanumeric() || "-._".contains(it);
        if !entry.file_name().to_string_lossy().chars().all(is_allowed) {
            let why = "Kubernetes takes only letters, digits and - . _ in a name";
            // A pattern such as `#include phones/*.conf` would silently do without it.
            ensure!(!is_conf(&path), "{why}: rename or remove {path}");
            terminal::note(&format!("{path} is left out: {why}."));
            continue;
        }
        ensure!(
            entry.depth() <= MAX_DEPTH + 1,
            "{path} is more than {MAX_DEPTH} directories deep: move it up"
        );
        bytes += entry.metadata()?.len();
        ensure!(
            bytes <= MAX_BYTES,
            "{shown} has more than 16 MiB: keep only Asterisk's configuration in it, and copy sounds by kubectl pbx cp"
        );
        let content = fs::read(entry.path()).with_context(|| format!("cannot read {path}"))?;
        files.insert(path, content);
    }
    ensure!(
        files.keys().any(|it| is_conf(it) && !it.contains('/')),
        "{shown} has no .conf file: name the directory that holds pjsip.conf and extensions.conf"
    );
    Ok(files)
}

pub fn is_conf(path: &str) -> bool {
    Path::new(path).extension().is_some_and(|it| it == "conf")
}

/// As on servers: Asterisk's samples are left out, and what listens on all addresses or on a machine's own gets the floating one.
#[cfg(target_os = "linux")]
pub fn adjust(files: Files, spec: &Value) -> Result<Adjusted> {
    use pbx_asterisk_config::{Replacements, adapt};
    use pbx_crds::network::{FenceSpec, VipSpec, sidecar_network};
    use serde::Deserialize as _;

    let copy = tempfile::tempdir().context("cannot make a temporary directory: set TMPDIR")?;
    // Another user may be able to enter the directory itself.
    let private = copy.path().join("files");
    std::os::unix::fs::DirBuilderExt::mode(&mut fs::DirBuilder::new(), 0o700).create(&private)?;
    for (path, bytes) in files {
        let path = private.join(path);
        fs::create_dir_all(path.parent().unwrap_or(&private))?;
        fs::write(path, bytes)?;
    }
    let vips = Option::<Vec<VipSpec>>::deserialize(&spec["network"]["vip"])?;
    let network = sidecar_network(&vips.unwrap_or_default(), &FenceSpec::default());
    let adapted = adapt(&private, &Replacements::of_network(&network, []));
    let prefix = format!("{}/", private.display());
    let adapted = adapted.map_err(|it| anyhow::anyhow!(it.to_string().replace(&prefix, "")))?;
    Ok(Adjusted {
        doors: adapted.doors(),
        files: adapted.files,
        changes: adapted.changes,
    })
}

/// The code that reads Asterisk's files is Linux's. Samples would open accounts without a password, so they are not passed on unread.
#[cfg(not(target_os = "linux"))]
pub fn adjust(_: Files, _: &Value) -> Result<Adjusted> {
    anyhow::bail!("apply -f needs Linux: run it there, in WSL or in a container")
}
