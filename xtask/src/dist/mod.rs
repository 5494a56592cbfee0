//! `cargo xtask dist`: writes a release into one folder, which is all that a user needs. `contributing/releasing.md` lists its files.
//!
//! The images are made by `pbx_tests::images`, like those that the tests run. Pushing is left to the folder's own script, `push.sh` here.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};
use clap::Args;
use clap::builder::{PossibleValuesParser, TypedValueParser};
use pbx_tests::asterisk_chroot::{TESTED_TAG, with_tag};
use pbx_tests::images::{
    Architecture, Contents, Image, ProjectImages, append_licence, build_index, debian,
    demo_licences, images_for, target_folder, update_packages,
};
use pbx_tests::kube_build;
use pbx_tests::packages::{self, PUSH};
use pbx_tests::progress::{Step, output_of};
use pbx_tests::test_cluster::repository;
use pbx_tests::tools::{helm, make_executable};

use crate::cluster::BuildProfile;

mod plugin;
mod programs;
mod sbom;

const VERSION: &str = env!("CARGO_PKG_VERSION");
/// The manual, and what it links to or names in commands.
const COPIED: [&str; 14] = [
    "ARCHITECTURE.md",
    "CHANGELOG.md",
    "CONTRIBUTING.md",
    "LICENSE",
    "NOTICE",
    "README.md",
    "SECURITY.md",
    "bench/results",
    "charts",
    "contributing",
    "decisions",
    "docker",
    "docs",
    "examples",
];
const CHART: &str = "charts/pbx-ha";
/// The manual as a site.
const SITE: &str = "manual";
/// The names of the images, in the order of [`ProjectImages::all`].
const IMAGES: [&str; 3] = ["asterisk", "operator", "sidecar"];

/// What to build, and where to put it.
#[derive(Args)]
pub(crate) struct Arguments {
    /// Write into this new or empty folder [default: target/dist, which is replaced]
    #[arg(long, value_name = "DIR")]
    out: Option<PathBuf>,
    /// Then push the images and the chart to this host and path, such as registry.example.com/telephony
    #[arg(long, value_name = "REGISTRY")]
    push: Option<String>,
    /// The registry has no TLS
    #[arg(long, requires = "push")]
    plain_http: bool,
    /// Only for this architecture [default: amd64, and arm64 if its toolchain is installed]
    #[arg(long, value_parser = architecture_parser())]
    architecture: Vec<Architecture>,
    /// How to compile
    #[arg(long, value_enum, default_value_t = BuildProfile::Release)]
    profile: BuildProfile,
    /// Compile nothing, and take the static programs of this folder; once for each architecture
    #[arg(long, value_name = "DIR", conflicts_with_all = ["architecture", "profile"])]
    programs: Vec<PathBuf>,
    /// Also pack the plugin for macOS and Windows, from this folder's `TARGET/release/pbxctl`
    #[arg(long, value_name = "DIR")]
    plugins: Option<PathBuf>,
    /// Where the plugin's archives will be published, for the krew manifest
    #[arg(long, value_name = "URL")]
    download_url: Option<String>,
}

/// What was made for one architecture.
struct Build {
    architecture: Architecture,
    contents: Contents,
    images: ProjectImages,
    /// The date of the archive that has its Debian packages.
    packages_of: Option<String>,
}

pub(crate) fn run(arguments: &Arguments) -> Result<()> {
    ensure!(
        rustix::process::geteuid().is_root() && Architecture::NATIVE == Architecture::Amd64,
        "the Asterisk image is made by debootstrap: run this as root, on Debian for x86_64"
    );
    let out = output_folder(arguments.out.as_deref())?;
    // An interrupted run leaves no half of a release under the release's name.
    let scratch = tempfile::Builder::new()
        .prefix(".dist-")
        .tempdir_in(
            out.parent()
                .context("the root is no folder for a release")?,
        )
        .with_context(|| format!("make a folder beside {}", out.display()))?;
    let folder = scratch.path().join("release");
    write(&folder.join("push"), include_str!("push.sh"))?;
    make_executable(&folder.join("push"))?;
    // A mistake in the registry's name shows now, not after the compiler.
    push(arguments, &folder, &["--dry-run"])?;

    let mut plugins = match &arguments.plugins {
        Some(built) => plugin::foreign_archives(built, &folder)?,
        None => Vec::new(),
    };
    let programs = programs::provide(arguments)?;
    crate::manual::build(&folder.join(SITE))?;
    write_demo(&folder)?;
    let mut builds = Vec::new();
    for (architecture, programs) in &programs.folders {
        let built = build(*architecture, programs, scratch.path(), &folder)?;
        let (platform, licences) = (("linux", architecture.name()), built.contents.licences()?);
        plugins.push(plugin::archive(
            platform,
            &programs.join("pbxctl"),
            &licences,
            &folder,
        )?);
        builds.push(built);
    }
    let step = Step::begin("Images, chart, manual, SBOM and checksums", "5 s");
    write_images(&builds, &folder.join("images"))?;
    let mut copy = Command::new("cp");
    copy.args(["--recursive", "--dereference", "--parents"])
        .args(COPIED);
    output_of(copy.arg(&folder).current_dir(repository()))?;
    let tag = builds[0].images.asterisk.tag();
    set_asterisk_tag(&folder, tag)?;
    package_chart(&builds, scratch.path(), &folder)?;
    let krew = plugin::manifest(&plugins, arguments.download_url.as_deref())?;
    write(&folder.join("krew/pbx.yaml"), krew)?;
    let sbom = format!("{:#}\n", sbom::of(&builds)?);
    write(&folder.join(format!("pbx-ha-{VERSION}.cdx.json")), sbom)?;
    write_checksums(&folder)?;
    if arguments.out.is_none() && out.exists() {
        fs::remove_dir_all(&out).with_context(|| format!("remove {}", out.display()))?;
    }
    fs::rename(&folder, &out).with_context(|| format!("write {}", out.display()))?;
    step.done();

    let names: Vec<&str> = builds.iter().map(|one| one.architecture.name()).collect();
    let (names, shown) = (names.join(" and "), out.display());
    println!("pbx-ha {VERSION} for {names} is in {shown}");
    if let Some(date) = &builds[0].packages_of {
        println!("Its images have Debian's packages of {date}");
    }
    if tag != TESTED_TAG {
        println!(
            "Debian now has Asterisk {tag}, and this release was tested with {TESTED_TAG}. Clusters that name no image move to asterisk:{tag} when you upgrade: try your files with it first"
        );
    }
    for reason in &programs.skipped {
        println!("Skipped {reason}");
    }
    push(arguments, &out, &[])
}

fn architecture_parser() -> impl TypedValueParser<Value = Architecture> {
    PossibleValuesParser::new(Architecture::ALL.map(Architecture::name)).map(|name| {
        let mut all = Architecture::ALL.into_iter();
        all.find(|one| one.name() == name)
            .expect("clap allows only these names")
    })
}

/// The release's folder, as an absolute path whose parent exists. Nothing that a user has put there is replaced.
fn output_folder(chosen: Option<&Path>) -> Result<PathBuf> {
    let out = match chosen {
        Some(out) => out.to_owned(),
        None => target_folder()?.join("dist"),
    };
    fs::create_dir_all(&out).with_context(|| format!("create {}", out.display()))?;
    let mut entries = fs::read_dir(&out).with_context(|| format!("list {}", out.display()))?;
    ensure!(
        chosen.is_none() || entries.next().is_none(),
        "{} is not empty: name a new folder",
        out.display()
    );
    out.canonicalize().context("find the release's folder")
}

/// Writes the files of one architecture into `folder`, but for the images, which go into `scratch`.
fn build(
    architecture: Architecture,
    programs: &Path,
    scratch: &Path,
    folder: &Path,
) -> Result<Build> {
    let name = architecture.name();
    let packages_of = update_packages(architecture)?;
    let step = Step::begin(format!("Images and packages for {name}"), "15 s");
    let contents = Contents::of_programs(architecture)?;
    let text = contents.licences()?;
    let licences = folder.join(format!("licences/programs-{name}.txt"));
    write(&licences, &text)?;
    let bin = folder.join("bin").join(name);
    programs::copy(programs, &bin)?;
    let images = images_for(architecture, &bin, &text, &scratch.join(name))?;
    for (image_name, image) in [("asterisk", &images.asterisk), ("sidecar", &images.sidecar)] {
        let path = format!("licences/{image_name}-image-{name}.txt");
        write(&folder.join(path), licences_in(image)?)?;
    }
    pbx_tests::deb::build(&bin, name, &licences, Some(&folder.join(SITE)), folder)?;
    step.done();
    Ok(Build {
        architecture,
        contents,
        images,
        packages_of,
    })
}

/// Writes `./demo` and what it runs in the place of a compiler: this very program, and the pause container.
fn write_demo(folder: &Path) -> Result<()> {
    // Not by its path: Cargo may have replaced the file since this process began.
    let own = PathBuf::from(format!("/proc/{}/exe", std::process::id()));
    for (source, name) in [(own, "xtask"), (kube_build::pause()?, "pause")] {
        let mut install = Command::new("install");
        install.args(["-D", "--strip"]).arg(source);
        output_of(install.arg(folder.join("bin/demo").join(name)))?;
    }
    write(&folder.join("demo"), include_str!("../../../demo"))?;
    make_executable(&folder.join("demo"))?;
    write(&folder.join("licences/demo.txt"), demo_licences()?)
}

/// The licence texts that an image carries, as one text.
fn licences_in(image: &Image) -> Result<String> {
    let is_licence = |path: &str| {
        path.starts_with("usr/share/doc/") || path.starts_with(debian::COMMON_LICENCES)
    };
    let mut text = String::new();
    for (path, licence) in image.files(is_licence)? {
        append_licence(&mut text, &path, &String::from_utf8_lossy(&licence));
    }
    Ok(text)
}

/// Has the folder's chart and examples name the Asterisk image that it has.
fn set_asterisk_tag(folder: &Path, tag: &str) -> Result<()> {
    let mut paths = vec![folder.join(CHART).join("values.yaml")];
    for entry in fs::read_dir(folder.join("examples")).context("list the examples")? {
        paths.push(entry.context("list the examples")?.path());
    }
    for path in paths.iter().filter(|path| path.is_file()) {
        let text = fs::read_to_string(path).with_context(|| format!("read {}", path.display()))?;
        write(path, with_tag(&text, tag))?;
    }
    Ok(())
}

/// The chart, with the architectures of the images.
fn package_chart(builds: &[Build], scratch: &Path, folder: &Path) -> Result<()> {
    let copy = scratch.join("chart");
    output_of(
        Command::new("cp")
            .arg("--recursive")
            .arg(folder.join(CHART))
            .arg(&copy),
    )?;
    let values = fs::read_to_string(copy.join("values.yaml")).context("read the chart's values")?;
    let names: Vec<_> = builds.iter().map(|it| it.architecture.name()).collect();
    let listed = format!("architectures: [{}]", names.join(", "));
    write(
        &copy.join("values.yaml"),
        values.replace("architectures: []", &listed),
    )?;
    let mut package = Command::new(helm()?);
    output_of(
        package
            .arg("package")
            .arg(copy)
            .arg("--destination")
            .arg(folder),
    )
    .map(drop)
}

fn write_images(builds: &[Build], folder: &Path) -> Result<()> {
    fs::create_dir(folder).with_context(|| format!("create {}", folder.display()))?;
    for (index, name) in IMAGES.into_iter().enumerate() {
        let archive = folder.join(format!("{name}.tar"));
        let images: Vec<(Architecture, &Image)> = builds
            .iter()
            .map(|build| (build.architecture, build.images.all()[index]))
            .collect();
        // An index also for arm64 alone, so that other machines refuse the image by name.
        if let [(Architecture::Amd64, image)] = images[..] {
            fs::copy(&image.archive, &archive).with_context(|| format!("copy the image {name}"))?;
        } else {
            build_index(&images, &archive)?;
        }
    }
    Ok(())
}

fn write_checksums(folder: &Path) -> Result<()> {
    let mut find = Command::new("find");
    let files = output_of(find.arg(folder).args(["-type", "f", "-printf", "%P\\n"]))?;
    let mut files: Vec<&str> = files.lines().collect();
    files.sort_unstable();
    let sums = output_of(Command::new("sha256sum").args(files).current_dir(folder))?;
    write(&folder.join("SHA256SUMS"), sums)
}

/// Runs the folder's script, if `--push` is given.
fn push(arguments: &Arguments, folder: &Path, flags: &[&str]) -> Result<()> {
    let Some(registry) = &arguments.push else {
        return Ok(());
    };
    packages::ensure(&[PUSH])?;
    let mut script = Command::new(folder.join("push"));
    script.env("HELM", helm()?).args(flags);
    script.args(arguments.plain_http.then_some("--plain-http"));
    let status = script.arg(registry).status().context("run push")?;
    ensure!(status.success(), "cannot push to {registry}");
    Ok(())
}

fn write(path: &Path, content: impl AsRef<[u8]>) -> Result<()> {
    let folder = path.parent().expect("a file is in a folder");
    fs::create_dir_all(folder)
        .and_then(|()| fs::write(path, content))
        .with_context(|| format!("write {}", path.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn chart_and_examples_of_the_folder_get_the_tag_of_its_image() {
        let folder = tempfile::tempdir().unwrap();
        let mut copy = Command::new("cp");
        copy.args(["--recursive", "charts", "examples"]);
        output_of(copy.arg(folder.path()).current_dir(repository())).unwrap();
        set_asterisk_tag(folder.path(), "99").unwrap();
        let files_with = |tag: &str| {
            let mut grep = Command::new("grep");
            grep.args(["-rlE", &format!("asterisk:{tag}|tag: .{tag}")]);
            let found = grep.arg(folder.path()).output().unwrap().stdout;
            String::from_utf8(found).unwrap()
        };
        assert_eq!(files_with(TESTED_TAG), "");
        let changed = files_with("99");
        assert!(changed.contains("values.yaml") && changed.contains("tutorial.yaml"));
    }

    #[test]
    fn releases_are_built_with_the_compiler_of_the_tests() {
        for name in ["test", "release"] {
            let path = repository().join(format!(".github/workflows/{name}.yaml"));
            let text = fs::read_to_string(path).unwrap();
            let workflow: serde_yaml::Value = serde_yaml::from_str(&text).unwrap();
            let toolchain = &workflow["env"]["RUSTUP_TOOLCHAIN"];
            assert_eq!(toolchain, env!("CARGO_PKG_RUST_VERSION"), "{name}");
        }
    }
}
