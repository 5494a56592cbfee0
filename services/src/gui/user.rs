//! Root's access to the files of the user `asterisk`, who can replace any of them by a link or a pipe.

use std::fs::File;
use std::io::{self, Read as _, Write as _};
use std::os::fd::{AsFd as _, BorrowedFd, OwnedFd};
use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, anyhow};
use rustix::fs::{AtFlags, Dir, FileType, Mode, OFlags, chownat, fstat, mkdirat, openat};
use rustix::process::{Gid, Uid};
use rustix::thread::{set_thread_groups, set_thread_res_gid, set_thread_res_uid};

use crate::system::{self, Account};

pub const NAME: &str = "asterisk";
/// The dialplan of a large FreePBX has a tenth of it.
const MAX_FILE_BYTES: u64 = 64 << 20;
const NO_LINK: OFlags = OFlags::NOFOLLOW.union(OFlags::CLOEXEC);

pub fn account() -> Result<Account> {
    Account::named(NAME)
}

pub fn command(program: &str) -> Command {
    system::command_as(NAME, program)
}

/// Runs `work` with that user's rights to files. It must start no program: the thread's real user stays root, so that it cannot be signalled.
pub fn with_rights<T: Send>(work: impl FnOnce() -> io::Result<T> + Send) -> io::Result<T> {
    let account = account().map_err(io::Error::other)?;
    let (uid, gid) = (Uid::from_raw(account.uid), Gid::from_raw(account.gid));
    let in_thread = || {
        set_thread_groups(&[gid])?;
        set_thread_res_gid(Gid::ROOT, gid, Gid::ROOT)?;
        set_thread_res_uid(Uid::ROOT, uid, Uid::ROOT)?;
        work()
    };
    std::thread::scope(|scope| scope.spawn(in_thread).join())
        .map_err(|_| io::Error::other("a thread has panicked"))?
}

fn open(path: &Path, flags: OFlags) -> io::Result<File> {
    let flags = flags | OFlags::NONBLOCK | OFlags::CLOEXEC | OFlags::NOCTTY;
    let file = File::from(rustix::fs::open(path, flags, Mode::from_raw_mode(0o664))?);
    if file.metadata()?.is_file() {
        Ok(file)
    } else {
        Err(io::Error::other("it is no plain file"))
    }
}

/// `None` if there is no such file.
pub fn read(path: impl AsRef<Path>) -> Result<Option<Vec<u8>>> {
    let path = path.as_ref();
    let read = with_rights(|| {
        let mut bytes = Vec::new();
        match open(path, OFlags::RDONLY)?
            .take(MAX_FILE_BYTES)
            .read_to_end(&mut bytes)? as u64
        {
            MAX_FILE_BYTES => Err(io::ErrorKind::FileTooLarge.into()),
            _ => Ok(bytes),
        }
    });
    match read {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        read => read.map(Some).map_err(|error| {
            anyhow!(
                "the user {NAME} cannot read {}: {error}. Give it that file",
                path.display()
            )
        }),
    }
}

pub fn read_text(path: impl AsRef<Path>) -> Result<String> {
    Ok(String::from_utf8_lossy(&read(path)?.unwrap_or_default()).into_owned())
}

pub fn can_write(path: &str) -> bool {
    with_rights(|| open(Path::new(path), OFlags::WRONLY)).is_ok()
}

/// Makes a file unless it is there.
pub fn touch(path: &str) -> Result<()> {
    let made = with_rights(|| open(Path::new(path), OFlags::WRONLY | OFlags::CREATE));
    made.map(drop)
        .with_context(|| format!("the user {NAME} cannot write {path}"))
}

/// Replaces a file, or the one that it links to, whole and durably.
pub fn write(path: impl AsRef<Path>, bytes: &[u8]) -> Result<()> {
    let path = path.as_ref();
    let written = with_rights(|| {
        let target = path.canonicalize().unwrap_or_else(|_| path.into());
        // The sidecar passes over such a name, both in Asterisk's files and in replicated folders.
        let new = target.with_file_name("pbx-ha-edit~");
        let mut file = open(&new, OFlags::WRONLY | OFlags::CREATE | OFlags::TRUNC)?;
        target
            .metadata()
            .map_or(Ok(()), |old| file.set_permissions(old.permissions()))?;
        file.write_all(bytes).and_then(|()| file.sync_all())?;
        std::fs::rename(new, target)
    });
    written.map_err(|error| {
        anyhow!(
            "the user {NAME} cannot write {}: {error}. Give it that file and its folder",
            path.display()
        )
    })
}

/// Opens a folder without following a link, and makes what is missing of its path.
fn enter(folder: &str) -> Result<OwnedFd> {
    let flags = OFlags::DIRECTORY | OFlags::RDONLY | NO_LINK;
    let root = rustix::fs::open("/", flags, Mode::empty())?;
    folder
        .split('/')
        .filter(|it| !it.is_empty())
        .try_fold(root, |parent, name| {
            // Usually it is there.
            let _ = mkdirat(&parent, name, Mode::from_raw_mode(0o755));
            let opened = openat(&parent, name, flags, Mode::empty());
            opened.map_err(|_| {
                anyhow!(
                    "{name} in {folder} is a link or a file, where a folder is needed. Move it away"
                )
            })
        })
}

/// Hands on a folder and all below it on the same disk that is not that user's.
fn each_foreign(
    entry: BorrowedFd<'_>,
    (uid, disk): (u32, u64),
    take: &mut impl FnMut(BorrowedFd<'_>) -> Result<()>,
) -> Result<()> {
    let found = fstat(entry)?;
    let is_folder = FileType::from_raw_mode(found.st_mode) == FileType::Directory;
    if is_folder && found.st_dev != disk {
        return Ok(());
    }
    // A file with a second name may be anybody's, and keeps its owner.
    if found.st_uid != uid && (is_folder || found.st_nlink == 1) {
        take(entry)?;
    }
    if is_folder {
        for child in Dir::new(openat(entry, ".", OFlags::RDONLY | NO_LINK, Mode::empty())?)? {
            let name = child?.file_name().to_owned();
            if ![c".", c".."].contains(&&*name)
                && let Ok(child) = openat(entry, &*name, OFlags::PATH | NO_LINK, Mode::empty())
            {
                each_foreign(child.as_fd(), (uid, disk), take)?;
            }
        }
    }
    Ok(())
}

/// Whether [`give`] would change an existing folder.
pub fn lacks_some_of(folder: &str) -> Result<bool> {
    let mut lacks = false;
    if Path::new(folder).is_dir() {
        let top = enter(folder)?;
        each_foreign(
            top.as_fd(),
            (account()?.uid, fstat(&top)?.st_dev),
            &mut |_| {
                lacks = true;
                Ok(())
            },
        )?;
    }
    Ok(lacks)
}

/// Makes a folder if need be, and gives it to that user with all that is in it.
pub fn give(folder: &str) -> Result<()> {
    let (top, account) = (enter(folder)?, account()?);
    let owner = (
        Some(Uid::from_raw(account.uid)),
        Some(Gid::from_raw(account.gid)),
    );
    each_foreign(
        top.as_fd(),
        (account.uid, fstat(&top)?.st_dev),
        &mut |entry| {
            Ok(chownat(
                entry,
                "",
                owner.0,
                owner.1,
                AtFlags::EMPTY_PATH | AtFlags::SYMLINK_NOFOLLOW,
            )?)
        },
    )
    .with_context(|| format!("cannot give {folder} to the user {NAME}"))
}
