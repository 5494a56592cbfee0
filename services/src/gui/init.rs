//! `detect` and `init`, on the first server.

use std::fs;
use std::io::{self, IsTerminal as _, Write as _};
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use anyhow::{Context, Result, ensure};

use super::crontab::Crontab;
use super::settings::{Gui, ISSABEL, Settings};
use super::{
    APACHE, REPLICATED, SOUNDS, STATE, bundle, daemons, edits, fwconsole, packages, protections,
    user,
};
use crate::system::{self, has_unit, say, systemctl};

const APACHE_FOLDER: &str = "/etc/apache2/conf-enabled";
const APACHE_CONF: &str = "/etc/apache2/conf-enabled/pbx-ha.conf";
/// Where FreePBX's Backup module keeps its archives by default. It is filled by replication alone, so `join` need not know it.
const BACKUPS: &str = "/var/spool/asterisk/backup";
const PROVISIONING: &str = "/tftpboot";
const FIREWALL_MARK: &str = "/etc/asterisk/firewall.enabled";
/// Each would start an Asterisk.
const GUI_UNITS: [&str; 2] = ["freepbx.service", "issabelpbx.service"];
/// Those of the first server that the others must have too.
const PACKAGES: [&str; 13] = [
    "apache2",
    "libapache2-mod-*",
    "php*",
    "mariadb-server",
    "odbc-mariadb",
    "cron",
    "nodejs",
    "npm",
    "sox",
    "mpg123",
    "lame",
    "ffmpeg",
    "gnupg",
];

pub fn may_replicate(folder: &str) -> Result<bool> {
    let uid = user::account()?.uid;
    Ok(edits::may_replicate(
        folder,
        fs::metadata(folder).ok().is_none_or(|it| it.uid() == uid),
    ))
}

/// The web root and the folders of the GUI's programs, none inside another.
fn folders(settings: &mut Settings) -> Result<Vec<String>> {
    let (name, mut found) = (settings.gui.name, vec![REPLICATED.to_owned()]);
    for keyword in ["AMPWEBROOT", "ASTAGIDIR", "AMPBIN"] {
        let named = settings.get(keyword)?.unwrap_or_default();
        let Some(path) = fs::canonicalize(&named).ok().filter(|it| it.is_dir()) else {
            ensure!(
                keyword != "AMPWEBROOT",
                "{name}'s web root '{named}' is no folder. Correct the setting AMPWEBROOT"
            );
            continue;
        };
        let path = path.to_string_lossy().into_owned();
        ensure!(
            may_replicate(&path)?,
            "{name}'s setting {keyword} leads to {path}. If that folder is the GUI's, give it to the user asterisk, and keep it below /var/www, /var/lib/asterisk, /srv or /opt"
        );
        found.push(path);
    }
    // Where the Endpoint Manager writes the phones' files, which the phones fetch from the floating address.
    if Path::new(PROVISIONING).is_dir()
        && !Path::new(PROVISIONING).is_symlink()
        && may_replicate(PROVISIONING)?
    {
        found.push(PROVISIONING.to_owned());
    }
    found.sort_by(|one, other| Path::new(one).cmp(Path::new(other)));
    found.dedup_by(|later, earlier| Path::new(later).starts_with(earlier));
    Ok(found)
}

fn check_web_server(gui: Gui) -> Result<()> {
    let read =
        |path: &str| String::from_utf8_lossy(&fs::read(path).unwrap_or_default()).into_owned();
    let (conf, variables) = (
        read("/etc/apache2/apache2.conf"),
        read("/etc/apache2/envvars"),
    );
    let user = edits::apache_user(&conf, &variables);
    let pools = system::names_in("/etc/php")
        .into_iter()
        .map(|it| format!("/etc/php/{it}/fpm/pool.d"));
    let mut pools = pools.flat_map(|folder| {
        system::names_in(&folder)
            .into_iter()
            .map(move |it| format!("{folder}/{it}"))
    });
    ensure!(
        !has_unit(APACHE)
            || user == Some(user::NAME)
            || pools.any(|it| edits::is_pool_of_asterisk(&read(&it))),
        "Apache runs as {}, but {}'s files are replicated as asterisk. Set APACHE_RUN_USER and APACHE_RUN_GROUP in /etc/apache2/envvars to asterisk, and restart apache2",
        user.unwrap_or("another user"),
        gui.name
    );
    Ok(())
}

/// Everything that can refuse, before anything is changed. Returns the settings, the folders, and the changes of the settings.
fn examine(gui: Gui) -> Result<(Settings, Vec<String>, Vec<String>)> {
    let mut settings = Settings::open(gui)?;
    let folders = folders(&mut settings)?;
    check_web_server(gui)?;
    ensure!(
        system::is_installed("crontab"),
        "{}'s jobs need cron: apt-get install cron",
        gui.name
    );
    // Otherwise the file overrules the database, and is written back to it. As it is, it is a copy that each Apply renews.
    ensure!(
        gui != ISSABEL || user::can_write("/etc/amportal.conf"),
        "the user asterisk cannot write /etc/amportal.conf, so Issabel ignores the settings in its database. Run 'amportal chown'"
    );
    let changes = settings.changes()?;
    Ok((settings, folders, changes))
}

pub fn detect(gui: Gui) -> Result<()> {
    let (_, folders, mut changes) = examine(gui)?;
    let units = GUI_UNITS.into_iter().filter(|it| has_unit(it));
    changes.extend(units.map(|it| {
        format!("{it} is stopped and does not start any more: it would run a second Asterisk.")
    }));
    for folder in &folders {
        if user::lacks_some_of(folder)? {
            changes.push(format!(
                "Everything in {folder} is given to the user asterisk, who replicates it."
            ));
        }
    }
    if system::exists(APACHE_FOLDER) {
        changes.push(format!(
            "{APACHE_CONF} keeps Apache from serving the folders that replication makes."
        ));
    }
    changes.push("The crontab of the user asterisk is installed on the active server only.".into());
    let mut fields = vec![("name", gui.name.to_owned())];
    if system::exists(PROVISIONING) && !folders.iter().any(|it| it == PROVISIONING) {
        let warning = format!(
            "{PROVISIONING} is not replicated, since it is a link or not asterisk's. If phones are provisioned from it, make it a folder of that user first"
        );
        fields.push(("warning", warning));
    }
    fields.extend(folders.into_iter().map(|it| ("folder", it)));
    if fwconsole::original().is_some() {
        changes.push("fwconsole start, stop and restart act on pbx-ha's Asterisk, through /usr/local/sbin/fwconsole.".into());
        fields.extend([("folder", BACKUPS.into()), ("unit", daemons::UNIT.into())]);
        // The Backup module makes its key for SSH servers there, when its page is first opened.
        let keys = format!("{}/.ssh", user::account()?.home);
        fields.extend((!Path::new(&keys).is_symlink()).then_some(("folder", keys)));
    }
    fields.extend(changes.into_iter().map(|it| ("change", it)));
    if system::exists(FIREWALL_MARK) {
        let warning = "FreePBX's Firewall is on. Put the other servers into its trusted zone first, or it cuts heartbeats and replication. \
            A standby has no such firewall until it takes over";
        fields.push(("warning", warning.into()));
    }
    system::print_fields(&fields)
}

fn web_units() -> Vec<String> {
    let mut units: Vec<_> = system::names_in("/etc/php")
        .iter()
        .map(|it| format!("php{it}-fpm.service"))
        .collect();
    units.retain(|unit| systemctl(&["is-enabled", unit]).is_ok());
    units.extend(has_unit(APACHE).then(|| APACHE.to_owned()));
    units
}

fn facts(gui: Gui, folders: &[String]) -> Result<Vec<(&'static str, String)>> {
    let account = user::account()?;
    let is_owned =
        |it: &&str| fs::symlink_metadata(it).is_ok_and(|it| it.is_dir() && it.uid() == account.uid);
    let mut facts = vec![("name", gui.name.to_owned())];
    facts.extend(folders.iter().map(|it| ("folder", it.clone())));
    facts.extend(
        packages::installed(&PACKAGES)
            .into_iter()
            .map(|it| ("package", it)),
    );
    facts.extend(
        protections::present()
            .into_iter()
            .map(|it| ("protection", it)),
    );
    facts.extend(web_units().into_iter().map(|it| ("web", it)));
    facts.extend(
        SOUNDS
            .into_iter()
            .filter(is_owned)
            .map(|it| ("owned", it.to_owned())),
    );
    facts.extend([("home", account.home), ("shell", account.shell)]);
    Ok(facts)
}

/// Replication keeps unfinished and replaced files there, which Apache would serve and run. They outlast a removal, so this does too.
fn deny_own_folders() -> Result<()> {
    if !system::exists(APACHE_FOLDER) {
        return Ok(());
    }
    system::put(
        APACHE_CONF,
        (0o644, 0),
        b"<DirectoryMatch \"/pbx-ha-(new|kept)\">\n    Require all denied\n</DirectoryMatch>\n",
    )?;
    systemctl(&["try-reload-or-restart", APACHE]).map(drop)
}

/// Ends its processes by signals. Its `ExecStop` would have root run the GUI's code, and would flush FreePBX's firewall.
fn stop_without_its_command(unit: &str) -> Result<()> {
    let folder = format!("/run/systemd/system/{unit}.d");
    let drop_in = format!("{folder}/zz-pbx-ha.conf");
    system::make_folder(&folder, 0o755)?;
    system::put(
        &drop_in,
        (0o644, 0),
        b"[Service]\nExecStop=\nExecStopPost=\nKillMode=control-group\nTimeoutStopSec=20\n",
    )?;
    let stopped = systemctl(&["daemon-reload"]).and_then(|_| systemctl(&["stop", unit]));
    system::remove(&drop_in)?;
    stopped.and(systemctl(&["daemon-reload"])).map(drop)
}

pub fn init() -> Result<()> {
    let gui = Gui::find().context("this server has neither FreePBX nor Issabel")?;
    ensure!(
        !io::stdout().is_terminal(),
        "init prints a tar.gz: redirect its output"
    );
    let (mut settings, folders, _) = examine(gui)?;
    deny_own_folders()?;
    let bundle = bundle::pack(&facts(gui, &folders)?)?;
    if !has_unit(APACHE) {
        say(&format!(
            "There is no Apache here. If another web server serves {}, set it up on each server yourself.",
            gui.name
        ));
    }
    folders.iter().try_for_each(|it| user::give(it))?;
    system::make_folder(STATE, 0o711)?;
    let crontab = Crontab::lock()?;
    // A repetition after a boot must not save the crontab that `check` has removed.
    if super::is_set_up() {
        crontab.lead()?;
    } else {
        crontab.save()?;
        super::mark_set_up()?;
    }
    drop(crontab);
    protections::record(&protections::present())?;
    settings.adapt()?;
    fwconsole::install()?;
    let mut running = GUI_UNITS
        .into_iter()
        .filter(|it| systemctl(&["is-active", it]).is_ok());
    running.try_for_each(stop_without_its_command)?;
    Ok(io::stdout().write_all(&bundle)?)
}
