//! The trash's format on disk. It is a folder of batches, each with what was deleted at one time:
//!
//! ```text
//!  2026-12-01T08-00-00Z-17/pbx-ha-folder-1       the path of the folder that these files were in, as Asterisk sees it
//!  2026-12-01T08-00-00Z-17/msg0000.txt           the files, under their own names
//!  2026-12-01T08-00-05Z-18/pbx-ha-keys-1.jsonl   a line for each key of AstDB
//! ```
//!
//! The format's number is in the names of these two files. No replicated file has such a name. A batch of another format is not listed, but expires.

use std::ffi::OsString;
use std::fmt;
use std::fs::Metadata;
use std::io::{self, ErrorKind};
use std::os::unix::ffi::OsStringExt as _;
use std::path::{Path, PathBuf};

use jiff::Timestamp;
use jiff::civil::DateTime;
use jiff::tz::Offset;
use pbx_support::fs;
use serde::{Deserialize, Serialize};

use crate::disk::is_reserved;

pub const FOLDER_FILE: &str = "pbx-ha-folder-1";
pub const KEYS_FILE: &str = "pbx-ha-keys-1.jsonl";
const TIME_FORMAT: &str = "%Y-%m-%dT%H-%M-%SZ";

/// The name of a batch. Older ones sort first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct BatchName {
    /// In whole seconds.
    pub created_at: Timestamp,
    pub number: u64,
}

impl BatchName {
    pub fn parse(name: &str) -> Option<Self> {
        let (time, number) = name.rsplit_once('-')?;
        let time = DateTime::strptime(TIME_FORMAT, time).ok()?;
        Some(Self {
            created_at: Offset::UTC.to_timestamp(time).ok()?,
            number: number.parse().ok()?,
        })
    }
}

impl fmt::Display for BatchName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let time = self.created_at.strftime(TIME_FORMAT);
        write!(f, "{time}-{}", self.number)
    }
}

/// A deleted key, with its last value.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct DeletedKey {
    /// `/family/key`.
    pub key: String,
    /// Its last value.
    pub value: String,
    /// When this node learned of the deletion.
    pub deleted_at: Timestamp,
}

/// What a batch holds.
#[derive(Debug, Default)]
pub struct Batch {
    /// Where the files were, as Asterisk sees it.
    pub folder: Option<PathBuf>,
    /// Files and links, in the order of their names.
    pub files: Vec<(OsString, Metadata)>,
    pub keys: Vec<DeletedKey>,
}

impl Batch {
    /// A batch that is gone is empty.
    pub fn read(path: &Path) -> io::Result<Self> {
        let mut batch = Self::default();
        match batch.fill(path) {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(Self::default()),
            filled => filled.map(|()| batch),
        }
    }

    fn fill(&mut self, path: &Path) -> io::Result<()> {
        for entry in fs::read_dir(path)? {
            let entry = entry?;
            let name = entry.file_name();
            if name == FOLDER_FILE {
                let folder = PathBuf::from(OsString::from_vec(fs::read(entry.path())?));
                self.folder = folder.is_absolute().then_some(folder);
            } else if name == KEYS_FILE {
                // A crash or a full disk may have cut the last line off.
                let text = fs::read(entry.path())?;
                let lines = text.split(|byte| *byte == b'\n');
                let keys = lines.filter_map(|line| serde_json::from_slice(line).ok());
                self.keys = keys.collect();
            } else if !is_reserved(&name) {
                self.files.push((name, entry.metadata()?));
            }
        }
        self.files.sort_by(|(one, _), (other, _)| one.cmp(other));
        Ok(())
    }
}
