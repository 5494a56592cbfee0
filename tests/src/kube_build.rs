//! The cluster's own binaries. Kubernetes, etcd and `CoreDNS` are conda-forge's builds where `micromamba` is installed, and are compiled from
//! their Go modules elsewhere. The pause container is 20 lines of C.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};

use crate::packages::{self, COMPILER};
use crate::progress::{Step, output_of};
use crate::tools::{cached, conda_create, go_module, is_installed, log_path, make_executable};

/// The newest builds that conda-forge has.
const PREBUILT_VERSION: &str = "1.34.3";
const PREBUILT: [&str; 2] = ["etcd=3.4.16", "coredns=1.8.4"];
/// Names another Kubernetes of conda-forge, such as the oldest that is supported.
const VERSION_VARIABLE: &str = "PBXHA_KUBERNETES_VERSION";
/// If this variable is set, Kubernetes is compiled even when `micromamba` is installed.
const COMPILE_VARIABLE: &str = "PBXHA_COMPILE_KUBERNETES";
/// Stands in for the compiled binary, whose first argument names the component.
const DISPATCHER: &str = "#!/bin/sh\npart=$1\nshift\nexec \"${0%/*}/$part\" \"$@\"\n";
/// The Kubernetes that is compiled.
const KUBERNETES_VERSION: &str = "1.35.4";
const COREDNS_VERSION: &str = "1.15.0";
/// Raised when `pause.c` changes.
const PAUSE_REVISION: u32 = 1;

/// The one binary that is etcd, every Kubernetes component, and kubectl: the first argument says
/// which.
pub fn kubernetes() -> Result<PathBuf> {
    if let Some(folder) = prebuilt()? {
        return Ok(folder.join("kube"));
    }
    cached(&format!("kube-{KUBERNETES_VERSION}"), |scratch| {
        packages::ensure_go()?;
        packages::ensure(&[COMPILER])?;
        let step = Step::begin(
            format!("Kubernetes {KUBERNETES_VERSION} and etcd: building from Go modules, once"),
            "6 to 11 minutes on 2 cores",
        );
        build_kubernetes(&step, scratch)?;
        step.done();
        Ok(scratch.join("kube"))
    })
}

/// `CoreDNS` with the plugins for a cluster's own names, linked statically.
pub fn coredns() -> Result<PathBuf> {
    if let Some(folder) = prebuilt()? {
        return Ok(folder.join("coredns"));
    }
    cached(&format!("coredns-{COREDNS_VERSION}"), |scratch| {
        packages::ensure_go()?;
        let step = Step::begin(
            format!("CoreDNS {COREDNS_VERSION}: building from Go modules, once"),
            "1 to 4 minutes on 2 cores",
        );
        build_coredns(&step, scratch)?;
        step.done();
        Ok(scratch.join("coredns"))
    })
}

/// The process that holds a pod's namespaces, linked statically.
pub fn pause() -> Result<PathBuf> {
    cached(&format!("pause-{PAUSE_REVISION}"), |scratch| {
        let binary = scratch.join("pause");
        if let Some(release) = pbx_testkit::release_folder() {
            fs::copy(release.join("bin/demo/pause"), &binary).context("copy bin/demo/pause")?;
            return Ok(binary);
        }
        packages::ensure(&[COMPILER])?;
        let source = scratch.join("pause.c");
        write(&source, include_str!("../assets/pause/pause.c"))?;
        output_of(
            Command::new("gcc")
                .args([packages::C23, "-static", "-Os", "-s", "-o"])
                .arg(&binary)
                .arg(&source),
        )
        .context("compile the pause container")?;
        Ok(binary)
    })
}

/// The folder with conda-forge's programs; none where they are to be compiled.
fn prebuilt() -> Result<Option<PathBuf>> {
    let has_micromamba = is_installed("micromamba");
    if !has_micromamba || std::env::var_os(COMPILE_VARIABLE).is_some() {
        return Ok(None);
    }
    let version = std::env::var(VERSION_VARIABLE).unwrap_or_else(|_| PREBUILT_VERSION.into());
    let parts = ["server", "client"].map(|part| format!("kubernetes-{part}={version}"));
    let folder = cached(&format!("kube-prebuilt-{version}"), |scratch| {
        let step = Step::begin(
            "Kubernetes, etcd and CoreDNS: installing from conda-forge, once",
            "30 s",
        );
        let prefix = scratch.join("prefix");
        step.run(
            conda_create(&prefix).args(parts).args(PREBUILT),
            &log_path("kube-prebuilt")?,
        )
        .with_context(|| format!("to compile them instead, set {COMPILE_VARIABLE}=1"))?;
        let folder = prefix.join("bin");
        write(&folder.join("kube"), DISPATCHER)?;
        make_executable(&folder.join("kube"))?;
        step.done();
        Ok(folder)
    });
    folder.map(Some)
}

fn build_kubernetes(step: &Step, folder: &Path) -> Result<()> {
    let log = log_path("kube-build")?;
    write(
        &folder.join("main.go"),
        include_str!("../assets/kube/main.go"),
    )?;
    let upstream = upstream_go_mod()?;
    write(&folder.join("go.mod"), &kubernetes_go_mod(&upstream)?)?;
    step.run(go(folder).args(["mod", "tidy"]), &log)?;
    let linked = kubernetes_version_flags();
    step.run(
        go(folder).args([
            "build",
            "-v",
            "-trimpath",
            "-ldflags",
            &linked,
            "-o",
            "kube",
            ".",
        ]),
        &log,
    )
}

fn build_coredns(step: &Step, folder: &Path) -> Result<()> {
    let log = log_path("coredns-build")?;
    write(
        &folder.join("main.go"),
        include_str!("../assets/coredns/main.go"),
    )?;
    let go_mod = format!(
        "module coredns\n\ngo 1.27.0\n\nrequire github.com/coredns/coredns v{COREDNS_VERSION}\n"
    );
    write(&folder.join("go.mod"), &go_mod)?;
    step.run(go(folder).args(["mod", "tidy"]), &log)?;
    step.run(
        go(folder).env("CGO_ENABLED", "0").args([
            "build",
            "-v",
            "-trimpath",
            "-ldflags",
            "-s -w",
            "-o",
            "coredns",
            ".",
        ]),
        &log,
    )
}

/// The text of Kubernetes' own go.mod, from the module proxy.
fn upstream_go_mod() -> Result<String> {
    let module = format!("k8s.io/kubernetes@v{KUBERNETES_VERSION}");
    let path = go_module(&module)?.join("go.mod");
    fs::read_to_string(&path).with_context(|| format!("read {}", path.display()))
}

/// A go.mod for our binary. Kubernetes replaces its staging modules by folders of its own tree;
/// outside that tree each is the module published as v0.MINOR.PATCH.
fn kubernetes_go_mod(upstream: &str) -> Result<String> {
    let staging_version = KUBERNETES_VERSION.replacen("1.", "0.", 1);
    let replacements: Vec<String> = upstream
        .lines()
        .filter_map(|line| line.trim().split_once(" => ./staging/"))
        .map(|(module, _)| format!("\t{module} => {module} v{staging_version}"))
        .collect();
    ensure!(
        !replacements.is_empty(),
        "the go.mod of Kubernetes replaces no staging module"
    );
    Ok(format!(
        "module kube\n\ngo 1.27.0\n\ngodebug default=go1.25\n\n\
         require k8s.io/kubernetes v{KUBERNETES_VERSION}\n\nreplace (\n{}\n)\n",
        replacements.join("\n")
    ))
}

/// Without these the components report v0.0.0, and clients refuse them as too old.
fn kubernetes_version_flags() -> String {
    let minor = KUBERNETES_VERSION
        .split('.')
        .nth(1)
        .expect("a version has three numbers");
    let server = "k8s.io/component-base/version";
    let client = "k8s.io/client-go/pkg/version";
    format!(
        "-s -w -X {server}.gitVersion=v{KUBERNETES_VERSION} -X {server}.gitMajor=1 \
         -X {server}.gitMinor={minor} -X {client}.gitVersion=v{KUBERNETES_VERSION}"
    )
}

fn go(folder: &Path) -> Command {
    let mut command = Command::new("go");
    command.current_dir(folder);
    command
}

fn write(path: &Path, text: &str) -> Result<()> {
    fs::write(path, text).with_context(|| format!("write {}", path.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn staging_modules_become_published_ones() {
        let upstream = "module k8s.io/kubernetes\nreplace (\n\tk8s.io/api => ./staging/src/k8s.io/api\n\
                        \tk8s.io/kubelet => ./staging/src/k8s.io/kubelet\n)\n";
        let text = kubernetes_go_mod(upstream).unwrap();
        assert!(text.contains("k8s.io/api => k8s.io/api v0.35.4"), "{text}");
        assert!(
            text.contains("k8s.io/kubelet => k8s.io/kubelet v0.35.4"),
            "{text}"
        );
        assert!(kubernetes_go_mod("module other\n").is_err());
    }
}
