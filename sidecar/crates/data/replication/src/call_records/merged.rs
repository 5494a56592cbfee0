//! The records of all servers as ordinary files, which need no pbx-ha to read.
//!
//! The files follow from the segments alone, so nothing is stored about them. Each is compared with what it should hold, and written from the first
//! difference on. So it only grows, unless records arrive late or expire, and whoever reads it never finds it emptied.

use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::os::unix::fs::{FileExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};

use pbx_support::fs::{self, OpenConfined as _};

use super::collector::read_range;
use super::log_files::{MERGED_FOLDER, is_kind};
use super::reader::{Day, list_numbered, list_segments};
use super::segment;
use crate::disk::{DiskError, create_dirs, inherit_owner, io_error_at};

/// The length of each kind's file.
type Lengths = BTreeMap<String, u64>;

/// A day as the files have it.
#[derive(Debug)]
struct Written {
    segments: Vec<(PathBuf, u64)>,
    starts: Lengths,
    ends: Lengths,
}

#[derive(Debug)]
pub struct Merged {
    log_dir: PathBuf,
    days: BTreeMap<PathBuf, Written>,
    /// As the last pass has left them.
    lengths: Lengths,
}

impl Merged {
    pub fn new(log_dir: PathBuf) -> Self {
        Self {
            log_dir,
            days: BTreeMap::new(),
            lengths: Lengths::new(),
        }
    }

    /// Brings the files up to the segments in `folder`. Reads only the days that have changed or moved.
    pub fn update(&mut self, folder: &Path) -> Result<(), DiskError> {
        let mut known = std::mem::take(&mut self.days);
        let is_intact = |(kind, length): (&String, &u64)| {
            fs::metadata(self.path(kind)).is_ok_and(|it| it.len() == *length)
        };
        if !self.lengths.iter().all(is_intact) {
            known.clear();
        }
        let (mut days, mut ends) = (BTreeMap::new(), Lengths::new());
        for (_, day) in list_numbered(folder, segment::parse_day)? {
            let segments = list_segments(&day)?;
            let written = match known.remove(&day) {
                Some(same) if same.segments == segments && same.starts == ends => same,
                _ => self.write_day(segments, ends)?,
            };
            ends = written.ends.clone();
            days.insert(day, written);
        }
        for kind in self.lengths.keys() {
            ends.entry(kind.clone()).or_default();
        }
        for (kind, length) in &ends {
            let path = self.path(kind);
            if fs::metadata(&path).map_or(true, |it| it.len() != *length) {
                self.open(kind)?
                    .set_len(*length)
                    .map_err(io_error_at(&path))?;
            }
        }
        (self.days, self.lengths) = (days, ends);
        Ok(())
    }

    fn write_day(
        &self,
        segments: Vec<(PathBuf, u64)>,
        starts: Lengths,
    ) -> Result<Written, DiskError> {
        let mut day = Day::default();
        for (path, _) in &segments {
            // What is still whole of a damaged segment counts.
            let _ = day.add(path);
        }
        let (mut ends, mut files) = (starts.clone(), BTreeMap::new());
        for entry in day
            .into_entries()
            .iter()
            .filter(|it| is_kind(&it.position.kind))
        {
            let (kind, records) = (&entry.position.kind, entry.read()?);
            if !files.contains_key(kind) {
                files.insert(kind.clone(), self.open(kind)?);
            }
            let end = ends.entry(kind.clone()).or_default();
            write_if_different(&files[kind], *end, &records)
                .map_err(io_error_at(&self.path(kind)))?;
            *end += records.len() as u64;
        }
        Ok(Written {
            segments,
            starts,
            ends,
        })
    }

    fn path(&self, kind: &str) -> PathBuf {
        self.log_dir.join(MERGED_FOLDER).join(kind)
    }

    fn open(&self, kind: &str) -> Result<File, DiskError> {
        let (path, relative) = (self.path(kind), Path::new(MERGED_FOLDER).join(kind));
        create_dirs(&self.log_dir, relative.parent().unwrap_or(&relative))?;
        let mut options = File::options();
        let file = options
            .read(true)
            .write(true)
            .create(true)
            .truncate(false)
            .mode(0o640)
            .open_confined(&path);
        file.and_then(|file| inherit_owner(&self.log_dir, &path).map(|()| file))
            .map_err(io_error_at(&path))
    }
}

fn write_if_different(file: &File, offset: u64, records: &[u8]) -> io::Result<()> {
    if read_range(file, offset, offset + records.len() as u64)? == records {
        return Ok(());
    }
    file.write_all_at(records, offset)
}
