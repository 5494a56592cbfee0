//! Asterisk's lock on a message folder, taken the same way as Asterisk does. It keeps a new message and a restored one from getting the same number.

use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

/// The name of a lock that is held.
pub const LOCK: &str = ".lock";
/// The lock file's temporary name before it is acquired.
const OWN: &str = ".lock-pbx-ha";
/// The same timeout as Asterisk's.
const PATIENCE: Duration = Duration::from_secs(5);
const PAUSE: Duration = Duration::from_millis(20);

/// A lock that is held until it is dropped.
#[derive(Debug)]
pub struct FolderLock(PathBuf);

impl FolderLock {
    /// Waits for the folder's lock; `TimedOut`: somebody else keeps it.
    pub fn take(folder: &Path) -> io::Result<Self> {
        let (own, lock) = (folder.join(OWN), folder.join(LOCK));
        File::create(&own)?;
        let began = Instant::now();
        let taken = loop {
            match fs::hard_link(&own, &lock) {
                Err(error) if error.kind() == ErrorKind::AlreadyExists => {
                    if began.elapsed() > PATIENCE {
                        break Err(ErrorKind::TimedOut.into());
                    }
                    std::thread::sleep(PAUSE);
                }
                taken => break taken,
            }
        };
        let _ = fs::remove_file(&own);
        taken.map(|()| Self(lock))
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
    fn one_holds_it_at_a_time() {
        let folder = tempfile::tempdir().unwrap();
        let held = FolderLock::take(folder.path()).unwrap();
        assert!(folder.path().join(LOCK).exists());
        let path = folder.path().to_owned();
        let other = std::thread::spawn(move || FolderLock::take(&path).map(drop));
        std::thread::sleep(4 * PAUSE);
        assert!(!other.is_finished(), "the other one waits");
        drop(held);
        other.join().unwrap().unwrap();
        assert_eq!(fs::read_dir(folder.path()).unwrap().count(), 0);
    }
}
