//! The images of the three Dockerfiles, built by buildah without a registry. Their two base images are made here, by debootstrap and with this machine's Rust.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result};

use super::{Image, ProjectImages};
use crate::asterisk_chroot::{self, SUITE};
use crate::packages::{self, ASTERISK_CHROOT, PackageSet};
use crate::progress::{Step, output_of};
use crate::test_cluster::repository;
use crate::tools::{cache_dir, cached, cargo, log_path};

const BUILDAH: PackageSet = PackageSet {
    purpose: "building the Dockerfiles",
    packages: &["buildah"],
};
const RUST_IMAGE: &str = "docker.io/library/rust:1.100-bookworm";
/// Of the base image with Rust. An optimised build would take three times as long, and prove no more about the Dockerfiles.
const RUST_ENVIRONMENT: [&str; 6] = [
    "PATH=/opt/rust/bin:/usr/sbin:/usr/bin:/sbin:/bin",
    "CARGO_HOME=/opt/cargo",
    "CARGO_NET_OFFLINE=true",
    "CARGO_PROFILE_RELEASE_OPT_LEVEL=0",
    "CARGO_PROFILE_RELEASE_LTO=off",
    "CARGO_INCREMENTAL=0",
];

/// Writes the images' archives into `folder`. They have the names that the chart expects.
pub fn build(folder: &Path) -> Result<ProjectImages> {
    packages::ensure(&[ASTERISK_CHROOT, BUILDAH])?;
    let storage = tempfile::tempdir_in(cache_dir()?).context("make a folder for buildah")?;
    let buildah = Buildah(storage.path());
    buildah.import_debian()?;
    buildah.import(
        &debian("bookworm", &["gcc", "libc6-dev"])?,
        RUST_IMAGE,
        &RUST_ENVIRONMENT,
    )?;
    let (rust, version) = (rust_volumes()?, env!("CARGO_PKG_VERSION"));
    let tag = asterisk_chroot::image_tag()?;
    let asterisk = [format!("--build-arg=VERSION={tag}")];
    Ok(ProjectImages {
        asterisk: buildah.build("docker", "asterisk", &tag, "docker", &asterisk, folder)?,
        operator: buildah.build("docker", "operator", version, ".", &rust, folder)?,
        sidecar: buildah.build("docker", "sidecar", version, ".", &rust, folder)?,
    })
}

/// The manual's image with Python, on top of the supplied one.
pub fn build_with_python(folder: &Path) -> Result<Image> {
    packages::ensure(&[ASTERISK_CHROOT, BUILDAH])?;
    let storage = tempfile::tempdir_in(cache_dir()?).context("make a folder for buildah")?;
    let buildah = Buildah(storage.path());
    buildah.import_debian()?;
    let supplied = format!(
        "oci-archive:{}",
        asterisk_chroot::image()?.archive.display()
    );
    let id = output_of(&mut buildah.command(&["pull", "--quiet", &supplied]))?;
    let base = format!("--build-arg=ASTERISK={}", id.trim());
    buildah.build("examples", "python", "1", "examples", &[base], folder)
}

fn debian(suite: &str, packages: &[&str]) -> Result<PathBuf> {
    cached(&format!("base-image-{suite}"), |scratch| {
        let root = scratch.join("root");
        asterisk_chroot::bootstrap(suite, &root)?;
        let script = format!(
            "apt-get install --yes --no-install-recommends {}; apt-get clean",
            packages.join(" ")
        );
        output_of(
            Command::new("chroot")
                .arg(&root)
                .args(["sh", "-ec", &script]),
        )?;
        Ok(root)
    })
}

/// This machine's toolchain and crates, and a folder that keeps what the two Dockerfiles compile alike.
fn rust_volumes() -> Result<Vec<String>> {
    output_of(cargo().args(["fetch", "--locked"]))?;
    let sysroot = output_of(Command::new("rustc").args(["--print", "sysroot"]))?;
    let home = std::env::var_os("CARGO_HOME").map(PathBuf::from);
    let home = home
        .or_else(|| Some(std::env::home_dir()?.join(".cargo")))
        .context("set CARGO_HOME")?;
    let target = cache_dir()?.join("dockerfiles-target");
    fs::create_dir_all(&target).with_context(|| format!("create {}", target.display()))?;
    Ok(vec![
        format!("--volume={}:/opt/rust:ro", sysroot.trim()),
        format!("--volume={}:/opt/cargo", home.display()),
        format!("--volume={}:/src/target", target.display()),
    ])
}

/// With its storage in this folder.
struct Buildah<'a>(&'a Path);

impl Buildah<'_> {
    /// vfs and chroot also work inside a container.
    fn command(&self, words: &[&str]) -> Command {
        let mut buildah = Command::new("buildah");
        buildah
            .arg("--root")
            .arg(self.0.join("root"))
            .arg("--runroot")
            .arg(self.0.join("run"));
        buildah.arg("--storage-driver=vfs").args(words);
        buildah
            .env("BUILDAH_ISOLATION", "chroot")
            .current_dir(repository());
        buildah
    }

    fn import_debian(&self) -> Result<()> {
        let name = format!("docker.io/library/debian:{SUITE}-slim");
        self.import(
            &debian(SUITE, &[])?,
            &name,
            &["PATH=/usr/sbin:/usr/bin:/sbin:/bin"],
        )
    }

    fn import(&self, root: &Path, name: &str, environment: &[&str]) -> Result<()> {
        let container = output_of(&mut self.command(&["from", "scratch"]))?;
        let container = container.trim();
        output_of(self.command(&["add", container]).arg(root).arg("/"))?;
        let variables = environment
            .iter()
            .map(|variable| format!("--env={variable}"));
        output_of(self.command(&["config"]).args(variables).arg(container))?;
        output_of(&mut self.command(&["commit", "--rm", container, name])).map(drop)
    }

    fn build(
        &self,
        place: &str,
        name: &str,
        tag: &str,
        context: &str,
        flags: &[String],
        folder: &Path,
    ) -> Result<Image> {
        let (file, reference) = (
            format!("{place}/{name}.Dockerfile"),
            format!("localhost/pbx-ha/{name}:{tag}"),
        );
        let step = Step::begin(format!("{file}: building"), "2 to 10 minutes");
        let mut build = self.command(&[
            "build",
            "--pull-never",
            "--file",
            &file,
            "--tag",
            &reference,
        ]);
        step.run(
            build.args(flags).arg(context),
            &log_path(&format!("dockerfile-{name}"))?,
        )?;
        let archive = folder.join(format!("dockerfile-{name}.tar"));
        let destination = format!("oci-archive:{}:{reference}", archive.display());
        output_of(&mut self.command(&["push", &reference, &destination]))?;
        step.done();
        Image::open(&archive)
    }
}
