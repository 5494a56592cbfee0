//! Tells Asterisk's deletions of messages from damage, by the events since the last complete scan. Pure.
//!
//! What is missing when a promoted node first reads a mailbox may have been removed on the standby, and must then be repaired. But on a slow disk Asterisk
//! has served for seconds by then. It removes and renames messages only under the lock of their folder (`close_mailbox`), which `rm` and `rsync` do not take.
//! The sidecar takes it too, and its index knows what it has removed.

use std::collections::BTreeSet;

use super::inotify::{Event, FileEvent};
use super::layout::{Folder, MAILBOX_DEPTH};
use super::mailbox::parse_name;
use crate::voicemail::lock::LOCK_FILE;
use crate::voicemail::names::is_temporary;

#[derive(Debug, Default)]
pub struct Removals {
    locked: BTreeSet<Folder>,
    /// The folders in which a file of a message has come or gone under the lock.
    edited: BTreeSet<Folder>,
    /// A message may have gone in another way, in any mailbox.
    may_be_damaged: bool,
}

impl Removals {
    pub fn on_event(&mut self, event: &Event) {
        match event {
            Event::File(folder, name, what) if name == LOCK_FILE => match what {
                FileEvent::Created => drop(self.locked.insert(folder.clone())),
                FileEvent::MovedOrDeleted => drop(self.locked.remove(folder)),
                FileEvent::Closed | FileEvent::Attributes => {}
            },
            Event::File(folder, name, FileEvent::MovedOrDeleted) => {
                let is_of_message = parse_name(name).is_some()
                    && !folder.relative.file_name().is_some_and(is_temporary);
                if is_of_message && self.locked.contains(folder) {
                    self.edited.insert(folder.clone());
                } else {
                    // A context or a mailbox may be a link.
                    self.may_be_damaged |= is_of_message || folder.depth() < MAILBOX_DEPTH;
                }
            }
            Event::FolderMoved(_) => self.may_be_damaged = true,
            Event::Overflow => self.on_gap(),
            Event::File(..) | Event::Folder(_) => {}
        }
    }

    /// There may have been changes without an event.
    pub fn on_gap(&mut self) {
        self.locked.clear();
        self.may_be_damaged = true;
    }

    /// Each mailbox has been read since its last event.
    pub fn on_scanned(&mut self) {
        self.edited.clear();
        self.may_be_damaged = false;
    }

    /// Whether a message that is missing from this folder was deleted by Asterisk.
    pub fn is_by_asterisk(&self, folder: &Folder) -> bool {
        !self.may_be_damaged && self.edited.contains(folder)
    }
}
