//! Saves mailboxes to an archive, on any node.
//!
//! Asterisk goes on meanwhile: it renumbers messages after a deletion, and moves them between folders. So all files of a message are opened
//! before any is read, which holds them together, each message gets a number of the archive's own, and a mailbox is rescanned until
//! there is nothing in it that was not saved.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File as DiskFile};
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::time::Duration;

use rustix::fs::{Access, access};

use super::folder::{
    FileVersion, MAX_FILE_BYTES, ScannedFile, StoreError, list_files, mailboxes, store_error_at,
};
use super::lock::LOCK_FILE;
use crate::disk::{RawPath, is_owned_by_other_user, open};

/// Limit on rescans of a mailbox whose owner keeps deleting messages.
const MAX_RESCANS: usize = 10;
/// Asterisk holds a lock for some milliseconds. One that a dead Asterisk left is passed over.
const MAX_LOCK_POLLS: u32 = 50;
const LOCK_POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Counts taken before any file is read.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct MessageCounts {
    /// Messages that are saved.
    pub messages: usize,
    /// Messages and greetings that are too long.
    pub too_long: usize,
}

/// A file to be saved: it is open, and stays as it is.
#[derive(Debug)]
pub struct ExportedFile {
    /// Below the folder of voicemail.
    pub path: PathBuf,
    pub handle: DiskFile,
    pub bytes: u64,
    /// Modification time since the Unix epoch.
    pub modified: Duration,
}

/// Why the sidecar cannot see Asterisk's voicemail folder, with the remedy; `None` if it can.
pub fn why_inaccessible(root: &Path) -> Option<&'static str> {
    if is_owned_by_other_user() || !root.parent().is_some_and(Path::is_dir) {
        return Some(
            "this sidecar may not read /var/spool/asterisk (network.mode: Host, or a node without Asterisk): copy it by kubectl cp -c asterisk",
        );
    }
    // Where Asterisk's container has a volume of its own, the folder under it belongs to root, who never writes to it.
    let is_empty = fs::read_dir(root).is_ok_and(|mut entries| entries.next().is_none());
    let is_covered = is_empty && access(root, Access::WRITE_OK).is_err();
    is_covered
        .then_some("it is on a volume of yours, which this sidecar does not see: copy it there")
}

/// Counts what [`save`] saves.
pub fn count(root: &Path) -> Result<MessageCounts, StoreError> {
    let mut counts = MessageCounts::default();
    for name in mailboxes(root)? {
        for group in message_groups(&list_files(&root.join(&name))?) {
            if is_too_long(group) {
                counts.too_long += 1;
            } else {
                counts.messages += usize::from(text_file(group).is_some());
            }
        }
    }
    Ok(counts)
}

/// Gives all files of all mailboxes to `visit`, whose errors end it.
pub fn save<E: From<StoreError>>(
    root: &Path,
    mut visit: impl FnMut(ExportedFile) -> Result<(), E>,
) -> Result<(), E> {
    for name in mailboxes(root)? {
        save_mailbox(root, &name, &mut visit)?;
    }
    Ok(())
}

fn save_mailbox<E: From<StoreError>>(
    root: &Path,
    name: &RawPath,
    visit: &mut impl FnMut(ExportedFile) -> Result<(), E>,
) -> Result<(), E> {
    let folder = root.join(name);
    let (mut saved, mut numbers) = (BTreeSet::new(), BTreeMap::new());
    for _ in 0..MAX_RESCANS {
        let scanned = list_files(&folder)?;
        let mut found_new = false;
        for group in message_groups(&scanned) {
            // A message without a text file is being recorded or removed.
            let known = text_file(group).unwrap_or(&group[0]).state;
            let is_incomplete =
                group[0].relative_path.is_message_file() && text_file(group).is_none();
            if is_incomplete || is_too_long(group) || !saved.insert(known) {
                continue;
            }
            found_new = true;
            let Some(files) = open_group(&folder, group).map_err(store_error_at(&folder))? else {
                saved.remove(&known);
                continue;
            };
            let number = text_file(group).map(|text| {
                let next = numbers.entry(parent(&text.relative_path)).or_insert(0_u32);
                *next += 1;
                *next - 1
            });
            for (scanned, handle) in group.iter().zip(files) {
                let relative_path = match number {
                    Some(number) => scanned.relative_path.renumbered(number),
                    None => scanned.relative_path.clone(),
                };
                visit(ExportedFile {
                    path: Path::new(name.as_ref()).join(&relative_path),
                    handle,
                    bytes: scanned.state.bytes,
                    modified: Duration::from_nanos(scanned.state.modified_ns),
                })?;
            }
        }
        if !found_new {
            break;
        }
    }
    Ok(())
}

/// The files of a message, or of a greeting in several formats, are beside each other.
pub(super) fn message_groups(scanned: &[ScannedFile]) -> impl Iterator<Item = &[ScannedFile]> {
    scanned
        .chunk_by(|one, next| one.relative_path.message_key() == next.relative_path.message_key())
}

pub(super) fn text_file(group: &[ScannedFile]) -> Option<&ScannedFile> {
    group
        .iter()
        .find(|file| file.relative_path.is_message_text())
}

fn is_too_long(group: &[ScannedFile]) -> bool {
    group.iter().any(|file| file.state.bytes > MAX_FILE_BYTES)
}

pub(super) fn parent(relative_path: &RawPath) -> PathBuf {
    let parent = relative_path.as_ref().parent();
    parent.unwrap_or(Path::new("")).to_owned()
}

/// Opens a group of files; `None` if any has changed since the scan.
fn open_group(mailbox: &Path, group: &[ScannedFile]) -> io::Result<Option<Vec<DiskFile>>> {
    let lock = mailbox
        .join(parent(&group[0].relative_path))
        .join(LOCK_FILE);
    for _ in 0..MAX_LOCK_POLLS {
        if fs::symlink_metadata(&lock).is_err() {
            break;
        }
        std::thread::sleep(LOCK_POLL_INTERVAL);
    }
    let mut files = Vec::with_capacity(group.len());
    for scanned in group {
        match open(&mailbox.join(&scanned.relative_path)) {
            Ok(handle) if FileVersion::of(&handle.metadata()?) == scanned.state => {
                files.push(handle);
            }
            Ok(_) => return Ok(None),
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
            Err(error) => return Err(error),
        }
    }
    Ok(Some(files))
}
