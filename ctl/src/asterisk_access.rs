//! What Asterisk's user can read and change, and how root reaches a folder where that user can make links.
//!
//! Rights are tried, since owner, groups and ACLs all count. This starts no program as that user.

use std::ffi::OsString;
use std::fs::{self, File};
use std::io;
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use rustix::fs::{Access, CWD, Mode, OFlags, openat};
use rustix::io::Errno;
use rustix::thread::{Gid, Uid, set_thread_gid, set_thread_groups, set_thread_uid};

use crate::program::{group_id, output_of};

/// Of the user and of its group.
pub const NAME: &str = "asterisk";
/// As in the kernel (`path_resolution(7)`).
const MAX_LINKS: usize = 40;

/// The ids with which the units run Asterisk.
#[derive(Clone)]
pub struct AsteriskUser {
    pub uid: u32,
    pub gid: u32,
    groups: Vec<Gid>,
}

impl AsteriskUser {
    pub fn find() -> Result<Self> {
        let ids = |option| -> Result<Vec<u32>> {
            let ids = output_of(&["id", option, NAME]).context(
                "there is no user asterisk: install the package pbx-ha, or run adduser --system --group asterisk",
            )?;
            ids.trim().split(' ').map(|id| Ok(id.parse()?)).collect()
        };
        let groups = ids("--groups")?;
        Ok(Self {
            uid: ids("--user")?[0],
            gid: group_id(NAME).unwrap_or(groups[0]),
            groups: groups.into_iter().map(Gid::from_raw).collect(),
        })
    }

    /// Runs `work` with this user's rights.
    pub fn act<T: Send>(&self, work: impl FnOnce() -> io::Result<T> + Send) -> io::Result<T> {
        act_as(self.uid, self.gid, &self.groups, work)
    }

    pub fn can_read(&self, path: &Path) -> io::Result<bool> {
        // A relative path would begin behind the closed folders above the current one.
        let real = path.canonicalize().ok().filter(|_| path.is_relative());
        let path = real.as_deref().unwrap_or(path);
        self.act(|| Ok(self.has(Access::READ_OK, path)))
    }

    pub fn can_enter(&self, folder: &Path) -> io::Result<bool> {
        self.act(|| Ok(rustix::fs::access(folder, Access::EXEC_OK).is_ok()))
    }

    pub fn can_write(&self, path: &Path) -> io::Result<bool> {
        self.act(|| Ok(self.has(Access::WRITE_OK, path)))
    }

    /// `path`, or a folder above it, by which this user can change what root finds at `path`.
    pub fn writable_part(&self, path: &Path) -> io::Result<Option<PathBuf>> {
        let named = std::path::absolute(path)?;
        let real = named.canonicalize().unwrap_or_else(|_| named.clone());
        let parts = named.ancestors().chain(real.ancestors());
        // A thread has every right to its own /proc/self/fd, to which /dev/fd leads.
        let parts = parts.filter_map(|part| part.canonicalize().ok());
        let parts: Vec<_> = parts.filter(|part| !part.starts_with("/proc")).collect();
        // In a folder such as /tmp it cannot replace what is root's.
        let is_sticky = |part: &Path| {
            fs::metadata(part).is_ok_and(|it| {
                it.is_dir() && it.uid() != self.uid && it.mode() & Mode::SVTX.bits() != 0
            })
        };
        let is_writable = |part: &PathBuf| self.has(Access::WRITE_OK, part) && !is_sticky(part);
        self.act(|| Ok(parts.into_iter().find(is_writable)))
    }

    /// Within [`Self::act`]. An owner can give itself any access.
    fn has(&self, access: Access, path: &Path) -> bool {
        rustix::fs::access(path, access).is_ok()
            || fs::metadata(path).is_ok_and(|it| it.uid() == self.uid)
    }

    /// Goes to the absolute `path` as root, as far as it exists. None if it passes a link that this user may have made or moved.
    pub fn pin(&self, path: &Path) -> io::Result<Option<Pinned>> {
        let flags = OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        let reversed = |path: &Path| path.iter().rev().map(OsString::from).collect::<Vec<_>>();
        let mut pinned = Pinned {
            found: openat(CWD, "/", flags, Mode::empty())?.into(),
            missing: PathBuf::new(),
        };
        let (mut names, mut links, mut is_roots) = (reversed(path), 0, true);
        while let Some(name) = names.pop() {
            is_roots = is_roots && !self.can_write(&pinned.existing_part())?;
            let next = match openat(&pinned.found, &name, flags, Mode::empty()) {
                Err(Errno::NOENT) => {
                    pinned.missing = [name].into_iter().chain(names.into_iter().rev()).collect();
                    break;
                }
                opened => File::from(opened?),
            };
            let metadata = next.metadata()?;
            if !metadata.is_symlink() {
                pinned.found = next;
            } else if !is_roots || metadata.uid() == self.uid {
                return Ok(None);
            } else if links == MAX_LINKS {
                return Err(Errno::LOOP.into());
            } else {
                links += 1;
                names.extend(reversed(&fs::read_link(pinned.existing_part().join(name))?));
            }
        }
        Ok(Some(pinned))
    }
}

/// Runs `work` with these ids, which only root can. On a thread of its own, since ids are a thread's and cannot be taken back.
pub fn act_as<T: Send>(
    uid: u32,
    gid: u32,
    groups: &[Gid],
    work: impl FnOnce() -> io::Result<T> + Send,
) -> io::Result<T> {
    let as_user = || {
        set_thread_groups(groups)?;
        set_thread_gid(Gid::from_raw(gid))?;
        set_thread_uid(Uid::from_raw(uid))?;
        work()
    };
    let ended = std::thread::scope(|scope| scope.spawn(as_user).join());
    ended.expect("work on files does not panic")
}

/// A path whose existing part no renaming and no new link can redirect.
pub struct Pinned {
    found: File,
    missing: PathBuf,
}

impl Pinned {
    /// For this process, and as the current folder of a child.
    pub fn existing_part(&self) -> PathBuf {
        format!("/proc/self/fd/{}", self.found.as_raw_fd()).into()
    }

    pub fn exists(&self) -> bool {
        self.missing.as_os_str().is_empty()
    }

    pub fn path(&self) -> PathBuf {
        let mut path = self.existing_part();
        path.extend(&self.missing);
        path
    }
}

#[cfg(test)]
impl AsteriskUser {
    pub fn nobody() -> Self {
        Self {
            uid: 65534,
            gid: 65534,
            groups: Vec::new(),
        }
    }
}
