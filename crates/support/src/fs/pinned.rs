//! Paths that keep their meaning between check and use.
//!
//! The kernel is asked to follow no link. Allowed links are resolved beforehand, so a link that appears meanwhile fails the operation. What was opened
//! is then named through /proc/self/fd, which every call that takes a path understands.

use std::fs::{File, Metadata};
use std::io;
use std::os::fd::{AsRawFd as _, OwnedFd};
use std::path::{Component, Path, PathBuf, absolute};

use rustix::fs::{CWD, FileType, Mode, OFlags, ResolveFlags, fstat, openat, openat2};
use rustix::io::Errno;

use super::Confinement;

/// A path that no renaming and no new link can redirect, for as long as this value lives.
#[derive(Debug)]
pub struct Pinned {
    path: PathBuf,
    descriptor: Option<File>,
}

impl Pinned {
    /// The path to give to a call. There is no `AsRef`: a function that takes this value may drop it before it uses the path, as tokio's `bind` does.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Of a [`Self::target`]. The descriptor is asked, since a walk through /proc takes as long as all the rest.
    pub fn metadata(&self) -> io::Result<Metadata> {
        let by_path = || std::fs::metadata(&self.path);
        self.descriptor
            .as_ref()
            .map_or_else(by_path, File::metadata)
    }

    /// What `path` leads to. It must exist.
    pub fn target(path: impl AsRef<Path>) -> io::Result<Self> {
        Self::checked(path.as_ref(), |confinement, path| {
            // Only with this flag does the kernel mount an automounted folder.
            match Self::open(confinement, path, OFlags::DIRECTORY) {
                Err(error) if error.kind() == io::ErrorKind::NotADirectory => {
                    Self::open(confinement, path, OFlags::empty())
                }
                opened => opened,
            }
        })
    }

    /// What the owner's files name, in any folder. It is for reading, and is none of the sidecar's secrets.
    pub fn named(path: impl AsRef<Path>) -> io::Result<Self> {
        let real = path.as_ref().canonicalize()?;
        if Confinement::current().is_some_and(|it| it.hides(&real)) {
            return Err(io::ErrorKind::PermissionDenied.into());
        }
        Ok(Self::of(open_without_links(&real, OFlags::empty())?))
    }

    /// A name in its folder, for calls that do not follow a link of that name. Only the folder must exist.
    pub fn entry(path: impl AsRef<Path>) -> io::Result<Self> {
        Self::checked(path.as_ref(), |confinement, path| {
            let parts = path.parent().zip(path.file_name());
            let (folder, name) = parts.unwrap_or((path, ".".as_ref()));
            let mut pinned = Self::open(confinement, folder, OFlags::DIRECTORY)?;
            pinned.path.push(name);
            Ok(pinned)
        })
    }

    fn checked(
        path: &Path,
        pin: impl FnOnce(&Confinement, &Path) -> io::Result<Self>,
    ) -> io::Result<Self> {
        let confinement = Confinement::current().filter(|_| !path.as_os_str().is_empty());
        let Some(confinement) = confinement else {
            return Ok(Self {
                path: path.to_owned(),
                descriptor: None,
            });
        };
        let path = absolute(path)?;
        confinement.check(&path)?;
        pin(confinement, &path)
    }

    fn open(confinement: &Confinement, path: &Path, flags: OFlags) -> io::Result<Self> {
        let descriptor = match open_without_links(path, flags) {
            Err(Errno::LOOP) => open_without_links(&confinement.resolve(path)?, flags)?,
            opened => opened?,
        };
        Ok(Self::of(descriptor))
    }

    fn of(descriptor: OwnedFd) -> Self {
        Self {
            path: format!("/proc/self/fd/{}", descriptor.as_raw_fd()).into(),
            descriptor: Some(descriptor.into()),
        }
    }
}

/// Fails with `LOOP` if the absolute `path` has a link or `..`.
fn open_without_links(path: &Path, flags: OFlags) -> Result<OwnedFd, Errno> {
    if path.components().any(|name| name == Component::ParentDir) {
        return Err(Errno::LOOP);
    }
    let flags = flags | OFlags::PATH | OFlags::CLOEXEC;
    match openat2(CWD, path, flags, Mode::empty(), ResolveFlags::NO_SYMLINKS) {
        // Linux before 5.6, or a seccomp profile that does not know the call.
        Err(Errno::NOSYS | Errno::PERM) => open_name_by_name(path),
        opened => opened,
    }
}

pub(super) fn open_name_by_name(path: &Path) -> Result<OwnedFd, Errno> {
    let flags = OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    let root = openat(CWD, "/", flags, Mode::empty())?;
    path.iter().skip(1).try_fold(root, |folder, name| {
        let next = openat(folder, name, flags, Mode::empty())?;
        match FileType::from_raw_mode(fstat(&next)?.st_mode) {
            FileType::Symlink => Err(Errno::LOOP),
            _ => Ok(next),
        }
    })
}
