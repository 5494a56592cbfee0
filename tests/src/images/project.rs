//! The images of this project's own programs, built from the working tree. Optimised programs are linked statically, so their images
//! hold nothing but them and their licences; the sidecar's also has nft. Unoptimised ones come with the C library.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

use anyhow::{Context, Result, anyhow};

use super::{Architecture, Contents, Image, ImageFile, ImageSpec, build_image, nft};
use crate::asterisk_chroot;
use crate::progress::{Step, output_of};
use crate::tools::cargo;

/// Always compiled together: another selection has other features, and compiles the dependencies again.
pub(super) const PACKAGES: [&str; 6] = [
    "pbx-operator",
    "pbx-sidecar",
    "pbx-guard",
    "pbx-ami",
    CTL_PACKAGE,
    "pbx-service",
];
pub(super) const CTL_PACKAGE: &str = "pbx-ctl";
/// Without it, glibc asks the network for names that /etc/hosts has.
const NSSWITCH: &[u8] = b"passwd: files\ngroup: files\nhosts: files dns\n";
const PASSWD: &[u8] =
    b"root:x:0:0:root:/:/sbin/nologin\npbx:x:65532:65532:pbx-ha:/:/sbin/nologin\n";

const LICENCES: &str = "usr/share/doc/pbx-ha/copyright";

static USES_RELEASE_PROFILE: AtomicBool = AtomicBool::new(false);

/// How the programs are compiled.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Profile {
    /// For development: less optimised, and built much sooner.
    Local,
    /// The release build.
    Release,
}

/// Everything that a PBX cluster runs.
#[derive(Clone, Debug)]
pub struct ProjectImages {
    /// The operator.
    pub operator: Image,
    /// Sidecar and guard, both in /usr/bin.
    pub sidecar: Image,
    /// Asterisk.
    pub asterisk: Image,
}

impl Profile {
    /// Of the programs that this process builds for its fixtures: `Local`, unless [`use_release_profile`] was called.
    pub fn of_fixtures() -> Self {
        if USES_RELEASE_PROFILE.load(Ordering::Relaxed) {
            Self::Release
        } else {
            Self::Local
        }
    }

    /// The Cargo profile name, which is also its folder below `target`.
    pub fn name(self) -> &'static str {
        match self {
            Self::Local => "local",
            Self::Release => "release",
        }
    }
}

impl ProjectImages {
    /// All three images.
    pub fn all(&self) -> [&Image; 3] {
        [&self.asterisk, &self.operator, &self.sidecar]
    }
}

/// Makes every fixture of this process run the release build.
pub fn use_release_profile() {
    USES_RELEASE_PROFILE.store(true, Ordering::Relaxed);
}

/// Compiles operator, sidecar and guard and makes their images and that of Asterisk, the archives
/// below `target/images`. Quick when nothing changed.
pub fn build_project_images(profile: Profile) -> Result<ProjectImages> {
    thread::scope(|scope| {
        // Mostly waiting for the network, while the compiler uses the cores.
        let asterisk = scope.spawn(asterisk_chroot::image);
        let programs = build_programs(profile)?;
        asterisk
            .join()
            .map_err(|_| anyhow!("making the Asterisk image panicked"))??;
        images_of(&programs)
    })
}

/// Compiles operator, sidecar and guard, and returns the folder that holds them: static programs, which run on the machine as well.
/// Programs that the environment names replace those of [`Profile::Local`].
pub fn build_programs(profile: Profile) -> Result<PathBuf> {
    match std::env::var_os(crate::programs::VARIABLE) {
        Some(folder) if profile == Profile::Local => Ok(folder.into()),
        _ => build_programs_for(Architecture::Amd64, profile),
    }
}

/// Like `build_programs`, for any architecture whose toolchain is installed.
pub fn build_programs_for(architecture: Architecture, profile: Profile) -> Result<PathBuf> {
    let (name, target) = (architecture.name(), target_folder()?);
    let step = Step::begin(
        format!("The programs: compiling ({}, {name})", profile.name()),
        "4 to 15 minutes, seconds when little changed",
    );
    let mut command = static_build(architecture, profile, &target);
    step.run(&mut command, &target.join("images").join("compile.log"))?;
    step.done();
    Ok(target.join(architecture.target()).join(profile.name()))
}

/// Like `build_programs`, unoptimised and linked dynamically: they share their compiled dependencies with the tests, and a library can be preloaded.
pub fn build_dynamic_programs() -> Result<PathBuf> {
    build_dynamic(&crate::programs::NAMES)
}

fn build_dynamic(programs: &[&str]) -> Result<PathBuf> {
    let step = Step::begin(
        "The programs: compiling (dev)",
        "3 to 7 minutes, seconds when little changed",
    );
    // With an example, Cargo reuses the dependencies that it compiled for `cargo xtask` and the tests.
    let mut build = cargo();
    build.args(["build", "--workspace", "--example=xtask"]);
    build.arg("--features=pbx-tests/e2e");
    build.args(programs.iter().map(|name| format!("--bin={name}")));
    step.run(&mut build, &crate::tools::log_path("dynamic")?)?;
    step.done();
    Ok(target_folder()?.join("debug"))
}

/// The images for the demo, and the folder with `pbxctl`. They are a release folder's, or else unoptimised: then no dependency is compiled twice.
pub fn demo_images() -> Result<(ProjectImages, PathBuf)> {
    if let Some(release) = pbx_testkit::release_folder() {
        let open = |name: &str| Image::open(&release.join(format!("images/{name}.tar")));
        let images = ProjectImages {
            operator: open("operator")?,
            sidecar: open("sidecar")?,
            asterisk: open("asterisk")?,
        };
        return Ok((images, release.join("bin/amd64")));
    }
    let (installed, programs) = thread::scope(|scope| {
        let installed = scope.spawn(|| {
            asterisk_chroot::image()?;
            nft::c_libraries().map(drop)
        });
        let programs = build_dynamic(&["pbx-guard", "pbx-operator", "pbx-sidecar", "pbxctl"]);
        (installed.join().expect("it does not panic"), programs)
    });
    installed?;
    let (archives, programs) = (target_folder()?.join("images/demo"), programs?);
    let images = images_with(Architecture::Amd64, &programs, Vec::new(), &archives)?;
    Ok((images, programs))
}

/// Like `build_project_images`, from programs that are already compiled.
pub fn images_of(programs: &Path) -> Result<ProjectImages> {
    let licences = Contents::of_programs(Architecture::Amd64)?.licences()?;
    let archives = target_folder()?.join("images");
    images_for(Architecture::Amd64, programs, &licences, &archives)
}

/// The images of compiled programs, whose licence texts are `licences`. The archives of operator and sidecar go into `archives`.
pub fn images_for(
    architecture: Architecture,
    programs: &Path,
    licences: &str,
    archives: &Path,
) -> Result<ProjectImages> {
    let licences = vec![ImageFile::readable(LICENCES, licences)];
    images_with(architecture, programs, licences, archives)
}

/// `common` goes into the images of both operator and sidecar.
fn images_with(
    architecture: Architecture,
    programs: &Path,
    mut common: Vec<ImageFile>,
    archives: &Path,
) -> Result<ProjectImages> {
    if architecture.is_linked_dynamically(&programs.join("pbx-operator"))? {
        common.extend(nft::c_libraries()?);
    }
    std::fs::create_dir_all(archives).with_context(|| format!("create {}", archives.display()))?;
    let image = |name: &str, own: &[&str], mut files: Vec<ImageFile>| {
        let mut spec = small_image(name, programs, own);
        spec.architecture = architecture;
        files.retain(|file| common.iter().all(|it| it.path != file.path));
        spec.files.extend(files);
        spec.files.extend_from_slice(&common);
        build_image(&spec, &archives.join(format!("{name}.tar")))
    };
    let nft = nft::files(architecture)?;
    Ok(ProjectImages {
        operator: image("operator", &["pbx-operator"], Vec::new())?,
        sidecar: image("sidecar", &["pbx-sidecar", "pbx-guard"], nft)?,
        asterisk: asterisk_chroot::image_for(architecture)?,
    })
}

/// An image of static programs in /usr/bin, started by the first, as an unprivileged user.
fn small_image(name: &str, folder: &Path, programs: &[&str]) -> ImageSpec {
    let version = env!("CARGO_PKG_VERSION");
    let spec = ImageSpec {
        entrypoint: vec![format!("/usr/bin/{}", programs[0])],
        user: Some("65532:65532".into()),
        files: vec![
            ImageFile::readable("etc/nsswitch.conf", NSSWITCH),
            ImageFile::readable("etc/passwd", PASSWD),
        ],
        ..ImageSpec::named(format!("localhost/pbx-ha/{name}:{version}"))
    };
    programs.iter().fold(spec, |spec, program| {
        spec.with_program(&format!("usr/bin/{program}"), &folder.join(program))
    })
}

pub(super) fn static_build(architecture: Architecture, profile: Profile, target: &Path) -> Command {
    let mut command = crate::tools::cargo_without_clippy();
    command.args(["build", "--profile", profile.name()]);
    command.args(["--target", architecture.target()]);
    if architecture != Architecture::NATIVE {
        let (name, triplet) = (architecture.target(), architecture.triplet());
        command.arg(format!("--config=target.{name}.linker='{triplet}-gcc'"));
    }
    for package in PACKAGES {
        command.args(["--package", package]);
    }
    // With --target, RUSTFLAGS do not apply to build scripts. The programs abort on panic, so they need no unwind tables.
    command
        .env(
            "RUSTFLAGS",
            "-C target-feature=+crt-static -C force-unwind-tables=no",
        )
        .env("CARGO_TARGET_DIR", target);
    command
}

/// Cargo's target folder of this repository, as `CARGO_TARGET_DIR` and its settings have it.
pub fn target_folder() -> Result<PathBuf> {
    let text = output_of(cargo().args(["metadata", "--format-version", "1", "--no-deps"]))?;
    let metadata: serde_json::Value = serde_json::from_str(&text).context("read cargo metadata")?;
    let folder = metadata["target_directory"].as_str();
    folder
        .map(PathBuf::from)
        .ok_or_else(|| anyhow!("cargo metadata names no target_directory"))
}
