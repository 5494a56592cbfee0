//! Whether `msg0000.wav` is part of a message or [an ordinary file](crate::voicemail::audio_on_disk).
//!
//! A node whose Asterisk writes goes by its configuration. Any other goes by the index, since a standby runs a new configuration before the active does.

use std::ffi::OsStr;

use pbx_asterisk_config::MessageStorage;
use pbx_support::fs;

use super::item::FileItem;
use super::layout::{Folder, Layout, Leaf};
use super::mailbox::{FoundMessage, parse_name};
use super::schedule::Task;
use super::store::FolderStore;
use crate::rules::{Entry, Index};
use crate::voicemail::audio_on_disk;

#[derive(Debug)]
pub struct PlainMessages {
    /// Whether audio is kept without texts; `None` until that is known.
    is_on_disk: Option<bool>,
    /// The same while this node's Asterisk writes.
    are_plain: Option<bool>,
}

impl PlainMessages {
    pub fn new(layout: &Layout) -> Self {
        let is_set = layout.is_voicemail && audio_on_disk::is_set(&layout.roots[0].path);
        Self {
            is_on_disk: is_set.then_some(true),
            are_plain: None,
        }
    }
}

impl FolderStore {
    pub(super) fn follow_storage(&mut self, storage: Option<MessageStorage>, is_writing: bool) {
        if !self.layout.is_voicemail {
            return;
        }
        if let Some(storage) = storage {
            self.set_audio_on_disk(match storage {
                MessageStorage::Files => false,
                MessageStorage::AudioOnDisk => true,
                // Asterisk moves earlier audio into the database only when it is played.
                MessageStorage::Database => self.plain_messages.is_on_disk == Some(true),
            });
        }
        let state = &mut self.plain_messages;
        let are_plain = state.is_on_disk.filter(|_| is_writing);
        let before = std::mem::replace(&mut state.are_plain, are_plain);
        if before != are_plain && is_writing && [before, are_plain].contains(&Some(true)) {
            self.schedule.push(Task::Folder(Folder::root(0)));
        }
    }

    pub(super) fn set_audio_on_disk(&mut self, is_on_disk: bool) {
        let before = self.plain_messages.is_on_disk.replace(is_on_disk);
        if is_on_disk || before == Some(true) {
            audio_on_disk::set(&self.layout.roots[0].path, is_on_disk);
        }
    }

    /// A standby without an Asterisk learns the storage from the items that it gets.
    pub(super) fn on_arrival(&mut self, folder: &Folder, leaf: Leaf<'_>) {
        match leaf {
            _ if !self.layout.is_voicemail || self.message_storage().is_some() => {}
            Leaf::Message(_) => self.set_audio_on_disk(false),
            Leaf::File(name) if self.message_number(folder, name).is_some() => {
                self.set_audio_on_disk(true);
            }
            Leaf::File(_) => {}
        }
    }

    fn message_number(&self, folder: &Folder, name: &OsStr) -> Option<u32> {
        let (number, _) = parse_name(name)?;
        self.mailbox_of(folder).map(|_| number)
    }

    /// Whether a file is left to the scan of its mailbox.
    pub(super) fn is_of_message(
        &self,
        index: &Index<FileItem>,
        folder: &Folder,
        name: &OsStr,
    ) -> bool {
        let Some(number) = self.message_number(folder, name) else {
            return false;
        };
        let known = |name: &OsStr| index.get(&self.layout.key(folder, Leaf::File(name)));
        // A message has taken the place of a deleted file.
        let has_new_text = || {
            let text = format!("msg{number:04}.txt");
            known(text.as_ref()).and_then(Entry::stored).is_none()
                && fs::symlink_metadata(self.layout.path(&folder.join(text))).is_ok()
        };
        let is_known = |entry: &Entry<FileItem>| {
            entry.wanted().is_some() || entry.stored().is_some() && !has_new_text()
        };
        let are_plain = self.plain_messages.are_plain;
        !are_plain.unwrap_or_else(|| known(name).is_some_and(is_known))
    }

    /// Whether none of its files is an ordinary one.
    pub(super) fn is_message(
        &self,
        index: &Index<FileItem>,
        mailbox: &Folder,
        found: &FoundMessage,
    ) -> bool {
        found.paths().iter().all(|path| {
            let folder = mailbox.join(path.parent().unwrap_or(path));
            self.is_of_message(index, &folder, path.file_name().unwrap_or_default())
        })
    }
}
