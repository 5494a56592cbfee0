//! What the first server gives its Asterisk beside the files, and each server gets: the time zone, and what was set for `asterisk.service`.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::fs;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use serde::{Deserialize, Serialize};

use super::files::{self, Rights};
use super::units;
use crate::asterisk_access::AsteriskUser;
use crate::program::output_of;
use crate::relative_path::stays_inside;
use crate::terminal;

/// The package's postrm removes it.
const DROP_IN: &str = "/etc/systemd/system/pbx-ha-asterisk.service.d/from-asterisk.conf";
const LOCAL_TIME: &str = "/etc/localtime";
const ZONES: &str = "/usr/share/zoneinfo";
/// Older releases of Debian keep the zone's name there too.
const ZONE_NAME: &str = "/etc/timezone";
/// What makes the surroundings of the process, by section. So does each option that begins with `Limit`.
const CARRIED: [(&str, &[&str]); 2] = [
    ("[Unit]", &["After", "RequiresMountsFor", "Wants"]),
    (
        "[Service]",
        &[
            "Environment",
            "EnvironmentFile",
            "OOMScoreAdjust",
            "RuntimeDirectory",
            "TasksMax",
            "UMask",
            "WorkingDirectory",
        ],
    ),
];
/// How Asterisk is started and stopped, which the guard does now.
const REPLACED: [&str; 11] = [
    "Description",
    "Documentation",
    "ExecReload",
    "ExecStop",
    "Group",
    "PIDFile",
    "Restart",
    "RestartSec",
    "Type",
    "User",
    "WantedBy",
];

/// A part of a join file.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Surroundings {
    /// Such as `Europe/Vienna`.
    time_zone: Option<PathBuf>,
    /// The text of [`DROP_IN`].
    drop_in: String,
    /// The files that it names by `EnvironmentFile`.
    environment_files: BTreeMap<PathBuf, String>,
}

impl Surroundings {
    /// Before `init` has changed anything. Warns of the options that are not carried over.
    pub fn of_plain_asterisk(asterisk: &AsteriskUser) -> Result<Self> {
        let properties = "--property=FragmentPath,DropInPaths";
        let paths = output_of(&["systemctl", "show", "--value", properties, units::PLAIN])
            .unwrap_or_default();
        let mut drop_in = String::new();
        // The others are Asterisk's package's unit, and what holds for every service.
        let is_own =
            |path: &&str| path.starts_with("/etc/") || path.contains("/asterisk.service.d/");
        for path in paths
            .split_whitespace()
            .filter(|it| is_own(it) && *it != units::REFUSAL)
        {
            let text =
                pbx_support::text::read(path).with_context(|| format!("cannot read {path}"))?;
            let (carried, left) = carry(&text);
            if !carried.is_empty() {
                write!(drop_in, "# By pbxctl, from {path}.\n{carried}")?;
            }
            if !left.is_empty() {
                terminal::warn(&format!(
                    "{} of {path} will have no effect: if Asterisk needs that, add it on each server by systemctl edit pbx-ha-asterisk",
                    left.join(", ")
                ));
            }
        }
        Self::with_drop_in(drop_in, asterisk)
    }

    /// On a server of a running cluster.
    pub fn of_member(asterisk: &AsteriskUser) -> Result<Self> {
        Self::with_drop_in(fs::read_to_string(DROP_IN).unwrap_or_default(), asterisk)
    }

    fn with_drop_in(drop_in: String, asterisk: &AsteriskUser) -> Result<Self> {
        let mut environment_files = BTreeMap::new();
        let named = drop_in
            .lines()
            .filter_map(|it| it.strip_prefix("EnvironmentFile=-"));
        for path in named.map(Path::new).filter(|it| it.is_file()) {
            // That user could make root read any file through it.
            if asterisk.writable_part(path)?.is_some() {
                terminal::warn(&format!(
                    "the user asterisk can replace {}: copy it to the other servers yourself",
                    path.display()
                ));
            } else {
                let text = pbx_support::text::read(path)
                    .with_context(|| format!("cannot read {}", path.display()))?;
                environment_files.insert(path.to_owned(), text);
            }
        }
        Ok(Self {
            time_zone: own_zone(),
            drop_in,
            environment_files,
        })
    }

    /// Gives them to this server.
    pub fn place(&self, asterisk: &AsteriskUser) -> Result<()> {
        for (path, text) in &self.environment_files {
            let is_alike = || pbx_support::text::read(path).is_ok_and(|it| it == *text);
            if asterisk.writable_part(path)?.is_some() || is_alike() {
                continue;
            }
            if path.symlink_metadata().is_ok() {
                files::set_aside(path, |name| fs::rename(path, path.with_file_name(name)))
                    .with_context(|| format!("cannot rename {}", path.display()))?;
            }
            files::write(path, Rights::new(0, 0o600), text.as_bytes())?;
        }
        if self.drop_in.is_empty() {
            fs::remove_file(DROP_IN).ok();
        } else {
            files::write(DROP_IN, Rights::new(0, 0o644), self.drop_in.as_bytes())?;
            terminal::note(&format!(
                "What was set for asterisk.service is in {DROP_IN}."
            ));
        }
        output_of(&["systemctl", "daemon-reload"])?;
        let zone = self
            .time_zone
            .as_deref()
            .filter(|it| Some(*it) != own_zone().as_deref());
        zone.map_or(Ok(()), set_zone)
    }
}

fn own_zone() -> Option<PathBuf> {
    let target = fs::read_link(LOCAL_TIME).ok()?;
    Some(target.to_str()?.split_once("zoneinfo/")?.1.into())
}

fn set_zone(zone: &Path) -> Result<()> {
    let (file, name) = (Path::new(ZONES).join(zone), zone.display());
    if !stays_inside(zone) || !file.is_file() {
        terminal::warn(&format!(
            "this server lacks the time zone {name}: install tzdata, and run timedatectl set-timezone {name}"
        ));
        return Ok(());
    }
    let staged = Path::new(LOCAL_TIME).with_extension("new");
    fs::remove_file(&staged).ok();
    let linked = symlink(file, &staged).and_then(|()| fs::rename(staged, LOCAL_TIME));
    linked.with_context(|| format!("cannot write {LOCAL_TIME}"))?;
    if Path::new(ZONE_NAME).exists() {
        files::write(
            ZONE_NAME,
            Rights::new(0, 0o644),
            format!("{name}\n").as_bytes(),
        )?;
    }
    terminal::note(&format!(
        "This server now has the first one's time zone, {name}."
    ));
    Ok(())
}

/// The lines of a unit's file that go into the drop-in, and the names of the options that are lost.
fn carry(text: &str) -> (String, Vec<String>) {
    let lines = text
        .lines()
        .map(str::trim)
        .filter(|it| !it.starts_with(['#', ';']));
    let joined = lines.collect::<Vec<_>>().join("\n").replace("\\\n", " ");
    let (mut carried, mut left, mut section, mut written) = (String::new(), Vec::new(), "", "");
    for line in joined.lines() {
        let Some((name, value)) = line
            .split_once('=')
            .map(|(name, value)| (name.trim(), value.trim()))
        else {
            section = Some(line)
                .filter(|it| it.starts_with('['))
                .unwrap_or(section);
            continue;
        };
        // It would empty the list of pbx-ha's unit.
        if name == "RuntimeDirectory" && value.is_empty() {
            continue;
        }
        let is_listed = CARRIED
            .iter()
            .any(|(of, names)| *of == section && names.contains(&name));
        if is_listed || name.starts_with("Limit") {
            if std::mem::replace(&mut written, section) != section {
                let _ = writeln!(carried, "{section}");
            }
            // A path that another server lacks must not keep its Asterisk from starting.
            let is_path =
                ["EnvironmentFile", "WorkingDirectory"].contains(&name) && value.starts_with('/');
            let _ = writeln!(carried, "{name}={}{value}", if is_path { "-" } else { "" });
        } else if !REPLACED.contains(&name) && !left.iter().any(|it| it == name) {
            left.push(name.to_owned());
        }
    }
    (carried, left)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_surroundings_are_carried_and_other_options_are_named() {
        let text = "[Unit]\r\nAfter=mariadb.service\r\n\r\n[Service]\n# UMask=0\nUMask = 0027\nEnvironment=A=1 \\\n  B=2\nEnvironmentFile=/etc/crm\n\
                    LimitNOFILE=9\nRestart=always\nExecStart=\nExecStart=/usr/sbin/asterisk -f\nNice=-5\n";
        let carried = "[Unit]\nAfter=mariadb.service\n[Service]\nUMask=0027\nEnvironment=A=1  B=2\nEnvironmentFile=-/etc/crm\nLimitNOFILE=9\n";
        assert_eq!(
            carry(text),
            (carried.into(), vec!["ExecStart".into(), "Nice".into()])
        );
    }
}
