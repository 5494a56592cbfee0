//! The file that ties a disk to the index. Its number grows with each flush, so a snapshot has a lower one.

use std::fs::File;
use std::io::{self, Read as _};
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

use pbx_support::fs::OpenConfined as _;

use crate::disk::{self, DiskError, STAGING_DIR, create_dirs, io_error_at};
use crate::rules::Origin;

const MAX_BYTES: u64 = 64;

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
        let file = disk::open(&Self::path(folder, seat)).ok()?;
        let text = io::read_to_string(file.take(MAX_BYTES)).ok()?;
        let (index, number) = text.trim_end().split_once(' ')?;
        Some(Self {
            index: index.parse().ok()?,
            number: number.parse().ok()?,
        })
    }

    /// Writes in place and with a fixed length, so that a full disk or a power cut leaves the old marker or the new.
    pub fn write(self, folder: &Path, seat: usize) -> Result<PathBuf, DiskError> {
        create_dirs(folder, Path::new(STAGING_DIR))?;
        let (path, Self { index, number }) = (Self::path(folder, seat), self);
        let write = || -> io::Result<()> {
            let file = File::options()
                .write(true)
                .create(true)
                .truncate(false)
                .open_confined(&path)?;
            file.write_all_at(format!("{index:020} {number:020}\n").as_bytes(), 0)
        };
        write().map_err(io_error_at(&path))?;
        Ok(path)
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
