//! What keeps the segments within bounds: old ones are joined, since replication takes a limited number of files, and expired ones are removed.

use std::io::Write as _;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use jiff::{SignedDuration, Timestamp};
use pbx_support::fs;

use super::collector::{SEGMENT_BYTES, sync_parent};
use super::reader::{Day, Located, Source, list_numbered, list_segments};
use super::segment::{self, hour_of, joined_at};
use crate::disk::{self, DiskError, inherit_owner, io_error_at};

/// Younger days stay as they are. With one day joined at a time, no backup has so many fewer files than the last that it looks like a loss.
const JOIN_AFTER_DAYS: i64 = 32;
/// For a joined segment to reach the other nodes, before the deletion of its parts does.
const PARTS_KEPT: SignedDuration = SignedDuration::from_hours(24);

fn days_older_than(folder: &Path, days: i64, now: Timestamp) -> Result<Vec<PathBuf>, DiskError> {
    let all = list_numbered(folder, segment::parse_day)?.into_iter();
    let old =
        all.filter(|(first_hour, _)| days == 0 || first_hour + 24 * (days + 1) <= hour_of(now));
    Ok(old.map(|(_, path)| path).collect())
}

/// Removes the days that are older than the retention.
pub fn remove_expired(folder: &Path, retention_days: u32, now: Timestamp) -> Result<(), DiskError> {
    for day in days_older_than(folder, retention_days.into(), now)? {
        fs::remove_dir_all(&day).map_err(io_error_at(&day))?;
    }
    Ok(())
}

/// Joins the segments of one old day, and removes those that were joined earlier. A reader takes each entry once, so any step may be cut off.
pub fn join_old(folder: &Path, now: Timestamp) -> Result<(), DiskError> {
    let mut may_join = true;
    for day in days_older_than(folder, JOIN_AFTER_DAYS, now)? {
        let segments = list_segments(&day)?.into_iter().map(|(path, _)| path);
        let (joined, parts): (Vec<_>, Vec<_>) = segments.partition(|it| joined_at(it).is_some());
        let last_joined_at = joined.iter().filter_map(|it| joined_at(it)).max();
        let is_due = last_joined_at.map_or(may_join && parts.len() > 1, |at| {
            !parts.is_empty() && at + PARTS_KEPT <= now
        });
        let mut all = Day::default();
        // A damaged segment stays as it is, and the reader reports it.
        if !is_due || joined.iter().chain(&parts).any(|it| all.add(it).is_err()) {
            continue;
        }
        let mut missing = all.into_entries();
        missing.retain(|it| joined_at(&it.segment).is_none());
        if missing.is_empty() {
            for part in &parts {
                fs::remove_file(part).map_err(io_error_at(part))?;
            }
        } else if std::mem::take(&mut may_join) {
            write_joined(&day, &missing, now)?;
        }
    }
    Ok(())
}

fn write_joined(day: &Path, entries: &[Located], mut time: Timestamp) -> Result<(), DiskError> {
    let (mut bytes, staged) = (Vec::new(), day.join("pbx-ha-joined.new"));
    let mut source = Source::default();
    for (index, entry) in entries.iter().enumerate() {
        let mut records = Vec::new();
        source.read(entry, &mut records)?;
        bytes.extend(segment::encode(&entry.position, &records));
        if bytes.len() as u64 >= SEGMENT_BYTES || index + 1 == entries.len() {
            let path = day.join(segment::joined_name(time));
            let write = || {
                let mut file = fs::create(&staged)?;
                file.set_permissions(std::fs::Permissions::from_mode(0o640))?;
                file.write_all(&bytes).and_then(|()| file.sync_data())?;
                inherit_owner(day, &staged)?;
                fs::rename(&staged, &path).and_then(|()| sync_parent(&path))
            };
            write().map_err(io_error_at(&path))?;
            bytes.clear();
            time += SignedDuration::from_nanos(1);
        }
    }
    Ok(())
}

/// Whether the segments take more room than their disk has left.
pub fn is_large(folder: &Path) -> bool {
    let days = list_numbered(folder, segment::parse_day).unwrap_or_default();
    let segments = days
        .iter()
        .flat_map(|(_, day)| list_segments(day).unwrap_or_default());
    let bytes = segments.map(|(_, length)| length).sum();
    bytes > 0 && disk::check_free_space(folder, bytes, |_| 0).is_err()
}
