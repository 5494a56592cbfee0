//! A real Asterisk from Debian's packages: a root file system made by debootstrap, trimmed to
//! what a PBX runs, and the image of it.
//!
//! Trimmed are package management, documentation but for the licences, and the modules that drag in tens of megabytes
//! for things no test uses (Calendar brings ICU, SNMP brings Perl). What is left starts as it does
//! in Debian, configuration included.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};
use data_encoding::HEXLOWER;
use sha2::{Digest as _, Sha256};

use crate::images::debian::{self, Package};
use crate::images::{Architecture, Image, ImageFile, ImageSpec, build_image};
use crate::packages::{self, ASTERISK_CHROOT};
use crate::progress::{Step, output_of};
use crate::tools::{cached, cached_at_any_version, log_path};

/// The image's name in the chart and the examples of a checkout. The image that is built has the tag of its own Asterisk.
pub const IMAGE: &str = "localhost/pbx-ha/asterisk:22";
/// The tag of [`IMAGE`]: the major version of Asterisk with which the project is tested.
pub const TESTED_TAG: &str = "22";
const PACKAGES: [&str; 3] = ["asterisk", "odbc-mariadb", "odbc-postgresql"];
/// Brings a root file system up to date. A package that has left the archive gets no more fixes.
const UPGRADE: &str = "apt-get update --error-on=any
apt-get dist-upgrade --yes --no-install-recommends
apt-get purge --yes '?obsolete'";
/// Names a root file system with another Asterisk, for the tests on hosts.
pub const VARIABLE: &str = "PBXHA_ASTERISK_ROOTFS";
/// Debian's release that carries Asterisk.
pub(crate) const SUITE: &str = "forky";
/// Changed with the list of packages, so that a root file system in the cache is made again.
const PREFIX: &str = "asterisk-odbc-forky-";
/// Raised when the image's settings change. Its files are in the archive's name by their hash.
const IMAGE_REVISION: u32 = 7;
/// The modules that are left out; the Dockerfile installs the same file.
const MODULES: &[u8] = include_bytes!("../../docker/asterisk-modules.conf");
/// What the image has beyond [`rootfs`]; the Dockerfile uses the same files.
const EXTRAS: &str = include_str!("../../docker/asterisk-extras.sh");
const SENDMAIL: &[u8] = include_bytes!("../../docker/sendmail");
/// The XML documentation that Asterisk reads at every start, and the stylesheet that trims it for the image.
const DOCUMENTATION: &str = "usr/share/asterisk/documentation/core-en_US.xml";
const DOCUMENTATION_LEFT: &str = include_str!("../../docker/asterisk-documentation.xsl");

/// Left out of the image: a path, or all paths that begin with it when it ends with `*`. Other architectures have their own triplet in it.
const TRIMMED: &[&str] = &[
    "etc/asterisk/modules.conf",
    DOCUMENTATION,
    "etc/apt*",
    "etc/cron*",
    // debootstrap copies these two from the machine.
    "etc/hostname",
    "etc/resolv.conf",
    "etc/systemd*",
    "usr/bin/perl*",
    "usr/lib/apt*",
    "usr/lib/gnupg*",
    "usr/lib/systemd*",
    "usr/lib/x86_64-linux-gnu/asterisk/modules/app_jack.so",
    "usr/lib/x86_64-linux-gnu/asterisk/modules/cdr_radius.so",
    "usr/lib/x86_64-linux-gnu/asterisk/modules/cdr_tds.so",
    "usr/lib/x86_64-linux-gnu/asterisk/modules/cel_radius.so",
    "usr/lib/x86_64-linux-gnu/asterisk/modules/cel_tds.so",
    "usr/lib/x86_64-linux-gnu/asterisk/modules/chan_console.so",
    "usr/lib/x86_64-linux-gnu/asterisk/modules/codec_codec2.so",
    "usr/lib/x86_64-linux-gnu/asterisk/modules/res_calendar*",
    "usr/lib/x86_64-linux-gnu/asterisk/modules/res_snmp.so",
    "usr/lib/x86_64-linux-gnu/libapt*",
    "usr/lib/x86_64-linux-gnu/libasound*",
    "usr/lib/x86_64-linux-gnu/libcodec2*",
    "usr/lib/x86_64-linux-gnu/libdb-5*",
    "usr/lib/x86_64-linux-gnu/libicu*",
    "usr/lib/x86_64-linux-gnu/libjack*",
    "usr/lib/x86_64-linux-gnu/libnetsnmp*",
    "usr/lib/x86_64-linux-gnu/libperl*",
    "usr/lib/x86_64-linux-gnu/libsnmp*",
    "usr/lib/x86_64-linux-gnu/perl*",
    "usr/sbin/policy-rc.d",
    "usr/share/bash-completion*",
    "usr/share/doc*",
    "usr/share/info*",
    "usr/share/keyrings*",
    "usr/share/lintian*",
    "usr/share/locale*",
    "usr/share/man*",
    "usr/share/perl*",
    "usr/share/snmp*",
    "var/cache*",
    "var/lib/apt*",
    "var/lib/dpkg*",
    "var/log*",
];

/// The root file system with Asterisk in it, made when missing.
pub fn rootfs() -> Result<PathBuf> {
    if let Some(other) = std::env::var_os(VARIABLE).map(PathBuf::from) {
        ensure!(
            other.join("usr/sbin/asterisk").exists(),
            "{VARIABLE}: {} has no usr/sbin/asterisk",
            other.display()
        );
        return Ok(other);
    }
    cached_at_any_version(PREFIX, |scratch| {
        packages::ensure(&[ASTERISK_CHROOT])?;
        let root = scratch.join("root");
        bootstrap(SUITE, &root)?;
        install_asterisk(&root)?;
        let version = installed_version(&root)?;
        Ok((root, version))
    })
}

/// Debian 11's Asterisk 16, which has `chan_sip`; made when missing.
pub fn rootfs_of_release_16() -> Result<PathBuf> {
    cached("asterisk-bullseye-1", |scratch| {
        packages::ensure(&[ASTERISK_CHROOT])?;
        let root = scratch.join("root");
        bootstrap("bullseye", &root)?;
        install_asterisk(&root)?;
        Ok(root)
    })
}

/// The image of [`image_root`], which starts `asterisk -f` as user 101. Its tag is the major version of its Asterisk.
pub fn image() -> Result<Image> {
    image_for(Architecture::Amd64)
}

/// Like [`image`], for any architecture.
pub fn image_for(architecture: Architecture) -> Result<Image> {
    let root = image_root()?;
    let version = installed_version(&root)?;
    let packages = fs::read(root.join(debian::STATUS)).context("read the list of packages")?;
    let trimmed = TRIMMED.join("\n");
    let inputs = [
        MODULES,
        EXTRAS.as_bytes(),
        SENDMAIL,
        DOCUMENTATION_LEFT.as_bytes(),
        trimmed.as_bytes(),
        &packages,
    ];
    let files = Sha256::digest(inputs.concat());
    let files = u32::from_be_bytes([files[0], files[1], files[2], files[3]]);
    let name = architecture.name();
    let archive = cached(
        &format!("image-asterisk-{version}-{name}-{IMAGE_REVISION}-{files:08x}.tar"),
        |scratch| {
            let root = if architecture == Architecture::NATIVE {
                root.clone()
            } else {
                foreign_rootfs(&root, architecture, scratch)?
            };
            let step = Step::begin(format!("Image of Asterisk {version} for {name}"), "5 s");
            let archive = scratch.join("image.tar");
            let documentation = short_documentation(&root, scratch)?;
            build_image(&spec(architecture, root, documentation)?, &archive)?;
            step.done();
            Ok(archive)
        },
    )?;
    Image::open(&archive)
}

/// The tag of [`image`], or in a release folder that of its image.
pub fn image_tag() -> Result<String> {
    let image = match pbx_testkit::release_folder() {
        Some(release) => Image::open(&release.join("images/asterisk.tar"))?,
        None => image()?,
    };
    Ok(image.tag().to_owned())
}

/// The text of an example or of the chart's values, with another tag of the image.
pub fn with_tag(text: &str, tag: &str) -> String {
    let forms = |tag: &str| [format!("/asterisk:{tag}"), format!("tag: \"{tag}\"")];
    let pairs = forms(TESTED_TAG).into_iter().zip(forms(tag));
    pairs.fold(text.to_owned(), |text, (old, new)| text.replace(&old, &new))
}

/// The image's files before they are trimmed, and without its sendmail; made when missing, with the packages of that day. It begins as a copy of
/// [`rootfs`], which stays as a server's Debian is.
pub fn image_root() -> Result<PathBuf> {
    let plain = rootfs()?;
    let script = format!("{UPGRADE}\n{EXTRAS}\napt-get clean");
    let inputs = Sha256::digest(format!("{}{script}", plain.display()));
    let inputs = HEXLOWER.encode(&inputs[..4]);
    cached(&format!("image-root-{inputs}"), |scratch| {
        let step = Step::begin(
            "Updates, mail, music and certificates for Asterisk's image",
            "20 s",
        );
        let root = scratch.join("root");
        output_of(Command::new("cp").arg("--archive").arg(&plain).arg(&root))?;
        let mut install = Command::new("chroot");
        install.arg(&root).args(["sh", "-ec", &script]);
        step.run(
            install.env("DEBIAN_FRONTEND", "noninteractive"),
            &log_path("asterisk-chroot")?,
        )?;
        step.done();
        Ok(root)
    })
}

/// A copy of `native` whose /usr holds the files of the same packages for another architecture. What their install scripts have made
/// does not depend on the architecture, and stays: users, owners, /etc, and the links of the alternatives.
fn foreign_rootfs(native: &Path, architecture: Architecture, scratch: &Path) -> Result<PathBuf> {
    let root = scratch.join("root");
    output_of(Command::new("cp").arg("--archive").arg(native).arg(&root))?;
    let libraries = format!("*/{}*", Architecture::NATIVE.triplet());
    let mut find = Command::new("find");
    find.arg(root.join("usr"));
    output_of(find.args(["(", "-type", "f", "-o", "-path", &libraries, ")", "-delete"]))?;
    fs::remove_file(root.join("etc/ld.so.cache")).context("remove the cache of libraries")?;
    let packages = Package::all_of(native)?;
    let names: Vec<&str> = packages.iter().map(Package::name).collect();
    let remedy = format!("Debian {SUITE} may be in the middle of a change: try again later");
    debian::unpack(architecture, native, &names, &root).context(remedy.clone())?;
    ensure!(
        installed_version(native)? == installed_version(&root)?,
        "the architectures have different versions of Asterisk. {remedy}"
    );
    Ok(root)
}

/// Gives a copy of `root` the image's documentation, with which Asterisk starts in a third of the time.
pub(crate) fn shorten_documentation(root: &Path, copy: &Path) -> Result<()> {
    let inputs = Sha256::digest(format!("{}{DOCUMENTATION_LEFT}", root.display()));
    let inputs = HEXLOWER.encode(&inputs[..4]);
    let short = cached(&format!("documentation-{inputs}.xml"), |scratch| {
        let file = scratch.join("short.xml");
        fs::write(&file, short_documentation(root, scratch)?)?;
        Ok(file)
    })?;
    fs::copy(short, copy.join(DOCUMENTATION)).context("copy Asterisk's documentation")?;
    Ok(())
}

/// Trims the documentation with the stylesheet that the Dockerfile uses.
fn short_documentation(root: &Path, scratch: &Path) -> Result<Vec<u8>> {
    packages::ensure(&[ASTERISK_CHROOT])?;
    let stylesheet = scratch.join("documentation.xsl");
    fs::write(&stylesheet, DOCUMENTATION_LEFT).context("write the stylesheet")?;
    let text = output_of(
        Command::new("xsltproc")
            .args(["--novalid", "--nonet"])
            .arg(&stylesheet)
            .arg(root.join(DOCUMENTATION)),
    )
    .context("shorten Asterisk's documentation")?;
    Ok(text.into_bytes())
}

fn spec(architecture: Architecture, root: PathBuf, documentation: Vec<u8>) -> Result<ImageSpec> {
    let (packages, version) = (Package::all_of(&root)?, installed_version(&root)?);
    for name in PACKAGES {
        let is_there = packages.iter().any(|it| it.name() == name);
        ensure!(
            is_there,
            "the upgrade has removed {name}, which Debian {SUITE} lacks or cannot install today: try again later"
        );
    }
    let major = version.split('.').next().unwrap_or_default();
    let mut files = debian::notices(&root, &packages)?;
    files.push(ImageFile::readable("etc/asterisk/modules.conf", MODULES));
    files.push(ImageFile {
        mode: 0o755,
        ..ImageFile::readable("usr/sbin/sendmail", SENDMAIL)
    });
    files.push(ImageFile::readable(DOCUMENTATION, documentation));
    let own = |path: &&str| path.replace(Architecture::Amd64.triplet(), architecture.triplet());
    Ok(ImageSpec {
        architecture,
        entrypoint: vec!["/usr/sbin/asterisk".into(), "-f".into()],
        user: Some("101:101".into()),
        rootfs: Some(root),
        left_out: TRIMMED.iter().map(own).collect(),
        files,
        empty_folders: vec![
            ("var/log/asterisk".into(), 101),
            ("var/cache/asterisk".into(), 101),
            ("run/asterisk".into(), 101),
        ],
        ..ImageSpec::named(with_tag(IMAGE, major))
    })
}

pub(crate) fn bootstrap(suite: &str, root: &Path) -> Result<()> {
    let step = Step::begin(format!("Debian {suite}: debootstrap, once"), "20 to 60 s");
    // A private mount namespace releases debootstrap's mounts even if it is killed. Otherwise the folder could not be removed.
    step.run(
        Command::new("unshare")
            .args(["--mount", "debootstrap", "--variant=minbase", suite])
            .arg(root)
            .arg(mirror()?)
            // An older debootstrap has no script for a newer release; sid's is identical.
            .arg("/usr/share/debootstrap/scripts/sid"),
        &log_path("asterisk-chroot")?,
    )?;
    // A mirror's snapshot may be older than the validity of its Release file.
    write(
        &root.join("etc/apt/apt.conf.d/90local"),
        "Acquire::Check-Valid-Until \"false\";\n",
    )?;
    // Nothing may be started in the chroot.
    let policy = root.join("usr/sbin/policy-rc.d");
    write(&policy, "#!/bin/sh\nexit 101\n")?;
    crate::tools::make_executable(&policy)?;
    step.done();
    Ok(())
}

fn install_asterisk(root: &Path) -> Result<()> {
    let step = Step::begin("Asterisk from Debian packages, once", "15 to 45 s");
    step.run(
        Command::new("chroot")
            .arg(root)
            .args(["apt-get", "install", "-y", "--no-install-recommends"])
            .args(PACKAGES)
            .env("DEBIAN_FRONTEND", "noninteractive"),
        &log_path("asterisk-chroot")?,
    )?;
    step.run(
        Command::new("chroot").arg(root).args(["apt-get", "clean"]),
        &log_path("asterisk-chroot")?,
    )?;
    step.done();
    Ok(())
}

fn installed_version(root: &Path) -> Result<String> {
    let packages = Package::all_of(root)?;
    let asterisk = packages.iter().find(|it| it.name() == "asterisk");
    let version = asterisk.and_then(|it| upstream_version(it.field("Version")));
    version.with_context(|| format!("{} has no package asterisk", root.display()))
}

/// `22.10.1` in a Debian version such as `1:22.10.1+dfsg+~cs6.17.60671434-1`.
fn upstream_version(debian: &str) -> Option<String> {
    let without_epoch = debian.rsplit(':').next()?;
    let numbers: String = without_epoch
        .chars()
        .take_while(|c| c.is_ascii_digit() || *c == '.')
        .collect();
    (!numbers.is_empty()).then_some(numbers)
}

/// The mirror that the machine's own apt uses for Debian, which is the one surely reachable.
fn mirror() -> Result<String> {
    let mut sources: Vec<String> = fs::read_dir("/etc/apt/sources.list.d")
        .into_iter()
        .flatten()
        .filter_map(|entry| fs::read_to_string(entry.ok()?.path()).ok())
        .collect();
    sources.extend(fs::read_to_string("/etc/apt/sources.list"));
    sources
        .iter()
        .find_map(|text| mirror_in(text))
        .context("no source of Debian packages is in /etc/apt/sources.list or /etc/apt/sources.list.d: add the mirror that this machine uses")
}

fn mirror_in(sources: &str) -> Option<String> {
    sources
        .lines()
        .filter(|line| line.starts_with("URIs:") || line.starts_with("deb "))
        .flat_map(str::split_whitespace)
        .find(|word| word.trim_end_matches('/').ends_with("/debian"))
        .map(str::to_owned)
}

fn write(path: &Path, text: &str) -> Result<()> {
    fs::write(path, text).with_context(|| format!("write {}", path.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn version_is_read_without_epoch_and_debian_suffix() {
        let version = upstream_version("1:22.10.1+dfsg+~cs6.17.60671434-1");
        assert_eq!(version.as_deref(), Some("22.10.1"));
        assert_eq!(upstream_version("unknown"), None);
    }

    #[test]
    fn all_files_that_name_the_image_have_the_tested_tag_and_take_another() {
        for (file, line) in [
            ("charts/pbx-ha/values.yaml", "    tag: \"TAG\"\n"),
            (
                "examples/tutorial.yaml",
                "image: localhost/pbx-ha/asterisk:TAG\n",
            ),
            (
                "examples/python.Dockerfile",
                "ASTERISK=REGISTRY/asterisk:TAG ",
            ),
            (
                "operator/src/settings.rs",
                "\"localhost/pbx-ha/asterisk:TAG\"",
            ),
        ] {
            let text = fs::read_to_string(pbx_testkit::repository().join(file)).unwrap();
            assert!(text.contains(&line.replace("TAG", TESTED_TAG)), "{file}");
            assert!(
                with_tag(&text, "99").contains(&line.replace("TAG", "99")),
                "{file}"
            );
        }
        let dockerfile = include_str!("../../docker/asterisk.Dockerfile");
        assert!(dockerfile.contains(&format!("ARG VERSION={TESTED_TAG}\n")));
        assert_eq!(with_tag(IMAGE, "99"), "localhost/pbx-ha/asterisk:99");
    }

    #[test]
    fn mirror_is_found_in_both_formats_of_sources() {
        let deb822 = "Types: deb\n# http://snapshot.example/archive/debian\nURIs: http://one.example/debian\n";
        assert_eq!(
            mirror_in(deb822).as_deref(),
            Some("http://one.example/debian")
        );
        let one_line = "deb [signed-by=/k] http://two.example/debian/ bookworm main\n";
        assert_eq!(
            mirror_in(one_line).as_deref(),
            Some("http://two.example/debian/")
        );
        assert_eq!(
            mirror_in("URIs: https://deb.nodesource.com/node_20.x\n"),
            None
        );
    }
}
