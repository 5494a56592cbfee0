//! Lists, restores and empties this node's trash. To be restored, the chosen items become an archive for the active.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};

use axum::body::Body;
use pbx_replication::for_backups::RawPath;
use pbx_replication::trash::{Item, Listing, Selection, Trash, TrashedFile};
use thiserror::Error;

use super::archive_writer::{ArchiveWriter, ChunkSender, Chunks};
use super::entry::{Entry, EntryBody};
use super::format::{Counts, KEYS, KeyLine, page_path};
use super::forward::{self, ForwardError};
use super::report::RestoreReport;
use super::save::KEY_BYTES_PER_FILE;
use super::voicemail::export::audio_on_disk_sign;
use super::{Backups, RestoreError, RestoreOptions, on_disk_thread};

/// Why the trash cannot be listed, restored or emptied.
#[derive(Debug, Error)]
pub enum TrashError {
    /// A voter has no trash.
    #[error("this server only votes, and holds no data: ask a standby")]
    VoteOnly,
    /// An I/O or permission error.
    #[error(
        "the trash cannot be read or emptied: give /var/spool/asterisk/pbx-ha-trash to the user of the sidecar"
    )]
    Unreadable(#[from] io::Error),
    /// The selection is empty.
    #[error(
        "this node's trash has nothing of that: see GET /v1/trash on each node. What is deleted on the active is kept by the standbys"
    )]
    NothingFound,
    /// A restore is a change at the active.
    #[error("no node is active: ask again when one is")]
    NoActive,
    /// The active refused the items, or did not answer.
    #[error(transparent)]
    Forward(#[from] ForwardError),
    /// This node refused them.
    #[error(transparent)]
    Restore(#[from] RestoreError),
}

impl Backups {
    /// The chosen items of this node's trash.
    pub async fn list_trash(&self, selection: Selection) -> Result<Listing, TrashError> {
        self.with_trash(move |trash| trash.list(&selection)).await
    }

    /// Removes everything from this node's trash.
    pub async fn empty_trash(&self) -> Result<(), TrashError> {
        self.with_trash(Trash::empty).await
    }

    /// Restores the chosen items at the active, which is in `active_seat`. They stay in the trash.
    pub async fn restore_trash(
        &self,
        selection: Selection,
        replaces: bool,
        active_seat: Option<usize>,
    ) -> Result<RestoreReport, TrashError> {
        let found = self.list_trash(selection.clone()).await?;
        if found.files + found.keys == 0 {
            return Err(TrashError::NothingFound);
        }
        drop(found);
        if self.is_active() {
            let archive = Body::from_stream(self.trash_archive(selection).into_stream());
            return Ok(self
                .restore(archive, RestoreOptions::replacing(replaces))
                .await?);
        }
        let seat = active_seat.filter(|seat| *seat != self.settings.seat);
        let seat = seat.ok_or(TrashError::NoActive)?;
        let _permit = self.try_begin_restore().ok_or(RestoreError::Busy)?;
        let archive = self.trash_archive(selection);
        Ok(forward::send(&self.dialer, seat, archive, replaces).await?)
    }

    async fn with_trash<T: Send + 'static>(
        &self,
        job: impl FnOnce(&Trash) -> io::Result<T> + Send + 'static,
    ) -> Result<T, TrashError> {
        if self.settings.is_vote_only {
            return Err(TrashError::VoteOnly);
        }
        let turn = self.trash_turn.clone().lock_owned().await;
        let trash = self.trash.clone();
        let done = on_disk_thread("trash", move || {
            let _turn = turn;
            job(&trash)
        });
        Ok(done.await.ok_or(RestoreError::ShuttingDown)??)
    }

    fn trash_archive(&self, selection: Selection) -> Chunks {
        let (sender, chunks) = ChunkSender::new();
        let manifest = self.manifest(Counts::default(), Vec::new());
        let (trash, voicemail) = (self.trash.clone(), self.voicemail_dir());
        tokio::spawn(on_disk_thread("backup", move || {
            sender.write_archive(&manifest, |writer| {
                write_items(&trash, &selection, &voicemail, writer)
            });
        }));
        chunks
    }
}

/// The oldest first: of one file or key the last deleted counts, and messages keep their order.
pub(super) fn write_items(
    trash: &Trash,
    selection: &Selection,
    voicemail: &Path,
    writer: &mut ArchiveWriter,
) -> io::Result<()> {
    let sign = audio_on_disk_sign(voicemail);
    let keeps_numbers = sign.is_some();
    sign.map_or(Ok(()), |sign| writer.add_entry(sign))?;
    let (mut keys, mut numbers) = (BTreeMap::new(), BTreeMap::<PathBuf, u32>::new());
    trash.for_each(selection, |item| match item {
        Item::Key(deleted) => {
            keys.insert(deleted.key, deleted.value);
            Ok(())
        }
        Item::File(file) => writer.add_entry(open(&file)),
        Item::Message(files) if keeps_numbers => {
            files.iter().try_for_each(|it| writer.add_entry(open(it)))
        }
        Item::Message(files) => {
            let mut entries: Vec<Entry> = files.iter().map(open).collect();
            let is_left_out = |entry: &Entry| matches!(entry.body, EntryBody::LeftOut(_));
            if let Some(index) = entries.iter().position(is_left_out) {
                return writer.add_entry(entries.swap_remove(index));
            }
            // Many messages were deleted under one name.
            let folder = files[0].path.parent().unwrap_or(Path::new(""));
            let next = numbers.entry(folder.to_owned()).or_default();
            let number = std::mem::replace(next, *next + 1);
            entries.into_iter().try_for_each(|Entry { path, body }| {
                let path = RawPath::from(path).renumbered(number).as_ref().to_owned();
                writer.add_entry(Entry { path, body })
            })
        }
    })?;
    let mut lines = keys.into_iter().peekable();
    for number in 0.. {
        if lines.peek().is_none() {
            break;
        }
        let mut bytes = 0;
        let next = || {
            let (key, value) = lines.next_if(|_| bytes < KEY_BYTES_PER_FILE)?;
            bytes += key.len() + value.len();
            Some((key, value))
        };
        let page = std::iter::from_fn(next).map(|(key, value)| KeyLine {
            key: key.into(),
            value: value.into(),
        });
        writer.add_lines(&page_path(KEYS, number), page)?;
    }
    Ok(())
}

fn open(file: &TrashedFile) -> Entry {
    Entry::open(&file.in_trash, file.path.clone())
        .unwrap_or_else(|| Entry::left_out(file.path.clone(), "it has left the trash meanwhile"))
}
