//! `close-secrets`, for the package's postinst: takes from Asterisk's group the secrets that `init` and `join` gave to it before 0.5.0.
//!
//! It changes nothing that a working server may need. Such a file is only named.

use std::fs::{self, File, Permissions};
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, fchown};
use std::path::Path;

use anyhow::{Context, Result, bail, ensure};
use rustix::fs::{Mode, OFlags};

use super::init::SIDECAR_UNIT;
use crate::asterisk_access::AsteriskUser;
use crate::cluster::Cluster;
use crate::cluster::server::DEFAULT_FILE;
use crate::options::Options;
use crate::program::{group_id, output_of};
use crate::secrets::{self, FOLDER, GROUP, Kind};
use crate::{Outcome, terminal};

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
    let mut is_any_open = false;
    for (path, kind) in secrets::all(config.as_ref()) {
        if !asterisk.can_read(&path)? {
            continue;
        }
        is_any_open = true;
        let (shown, replacement) = (path.display(), kind.replacement());
        say(&match close(&path, kind, &group, &asterisk) {
            Ok(()) => format!(
                "Asterisk's user could read {shown}, which is closed now. To be safe, {replacement}."
            ),
            Err(why) => format!(
                "Asterisk's user can read {shown}, which stays open: {why:#}. Once it is closed, {replacement}."
            ),
        });
    }
    if is_any_open {
        say(&format!(
            "look at your other files in {FOLDER} too. \"Secrets\" in the manual's reference/standalone.md has the steps."
        ));
    }
    Ok(Outcome::Done)
}

fn say(message: &str) {
    terminal::note(&format!("pbx-ha: {message}"));
}

/// [`GROUP`], if the sidecar has it now and after its next start.
fn sidecars_group() -> Result<u32> {
    let property = |name| {
        output_of(&[
            "systemctl",
            "show",
            "--value",
            "--property",
            name,
            SIDECAR_UNIT,
        ])
    };
    let of_unit = property("SupplementaryGroups")?;
    let group = group_id(GROUP).filter(|_| of_unit.split_whitespace().any(|it| it == GROUP));
    let group = group.with_context(|| format!("the sidecar's unit lacks the group {GROUP}"))?;
    let pid = property("MainPID")?;
    if pid.trim() != "0" {
        let status = fs::read_to_string(format!("/proc/{}/status", pid.trim()))?;
        let groups = status.lines().filter_map(|it| it.strip_prefix("Groups:"));
        ensure!(
            (groups.flat_map(str::split_whitespace)).any(|it| it.parse() == Ok(group)),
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
        // systemd reads it as root.
        (Kind::CommandsEnv, _) => {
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
