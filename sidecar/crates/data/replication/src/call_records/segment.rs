//! Format 1 of the stored call records. Pure.
//!
//! A segment is `DAY/HOUR-NANOSECONDS-NODE.v1`: the hour (UTC) in which its records were written, when it was begun, and by which node. A joined one
//! has records of the whole day, and [`JOINED`] in the place of the hour and the node. A segment is a sequence of entries, each a line of JSON and then records, byte for byte as Asterisk wrote them. The line holds the position after those
//! records, so one write stores the records and the fact that they were copied.

use std::ops::Range;
use std::path::PathBuf;

use jiff::Timestamp;
use jiff::civil::Date;
use jiff::tz::TimeZone;
use serde::{Deserialize, Serialize};

use super::position::{Position, checksum};

const EXTENSION: &str = ".v1";
const HEADER_START: &[u8] = b"{\"recordBytes\":";
const HOUR_SECONDS: i64 = 3600;
const JOINED: (&str, &str) = ("00", "+joined");

/// With the fields of a [`Position`]. `serde(flatten)` would take longer than all else in reading a record.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Header {
    record_bytes: usize,
    checksum: u32,
    id: u64,
    kind: String,
    time: Timestamp,
    offset: u64,
    first_line: u32,
    head: u32,
    tail: u32,
}

/// Records of one kind and time.
#[derive(Debug)]
pub struct Entry {
    pub position: Position,
    /// Where the records are in the segment.
    pub records: Range<usize>,
}

impl Entry {
    /// Equal for the copies of an entry. A snapshot of a whole machine may have records that were collected a moment later, and are collected again.
    pub fn identity(&self) -> Identity {
        let Position {
            kind,
            time,
            offset,
            tail,
            ..
        } = &self.position;
        (*time, kind.clone(), *offset, *tail, self.records.len())
    }
}

pub type Identity = (Timestamp, String, u64, u32, usize);

/// The content of a segment.
#[derive(Debug, Default)]
pub struct Parsed {
    pub entries: Vec<Entry>,
    /// An entry before the last is invalid. The last one may be cut off by a crash, and is then copied again.
    pub is_damaged: bool,
}

pub fn encode(position: &Position, records: &[u8]) -> Vec<u8> {
    let Position {
        id,
        kind,
        time,
        offset,
        first_line,
        head,
        tail,
    } = position.clone();
    let header = Header {
        record_bytes: records.len(),
        checksum: checksum(records),
        id,
        kind,
        time,
        offset,
        first_line,
        head,
        tail,
    };
    let mut bytes = serde_json::to_vec(&header).expect("a header is JSON");
    bytes.push(b'\n');
    bytes.extend(records);
    bytes
}

pub fn parse(bytes: &[u8]) -> Parsed {
    let (mut parsed, mut at) = (Parsed::default(), 0);
    while at < bytes.len() {
        if let Some(entry) = parse_entry(bytes, at) {
            at = entry.records.end;
            parsed.entries.push(entry);
            continue;
        }
        let mut later = bytes[at + 1..].windows(HEADER_START.len());
        let Some(skipped) = later.position(|window| window == HEADER_START) else {
            break;
        };
        parsed.is_damaged = true;
        at += 1 + skipped;
    }
    parsed
}

fn parse_entry(bytes: &[u8], at: usize) -> Option<Entry> {
    let start = at + bytes[at..].iter().position(|byte| *byte == b'\n')? + 1;
    let header: Header = serde_json::from_slice(&bytes[at..start]).ok()?;
    let Header {
        id,
        kind,
        time,
        offset,
        first_line,
        head,
        tail,
        ..
    } = header;
    let records = start..start.checked_add(header.record_bytes)?;
    (checksum(bytes.get(records.clone())?) == header.checksum).then_some(Entry {
        position: Position {
            id,
            kind,
            time,
            offset,
            first_line,
            head,
            tail,
        },
        records,
    })
}

/// Hours since the Unix epoch.
pub fn hour_of(time: Timestamp) -> i64 {
    time.as_second().div_euclid(HOUR_SECONDS)
}

/// The path of a segment that is begun `now`, for records of `time`.
pub fn path(time: Timestamp, now: Timestamp, node: &str) -> PathBuf {
    let (hour, begun) = (time.strftime("%Y-%m-%d/%H"), now.as_nanosecond());
    format!("{hour}-{begun}-{node}{EXTENSION}").into()
}

/// The name of a segment that is joined at `time`.
pub fn joined_name(time: Timestamp) -> String {
    format!(
        "{}-{}-{}{EXTENSION}",
        JOINED.0,
        time.as_nanosecond(),
        JOINED.1
    )
}

/// When a segment was joined; none for other files.
pub fn joined_at(path: &std::path::Path) -> Option<Timestamp> {
    let name = path.file_name()?.to_str()?.strip_suffix(EXTENSION)?;
    let time = name.strip_suffix(JOINED.1)?.split('-').nth(1)?;
    Timestamp::from_nanosecond(time.parse().ok()?).ok()
}

/// The first hour of the day that a folder is named after.
pub fn parse_day(name: &str) -> Option<i64> {
    let day = name.parse::<Date>().ok()?.to_zoned(TimeZone::UTC).ok()?;
    Some(hour_of(day.timestamp()))
}

/// The hour of the day that a segment is named after; none for other files.
pub fn parse_hour(name: &str) -> Option<i64> {
    let (hour, _) = name.strip_suffix(EXTENSION)?.split_once('-')?;
    hour.parse::<u8>().ok().map(i64::from)
}
