//! The nft of the sidecar's image, which loads the fence of floating addresses. As in `docker/sidecar.Dockerfile` it is of the same Debian as Asterisk: the
//! nft 1.0.6 of Debian 12 crashes on a machine where a newer nft has made a set.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result};

use super::debian::{self, COMMON_LICENCES, Package};
use super::{Architecture, FileContent, ImageFile};
use crate::asterisk_chroot;
use crate::progress::output_of;
use crate::tools::cached;

/// Its path in the image.
pub const PROGRAM: &str = "usr/sbin/nft";

/// nft with its libraries and their licences. The packages stay in the cache until [`super::update_packages`] finds newer ones.
pub fn files(architecture: Architecture) -> Result<Vec<ImageFile>> {
    let root = unpacked(architecture)?;
    let in_folder = |name| format!("usr/lib/{}/{name}", architecture.triplet());
    let mut paths: Vec<String> = libraries()?.into_iter().map(in_folder).collect();
    paths.push(PROGRAM.into());
    let mut files = debian::notices(&root, &Package::owning(&root, &paths)?)?;
    files.extend(paths.iter().map(|path| executable(path, root.join(path))));
    files.push(executable(
        architecture.loader(),
        loader(&root, architecture),
    ));
    Ok(files)
}

/// What a dynamically linked Rust program needs, of the same glibc as nft's.
pub(super) fn c_libraries() -> Result<Vec<ImageFile>> {
    let native = Architecture::NATIVE;
    let root = unpacked(native)?;
    let libraries = ["libc.so.6", "libgcc_s.so.1", "libm.so.6"].map(|name| {
        let path = format!("usr/lib/{}/{name}", native.triplet());
        executable(&path, root.join(&path))
    });
    let loader = executable(native.loader(), loader(&root, native));
    Ok(libraries.into_iter().chain([loader]).collect())
}

fn executable(path: &str, source: PathBuf) -> ImageFile {
    ImageFile {
        content: FileContent::Host(source),
        path: path.trim_start_matches('/').into(),
        mode: 0o755,
    }
}

/// Copies the image's files of nft below `root`, for `chroot`.
pub fn copy_to(architecture: Architecture, root: &Path) -> Result<()> {
    for file in files(architecture)? {
        if let FileContent::Host(source) = &file.content {
            let target = root.join(&file.path);
            fs::create_dir_all(target.parent().unwrap_or(root))
                .and_then(|()| fs::copy(source, &target))
                .with_context(|| format!("copy {}", source.display()))?;
        }
    }
    Ok(())
}

/// The names of the libraries that nft loads, which are the same on each architecture.
fn libraries() -> Result<Vec<String>> {
    let native = Architecture::NATIVE;
    let root = unpacked(native)?;
    let mut list = Command::new(loader(&root, native));
    list.arg("--library-path")
        .arg(root.join("usr/lib").join(native.triplet()));
    let listed = output_of(list.arg("--list").arg(root.join(PROGRAM)))
        .context("list the libraries of nft")?;
    let names = listed
        .split_whitespace()
        .filter(|word| word.starts_with("lib"));
    Ok(names.map(str::to_owned).collect())
}

/// Only on an installed system is /lib the same folder as /usr/lib.
fn loader(root: &Path, architecture: Architecture) -> PathBuf {
    root.join(format!("usr{}", architecture.loader()))
}

/// A folder with the files of nftables and of the packages that it depends on.
pub(super) fn unpacked(architecture: Architecture) -> Result<PathBuf> {
    let debian = asterisk_chroot::rootfs()?;
    let release = debian.file_name().unwrap_or_default().display();
    cached(
        &format!("nft-{}-of-{release}", architecture.name()),
        |scratch| {
            let root = scratch.join("root");
            debian::unpack(architecture, &debian, &["nftables"], &root)?;
            let licences = [&debian, &root].map(|root| root.join(COMMON_LICENCES));
            output_of(Command::new("cp").arg("--archive").args(licences))?;
            Ok(root)
        },
    )
}
