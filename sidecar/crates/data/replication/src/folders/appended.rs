//! Recognises a file that has only grown since it had a stamp, so that this version can still be sent. Otherwise a file that grows more often than once
//! in a round trip would never reach a peer.
//!
//! Only the first and last bytes of the version are compared. Whatever else has changed, the file has a new stamp, and that version follows.

use std::collections::VecDeque;
use std::fs::{File, Metadata};
use std::hash::{DefaultHasher, Hasher as _};
use std::os::unix::fs::{FileExt as _, MetadataExt as _};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use super::item::Stamp;

const END_BYTES: u64 = 4096;
const MAX_AGE: Duration = Duration::from_hours(1);
/// A peer that asks for a forgotten version has to wait for the next.
const MAX_VERSIONS: usize = 1024;

/// Inode, length and time.
type FileVersion = (u64, u64, u64);

/// The last versions that were scanned, each with the hash of its ends. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub struct RecentVersions(Arc<Mutex<VecDeque<(FileVersion, u64)>>>);

impl RecentVersions {
    /// Remembers the file, which has just been found with this stamp, unless it is too old to be growing.
    pub fn note(&self, file: &File, stamp: Stamp) {
        if !stamp.modified().elapsed().is_ok_and(|age| age > MAX_AGE)
            && let (Some(ends), Ok(found)) = (hash_ends(file, stamp), file.metadata())
            && Stamp::of(&found).has_content_of(stamp)
        {
            let mut versions = self.versions();
            versions.truncate(MAX_VERSIONS - 1);
            versions.push_front((version(&found, stamp), ends));
        }
    }

    /// Whether the file has the content of `stamp`, or begins with it.
    pub fn begins_with(&self, file: &File, stamp: Stamp) -> bool {
        let has_grown = |found: &Metadata| {
            found.len() > stamp.bytes
                && hash_ends(file, stamp)
                    .is_some_and(|ends| self.versions().contains(&(version(found, stamp), ends)))
        };
        file.metadata()
            .is_ok_and(|found| Stamp::of(&found).has_content_of(stamp) || has_grown(&found))
    }

    fn versions(&self) -> MutexGuard<'_, VecDeque<(FileVersion, u64)>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn version(found: &Metadata, stamp: Stamp) -> FileVersion {
    (found.ino(), stamp.bytes, stamp.modified_ns)
}

fn hash_ends(file: &File, stamp: Stamp) -> Option<u64> {
    let length = END_BYTES.min(stamp.bytes);
    let (mut bytes, mut hasher) = (vec![0; length as usize], DefaultHasher::new());
    for offset in [0, stamp.bytes - length] {
        file.read_exact_at(&mut bytes, offset).ok()?;
        hasher.write(&bytes);
    }
    Some(hasher.finish())
}
