//! [`std::fs`] for folders that Asterisk can change: no link and no `..` leads out of the [`Confinement`]. Each function does what its namesake does,
//! and fails with `PermissionDenied` if the path is refused. `sidecar/clippy.toml` forbids the namesakes.
//!
//! Reading order: `confinement` (what is allowed), `pinned` (how that holds without a race). Any other call takes a [`Pinned`] path.
//! Landlock would need no wrappers, but a kernel may lack it, and it covers neither `chmod` nor `chown`.

#![allow(clippy::disallowed_methods, reason = "these are their substitutes")]

mod confinement;
mod pinned;
pub mod root_only;
#[cfg(test)]
mod tests;

use std::ffi::OsString;
use std::fs;
pub use std::fs::{File, Metadata, OpenOptions, Permissions, canonicalize};
use std::io::{self, ErrorKind, Read as _, Write as _};
use std::os::unix::fs::{
    self as unix, DirBuilderExt as _, OpenOptionsExt as _, PermissionsExt as _,
};
use std::path::{Path, PathBuf};

use rustix::fs::OFlags;
use rustix::io::Errno;

pub use self::confinement::{Confinement, LinkTargets, recent_refusal};
pub use self::pinned::Pinned;

/// The substitutes of [`OpenOptions::open`]. They replace its custom flags.
pub trait OpenConfined {
    /// Opens a file, or what an allowed link of that name leads to.
    fn open_confined(&self, path: impl AsRef<Path>) -> io::Result<File>;
    /// Neither follows a link of that name nor waits for a FIFO.
    fn open_no_follow(&self, path: impl AsRef<Path>) -> io::Result<File>;
}

impl OpenConfined for OpenOptions {
    fn open_confined(&self, path: impl AsRef<Path>) -> io::Result<File> {
        match open_entry(self, path.as_ref(), OFlags::empty()) {
            Err(error) if Errno::from_io_error(&error) == Some(Errno::LOOP) => {
                self.open(Pinned::target(path)?.path())
            }
            opened => opened,
        }
    }

    fn open_no_follow(&self, path: impl AsRef<Path>) -> io::Result<File> {
        open_entry(self, path.as_ref(), OFlags::NONBLOCK)
    }
}

fn open_entry(options: &OpenOptions, path: &Path, flags: OFlags) -> io::Result<File> {
    let flags = (flags | OFlags::NOFOLLOW).bits().cast_signed();
    options
        .clone()
        .custom_flags(flags)
        .open(Pinned::entry(path)?.path())
}

/// See [`File::open`].
pub fn open(path: impl AsRef<Path>) -> io::Result<File> {
    File::options().read(true).open_confined(path)
}

/// See [`File::create`].
pub fn create(path: impl AsRef<Path>) -> io::Result<File> {
    File::options()
        .write(true)
        .create(true)
        .truncate(true)
        .open_confined(path)
}

/// See [`File::create_new`].
pub fn create_new(path: impl AsRef<Path>) -> io::Result<File> {
    File::create_new(Pinned::entry(path)?.path())
}

/// Opens a file for reading and writing, and makes it if need be.
pub fn open_or_create(path: impl AsRef<Path>) -> io::Result<File> {
    File::options()
        .read(true)
        .write(true)
        .create(true)
        .open_confined(path)
}

/// See [`fs::read`].
pub fn read(path: impl AsRef<Path>) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    open(path)?.read_to_end(&mut bytes)?;
    Ok(bytes)
}

/// See [`fs::read_to_string`].
pub fn read_to_string(path: impl AsRef<Path>) -> io::Result<String> {
    io::read_to_string(open(path)?)
}

/// See [`fs::write`].
pub fn write(path: impl AsRef<Path>, bytes: impl AsRef<[u8]>) -> io::Result<()> {
    create(path)?.write_all(bytes.as_ref())
}

/// Replaces a file by one that only its owner can read. After a loss of power it has the old content or the new one.
pub fn replace_private(path: &Path, bytes: &[u8]) -> io::Result<()> {
    let staged = path.with_extension("new");
    let mut file = create(&staged)?;
    file.set_permissions(Permissions::from_mode(0o600))?;
    file.write_all(bytes)?;
    file.sync_all()?;
    rename(staged, path)?;
    open(path.parent().unwrap_or(path))?.sync_all()
}

/// See [`fs::copy`].
pub fn copy(from: impl AsRef<Path>, to: impl AsRef<Path>) -> io::Result<u64> {
    let (mut from, mut to) = (open(from)?, create(to)?);
    // Without setuid: the copy may have another owner.
    to.set_permissions(Permissions::from_mode(
        from.metadata()?.permissions().mode() & 0o777,
    ))?;
    io::copy(&mut from, &mut to)
}

/// See [`fs::metadata`].
pub fn metadata(path: impl AsRef<Path>) -> io::Result<Metadata> {
    Pinned::target(path)?.metadata()
}

/// See [`fs::symlink_metadata`].
pub fn symlink_metadata(path: impl AsRef<Path>) -> io::Result<Metadata> {
    fs::symlink_metadata(Pinned::entry(path)?.path())
}

/// See [`fs::read_link`].
pub fn read_link(path: impl AsRef<Path>) -> io::Result<PathBuf> {
    fs::read_link(Pinned::entry(path)?.path())
}

/// See [`fs::remove_file`].
pub fn remove_file(path: impl AsRef<Path>) -> io::Result<()> {
    fs::remove_file(Pinned::entry(path)?.path())
}

/// See [`fs::remove_dir`].
pub fn remove_dir(path: impl AsRef<Path>) -> io::Result<()> {
    fs::remove_dir(Pinned::entry(path)?.path())
}

/// See [`fs::remove_dir_all`].
pub fn remove_dir_all(path: impl AsRef<Path>) -> io::Result<()> {
    fs::remove_dir_all(Pinned::entry(path)?.path())
}

/// See [`fs::create_dir`].
pub fn create_dir(path: impl AsRef<Path>) -> io::Result<()> {
    fs::create_dir(Pinned::entry(path)?.path())
}

/// [`create_dir`] with these permissions.
pub fn create_dir_with_mode(path: impl AsRef<Path>, mode: u32) -> io::Result<()> {
    fs::DirBuilder::new()
        .mode(mode)
        .create(Pinned::entry(path)?.path())
}

/// See [`fs::create_dir_all`].
pub fn create_dir_all(path: impl AsRef<Path>) -> io::Result<()> {
    create_dir_all_with_mode(path.as_ref(), 0o777)
}

/// [`create_dir_all`] with these permissions.
pub fn create_dir_all_with_mode(path: &Path, mode: u32) -> io::Result<()> {
    let is_missing = |folder: &&Path| !folder.as_os_str().is_empty() && !folder.is_dir();
    let missing: Vec<&Path> = path.ancestors().take_while(is_missing).collect();
    for folder in missing.into_iter().rev() {
        match create_dir_with_mode(folder, mode) {
            Err(error) if error.kind() == ErrorKind::AlreadyExists && folder.is_dir() => {}
            created => created?,
        }
    }
    Ok(())
}

/// See [`fs::rename`].
pub fn rename(from: impl AsRef<Path>, to: impl AsRef<Path>) -> io::Result<()> {
    fs::rename(Pinned::entry(from)?.path(), Pinned::entry(to)?.path())
}

/// Lets two files that exist change their names with each other, in one step.
pub fn exchange(one: impl AsRef<Path>, other: impl AsRef<Path>) -> io::Result<()> {
    use rustix::fs::{CWD, RenameFlags, renameat_with};

    let (one, other) = (Pinned::entry(one)?, Pinned::entry(other)?);
    renameat_with(CWD, one.path(), CWD, other.path(), RenameFlags::EXCHANGE).map_err(Into::into)
}

/// See [`fs::hard_link`].
pub fn hard_link(from: impl AsRef<Path>, to: impl AsRef<Path>) -> io::Result<()> {
    fs::hard_link(Pinned::entry(from)?.path(), Pinned::entry(to)?.path())
}

/// See [`unix::symlink`].
pub fn symlink(target: impl AsRef<Path>, path: impl AsRef<Path>) -> io::Result<()> {
    unix::symlink(target, Pinned::entry(path)?.path())
}

/// See [`fs::set_permissions`].
pub fn set_permissions(path: impl AsRef<Path>, permissions: Permissions) -> io::Result<()> {
    fs::set_permissions(Pinned::target(path)?.path(), permissions)
}

/// See [`unix::chown`].
pub fn chown(path: impl AsRef<Path>, uid: Option<u32>, gid: Option<u32>) -> io::Result<()> {
    unix::chown(Pinned::target(path)?.path(), uid, gid)
}

/// See [`unix::lchown`].
pub fn lchown(path: impl AsRef<Path>, uid: Option<u32>, gid: Option<u32>) -> io::Result<()> {
    unix::lchown(Pinned::entry(path)?.path(), uid, gid)
}

/// See [`fs::read_dir`].
pub fn read_dir(path: impl AsRef<Path>) -> io::Result<ReadDir> {
    Ok(ReadDir {
        entries: fs::read_dir(Pinned::target(&path)?.path())?,
        folder: path.as_ref().to_owned(),
    })
}

/// The entries of a folder.
#[derive(Debug)]
pub struct ReadDir {
    entries: fs::ReadDir,
    folder: PathBuf,
}

impl Iterator for ReadDir {
    type Item = io::Result<DirEntry>;

    fn next(&mut self) -> Option<Self::Item> {
        Some(self.entries.next()?.map(|entry| DirEntry {
            path: self.folder.join(entry.file_name()),
            entry,
        }))
    }
}

/// An entry of a folder. Its metadata is read through the folder's descriptor.
#[derive(Debug)]
pub struct DirEntry {
    entry: fs::DirEntry,
    path: PathBuf,
}

impl DirEntry {
    /// The path that [`read_dir`] was given, and the name.
    pub fn path(&self) -> PathBuf {
        self.path.clone()
    }

    /// See [`fs::DirEntry::file_name`].
    pub fn file_name(&self) -> OsString {
        self.entry.file_name()
    }

    /// See [`fs::DirEntry::file_type`].
    pub fn file_type(&self) -> io::Result<fs::FileType> {
        self.entry.file_type()
    }

    /// See [`fs::DirEntry::metadata`].
    pub fn metadata(&self) -> io::Result<Metadata> {
        self.entry.metadata()
    }
}
