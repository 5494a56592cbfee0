//! The note by which `seed` tells the sidecar what it could not copy: one line of text, beside the image's defaults. Both are of one release, and
//! the note ends with the pod.

use std::fs::{self, File};
use std::io::Read as _;
use std::path::Path;

use rustix::fs::{Mode, OFlags};

use super::{SeedError, remove_leftover, write_error};

/// A name that begins with two dots is no part of Asterisk's configuration.
const FILE: &str = "..pbx-guard-not-copied";
const MAX_NAMED: usize = 5;
const MAX_BYTES: u64 = 2048;

/// Leaves the note in `folder`, or none if there are no `entries`.
pub fn write(folder: &Path, mut entries: Vec<String>) -> Result<(), SeedError> {
    let path = folder.join(FILE);
    if entries.is_empty() {
        return remove_leftover(&path);
    }
    entries.sort();
    if entries.len() > MAX_NAMED {
        let more = entries.split_off(MAX_NAMED).len();
        entries.push(format!("and {more} more"));
    }
    fs::write(&path, entries.join(", ")).map_err(|source| write_error(&path, source))
}

/// The note in `folder`, if there is one. It goes into the status, so a link is not followed.
pub fn read(folder: &Path) -> Option<String> {
    let flags = OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
    let file = File::from(rustix::fs::open(folder.join(FILE), flags, Mode::empty()).ok()?);
    let mut note = Vec::new();
    file.take(MAX_BYTES).read_to_end(&mut note).ok()?;
    Some(String::from_utf8_lossy(&note).into_owned())
}
