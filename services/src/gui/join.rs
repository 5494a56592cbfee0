//! `join`, on a server that has only the packages.

use std::os::unix::fs::chown;
use std::path::Path;

use anyhow::{Context, Result, ensure};

use super::bundle::{self, Bundle};
use super::crontab::{self, Crontab};
use super::settings::ISSABEL;
use super::{SOUNDS, STATE, fwconsole, init, packages, protections, user};
use crate::system::{self, command, output_of, say, systemctl, warn};

const SPOOL_FOLDERS: [&str; 6] = ["backup", "cache", "fax", "monitor", "tmp", "voicemail"];

fn require_packages(bundle: &Bundle) -> Result<()> {
    let installed = packages::installed(&[]);
    let missing: Vec<_> = bundle
        .listed("package")
        .filter(|it| !installed.contains(*it))
        .collect();
    ensure!(
        missing.is_empty(),
        "{} needs packages that the first server has and this one lacks: apt-get install {}",
        bundle.listed("name").next().unwrap_or("the GUI"),
        missing.join(" ")
    );
    Ok(())
}

/// All reasons to refuse, which [`check`] must find while Asterisk still runs.
fn check_server(bundle: &Bundle) -> Result<()> {
    require_packages(bundle)?;
    ensure!(
        !crontab::is_leader(),
        "this server runs the GUI's jobs, so it is the active one, and joining would empty its web root. Join on the new server"
    );
    for folder in bundle.listed("folder") {
        ensure!(
            init::may_replicate(folder)?,
            "the first server's GUI uses {folder}, which is not asterisk's here. Move it away, or give it to that user"
        );
    }
    Ok(())
}

/// Changes nothing.
pub fn check() -> Result<()> {
    let bundle = Bundle::read_input()?;
    check_server(&bundle)?;
    if let Some(lacks) = protections::lacking(bundle.listed("protection"), &protections::present())
    {
        warn(&format!(
            "this server would serve without {lacks}, which the first server has: install and start the same here. The status says so until then"
        ));
    }
    Ok(())
}

/// Files of packages go too: the active's take their place.
fn empty_folder(folder: &str, kept: &Path) -> Result<()> {
    user::give(folder)?;
    if user::with_rights(|| Ok(std::fs::read_dir(folder)?.next().is_none()))? {
        return Ok(());
    }
    let owners = Vec::from_iter(packages::with_files_in(folder));
    if !owners.is_empty() {
        say(&format!(
            "{folder} is now a copy of the active server's, but has files of: {}. Upgrade these on a server only while it is active.",
            owners.join(" ")
        ));
    }
    let account = user::account()?;
    system::make_folder(kept, 0o700)?;
    chown(kept, Some(account.uid), Some(account.gid))?;
    let mut find = user::command("find");
    find.args([
        folder,
        "-mindepth",
        "1",
        "-maxdepth",
        "1",
        "-exec",
        "mv",
        "-t",
    ]);
    output_of(find.arg(kept).args(["{}", "+"])).map(drop)
}

fn place_single_files(bundle: &Bundle, kept: &Path) -> Result<()> {
    fwconsole::uninstall()?;
    for relative in bundle::single_files(&bundle.root) {
        let (target, old) = (Path::new("/").join(&relative), kept.join(&relative));
        for path in [&target, &old] {
            std::fs::create_dir_all(path.parent().context("a single file is in a folder")?)?;
        }
        if system::exists(&target) {
            output_of(command("mv").arg("-T").args([&target, &old]))?;
        }
        output_of(
            command("cp")
                .arg("-aT")
                .args([&bundle.root.join(&relative), &target]),
        )?;
    }
    fwconsole::install()
}

/// FreePBX's pm2 and gpg need the home, and its scripts the shell.
fn adopt_account(bundle: &Bundle) -> Result<()> {
    const HOME: &str = "/home/asterisk";
    let account = user::account()?;
    if let Some(shell) = bundle
        .listed("shell")
        .find(|it| *it != account.shell && Path::new(it).is_file())
    {
        system::text_of(&["usermod", "--shell", shell, user::NAME])?;
    }
    if bundle.listed("home").any(|it| it == HOME) && account.home != HOME {
        if !system::exists(HOME) {
            system::make_folder(HOME, 0o750)?;
            chown(HOME, Some(account.uid), Some(account.gid))?;
        }
        if system::text_of(&["usermod", "--home", HOME, user::NAME]).is_err() {
            warn(&format!(
                "the home of asterisk differs from the first server's. While none of its processes runs: usermod --home {HOME} asterisk"
            ));
        }
    }
    Ok(())
}

pub fn join() -> Result<()> {
    let bundle = Bundle::read_input()?;
    check_server(&bundle)?;
    system::make_folder(STATE, 0o711)?;
    let prefix = format!(
        "replaced-{}-",
        jiff::Timestamp::now().strftime("%Y%m%dT%H%M%SZ")
    );
    let kept = tempfile::Builder::new()
        .prefix(&prefix)
        .rand_bytes(3)
        .tempdir_in(STATE)?
        .keep();
    system::make_folder(&kept, 0o711)?;
    system::make_folder(kept.join("files"), 0o700)?;
    for unit in bundle.listed("web") {
        systemctl(&["stop", unit])?;
    }
    for folder in bundle.listed("folder") {
        empty_folder(
            folder,
            &kept.join(folder.trim_start_matches('/').replace('/', "-")),
        )?;
    }
    place_single_files(&bundle, &kept.join("files"))?;
    say(&format!(
        "What the GUI's files replaced is in {}.",
        kept.display()
    ));

    adopt_account(&bundle)?;
    let mut owned = SOUNDS
        .into_iter()
        .filter(|folder| bundle.listed("owned").any(|it| it == *folder));
    owned.try_for_each(user::give)?;
    // If root's fwconsole made the log, Apply would fail.
    let log = if bundle.listed("name").any(|it| it == ISSABEL.name) {
        "issabelpbx"
    } else {
        "freepbx"
    };
    user::give("/var/log/asterisk")?;
    user::touch(&format!("/var/log/asterisk/{log}.log"))?;
    // Likewise: FreePBX gives gpg's files to that user before it runs gpg, and refuses one of root's (libraries/BMO/GPG.class.php).
    let gnupg = format!("{}/.gnupg", user::account()?.home);
    if user::with_rights(|| std::fs::create_dir_all(&gnupg)).is_ok() {
        user::touch(&format!("{gnupg}/random_seed"))?;
    }
    user::with_rights(|| {
        SPOOL_FOLDERS
            .iter()
            .try_for_each(|it| std::fs::create_dir_all(format!("/var/spool/asterisk/{it}")))
    })
    .context("the user asterisk cannot write /var/spool/asterisk: give it that folder")?;
    // Apache makes it anew, for its new user.
    let _ = std::fs::remove_dir("/run/lock/apache2");
    Crontab::lock()?.follow()?;
    super::mark_set_up()?;

    systemctl(&["daemon-reload"])?;
    for unit in bundle.listed("web") {
        systemctl(&["enable", unit])?;
        ensure!(
            systemctl(&["restart", unit]).is_ok(),
            "{unit} does not start with the first server's configuration: see 'journalctl -u {unit}'. \
             Copy a certificate that it misses, or take that server's own address out of the configuration there, and join again"
        );
    }
    Ok(())
}
