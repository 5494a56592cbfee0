//! Merges the segments of all nodes into one sequence of records, an hour at a time.

use std::collections::{BTreeSet, VecDeque};
use std::io::{self, ErrorKind};
use std::ops::Range;
use std::path::{Path, PathBuf};

use jiff::Timestamp;
use pbx_crds::error_chain::chain;
use pbx_support::fs;

use super::collector::{read_if_present, read_range};
use super::position::Position;
use super::segment::{self, hour_of};
use crate::disk::{self, DiskError, io_error_at};

/// A chunk ends after this many bytes.
const CHUNK_BYTES: usize = 64 << 10;

/// Records of one time in a segment.
#[derive(Debug)]
struct Located {
    time: Timestamp,
    segment: PathBuf,
    records: Range<usize>,
}

/// One request for records.
#[derive(Debug)]
pub struct Reader {
    kind: String,
    period: Range<Timestamp>,
    /// What is still to be read: the days, the present day's segments by their hours, and the present hour's records.
    days: Option<VecDeque<(i64, PathBuf)>>,
    segments: VecDeque<(i64, PathBuf)>,
    located: VecDeque<Located>,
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
            located: VecDeque::new(),
            error: None,
        }
    }

    /// The next records from the segments in `folder`. May be empty, so that no call keeps the disk thread for long.
    pub fn next_chunk(&mut self, folder: &Path) -> Option<Result<Vec<u8>, DiskError>> {
        let mut chunk = Vec::new();
        if self.days.is_none() {
            let days = list_numbered(folder, segment::parse_day);
            let mut days = self.or_report(days);
            days.retain(|(first_hour, _)| self.overlaps(*first_hour, 24));
            self.days = Some(days.into());
        } else if !self.located.is_empty() {
            while chunk.len() < CHUNK_BYTES
                && let Some(located) = self.located.pop_front()
            {
                let (start, end) = (located.records.start as u64, located.records.end as u64);
                let records = disk::open(&located.segment)
                    .and_then(|handle| read_range(&handle, start, end))
                    .map_err(io_error_at(&located.segment));
                chunk.extend(self.or_report(records));
            }
        } else if !self.segments.is_empty() {
            self.locate_next_hour();
        } else if let Some((first_hour, day)) = self.days.as_mut()?.pop_front() {
            let hour_of_name = |name: &str| Some(first_hour + segment::parse_hour(name)?);
            let mut segments = self.or_report(list_numbered(&day, hour_of_name));
            segments.retain(|(hour, _)| self.overlaps(*hour, 1));
            self.segments = segments.into();
        } else {
            return self.error.take().map(Err);
        }
        Some(Ok(chunk))
    }

    fn overlaps(&self, first_hour: i64, hours: i64) -> bool {
        hour_of(self.period.start) < first_hour + hours && first_hour <= hour_of(self.period.end)
    }

    fn locate_next_hour(&mut self) {
        let hour = self.segments.front().map(|(hour, _)| *hour);
        let count = self.segments.partition_point(|one| Some(one.0) == hour);
        let segments: Vec<_> = self.segments.drain(..count).collect();
        // A snapshot of a whole machine may have records that were collected a moment later, and are collected again.
        let mut seen = BTreeSet::new();
        for (_, path) in segments {
            let bytes = self.or_report(read_if_present(&path));
            let parsed = segment::parse(&bytes.unwrap_or_default());
            if parsed.is_damaged {
                let damage = io::Error::other("it is damaged: ask another node");
                self.or_report::<()>(Err(io_error_at(&path)(damage)));
            }
            for entry in parsed.entries {
                let Position {
                    kind,
                    time,
                    offset,
                    tail,
                    ..
                } = entry.position;
                if kind == self.kind
                    && self.period.contains(&time)
                    && seen.insert((time, offset, tail, entry.records.len()))
                {
                    self.located.push_back(Located {
                        time,
                        segment: path.clone(),
                        records: entry.records,
                    });
                }
            }
        }
        let located = self.located.make_contiguous();
        located.sort_by_key(|located| located.time);
    }

    fn or_report<T: Default>(&mut self, result: Result<T, DiskError>) -> T {
        result.unwrap_or_else(|error| {
            tracing::error!(error = %chain(&error), "some call records cannot be served");
            self.error = Some(error);
            T::default()
        })
    }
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
