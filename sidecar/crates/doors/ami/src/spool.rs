//! Action files: when `sample.action` is moved into the folder, its actions run in order and the answers are written to `sampleaction.out`.
//!
//! A file is queued atomically and durably, identified by name, inode and ctime, so it runs once however often the sidecar is killed. The file
//! is removed once its answers are written.

use std::fmt::Write as _;
use std::io::{self, Read as _, Write as _};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use pbx_support::folder_watch::FolderWatch;
use pbx_support::fs;

use crate::class::Classes;
use crate::queue::{Lane, NewAction, Queue, QueueError, Record, State, parse_actions};

/// The polling interval while files are in progress, or when inotify is unavailable.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The retry delay after an error of the folder or the queue.
const RETRY_DELAY: Duration = Duration::from_secs(5);
/// The largest file.
const FILE_LIMIT_BYTES: u64 = 1 << 20;
const SUFFIX: &str = ".action";

/// Why the folder cannot be served at present.
#[derive(Debug, thiserror::Error)]
pub enum SpoolError {
    /// The folder or a file in it cannot be used.
    #[error("cannot use {}", path.display())]
    File {
        /// The folder or file.
        path: PathBuf,
        /// The cause.
        source: io::Error,
    },
    /// The queue is full or unavailable.
    #[error("cannot take an action file in")]
    Queue(#[from] QueueError),
}

impl SpoolError {
    /// A stable name for metrics and conditions.
    pub fn reason(&self) -> &'static str {
        match self {
            Self::File { .. } => "CannotUseSpool",
            Self::Queue(error) => error.reason(),
        }
    }
}

/// Serves the folder until the process ends, on a thread of its own.
pub fn start(folder: PathBuf, write: Classes, queue: Queue) -> io::Result<()> {
    let serve = move || {
        let watch = FolderWatch::new(&folder).ok();
        let mut was_ok = true;
        loop {
            if let Some(watch) = &watch {
                watch.renew();
            }
            let scanned = scan(&folder, write, &queue);
            if let (Err(error), true) = (&scanned, was_ok) {
                let reason = error.reason();
                tracing::error!(folder = %folder.display(), reason, error = chain(error), "cannot process action files");
            }
            was_ok = scanned.is_ok();
            match (scanned, &watch) {
                (Ok(0), Some(watch)) => watch.wait(watch.rescan_interval()),
                (Ok(_), _) => std::thread::sleep(POLL_INTERVAL),
                (Err(_), _) => std::thread::sleep(RETRY_DELAY),
            }
        }
    };
    std::thread::Builder::new()
        .name("ami-spool".into())
        .spawn(serve)
        .map(drop)
}

fn chain(error: &dyn std::error::Error) -> String {
    let source = error.source().map(chain);
    source.map_or_else(|| error.to_string(), |source| format!("{error}: {source}"))
}

/// Processes the folder's action files in order of arrival, and returns their number.
pub(crate) fn scan(folder: &Path, write: Classes, queue: &Queue) -> Result<usize, SpoolError> {
    let files = list_action_files(folder)?;
    for file in &files {
        match queue.lane(&file.lane)? {
            Lane::Open => {}
            Lane::Ended(records) => file.finish(&answer_of(&records))?,
            Lane::Unknown => file.enqueue(write, queue)?,
        }
    }
    Ok(files.len())
}

#[derive(Debug)]
struct ActionFile {
    path: PathBuf,
    /// The file's identity in the queue: name, inode and ctime.
    lane: String,
    changed_at: (i64, i64),
    length: u64,
}

fn list_action_files(folder: &Path) -> Result<Vec<ActionFile>, SpoolError> {
    let at = |path: &Path, source| SpoolError::File {
        path: path.into(),
        source,
    };
    let mut files = Vec::new();
    for entry in fs::read_dir(folder).map_err(|error| at(folder, error))? {
        let path = entry.map_err(|error| at(folder, error))?.path();
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        if !name.ends_with(SUFFIX) || name.starts_with('.') {
            continue;
        }
        // The owner may have moved the file away since the folder was listed.
        let Ok(metadata) = fs::symlink_metadata(&path) else {
            continue;
        };
        if metadata.is_file() {
            let (seconds, nanoseconds) = (metadata.ctime(), metadata.ctime_nsec());
            let lane = format!("{name}:{}:{seconds}.{nanoseconds:09}", metadata.ino());
            files.push(ActionFile {
                lane,
                changed_at: (seconds, nanoseconds),
                length: metadata.len(),
                path,
            });
        }
    }
    files.sort_by(|one, other| (one.changed_at, &one.path).cmp(&(other.changed_at, &other.path)));
    Ok(files)
}

impl ActionFile {
    fn enqueue(&self, write: Classes, queue: &Queue) -> Result<(), SpoolError> {
        match self.parse_actions(write) {
            Ok(actions) => {
                queue.enqueue_blocking(actions, Some(self.lane.clone()))?;
                Ok(())
            }
            Err(problem) => {
                let name = self.path.file_name().unwrap_or_default().to_string_lossy();
                tracing::warn!(file = %name, problem, "an action file is refused");
                self.finish(&format!(
                    "Response: Error\r\nState: failed\r\nMessage: {name}: {problem}: nothing of it was done\r\n\r\n"
                ))
            }
        }
    }

    /// The actions; the error says what is wrong with the file.
    fn parse_actions(&self, write: Classes) -> Result<Vec<NewAction>, String> {
        if self.length > FILE_LIMIT_BYTES {
            return Err(format!("is larger than {FILE_LIMIT_BYTES} bytes: split it"));
        }
        let mut text = Vec::new();
        let file = fs::open(&self.path);
        file.and_then(|file| file.take(FILE_LIMIT_BYTES).read_to_end(&mut text))
            .map_err(|error| format!("cannot be read: {error}"))?;
        let actions = parse_actions(&text)?;
        if actions.is_empty() {
            return Err("has no action in it: write Action: Name and an empty line".to_owned());
        }
        actions
            .into_iter()
            .map(|lines| NewAction::new(lines, write))
            .collect()
    }

    /// Writes the answer file atomically, then removes the action file.
    fn finish(&self, answer: &str) -> Result<(), SpoolError> {
        let name = self.path.file_name().unwrap_or_default().to_string_lossy();
        let stem = name.strip_suffix(SUFFIX).unwrap_or(&name);
        let out = self.path.with_file_name(format!("{stem}action.out"));
        let temporary = self.path.with_file_name(format!(".{stem}action.out.new"));
        let write = || {
            let mut file = fs::create(&temporary)?;
            file.write_all(answer.as_bytes())?;
            file.sync_all()?;
            fs::rename(&temporary, &out)?;
            fs::remove_file(&self.path)
        };
        write().map_err(|source| SpoolError::File {
            path: self.path.clone(),
            source,
        })
    }
}

/// Joins Asterisk's answers. An action without one gets an error response in the same format.
fn answer_of(records: &[Record]) -> String {
    let mut text = String::new();
    for record in records {
        if record.answer.is_empty() || record.state == State::Unknown {
            let state = if record.state == State::Unknown {
                "unknown"
            } else {
                "failed"
            };
            let why = record.error.as_deref().unwrap_or("no reason known");
            let action = &record.action;
            write!(
                text,
                "Response: Error\r\nAction: {action}\r\nState: {state}\r\nMessage: {why}\r\n\r\n"
            )
            .expect("a text can grow");
            continue;
        }
        for line in &record.answer {
            text.push_str(line);
            text.push_str("\r\n");
        }
        text.push_str("\r\n");
    }
    text
}
