//! Debian's packages inside images: which they are, whether the archive has newer ones, their licence texts, and their builds for another architecture. Those are
//! unpacked and never run, so no emulator is needed.

use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result};
use tempfile::TempDir;

use super::{Architecture, FileContent, Image, ImageFile};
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

    /// The packages of an image.
    pub fn all_of_image(image: &Image) -> Result<Vec<Self>> {
        let status = image.files(|path| path == STATUS)?.remove(STATUS);
        let status = status.unwrap_or_default();
        Ok(Self::all_in(&String::from_utf8_lossy(&status)))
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

/// This machine's apt with the sources of another Debian, and with no package installed.
pub(super) struct Apt {
    architecture: Architecture,
    folder: TempDir,
}

impl Apt {
    fn new(architecture: Architecture, like: &Path) -> Result<Self> {
        let folder = tempfile::tempdir().context("make a folder for apt")?;
        let path = folder.path();
        // apt checks signatures as the user `_apt`, who cannot reach keys below a private folder.
        fs::set_permissions(path, fs::Permissions::from_mode(0o755))
            .context("open apt's folder")?;
        let mut copy = Command::new("cp");
        output_of(copy.arg("--archive").arg(like.join("etc/apt")).arg(path))?;
        for name in ["lists/partial", "archives/partial"] {
            fs::create_dir_all(path.join(name)).context("make a folder for apt")?;
        }
        Ok(Self {
            architecture,
            folder,
        })
    }

    /// With the lists that the sources of the Debian at `like` have now.
    pub(super) fn updated(architecture: Architecture, like: &Path) -> Result<Self> {
        let apt = Self::new(architecture, like)?;
        // Otherwise a source that cannot be reached is only a warning.
        output_of(apt.command("apt-get").args(["update", "--error-on=any"]))
            .context("ask Debian's archive for its newest packages")?;
        Ok(apt)
    }

    /// The names of those of `packages` that the archive has in another version, or not at all.
    pub(super) fn outdated(&self, packages: &[Package]) -> Result<Vec<String>> {
        let mut show = self.command("apt-cache");
        show.args(["show", "--no-all-versions"]);
        let newest = Package::all_in(&output_of(show.args(packages.iter().map(Package::name)))?);
        let newest: BTreeSet<_> = newest
            .iter()
            .map(|it| (it.name(), it.field("Version")))
            .collect();
        let outdated = packages
            .iter()
            .filter(|it| !newest.contains(&(it.name(), it.field("Version"))));
        Ok(outdated.map(|it| it.name().to_owned()).collect())
    }

    /// When the archive was published. A mirror may be behind.
    pub(super) fn date(&self) -> Option<String> {
        let lists = fs::read_dir(self.folder.path().join("lists")).ok()?;
        let mut paths = lists.flatten().map(|entry| entry.path());
        let release = paths.find(|path| path.to_string_lossy().ends_with("Release"))?;
        let text = fs::read_to_string(release).ok()?;
        let date = text.lines().find_map(|line| line.strip_prefix("Date: "))?;
        Some(date.to_owned())
    }

    fn command(&self, program: &str) -> Command {
        let (name, folder) = (self.architecture.name(), self.folder.path());
        let mut apt = Command::new(program);
        for option in [
            format!("Dir::Etc={}", folder.join("apt").display()),
            format!("Dir::State::Lists={}", folder.join("lists").display()),
            format!("Dir::Cache={}", folder.display()),
            "Dir::State::status=/dev/null".to_owned(),
            format!("APT::Architecture={name}"),
            format!("APT::Architectures={name}"),
            // A mirror's snapshot may be older than the validity of its Release file.
            "Acquire::Check-Valid-Until=false".to_owned(),
        ] {
            apt.arg("--option").arg(option);
        }
        apt
    }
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
    let apt = Apt::new(architecture, like)?;
    // A third party's source may fail. That matters only if the download fails too.
    let update = step.run(apt.command("apt-get").arg("update"), &log);
    let download = ["--download-only", "--yes", "--no-install-recommends"];
    step.run(
        apt.command("apt-get")
            .arg("install")
            .args(download)
            .args(names),
        &log,
    )
    .or_else(|error| update.and(Err(error)))?;

    let list = root.join(STATUS);
    fs::create_dir_all(list.parent().expect("it is below the root")).context("make a root")?;
    let mut status = Vec::new();
    for deb in debs_in(&apt.folder.path().join("archives"))? {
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
