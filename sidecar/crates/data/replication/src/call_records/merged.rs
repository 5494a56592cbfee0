//! The records of all servers as ordinary files, which need no pbx-ha to read.
//!
//! The files follow from the segments alone. Each is compared with what it should hold, and written from the first difference on. So it only grows,
//! unless records arrive late or expire, and whoever reads it never finds it emptied. [`SAVED`] spares a start the days that are written already.

use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::os::unix::fs::{FileExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};

use pbx_support::fs::{self, OpenConfined as _};
use serde::{Deserialize, Serialize};

use super::collector::read_range;
use super::log_files::{MERGED_FOLDER, is_kind};
use super::position::checksum;
use super::reader::{Day, Source, list_numbered, list_segments};
use super::segment;
use crate::disk::{DiskError, create_dirs, inherit_owner, io_error_at};

/// Beside the files: all days but the last, which changes with each call. 1 is the number of its format. It may be missing.
const SAVED: &str = ".pbx-ha-days-1.json";
const BATCH_BYTES: usize = 1 << 20;

/// The length of each kind's file.
type Lengths = BTreeMap<String, u64>;

/// A day as the files have it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Written {
    /// The checksum of their names and lengths, and the sum of those lengths.
    segments: (u32, u64),
    starts: Lengths,
    ends: Lengths,
}

/// By the first hour of each.
type Days = BTreeMap<i64, Written>;

#[derive(Debug)]
pub struct Merged {
    log_dir: PathBuf,
    days: Days,
    /// What [`SAVED`] has; `None` until that is read.
    saved: Option<Days>,
    /// As the last pass has left them.
    lengths: Lengths,
}

impl Merged {
    pub fn new(log_dir: PathBuf) -> Self {
        Self {
            log_dir,
            days: Days::new(),
            saved: None,
            lengths: Lengths::new(),
        }
    }

    /// Brings the files up to the segments in `folder`. Reads only the days that have changed or moved.
    pub fn update(&mut self, folder: &Path) -> Result<(), DiskError> {
        if self.saved.is_none() {
            self.load();
        }
        let mut known = std::mem::take(&mut self.days);
        if !self
            .lengths
            .iter()
            .all(|(kind, length)| self.length(kind) == Some(*length))
        {
            known.clear();
        }
        let (mut days, mut ends) = (Days::new(), Lengths::new());
        for (hour, day) in list_numbered(folder, segment::parse_day)? {
            let segments = list_segments(&day)?;
            let written = match known.remove(&hour) {
                Some(same) if same.segments == summary(&segments) && same.starts == ends => same,
                _ => {
                    self.forget_saved(hour)?;
                    self.write_day(&segments, ends)?
                }
            };
            ends = written.ends.clone();
            days.insert(hour, written);
        }
        for kind in self.lengths.keys() {
            ends.entry(kind.clone()).or_default();
        }
        for (kind, length) in &ends {
            if self.length(kind) != Some(*length) {
                let cut = self.open(kind)?.set_len(*length);
                cut.map_err(io_error_at(&self.path(kind)))?;
            }
        }
        (self.days, self.lengths) = (days, ends);
        self.save()
    }

    fn load(&mut self) {
        let text = fs::read(self.path(SAVED)).unwrap_or_default();
        let saved: Days = serde_json::from_slice(&text).unwrap_or_default();
        let mut ends = saved.values().last().into_iter().flat_map(|it| &it.ends);
        if ends.all(|(kind, end)| is_kind(kind) && self.length(kind) >= Some(*end)) {
            self.days.clone_from(&saved);
        }
        self.saved = Some(saved);
    }

    /// Before the day of `hour` is written, which moves all later ones.
    fn forget_saved(&mut self, hour: i64) -> Result<(), DiskError> {
        if self.saved.iter().flatten().any(|(saved, _)| hour <= *saved) {
            let path = self.path(SAVED);
            fs::write(&path, "{}").map_err(io_error_at(&path))?;
            self.saved = Some(Days::new());
        }
        Ok(())
    }

    fn save(&mut self) -> Result<(), DiskError> {
        let past = || self.days.iter().take(self.days.len().saturating_sub(1));
        if past().eq(self.saved.iter().flatten()) || self.lengths.is_empty() {
            return Ok(());
        }
        for kind in self.lengths.keys() {
            self.open(kind)?
                .sync_data()
                .map_err(io_error_at(&self.path(kind)))?;
        }
        let (path, past) = (
            self.path(SAVED),
            past().map(|(hour, it)| (*hour, it.clone())).collect(),
        );
        let text = serde_json::to_vec(&past).expect("numbers and names are JSON");
        self.saved = Some(past);
        fs::write(&path, text).map_err(io_error_at(&path))
    }

    fn write_day(
        &self,
        segments: &[(PathBuf, u64)],
        starts: Lengths,
    ) -> Result<Written, DiskError> {
        let mut day = Day::default();
        for (path, _) in segments {
            // What is still whole of a damaged segment counts.
            let _ = day.add(path);
        }
        let mut entries = day.into_entries();
        entries.retain(|it| is_kind(&it.position.kind));
        entries.sort_by(|one, other| one.position.kind.cmp(&other.position.kind));
        let (mut ends, mut source, mut batch) = (starts.clone(), Source::default(), Vec::new());
        for entries in entries.chunk_by(|one, other| one.position.kind == other.position.kind) {
            let kind = &entries[0].position.kind;
            let (file, end) = (self.open(kind)?, ends.entry(kind.clone()).or_default());
            for (index, entry) in entries.iter().enumerate() {
                source.read(entry, &mut batch)?;
                if batch.len() >= BATCH_BYTES || index + 1 == entries.len() {
                    write_if_different(&file, *end, &batch)
                        .map_err(io_error_at(&self.path(kind)))?;
                    *end += batch.len() as u64;
                    batch.clear();
                }
            }
        }
        Ok(Written {
            segments: summary(segments),
            starts,
            ends,
        })
    }

    fn length(&self, kind: &str) -> Option<u64> {
        fs::metadata(self.path(kind)).ok().map(|it| it.len())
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

fn summary(segments: &[(PathBuf, u64)]) -> (u32, u64) {
    let names = segments.iter().flat_map(|(path, length)| {
        let name = path.file_name().unwrap_or_default().as_encoded_bytes();
        name.iter().copied().chain(length.to_be_bytes())
    });
    (
        checksum(&names.collect::<Vec<_>>()),
        segments.iter().map(|it| it.1).sum(),
    )
}

fn write_if_different(file: &File, offset: u64, records: &[u8]) -> io::Result<()> {
    let found = read_range(file, offset, offset + records.len() as u64)?;
    let same = found
        .iter()
        .zip(records)
        .take_while(|(one, other)| one == other)
        .count();
    file.write_all_at(&records[same..], offset + same as u64)
}
