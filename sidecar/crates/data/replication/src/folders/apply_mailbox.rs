//! Writes pending messages into a mailbox.
//!
//! Where Asterisk serves, its own lock is taken, a message is appended to its folder, and none is renumbered: somebody may be listening to them. A standby
//! numbers each folder from 0 in the order of the ranks, as the active's Asterisk does.
//!
//! A standby may be promoted at any moment, and a number may then come to belong to another message. So it holds the lock too while it changes files, and
//! gives way after the present message. It reads without the lock, which can take longer than Asterisk waits for that.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt as _;
use std::path::PathBuf;

use pbx_support::fs;

use super::apply::{ApplyError, Change};
use super::item::FileItem;
use super::layout::Folder;
use super::mailbox::{FoundMessage, Identified, Listing, message_paths};
use super::mailbox_writer::{MAX_NUMBER, MailboxWriter};
use super::scan::ScanError;
use super::schedule::Task;
use super::store::FolderStore;
use crate::disk::{DiskError, io_error_at};
use crate::rules::Index;
use crate::voicemail::lock::FolderLock;
use crate::voicemail::mwi::MwiRefresh;

impl FolderStore {
    /// `changes` are in the order of their ranks.
    pub(super) fn write_mailbox(
        &mut self,
        index: &mut Index<FileItem>,
        mailbox: &Folder,
        changes: &[Change],
        is_writing: bool,
    ) {
        let items = changes
            .iter()
            .flat_map(|change| [change.entry.stored(), change.entry.wanted()]);
        let names: BTreeSet<&[u8]> = items
            .flatten()
            .filter_map(FileItem::message)
            .map(|message| &*message.folder)
            .collect();
        let folders: Vec<Folder> = names
            .iter()
            .map(|name| mailbox.join(OsStr::from_bytes(name)))
            .collect();
        let (mut writer, listing, locks) = match self.open_mailbox(mailbox, &folders, is_writing) {
            Ok(opened) => opened,
            Err(error) => {
                for change in changes {
                    let error = match &error {
                        ApplyError::Changed => ApplyError::Changed,
                        ApplyError::Failed(why) => ApplyError::Failed(why.clone()),
                    };
                    self.on_result(index, change, Err(error));
                }
                return;
            }
        };
        let identified = listing.identify(&self.layout, mailbox, index).into_iter();
        let present: BTreeMap<_, _> = identified.map(|one| (one.key, one.found)).collect();
        for (done, change) in changes.iter().enumerate() {
            if !is_writing && self.is_writing_now() {
                drop(locks);
                return self.write_mailbox(index, mailbox, &changes[done..], true);
            }
            let result = self.write_message(mailbox, change, present.get(&change.key), &mut writer);
            self.on_result(index, change, result);
        }
        drop(locks);
        if !is_writing {
            if let Err(error) = self.renumber(index, mailbox, &names) {
                tracing::debug!(%error, "cannot renumber a mailbox");
            }
            for folder in &folders {
                self.remove_empty(folder);
            }
        }
        self.schedule.push(Task::Mailbox(mailbox.clone()));
        if let Some(mwi) = &self.mwi {
            // A full queue has a request for all mailboxes as its last.
            let request = if mwi.capacity() > 1 {
                MwiRefresh::Mailbox(mailbox.relative.clone().into())
            } else {
                MwiRefresh::All
            };
            let _ = mwi.try_send(request);
        }
    }

    fn open_mailbox(
        &self,
        mailbox: &Folder,
        folders: &[Folder],
        is_writing: bool,
    ) -> Result<(MailboxWriter, Listing, Vec<FolderLock>), ApplyError> {
        let writer = MailboxWriter::open(&self.layout, mailbox, folders, is_writing)?;
        let listing = Listing::read(&self.layout.path(mailbox)).map_err(ScanError::from)?;
        let unlocked = folders.iter().filter(|_| !is_writing);
        let locks = lock_all(unlocked.map(|folder| self.layout.path(folder)))?;
        Ok((writer, listing, locks))
    }

    fn write_message(
        &mut self,
        mailbox: &Folder,
        change: &Change,
        found: Option<&FoundMessage>,
        writer: &mut MailboxWriter,
    ) -> Result<(), ApplyError> {
        let path = self.layout.path(mailbox);
        let is_as_scanned = match (found, change.entry.stored()) {
            (Some(found), Some(stored)) => {
                found.item().has_content_of(stored)
                    && stored
                        .message()
                        .is_some_and(|stored| stored.folder == found.message.folder)
            }
            (found, stored) => found.is_none() && stored.is_none(),
        };
        if !is_as_scanned {
            return Err(ApplyError::Changed);
        }
        let wanted = change.entry.wanted().and_then(FileItem::message);
        let present = found.map_or_default(FoundMessage::paths);
        for file in &present {
            self.touch(mailbox.root, &path.join(file));
        }
        let is_replaced = wanted.is_none() || !change.staged.is_empty();
        if found.is_some() && is_replaced {
            // The text goes first: Asterisk knows a message by it.
            let files: Vec<PathBuf> = present.iter().rev().cloned().collect();
            let reversed = Change {
                key: change.key.clone(),
                entry: change.entry.clone(),
                staged: change.staged.iter().rev().cloned().collect(),
            };
            self.clear_away(mailbox, &files, &reversed)?;
            for file in &files {
                let _ = fs::remove_file(path.join(file));
            }
        }
        let Some(wanted) = wanted else { return Ok(()) };
        let in_place = found.filter(|found| found.message.folder == wanted.folder);
        let number = in_place.map(|found| found.number);
        let sources = if is_replaced {
            change.staged.clone()
        } else {
            present.iter().map(|file| path.join(file)).collect()
        };
        Ok(writer.put(wanted, number, &sources, |to| self.touch(mailbox.root, to))?)
    }

    /// Numbers these folders of a standby's mailbox, until it is promoted. Asterisk closes the gaps that are left when it opens a folder.
    pub(super) fn renumber(
        &mut self,
        index: &Index<FileItem>,
        mailbox: &Folder,
        folders: &BTreeSet<&[u8]>,
    ) -> Result<(), DiskError> {
        let (path, name) = (self.layout.path(mailbox), self.layout.name(mailbox));
        let listing = Listing::read(&path)?;
        let _locks = lock_all(folders.iter().map(|it| path.join(OsStr::from_bytes(it))))?;
        // Their audio would become part of the message that gets their number.
        for orphan in listing
            .orphans
            .iter()
            .filter(|orphan| folders.contains(&*orphan.message.folder))
            .filter(|orphan| self.is_message(index, mailbox, orphan))
            .take_while(|_| !self.is_writing_now())
        {
            let files = orphan.paths().into_iter();
            self.trash.discard_files(
                &files
                    .map(|file| (path.join(&file), name.join(&file)))
                    .collect::<Vec<_>>(),
            )?;
        }
        let mut identified = listing.identify(&self.layout, mailbox, index);
        identified.retain(|one| folders.contains(&*one.found.message.folder));
        for folder in identified
            .chunk_by_mut(|one, next| one.found.message.folder == next.found.message.folder)
        {
            folder.sort_by_key(|one| (one.rank.unwrap_or(u32::MAX), one.key.clone()));
            let mut taken: BTreeMap<u32, usize> = folder
                .iter()
                .enumerate()
                .map(|(at, one)| (one.found.number, at))
                .collect();
            let count = u32::try_from(folder.len()).unwrap_or(u32::MAX);
            for (number, at) in (0..).zip(0..folder.len()) {
                if self.is_writing_now() {
                    return Ok(());
                }
                if let Some(other) = taken.get(&number).copied().filter(|other| *other != at) {
                    // It may stay there, and Asterisk would not find it at the highest number (`resequence_mailbox`).
                    let free = (count..=MAX_NUMBER).find(|free| !taken.contains_key(free));
                    self.rename_message(
                        mailbox,
                        &mut folder[other],
                        free.unwrap_or(MAX_NUMBER + 1),
                        &mut taken,
                        other,
                    )?;
                }
                if folder[at].found.number != number {
                    self.rename_message(mailbox, &mut folder[at], number, &mut taken, at)?;
                }
            }
        }
        Ok(())
    }

    fn rename_message(
        &mut self,
        mailbox: &Folder,
        one: &mut Identified,
        number: u32,
        taken: &mut BTreeMap<u32, usize>,
        at: usize,
    ) -> Result<(), DiskError> {
        let path = self.layout.path(mailbox);
        for (from, to) in one
            .found
            .paths()
            .iter()
            .zip(message_paths(&one.found.message, number))
        {
            fs::rename(path.join(from), path.join(&to)).map_err(io_error_at(&path.join(from)))?;
        }
        self.touch(
            mailbox.root,
            &path.join(OsStr::from_bytes(&one.found.message.folder)),
        );
        taken.remove(&std::mem::replace(&mut one.found.number, number));
        taken.insert(number, at);
        Ok(())
    }
}

fn lock_all(folders: impl Iterator<Item = PathBuf>) -> Result<Vec<FolderLock>, DiskError> {
    folders
        .map(|folder| FolderLock::acquire(&folder).map_err(io_error_at(&folder)))
        .collect()
}
