//! `close-secrets`, for the package's postinst: takes from Asterisk's group the secrets that `init` and `join` gave to it before 0.5.0.
//!
//! It changes nothing that a working server may need. Such a file is only named.

use std::collections::BTreeSet;
use std::fs::{File, Permissions};
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, fchown};
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail, ensure};
use rustix::fs::{Mode, OFlags};

use super::init::{ASTERISK_FILES, DEFAULTS, NEW_FILE};
use crate::asterisk_access::AsteriskUser;
use crate::cluster::Cluster;
use crate::cluster::server::DEFAULT_FILE;
use crate::options::Options;
use crate::program::group_id;
use crate::secrets::{self, FOLDER, GROUP, HOME, Kind};
use crate::sidecar_access::{SidecarUser, unit_property};
use crate::{Outcome, terminal};

/// What Asterisk's user is meant to read.
const FOR_ASTERISK: [&str; 4] = [DEFAULT_FILE, NEW_FILE, ASTERISK_FILES, DEFAULTS];

pub fn run(options: &Options) -> Result<Outcome> {
    ensure!(rustix::process::geteuid().is_root(), "run this as root");
    let asterisk = AsteriskUser::find()?;
    // An init that failed has left no such file.
    let config = match Cluster::one(options, None) {
        Ok(Cluster::Servers(server)) => Some(server.config),
        Err(error) if Path::new(DEFAULT_FILE).exists() => {
            say(&format!(
                "the secrets of the sidecar's file are not checked: {error:#}"
            ));
            None
        }
        _ => None,
    };
    let group = sidecars_group();
    let secrets = secrets::all(config.as_ref());
    let mut open = Vec::new();
    for (path, kind) in &secrets {
        if !asterisk.can_read(path)? {
            continue;
        }
        let (shown, replacement) = (path.display(), kind.replacement());
        match close(path, *kind, &group, &asterisk) {
            Ok(()) => say(&format!(
                "Asterisk's user could read {shown}, which is closed now. To be safe, {replacement}."
            )),
            Err(why) => {
                say(&format!(
                    "Asterisk's user can read {shown}, which stays open: {why:#}. Once it is closed, {replacement}."
                ));
                open.push(path.canonicalize()?);
            }
        }
    }
    let known: BTreeSet<_> = secrets.keys().flat_map(|it| it.canonicalize()).collect();
    // First, since a closed folder would hide them.
    name_other_files(&known, &asterisk)?;
    // A sidecar without the group needs Asterisk's for a replaced secret too.
    if let Ok(group) = group {
        for folder in folders_of(&known)? {
            if let Err(why) = close_folder(&folder, &open, group, &asterisk) {
                say(&format!(
                    "a new file in {} gets Asterisk's group, as before: {why:#}.",
                    folder.display()
                ));
            }
        }
    }
    Ok(Outcome::Done)
}

fn is_for_asterisk(real: &Path) -> bool {
    let mut meant = FOR_ASTERISK
        .iter()
        .flat_map(|it| Path::new(it).canonicalize());
    meant.any(|it| real.starts_with(it))
}

/// A script or a copy may hold a secret too. A folder stands for its files.
fn name_other_files(known: &BTreeSet<PathBuf>, asterisk: &AsteriskUser) -> Result<()> {
    let top = Path::new(FOLDER).canonicalize()?;
    let mut names = BTreeSet::new();
    for path in secrets::files_below(&top) {
        if !known.contains(&path) && !is_for_asterisk(&path) && asterisk.can_read(&path)? {
            let name = path.strip_prefix(&top)?.iter().next();
            names.extend(name.map(|it| it.display().to_string()));
        }
    }
    if !names.is_empty() {
        say(&format!(
            "see whether a secret is among the other files in {FOLDER} that Asterisk's user can read: {}. \"Secrets\" in the manual's \
             reference/standalone.md has the steps.",
            Vec::from_iter(names).join(", ")
        ));
    }
    Ok(())
}

/// [`FOLDER`], [`HOME`], and the folders in the first that lead to a secret.
fn folders_of(known: &BTreeSet<PathBuf>) -> Result<BTreeSet<PathBuf>> {
    let top = Path::new(FOLDER).canonicalize()?;
    let above = known.iter().flat_map(|path| path.ancestors().skip(1));
    let all = (above.map(Path::to_owned))
        .chain(Path::new(HOME).canonicalize())
        .chain([top.clone()]);
    Ok(all
        .filter(|it| it.starts_with(&top) && !is_for_asterisk(it))
        .collect())
}

/// By setgid a secret that is replaced would get Asterisk's group again. This gives `folder` the rights that `init` gives today.
fn close_folder(
    folder: &Path,
    open: &[PathBuf],
    group: u32,
    asterisk: &AsteriskUser,
) -> Result<()> {
    let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    let file = File::from(rustix::fs::open(folder, flags, Mode::empty())?);
    let found = file.metadata()?;
    let mode = Mode::from_raw_mode(found.mode());
    if found.uid() != 0 || found.gid() != asterisk.gid || !mode.contains(Mode::SGID) {
        return Ok(());
    }
    if let Some(part) = asterisk.writable_part(folder)? {
        bail!("that user can write {}", part.display());
    }
    let is_of_home = Path::new(HOME)
        .canonicalize()
        .is_ok_and(|home| folder.starts_with(home));
    // Such as a TLS key, which a script renews and Asterisk reads.
    let is_affected =
        |path: &&PathBuf| path.parent() == Some(folder) || is_of_home && path.starts_with(folder);
    if let Some(path) = open.iter().find(is_affected) {
        bail!("{} may need that", path.display());
    }
    let shown = folder.display();
    if is_of_home {
        fchown(&file, None, Some(group))?;
        rustix::fs::fchmod(&file, mode - Mode::RWXO)?;
        say(&format!(
            "{shown} and new files in it now have the group {GROUP}."
        ));
    } else {
        rustix::fs::fchmod(&file, mode - Mode::SGID)?;
        say(&format!(
            "a new file in {shown} no longer gets Asterisk's group. Write a secret there by install -m 640 -g {GROUP}, and give a \
             new sidecar.yaml or script the group asterisk."
        ));
    }
    Ok(())
}

fn say(message: &str) {
    terminal::note(&format!("pbx-ha: {message}"));
}

/// [`GROUP`], if the sidecar has it now and after its next start.
fn sidecars_group() -> Result<u32> {
    let of_unit = unit_property("SupplementaryGroups")?;
    let group = group_id(GROUP).filter(|_| of_unit.split_whitespace().any(|it| it == GROUP));
    let group = group.with_context(|| format!("the sidecar's unit lacks the group {GROUP}"))?;
    let pid = unit_property("MainPID")?;
    if pid != "0" {
        let running = SidecarUser::of_process(&Path::new("/proc").join(pid))?;
        ensure!(
            running.has_further_group(group),
            "the running sidecar lacks the group {GROUP}"
        );
    }
    Ok(group)
}

/// The error says why the file stays open.
fn close(path: &Path, kind: Kind, group: &Result<u32>, asterisk: &AsteriskUser) -> Result<()> {
    ensure!(
        !kind.may_be_shared(),
        "Asterisk or a script may need it too"
    );
    // Those commands followed no link, and so opened nothing elsewhere.
    let real = path.canonicalize()?;
    ensure!(
        real.starts_with(Path::new(FOLDER).canonicalize()?),
        "it is outside {FOLDER}"
    );
    if let Some(part) = asterisk.writable_part(&real)? {
        bail!("that user can also write {}", part.display());
    }
    let flags = OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    let file = File::from(rustix::fs::open(&real, flags, Mode::empty())?);
    let found = file.metadata()?;
    let is_for_all = Mode::from_raw_mode(found.mode()).intersects(Mode::RWXO);
    ensure!(
        found.uid() == 0 && found.gid() == asterisk.gid && !is_for_all,
        "pbxctl has not given it these rights"
    );
    match (kind, group) {
        // systemd reads the first as root.
        (Kind::CommandsEnv | Kind::JoinFile, _) => {
            file.set_permissions(Permissions::from_mode(0o600))?;
            fchown(&file, None, Some(0))?;
        }
        (_, Ok(group)) => fchown(&file, None, Some(*group))?,
        (_, Err(why)) => bail!("{why:#}"),
    }
    ensure!(
        !asterisk.can_read(&real)?,
        "that user is in the group {GROUP}, or an ACL admits it"
    );
    Ok(())
}
