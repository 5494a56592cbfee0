//! Checksums within an archive. gzip's own is at the end, so it cannot tell which part is damaged, nor vouch for the part that has been read. Pure.
//!
//! A checkpoint is a global header of pax with a `comment`, which tar and earlier releases pass over. It has the CRC-32 of the names and contents of the
//! files since the one before it.

use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;

use flate2::Crc;

/// The keyword of pax.
pub const KEYWORD: &str = "comment";
const START: &str = "pbx-ha crc32=";
const LARGE_FOLDERS_FOLLOW: &str = " large-folders-follow";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Checkpoint {
    pub crc: u32,
    /// All that a cluster needs to serve is before it.
    pub precedes_large_folders: bool,
}

/// The sum of the files since the last checkpoint.
#[derive(Debug, Default)]
pub struct Sum(Crc);

impl Sum {
    pub fn add_name(&mut self, name: &Path) {
        self.0.update(name.as_os_str().as_bytes());
    }

    pub fn add(&mut self, content: &[u8]) {
        self.0.update(content);
    }

    /// Begins the next sum.
    pub fn take(&mut self) -> u32 {
        std::mem::take(&mut self.0).sum()
    }
}

impl Checkpoint {
    /// The header's content. A record of pax begins with its own length, which has two digits here.
    pub fn record(self) -> String {
        let mark = if self.precedes_large_folders {
            LARGE_FOLDERS_FOLLOW
        } else {
            ""
        };
        let rest = format!(" {KEYWORD}={START}{:08x}{mark}\n", self.crc);
        format!("{}{rest}", rest.len() + 2)
    }

    /// `None` for another program's comment.
    pub fn parse(comment: &str) -> Option<Self> {
        let (crc, marks) = comment.strip_prefix(START)?.split_at_checked(8)?;
        Some(Self {
            crc: u32::from_str_radix(crc, 16).ok()?,
            precedes_large_folders: marks.contains(LARGE_FOLDERS_FOLLOW),
        })
    }
}
