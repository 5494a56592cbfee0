//! Debian's packages inside images: which they are, their licence texts, and their builds for another architecture. Those are
//! unpacked and never run, so no emulator is needed.

use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result};

use super::{Architecture, FileContent, ImageFile};
use crate::progress::{Step, output_of};
use crate::tools::log_path;

/// dpkg's list of packages, in a root file system and in an image.
pub const STATUS: &str = "var/lib/dpkg/status";
/// The licence texts that the packages' copyright files refer to.
pub const COMMON_LICENCES: &str = "usr/share/common-licenses";

/// One package: its paragraph in [`STATUS`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Package(String);

impl Package {
    /// The packages in the text of [`STATUS`].
    pub fn all_in(status: &str) -> Vec<Self> {
        let paragraphs = status.split("\n\n").map(str::trim);
        let paragraphs = paragraphs.filter(|text| !text.is_empty());
        paragraphs.map(|text| Self(text.to_owned())).collect()
    }

    /// The packages of a root file system.
    pub fn all_of(root: &Path) -> Result<Vec<Self>> {
        let path = root.join(STATUS);
        let text = fs::read_to_string(&path).with_context(|| format!("read {}", path.display()))?;
        Ok(Self::all_in(&text))
    }

    /// The packages that own these paths, in a `root` that [`unpack`] has filled.
    pub(super) fn owning(root: &Path, paths: &[String]) -> Result<Vec<Self>> {
        let mut owners = Vec::new();
        for package in Self::all_of(root)? {
            let files = fs::read_to_string(package.file_list(root))
                .context("read a package's list of files")?;
            if files
                .lines()
                .any(|file| paths.iter().any(|path| file.ends_with(path)))
            {
                owners.push(package);
            }
        }
        Ok(owners)
    }

    fn file_list(&self, root: &Path) -> PathBuf {
        root.join(STATUS)
            .with_file_name(format!("{}.list", self.name()))
    }

    /// The first line of a field; empty if there is none.
    pub fn field(&self, name: &str) -> &str {
        let mut lines = self.0.lines();
        let value = lines.find_map(|line| line.strip_prefix(name)?.strip_prefix(": "));
        value.unwrap_or_default()
    }

    /// Its name.
    pub fn name(&self) -> &str {
        self.field("Package")
    }
}

/// What an image with files of these packages of `root` says about them: their list, and their licence texts.
pub(crate) fn notices(root: &Path, packages: &[Package]) -> Result<Vec<ImageFile>> {
    let mut paths: Vec<String> = packages
        .iter()
        .map(|package| format!("usr/share/doc/{}/copyright", package.name()))
        .collect();
    // debootstrap leaves the package perl without its own; it is that of perl-base.
    paths.retain(|path| path != "usr/share/doc/perl/copyright" || root.join(path).exists());
    for entry in fs::read_dir(root.join(COMMON_LICENCES)).context("list Debian's licences")? {
        let name = entry.context("list Debian's licences")?.file_name();
        paths.push(format!("{COMMON_LICENCES}/{}", name.display()));
    }
    let copy = |path: String| ImageFile {
        content: FileContent::Host(root.join(&path)),
        path,
        mode: 0o644,
    };
    let status: Vec<&str> = packages.iter().map(|package| package.0.as_str()).collect();
    let status = ImageFile::readable(STATUS, status.join("\n\n") + "\n");
    Ok(paths.into_iter().map(copy).chain([status]).collect())
}

/// Downloads the packages `names` and those that they depend on, from the sources of the Debian at `like`, and unpacks them into
/// `root`. Files that `root` has already stay, except [`STATUS`].
pub(crate) fn unpack(
    architecture: Architecture,
    like: &Path,
    names: &[&str],
    root: &Path,
) -> Result<()> {
    let name = architecture.name();
    let step = Step::begin(format!("Debian packages for {name}: unpacking"), "a minute");
    let log = log_path("debian-unpack")?;
    let scratch = tempfile::tempdir().context("make a folder for apt")?;
    let scratch = scratch.path();
    // apt checks signatures as the user `_apt`, who cannot reach keys below a private folder.
    fs::set_permissions(scratch, fs::Permissions::from_mode(0o755)).context("open apt's folder")?;
    let mut copy = Command::new("cp");
    output_of(copy.arg("--archive").arg(like.join("etc/apt")).arg(scratch))?;
    let apt = || {
        let mut apt = Command::new("apt-get");
        for option in [
            format!("Dir::Etc={}", scratch.join("apt").display()),
            format!("Dir::State::Lists={}", scratch.join("lists").display()),
            format!("Dir::Cache={}", scratch.display()),
            "Dir::State::status=/dev/null".to_owned(),
            format!("APT::Architecture={name}"),
            format!("APT::Architectures={name}"),
            // A mirror's snapshot may be older than the validity of its Release file.
            "Acquire::Check-Valid-Until=false".to_owned(),
        ] {
            apt.arg("--option").arg(option);
        }
        apt
    };
    for folder in ["lists/partial", "archives/partial"] {
        fs::create_dir_all(scratch.join(folder)).context("make a folder for apt")?;
    }
    // A third party's source may fail. That matters only if the download fails too.
    let update = step.run(apt().arg("update"), &log);
    let download = ["--download-only", "--yes", "--no-install-recommends"];
    step.run(apt().arg("install").args(download).args(names), &log)
        .or_else(|error| update.and(Err(error)))?;

    let list = root.join(STATUS);
    fs::create_dir_all(list.parent().expect("it is below the root")).context("make a root")?;
    let mut status = Vec::new();
    for deb in debs_in(&scratch.join("archives"))? {
        let script = r#"set -o pipefail; dpkg-deb --fsys-tarfile "$0" | tar --extract --verbose --skip-old-files --directory "$1""#;
        let files = output_of(
            Command::new("bash")
                .args(["-c", script])
                .arg(&deb)
                .arg(root),
        )?;
        let control = output_of(Command::new("dpkg-deb").arg("--field").arg(&deb))?;
        fs::write(Package(control.clone()).file_list(root), files)
            .context("write a package's list of files")?;
        status.push(control + "Status: install ok installed\n");
    }
    fs::write(&list, status.join("\n")).with_context(|| format!("write {}", list.display()))?;
    step.done();
    Ok(())
}

fn debs_in(folder: &Path) -> Result<BTreeSet<PathBuf>> {
    let mut debs = BTreeSet::new();
    for entry in fs::read_dir(folder).context("list what was downloaded")? {
        debs.insert(entry.context("list what was downloaded")?.path());
    }
    debs.retain(|path| path.extension().is_some_and(|kind| kind == "deb"));
    Ok(debs)
}
