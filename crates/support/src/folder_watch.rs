//! Waits until a file is moved into a folder or written there, using inotify instead of polling ten times a second.
//!
//! inotify is only an optimisation: a user has few instances (128 by default, shared by all pods of a node), and a network file system does not
//! report changes by other machines. So callers also rescan periodically: [`FolderWatch::rescan_interval`].

use std::io;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd, RawFd};
use std::path::{Path, PathBuf};
use std::time::Duration;

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::fs::inotify::{CreateFlags, WatchFlags, add_watch, init};
use rustix::fs::statfs;
use rustix::io::{read, retry_on_intr};

/// The rescan interval on a local file system, where inotify reports every change.
const RESCAN_INTERVAL: Duration = Duration::from_secs(30);
/// The rescan interval on any other file system, where other machines may add files.
const SHARED_RESCAN_INTERVAL: Duration = Duration::from_secs(2);
/// File systems that only this machine writes to (statfs(2)): ext4, XFS, Btrfs, F2FS, tmpfs, overlayfs.
const LOCAL_FILE_SYSTEMS: [u64; 6] = [
    0xEF53,
    0x5846_5342,
    0x9123_683E,
    0xF2F5_2010,
    0x0102_1994,
    0x794C_7630,
];

/// Holds many inotify events with file names; the next read gets the rest.
pub(crate) const BUFFER_BYTES: usize = 4096;

/// Whether inotify reports every change of `path`.
pub(crate) fn is_local(path: &Path) -> bool {
    statfs(path).is_ok_and(|found| LOCAL_FILE_SYSTEMS.contains(&found.f_type.cast_unsigned()))
}

/// A best-effort inotify watch on a folder.
#[derive(Debug)]
pub struct FolderWatch {
    descriptor: OwnedFd,
    folder: PathBuf,
}

impl FolderWatch {
    /// Watches `folder`, which need not be there yet. Does not block.
    ///
    /// # Errors
    /// When the kernel gives no inotify instance.
    pub fn new(folder: &Path) -> io::Result<Self> {
        let watch = Self {
            descriptor: init(CreateFlags::NONBLOCK | CreateFlags::CLOEXEC)?,
            folder: folder.into(),
        };
        watch.renew();
        Ok(watch)
    }

    /// Watches the path again, since the folder may have been recreated. Call this before each scan.
    pub fn renew(&self) {
        let wanted = WatchFlags::MOVED_TO | WatchFlags::CLOSE_WRITE | WatchFlags::MOVE_SELF;
        // If the folder is missing, the caller's next scan retries.
        let _ = add_watch(&self.descriptor, &self.folder, wanted);
    }

    /// How long the caller may rely on inotify before it rescans.
    pub fn rescan_interval(&self) -> Duration {
        if is_local(&self.folder) {
            RESCAN_INTERVAL
        } else {
            SHARED_RESCAN_INTERVAL
        }
    }

    /// Blocks until an event arrives or `limit` has passed.
    pub fn wait(&self, limit: Duration) {
        let limit = Timespec::try_from(limit).ok();
        let mut waits = [PollFd::new(&self.descriptor, PollFlags::IN)];
        // The caller rescans even if the wait was interrupted.
        let _ = poll(&mut waits, limit.as_ref());
        self.drain();
    }

    /// Consumes pending events, so that each is reported once; `WouldBlock` if there are none.
    ///
    /// # Errors
    /// When reading the inotify descriptor fails.
    pub fn take(&self) -> io::Result<()> {
        let mut buffer = [0; BUFFER_BYTES];
        match retry_on_intr(|| read(&self.descriptor, &mut buffer))? {
            0 => Err(io::ErrorKind::WouldBlock.into()),
            _ => Ok(()),
        }
    }

    fn drain(&self) {
        while self.take().is_ok() {}
    }
}

impl AsFd for FolderWatch {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.descriptor.as_fd()
    }
}

impl AsRawFd for FolderWatch {
    fn as_raw_fd(&self) -> RawFd {
        self.descriptor.as_raw_fd()
    }
}

#[cfg(test)]
mod tests {
    use std::time::Instant;

    use super::*;

    const LONG: Duration = Duration::from_secs(20);

    fn waits(watch: &FolderWatch, limit: Duration) -> Duration {
        let began = Instant::now();
        watch.wait(limit);
        began.elapsed()
    }

    #[test]
    fn a_file_moved_in_or_written_ends_the_wait_once() {
        let root = tempfile::tempdir().unwrap();
        let folder = root.path().join("spool");
        std::fs::create_dir(&folder).unwrap();
        let watch = FolderWatch::new(&folder).unwrap();
        // A link is never open. Another test's child process inherits an open file, and delays the event of its closing until its exec.
        std::os::unix::fs::symlink("x", root.path().join("half")).unwrap();
        std::fs::rename(root.path().join("half"), folder.join("a")).unwrap();
        assert!(waits(&watch, LONG) < LONG / 2);
        std::fs::rename(folder.join("a"), folder.join("b")).unwrap();
        assert!(watch.take().is_ok() && watch.take().is_err());
        let short = Duration::from_millis(20);
        assert!(waits(&watch, short) >= short);
        std::fs::write(folder.join("c"), "x").unwrap();
        assert!(waits(&watch, LONG) < LONG / 2);
    }

    /// `/proc` stands in for a file system that is not known to be local.
    #[test]
    fn a_shared_folder_is_rescanned_sooner() {
        let root = tempfile::tempdir().unwrap();
        let rescan_interval = |folder: &Path| FolderWatch::new(folder).unwrap().rescan_interval();
        assert_eq!(rescan_interval(root.path()), RESCAN_INTERVAL);
        assert_eq!(rescan_interval(Path::new("/proc")), SHARED_RESCAN_INTERVAL);
        assert_eq!(
            rescan_interval(&root.path().join("none")),
            SHARED_RESCAN_INTERVAL
        );
    }

    #[test]
    fn a_recreated_folder_is_watched_again() {
        let root = tempfile::tempdir().unwrap();
        let folder = root.path().join("spool");
        let watch = FolderWatch::new(&folder).unwrap();
        for _ in 0..2 {
            std::fs::create_dir(&folder).unwrap();
            watch.renew();
            watch.drain();
            std::fs::write(folder.join("a"), "x").unwrap();
            assert!(waits(&watch, LONG) < LONG / 2);
            std::fs::remove_dir_all(&folder).unwrap();
        }
    }
}
