//! Writes this server's /etc/pbx-ha, and prepares Asterisk's folders. sidecar.yaml comes last: without it the server is not configured, and a
//! command that failed can be repeated.

use std::collections::BTreeMap;
use std::fs::{self, Permissions};
use std::io::Write as _;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use pbx_crds::managed_dir::VERSIONS;

use super::join_file::{Contents, Manifest};
use super::plan::Node;
use super::{outside_files, units};
use crate::cluster::server::DEFAULT_FILE;
use crate::options::Options;
use crate::terminal;

pub const USER: &str = "asterisk";
pub const KEY: &str = "/etc/pbx-ha/key";
pub const TOKEN: &str = "/etc/pbx-ha/token";
pub const DEFAULTS: &str = "/etc/pbx-ha/defaults";
pub const ASTERISK_FILES: &str = "/etc/pbx-ha/asterisk";
/// After this `init` and `join` set a server up anew.
pub const UNDO: &str = "systemctl stop pbx-ha-sidecar; rm /etc/pbx-ha/sidecar.yaml";
/// After a plain `su` the sbin folders are not in PATH.
pub const PATH: &str = "/usr/sbin:/usr/bin:/sbin:/bin";
const SECRETS_GROUP: &str = "pbx-ha";
/// The package's postrm removes it.
const SECRETS_DROP_IN: &str = "/etc/systemd/system/pbx-ha-sidecar.service.d/secrets.conf";
const FOLDER: &str = "/etc/pbx-ha";
const NEW_FILE: &str = "/etc/pbx-ha/sidecar.yaml.new";
/// The units name it.
pub const ASTERISK_PROGRAM: &str = "/usr/sbin/asterisk";
const DATA_FOLDERS: [&str; 3] = [
    "/var/lib/asterisk",
    "/var/log/asterisk",
    "/var/spool/asterisk",
];
/// The versions of an earlier cluster's data would outrank the first server's data, which has none.
const INDEX: &str = "/var/lib/asterisk/pbx-ha-index";
/// Without `asterisk.managedDir`, its time tells `check` which edits came later. The package's prerm removes it.
pub const NOTE: &str = "/etc/asterisk/README.pbx-ha";

pub fn check_server(options: &Options) -> Result<()> {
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
    asterisk_group().map(drop)
}

pub fn check_programs(node: &Node) -> Result<()> {
    ensure!(
        node.vote_only || Path::new(ASTERISK_PROGRAM).exists(),
        "{} needs an Asterisk, and there is no {ASTERISK_PROGRAM}: install it, or link to yours from there",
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

pub fn asterisk_group() -> Result<u32> {
    Ok(asterisk_ids("--group")?[0])
}

/// What `id` prints of Asterisk's user with this option: at least one number.
pub fn asterisk_ids(option: &str) -> Result<Vec<u32>> {
    let ids = output_of(&["id", option, USER]).context(
        "there is no user asterisk: install the package pbx-ha, or run adduser --system --group asterisk",
    )?;
    ids.trim().split(' ').map(|id| Ok(id.parse()?)).collect()
}

/// Writes the files, and has the sidecar check them and try the fence. Stops nothing.
pub fn prepare(contents: &Contents, sidecar_file: &str) -> Result<()> {
    let manifest = &contents.manifest;
    write_file(Path::new(KEY), manifest.key.as_bytes())?;
    write_file(Path::new(TOKEN), manifest.token.as_bytes())?;
    write_file(Path::new(NEW_FILE), sidecar_file.as_bytes())?;
    // An earlier cluster's second key and votes.
    output_of(&["rm", "-rf", &format!("{KEY}-next"), "/run/pbx-ha"])?;
    if !contents.asterisk_files.is_empty() {
        let folder = Path::new(ASTERISK_FILES);
        if fs::read_dir(folder).is_ok_and(|mut entries| entries.next().is_some()) {
            set_aside(folder)?;
        }
        write_folder(folder, &contents.asterisk_files)?;
        output_of(&["mkdir", "-p", DEFAULTS])?;
    }
    // With setgid, Asterisk can read what root adds later.
    output_of(&["chown", "-R", &format!("root:{USER}"), FOLDER])?;
    output_of(&["chmod", "-R", "g+rX,o=", FOLDER])?;
    let folders = ["find", FOLDER, "-type", "d"];
    output_of(&[&folders[..], &["-exec", "chmod", "g+s", "{}", "+"]].concat())?;
    hide_secrets_from_asterisk()?;
    let check = ["/usr/bin/pbx-sidecar", "check", "--config", NEW_FILE];
    let as_sidecar = ["runuser", "-u", USER, "-g", USER, "-G", SECRETS_GROUP, "--"];
    output_of(&[&as_sidecar[..], &check[..]].concat())?;
    output_of(&[&check[..], &["--fence"]].concat()).map(drop)
}

/// Stops the plain Asterisk, gives its folders to the cluster, and makes the server count as configured.
pub fn commit(manifest: &Manifest, own: &Node) -> Result<()> {
    if !own.vote_only {
        units::retire_plain_asterisk()?;
        prepare_data_folders()?;
        outside_files::check(&manifest.named_paths);
    }
    if let Some(folder) = manifest
        .plan
        .managed_dir
        .as_ref()
        .filter(|_| !own.vote_only)
    {
        prepare_managed_dir(folder, own.name == manifest.first)?;
    } else if !own.vote_only {
        let note = format!(
            "pbx-ha runs this server's Asterisk, with the files in {ASTERISK_FILES}.\nThose in this folder are not read.\n\n\
             instead of                    use\n\
             dialplan reload, core reload  nothing: edit {ASTERISK_FILES} on every server, then see pbxctl status\n\
             asterisk -r                   pbxctl console (the active server's Asterisk)\n\
             systemctl restart asterisk    systemctl restart pbx-ha-asterisk (the active hands over first)\n\
             systemctl status asterisk     pbxctl status\n"
        );
        // A server may lack the folder.
        fs::write(NOTE, note).ok();
    }
    fs::rename(NEW_FILE, DEFAULT_FILE).with_context(|| format!("cannot write {DEFAULT_FILE}"))
}

/// The sidecar runs as Asterisk's user, with a further group. Its capabilities keep that user's other processes from tracing it or reading its memory.
fn hide_secrets_from_asterisk() -> Result<()> {
    output_of(&["groupadd", "--system", "--force", SECRETS_GROUP])?;
    output_of(&["chgrp", SECRETS_GROUP, KEY, TOKEN])?;
    let text = format!(
        "# By pbxctl: the group of {KEY} and {TOKEN}.\n[Service]\nSupplementaryGroups={SECRETS_GROUP}\n"
    );
    write_file(Path::new(SECRETS_DROP_IN), text.as_bytes())?;
    fs::set_permissions(SECRETS_DROP_IN, Permissions::from_mode(0o644))?;
    output_of(&["systemctl", "daemon-reload"]).map(drop)
}

/// A joining server gets the files from the active, so its own make room.
fn prepare_managed_dir(folder: &Path, is_first: bool) -> Result<()> {
    let name = folder.to_string_lossy();
    if !is_first && fs::read_dir(folder).is_ok_and(|mut entries| entries.next().is_some()) {
        set_aside(folder)?;
    }
    if !folder.exists() {
        output_of(&["install", "-d", "-m", "750", &name])?;
    }
    let (top, owner) = (format!("{name}/."), format!("{USER}:"));
    let each = |action: &[&str]| {
        let words = [
            &["find", &top, "-name", ".git", "-prune", "-o"],
            action,
            &["{}", "+"],
        ];
        output_of(&words.concat()).map(drop)
    };
    // git refuses a repository unless both it and its work tree are the caller's.
    let top_owner = fs::metadata(folder)?.uid();
    let has_repository =
        fs::symlink_metadata(folder.join(".git")).is_ok_and(|it| it.uid() == top_owner);
    each(&["-execdir", "chown", "--no-dereference", &owner])?;
    // With setgid, Asterisk can read what root adds later.
    each(&["-type", "d", "-exec", "chmod", "u+rwx,g+s"])?;
    if has_repository {
        output_of(&["chown", &top_owner.to_string(), &top])?;
        output_of(&["chmod", "g+rwx", &top])?;
    }
    Ok(())
}

/// An Asterisk from source usually ran as root.
fn prepare_data_folders() -> Result<()> {
    output_of(&["rm", "-rf", INDEX, VERSIONS])?;
    for folder in DATA_FOLDERS {
        output_of(&["mkdir", "-p", folder])?;
        // The folder may be a link to another disk.
        let (owner, inside) = (format!("{USER}:"), format!("{folder}/."));
        output_of(&["chown", "-R", "--from=root", &owner, &inside])?;
    }
    Ok(())
}

/// Renames `path`, and says so.
pub fn set_aside(path: &Path) -> Result<()> {
    let time = jiff::Timestamp::now().strftime("%Y%m%dT%H%M%S");
    let kept = path.with_added_extension(format!("before-{time}"));
    // mv also copies a folder that overlayfs cannot rename.
    output_of(&["mv", "-T", &path.to_string_lossy(), &kept.to_string_lossy()])?;
    terminal::note(&format!(
        "{} is replaced; the old one is {}",
        path.display(),
        kept.display()
    ));
    Ok(())
}

pub fn write_folder(folder: &Path, files: &BTreeMap<String, Vec<u8>>) -> Result<()> {
    let write = |(name, bytes): (&String, &Vec<u8>)| write_file(&folder.join(name), bytes);
    files.iter().try_for_each(write)
}

/// Only its owner can read the file.
pub fn write_file(path: &Path, bytes: &[u8]) -> Result<()> {
    create_file(path, bytes).map(drop)
}

/// Like [`write_file`], and keeps it open.
pub fn create_file(path: &Path, bytes: &[u8]) -> Result<fs::File> {
    let written = || -> Result<fs::File> {
        let mut file = tempfile::NamedTempFile::new_in(create_parents(path)?)?;
        file.write_all(bytes)?;
        Ok(file.persist(path)?)
    };
    written().with_context(|| format!("cannot write {}", path.display()))
}

/// Returns the folder of `path`. Everyone may enter new folders, whatever the umask.
pub fn create_parents(path: &Path) -> Result<&Path> {
    let folder = path.parent().context("the root folder is no file")?;
    if !folder.exists() {
        create_parents(folder)?;
        fs::create_dir(folder)?;
        fs::set_permissions(folder, Permissions::from_mode(0o755))?;
    }
    Ok(folder)
}

/// Runs a program; the error has its messages.
pub fn output_of(words: &[&str]) -> Result<String> {
    let line = words.join(" ");
    let output = Command::new(words[0])
        .args(&words[1..])
        .env("PATH", PATH)
        .output()
        .with_context(|| format!("cannot run {line}"))?;
    let messages = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "{line}: {}", messages.trim());
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}
