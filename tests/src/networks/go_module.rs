//! Third parties' programs that no package source has, compiled from their Go module.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::Result;

use crate::packages;
use crate::progress::Step;
use crate::tools::{go_module, log_path};

/// Compiles the packages `programs` of `module`, which is `PATH@VERSION`, into the folder `out`. Returns the module's folder.
pub(super) fn build(module: &str, programs: &[String], out: &Path) -> Result<PathBuf> {
    packages::ensure_go()?;
    let step = Step::begin(
        format!("{module}: compiling, once"),
        "2 to 5 minutes on 2 cores",
    );
    let folder = go_module(module)?;
    let mut go = Command::new("go");
    // Without optimisation it compiles sooner.
    go.current_dir(&folder)
        .env("CGO_ENABLED", "0")
        .args(["build", "-trimpath", "-gcflags=all=-N -l -dwarf=false"])
        .args(["-ldflags=-s -w", "-o"])
        .arg(out)
        .args(programs);
    step.run(&mut go, &log_path("go-module")?)?;
    step.done();
    Ok(folder)
}
