//! Puts messages into a mailbox, for replication and for restores. Which messages, is not decided here.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};

use pbx_support::fs;

use super::apply::{finish_file, move_file};
use super::item::VoicemailMessage;
use super::layout::{Folder, Layout};
use super::mailbox::{message_paths, parse_name};
use crate::disk::{DiskError, io_error_at};
use crate::voicemail::lock::FolderLock;

/// Asterisk's highest message number.
pub const MAX_NUMBER: u32 = 9999;

/// Some folders of one mailbox. Their locks are held until it is dropped.
#[derive(Debug)]
pub struct MailboxWriter {
    root: PathBuf,
    mailbox: PathBuf,
    next_numbers: BTreeMap<PathBuf, u32>,
    _locks: Vec<FolderLock>,
}

impl MailboxWriter {
    /// Makes the `folders` of `mailbox`; with `locks` it takes Asterisk's lock on each.
    pub fn open(
        layout: &Layout,
        mailbox: &Folder,
        folders: &[Folder],
        locks: bool,
    ) -> Result<Self, DiskError> {
        let (mut held, mut next_numbers) = (Vec::new(), BTreeMap::new());
        for folder in folders {
            let path = layout.enter(folder, true)?;
            let failed = io_error_at(&path);
            if locks {
                held.push(FolderLock::acquire(&path).map_err(&failed)?);
            }
            let mut next = 0;
            for entry in fs::read_dir(&path).map_err(&failed)? {
                let name = entry.map_err(&failed)?.file_name();
                next = parse_name(&name).map_or(next, |(number, _)| next.max(number + 1));
            }
            next_numbers.insert(path, next);
        }
        Ok(Self {
            root: layout.roots[mailbox.root].path.clone(),
            mailbox: layout.path(mailbox),
            next_numbers,
            _locks: held,
        })
    }

    /// Moves `sources` to the files of `message`, in their order, and tells `touch` each of these. Without a `number` the message is appended to its folder.
    pub fn put(
        &mut self,
        message: &VoicemailMessage,
        number: Option<u32>,
        sources: &[PathBuf],
        mut touch: impl FnMut(&Path),
    ) -> Result<(), DiskError> {
        let number = number.map_or_else(|| self.next_number(message), Ok)?;
        let targets = message_paths(message, number)
            .into_iter()
            .zip(&message.files);
        for (from, (to, (_, stamp))) in sources.iter().zip(targets) {
            let to = self.mailbox.join(to);
            touch(&to);
            let moved = move_file(from, &to).and_then(|()| finish_file(&self.root, &to, *stamp));
            moved.map_err(io_error_at(&to))?;
        }
        Ok(())
    }

    fn next_number(&mut self, message: &VoicemailMessage) -> Result<u32, DiskError> {
        let folder = self.mailbox.join(OsStr::from_bytes(&message.folder));
        let next = self.next_numbers.entry(folder.clone()).or_default();
        if *next > MAX_NUMBER {
            return Err(DiskError::FolderFull(folder));
        }
        *next += 1;
        Ok(*next - 1)
    }
}
