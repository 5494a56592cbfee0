//! Brings the Debian packages of both images up to date. The demo and the default tests take what the cache has, however old it is.

use std::fs;
use std::path::PathBuf;

use anyhow::{Context, Result, ensure};

use super::debian::{Apt, Package};
use super::{Architecture, nft};
use crate::asterisk_chroot;
use crate::progress::Step;

/// Makes those entries of the cache anew that have another version of a package than Debian's archive has now. The images of `architecture` are made of them.
/// Returns the archive's date.
pub fn update_packages(architecture: Architecture) -> Result<Option<String>> {
    let is_native = architecture == Architecture::NATIVE;
    // The images of other architectures take their lists of packages and libraries from the native ones.
    if !is_native {
        update_packages(Architecture::NATIVE)?;
    }
    let name = architecture.name();
    let step = Step::begin(
        format!("Debian's newest packages for {name}"),
        "10 s, or a minute if there are any",
    );
    let apt = Apt::updated(architecture, &asterisk_chroot::rootfs()?)?;
    renew(&apt, || {
        let image = asterisk_chroot::image_for(architecture)?;
        let packages = Package::all_of_image(&image)?;
        let mut entries = vec![image.archive];
        if is_native {
            entries.push(asterisk_chroot::image_root()?);
        }
        Ok((packages, entries))
    })?;
    renew(&apt, || {
        let root = nft::unpacked(architecture)?;
        Ok((Package::all_of(&root)?, vec![root]))
    })?;
    step.done();
    Ok(apt.date())
}

/// `provide` makes the entries that are missing, and returns their packages and paths.
fn renew(apt: &Apt, provide: impl Fn() -> Result<(Vec<Package>, Vec<PathBuf>)>) -> Result<()> {
    let (packages, entries) = provide()?;
    if apt.outdated(&packages)?.is_empty() {
        return Ok(());
    }
    for entry in entries {
        // By a rename, so that an interrupted run leaves no half of an entry under its name.
        let cache = entry.parent().expect("an entry is in the cache");
        let removed = tempfile::tempdir_in(cache).context("make a folder in the cache")?;
        fs::rename(&entry, removed.path().join("outdated"))
            .with_context(|| format!("remove {}", entry.display()))?;
    }
    let outdated = apt.outdated(&provide()?.0)?;
    ensure!(
        outdated.is_empty(),
        "Debian's archive has other versions of {} than apt has installed: delete {}, and run this again",
        outdated.join(", "),
        asterisk_chroot::rootfs()?.display()
    );
    Ok(())
}
