//! Saves mailboxes to an archive, on any node.
//!
//! Asterisk goes on meanwhile: it renumbers messages after a deletion, and moves them between folders. So all files of a message are opened
//! before any is read, which holds them together, each message gets a number of the archive's own, and a mailbox is rescanned until
//! there is nothing in it that was not saved.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::time::Duration;

use pbx_crds::copied_folders::VOICEMAIL;
use pbx_support::fs;
use rustix::fs::{Access, access};

use super::folder::{
    FileVersion, MAX_FILE_BYTES, ScannedFile, list_files, mailboxes, message_groups, parent,
    text_file,
};
use super::lock::LOCK_FILE;
use crate::backup::entry::{Entry, EntryBody};
use crate::backup::folders::set_aside;

/// Limit on rescans of a mailbox whose owner keeps deleting messages.
const MAX_RESCANS: usize = 10;
/// Asterisk holds a lock for some milliseconds. One that a dead Asterisk left is passed over.
const MAX_LOCK_POLLS: u32 = 50;
const LOCK_POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Why the sidecar cannot see Asterisk's voicemail folder, with the remedy; `None` if it can.
pub fn why_inaccessible(root: &Path) -> Option<&'static str> {
    if !root.parent().is_some_and(Path::is_dir) {
        return Some(
            "this sidecar may not read /var/spool/asterisk (network.mode: Host without a volume for each node): copy it by kubectl cp -c asterisk",
        );
    }
    // Where Asterisk's container has a volume of its own, the folder under it belongs to root, who never writes to it.
    let is_empty = fs::read_dir(root).is_ok_and(|mut entries| entries.next().is_none());
    let is_covered = is_empty && access(root, Access::WRITE_OK).is_err();
    is_covered
        .then_some("it is on a volume of yours, which this sidecar does not see: copy it there")
}

/// Gives all files and links of all mailboxes to `visit`, whose errors end it, and what cannot be saved.
pub fn save<E>(root: &Path, mut visit: impl FnMut(Entry) -> Result<(), E>) -> Result<(), E> {
    let (found, seen_as) = (mailboxes(root), Path::new(VOICEMAIL));
    for (path, why) in found.left_out {
        visit(Entry::left_out(seen_as.join(path), why))?;
    }
    for alias in found.aliases {
        Entry::open(&root.join(&alias), seen_as.join(&alias)).map_or(Ok(()), &mut visit)?;
    }
    for entry in fs::read_dir(root).into_iter().flatten().flatten() {
        set_aside(seen_as.join(entry.file_name())).map_or(Ok(()), &mut visit)?;
    }
    for name in found.names {
        let mailbox = MailboxExport {
            folder: root.join(&name),
            seen_as: seen_as.join(&name),
            ..MailboxExport::default()
        };
        mailbox.save(&mut visit)?;
    }
    Ok(())
}

#[derive(Default)]
struct MailboxExport {
    folder: PathBuf,
    seen_as: PathBuf,
    saved: BTreeSet<Vec<FileVersion>>,
    /// The next number of each folder of messages.
    numbers: BTreeMap<PathBuf, u32>,
    stale_locks: BTreeSet<PathBuf>,
}

impl MailboxExport {
    fn save<E>(mut self, visit: &mut impl FnMut(Entry) -> Result<(), E>) -> Result<(), E> {
        for _ in 0..MAX_RESCANS {
            let listing = list_files(&self.folder);
            let mut found_new = false;
            for group in message_groups(&listing.files) {
                // A message without a text file is being recorded or removed.
                let is_incomplete =
                    group[0].relative_path.is_message_file() && text_file(group).is_none();
                let versions: Vec<FileVersion> = group.iter().map(|file| file.state).collect();
                if is_incomplete || self.saved.contains(&versions) {
                    continue;
                }
                found_new = true;
                if let Some(entries) = self.open_group(group) {
                    self.saved.insert(versions);
                    entries.into_iter().try_for_each(&mut *visit)?;
                }
            }
            if !found_new {
                let left_out = |(path, why)| visit(Entry::left_out(self.seen_as.join(path), why));
                return listing.left_out.into_iter().try_for_each(left_out);
            }
        }
        let why = "it kept changing while it was saved, and may lack its newest messages";
        visit(Entry::left_out(self.seen_as, why))
    }

    /// Opens the files of a message or greeting, or says why it is left out as a whole; `None` if any has changed since the scan.
    fn open_group(&mut self, group: &[ScannedFile]) -> Option<Vec<Entry>> {
        let folder = parent(&group[0].relative_path);
        self.wait_for_lock(&folder);
        let mut entries = Vec::with_capacity(group.len());
        for scanned in group {
            let path = self.seen_as.join(&scanned.relative_path);
            if scanned.state.bytes > MAX_FILE_BYTES {
                let why = "it has more than 256 MiB: copy it by hand";
                return Some(vec![Entry::left_out(path, why)]);
            }
            let entry = Entry::open(&self.folder.join(&scanned.relative_path), path)?;
            match &entry.body {
                EntryBody::LeftOut(_) => return Some(vec![entry]),
                EntryBody::File(_, metadata) if FileVersion::of(metadata) != scanned.state => {
                    return None;
                }
                EntryBody::File(..) | EntryBody::Link(_) => entries.push(entry),
            }
        }
        if text_file(group).is_some() {
            let next = self.numbers.entry(folder).or_default();
            for (entry, scanned) in entries.iter_mut().zip(group) {
                entry.path = self.seen_as.join(scanned.relative_path.renumbered(*next));
            }
            *next += 1;
        }
        Some(entries)
    }

    fn wait_for_lock(&mut self, folder: &Path) {
        let lock = self.folder.join(folder).join(LOCK_FILE);
        for _ in 0..MAX_LOCK_POLLS {
            if self.stale_locks.contains(&lock) || fs::symlink_metadata(&lock).is_err() {
                return;
            }
            std::thread::sleep(LOCK_POLL_INTERVAL);
        }
        self.stale_locks.insert(lock);
    }
}
