//! Writes this server's /etc/pbx-ha, in which only what is written gets rights. sidecar.yaml comes last: without it the server is not configured, and
//! a command that failed can be repeated.

use std::fs;
use std::path::Path;

use anyhow::{Context, Result, anyhow, ensure};
use pbx_crds::shared_settings::accepted_copy_of;
use pbx_crds::timing::{DEADTIME_FILE, NEVER_LENGTHENED};
use pbx_support::fs::root_only::check_owner;
use rustix::fs::Mode;

use super::files::{self, Rights};
use super::join_file::{Contents, Manifest};
use super::plan::Node;
use super::{folders, outside_files, units};
use crate::asterisk_access::{AsteriskUser, NAME};
use crate::cluster::server::DEFAULT_FILE;
use crate::options::Options;
use crate::program::{group_id, output_of};
use crate::secrets::{self, FOLDER, GROUP, HOME, KEY, SETTINGS_OF_UNIT, TOKEN};
use crate::sidecar_access::SidecarUser;
use crate::terminal;

pub const DEFAULTS: &str = "/etc/pbx-ha/defaults";
pub const ASTERISK_FILES: &str = "/etc/pbx-ha/asterisk";
/// After this `init` and `join` set a server up anew.
pub const UNDO: &str = "systemctl stop pbx-ha-sidecar; rm /etc/pbx-ha/sidecar.yaml";
/// The package's postrm removes it.
const SECRETS_DROP_IN: &str = "/etc/systemd/system/pbx-ha-sidecar.service.d/secrets.conf";
pub const NEW_FILE: &str = "/etc/pbx-ha/sidecar.yaml.new";
/// The units name it.
pub const ASTERISK_PROGRAM: &str = "/usr/sbin/asterisk";
/// Without `asterisk.managedDir`, its time tells `check` which edits came later. The package's prerm removes it.
pub const NOTE: &str = "/etc/asterisk/README.pbx-ha";
/// For files without secrets.
const PUBLIC: Rights = Rights::new(0, 0o644);

/// The first step of `init` and `join`.
pub fn begin(options: &Options) -> Result<AsteriskUser> {
    ensure!(
        !options.is_kubernetes(),
        "this sets up servers without Kubernetes: run pbxctl on such a server, or apply a PbxCluster"
    );
    let file = options.config.as_deref();
    ensure!(
        file.is_none_or(|file| file == Path::new(DEFAULT_FILE)),
        "the units read {DEFAULT_FILE}: leave out --config and PBXHA_CONFIG"
    );
    ensure!(rustix::process::geteuid().is_root(), "run this as root");
    units::check_installed()?;
    // The caller's would make new folders useless to Asterisk, or writable for it.
    rustix::process::umask(Mode::WGRP | Mode::WOTH);
    AsteriskUser::find()
}

pub fn check_programs(node: &Node) -> Result<()> {
    ensure!(
        node.vote_only || Path::new(ASTERISK_PROGRAM).exists(),
        "{} needs an Asterisk, and there is no {ASTERISK_PROGRAM}: install it, or link to yours from there. A voter needs a file that was written with --voter",
        node.name
    );
    Ok(())
}

pub fn is_configured() -> bool {
    Path::new(DEFAULT_FILE).exists()
}

pub fn refuse_configured() -> Result<()> {
    ensure!(
        !is_configured(),
        "this server belongs to a cluster already, and nothing was changed. To change that cluster edit {DEFAULT_FILE}. To begin anew, on every \
         server: {UNDO}"
    );
    ensure!(
        !units::is_active(units::SIDECAR),
        "the sidecar of an earlier cluster still runs: systemctl stop pbx-ha-sidecar"
    );
    Ok(())
}

/// The owner may have prepared or restored /etc/pbx-ha. Its rights stay, since they may be all that closes a secret in it.
pub fn check_folder(asterisk: &AsteriskUser) -> Result<()> {
    if !Path::new(FOLDER).exists() {
        return Ok(());
    }
    for path in SETTINGS_OF_UNIT.map(Path::new) {
        if path.exists() {
            check_owner(path).map_err(|why| anyhow!("nothing was changed: {why}"))?;
        }
    }
    ensure!(
        asterisk.can_enter(Path::new(FOLDER))?,
        "the user asterisk cannot enter {FOLDER}, as the sidecar must. Nothing was changed. See that the mode of each secret in it closes it to \
         that user, and run: chgrp asterisk {FOLDER}; chmod g+rx {FOLDER}"
    );
    Ok(())
}

/// Writes the files, and has the sidecar check them and try the fence. Stops nothing.
pub fn prepare(contents: &Contents, sidecar_file: &str, asterisk: &AsteriskUser) -> Result<()> {
    let group = add_sidecars_group()?;
    // Without setgid, or a secret that root adds later would be of Asterisk's group.
    files::make_folder(FOLDER, Rights::new(asterisk.gid, 0o750))?;
    files::make_folder(HOME, Rights::new(group, 0o2750))?;
    write_secret(KEY, &contents.manifest.key, group, asterisk)?;
    write_secret(TOKEN, &contents.manifest.token, group, asterisk)?;
    // A GUI runs pbxctl as Asterisk's user.
    let for_asterisk = Rights::new(asterisk.gid, 0o640);
    files::write(NEW_FILE, for_asterisk, sidecar_file.as_bytes())?;
    if let Some(settings) = &contents.manifest.settings {
        settings.place()?;
    }
    // An earlier cluster's second key, votes and settings.
    output_of(&[
        "rm",
        "-rf",
        &format!("{KEY}-next"),
        "/run/pbx-ha",
        "/var/lib/pbx-ha/settings-1.json",
        "/var/lib/pbx-ha/settings-2.json",
        &accepted_copy_of(Path::new(DEFAULT_FILE)).to_string_lossy(),
    ])?;
    // R22: no server has voted in a new cluster, so this one need not wait for those that have not joined yet. A replacement must.
    if contents.manifest.settings.is_none() {
        let folder = "/var/lib/pbx-ha";
        files::make_folder(folder, Rights::new(group, 0o770))?;
        let path = Path::new(folder).join(DEADTIME_FILE);
        files::write(path, Rights::new(group, 0o640), NEVER_LENGTHENED.as_bytes())?;
    }
    if !contents.asterisk_files.is_empty() {
        let folder = Path::new(ASTERISK_FILES);
        // An empty one may have any rights.
        fs::remove_dir(folder).ok();
        folders::make_room(folder, asterisk)?;
        // With setgid, Asterisk can read what root adds later.
        for folder in [ASTERISK_FILES, DEFAULTS] {
            files::make_folder(folder, Rights::new(asterisk.gid, 0o2750))?;
        }
        for (name, bytes) in &contents.asterisk_files {
            files::write(folder.join(name), for_asterisk, bytes)?;
        }
    }
    warn_of_rights(asterisk)?;
    let check = ["/usr/bin/pbx-sidecar", "check", "--config", NEW_FILE];
    // Asterisk's user could trace a process of its own primary group, whatever further groups that has.
    let as_sidecar = ["runuser", "-u", NAME, "-g", GROUP, "-G", NAME, "--"];
    output_of(&[&as_sidecar[..], &check[..]].concat())?;
    output_of(&[&check[..], &["--fence"]].concat()).map(drop)
}

/// The sidecar runs as Asterisk's user, with a further group. Its capabilities keep that user's other processes from tracing it or reading its memory.
fn add_sidecars_group() -> Result<u32> {
    output_of(&["groupadd", "--system", "--force", GROUP])?;
    let text = format!(
        "# By pbxctl: the group of {KEY} and {TOKEN}.\n[Service]\nSupplementaryGroups={GROUP}\n"
    );
    files::write(SECRETS_DROP_IN, PUBLIC, text.as_bytes())?;
    output_of(&["systemctl", "daemon-reload"])?;
    group_id(GROUP).with_context(|| format!("groupadd has made no group {GROUP}"))
}

/// The rights are tried while the file is empty.
fn write_secret(path: &str, text: &str, group: u32, asterisk: &AsteriskUser) -> Result<()> {
    let failure = || format!("cannot write {path}");
    let file = files::begin(Path::new(path), Rights::new(group, 0o640)).with_context(failure)?;
    ensure!(
        !asterisk.can_read(file.path())?,
        "the user asterisk could read {path}: take it out of the group {GROUP} (gpasswd --delete asterisk {GROUP}), or remove the default ACL \
         of the folder (setfacl -k {FOLDER})"
    );
    files::finish(file, Path::new(path), text.as_bytes()).with_context(failure)
}

/// Of the secrets that the owner has prepared or restored.
fn warn_of_rights(asterisk: &AsteriskUser) -> Result<()> {
    let warn = |fact: &str, path: &Path| {
        let shown = path.display();
        terminal::warn(&format!("{fact} {shown}: pbxctl check says what to do"));
    };
    let secrets = secrets::all(None);
    for path in secrets.keys() {
        if asterisk.can_read(path)? {
            warn("Asterisk's user can read", path);
        }
    }
    let sidecar =
        SidecarUser::of_unit().context("cannot find the user and groups of the sidecar's unit")?;
    for path in sidecar.unreadable(&secrets)? {
        warn("the sidecar cannot read", &path);
    }
    Ok(())
}

/// Stops the plain Asterisk, gives its folders to the cluster, and makes the server count as configured.
pub fn commit(manifest: &Manifest, own: &Node, asterisk: &AsteriskUser) -> Result<()> {
    if !own.vote_only {
        units::retire_plain_asterisk()?;
        folders::give_data()?;
        folders::give_sounds_and_scripts(&manifest.plan, asterisk)?;
        manifest.surroundings.place(asterisk)?;
        outside_files::check(&manifest.named_paths, asterisk);
    }
    if let Some(folder) = manifest
        .plan
        .managed_dir
        .as_ref()
        .filter(|_| !own.vote_only)
    {
        // A joining server gets the files from the active.
        if own.name != manifest.first {
            folders::make_room(folder, asterisk)?;
        }
        folders::give_managed(folder, asterisk)?;
    } else if !own.vote_only && Path::new(NOTE).parent().is_some_and(Path::is_dir) {
        let note = format!(
            "pbx-ha runs this server's Asterisk, with the files in {ASTERISK_FILES}.\nThose in this folder are not read.\n\n\
             instead of                    use\n\
             dialplan reload, core reload  nothing: edit {ASTERISK_FILES} on every server, then see pbxctl status\n\
             asterisk -r                   pbxctl console (the active server's Asterisk)\n\
             systemctl restart asterisk    systemctl restart pbx-ha-asterisk (the active hands over first)\n\
             systemctl status asterisk     pbxctl status\n"
        );
        files::write(NOTE, PUBLIC, note.as_bytes()).ok();
    }
    fs::rename(NEW_FILE, DEFAULT_FILE).with_context(|| format!("cannot write {DEFAULT_FILE}"))
}
