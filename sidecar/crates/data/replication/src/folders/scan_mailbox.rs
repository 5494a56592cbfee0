//! Compares the messages of a mailbox with the index.

use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use pbx_guard::writers::has_writer;
use pbx_support::fs;

use super::item::{FileItem, Stamp};
use super::layout::{Folder, Leaf};
use super::mailbox::{FoundMessage, Identified, Listing, message_paths};
use super::scan::{ScanError, check_limit, is_gone};
use super::schedule::Task;
use super::store::FolderStore;
use crate::disk::{io_error_at, open};
use crate::rules::{Entry, Index, Key, Origin};
use crate::voicemail::lock::FolderLock;

impl FolderStore {
    fn list_mailbox(
        &self,
        index: &Index<FileItem>,
        mailbox: &Folder,
    ) -> Result<Listing, ScanError> {
        let mut listing = match self.layout.enter(mailbox, false) {
            Err(error) if is_gone(&error) => {
                self.check_link(mailbox).map(|()| Listing::default())?
            }
            path => Listing::read(&path?)?,
        };
        listing
            .messages
            .retain(|found| self.is_message(index, mailbox, found));
        Ok(listing)
    }

    pub(super) fn scan_mailbox(
        &mut self,
        index: &mut Index<FileItem>,
        mailbox: &Folder,
        origin: Origin,
    ) -> Result<(), ScanError> {
        let path = self.layout.path(mailbox);
        let read = || self.list_mailbox(index, mailbox);
        let listing = read()?;
        for lock in &listing.locks {
            self.stale_locks.remove_if_stale(lock);
        }
        let (identified, prefix) = (
            listing.identify(&self.layout, mailbox, index),
            self.layout.key(mailbox, Leaf::Message(b"")),
        );
        let present: BTreeSet<&Key> = identified.iter().map(|one| &one.key).collect();
        let stored = index
            .with_prefix(&prefix)
            .filter(|(key, entry)| entry.stored().is_some() && !present.contains(key));
        let gone: Vec<Key> = stored.map(|(key, _)| key.clone()).collect();
        // A draining Asterisk's order is of no account: it would be argued with the active's for ever.
        let keeps_order = index.is_active() || origin < Origin::Service;
        let found = ranked(&identified, index, keeps_order);
        let is_changed = |(one, item): &(&Identified, FileItem)| {
            index.get(&one.key).and_then(Entry::stored) != Some(item)
        };
        let changed: Vec<_> = identified.iter().zip(found).filter(is_changed).collect();
        if !listing.locks.is_empty() {
            return Err(ScanError::Unsettled);
        }
        // An unreadable message is reported below, and keeps no other from being replicated.
        let alike = listing.alike(&path).unwrap_or_default();
        if changed.is_empty() && gone.is_empty() && alike.is_empty() {
            return Ok(());
        }
        // Asterisk renames the files of a message one after the other.
        if read()? != listing {
            return Err(ScanError::Unsettled);
        }
        let origin = self.checked_origin(index, mailbox.root, origin);
        let (task, mut result) = (Task::Mailbox(mailbox.clone()), Ok(()));
        let torn: Vec<_> = changed.iter().map(|(one, _)| *one).collect();
        if !origin.is_reset() && finish_renumbering(&path, &listing, &torn, index)? {
            self.schedule.push(task);
            return Err(ScanError::Unsettled);
        }
        for messages in alike {
            let same_text = self.layout.key(mailbox, Leaf::Message(&messages[0].hash));
            let has_version = index
                .with_prefix(&same_text)
                .any(|(_, entry)| entry.item.has_version());
            if origin < Origin::Unwatched && has_version {
                continue;
            }
            result = give_own_times(&path, &listing, &messages);
            if result.is_ok() {
                self.schedule.push(task);
                return Err(ScanError::Unsettled);
            }
        }
        for (one, item) in changed {
            let Some(origin) = self.origin_of(index, &task, (&one.key, Some(&item)), origin) else {
                continue;
            };
            let paths: Vec<_> = one
                .found
                .paths()
                .iter()
                .map(|file| path.join(file))
                .collect();
            match check_limit(index, &one.key, &path)
                .and_then(|()| paths.iter().try_for_each(|path| check_closed(path)))
            {
                Ok(()) => {
                    for path in &paths {
                        self.touch(mailbox.root, path);
                    }
                    index.observe(&one.key, Some(item), origin);
                }
                Err(error) => result = Err(error),
            }
        }
        self.observe_gone(index, mailbox, &gone, origin);
        if result.is_err() {
            // The other messages are known now, and one that stays unreadable must not undo their deletions.
            self.schedule.retry(task, origin.max(self.schedule.present));
        }
        result
    }

    /// Takes in that these messages are no longer in the mailbox.
    fn observe_gone(
        &mut self,
        index: &mut Index<FileItem>,
        mailbox: &Folder,
        gone: &[Key],
        origin: Origin,
    ) {
        let is_first_scan = !gone.is_empty()
            && matches!(origin, Origin::Damage | Origin::Unwatched)
            && self.is_writing_now()
            && self.is_watched(mailbox.root);
        if is_first_scan {
            // The listing may be seconds younger than the events that were read.
            self.read_events(index);
        }
        let task = Task::Mailbox(mailbox.clone());
        for key in gone {
            let Some(mut origin) = self.origin_of(index, &task, (key, None), origin) else {
                continue;
            };
            let stored = index.get(key).and_then(Entry::stored);
            let name = stored.and_then(FileItem::message_folder);
            let folder = mailbox.join(name.unwrap_or_default());
            if is_first_scan && self.removals.is_by_asterisk(&folder) {
                origin = Origin::Service;
            }
            self.touch(mailbox.root, &self.layout.path(&folder));
            index.observe(key, None, origin);
        }
    }
}

/// Asterisk renumbers a message by renaming its audio and then its text, also over a deleted message (`close_mailbox`). If it is killed in between,
/// the text without audio would replace the peers' copies. Returns whether one of the `changed` messages was in that state.
fn finish_renumbering(
    mailbox: &Path,
    listing: &Listing,
    changed: &[&Identified],
    index: &Index<FileItem>,
) -> Result<bool, ScanError> {
    let known_files = |one: &Identified| Some(&index.get(&one.key)?.stored()?.message()?.files);
    let new_number = |one: &Identified| {
        let own = &one.found.message;
        let mut known = known_files(one)?.iter();
        let audio = known.find(|(suffix, _)| own.files.iter().all(|(it, _)| it != suffix))?;
        let overwritten = changed
            .iter()
            .filter(|other| known_files(other).is_some_and(|files| !files.contains(audio)));
        let mut places = listing
            .orphans
            .iter()
            .chain(overwritten.map(|other| &other.found));
        let place = places
            .find(|it| it.message.folder == own.folder && it.message.files.contains(audio))?;
        Some(place.number)
    };
    let Some((found, number)) = changed
        .iter()
        .find_map(|one| Some((&one.found, new_number(one)?)))
    else {
        return Ok(false);
    };
    let folder = mailbox.join(OsStr::from_bytes(&found.message.folder));
    let _lock = FolderLock::acquire(&folder).map_err(io_error_at(&folder))?;
    // Asterisk closes gaps whenever it opens a folder, and may have done so since the listing.
    let is_in_place = |(file, (_, stamp)): (&PathBuf, &(_, Stamp))| {
        fs::symlink_metadata(mailbox.join(file)).is_ok_and(|it| Stamp::of(&it) == *stamp)
    };
    let paths = found.paths();
    if !paths.iter().zip(&found.message.files).all(is_in_place) {
        return Err(ScanError::Unsettled);
    }
    for (from, to) in paths.iter().zip(message_paths(&found.message, number)) {
        let from = mailbox.join(from);
        fs::rename(&from, mailbox.join(to)).map_err(io_error_at(&from))?;
    }
    tracing::warn!(mailbox = %mailbox.display(), number, "finished the interrupted renumbering of a message");
    Ok(true)
}

/// Gives each of these messages a time that no other with its text has. Indexes and peers of every release then tell them apart.
fn give_own_times(
    mailbox: &Path,
    listing: &Listing,
    messages: &[&FoundMessage],
) -> Result<(), ScanError> {
    let same_text = listing
        .messages
        .iter()
        .filter(|found| found.hash == messages[0].hash);
    let latest = same_text.filter_map(|found| found.item().modified()).max();
    let mut time = latest.unwrap_or(SystemTime::UNIX_EPOCH);
    let mut files = messages.iter().flat_map(|found| found.paths());
    files.try_for_each(|file| check_closed(&mailbox.join(file)))?;
    for found in messages {
        // Some file systems keep whole seconds.
        time += Duration::from_secs(1);
        for path in found.paths().iter().map(|file| mailbox.join(file)) {
            let set = open(&path).and_then(|file| {
                file.set_modified(time)?;
                Ok(file.metadata()?.modified()? > latest.unwrap_or(time))
            });
            if !set.unwrap_or_default() {
                return Err(ScanError::Skipped(format!(
                    "{} has the text, size and time of another message, so other nodes may get the wrong audio: touch it",
                    path.display()
                )));
            }
        }
    }
    Ok(())
}

/// The messages as items. A new one gets the next rank of its folder; with `keeps_order`, so does one whose known rank does not fit its number.
fn ranked(identified: &[Identified], index: &Index<FileItem>, keeps_order: bool) -> Vec<FileItem> {
    let mut items = Vec::with_capacity(identified.len());
    for folder in
        identified.chunk_by(|one, next| one.found.message.folder == next.found.message.folder)
    {
        let mut last: Option<(u32, &Key)> = None;
        for one in folder {
            // On a standby two messages have one rank until both changes have arrived.
            let follows = |rank: &u32| {
                last.is_none_or(|last| {
                    *rank > last.0 || !index.is_active() && (*rank, &one.key) > last
                })
            };
            let rank = one.rank.filter(|rank| !keeps_order || follows(rank));
            let rank = rank.unwrap_or_else(|| last.map_or(0, |(last, _)| last.saturating_add(1)));
            last = last.max(Some((rank, &one.key)));
            let mut found = one.found.clone();
            found.message.rank = rank;
            let known = index.get(&one.key);
            let known = [known.and_then(Entry::stored), known.and_then(Entry::wanted)];
            items.push(found.item().unrounded(known.into_iter().flatten()));
        }
    }
    items
}

/// Fails if a file of a message is unreadable or still being written.
fn check_closed(path: &Path) -> Result<(), ScanError> {
    match has_writer(&open(path).map_err(io_error_at(path))?) {
        Some(true) => Err(ScanError::Unsettled),
        _ => Ok(()),
    }
}
