//! `kubectl pbx` as an archive for each platform, and the krew manifest of those archives.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};
use data_encoding::HEXLOWER;
use pbx_tests::images::plugin_licences;
use pbx_tests::progress::output_of;
use pbx_tests::tools::make_executable;
use serde_json::json;
use sha2::{Digest as _, Sha256};

use super::{VERSION, write};

const PLUGIN: &str = "kubectl-pbx";
const COMPLETER: &str = "kubectl_complete-pbx";
/// A script, since krew refuses an archive with a link in it.
const COMPLETER_SCRIPT: &str =
    "#!/usr/bin/env bash\nexec -a kubectl_complete-pbx kubectl-pbx \"$@\"\n";

/// Rust's targets that are built elsewhere, with krew's names for their system and architecture.
const FOREIGN: [(&str, &str, &str); 3] = [
    ("aarch64-apple-darwin", "darwin", "arm64"),
    ("x86_64-apple-darwin", "darwin", "amd64"),
    ("x86_64-pc-windows-msvc", "windows", "amd64"),
];

/// The plugin for one platform.
pub(super) struct Archive {
    system: &'static str,
    architecture: &'static str,
    path: PathBuf,
}

fn suffix(system: &str) -> &'static str {
    if system == "windows" { ".exe" } else { "" }
}

/// Writes an archive into `out` for each program in `folder`, which Cargo has built as `TARGET/release/pbxctl`.
pub(super) fn foreign_archives(folder: &Path, out: &Path) -> Result<Vec<Archive>> {
    let mut archives = Vec::new();
    for (target, system, architecture) in FOREIGN {
        let program = folder.join(format!("{target}/release/pbxctl{}", suffix(system)));
        if program.exists() {
            archives.push(archive(
                (system, architecture),
                &program,
                &plugin_licences(target)?,
                out,
            )?);
        }
    }
    ensure!(
        !archives.is_empty(),
        "{} has no TARGET/release/pbxctl for macOS or Windows",
        folder.display()
    );
    Ok(archives)
}

/// Writes the archive into `out`.
pub(super) fn archive(
    (system, architecture): (&'static str, &'static str),
    program: &Path,
    licences: &str,
    out: &Path,
) -> Result<Archive> {
    let scratch = tempfile::tempdir().context("make a folder for the plugin")?;
    let (folder, plugin) = (scratch.path(), format!("{PLUGIN}{}", suffix(system)));
    fs::copy(program, folder.join(&plugin)).context("copy pbxctl")?;
    make_executable(&folder.join(&plugin))?;
    write(&folder.join("LICENSE"), licences)?;
    write(&folder.join(COMPLETER), COMPLETER_SCRIPT)?;
    make_executable(&folder.join(COMPLETER))?;
    let archive = out.join(format!("{PLUGIN}_{VERSION}_{system}_{architecture}.tar.gz"));
    let mut tar = Command::new("tar");
    tar.args(["--create", "--gzip", "--owner=0", "--group=0", "--mtime=@0"]);
    tar.arg("--file").arg(&archive).current_dir(folder);
    output_of(tar.args([&plugin, COMPLETER, "LICENSE"]))?;
    Ok(Archive {
        system,
        architecture,
        path: archive,
    })
}

/// The krew manifest. Without a `download_url` it names the archives by their file names alone, which `krew install --archive` ignores.
pub(super) fn manifest(archives: &[Archive], download_url: Option<&str>) -> Result<String> {
    let base = download_url.map(|url| format!("{}/", url.trim_end_matches('/')));
    let base = base.unwrap_or_default();
    let mut platforms = Vec::new();
    for archive in archives {
        let bytes = fs::read(&archive.path).context("read the plugin's archive")?;
        let file = archive.path.file_name().expect("an archive has a name");
        platforms.push(json!({
            "selector": { "matchLabels": { "os": archive.system, "arch": archive.architecture } },
            "uri": format!("{base}{}", file.display()),
            "sha256": HEXLOWER.encode(&Sha256::digest(bytes)),
            "bin": format!("{PLUGIN}{}", suffix(archive.system)),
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
