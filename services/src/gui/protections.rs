//! The firewall, fail2ban and the loader of encoded modules: what protects or completes one server, and no copy brings to another.
//!
//! A leader adds what it has to a replicated list, and each server reports what it lacks of that.

use std::collections::BTreeSet;
use std::fs;
use std::time::Duration;

use anyhow::Result;

use super::{crontab, packages, user};
use crate::system::{self, systemctl};

const LIST: &str = "/var/lib/asterisk/gui-jobs/protections";
/// The list's stamp, and then the warning.
const CACHE: &str = "/run/pbx-ha-gui/protections";
/// Each look starts `systemctl` and `dpkg-query`.
const INTERVAL: Duration = Duration::from_secs(20);
/// FreePBX's Firewall module reaches root through incron.
const UNITS: [&str; 6] = [
    "fail2ban",
    "firewalld",
    "incron",
    "netfilter-persistent",
    "nftables",
    "redis-server",
];
const PACKAGES: [&str; 2] = ["sysadmin*", "ioncube-loader*"];
const FILES: [&str; 2] = ["/etc/fail2ban/jail.local", "/etc/incron.d/sysadmin"];

/// The lines of the list that this server has, such as `unit fail2ban`.
pub fn present() -> BTreeSet<String> {
    // `is-active` prints a line for each, and succeeds if any is active.
    let states = systemctl(&[&["is-active"], &UNITS[..]].concat()).unwrap_or_default();
    let units = UNITS
        .into_iter()
        .zip(states.lines())
        .filter(|(_, state)| *state == "active");
    let mut found: BTreeSet<_> = units.map(|(unit, _)| format!("unit {unit}")).collect();
    // Its unit is active even while it is switched off.
    if fs::read_to_string("/etc/ufw/ufw.conf")
        .is_ok_and(|it| it.lines().any(|line| line.trim() == "ENABLED=yes"))
    {
        found.insert("firewall ufw".into());
    }
    found.extend(
        packages::installed(&PACKAGES)
            .iter()
            .map(|it| format!("package {it}")),
    );
    found.extend(
        FILES
            .iter()
            .filter(|it| system::exists(it))
            .map(|it| format!("file {it}")),
    );
    found
}

/// The loaders that PHP's settings, which `join` has copied, name by a path that this server lacks.
fn missing_loaders() -> BTreeSet<String> {
    let below = |folder: String| {
        system::names_in(&folder)
            .into_iter()
            .map(move |it| format!("{folder}/{it}"))
    };
    let interfaces = below("/etc/php".into()).flat_map(below);
    let files =
        interfaces.flat_map(|it| below(format!("{it}/conf.d")).chain([format!("{it}/php.ini")]));
    let texts: Vec<_> = files.filter_map(|it| fs::read_to_string(it).ok()).collect();
    let named = texts
        .iter()
        .flat_map(|it| it.lines())
        .filter_map(zend_extension);
    named
        .filter(|it| !system::exists(it))
        .map(|it| format!("file {it}"))
        .collect()
}

fn zend_extension(line: &str) -> Option<&str> {
    let value = line
        .trim()
        .strip_prefix("zend_extension")?
        .trim_start()
        .strip_prefix('=')?;
    Some(value.split(';').next()?.trim().trim_matches(['"', '\''])).filter(|it| it.starts_with('/'))
}

/// What `present` lacks of `wanted`, for a sentence.
pub fn lacking<'a>(
    wanted: impl Iterator<Item = &'a str>,
    present: &BTreeSet<String>,
) -> Option<String> {
    let lacking = wanted
        .map(str::trim)
        .filter(|it| !it.is_empty() && !present.contains(*it));
    let named: Vec<_> = lacking
        .take(10)
        .map(|it| format!("the {it:.100}"))
        .collect();
    (!named.is_empty()).then(|| named.join(", "))
}

/// Adds what this server has to the list.
pub fn record(present: &BTreeSet<String>) -> Result<()> {
    let listed = user::read_text(LIST)?;
    let mut lines: BTreeSet<&str> = listed.lines().map(str::trim).collect();
    if present.iter().all(|it| lines.contains(&**it)) {
        return Ok(());
    }
    lines.extend(present.iter().map(String::as_str));
    user::write(LIST, (Vec::from_iter(lines).join("\n") + "\n").as_bytes())
}

/// The warning of `check`.
pub fn warning(is_leader: bool) -> Result<Option<String>> {
    let is_recent = fs::metadata(CACHE)
        .and_then(|it| it.modified())
        .is_ok_and(|it| it.elapsed().is_ok_and(|age| age < INTERVAL));
    let cached = fs::read_to_string(CACHE).unwrap_or_default();
    let stamp = crontab::stamp(&[LIST]);
    if let Some(warning) = cached.strip_prefix(&stamp).filter(|_| is_recent) {
        return Ok(Some(warning.to_owned()).filter(|it| !it.is_empty()));
    }
    let present = present();
    if is_leader {
        record(&present)?;
    }
    let (listed, loaders) = (user::read_text(LIST)?, missing_loaders());
    let warning = lacking(listed.lines().chain(loaders.iter().map(String::as_str)), &present).map(|lacks| {
        format!("this server would serve without {lacks}, which an active server has had: install and start the same here. If no server needs it, remove its line from {LIST} on the active")
    });
    fs::write(CACHE, stamp + warning.as_deref().unwrap_or_default())?;
    Ok(warning)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_is_lacking_is_named() {
        let present = BTreeSet::from(["unit incron".to_owned()]);
        let listed = "unit fail2ban\r\nunit incron\r\n\r\npackage sysadmin17";
        assert_eq!(
            lacking(listed.lines(), &present).unwrap(),
            "the unit fail2ban, the package sysadmin17"
        );
        assert_eq!(lacking("unit incron\n".lines(), &present), None);
    }

    #[test]
    fn a_loader_counts_if_it_has_a_path() {
        let lines = [
            "zend_extension = \"/opt/ioncube.so\" ; a",
            ";zend_extension=/a.so",
            "zend_extension=opcache",
        ];
        assert_eq!(
            lines.map(zend_extension),
            [Some("/opt/ioncube.so"), None, None]
        );
    }
}
