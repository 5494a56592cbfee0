//! Saves mailboxes to an archive, on any node.
//!
//! Asterisk goes on meanwhile: it renumbers messages after a deletion, and moves them between folders. So all files of a message are opened
//! before any is read, which holds them together, each message gets a number of the archive's own, and a mailbox is rescanned until
//! there is nothing in it that was not saved.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::Metadata;
use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use pbx_crds::copied_folders::VOICEMAIL;
use pbx_replication::for_backups::{
    Folder, LOCK_FILE, Layout, LinkKind, MAILBOX_DEPTH, RawPath, audio_on_disk, is_reserved,
    is_temporary, message_groups, modified_ns,
};
use pbx_support::fs;
use rustix::fs::{Access, access};

use crate::entry::{DANGLING_LINK, Entry, EntryBody, why_unreadable};
use crate::folder_export::set_aside;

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

/// Gives all files and links of voicemail to `visit`, whose errors end it, and what cannot be saved.
pub fn save<E>(root: &Path, mut visit: impl FnMut(Entry) -> Result<(), E>) -> Result<(), E> {
    if root.is_symlink() && !root.exists() {
        return visit(Entry::left_out(VOICEMAIL.into(), DANGLING_LINK));
    }
    let sign = audio_on_disk_sign(root);
    let keeps_numbers = sign.is_some();
    sign.map_or(Ok(()), &mut visit)?;
    save_folder(
        &Layout::voicemail_at(root.to_owned()),
        &Folder::root(0),
        keeps_numbers,
        &mut visit,
    )
}

/// The number of mailboxes that have a folder.
pub fn count_mailboxes(root: &Path) -> usize {
    let folders_in = |folder: &Path| {
        let entries = entries(root, folder, &mut Vec::new()).into_iter();
        entries
            .map(|(path, _)| path)
            .filter(|it| root.join(it).is_dir())
    };
    let contexts = folders_in(Path::new(""));
    contexts.map(|context| folders_in(&context).count()).sum()
}

/// The folder of voicemail, a context or a mailbox.
fn save_folder<E>(
    layout: &Layout,
    folder: &Folder,
    keeps_numbers: bool,
    visit: &mut impl FnMut(Entry) -> Result<(), E>,
) -> Result<(), E> {
    let root = &layout.roots[folder.root].path;
    if folder.depth() == MAILBOX_DEPTH {
        let export = MailboxExport {
            root: root.clone(),
            keeps_numbers,
            ..MailboxExport::default()
        };
        return export.save(&folder.relative, visit);
    }
    let mut left_out = Vec::new();
    for (relative, metadata) in entries(root, &folder.relative, &mut left_out) {
        let entry = Folder {
            relative,
            ..*folder
        };
        let (path, name) = (layout.path(&entry), layout.name(&entry));
        let link = fs::read_link(&path)
            .ok()
            .map(|target| layout.link_kind(&entry, &target));
        if metadata.is_dir() || link == Some(LinkKind::Folder) {
            save_folder(layout, &entry, keeps_numbers, visit)?;
        } else if link == Some(LinkKind::UnreachableFolder) {
            let error = fs::metadata(&path)
                .err()
                .filter(|error| error.kind() != ErrorKind::NotFound);
            left_out.push(Entry::left_out(
                name,
                error.as_ref().map_or(DANGLING_LINK.into(), why_unreadable),
            ));
        } else {
            Entry::open(&path, name).map_or(Ok(()), &mut *visit)?;
        }
    }
    left_out.into_iter().try_for_each(visit)
}

fn seen_as(relative: impl AsRef<Path>) -> PathBuf {
    Path::new(VOICEMAIL).join(relative)
}

/// What `folder` below `root` holds, in order, but for temporary files and the sidecar's own; nothing if it is not there.
fn entries(root: &Path, folder: &Path, left_out: &mut Vec<Entry>) -> Vec<(PathBuf, Metadata)> {
    let unreadable = |path: &Path, error: io::Error| {
        (error.kind() != ErrorKind::NotFound)
            .then(|| Entry::left_out(seen_as(path), why_unreadable(&error)))
    };
    let listed = fs::read_dir(root.join(folder)).and_then(Iterator::collect::<io::Result<Vec<_>>>);
    let mut listed = listed
        .map_err(|error| left_out.extend(unreadable(folder, error)))
        .unwrap_or_default();
    listed.sort_by_cached_key(fs::DirEntry::file_name);
    let mut entries = Vec::new();
    for entry in listed {
        let (name, path) = (entry.file_name(), folder.join(entry.file_name()));
        match entry.metadata() {
            _ if is_reserved(&name) || is_temporary(&name) => {
                left_out.extend(set_aside(seen_as(path)));
            }
            Ok(metadata) => entries.push((path, metadata)),
            Err(error) => left_out.extend(unreadable(&path, error)),
        }
    }
    entries
}

/// Inode, length and time: they stay when Asterisk renumbers a message.
type FileVersion = [u64; 3];

fn version(metadata: &Metadata) -> FileVersion {
    [metadata.ino(), metadata.len(), modified_ns(metadata)]
}

#[derive(Default)]
struct MailboxExport {
    /// The folder of voicemail. The other paths are below it.
    root: PathBuf,
    /// The numbers are those of rows in a database.
    keeps_numbers: bool,
    /// Each message and greeting, with a count that tells apart those that are hard links of each other.
    saved: BTreeSet<(Vec<FileVersion>, usize, Option<PathBuf>)>,
    /// The next number of each folder of messages.
    numbers: BTreeMap<PathBuf, u32>,
    stale_locks: BTreeSet<PathBuf>,
}

impl MailboxExport {
    fn save<E>(
        mut self,
        mailbox: &Path,
        visit: &mut impl FnMut(Entry) -> Result<(), E>,
    ) -> Result<(), E> {
        for _ in 0..MAX_RESCANS {
            let (files, left_out) = self.list(mailbox);
            let (mut counts, mut found_new) = (BTreeMap::new(), false);
            for group in message_groups(&files, |(path, _)| path) {
                // A message without a text file is being recorded or removed.
                let is_incomplete = !self.keeps_numbers
                    && group[0].0.is_message_file()
                    && !group.iter().any(|(path, _)| path.is_message_text());
                let versions: Vec<FileVersion> =
                    group.iter().map(|(_, version)| *version).collect();
                let count = counts.entry(versions.clone()).or_insert(0);
                *count += 1;
                // Audio that has got another number meanwhile is saved under that too: of one name the last counts.
                let name = self.keeps_numbers.then(|| group[0].0.as_ref().to_owned());
                let id = (versions, *count, name);
                if is_incomplete || self.saved.contains(&id) {
                    continue;
                }
                found_new = true;
                if let Some(entries) = self.open_group(group) {
                    self.saved.insert(id);
                    entries.into_iter().try_for_each(&mut *visit)?;
                }
            }
            if !found_new {
                return left_out.into_iter().try_for_each(visit);
            }
        }
        let why = "it kept changing while it was saved, and may lack its newest messages";
        visit(Entry::left_out(seen_as(mailbox), why))
    }

    /// The files of a mailbox, and what cannot be listed. Unlike replication's listing, one unreadable message does not fail it.
    fn list(&self, mailbox: &Path) -> (Vec<(RawPath, FileVersion)>, Vec<Entry>) {
        let (mut files, mut left_out, mut folders) =
            (Vec::new(), Vec::new(), vec![mailbox.to_owned()]);
        while let Some(folder) = folders.pop() {
            for (path, metadata) in entries(&self.root, &folder, &mut left_out) {
                if metadata.is_dir() {
                    folders.push(path);
                } else {
                    files.push((path.into(), version(&metadata)));
                }
            }
        }
        (files, left_out)
    }

    /// Opens the files of a message or greeting, or says why it is left out as a whole; `None` if any has changed since the scan.
    fn open_group(&mut self, group: &[(RawPath, FileVersion)]) -> Option<Vec<Entry>> {
        let folder = group[0].0.as_ref().parent()?;
        self.wait_for_lock(folder);
        let mut entries = Vec::with_capacity(group.len());
        for (path, scanned) in group {
            let entry = Entry::open(&self.root.join(path), seen_as(path))?;
            match &entry.body {
                EntryBody::LeftOut(_) | EntryBody::SetAside => return Some(vec![entry]),
                EntryBody::File(_, metadata) if version(metadata) != *scanned => return None,
                EntryBody::File(..) | EntryBody::Link(_) => entries.push(entry),
            }
        }
        if group[0].0.is_message_file() && !self.keeps_numbers {
            let next = self.numbers.entry(folder.to_owned()).or_default();
            for (entry, (path, _)) in entries.iter_mut().zip(group) {
                entry.path = seen_as(path.renumbered(*next));
            }
            *next += 1;
        }
        Some(entries)
    }

    fn wait_for_lock(&mut self, folder: &Path) {
        let lock = self.root.join(folder).join(LOCK_FILE);
        for _ in 0..MAX_LOCK_POLLS {
            if self.stale_locks.contains(&lock) || fs::symlink_metadata(&lock).is_err() {
                return;
            }
            std::thread::sleep(LOCK_POLL_INTERVAL);
        }
        self.stale_locks.insert(lock);
    }
}

/// The sign that the folder has only the audio of messages, if it is set.
pub fn audio_on_disk_sign(root: &Path) -> Option<Entry> {
    let entry = || {
        Entry::open(
            &root.join(audio_on_disk::SIGN),
            Path::new(VOICEMAIL).join(audio_on_disk::SIGN),
        )
    };
    audio_on_disk::is_set(root).then(entry).flatten()
}
