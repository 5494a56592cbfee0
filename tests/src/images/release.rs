//! The programs of the last release, compiled from this repository's history, once on each machine.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result};

use super::project::{static_build, target_folder};
use super::{Architecture, Profile};
use crate::progress::{Step, output_of};
use crate::test_cluster::repository;
use crate::tools::{cached, log_path};

const TARGET: &str = Architecture::Amd64.target();

const PROGRAMS: [&str; 6] = [
    "pbx-ami",
    "pbx-guard",
    "pbx-operator",
    "pbx-service",
    "pbx-sidecar",
    "pbxctl",
];

/// A version of pbx-ha.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Release {
    /// The working tree.
    Present,
    /// Version 0.6.0.
    V0_6,
}

impl Release {
    fn commit(self) -> Option<&'static str> {
        match self {
            Self::Present => None,
            Self::V0_6 => Some("73aca5c8"),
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
        Release::V0_6 => build_in(release, Profile::Local),
    }
}

fn build_in(release: Release, profile: Profile) -> Result<PathBuf> {
    let commit = release
        .commit()
        .context("only an earlier release is built here")?;
    let name = format!("programs-{commit}-{}-{}", PROGRAMS.len(), profile.name());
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
        for program in PROGRAMS {
            cargo.args(["--bin", program]);
        }
        step.run(&mut cargo, &log_path(&name)?)?;
        fs::create_dir(&programs).context("make a folder for the programs")?;
        for program in PROGRAMS {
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
