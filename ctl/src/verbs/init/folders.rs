//! Gives Asterisk's folders to its user, whose other programs may run meanwhile. So root follows no link that this user can make.

use std::fs::{self, DirBuilder, Permissions};
use std::io;
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _, PermissionsExt as _, chown};
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use pbx_crds::managed_dir::VERSIONS;

use super::plan::Plan;
use super::{files, outside_files};
use crate::asterisk_access::{AsteriskUser, NAME, Pinned};
use crate::program::{output_in, output_of};
use crate::secrets;

const DATA_FOLDERS: [&str; 3] = [
    "/var/lib/asterisk",
    "/var/log/asterisk",
    "/var/spool/asterisk",
];
/// The versions of an earlier cluster's data would outrank the first server's data, which has none.
const INDEX: &str = "/var/lib/asterisk/pbx-ha-index";
/// Where `custom/` leads with Debian's Asterisk.
const CUSTOM_PROMPTS: &str = "/usr/local/share/asterisk/sounds";

/// Has the owner's scripts, keys, sounds and music replicated. Where one of those folders is a link, it leads to another of them or to a disk.
pub fn add_sounds_and_scripts(plan: &mut Plan) {
    let folders = outside_files::FOLDERS
        .into_iter()
        .filter(|it| !CUSTOM_PROMPTS.starts_with(it));
    for folder in folders.chain([CUSTOM_PROMPTS]).map(Path::new) {
        let is_plain =
            fs::canonicalize(folder).map_or(folder.starts_with(DATA_FOLDERS[0]), |it| it == folder);
        if is_plain && !plan.copied_folders.iter().any(|it| folder.starts_with(it)) {
            plan.copied_folders.push(folder.into());
        }
    }
}

/// Debian gives those folders to root, and the sidecar writes as Asterisk's user.
pub fn give_sounds_and_scripts(plan: &Plan, asterisk: &AsteriskUser) -> Result<()> {
    let is_roots = |folder: &&PathBuf| {
        outside_files::FOLDERS
            .iter()
            .any(|it| folder.starts_with(it))
            && !folder.starts_with(DATA_FOLDERS[0])
    };
    let mut folders = plan.copied_folders.iter().filter(is_roots);
    folders.try_for_each(|folder| give_managed(folder, asterisk))
}

/// The folder around `path` that `init` or `join` gives to Asterisk's user, with root's files in it. A GUI gets those of the sounds.
pub fn given_around<'a>(path: &Path, plan: &'a Plan) -> Option<&'a Path> {
    let real = |path: &Path| path.canonicalize().unwrap_or_else(|_| path.to_owned());
    let fixed = DATA_FOLDERS.iter().chain(&outside_files::FOLDERS);
    let planned = plan.managed_dir.iter().chain(&plan.copied_folders);
    let mut given = fixed.map(Path::new).chain(planned.map(AsRef::as_ref));
    given.find(|folder| real(path).starts_with(real(folder)))
}

/// Fails if [`give_managed`] would, or if it would give the secrets away.
pub fn check(plan: &Plan, asterisk: &AsteriskUser) -> Result<()> {
    let around = given_around(Path::new(secrets::FOLDER), plan);
    ensure!(
        around.is_none(),
        "{} would be given to the user asterisk, and nothing was changed: keep Asterisk's files in a folder of their own",
        secrets::FOLDER
    );
    let mut managed = plan.managed_dir.iter();
    managed.try_for_each(|folder| pin(folder, asterisk).map(drop))
}

fn pin(folder: &Path, asterisk: &AsteriskUser) -> Result<Pinned> {
    let shown = folder.display();
    let pinned = asterisk.pin(folder);
    let pinned = pinned.with_context(|| format!("cannot open {shown}"))?;
    pinned.with_context(|| format!(
        "the user asterisk owns or can replace a link on the way to {shown}, so that folder is not given to it: put the folder itself in \
         the link's place, or give root the link (chown -h) and the folders above it"
    ))
}

/// Renames a folder that has files, and says so.
pub fn make_room(folder: &Path, asterisk: &AsteriskUser) -> Result<()> {
    if !fs::read_dir(folder).is_ok_and(|mut entries| entries.next().is_some()) {
        return Ok(());
    }
    let parts = folder.parent().zip(folder.file_name());
    let (parent, name) = parts.context("the root folder cannot be renamed")?;
    let parent = pin(parent, asterisk)?;
    files::set_aside(folder, |kept| {
        // mv also copies a folder that overlayfs cannot rename.
        let (name, kept) = (name.to_string_lossy(), kept.to_string_lossy());
        output_in(&parent.path(), &["mv", "-T", "--", &name, &kept]).map(drop)
    })
}

/// Makes `asterisk.managedDir` if need be.
pub fn give_managed(folder: &Path, asterisk: &AsteriskUser) -> Result<()> {
    let failure = || format!("cannot give {} to the user asterisk", folder.display());
    let before = pin(folder, asterisk)?;
    if !before.exists() {
        let path = before.path();
        let parents = path.parent().map_or(Ok(()), fs::create_dir_all);
        let made = parents.and_then(|()| DirBuilder::new().mode(0o750).create(&path));
        made.with_context(failure)?;
    }
    let pinned = pin(folder, asterisk)?;
    ensure!(pinned.exists(), failure());
    let top = pinned.path();
    // git refuses a repository unless both it and its work tree are the caller's.
    let top_owner = fs::metadata(&top)?.uid();
    let has_repository =
        fs::symlink_metadata(top.join(".git")).is_ok_and(|it| it.uid() == top_owner);
    let all = ["find", ".", "-name", ".git", "-prune", "-o", "-execdir"];
    let give = ["chown", "--no-dereference", &format!("{NAME}:"), "{}", "+"];
    output_in(&top, &[&all[..], &give[..]].concat()).with_context(failure)?;
    // chmod follows links.
    asterisk.act(|| open_folders(&top)).with_context(failure)?;
    if has_repository {
        chown(&top, Some(top_owner), None)
            .and_then(|()| add_mode(&top, 0o070))
            .with_context(failure)?;
    }
    Ok(())
}

/// With setgid, Asterisk can read what root adds later.
fn open_folders(folder: &Path) -> io::Result<()> {
    add_mode(folder, 0o2700)?;
    for entry in fs::read_dir(folder)? {
        let entry = entry?;
        if entry.file_type()?.is_dir() && entry.file_name() != ".git" {
            open_folders(&entry.path())?;
        }
    }
    Ok(())
}

fn add_mode(path: &Path, bits: u32) -> io::Result<()> {
    let mode = fs::metadata(path)?.mode() | bits;
    fs::set_permissions(path, Permissions::from_mode(mode))
}

/// An Asterisk from source usually ran as root. Neither `rm -r` nor `chown -R` follows a link below its argument.
pub fn give_data() -> Result<()> {
    output_of(&["rm", "-rf", INDEX, VERSIONS])?;
    for folder in DATA_FOLDERS {
        output_of(&["mkdir", "-p", folder])?;
        // The folder may be a link to another disk.
        let (owner, inside) = (format!("{NAME}:"), format!("{folder}/."));
        output_of(&["chown", "-R", "--from=root", &owner, &inside])?;
    }
    Ok(())
}
