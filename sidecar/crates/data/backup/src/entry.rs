//! What a backup finds on the disk: a file, a symbolic link, or something that it cannot save.

use std::fs::{File, Metadata};
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use pbx_replication::for_backups::open;
use pbx_support::fs;

#[derive(Debug)]
pub struct Entry {
    /// As Asterisk sees it.
    pub path: PathBuf,
    pub body: EntryBody,
}

#[derive(Debug)]
pub enum EntryBody {
    /// It is open, so it can be read whatever becomes of its name.
    File(File, Metadata),
    /// The link's target, which is not followed.
    Link(PathBuf),
    /// Why it is not saved.
    LeftOut(String),
    /// Replication has set it aside, which `DataKeptAside` tells.
    SetAside,
}

impl Entry {
    /// Opens what is at `on_disk`; `None` if it is gone.
    pub fn open(on_disk: &Path, path: PathBuf) -> Option<Self> {
        match EntryBody::open(on_disk) {
            Ok(body) => Some(Self { path, body }),
            Err(error) if error.kind() == ErrorKind::NotFound => None,
            Err(error) => Some(Self::left_out(path, why_unreadable(&error))),
        }
    }

    pub fn left_out(path: PathBuf, why: impl Into<String>) -> Self {
        let body = EntryBody::LeftOut(why.into());
        Self { path, body }
    }
}

impl EntryBody {
    fn open(path: &Path) -> io::Result<Self> {
        let kind = fs::symlink_metadata(path)?.file_type();
        if kind.is_symlink() {
            return fs::read_link(path).map(Self::Link);
        }
        if !kind.is_file() {
            return Ok(Self::LeftOut(NO_FILE.into()));
        }
        let file = open(path)?;
        let metadata = file.metadata()?;
        Ok(Self::File(file, metadata))
    }
}

const NO_FILE: &str = "it is neither a file nor a symbolic link";
pub const DANGLING_LINK: &str = "it is a link to a folder that is not there: mount its disk";

pub fn why_unreadable(error: &io::Error) -> String {
    format!("the sidecar's user cannot read it: {error}")
}
