//! Asterisk's lock on a message folder, taken the same way as Asterisk does. It keeps a new message and a restored one from getting the same number.
//!
//! This is `lockmode = lockfile`, which the sidecar sets in asterisk.conf in place of any other.

use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use pbx_support::fs;

/// The name of a lock that is held.
pub const LOCK_FILE: &str = ".lock";
/// The lock file's temporary name before it is acquired.
const TEMP_LOCK_FILE: &str = ".lock-pbx-ha";
/// The same timeout as Asterisk's.
const LOCK_TIMEOUT: Duration = Duration::from_secs(5);
const RETRY_INTERVAL: Duration = Duration::from_millis(20);

/// A lock that is held until it is dropped.
#[derive(Debug)]
pub struct FolderLock(PathBuf);

impl FolderLock {
    /// Waits for the folder's lock; `TimedOut`: somebody else keeps it.
    pub fn acquire(folder: &Path) -> io::Result<Self> {
        let (temp, lock) = (folder.join(TEMP_LOCK_FILE), folder.join(LOCK_FILE));
        fs::create(&temp)?;
        let started_at = Instant::now();
        let result = loop {
            match fs::hard_link(&temp, &lock) {
                Err(error) if error.kind() == ErrorKind::AlreadyExists => {
                    if started_at.elapsed() > LOCK_TIMEOUT {
                        break Err(ErrorKind::TimedOut.into());
                    }
                    std::thread::sleep(RETRY_INTERVAL);
                }
                result => break result,
            }
        };
        let _ = fs::remove_file(&temp);
        result.map(|()| Self(lock))
    }
}

impl Drop for FolderLock {
    fn drop(&mut self) {
        let _ = fs::remove_file(&self.0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lock_is_exclusive() {
        let folder = tempfile::tempdir().unwrap();
        let held = FolderLock::acquire(folder.path()).unwrap();
        assert!(folder.path().join(LOCK_FILE).exists());
        let path = folder.path().to_owned();
        let other = std::thread::spawn(move || FolderLock::acquire(&path).map(drop));
        std::thread::sleep(4 * RETRY_INTERVAL);
        assert!(!other.is_finished(), "the other one waits");
        drop(held);
        other.join().unwrap().unwrap();
        assert_eq!(fs::read_dir(folder.path()).unwrap().count(), 0);
    }
}
