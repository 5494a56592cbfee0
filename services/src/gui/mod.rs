//! All that is particular to FreePBX and Issabel (docs/freepbx.md).
//!
//! | verb | does |
//! |---|---|
//! | `detect` | prints the lines `name`, `folder`, `unit`, `change` and `warning`. Exit 1: there is no such GUI |
//! | `init` | prepares the first server, and prints a [`bundle`] for the others |
//! | `join [--check]` | prepares another server from that bundle. `--check` only looks for what it lacks |
//! | `check`, `lead`, `follow [ADDRESS]` | the contract of a service, for the [`crontab`]; also [`daemons`], [`second_asterisk`] and [`protections`] |
//! | `adapt` | sets the [`settings`] that a cluster needs |
//! | `apply` | after a restore: the same, and has FreePBX write Asterisk's files |
//! | `leave` | gives the server back to the GUI |
//!
//! The GUI runs as `asterisk`, so its files and its settings are not trusted: root runs none of them, and reaches them only through [`user`] and [`database`].

mod bundle;
mod crontab;
mod daemons;
mod database;
mod edits;
pub mod fwconsole;
mod init;
mod join;
mod packages;
mod protections;
mod second_asterisk;
pub mod settings;
mod user;

use std::fs;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};

use self::crontab::Crontab;
use self::settings::{DIALPLAN, FREEPBX, Gui, Settings};
use crate::Usage;
use crate::system::{self, PRIVATE, warn};

const USAGE: &str =
    "gui detect | init | join [--check] | check | lead | follow [ADDRESS] | adapt | apply | leave";
/// Names that begin with `pbx-ha-` are the sidecar's own, and are not replicated.
const REPLICATED: &str = "/var/lib/asterisk/gui-jobs";
/// Root's: the mark of a server that is set up, and whatever was replaced.
const STATE: &str = "/var/lib/pbx-ha-gui";
/// Holds [`FORMAT`].
pub const SET_UP: &str = "/var/lib/pbx-ha-gui/set-up";
const FORMAT: &[u8] = b"2\n";
const RUN: &str = "/run/pbx-ha-gui";
/// The stamp of the last dialplan that was found without `FastAGI`.
const DIALPLAN_SEEN: &str = "/run/pbx-ha-gui/dialplan";
/// What the last look at the GUI's database has found.
const SETTINGS_WARNING: &str = "/run/pbx-ha-gui/settings";
const DATABASE_INTERVAL: Duration = Duration::from_secs(10);
const APACHE: &str = "apache2.service";
/// Not replicated. Apply puts the modules' prompts there, so they must be asterisk's wherever they are on the first server.
const SOUNDS: [&str; 3] = [
    "/usr/share/asterisk/sounds",
    "/usr/share/asterisk/moh",
    "/usr/local/share/asterisk/sounds",
];

pub fn run(arguments: &[&str]) -> Result<ExitCode> {
    if let ["check" | "lead" | "follow" | "adapt" | "apply", ..] = arguments {
        ensure!(
            is_set_up(),
            "this server's GUI is not set up for pbx-ha. 'pbxctl init' or 'pbxctl join' does that"
        );
    }
    match arguments {
        ["detect"] => match Gui::find() {
            Some(gui) => init::detect(gui),
            None => return Ok(ExitCode::FAILURE),
        },
        ["init"] => init::init(),
        ["join"] => join::join(),
        ["join", "--check"] => join::check(),
        ["check"] => check(),
        ["lead"] => Crontab::lock()?.lead(),
        ["follow"] | ["follow", _] => Crontab::lock()?
            .follow()
            .and_then(|()| daemons::end_strays()),
        ["adapt"] => adapt(),
        ["apply"] => apply(),
        ["leave"] => leave(),
        _ => bail!(Usage(USAGE)),
    }
    .map(|()| ExitCode::SUCCESS)
}

fn is_set_up() -> bool {
    system::exists(SET_UP)
}

pub fn mark_set_up() -> Result<()> {
    system::put(SET_UP, PRIVATE, FORMAT)
}

fn check() -> Result<()> {
    let crontab = Crontab::lock()?;
    let is_leader = crontab::is_leader();
    let mut warnings = vec![crate::migrate::gui(is_leader).map(|()| None)];
    if is_leader {
        warnings.extend([
            crontab.lead().map(|()| None),
            fastagi_warning(),
            look_at_database(),
            Ok(daemons::warning()),
        ]);
    } else {
        // A crontab from before the boot, or of a `lead` that was killed. Called a leader's, it would never be renewed.
        crontab.follow().and_then(|()| daemons::end_strays())?;
    }
    warnings.push(second_asterisk::end(is_leader));
    warnings.push(protections::warning(is_leader));
    let mut fields = vec![(
        "role",
        if is_leader { "leader" } else { "follower" }.to_owned(),
    )];
    let warnings = warnings
        .into_iter()
        .filter_map(|it| it.unwrap_or_else(|error| Some(format!("{error:#}"))));
    fields.extend(warnings.map(|it| ("warning", it)));
    system::print_fields(&fields)?;
    // Otherwise a move of the role would leave the GUI unreachable without a word.
    let is_enabled = system::exists(format!(
        "/etc/systemd/system/multi-user.target.wants/{APACHE}"
    ));
    ensure!(
        !is_enabled || system::systemctl(&["is-active", APACHE]).is_ok(),
        "Apache does not run: systemctl start apache2"
    );
    Ok(())
}

/// On a leader. What the owner switches on later is only told.
fn fastagi_warning() -> Result<Option<String>> {
    let stamp = crontab::stamp(&[DIALPLAN]);
    if Gui::find() != Some(FREEPBX) || fs::read_to_string(DIALPLAN_SEEN).is_ok_and(|it| it == stamp)
    {
        return Ok(None);
    }
    if user::read(DIALPLAN)?
        .as_deref()
        .and_then(edits::without_fastagi)
        .is_some()
    {
        return Ok(Some(
            "after a failover, ring groups and Follow Me fail until Node.js has started: run fwconsole setting LAUNCH_AGI_AS_FASTAGI 0, and press Apply Config".into(),
        ));
    }
    fs::write(DIALPLAN_SEEN, stamp)?;
    Ok(None)
}

/// On a leader: completes the records of a takeover, and returns the warning of settings that a restore has undone.
fn look_at_database() -> Result<Option<String>> {
    let age = fs::metadata(SETTINGS_WARNING).and_then(|it| it.modified());
    let is_fresh = age.is_ok_and(|it| it.elapsed().is_ok_and(|it| it < DATABASE_INTERVAL));
    // MariaDB's own service reports a database that is away.
    if !is_fresh && let Some(Ok(mut settings)) = Gui::find().map(Settings::open) {
        let undone = settings.undone()?;
        let warning = (!undone.is_empty()).then(|| {
            format!(
                "{} lacks settings that the cluster needs, as after a restore by its own Backup module ({}): run /usr/lib/pbx-ha/gui adapt on the active",
                settings.gui.name,
                undone.join("; ")
            )
        });
        fs::write(SETTINGS_WARNING, warning.unwrap_or_default())?;
        settings.complete_call_records();
    }
    Ok(fs::read_to_string(SETTINGS_WARNING)
        .ok()
        .filter(|it| !it.is_empty()))
}

fn adapt() -> Result<()> {
    Settings::open(Gui::find().context("this server has neither FreePBX nor Issabel")?)?.adapt()?;
    system::remove(SETTINGS_WARNING)
}

fn apply() -> Result<()> {
    adapt()?;
    let Some(fwconsole) = fwconsole::original() else {
        warn("press Apply in the GUI");
        return Ok(());
    };
    // It prints its errors to either output, among lines of progress.
    let ended = user::command(fwconsole).arg("reload").output()?;
    let said = String::from_utf8_lossy(&[ended.stdout, ended.stderr].concat()).into_owned();
    let said = said.split_whitespace().collect::<Vec<_>>().join(" ");
    ensure!(
        ended.status.success(),
        "fwconsole reload has failed: {said:.600}. Press Apply Config in the GUI"
    );
    Ok(())
}

fn leave() -> Result<()> {
    if !is_set_up() {
        return Ok(());
    }
    let crontab = Crontab::lock()?;
    if let Err(error) = crontab.lead() {
        warn(&format!(
            "the jobs of the user asterisk are not installed ({error:#}). They are in {REPLICATED}/crontab"
        ));
    }
    fwconsole::uninstall()?;
    if let Some(gui) = Gui::find() {
        Settings::open(gui)?.undo()?;
    }
    system::remove(SET_UP).and_then(|()| crontab.forget())
}
