//! The file that ties a disk to the index. Its number grows with each flush, so a snapshot has a lower one.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

use pbx_support::fs::OpenConfined as _;

use crate::disk::{self, DiskError, STAGING_DIR, create_dirs, io_error_at};
use crate::rules::Origin;

const MAX_BYTES: usize = 64;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Marker {
    /// The index's ID.
    pub index: u64,
    pub number: u64,
}

impl Marker {
    /// Nodes that share a volume each have their own.
    pub fn path(folder: &Path, seat: usize) -> PathBuf {
        folder.join(STAGING_DIR).join(format!("position-{seat}"))
    }

    pub fn read(folder: &Path, seat: usize) -> Option<Self> {
        Self::read_from(&disk::open(&Self::path(folder, seat)).ok()?)
    }

    fn read_from(file: &File) -> Option<Self> {
        let mut bytes = [0; MAX_BYTES];
        let length = file.read_at(&mut bytes, 0).ok()?;
        let text = str::from_utf8(&bytes[..length]).ok()?;
        let (index, number) = text.trim_end().split_once(' ')?;
        Some(Self {
            index: index.parse().ok()?,
            number: number.parse().ok()?,
        })
    }

    /// Writes in place and with a fixed length, so that a full disk or a power cut leaves the old marker or the new.
    ///
    /// `None` if the file has another marker than `known`. That one stays: it may be the only sign of a snapshot that is being copied back.
    pub fn replace(
        self,
        known: Option<Self>,
        folder: &Path,
        seat: usize,
    ) -> Result<Option<PathBuf>, DiskError> {
        create_dirs(folder, Path::new(STAGING_DIR))?;
        let (path, Self { index, number }) = (Self::path(folder, seat), self);
        let text = format!("{index:020} {number:020}\n");
        let write = || -> io::Result<bool> {
            let file = File::options()
                .read(true)
                .write(true)
                .create(true)
                .truncate(false)
                .open_confined(&path)?;
            // A disk that is mounted twice has the new marker already.
            if Self::read_from(&file).is_some_and(|found| Some(found) != known && found != self) {
                return Ok(false);
            }
            file.write_all_at(text.as_bytes(), 0).map(|()| true)
        };
        Ok(write().map_err(io_error_at(&path))?.then_some(path))
    }

    /// The most that differences can count for on a disk that has `found` in this marker's place.
    pub fn max_origin(self, found: Option<Self>) -> Origin {
        match found.filter(|found| found.index == self.index) {
            Some(found) if found.number >= self.number => Origin::Unwatched,
            Some(_) => Origin::Rollback,
            None => Origin::Exchange,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn marker_that_was_copied_back_since_the_last_reading_is_not_overwritten() {
        let folder = tempfile::tempdir().unwrap();
        let folder = folder.path();
        let [old, known, next] = [1, 2, 3].map(|number| Marker { index: 7, number });
        let path = old.replace(None, folder, 0).unwrap().unwrap();
        let snapshot = std::fs::read(&path).unwrap();
        known.replace(Some(old), folder, 0).unwrap().unwrap();
        std::fs::write(&path, snapshot).unwrap();
        assert_eq!(next.replace(Some(known), folder, 0).unwrap(), None);
        assert_eq!(Marker::read(folder, 0), Some(old));
        std::fs::remove_file(&path).unwrap();
        assert_eq!(next.replace(Some(known), folder, 0).unwrap(), Some(path));
        let through_second_mount = next.replace(Some(known), folder, 0).unwrap();
        assert!(through_second_mount.is_some());
    }
}
