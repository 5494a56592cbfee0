//! Merges the segments of all nodes into one sequence of records, a day at a time.

use std::collections::{BTreeSet, VecDeque};
use std::fs::File;
use std::io::{self, BufReader, ErrorKind, Read as _};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use jiff::Timestamp;
use pbx_crds::error_chain::chain;
use pbx_support::fs;

use super::collector::read_if_present;
use super::position::Position;
use super::segment::{self, Identity, hour_of};
use crate::disk::{self, DiskError, io_error_at};

/// A chunk ends after this many bytes.
const CHUNK_BYTES: usize = 64 << 10;

/// Records of one kind and time in a segment.
#[derive(Debug)]
pub struct Located {
    pub position: Position,
    pub segment: Arc<Path>,
    records: Range<usize>,
}

/// Reads records. Most follow those before them in one segment, which therefore stays open.
#[derive(Debug, Default)]
pub struct Source {
    /// With its position.
    open: Option<(Arc<Path>, BufReader<File>, usize)>,
}

impl Source {
    /// Appends the records to `bytes`.
    pub fn read(
        &mut self,
        Located {
            segment, records, ..
        }: &Located,
        bytes: &mut Vec<u8>,
    ) -> Result<(), DiskError> {
        let mut read = || {
            let (mut file, at) = match self.open.take() {
                Some((path, file, at)) if Arc::ptr_eq(&path, segment) => (file, at),
                _ => (
                    BufReader::with_capacity(CHUNK_BYTES, disk::open(segment)?),
                    0,
                ),
            };
            file.seek_relative(records.start.wrapping_sub(at).cast_signed() as i64)?;
            let known = bytes.len();
            bytes.resize(known + records.len(), 0);
            file.read_exact(&mut bytes[known..])
                .inspect_err(|_| bytes.truncate(known))?;
            self.open = Some((segment.clone(), file, records.end));
            Ok(())
        };
        read().map_err(io_error_at(segment))
    }
}

/// The entries of one day's segments, each once.
#[derive(Debug, Default)]
pub struct Day {
    seen: BTreeSet<Identity>,
    entries: Vec<Located>,
}

impl Day {
    /// Adds the entries that are new, also if the segment is damaged.
    pub fn add(&mut self, path: &Path) -> Result<(), DiskError> {
        let parsed = segment::parse(&read_if_present(path)?.unwrap_or_default());
        let segment = Arc::<Path>::from(path);
        for entry in parsed.entries {
            if self.seen.insert(entry.identity()) {
                self.entries.push(Located {
                    position: entry.position,
                    segment: segment.clone(),
                    records: entry.records,
                });
            }
        }
        if parsed.is_damaged {
            let damage = io::Error::other("it is damaged: ask another node");
            return Err(io_error_at(path)(damage));
        }
        Ok(())
    }

    /// The oldest first. A file's entries of one time are in the order of that file, whichever segments have them.
    pub fn into_entries(mut self) -> Vec<Located> {
        self.entries
            .sort_by_key(|Located { position, .. }| (position.time, position.id, position.offset));
        self.entries
    }
}

/// One request for records.
#[derive(Debug)]
pub struct Reader {
    kind: String,
    period: Range<Timestamp>,
    /// What is still to be read: the days, the present day's segments, and then its records.
    days: Option<VecDeque<(i64, PathBuf)>>,
    segments: VecDeque<(i64, PathBuf)>,
    day: Day,
    located: VecDeque<Located>,
    source: Source,
    /// Reported after all that can be read.
    error: Option<DiskError>,
}

impl Reader {
    pub fn new(kind: String, period: Range<Timestamp>) -> Self {
        Self {
            kind,
            period,
            days: None,
            segments: VecDeque::new(),
            day: Day::default(),
            located: VecDeque::new(),
            source: Source::default(),
            error: None,
        }
    }

    /// The next records from the segments in `folder`. May be empty, so that no call keeps the disk thread for long.
    pub fn next_chunk(&mut self, folder: &Path) -> Option<Result<Vec<u8>, DiskError>> {
        let mut chunk = Vec::new();
        if self.days.is_none() {
            let mut days = self.or_report(list_numbered(folder, segment::parse_day));
            let (start, end) = (hour_of(self.period.start), hour_of(self.period.end));
            days.retain(|(first_hour, _)| start < first_hour + 24 && *first_hour <= end);
            self.days = Some(days.into());
        } else if !self.located.is_empty() {
            while chunk.len() < CHUNK_BYTES
                && let Some(located) = self.located.pop_front()
            {
                let read = self.source.read(&located, &mut chunk);
                self.or_report(read);
            }
        } else if let Some((_, segment)) = self.segments.pop_front() {
            let added = self.day.add(&segment);
            self.or_report(added);
            if self.segments.is_empty() {
                let mut entries = std::mem::take(&mut self.day).into_entries();
                entries.retain(|it| {
                    it.position.kind == self.kind && self.period.contains(&it.position.time)
                });
                self.located = entries.into();
            }
        } else if let Some((_, day)) = self.days.as_mut()?.pop_front() {
            self.segments = self
                .or_report(list_numbered(&day, segment::parse_hour))
                .into();
        } else {
            return self.error.take().map(Err);
        }
        Some(Ok(chunk))
    }

    fn or_report<T: Default>(&mut self, result: Result<T, DiskError>) -> T {
        result.unwrap_or_else(|error| {
            tracing::error!(error = %chain(&error), "some call records cannot be served");
            self.error = Some(error);
            T::default()
        })
    }
}

/// The segments of a day, each with its length.
pub(super) fn list_segments(day: &Path) -> Result<Vec<(PathBuf, u64)>, DiskError> {
    let segments = list_numbered(day, segment::parse_hour)?.into_iter();
    let with_length = |(_, path)| fs::metadata(&path).ok().map(|it| (path, it.len()));
    Ok(segments.filter_map(with_length).collect())
}

/// The entries of a folder for whose name `number_of` has a number, sorted by it and by name.
pub(super) fn list_numbered(
    folder: &Path,
    number_of: impl Fn(&str) -> Option<i64>,
) -> Result<Vec<(i64, PathBuf)>, DiskError> {
    let entries = match fs::read_dir(folder) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Vec::new()),
        entries => entries.map_err(io_error_at(folder))?,
    };
    let mut found = Vec::new();
    for entry in entries {
        let entry = entry.map_err(io_error_at(folder))?;
        let number = entry.file_name().to_str().and_then(&number_of);
        found.extend(number.map(|number| (number, entry.path())));
    }
    found.sort_unstable();
    Ok(found)
}
