//! Saves mailboxes to an archive, on any node.
//!
//! Asterisk goes on meanwhile: it renumbers messages after a deletion, and moves them between folders. So all files of a message are opened
//! before any is read, which holds them together, each message gets a number of the archive's own, and a mailbox is looked at again until
//! there is nothing in it that was not saved.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File as DiskFile};
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::time::{Duration, UNIX_EPOCH};

use rustix::fs::{Access, access};

use super::lock::LOCK;
use super::mailbox::MAX_FILE_BYTES;
use super::store::{Seen, State, StoreError, at, list, mailboxes};
use crate::disk::{DiskError, Place, is_anothers, open};

/// Limit on rescans of a mailbox whose owner keeps deleting messages.
const LOOKS: usize = 10;
/// Asterisk holds a lock for some milliseconds. One that a dead Asterisk left is passed over.
const LOCKED_LOOKS: u32 = 50;
const LOCKED_PAUSE: Duration = Duration::from_millis(20);

/// Counts taken before any file is read.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Census {
    /// Messages that are saved.
    pub messages: usize,
    /// Messages and greetings that are too long.
    pub too_long: usize,
}

/// A file to be saved: it is open, and stays as it is.
#[derive(Debug)]
pub struct Saved {
    /// Below the folder of voicemail.
    pub path: PathBuf,
    pub disk: DiskFile,
    pub bytes: u64,
    /// Modification time since the Unix epoch.
    pub modified: Duration,
}

/// Why the sidecar cannot see Asterisk's voicemail folder, with the remedy; `None` if it can.
pub fn why_unseen(root: &Path) -> Option<&'static str> {
    if is_anothers() || !root.parent().is_some_and(Path::is_dir) {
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
pub fn count(root: &Path) -> Result<Census, StoreError> {
    let mut census = Census::default();
    for name in mailboxes(root)? {
        for group in groups(&seen(&root.join(&name))?) {
            if is_too_long(group) {
                census.too_long += 1;
            } else {
                census.messages += usize::from(text_of(group).is_some());
            }
        }
    }
    Ok(census)
}

/// Gives all files of all mailboxes to `take`, whose errors end it.
pub fn save<E: From<StoreError>>(
    root: &Path,
    mut take: impl FnMut(Saved) -> Result<(), E>,
) -> Result<(), E> {
    for name in mailboxes(root)? {
        save_mailbox(root, &name, &mut take)?;
    }
    Ok(())
}

fn save_mailbox<E: From<StoreError>>(
    root: &Path,
    name: &Place,
    take: &mut impl FnMut(Saved) -> Result<(), E>,
) -> Result<(), E> {
    let folder = root.join(name);
    let (mut saved, mut numbers) = (BTreeSet::new(), BTreeMap::new());
    for _ in 0..LOOKS {
        let seen = seen(&folder)?;
        let mut is_any = false;
        for group in groups(&seen) {
            // A message without a text file is being recorded or removed.
            let known = text_of(group).unwrap_or(&group[0]).state;
            let is_part = group[0].place.is_of_message() && text_of(group).is_none();
            if is_part || is_too_long(group) || !saved.insert(known) {
                continue;
            }
            is_any = true;
            let Some(files) = open_together(&folder, group).map_err(at(&folder))? else {
                saved.remove(&known);
                continue;
            };
            let number = text_of(group).map(|text| {
                let next = numbers.entry(parent(&text.place)).or_insert(0_u32);
                *next += 1;
                *next - 1
            });
            for (seen, disk) in group.iter().zip(files) {
                let place = match number {
                    Some(number) => seen.place.renumbered(number),
                    None => seen.place.clone(),
                };
                take(Saved {
                    path: Path::new(name.as_ref()).join(&place),
                    disk,
                    bytes: seen.state.bytes,
                    modified: Duration::from_nanos(seen.state.modified_ns),
                })?;
            }
        }
        if !is_any {
            break;
        }
    }
    Ok(())
}

/// The files of a mailbox; one that is not there has none. Locks are left alone.
pub(super) fn seen(mailbox: &Path) -> Result<Vec<Seen>, StoreError> {
    match list(mailbox, UNIX_EPOCH) {
        Err(StoreError::Disk(DiskError::Failed { source, .. }))
            if source.kind() == ErrorKind::NotFound =>
        {
            Ok(Vec::new())
        }
        seen => seen,
    }
}

/// The files of a message, or of a greeting in several formats, are beside each other.
pub(super) fn groups(seen: &[Seen]) -> impl Iterator<Item = &[Seen]> {
    seen.chunk_by(|one, next| one.place.message() == next.place.message())
}

pub(super) fn text_of(group: &[Seen]) -> Option<&Seen> {
    group.iter().find(|file| file.place.is_message())
}

fn is_too_long(group: &[Seen]) -> bool {
    group.iter().any(|file| file.state.bytes > MAX_FILE_BYTES)
}

pub(super) fn parent(place: &Place) -> PathBuf {
    let parent = place.as_ref().parent();
    parent.unwrap_or(Path::new("")).to_owned()
}

/// Opens a group of files; `None` if any has changed since the scan.
fn open_together(mailbox: &Path, group: &[Seen]) -> io::Result<Option<Vec<DiskFile>>> {
    let lock = mailbox.join(parent(&group[0].place)).join(LOCK);
    for _ in 0..LOCKED_LOOKS {
        if fs::symlink_metadata(&lock).is_err() {
            break;
        }
        std::thread::sleep(LOCKED_PAUSE);
    }
    let mut files = Vec::with_capacity(group.len());
    for seen in group {
        match open(&mailbox.join(&seen.place)) {
            Ok(disk) if State::of(&disk.metadata()?) == seen.state => files.push(disk),
            Ok(_) => return Ok(None),
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
            Err(error) => return Err(error),
        }
    }
    Ok(Some(files))
}
