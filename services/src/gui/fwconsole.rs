//! `/usr/local/sbin/fwconsole`, which a shell finds before FreePBX's own.
//!
//! FreePBX's `stop` ends Asterisk from outside, and its `start` would run a second one beside the cluster's. All other commands are passed on.

use std::ffi::OsString;
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::{Command, ExitCode};

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use crate::system::{self, SIDECAR_FILE, say};

const LINK: &str = "/usr/local/sbin/fwconsole";
const PROGRAM: &str = "/usr/lib/pbx-ha/pbx-service";
/// The installer's default for `AMPSBIN`, and other places that a shell looks at later.
const ORIGINALS: [&str; 3] = [
    "/usr/sbin/fwconsole",
    "/usr/local/bin/fwconsole",
    "/usr/bin/fwconsole",
];
pub const UNIT: &str = "pbx-ha-asterisk.service";

pub fn is_own(path: &Path) -> bool {
    path.read_link().is_ok_and(|it| it == Path::new(PROGRAM))
}

/// FreePBX's own.
pub fn original() -> Option<&'static str> {
    let mut places = ORIGINALS.into_iter().chain([LINK]);
    places.find(|it| system::exists(it) && !is_own(Path::new(it)))
}

/// Leaves a file of the owner's alone.
pub fn install() -> Result<()> {
    if original().is_none() || system::exists(LINK) {
        return Ok(());
    }
    std::os::unix::fs::symlink(PROGRAM, LINK).with_context(|| format!("cannot make {LINK}"))
}

pub fn uninstall() -> Result<()> {
    if is_own(Path::new(LINK)) {
        system::remove(LINK)
    } else {
        Ok(())
    }
}

/// The verb for systemd, if these arguments would start or stop Asterisk. With a module's name, `--pre` or `--post` they only run hooks (FreePBX's
/// libraries/Console/Start.class.php and Stop.class.php).
fn verb_for_asterisk<'a>(arguments: &[&'a str]) -> Option<&'a str> {
    let is_harmless = |it: &&str| ["--pre", "--post", "--help", "-h"].contains(it);
    // A number is the value of --maxwait.
    let words: Vec<_> = arguments
        .iter()
        .filter(|it| !it.starts_with('-') && it.parse::<u32>().is_err())
        .collect();
    match words[..] {
        [&verb @ ("start" | "stop" | "restart")] if !arguments.iter().any(is_harmless) => {
            Some(verb)
        }
        _ => None,
    }
}

pub fn run(words: &[OsString]) -> Result<ExitCode> {
    let arguments: Vec<_> = words
        .iter()
        .map(|it| it.to_str().unwrap_or_default())
        .collect();
    let Some(verb) = verb_for_asterisk(&arguments).filter(|_| is_in_cluster()) else {
        let original =
            original().context("this server has no FreePBX: remove /usr/local/sbin/fwconsole")?;
        return Err(Command::new(original).args(words).exec())
            .with_context(|| format!("cannot run {original}"));
    };
    if verb == "restart" && super::crontab::is_leader() {
        wait_for_standby()?;
    }
    say(&format!(
        "pbx-ha runs Asterisk here, so this does: systemctl {verb} {UNIT}"
    ));
    if verb != "start" {
        say(
            "An active server first hands its role over, if a standby is ready. The GUI and fwconsole then work on the new active: see pbxctl status.",
        );
    }
    system::systemctl(&[verb, UNIT]).map(|_| ExitCode::SUCCESS)
}

/// A stop waits for no successor. After an Apply the standby may be restarting, and after `join` it has only a part of the web root.
fn wait_for_standby() -> Result<()> {
    say("waiting until a standby can take over");
    let mut pbxctl = system::command("pbxctl");
    let ended = pbxctl
        .args(["status", "--wait", "--timeout=1m", "--output=json"])
        .output();
    let status: Value =
        serde_json::from_slice(&ended.context("cannot run pbxctl")?.stdout).unwrap_or_default();
    // Without any standby it is the restart of a single PBX.
    let mut nodes = status["nodes"].as_array().into_iter().flatten();
    ensure!(
        !nodes.any(|it| it["detail"] == "Copying"),
        "a standby has only a part of the data yet, and would take over with that. Try again once pbxctl status --wait has ended"
    );
    Ok(())
}

/// A user who may not look must not start a second Asterisk either.
fn is_in_cluster() -> bool {
    Path::new(SIDECAR_FILE).try_exists().unwrap_or(true)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_commands_for_asterisk_itself_are_taken() {
        let verb = |line: &'static str| verb_for_asterisk(&line.split(' ').collect::<Vec<_>>());
        assert_eq!(
            ["restart", "-q start", "stop -m 60 --immediate"].map(verb),
            [Some("restart"), Some("start"), Some("stop")]
        );
        for line in [
            "reload",
            "restart ucp",
            "start --post",
            "stop --help",
            "pm2 --restart core-fastagi",
            "firewall start",
            "help stop",
        ] {
            assert_eq!(verb(line), None, "{line}");
        }
    }
}
