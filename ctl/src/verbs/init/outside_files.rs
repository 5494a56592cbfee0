//! What Asterisk needs outside of its configuration's folder, and the sidecars do not replicate: included files, authorities, and the
//! sounds of packages that the other servers may lack. They are copied once, to the same paths. Other paths in the files are only checked: a program needs more than its own file.
//!
//! Asterisk's user chooses these paths, by links and in its files, and can read the copies. So they are opened as that user. On the joining
//! server root writes only where that user cannot, and through no link of that user's.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::{self, ErrorKind, Read};
use std::os::unix::fs::{MetadataExt as _, lchown, symlink};
use std::path::{Component, Path, PathBuf};

use anyhow::{Context, Result};
use pbx_asterisk_config::{Takeover, outside_certificates};
use pbx_crds::copied_folders::ALWAYS;
use pbx_support::packages::{self, Packages};
use rustix::fs::{CWD, Mode, OFlags, ResolveFlags, openat2};
use rustix::io::Errno;

use super::files::{self, Rights};
use super::join_file;
use super::plan::Plan;
use crate::asterisk_access::AsteriskUser;
use crate::terminal;

/// Where Debian's package and an installation from source keep them.
pub const FOLDERS: [&str; 8] = [
    "/usr/local/share/asterisk",
    "/usr/share/asterisk/agi-bin",
    "/usr/share/asterisk/keys",
    "/usr/share/asterisk/moh",
    "/usr/share/asterisk/sounds",
    "/var/lib/asterisk/agi-bin",
    "/var/lib/asterisk/keys",
    "/var/lib/asterisk/sounds",
];
/// What is there belongs to one run of one server.
const TRANSIENT: [&str; 7] = [
    "/dev",
    "/proc",
    "/run",
    "/tmp",
    "/var/log",
    "/var/run",
    "/var/spool/asterisk",
];
/// `init` gives root's files in this folder to Asterisk's user.
const GIVEN: &str = "/var/lib/asterisk";
/// A file may have become a pipe.
const READ: OFlags = OFlags::RDONLY
    .union(OFlags::NONBLOCK)
    .union(OFlags::NOCTTY)
    .union(OFlags::CLOEXEC);

/// The outside files of the first server.
#[derive(Default)]
pub struct Found {
    pub copied: Copied,
    /// Those that Asterisk's user cannot read.
    pub left_out: Vec<PathBuf>,
    /// For [`check`].
    pub named: Vec<PathBuf>,
}

/// What the other servers get.
#[derive(Default)]
pub struct Copied {
    /// Links to folders, with their targets.
    pub links: BTreeMap<PathBuf, PathBuf>,
    /// None is below one of `links`, through which `join` would write it to any place.
    pub files: Vec<PathBuf>,
}

/// Opens a regular file that Asterisk's user can read, or is about to be given.
pub fn open(path: &Path, asterisk: &AsteriskUser) -> io::Result<File> {
    let opened = asterisk.act(|| open_regular(path));
    opened.or_else(|error| open_given(path).ok_or(error))
}

fn open_regular(path: &Path) -> io::Result<File> {
    // /proc/self/cwd would lead into root's folders.
    let file = match openat2(CWD, path, READ, Mode::empty(), ResolveFlags::NO_MAGICLINKS) {
        // Linux before 5.6.
        Err(Errno::NOSYS) => rustix::fs::open(path, READ, Mode::empty()),
        opened => opened,
    };
    regular(file?.into())
}

fn regular(file: File) -> io::Result<File> {
    if !file.metadata()?.is_file() {
        return Err(io::Error::other("it is no regular file"));
    }
    Ok(file)
}

/// A file of root's in [`GIVEN`], by a path that never leaves that folder.
fn open_given(path: &Path) -> Option<File> {
    let (folder, inside) = (File::open(GIVEN).ok()?, path.strip_prefix(GIVEN).ok()?);
    let opened = openat2(folder, inside, READ, Mode::empty(), ResolveFlags::BENEATH);
    let file = regular(opened.ok()?.into()).ok()?;
    (file.metadata().ok()?.uid() == 0).then_some(file)
}

/// What is in the replicated folders of `plan` is left to the sidecars, and so are the certificates that travel in the versions.
pub fn find(takeover: &Takeover, plan: &Plan, asterisk: &AsteriskUser) -> Result<Found> {
    let mut travelling =
        outside_certificates::named(takeover.files.iter().filter(|_| plan.managed_dir.is_some()));
    travelling.retain(|path| {
        open(Path::new(path), asterisk).is_ok() && outside_certificates::read(path).is_some()
    });
    let is_replicated = |path: &Path| {
        is_below(path, &ALWAYS)
            || plan.copied_folders.iter().any(|it| path.starts_with(it))
            || path.to_str().is_some_and(|it| travelling.contains(it))
    };
    let mut packages = Packages::default();
    let (mut links, mut files) = (BTreeMap::new(), BTreeSet::new());
    let mut folders: Vec<PathBuf> = FOLDERS.iter().map(PathBuf::from).collect();
    while let Some(folder) = folders.pop() {
        if !folder.is_dir() {
            continue;
        }
        let unreadable = || format!("cannot read {}", folder.display());
        for entry in fs::read_dir(&folder).with_context(unreadable)? {
            let path = entry.with_context(unreadable)?.path();
            if path.is_dir() && !path.is_symlink() {
                folders.push(path);
            } else if is_replicated(&path) && !packages.has(&path) {
                // A link is replicated as a link, so the other servers need the file that it leads to.
                let target = path
                    .canonicalize()
                    .ok()
                    .filter(|it| it.is_file() && !is_replicated(it));
                files.extend(target.map(|it| {
                    if open(&path, asterisk).is_ok() {
                        it
                    } else {
                        path
                    }
                }));
            } else if path.is_dir() {
                let target = path.canonicalize().with_context(unreadable)?;
                links.insert(path, target);
            } else if path.is_file() {
                files.insert(path);
            }
        }
    }
    let is_plain = |path: &&PathBuf| path.components().all(|part| part != Component::ParentDir);
    let needed = takeover.needed_files.iter().filter(is_plain);
    files.extend(
        needed
            .filter(|path| path.is_file() && !is_replicated(path))
            .cloned(),
    );
    let files: BTreeSet<_> = files
        .into_iter()
        .filter_map(|path| past_links(path, &links))
        .collect();
    let (files, left_out) = files
        .into_iter()
        .partition(|path| open(path, asterisk).is_ok());
    let named = takeover.needed_files.iter().chain(&takeover.named_paths);
    let named = named.filter(|path| !is_below(path, &TRANSIENT) && !is_replicated(path));
    Ok(Found {
        copied: Copied { links, files },
        left_out,
        named: named.filter_map(|path| existing(path)).collect(),
    })
}

/// The name of `path` that passes none of `links`. Their targets are canonical, so there is one unless a link was changed meanwhile.
fn past_links(path: PathBuf, links: &BTreeMap<PathBuf, PathBuf>) -> Option<PathBuf> {
    let followed = |path: &Path| {
        let mut all = links.iter();
        all.find_map(|(link, target)| Some(target.join(path.strip_prefix(link).ok()?)))
    };
    let path = followed(&path).unwrap_or(path);
    followed(&path).is_none().then_some(path)
}

fn is_below(path: &Path, folders: &[&str]) -> bool {
    folders.iter().any(|folder| path.starts_with(folder))
}

/// The dialplan names a sound without its extension.
fn existing(path: &Path) -> Option<PathBuf> {
    if path.exists() {
        return Some(path.to_owned());
    }
    let siblings = fs::read_dir(path.parent()?).ok()?.flatten();
    let mut paths = siblings.map(|entry| entry.path());
    paths.find(|sibling| sibling.with_extension("") == path)
}

/// What a join file has for one path.
enum Content {
    Link(PathBuf),
    File { bytes: Vec<u8>, mode: u32 },
}

/// Writes those of `join_file`. In Asterisk's folders the first server's file wins; elsewhere, as in /etc/ssl, none is replaced.
///
/// Those in the replicated folders of `plan` are a package's. They replace nothing, and are listed, so that the sidecar does not take them for the owner's.
pub fn place(join_file: &Path, plan: &Plan, asterisk: &AsteriskUser) -> Result<()> {
    let mut brought = String::new();
    join_file::for_each_outside_file(join_file, |entry, path| {
        if plan.copied_folders.iter().any(|it| path.starts_with(it)) {
            if path.symlink_metadata().is_ok() {
                return Ok(());
            }
            brought += &(path.to_string_lossy() + "\n");
        }
        let content = if let Some(target) = entry.link_name()? {
            Content::Link(target.into_owned())
        } else {
            let (mut bytes, mode) = (Vec::new(), entry.header().mode()?);
            entry.read_to_end(&mut bytes)?;
            Content::File { bytes, mode }
        };
        // Most sounds are there already.
        if asterisk.act(|| Ok(content.is_at(path)))? {
            return Ok(());
        }
        let parts = path.parent().zip(path.file_name());
        let (folder, name) = parts.context("the root folder is no file")?;
        if let Some(pinned) = asterisk.pin(folder)?
            && !asterisk.can_write(&pinned.existing_part())?
        {
            return Ok(content.put(&pinned.path().join(name), path, asterisk)?);
        }
        match asterisk.act(|| content.put(path, path, asterisk)) {
            Err(error) if error.kind() == ErrorKind::PermissionDenied => {
                terminal::warn(&format!(
                    "{} is not copied: the user asterisk cannot write there, and root follows no link that this user may have made. If the \
                     link is yours, copy the file yourself",
                    path.display()
                ));
                Ok(())
            }
            placed => Ok(placed?),
        }
    })?;
    if brought.is_empty() {
        return Ok(());
    }
    let before = fs::read_to_string(packages::BROUGHT).unwrap_or_default();
    files::write(
        packages::BROUGHT,
        Rights::new(0, 0o644),
        (before + &brought).as_bytes(),
    )
}

impl Content {
    /// Anything counts in the place of a link.
    fn is_at(&self, path: &Path) -> bool {
        let Self::File { bytes, .. } = self else {
            return path.symlink_metadata().is_ok();
        };
        let mut own = Vec::new();
        let opened = rustix::fs::open(path, READ, Mode::empty()).map_err(io::Error::from);
        let file = opened.and_then(|file| regular(file.into()));
        let read = file.and_then(|file| file.take(bytes.len() as u64 + 1).read_to_end(&mut own));
        read.is_ok() && own == *bytes
    }

    /// `at` is how the caller reaches `path`.
    fn put(&self, at: &Path, path: &Path, asterisk: &AsteriskUser) -> io::Result<()> {
        if self.is_at(at) {
            return Ok(());
        }
        let (bytes, mode) = match self {
            Self::File { bytes, mode } => (bytes, *mode),
            Self::Link(target) => {
                at.parent().map_or(Ok(()), fs::create_dir_all)?;
                symlink(target, at)?;
                // The first server's Asterisk may have chosen it, so root must not follow it.
                return lchown(at, Some(asterisk.uid), None);
            }
        };
        let is_there = at.symlink_metadata().is_ok();
        if is_there && !is_below(path, &FOLDERS) {
            terminal::warn(&format!(
                "{} differs from the first server's, and is left as it is: see that Asterisk works with it",
                path.display()
            ));
            return Ok(());
        }
        let file = files::begin(at, rights_of_copy(mode, asterisk))?;
        if is_there {
            files::set_aside(path, |kept| fs::rename(at, at.with_file_name(kept)))?;
        }
        files::finish(file, at, bytes)
    }
}

/// Asterisk may read and run what the file's owner could. A file for its owner alone stays one.
fn rights_of_copy(mode: u32, asterisk: &AsteriskUser) -> Rights {
    let mode = mode & 0o755;
    if mode & 0o044 == 0 {
        let owner = Some(asterisk.uid);
        return Rights {
            owner,
            ..Rights::new(asterisk.gid, mode)
        };
    }
    Rights::new(asterisk.gid, mode | ((mode & 0o500) >> 3))
}

/// Warns of each path that Asterisk cannot read on this server.
pub fn check(paths: &[PathBuf], asterisk: &AsteriskUser) {
    for path in paths {
        let name = path.to_string_lossy();
        if !path.exists() {
            terminal::warn(&format!(
                "Asterisk's files name {name}, which this server lacks: install it as on the first server"
            ));
        } else if !asterisk.can_read(path).unwrap_or(false) {
            terminal::warn(&format!(
                "Asterisk's files name {name}, which the user asterisk cannot read: give it access to the file and its folders"
            ));
        }
    }
}
