//! Reads the managed folder, and makes it equal to a version.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::Permissions;
use std::io::{self, ErrorKind, Read as _, Write as _};
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::path::Path;

use pbx_asterisk_config::{
    DEPTH_LIMIT, FILE_LIMIT_BYTES, FILES_LIMIT, TOTAL_LIMIT_BYTES, outside_certificates,
};
use pbx_support::fs;
use rustix::fs::{Access, AtFlags, CWD, accessat};
use sha2::{Digest as _, Sha256};

use super::version::{Entries, Entry, Source};
use crate::disk::{self, DiskError, io_error_at};

/// Hidden, so it is in no version.
const NEXT: &str = ".pbx-ha-next";

/// The contents of files, by their digests.
pub type Contents = BTreeMap<String, Vec<u8>>;

/// What is in the folder.
#[derive(Default)]
pub struct Scan {
    pub entries: Entries,
    pub contents: Contents,
    /// By name, why it was not read.
    pub unreadable: BTreeMap<String, String>,
    /// Each ends with a slash.
    pub subfolders: Vec<String>,
    /// The certificates and keys that the files name elsewhere.
    pub outside: BTreeSet<String>,
}

pub fn digest_of(bytes: &[u8]) -> String {
    let digest = Sha256::digest(bytes);
    let halves = digest.as_chunks::<16>().0.iter();
    halves.fold(String::new(), |text, half| {
        format!("{text}{:032x}", u128::from_be_bytes(*half))
    })
}

/// Hidden files, editors' backups and dpkg's copies are left out.
pub fn scan(folder: &Path, node: &str) -> Result<Scan, DiskError> {
    let mut scan = Scan::default();
    let (mut pending, mut total) = (vec![(String::new(), 0, false)], 0);
    while let Some((prefix, depth, is_behind_link)) = pending.pop() {
        let listed =
            fs::read_dir(folder.join(&prefix)).and_then(Iterator::collect::<io::Result<Vec<_>>>);
        let listed = match listed {
            Err(error) if depth > 0 => {
                scan.unreadable.insert(prefix, error.to_string());
                continue;
            }
            listed => listed.map_err(io_error_at(folder))?,
        };
        for file_name in listed.iter().map(fs::DirEntry::file_name) {
            let own = file_name.to_string_lossy();
            let name = format!("{prefix}{own}");
            if own.starts_with('.')
                || own.ends_with('~')
                || own.contains(".dpkg-")
                || name == outside_certificates::FOLDER
            {
                continue;
            }
            if file_name.to_str().is_none() {
                scan.unreadable.insert(name, "its name is not UTF-8".into());
                continue;
            }
            let path = folder.join(&name);
            let link = fs::read_link(&path)
                .ok()
                .map(|it| it.to_string_lossy().into_owned());
            let is_behind_link = is_behind_link || link.is_some();
            // A link behind a link is no part of this folder.
            let mut entry = Entry {
                link: link.filter(|_| !is_below_link(&scan.entries, &name)),
                ..Entry::default()
            };
            match fs::metadata(&path) {
                Ok(found) if found.is_dir() && depth < DEPTH_LIMIT => {
                    scan.subfolders.push(format!("{name}/"));
                    pending.push((format!("{name}/"), depth + 1, is_behind_link));
                }
                Ok(found) if found.is_dir() => drop(scan.unreadable.insert(
                    name.clone(),
                    format!("it is more than {DEPTH_LIMIT} folders deep"),
                )),
                Ok(found) if found.is_file() => match read(&path) {
                    Ok(bytes) => {
                        let digest = digest_of(&bytes);
                        total += bytes.len();
                        scan.contents.insert(digest.clone(), bytes);
                        (entry.digest, entry.mode) = (Some(digest), found.mode() & 0o777);
                        entry.source = is_behind_link.then(|| Source {
                            node: node.to_owned(),
                            changed_at: found.mtime(),
                        });
                    }
                    Err(error) => drop(scan.unreadable.insert(name.clone(), error.to_string())),
                },
                Err(error) if error.kind() != ErrorKind::NotFound => {
                    drop(scan.unreadable.insert(name.clone(), error.to_string()));
                }
                _ => {}
            }
            if entry != Entry::default() {
                scan.entries.insert(name, entry);
            }
            if scan.entries.len() > FILES_LIMIT || total > TOTAL_LIMIT_BYTES {
                let why = format!(
                    "it has more than {FILES_LIMIT} files or {} MiB: move out what Asterisk does not read",
                    TOTAL_LIMIT_BYTES >> 20
                );
                return Err(io_error_at(folder)(io::Error::other(why)));
            }
        }
    }
    Ok(scan)
}

fn is_below_link(entries: &Entries, name: &str) -> bool {
    let mut folders = Path::new(name).ancestors().skip(1).filter_map(Path::to_str);
    folders.any(|folder| entries.contains_key(folder))
}

fn read(path: &Path) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    fs::open(path)?
        .take(FILE_LIMIT_BYTES as u64 + 1)
        .read_to_end(&mut bytes)?;
    if bytes.len() > FILE_LIMIT_BYTES {
        return Err(io::Error::other(format!(
            "it is larger than {} MiB",
            FILE_LIMIT_BYTES >> 20
        )));
    }
    Ok(bytes)
}

/// Writes and flushes a file below `root`, which takes the place of whatever has its name.
pub fn write_file(root: &Path, name: &str, bytes: &[u8], mode: u32) -> Result<(), DiskError> {
    replace(root, name, |next| {
        let mut file = fs::create_new(next)?;
        file.set_permissions(Permissions::from_mode(mode | 0o600))?;
        file.write_all(bytes)?;
        file.sync_all()
    })
}

/// Likewise a link.
pub fn write_link(root: &Path, name: &str, target: &str) -> Result<(), DiskError> {
    replace(root, name, |next| fs::symlink(target, next))
}

fn replace(
    root: &Path,
    name: &str,
    create: impl FnOnce(&Path) -> io::Result<()>,
) -> Result<(), DiskError> {
    disk::create_dirs(root, Path::new(name).parent().unwrap_or(Path::new("")))?;
    let path = root.join(name);
    let next = path.with_file_name(NEXT);
    // Either may be absent. A folder's files were removed before.
    let _ = (fs::remove_file(&next), fs::remove_dir(&path));
    create(&next)
        .and_then(|()| fs::rename(&next, &path))
        .map_err(io_error_at(&path))
}

/// Fails if the sidecar cannot make or remove a file in `folder`.
pub fn check_writable(folder: &Path) -> Result<(), DiskError> {
    let checked = accessat(CWD, folder, Access::WRITE_OK, AtFlags::EACCESS);
    checked.map_err(|error| io_error_at(folder)(error.into()))
}

/// A subfolder that root has made can only be renamed. So each that has one of `names` gets a hidden name, and a copy takes its place.
pub fn replace_foreign_folders(
    root: &Path,
    names: &[String],
    scan: &Scan,
) -> Result<(), DiskError> {
    let folders = names
        .iter()
        .flat_map(|name| Path::new(name).ancestors().skip(1));
    // Sorted, so the outer ones come first.
    for folder in folders.collect::<BTreeSet<_>>() {
        let path = root.join(folder);
        let is_folder = fs::symlink_metadata(&path).is_ok_and(|it| it.is_dir());
        let Some(own) = folder
            .file_name()
            .filter(|_| is_folder && check_writable(&path).is_err())
        else {
            continue;
        };
        let hidden = |what: &str| path.with_file_name(format!(".{}.{what}", own.display()));
        let (copy, old) = (
            hidden("new"),
            hidden(&format!("before-{}", disk::kept_dir_timestamp())),
        );
        let _ = fs::remove_dir_all(&copy);
        disk::create_dirs(&copy, Path::new(""))?;
        for (name, entry) in scan
            .entries
            .iter()
            .filter(|(_, it)| it.in_folder().is_some())
        {
            let Some(name) = Path::new(name)
                .strip_prefix(folder)
                .ok()
                .and_then(Path::to_str)
            else {
                continue;
            };
            match (
                &entry.link,
                entry.digest.as_ref().and_then(|it| scan.contents.get(it)),
            ) {
                (Some(target), _) => write_link(&copy, name, target)?,
                (None, Some(bytes)) => write_file(&copy, name, bytes, entry.mode)?,
                (None, None) => {}
            }
        }
        fs::rename(&path, &old)
            .and_then(|()| fs::rename(&copy, &path))
            .map_err(io_error_at(&path))?;
        tracing::warn!(old = %old.display(), "a folder of another user was replaced by a copy: delete the old one");
    }
    Ok(())
}

/// Makes `names` of the folder as they are in `wanted`, whose contents are in the folder `from`.
pub fn update(
    folder: &Path,
    names: &[String],
    wanted: &Entries,
    from: &Path,
) -> Result<(), DiskError> {
    let entry_of = |name: &String| wanted.get(name).filter(|entry| entry.in_folder().is_some());
    for name in names.iter().filter(|name| entry_of(name).is_none()) {
        let path = folder.join(name);
        match fs::remove_file(&path) {
            Err(error) if error.kind() != ErrorKind::NotFound => {
                return Err(io_error_at(&path)(error));
            }
            _ => {}
        }
    }
    for (name, entry) in names
        .iter()
        .filter_map(|name| Some((name, entry_of(name)?)))
    {
        if let Some(target) = &entry.link {
            write_link(folder, name, target)?;
        } else {
            let source = from.join(name);
            let bytes = fs::read(&source).map_err(io_error_at(&source))?;
            write_file(folder, name, &bytes, entry.mode)?;
        }
    }
    sync_folders(folder, names.iter())
}

/// Flushes `root`, and the folders of these files below it.
pub fn sync_folders<'a>(
    root: &Path,
    names: impl Iterator<Item = &'a String>,
) -> Result<(), DiskError> {
    let folders = names.flat_map(|name| Path::new(name).ancestors().skip(1));
    let folders: BTreeSet<_> = folders.collect();
    folders
        .into_iter()
        .try_for_each(|folder| disk::sync(&root.join(folder)))
}
