//! A mailbox's lock that a killed Asterisk has left would block the folder for every later Asterisk, and for the sidecar.

use std::path::Path;
use std::time::{Duration, SystemTime};

use pbx_support::fs;

/// No Asterisk holds a lock for so long; it gives up after five seconds itself.
const STALE_LOCK_AGE: Duration = Duration::from_mins(1);
/// A new Asterisk takes longer to start, and holds a lock for less.
const RESTART_TIME: Duration = Duration::from_secs(1);

pub(super) struct StaleLocks {
    /// A lock from before this belongs to a dead Asterisk.
    died_at: SystemTime,
    /// The number of the Asterisk that ran at the last look.
    running: Option<u64>,
}

impl StaleLocks {
    pub(super) fn since(booted_at: SystemTime) -> Self {
        Self {
            died_at: booted_at,
            running: None,
        }
    }

    pub(super) fn on_death(&mut self, at: SystemTime) {
        self.died_at = self.died_at.max(at);
    }

    /// While the sidecar waits for a dead Asterisk's lock, the next Asterisk may have started already.
    pub(super) fn on_asterisk(&mut self, now: SystemTime, running: Option<u64>) {
        match (std::mem::replace(&mut self.running, running), running) {
            (Some(_), None) => self.on_death(now),
            (Some(before), Some(number)) if before != number => self.on_death(now - RESTART_TIME),
            _ => {}
        }
    }

    pub(super) fn remove_if_stale(&self, lock: &Path) {
        let stale_before = self.died_at.max(SystemTime::now() - STALE_LOCK_AGE);
        let locked_at = fs::symlink_metadata(lock).and_then(|metadata| metadata.modified());
        if locked_at.is_ok_and(|at| at < stale_before) && fs::remove_file(lock).is_ok() {
            tracing::info!(lock = %lock.display(), "removed a stale mailbox lock");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_lock_of_an_asterisk_whose_end_was_not_seen_is_removed_once_the_next_one_runs() {
        let (folder, now) = (tempfile::tempdir().unwrap(), SystemTime::now());
        let [old, new] = [("old", 5), ("new", 0)].map(|(name, seconds)| {
            let path = folder.path().join(name);
            fs::create(&path)
                .unwrap()
                .set_modified(now - Duration::from_secs(seconds))
                .unwrap();
            path
        });
        let mut locks = StaleLocks::since(SystemTime::UNIX_EPOCH);
        let mut left_with = |number| {
            locks.on_asterisk(now, Some(number));
            [&old, &new].map(|lock| {
                locks.remove_if_stale(lock);
                fs::symlink_metadata(lock).is_ok()
            })
        };
        assert_eq!(left_with(1), [true, true], "their Asterisk runs");
        assert_eq!(
            left_with(2),
            [false, true],
            "the new one is the next Asterisk's"
        );
    }
}
