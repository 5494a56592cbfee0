//! `kubectl pbx` as an archive for each architecture, and the krew manifest of those archives.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result};
use pbx_tests::images::Architecture;
use pbx_tests::progress::output_of;
use pbx_tests::tools::make_executable;
use serde_json::json;
use sha2::{Digest as _, Sha256};

use super::{Build, VERSION, write};

const PLUGIN: &str = "kubectl-pbx";
const COMPLETER: &str = "kubectl_complete-pbx";
/// A script, since krew refuses an archive with a link in it.
const COMPLETER_SCRIPT: &str =
    "#!/usr/bin/env bash\nexec -a kubectl_complete-pbx kubectl-pbx \"$@\"\n";

/// Writes the archive into `out`, and returns its path.
pub(super) fn archive(
    architecture: Architecture,
    programs: &Path,
    licences: &Path,
    out: &Path,
) -> Result<PathBuf> {
    let scratch = tempfile::tempdir().context("make a folder for the plugin")?;
    let folder = scratch.path();
    fs::copy(programs.join("pbxctl"), folder.join(PLUGIN)).context("copy pbxctl")?;
    fs::copy(licences, folder.join("LICENSE")).context("copy the licences")?;
    write(&folder.join(COMPLETER), COMPLETER_SCRIPT)?;
    make_executable(&folder.join(COMPLETER))?;
    let name = architecture.name();
    let archive = out.join(format!("{PLUGIN}_{VERSION}_linux_{name}.tar.gz"));
    let mut tar = Command::new("tar");
    tar.args(["--create", "--gzip", "--owner=0", "--group=0", "--mtime=@0"]);
    tar.arg("--file").arg(&archive).current_dir(folder);
    output_of(tar.args([PLUGIN, COMPLETER, "LICENSE"]))?;
    Ok(archive)
}

/// The krew manifest. Without a `download_url` it names the archives by their file names alone, which `krew install --archive` ignores.
pub(super) fn manifest(builds: &[Build], download_url: Option<&str>) -> Result<String> {
    let base = download_url.map(|url| format!("{}/", url.trim_end_matches('/')));
    let base = base.unwrap_or_default();
    let mut platforms = Vec::new();
    for build in builds {
        let bytes = fs::read(&build.plugin).context("read the plugin's archive")?;
        let file = build.plugin.file_name().expect("an archive has a name");
        platforms.push(json!({
            "selector": { "matchLabels": { "os": "linux", "arch": build.architecture.name() } },
            "uri": format!("{base}{}", file.display()),
            "sha256": format!("{:x}", Sha256::digest(bytes)),
            "bin": PLUGIN,
        }));
    }
    let manifest = json!({
        "apiVersion": "krew.googlecontainertools.github.com/v1alpha2",
        "kind": "Plugin",
        "metadata": { "name": "pbx" },
        "spec": {
            "version": format!("v{VERSION}"),
            "shortDescription": "Operate highly available Asterisk clusters",
            "description": "Shows the state of a PbxCluster of pbx-ha, moves its active role, explains its failovers, and backs it up.",
            "platforms": platforms,
        },
    });
    serde_yaml::to_string(&manifest).context("write the krew manifest")
}
