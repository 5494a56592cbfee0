//! Copies new records from Asterisk's files into this node's segments, each once.

use std::collections::BTreeMap;
use std::fs::{File, Metadata};
use std::io::{self, ErrorKind, Read as _, Seek as _, SeekFrom, Write as _};
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};

use jiff::Timestamp;
use jiff::tz::TimeZone;
use pbx_support::fs::{self, OpenConfined as _};
use pbx_support::poll_gate::{watch_contents, watch_names};
use serde::{Deserialize, Serialize};

use super::earlier::Earlier;
use super::log_files::{self, FOLDERS, LogFile, MASTER_CSV, QUEUE_LOG};
use super::position::{HEAD_BYTES, Position, TAIL_BYTES};
use super::queue_calls::QueueCalls;
use super::segment::{self, hour_of};
use crate::disk::{self, DiskError, create_dirs, inherit_owner, io_error_at};

/// The most that is copied at once.
const ENTRY_BYTES: u64 = 256 << 10;
/// A standby writes a segment anew each time that it grows.
pub(super) const SEGMENT_BYTES: u64 = 4 << 20;
/// Left free on the spool's disk, as for voicemail.
const RESERVED_BYTES: u64 = 100 << 20;
/// Files of one kind whose positions are kept.
const MAX_POSITIONS: usize = 64;
/// How long a file is followed after it has lost its name: Asterisk writes to a rotated `queue_log` until its logger is reloaded.
const UNLISTED_SECONDS: i64 = 60;

/// What a node knows of its own files; never replicated. The entries of `segment` are newer than `positions`.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Checkpoint {
    /// In the order of their IDs.
    positions: Vec<Position>,
    /// The open segment.
    segment: Option<PathBuf>,
    /// `queue_log_name`; none until Asterisk had a configuration.
    queue_log: Option<String>,
    /// The files that were there at the first start are collected too.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    is_from_start: bool,
    /// When that start was. Earlier records count at their own times.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    began_at: Option<Timestamp>,
    /// As of `positions`.
    #[serde(default, skip_serializing_if = "QueueCalls::is_empty")]
    queue_calls: QueueCalls,
}

/// Device and inode.
type FileId = (u64, u64);

/// A file of Asterisk's that is being followed.
#[derive(Debug)]
struct Followed {
    file: LogFile,
    /// Kept for a file that Asterisk may write to, in case it is compressed or moved away before the next poll.
    handle: Option<File>,
    /// Its length and modification time when it was read to its end.
    read_at: Option<(u64, u64)>,
    listed_at: Timestamp,
}

/// Which records a node collects.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scope {
    Nothing,
    /// Those that are written after its first start. Earlier ones may be copies of the first server's, as on a clone of its disk.
    New,
    /// Also those of the plain Asterisk that the cluster was made from.
    All,
}

#[derive(Debug)]
pub struct Collector {
    log_dir: PathBuf,
    folder: PathBuf,
    node: String,
    scope: Scope,
    is_loaded: bool,
    checkpoint: Checkpoint,
    /// The hour and length of the open segment.
    open: Option<(i64, u64)>,
    followed: BTreeMap<FileId, Followed>,
    /// The positions as they were last saved beside Asterisk's files, and whether that failed.
    beside_logs: (Vec<Position>, bool),
    /// `usegmtime` of cdr.conf; none until Asterisk has a configuration.
    pub has_utc_times: Option<bool>,
}

impl Collector {
    pub fn new(log_dir: PathBuf, folder: PathBuf, node: &str, scope: Scope) -> Self {
        Self {
            log_dir,
            folder,
            node: node.replace('/', "-"),
            scope,
            is_loaded: false,
            checkpoint: Checkpoint::default(),
            open: None,
            followed: BTreeMap::new(),
            beside_logs: (Vec::new(), false),
            has_utc_times: Some(false),
        }
    }

    /// Copies a bounded amount of new records; returns whether more are waiting. An error with one file does not stop the others.
    pub fn collect(&mut self, queue_log: Option<&str>, now: Timestamp) -> Result<bool, DiskError> {
        if self.scope == Scope::Nothing {
            if let Some(name) = queue_log {
                log_files::set_queue_log_name(name);
            }
            // Records of this time are not to be copied later either.
            let _ = fs::remove_file(self.checkpoint_path());
            if !self.path_beside_logs().exists() {
                let _ = self.checkpoint.write(&self.path_beside_logs());
            }
            return Ok(false);
        }
        if !self.is_loaded {
            self.load(now)?;
        }
        if let Some(name) = queue_log
            && self.checkpoint.queue_log.as_deref() != Some(name)
        {
            log_files::set_queue_log_name(name);
            if self.checkpoint.queue_log.replace(name.into()).is_none()
                && !self.checkpoint.is_from_start
            {
                self.skip_existing(|kind| kind == QUEUE_LOG, now);
            }
            self.save(None)?;
        }
        if self.checkpoint.began_at.is_some() && self.has_utc_times.is_none() {
            return Ok(false);
        }
        let mut error = self.list(now);
        for id in self.changed_files() {
            let Some(mut followed) = self.followed.remove(&id) else {
                continue;
            };
            let has_more = self.copy(&mut followed, now);
            self.followed.insert(id, followed);
            self.save_beside_logs();
            match has_more {
                Ok(true) => return Ok(true),
                Ok(false) => {}
                Err(failure) => error = Some(failure),
            }
        }
        if self.open.is_some_and(|(hour, _)| hour != hour_of(now)) {
            self.close_segment();
        }
        error.map_or(Ok(false), Err)
    }

    /// Whether inotify reports each new record. Of the folders only the names are watched, since Asterisk's other logs are there too.
    pub fn watch(&self) -> bool {
        let Some(queue_log) = &self.checkpoint.queue_log else {
            return self.scope == Scope::Nothing;
        };
        let queue_log = self.log_dir.join(queue_log.trim_start_matches('/'));
        let folders = FOLDERS.map(|folder| self.log_dir.join(folder));
        let folders = folders.iter().map(PathBuf::as_path);
        let mut files = self.followed.values().map(|it| &it.file);
        folders.chain(queue_log.parent()).all(watch_names)
            && files.all(|file| watch_contents(&file.path))
    }

    /// Ends the open segment, after which it may be removed.
    pub fn close_segment(&mut self) {
        if self.open.take().is_some() {
            // After an error the checkpoint still names the segment, which is as good.
            let _ = self.save(None);
        }
    }

    fn checkpoint_path(&self) -> PathBuf {
        let name = format!("pbx-ha-positions-{}.v1", self.node);
        self.folder.join(name)
    }

    /// Hidden from logrotate's patterns.
    fn path_beside_logs(&self) -> PathBuf {
        self.log_dir
            .join(format!(".pbx-ha-positions-{}.v1", self.node))
    }

    /// A spool that is rolled back has an old checkpoint, and gets its newer segments back from the other nodes. This copy is as new as Asterisk's files.
    fn save_beside_logs(&mut self) {
        if self.beside_logs.0 == self.checkpoint.positions {
            return;
        }
        let saved = self.checkpoint.write(&self.path_beside_logs());
        if let (Err(error), false) = (&saved, self.beside_logs.1) {
            tracing::warn!(%error, "a rollback of the spool would repeat call records");
        }
        self.beside_logs = (self.checkpoint.positions.clone(), saved.is_err());
    }

    /// Goes on after the records that were collected since the checkpoint was saved.
    fn catch_up(&mut self) -> Result<(), DiskError> {
        let bytes = read_if_present(&self.path_beside_logs()).ok().flatten();
        let mut copy: Checkpoint =
            serde_json::from_slice(&bytes.unwrap_or_default()).unwrap_or_default();
        if let Some(segment) = &self.checkpoint.segment {
            let bytes = read_if_present(&self.folder.join(segment))?.unwrap_or_default();
            let entries = segment::parse(&bytes).entries;
            let is_cut_off = entries.last().map_or(0, |last| last.records.end) < bytes.len();
            if is_cut_off && copy.segment == self.checkpoint.segment {
                copy.positions.clear();
            }
            for entry in entries {
                self.remember(entry.position);
            }
        }
        self.checkpoint.queue_calls = copy.queue_calls;
        for position in copy.positions {
            let mut known = self.checkpoint.positions.iter();
            let known = known.find(|known| known.id == position.id);
            if known
                .is_none_or(|known| known.offset < position.offset || known.time < position.time)
            {
                self.remember(position);
            }
        }
        Ok(())
    }

    fn load(&mut self, now: Timestamp) -> Result<(), DiskError> {
        for folder in FOLDERS {
            // Where this fails, Asterisk says so at its first record.
            let _ = create_dirs(&self.log_dir, Path::new(folder));
        }
        let path = self.checkpoint_path();
        if let Some(bytes) = read_if_present(&path)? {
            let parsed = serde_json::from_slice(&bytes)
                .map_err(|error| io::Error::other(format!("it is damaged, so remove it: {error}")));
            self.checkpoint = parsed.map_err(io_error_at(&path))?;
            self.catch_up()?;
        } else if self.scope == Scope::All && !self.path_beside_logs().exists() {
            (self.checkpoint.is_from_start, self.checkpoint.began_at) = (true, Some(now));
        } else {
            // Its IDs are those of the lost checkpoint.
            let _ = self.checkpoint.write(&self.path_beside_logs());
            self.skip_existing(|_| true, now);
        }
        if let Some(name) = &self.checkpoint.queue_log {
            log_files::set_queue_log_name(name);
        }
        self.save(None)?;
        self.is_loaded = true;
        Ok(())
    }

    /// Starts at the end of the files that are there already. Their records may be in the segments, if only the checkpoint was lost, or be
    /// copies of another node's.
    fn skip_existing(&mut self, is_wanted: impl Fn(&str) -> bool, now: Timestamp) {
        let files = log_files::list(&self.log_dir, self.checkpoint.queue_log.as_deref());
        let mut files: Vec<LogFile> = files.into_iter().flatten().collect();
        files.retain(|file| is_wanted(&file.kind) && file.metadata.len() > 0);
        files.sort_by_key(age);
        for file in files {
            let mut position = self.new_position(&file, now);
            let moved = fs::open(&file.path)
                .and_then(|handle| move_to_end(&mut position, &handle, file.metadata.len()));
            if moved.is_ok() {
                self.remember(position);
            }
        }
    }

    /// Brings `followed` up to date; returns the last error.
    fn list(&mut self, now: Timestamp) -> Option<DiskError> {
        let mut error = None;
        for file in log_files::list(&self.log_dir, self.checkpoint.queue_log.as_deref()) {
            let Ok(file) = file.map_err(|failure| error = Some(failure)) else {
                continue;
            };
            let id = file_id(&file.metadata);
            let before = self.followed.remove(&id);
            let (handle, read_at) = before.map_or((None, None), |old| (old.handle, old.read_at));
            let followed = Followed {
                handle: handle.filter(|_| !file.is_rotated),
                file,
                read_at,
                listed_at: now,
            };
            self.followed.insert(id, followed);
        }
        self.followed.retain(|_, followed| {
            if followed.listed_at == now {
                return true;
            }
            let Some(Ok(metadata)) = followed.handle.as_ref().map(File::metadata) else {
                return false;
            };
            followed.file.is_rotated = true;
            followed.file.metadata = metadata;
            now.as_second() - followed.listed_at.as_second() < UNLISTED_SECONDS
                || followed.read_at != Some(version(&followed.file.metadata))
        });
        error
    }

    /// Oldest first.
    fn changed_files(&self) -> Vec<FileId> {
        let all = self.followed.iter();
        let mut changed: Vec<_> = all
            .filter(|(_, one)| one.read_at != Some(version(&one.file.metadata)))
            .collect();
        changed.sort_by_key(|(_, one)| age(&one.file));
        changed.into_iter().map(|(id, _)| *id).collect()
    }

    /// Copies the next records of a file; returns whether it has more.
    fn copy(&mut self, followed: &mut Followed, now: Timestamp) -> Result<bool, DiskError> {
        let file = &followed.file;
        let handle = match followed
            .handle
            .take()
            .map_or_else(|| reopen(file), |held| Ok(Some(held)))
        {
            Ok(Some(handle)) => handle,
            // It was rotated since it was listed.
            Ok(None) => return Ok(false),
            Err(error) => return Err(io_error_at(&file.path)(error)),
        };
        let has_more = self.copy_entry(file, &handle, now);
        followed.handle = Some(handle);
        if matches!(has_more, Ok(false)) {
            followed.read_at = Some(version(&file.metadata));
        }
        has_more
    }

    fn copy_entry(
        &mut self,
        file: &LogFile,
        handle: &File,
        now: Timestamp,
    ) -> Result<bool, DiskError> {
        let (length, at_file) = (file.metadata.len(), io_error_at(&file.path));
        let head = read_range(handle, 0, HEAD_BYTES).map_err(&at_file)?;
        let Some(mut position) = self.find_position(file, handle, &head, now)? else {
            return Ok(false);
        };
        let (start, end) = (position.tail_offset(), position.offset + ENTRY_BYTES);
        let bytes = read_range(handle, start, end.min(length)).map_err(&at_file)?;
        let Some(unread) = position.unread(&bytes) else {
            // It was truncated just now.
            return Ok(false);
        };
        let complete = match unread.iter().rposition(|byte| *byte == b'\n') {
            Some(last) => last + 1,
            None if unread.len() as u64 == ENTRY_BYTES => unread.len(),
            None => return Ok(false),
        };
        let (lines, tail_bytes) = (&unread[..complete], bytes.len() - unread.len());
        let (runs, mut from) = (self.runs(&file.kind, lines), 0);
        // Earlier records are many, so a segment has a whole day of them.
        let hour_of_run = |(_, time): &(usize, Option<Timestamp>)| {
            time.map_or(hour_of(written_at(file, now)), |it| {
                hour_of(it).div_euclid(24) * 24
            })
        };
        for runs in runs.chunk_by(|one, other| hour_of_run(one) == hour_of_run(other)) {
            let (mut queue_calls, mut entries) = (self.checkpoint.queue_calls.clone(), Vec::new());
            for (to, time) in runs {
                let before = &bytes[..tail_bytes + to];
                position.advance(start + before.len() as u64, &head, before);
                position.time = time.unwrap_or(written_at(file, now));
                let records = corrected(&file.kind, &lines[from..*to], &mut queue_calls);
                if !records.is_empty() {
                    entries.extend(segment::encode(&position, &records));
                }
                from = *to;
            }
            if !entries.is_empty() {
                // A power cut must not leave Asterisk's file shorter than its position.
                handle.sync_data().map_err(&at_file)?;
                self.append(&entries, (hour_of_run(&runs[0]), position.time), now)?;
            }
            position.time = written_at(file, now);
            self.checkpoint.queue_calls = queue_calls;
            self.remember(position.clone());
        }
        Ok(end < length)
    }

    /// See [`Earlier::runs`].
    fn runs(&self, kind: &str, lines: &[u8]) -> Vec<(usize, Option<Timestamp>)> {
        let Some(before) = self.checkpoint.began_at else {
            return vec![(lines.len(), None)];
        };
        let is_utc = kind == MASTER_CSV && self.has_utc_times == Some(true);
        let zone = &if is_utc {
            TimeZone::UTC
        } else {
            TimeZone::system()
        };
        Earlier { kind, zone, before }.runs(lines)
    }

    /// Where to go on in a file; none if it has nothing that is new.
    fn find_position(
        &mut self,
        file: &LogFile,
        handle: &File,
        head: &[u8],
        now: Timestamp,
    ) -> Result<Option<Position>, DiskError> {
        let at_file = io_error_at(&file.path);
        let known = self.checkpoint.positions.iter().rev();
        let known: Vec<&Position> = known.filter(|one| one.kind == file.kind).collect();
        for position in known.iter().filter(|one| one.has_head(head)) {
            let tail = read_range(handle, position.tail_offset(), position.offset);
            if position.unread(&tail.map_err(&at_file)?).is_some() {
                return Ok(Some((*position).clone()));
            }
        }
        if file.is_rotated {
            // The copy of `copytruncate` may be incomplete, or shorter than what was read of the original.
            let is_copy = known.iter().any(|one| one.has_first_line(head));
            let oldest = known.get(MAX_POSITIONS - 1);
            if is_copy || oldest.is_some_and(|oldest| written_at(file, now) <= oldest.time) {
                return Ok(None);
            }
        }
        let is_same_start = |one: &&&Position| {
            let is_older = written_at(file, now) < one.time && one.has_first_line(head);
            is_older || one.offset >= HEAD_BYTES && one.has_head(head)
        };
        let Some(edited) = known.iter().find(is_same_start) else {
            return Ok(Some(self.new_position(file, now)));
        };
        tracing::warn!(file = %file.path.display(), "a file of call records was edited or restored: collecting from its present end");
        let mut position = (*edited).clone();
        move_to_end(&mut position, handle, file.metadata.len()).map_err(&at_file)?;
        self.remember(position);
        self.open = None;
        self.save(None).map(|()| None)
    }

    fn new_position(&self, file: &LogFile, now: Timestamp) -> Position {
        let last = self.checkpoint.positions.last();
        Position {
            id: last.map_or(0, |last| last.id + 1),
            kind: file.kind.clone(),
            time: written_at(file, now),
            offset: 0,
            first_line: 0,
            head: 0,
            tail: 0,
        }
    }

    fn remember(&mut self, position: Position) {
        let (positions, kind) = (&mut self.checkpoint.positions, position.kind.clone());
        match positions.binary_search_by_key(&position.id, |known| known.id) {
            Ok(at) => positions[at] = position,
            Err(at) => positions.insert(at, position),
        }
        let mut of_kind = (0..positions.len())
            .rev()
            .filter(|at| positions[*at].kind == kind);
        if let Some(oldest) = of_kind.nth(MAX_POSITIONS) {
            positions.remove(oldest);
        }
    }

    /// Appends entries durably, to a segment for `hour`, which one of that `time` may begin. It is closed each time, since only closed files are replicated.
    fn append(
        &mut self,
        entries: &[u8],
        (hour, time): (i64, Timestamp),
        now: Timestamp,
    ) -> Result<(), DiskError> {
        let spool = self.folder.parent().unwrap_or(&self.folder);
        disk::check_free_space(spool, entries.len() as u64, |_| RESERVED_BYTES)?;
        let open = self.open.take().zip(self.checkpoint.segment.as_ref());
        let open = open.and_then(|((its_hour, length), segment)| {
            let path = self.folder.join(segment);
            let is_intact = fs::metadata(&path).is_ok_and(|found| found.len() == length);
            (its_hour == hour && length < SEGMENT_BYTES && is_intact).then_some((path, length))
        });
        let (path, length) = match open {
            Some(open) => open,
            None => (self.begin_segment(time, now)?, 0),
        };
        let write = || {
            let mut options = File::options();
            let options = options.append(true).create_new(length == 0).mode(0o640);
            let mut handle = options.open_confined(&path)?;
            let mut written = handle.write_all(entries).and_then(|()| handle.sync_data());
            if length == 0 {
                written = written
                    .and_then(|()| inherit_owner(&self.folder, &path))
                    .and_then(|()| sync_parent(&path));
            }
            // The records will be copied again.
            written.inspect_err(|_| drop(handle.set_len(length)))
        };
        write().map_err(io_error_at(&path))?;
        self.open = Some((hour, length + entries.len() as u64));
        Ok(())
    }

    /// Names a new segment in the checkpoint, before it exists.
    fn begin_segment(&mut self, time: Timestamp, now: Timestamp) -> Result<PathBuf, DiskError> {
        let (mut begun, step) = (now, jiff::SignedDuration::from_nanos(1));
        let mut segment = segment::path(time, begun, &self.node);
        while self.folder.join(&segment).exists() {
            begun += step;
            segment = segment::path(time, begun, &self.node);
        }
        create_dirs(&self.folder, segment.parent().unwrap_or(Path::new("")))?;
        let path = self.folder.join(&segment);
        self.save(Some(segment)).map(|()| path)
    }

    fn save(&mut self, segment: Option<PathBuf>) -> Result<(), DiskError> {
        self.open = None;
        self.checkpoint.segment = segment;
        create_dirs(&self.folder, Path::new(""))?;
        self.checkpoint.write(&self.checkpoint_path())
    }
}

impl Checkpoint {
    fn write(&self, path: &Path) -> Result<(), DiskError> {
        let staged = path.with_extension("new");
        let write = || {
            let mut handle = fs::create(&staged)?;
            handle.write_all(&serde_json::to_vec(self)?)?;
            handle.sync_data()?;
            fs::rename(&staged, path)?;
            sync_parent(path)
        };
        write().map_err(io_error_at(path))
    }
}

/// The records of `lines` as a report should see them.
fn corrected(kind: &str, lines: &[u8], queue_calls: &mut QueueCalls) -> Vec<u8> {
    let lines = lines.split_inclusive(|byte| *byte == b'\n');
    let records = lines.filter_map(|line| match kind {
        QUEUE_LOG => queue_calls.correct(line).filter(|it| !is_process_event(it)),
        _ => Some(super::takeover::with_times(line)),
    });
    records.collect::<Vec<_>>().concat()
}

/// `QUEUESTART` and `CONFIGRELOAD` are about one Asterisk process, which may be a standby's, and not about the queues of the cluster.
fn is_process_event(line: &[u8]) -> bool {
    let event = line.splitn(2, |byte| *byte == b'|').nth(1);
    matches!(
        event.unwrap_or_default(),
        b"NONE|NONE|NONE|QUEUESTART|\n" | b"NONE|NONE|NONE|CONFIGRELOAD|\n"
    )
}

fn move_to_end(position: &mut Position, handle: &File, length: u64) -> io::Result<()> {
    let head = read_range(handle, 0, HEAD_BYTES)?;
    let tail = read_range(handle, length.saturating_sub(TAIL_BYTES), length)?;
    position.advance(length, &head, &tail);
    Ok(())
}

/// Opens a listed file; none if its name is now another file's, or gone.
fn reopen(file: &LogFile) -> io::Result<Option<File>> {
    match fs::open(&file.path) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error),
        Ok(handle) => {
            Ok((file_id(&handle.metadata()?) == file_id(&file.metadata)).then_some(handle))
        }
    }
}

/// Shorter if the file is.
pub(super) fn read_range(mut handle: &File, start: u64, end: u64) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    handle.seek(SeekFrom::Start(start))?;
    let length = end.saturating_sub(start);
    handle.take(length).read_to_end(&mut bytes)?;
    Ok(bytes)
}

pub(super) fn read_if_present(path: &Path) -> Result<Option<Vec<u8>>, DiskError> {
    match disk::open(path).and_then(|handle| read_range(&handle, 0, 2 * SEGMENT_BYTES)) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        bytes => bytes.map(Some).map_err(io_error_at(path)),
    }
}

pub(super) fn sync_parent(path: &Path) -> io::Result<()> {
    fs::open(path.parent().unwrap_or(path))?.sync_all()
}

fn file_id(metadata: &Metadata) -> FileId {
    (metadata.dev(), metadata.ino())
}

fn version(metadata: &Metadata) -> (u64, u64) {
    (metadata.len(), disk::modified_ns(metadata))
}

/// Sorts older files first.
fn age(file: &LogFile) -> (u64, bool) {
    (disk::modified_ns(&file.metadata), !file.is_rotated)
}

fn written_at(file: &LogFile, now: Timestamp) -> Timestamp {
    let modified = Timestamp::from_nanosecond(disk::modified_ns(&file.metadata).into());
    modified.map_or(now, |modified| modified.min(now))
}

#[cfg(test)]
mod tests {
    #[test]
    fn checkpoint_with_interrupted_queue_calls() {
        let sample = include_str!("samples/0.6.0/positions.v1");
        pbx_testkit::samples::assert_round_trip::<super::Checkpoint>(sample);
    }
}
