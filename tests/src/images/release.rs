//! The programs of earlier releases, compiled from this repository's history, once on each machine.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result};

use super::project::{CTL_PACKAGE, PACKAGES, SERVICE_PACKAGE, static_build, target_folder};
use super::{Architecture, Profile};
use crate::progress::{Step, output_of};
use crate::test_cluster::repository;
use crate::tools::{cached, log_path};

const TARGET: &str = Architecture::Amd64.target();

/// A version of pbx-ha.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Release {
    /// The working tree.
    Present,
    /// Version 0.5.0.
    V0_5,
    /// Version 0.4.0.
    V0_4,
    /// Version 0.3.0.
    V0_3,
    /// Version 0.2.0.
    V0_2,
    /// Version 0.1.0.
    V0_1,
    /// The earliest build that users installed, for the benchmarks.
    First,
}

impl Release {
    fn commit(self) -> Option<&'static str> {
        match self {
            Self::Present => None,
            Self::V0_5 => Some("78ee25d3"),
            Self::V0_4 => Some("313c3846"),
            Self::V0_3 => Some("48516c36"),
            Self::V0_2 => Some("02ed2841"),
            Self::V0_1 => Some("2d0b66a"),
            Self::First => Some("8d6c154"),
        }
    }

    /// The programs of this release that tests or benchmarks run.
    fn programs(self) -> &'static [&'static str] {
        match self {
            Self::V0_5 | Self::V0_4 => &[
                "pbx-ami",
                "pbx-guard",
                "pbx-operator",
                "pbx-service",
                "pbx-sidecar",
                "pbxctl",
            ],
            Self::V0_3 => &[
                "pbx-ami",
                "pbx-guard",
                "pbx-operator",
                "pbx-sidecar",
                "pbxctl",
            ],
            Self::V0_2 => &["pbx-operator", "pbx-sidecar", "pbx-guard"],
            Self::V0_1 => &["pbx-sidecar", "pbx-guard"],
            Self::Present | Self::First => &PACKAGES,
        }
    }

    /// The folder with its sources.
    pub fn sources(self) -> Result<PathBuf> {
        let Some(commit) = self.commit() else {
            return Ok(repository());
        };
        cached(&format!("sources-{commit}"), |scratch| {
            let (archive, sources) = (scratch.join("sources.tar"), scratch.join("sources"));
            let mut git = Command::new("git");
            git.current_dir(repository()).args(["archive", "--output"]);
            output_of(git.arg(&archive).arg(commit)).with_context(|| {
                format!("take {commit} out of the history; in a shallow clone, run git fetch --unshallow")
            })?;
            extract(&archive, &sources)?;
            Ok(sources)
        })
    }
}

/// Returns the folder with the static programs of `release`. Call it after [`super::build_programs`], whose compiled dependencies it reuses.
pub fn build_release(release: Release) -> Result<PathBuf> {
    match release {
        Release::Present => crate::programs::folder(),
        // It only stands beside the programs that are measured.
        earlier => build_in(earlier, Profile::Local),
    }
}

pub(super) fn build_in(release: Release, profile: Profile) -> Result<PathBuf> {
    let commit = release
        .commit()
        .context("only an earlier release is built here")?;
    let name = format!(
        "programs-{commit}-{}-{}",
        release.programs().len(),
        profile.name()
    );
    cached(&name, |scratch| {
        let step = Step::begin(
            format!("The release {commit}: compiling"),
            "2 to 8 minutes, once",
        );
        let (target, programs) = (scratch.join("target"), scratch.join("programs"));
        copy_dependencies(profile, &target)?;
        let mut cargo = static_build(Architecture::Amd64, profile, &target);
        cargo
            .current_dir(release.sources()?)
            .env("CARGO_INCREMENTAL", "0")
            .args(["--locked", "--config"])
            .arg(repository().join(".cargo/config.toml"));
        if release.programs().contains(&"pbxctl") {
            cargo.args(["--package", CTL_PACKAGE]);
        }
        if release.programs().contains(&"pbx-service") {
            cargo.args(["--package", SERVICE_PACKAGE]);
        }
        for program in release.programs() {
            cargo.args(["--bin", program]);
        }
        step.run(&mut cargo, &log_path(&name)?)?;
        fs::create_dir(&programs).context("make a folder for the programs")?;
        for program in release.programs() {
            let built = target.join(TARGET).join(profile.name()).join(program);
            fs::rename(&built, programs.join(program))
                .with_context(|| format!("move {}", built.display()))?;
        }
        step.done();
        Ok(programs)
    })
}

/// Fills a new target folder with the working tree's compiled dependencies, without the project's own crates. The folder cannot be shared: Cargo
/// gives the crates of two checkouts the same file names, and would take one's for the other's.
fn copy_dependencies(profile: Profile, target: &Path) -> Result<()> {
    let source = target_folder()?;
    let folders = [
        PathBuf::from(profile.name()),
        Path::new(TARGET).join(profile.name()),
    ];
    if !folders.iter().all(|folder| source.join(folder).exists()) {
        return Ok(());
    }
    let archive = target.with_extension("tar");
    let mut tar = Command::new("tar");
    // Cargo compares the times of files, and this format keeps their fractions of a second.
    tar.args(["--create", "--format=posix", "--file"])
        .arg(&archive);
    tar.args([
        "--exclude=pbx[-_]*",
        "--exclude=libpbx_*",
        "--exclude=incremental",
    ]);
    output_of(tar.arg("--directory").arg(source).args(folders))?;
    extract(&archive, target)
}

fn extract(archive: &Path, folder: &Path) -> Result<()> {
    fs::create_dir(folder).with_context(|| format!("create {}", folder.display()))?;
    let mut tar = Command::new("tar");
    output_of(tar.arg("-xf").arg(archive).arg("-C").arg(folder)).map(drop)
}
