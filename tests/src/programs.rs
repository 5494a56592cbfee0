//! Where fixtures find the programs under test. `cargo xtask test` builds them once and hands copies to the tests, so that no test
//! waits for a compiler and an edit during a run changes nothing. Benchmarks build what they need themselves.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};

use anyhow::{Context, Result, ensure};

use crate::images::{Profile, build_dynamic_programs, build_programs};
use crate::progress::output_of;

/// The environment variable that names the folder with the programs.
pub const VARIABLE: &str = "PBXHA_PROGRAMS";
/// The name of `cargo xtask` itself in that folder, for the tests of its commands.
pub const XTASK: &str = "xtask";
/// The programs.
pub const NAMES: [&str; 6] = [
    "pbx-ami",
    "pbx-guard",
    "pbx-operator",
    "pbx-service",
    "pbx-sidecar",
    "pbxctl",
];
const DYNAMIC: &str = "dynamic";

static BUILDS_ON_DEMAND: AtomicBool = AtomicBool::new(false);
static OWN_FOLDER: OnceLock<PathBuf> = OnceLock::new();

/// Lets the fixtures of this process call cargo. For benchmarks, never for tests.
pub fn build_on_demand() {
    BUILDS_ON_DEMAND.store(true, Ordering::Relaxed);
}

/// Whether [`build_on_demand`] was called.
pub(crate) fn is_benchmark() -> bool {
    BUILDS_ON_DEMAND.load(Ordering::Relaxed)
}

/// The folder with the programs under test.
pub fn folder() -> Result<PathBuf> {
    if is_benchmark() && std::env::var_os(VARIABLE).is_none() {
        let built = build_programs(Profile::of_fixtures())?;
        return link_plugin(&built).map(|()| built);
    }
    prebuilt("")
}

/// The folder with programs that are linked dynamically, so that a library can be preloaded.
pub fn dynamic_folder() -> Result<PathBuf> {
    prebuilt(DYNAMIC)
}

/// Builds what [`folder`] returns once [`VARIABLE`] names `target`: optimised, static programs, or those that the variable names already.
pub fn build_into(target: &Path) -> Result<()> {
    copy(&build_programs(Profile::Local)?, target)
}

/// Like [`build_into`], without optimisation: no dependency is compiled again for them.
pub fn build_unoptimised_into(target: &Path) -> Result<()> {
    copy(&build_dynamic_programs()?, target)?;
    // Symbols are a third of their size, which goes into each package and image.
    output_of(Command::new("strip").args(NAMES).current_dir(target)).map(drop)
}

/// Like [`build_into`], for the fixtures of this very process, which cannot set [`VARIABLE`] for itself. Only the first `target` counts.
pub fn build_for_this_process(target: &Path) -> Result<()> {
    build_into(OWN_FOLDER.get_or_init(|| target.into()))
}

/// Like [`build_into`], for [`dynamic_folder`].
pub fn build_dynamic_into(target: &Path) -> Result<()> {
    build_unoptimised_into(&target.join(DYNAMIC))
}

fn prebuilt(part: &str) -> Result<PathBuf> {
    let remedy = format!(
        "tests build no programs: run this one by `cargo xtask test --filter NAME`, \
         or set {VARIABLE} to a folder with pbx-sidecar, pbx-guard and pbx-ami"
    );
    let named = || std::env::var_os(VARIABLE).map(PathBuf::from);
    let base = OWN_FOLDER.get().cloned().or_else(named);
    let folder = base.with_context(|| remedy.clone())?.join(part);
    ensure!(
        folder.join("pbx-sidecar").exists(),
        "{} has no pbx-sidecar; {remedy}",
        folder.display()
    );
    Ok(folder)
}

fn copy(source: &Path, target: &Path) -> Result<()> {
    fs::create_dir_all(target).with_context(|| format!("create {}", target.display()))?;
    for name in NAMES {
        fs::copy(source.join(name), target.join(name)).with_context(|| format!("copy {name}"))?;
    }
    link_plugin(target)
}

fn link_plugin(folder: &Path) -> Result<()> {
    let plugin = folder.join("kubectl-pbx");
    if plugin.exists() {
        return Ok(());
    }
    std::os::unix::fs::symlink("pbxctl", plugin).context("link the plugin")
}
