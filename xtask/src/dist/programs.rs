//! The static programs of a release: compiled for each architecture that has a toolchain, or taken from folders.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};
use pbx_tests::images::{Architecture, build_programs_for};
use pbx_tests::programs::NAMES;
use pbx_tests::progress::output_of;
use pbx_tests::test_cluster::repository;
use pbx_tests::tools::make_executable;

use super::Arguments;

/// The programs' folders, and a line for each architecture that has none.
#[derive(Default)]
pub(super) struct Programs {
    pub(super) folders: BTreeMap<Architecture, PathBuf>,
    pub(super) skipped: Vec<String>,
}

pub(super) fn provide(arguments: &Arguments) -> Result<Programs> {
    if !arguments.programs.is_empty() {
        return take(&arguments.programs);
    }
    let mut programs = Programs::default();
    let mut wanted = Vec::new();
    for architecture in Architecture::ALL {
        let is_named = arguments.architecture.contains(&architecture);
        if !is_named && !arguments.architecture.is_empty() {
            continue;
        }
        let Some(remedy) = missing_toolchain(architecture) else {
            wanted.push(architecture);
            continue;
        };
        let reason = format!(
            "{}: its toolchain is missing. Run: {remedy}",
            architecture.name()
        );
        ensure!(!is_named, "cannot build for {reason}");
        programs.skipped.push(reason);
    }
    for architecture in wanted {
        let folder = build_programs_for(architecture, arguments.profile.into())?;
        programs.folders.insert(architecture, folder);
    }
    Ok(programs)
}

/// Copies the programs, and links the plugin's two names to `pbxctl`.
pub(super) fn copy(source: &Path, target: &Path) -> Result<()> {
    fs::create_dir_all(target).with_context(|| format!("create {}", target.display()))?;
    for name in NAMES {
        fs::copy(source.join(name), target.join(name)).with_context(|| format!("copy {name}"))?;
        make_executable(&target.join(name))?;
    }
    for name in ["kubectl-pbx", "kubectl_complete-pbx"] {
        symlink("pbxctl", target.join(name)).with_context(|| format!("link {name}"))?;
    }
    Ok(())
}

fn take(folders: &[PathBuf]) -> Result<Programs> {
    let mut programs = Programs::default();
    for folder in folders {
        let architecture = Architecture::of_program(&folder.join(NAMES[0]))?;
        let (name, shown) = (architecture.name(), folder.display());
        for program in NAMES {
            let is_same = Architecture::of_program(&folder.join(program))? == architecture;
            ensure!(is_same, "{shown} holds programs of two architectures");
        }
        let earlier = programs.folders.insert(architecture, folder.clone());
        ensure!(earlier.is_none(), "--programs names two folders for {name}");
    }
    for architecture in Architecture::ALL {
        if !programs.folders.contains_key(&architecture) {
            let reason = format!("{}: --programs names no folder for it", architecture.name());
            programs.skipped.push(reason);
        }
    }
    Ok(programs)
}

/// The commands that install what is missing to compile for `architecture`, if anything is.
fn missing_toolchain(architecture: Architecture) -> Option<String> {
    if architecture == Architecture::NATIVE {
        return None;
    }
    let (name, target, triplet) = (
        architecture.name(),
        architecture.target(),
        architecture.triplet(),
    );
    let prints_existing_path = |command: &mut Command| {
        let path = output_of(command.current_dir(repository()));
        path.is_ok_and(|path| Path::new(path.trim()).exists())
    };
    let mut remedies = Vec::new();
    let mut rustc = Command::new(std::env::var_os("RUSTC").unwrap_or_else(|| "rustc".into()));
    if !prints_existing_path(rustc.args(["--print=target-libdir", "--target", target])) {
        remedies.push(format!("rustup target add {target}"));
    }
    if !prints_existing_path(Command::new(format!("{triplet}-gcc")).arg("-print-file-name=libc.a"))
    {
        remedies.push(format!(
            "apt-get install gcc-{triplet} libc6-dev-{name}-cross"
        ));
    }
    (!remedies.is_empty()).then(|| remedies.join(" && "))
}
