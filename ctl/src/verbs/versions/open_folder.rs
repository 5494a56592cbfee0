//! A folder in which Asterisk's user may rename anything at any moment. It is opened once, and no link or `..` below it is followed.

use std::ffi::OsStr;
use std::fs::File;
use std::io::{self, ErrorKind};
use std::os::fd::OwnedFd;
use std::path::Path;

use rustix::fs::{Mode, OFlags, mkdirat, open, openat};
use rustix::io::Errno;

use crate::relative_path::stays_inside;

const FOLDER: OFlags = OFlags::PATH.union(OFlags::DIRECTORY).union(OFlags::CLOEXEC);
/// Without `NONBLOCK` a pipe would be waited for.
const FILE: OFlags = OFlags::NOFOLLOW
    .union(OFlags::NONBLOCK)
    .union(OFlags::CLOEXEC);

pub struct OpenFolder(OwnedFd);

impl OpenFolder {
    /// The links in `path` itself are followed.
    pub fn open(path: &Path) -> io::Result<Self> {
        Ok(Self(open(path, FOLDER, Mode::empty())?))
    }

    /// Makes a new folder that only this user can enter.
    pub fn create(path: &Path) -> io::Result<Self> {
        let (parent, name) = split(path)?;
        let parent = Self::open(&Path::new(".").join(parent))?;
        mkdirat(&parent.0, name, Mode::RWXU)?;
        parent.enter(name)
    }

    pub fn enter(&self, name: &OsStr) -> io::Result<Self> {
        let flags = FOLDER | OFlags::NOFOLLOW;
        Ok(Self(openat(&self.0, name, flags, Mode::empty())?))
    }

    /// For reading. It may be a pipe or a folder.
    pub fn open_file(&self, path: &Path) -> io::Result<File> {
        self.file_below(path, OFlags::RDONLY, Self::enter)
    }

    /// Makes a new file, and the folders above it.
    pub fn create_file(&self, path: &Path) -> io::Result<File> {
        let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL;
        self.file_below(path, flags, |folder, name| {
            match mkdirat(&folder.0, name, Mode::from_raw_mode(0o777)) {
                Ok(()) | Err(Errno::EXIST) => folder.enter(name),
                Err(error) => Err(error.into()),
            }
        })
    }

    fn file_below(
        &self,
        path: &Path,
        flags: OFlags,
        enter: impl Fn(&Self, &OsStr) -> io::Result<Self>,
    ) -> io::Result<File> {
        if !stays_inside(path) {
            return Err(ErrorKind::InvalidFilename.into());
        }
        let (folders, name) = split(path)?;
        let top = Self(self.0.try_clone()?);
        let parent = folders.iter().try_fold(top, |it, name| enter(&it, name))?;
        Ok(openat(&parent.0, name, flags | FILE, Mode::from_raw_mode(0o666))?.into())
    }
}

fn split(path: &Path) -> io::Result<(&Path, &OsStr)> {
    let parts = path.parent().zip(path.file_name());
    parts.ok_or_else(|| ErrorKind::InvalidFilename.into())
}
