//! What Asterisk needs outside of its configuration's folder, and the sidecars do not replicate: keys, sounds, music and AGI scripts. They are
//! copied once, to the same paths. Other paths in the files are only checked: a program needs more than its own file.
//!
//! Asterisk's user chooses these paths, by links and in its files, and can read the copies. So they are opened as that user.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::{self, Read};
use std::os::unix::fs::{MetadataExt as _, symlink};
use std::path::{Component, Path, PathBuf};

use anyhow::{Context, Result};
use pbx_asterisk::config::Takeover;
use pbx_crds::copied_folders::ALWAYS;
use rustix::fs::{CWD, Mode, OFlags, ResolveFlags, openat2};
use rustix::io::Errno;
use rustix::thread::{Gid, Uid, set_thread_gid, set_thread_groups, set_thread_uid};

use super::install::{self, output_of};
use super::join_file;
use crate::terminal;

/// Where Debian's package and an installation from source keep them.
const FOLDERS: [&str; 8] = [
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

/// The outside files of the first server.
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
    /// Asterisk's user.
    user: u32,
    /// Its groups, the primary one first.
    groups: Vec<Gid>,
}

impl Copied {
    /// Opens a regular file that Asterisk's user can read, or is about to be given.
    pub fn open(&self, path: &Path) -> io::Result<File> {
        // It may have become a pipe.
        let flags = OFlags::RDONLY | OFlags::NONBLOCK | OFlags::NOCTTY | OFlags::CLOEXEC;
        let opened = self.open_as_asterisk(path, flags);
        let file = opened.or_else(|error| open_given(path, flags).ok_or(error))?;
        if !file.metadata()?.is_file() {
            return Err(io::Error::other("it is no regular file"));
        }
        Ok(file)
    }

    /// On a thread of its own, since ids are a thread's and cannot be taken back.
    fn open_as_asterisk(&self, path: &Path, flags: OFlags) -> io::Result<File> {
        let open = || {
            set_thread_groups(&self.groups)?;
            set_thread_gid(*self.groups.first().ok_or(Errno::INVAL)?)?;
            set_thread_uid(Uid::from_raw(self.user))?;
            // /proc/self/cwd would lead into root's folders.
            match openat2(CWD, path, flags, Mode::empty(), ResolveFlags::NO_MAGICLINKS) {
                // Linux before 5.6.
                Err(Errno::NOSYS) => rustix::fs::open(path, flags, Mode::empty()),
                opened => opened,
            }
        };
        let opened = std::thread::scope(|scope| scope.spawn(open).join());
        Ok(opened.expect("opening a file does not panic")?.into())
    }
}

/// A file of root's in [`GIVEN`], by a path that never leaves that folder.
fn open_given(path: &Path, flags: OFlags) -> Option<File> {
    let (folder, inside) = (File::open(GIVEN).ok()?, path.strip_prefix(GIVEN).ok()?);
    let opened = openat2(folder, inside, flags, Mode::empty(), ResolveFlags::BENEATH);
    let file = File::from(opened.ok()?);
    (file.metadata().ok()?.uid() == 0).then_some(file)
}

/// What is in the `replicated` folders is left to the sidecars.
pub fn find(takeover: &Takeover, replicated: &[PathBuf]) -> Result<Found> {
    let is_replicated =
        |path: &Path| is_below(path, &ALWAYS) || replicated.iter().any(|it| path.starts_with(it));
    let (mut links, mut files) = (BTreeMap::new(), BTreeSet::new());
    let mut folders: Vec<PathBuf> = FOLDERS.iter().map(PathBuf::from).collect();
    while let Some(folder) = folders.pop() {
        if !folder.is_dir() || is_replicated(&folder) {
            continue;
        }
        let unreadable = || format!("cannot read {}", folder.display());
        for entry in fs::read_dir(&folder).with_context(unreadable)? {
            let path = entry.with_context(unreadable)?.path();
            if path.is_dir() && !path.is_symlink() {
                folders.push(path);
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
    let groups = install::asterisk_ids("--groups")?.into_iter();
    let mut copied = Copied {
        links,
        files: Vec::new(),
        user: install::asterisk_ids("--user")?[0],
        groups: groups.map(Gid::from_raw).collect(),
    };
    let (readable, left_out) = files
        .into_iter()
        .partition(|path| copied.open(path).is_ok());
    copied.files = readable;
    let named = takeover.needed_files.iter().chain(&takeover.named_paths);
    let named = named.filter(|path| !is_below(path, &TRANSIENT) && !is_replicated(path));
    Ok(Found {
        copied,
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

/// Writes those of `join_file`. In Asterisk's folders the first server's file wins; elsewhere, as in /etc/ssl, none is replaced.
pub fn place(join_file: &Path) -> Result<()> {
    let group = install::asterisk_group()?;
    join_file::for_each_outside_file(join_file, |entry, path| {
        let (shown, is_there) = (path.display(), path.symlink_metadata().is_ok());
        install::create_parents(path)?;
        if let Some(target) = entry.link_name()? {
            return Ok(if is_there {
                Ok(())
            } else {
                symlink(target, path)
            }?);
        }
        let mut bytes = Vec::new();
        entry.read_to_end(&mut bytes)?;
        if fs::read(path).is_ok_and(|own| own == bytes) {
            return Ok(());
        }
        if is_there && !is_below(path, &FOLDERS) {
            terminal::warn(&format!(
                "{shown} differs from the first server's, and is left as it is: see that Asterisk works with it"
            ));
            return Ok(());
        }
        if is_there {
            install::set_aside(path)?;
        }
        // Not by its path, which Asterisk's user may have made a link by now.
        let file = install::create_file(path, &bytes)?;
        std::os::unix::fs::fchown(&file, None, Some(group))?;
        // The group may read and run what the owner could, who is another user here.
        let mode = entry.header().mode()? & 0o755;
        let mode = mode | ((mode & 0o500) >> 3);
        Ok(rustix::fs::fchmod(file, Mode::from_raw_mode(mode))?)
    })
}

/// Warns of each path that Asterisk cannot read on this server.
pub fn check(paths: &[PathBuf]) {
    for path in paths {
        let name = path.to_string_lossy();
        let test = ["runuser", "-u", install::USER, "--", "test", "-r", &name];
        if !path.exists() {
            terminal::warn(&format!(
                "Asterisk's files name {name}, which this server lacks: install it as on the first server"
            ));
        } else if output_of(&test).is_err() {
            terminal::warn(&format!(
                "Asterisk's files name {name}, which the user asterisk cannot read: give it access to the file and its folders"
            ));
        }
    }
}
