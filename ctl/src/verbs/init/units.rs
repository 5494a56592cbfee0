//! systemd: ends the Asterisk that ran without pbx-ha, and starts pbx-ha's units.

use std::fs;
use std::os::unix::fs::symlink;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};

use super::files::{self, Rights};
use super::install::ASTERISK_PROGRAM;
use super::plan::{Node, Plan};
use crate::options::Options;
use crate::program::output_of;
use crate::terminal;

pub const SIDECAR: &str = "pbx-ha-sidecar.service";
pub const ASTERISK: &str = "pbx-ha-asterisk.service";
pub const SERVICES: &str = "pbx-ha-services.service";
pub const PLAIN: &str = "asterisk.service";
/// Keeps [`PLAIN`] from starting. The package's prerm removes it, and [`CONSOLE_LINK`].
pub const REFUSAL: &str = "/etc/systemd/system/asterisk.service.d/pbx-ha.conf";
/// systemctl has no message but the name of the unit that it misses. That of a masked unit says nothing.
const REFUSAL_TEXT: &str = "\
# By pbxctl: this unit would start a second Asterisk. No unit has the name below.
[Unit]
Description=Asterisk without pbx-ha (see pbxctl status, and use the unit pbx-ha-asterisk)
Requires=use-pbx-ha-asterisk-instead.service
# An older systemd, such as 252, starts a unit that another only wants in spite of that.
ConditionPathExists=!/etc/pbx-ha/sidecar.yaml
";
/// It comes before [`ASTERISK_PROGRAM`] in root's PATH.
const CONSOLE_LINK: &str = "/usr/local/sbin/asterisk";
/// The package's script that warns of a standby's console.
const CONSOLE_SCRIPT: &str = "/usr/lib/pbx-ha/asterisk";
/// The socket of `asterisk -r`.
const CONSOLE: &str = "/run/asterisk/asterisk.ctl";
pub const STOP_TIMEOUT: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(200);

pub fn check_installed() -> Result<()> {
    let state = output_of(&["systemctl", "show", "--property=LoadState", SIDECAR]).context(
        "this needs systemd: reference/standalone.md of the manual has the steps without it",
    )?;
    ensure!(
        state.trim() == "LoadState=loaded",
        "systemd has no usable {SIDECAR}: install the package pbx-ha, or the units of examples/systemd"
    );
    Ok(())
}

pub fn is_active(unit: &str) -> bool {
    output_of(&["systemctl", "is-active", unit]).is_ok()
}

/// Whether the plain Asterisk's unit has `-p`, alone or among other letters.
pub fn has_real_time_priority() -> bool {
    let command = output_of(&[
        "systemctl",
        "show",
        "--property=ExecStart",
        "--value",
        PLAIN,
    ])
    .unwrap_or_default();
    let mut options = command
        .split_whitespace()
        .filter_map(|it| it.strip_prefix('-'));
    options.any(|it| it.contains('p') && it.chars().all(|letter| letter.is_ascii_alphabetic()))
}

pub fn is_console_open() -> bool {
    UnixStream::connect(CONSOLE).is_ok()
}

/// Refuses if other units would stop with it for good.
pub fn ask_if_asterisk_runs(options: &Options, consequence: &str) -> Result<()> {
    let properties = "--property=RequiredBy,RequisiteOf,BoundBy";
    let units = output_of(&["systemctl", "show", "--value", properties, PLAIN]).unwrap_or_default();
    let units: Vec<_> = units.split_whitespace().collect();
    ensure!(
        units.is_empty(),
        "{} cannot run without {PLAIN}, which will stay stopped: by `systemctl edit --full` make its Requires=, Requisite= or BindsTo= a Wants=, and run this command again",
        units.join(", ")
    );
    if is_console_open() || is_active(PLAIN) {
        terminal::confirm(options, consequence)?;
    }
    Ok(())
}

/// Stops it, and keeps boots and upgrades of its package from starting it again.
pub fn retire_plain_asterisk() -> Result<()> {
    // The unit may not exist. The outcome is checked below.
    for verb in ["stop", "disable"] {
        output_of(&["systemctl", verb, PLAIN]).ok();
    }
    files::write(REFUSAL, Rights::new(0, 0o644), REFUSAL_TEXT.as_bytes())?;
    output_of(&["systemctl", "daemon-reload"])?;
    // The owner's own program of that name stays.
    if Path::new(CONSOLE_SCRIPT).exists() {
        symlink(CONSOLE_SCRIPT, CONSOLE_LINK).ok();
    }
    if is_console_open() {
        // Asterisk's user may have written the real asterisk.conf, by which even a remote console makes a folder, and finds its socket.
        let empty =
            tempfile::NamedTempFile::new_in("/run").context("cannot make a file in /run")?;
        let options = ["-C", &empty.path().to_string_lossy(), "-s", CONSOLE];
        output_of(&[&[ASTERISK_PROGRAM], &options[..], &["-rx", "core stop now"]].concat()).ok();
    }
    ensure!(
        wait_for(STOP_TIMEOUT, || !is_console_open() && !is_active(PLAIN)),
        "Asterisk still runs: stop it and whatever starts it, and run this command again"
    );
    Ok(())
}

/// Lets the plain Asterisk be started again.
pub fn recall_plain_asterisk() -> Result<()> {
    if fs::read_link(CONSOLE_LINK).is_ok_and(|it| it == Path::new(CONSOLE_SCRIPT)) {
        fs::remove_file(CONSOLE_LINK).ok();
    }
    fs::remove_file(REFUSAL).ok();
    output_of(&["systemctl", "daemon-reload"]).map(drop)
}

/// Now, and at every boot.
pub fn start(unit: &str) -> Result<()> {
    output_of(&["systemctl", "enable", "--now", unit]).map(drop)
}

/// With the runner of the services, if this server has any.
pub fn start_sidecar(plan: &Plan, own: &Node) -> Result<()> {
    if !plan.services.is_empty() && !own.vote_only {
        // One of an earlier cluster would keep that cluster's addresses.
        if !is_active(SIDECAR) {
            output_of(&["systemctl", "stop", SERVICES])?;
        }
        start(SERVICES)?;
    }
    start(SIDECAR)
}

/// Whether `is_done` came true in time.
pub fn wait_for(timeout: Duration, mut is_done: impl FnMut() -> bool) -> bool {
    let deadline = Instant::now() + timeout;
    while !is_done() {
        if Instant::now() > deadline {
            return false;
        }
        std::thread::sleep(POLL_INTERVAL);
    }
    true
}
