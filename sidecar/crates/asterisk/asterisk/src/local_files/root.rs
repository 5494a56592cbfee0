//! Asterisk's file system, seen from its own root folder: no link leads out of that. Blocks.

use std::os::fd::{AsRawFd as _, OwnedFd};
use std::path::Path;

use rustix::fs::{Access, AtFlags, Dir, Mode, OFlags, ResolveFlags, Stat};
use rustix::io::{Errno, Result};

pub struct Root(OwnedFd);

impl Root {
    /// `None` while no Asterisk runs.
    pub fn of_guard(socket: &Path) -> Option<Self> {
        pbx_guard::root_folder::receive(socket).ok().map(Self)
    }

    fn open(&self, path: &str, flags: OFlags) -> Result<OwnedFd> {
        rustix::fs::openat2(
            &self.0,
            path,
            flags | OFlags::CLOEXEC,
            Mode::empty(),
            ResolveFlags::IN_ROOT,
        )
    }

    /// A descriptor that only names the file.
    pub fn path_of(&self, path: &str) -> Result<OwnedFd> {
        self.open(path, OFlags::PATH)
    }

    pub fn stat(&self, path: &str) -> Result<Stat> {
        rustix::fs::fstat(self.path_of(path)?)
    }

    /// The first bytes of a file, as many as the kernel reads for `#!`. A pipe does not block it.
    pub fn head(&self, path: &str) -> Result<Vec<u8>> {
        let mut bytes = vec![0; 256];
        let length = rustix::io::read(
            self.open(path, OFlags::RDONLY | OFlags::NONBLOCK)?,
            &mut bytes[..],
        )?;
        bytes.truncate(length);
        Ok(bytes)
    }

    /// What the sidecar may not look at could still be there for Asterisk.
    pub fn lacks(&self, path: &str) -> bool {
        matches!(self.stat(path), Err(Errno::NOENT | Errno::NOTDIR))
    }

    /// Whether a file is root's, and refuses `access` to the sidecar, and so to Asterisk, which runs as the same user.
    pub fn is_root_only(&self, path: &str, access: Access) -> bool {
        self.open(path, OFlags::PATH).is_ok_and(|file| {
            let link = format!("/proc/self/fd/{}", file.as_raw_fd());
            rustix::fs::fstat(&file).is_ok_and(|it| it.st_uid == 0)
                && rustix::fs::access(link, access) == Err(Errno::ACCESS)
        })
    }

    /// The names in a folder, without hidden ones and the sidecar's own.
    pub fn list(&self, folder: &str) -> Result<Vec<String>> {
        let entries = Dir::new(self.open(folder, OFlags::RDONLY | OFlags::DIRECTORY)?)?.flatten();
        let names = entries.map(|entry| entry.file_name().to_string_lossy().into_owned());
        Ok(names
            .filter(|name| !name.starts_with('.') && !name.starts_with("pbx-ha-"))
            .collect())
    }

    /// Gives the file `name` in `folder` the ending `.1` if it is larger than `limit_bytes`. Returns whether it did.
    pub fn rotate(&self, folder: &str, name: &str, limit_bytes: i64) -> Result<bool> {
        let folder = self.open(folder, OFlags::PATH | OFlags::DIRECTORY)?;
        if rustix::fs::statat(&folder, name, AtFlags::SYMLINK_NOFOLLOW)?.st_size <= limit_bytes {
            return Ok(false);
        }
        rustix::fs::renameat(&folder, name, &folder, format!("{name}.1"))?;
        Ok(true)
    }
}
