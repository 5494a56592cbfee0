//! Which files of Asterisk's log folder hold call records, and under which name they are served: their *kind*.

use std::fs::Metadata;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::{PoisonError, RwLock};

use pbx_support::fs;

use crate::disk::{DiskError, io_error_at};

/// `astlogdir`, which the sidecar sets.
pub const LOG_DIR: &str = "/var/log/asterisk";
/// The kind of the queue log, whatever its file is called.
pub const QUEUE_LOG: &str = "queue_log";
/// Asterisk writes no records where these folders are missing.
pub const FOLDERS: [&str; 3] = ["cdr-csv", "cdr-custom", "cel-custom"];
/// Below [`LOG_DIR`] on servers: the records of all of them, in a file for each kind.
pub const MERGED_FOLDER: &str = "all-servers";
/// The other files of `cdr_csv` repeat its records, by account code.
pub const MASTER_CSV: &str = "cdr-csv/Master.csv";
const COMPRESSED: [&str; 6] = ["gz", "bz2", "xz", "zst", "zip", "Z"];

/// `queue_log_name` of logger.conf. A process has one Asterisk.
static QUEUE_LOG_NAME: RwLock<Option<String>> = RwLock::new(None);

/// A file with records.
#[derive(Debug)]
pub struct LogFile {
    pub kind: String,
    pub path: PathBuf,
    /// It has the suffix of a rotation.
    pub is_rotated: bool,
    pub metadata: Metadata,
}

/// Whether a path, as Asterisk sees it, is one of a node's own logs or files of call records, rotated or not. Such a file must be neither sent nor
/// received: it would replace another node's. Logs can have any name, so all files directly in the log folder count.
pub fn is_followed(path: &Path) -> bool {
    let Ok(relative) = path.strip_prefix(LOG_DIR) else {
        return false;
    };
    let configured = QUEUE_LOG_NAME.read();
    let configured = configured.unwrap_or_else(PoisonError::into_inner);
    let text = relative.to_string_lossy();
    relative.iter().count() == 1 && !path.is_dir()
        || FOLDERS.iter().any(|folder| relative.starts_with(folder))
        || relative.starts_with(MERGED_FOLDER)
        || configured
            .as_deref()
            .is_some_and(|name| text.starts_with(name))
}

/// Tells [`is_followed`] the name of the queue log.
pub fn set_queue_log_name(name: &str) {
    let configured = QUEUE_LOG_NAME.write();
    *configured.unwrap_or_else(PoisonError::into_inner) = Some(name.to_owned());
}

/// Whether records can have this kind.
pub fn is_kind(kind: &str) -> bool {
    match kind.split_once('/') {
        Some(("cdr-custom" | "cel-custom", name)) => !name.is_empty() && !name.contains('/'),
        _ => kind == MASTER_CSV || kind == QUEUE_LOG,
    }
}

/// The files with records, and an error for each folder that cannot be read. `queue_log` is the name of that file, if it is known.
pub fn list(log_dir: &Path, queue_log: Option<&str>) -> Vec<Result<LogFile, DiskError>> {
    let mut files = Vec::new();
    for folder in FOLDERS {
        let kind_of = |name: &str| {
            let stem = without_rotation_suffix(name);
            let kind = format!("{folder}/{stem}");
            is_kind(&kind).then_some((kind, stem != name))
        };
        list_folder(&log_dir.join(folder), kind_of, &mut files);
    }
    if let Some(name) = queue_log {
        let (folder, live) = name.rsplit_once('/').unwrap_or(("", name));
        let kind_of = |name: &str| {
            let suffix = name.strip_prefix(live)?;
            let is_queue_log = without_rotation_suffix(suffix).is_empty();
            is_queue_log.then(|| (QUEUE_LOG.to_owned(), !suffix.is_empty()))
        };
        let folder = log_dir.join(folder.trim_start_matches('/'));
        list_folder(&folder, kind_of, &mut files);
    }
    files
}

/// `kind_of` gives the kind of a name, and whether it is a rotated one.
fn list_folder(
    folder: &Path,
    kind_of: impl Fn(&str) -> Option<(String, bool)>,
    files: &mut Vec<Result<LogFile, DiskError>>,
) {
    let entries = match fs::read_dir(folder) {
        Ok(entries) => entries,
        Err(error) if error.kind() == ErrorKind::NotFound => return,
        Err(error) => return files.push(Err(io_error_at(folder)(error))),
    };
    for entry in entries.flatten() {
        let name = entry.file_name();
        let name = name.to_string_lossy();
        let extension = name.rsplit_once('.').map(|(_, extension)| extension);
        if name.starts_with('.') || extension.is_some_and(|found| COMPRESSED.contains(&found)) {
            continue;
        }
        let Some((kind, is_rotated)) = kind_of(&name) else {
            continue;
        };
        let path = entry.path();
        // A link to /dev/null turns a log off.
        if path.exists() && !path.is_file() {
            continue;
        }
        // Like Asterisk, this follows a link to another disk.
        match fs::metadata(&path) {
            Ok(metadata) if metadata.is_file() => files.push(Ok(LogFile {
                kind,
                path,
                is_rotated,
                metadata,
            })),
            Err(error) if error.kind() != ErrorKind::NotFound => {
                files.push(Err(io_error_at(&path)(error)));
            }
            _ => {}
        }
    }
}

/// Removes what logrotate and Asterisk append to a name: `.1`, `-20261226`, `.1766650000`, `-2026-12-26`.
fn without_rotation_suffix(name: &str) -> &str {
    let stem =
        name.trim_end_matches(|letter: char| letter.is_ascii_digit() || ".-_".contains(letter));
    let suffix = name[stem.len()..].find(['.', '-']);
    suffix.map_or(name, |at| &name[..stem.len() + at])
}
