//! Delivers a voicemail message that was being spoken when its Asterisk was killed.
//!
//! `app_voicemail` records into the mailbox's `tmp`: the audio in each format, and a text without an extension. It keeps that text open, and unflushed,
//! until the recording ends (`leave_voicemail`). So an empty text that nobody has open is that of a dead Asterisk. Who called is not on the disk.

use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use jiff::Timestamp;
use pbx_asterisk_config::MessageStorage;
use pbx_crds::error_chain::chain;
use pbx_guard::writers::has_writer;
use pbx_support::fs;

use super::item::{Stamp, VoicemailMessage};
use super::layout::Folder;
use super::mailbox_writer::MailboxWriter;
use super::schedule::Task;
use super::store::FolderStore;
use super::wav;
use crate::disk::{DiskError, io_error_at, is_reserved, open};
use crate::voicemail::lock::LOCK_FILE;

const INBOX: &str = "INBOX";
/// An older one is no news, and may be from before pbx-ha.
const MAX_AGE: Duration = Duration::from_hours(7 * 24);
/// A shorter file has at most its header.
const MIN_AUDIO_BYTES: u64 = 100;

/// The files of one recording.
struct CutMessage {
    text: PathBuf,
    began_at: SystemTime,
    /// Each format has a buffer of the same size, so the largest file has lost the least.
    audio: PathBuf,
    other_formats: Vec<PathBuf>,
}

impl FolderStore {
    /// Call it only while what this node writes counts. Another node's Asterisk may be recording on a shared volume, which is therefore left alone.
    pub(super) fn deliver_cut_messages(&mut self, storage: Option<MessageStorage>) {
        if !self.layout.is_voicemail || self.roots[0].is_shared {
            return;
        }
        let contexts = self.subfolders(&Folder::root(0));
        for mailbox in contexts
            .iter()
            .flat_map(|it| self.subfolders(it))
            .collect::<Vec<_>>()
        {
            for cut in cut_messages(&self.layout.path(&mailbox).join("tmp")) {
                let (file, name) = (cut.audio.display(), mailbox.relative.display().to_string());
                if storage.is_some_and(|it| it != MessageStorage::Files) {
                    tracing::error!(%file, "a voicemail message was cut off, and cannot be put into the database: pass the file on");
                } else if let Err(error) = self.deliver(&mailbox, &cut) {
                    tracing::error!(%file, error = %chain(&error), "a voicemail message was cut off, and cannot be delivered: pass the file on");
                } else {
                    tracing::warn!(
                        mailbox = name,
                        "delivered a voicemail message that was cut off"
                    );
                    self.schedule.push(Task::Mailbox(mailbox.clone()));
                }
            }
        }
    }

    fn subfolders(&self, folder: &Folder) -> Vec<Folder> {
        let entries = fs::read_dir(self.layout.path(folder))
            .into_iter()
            .flatten()
            .flatten();
        let folders = entries.filter(|it| {
            it.file_type().is_ok_and(|kind| kind.is_dir()) && !is_reserved(&it.file_name())
        });
        folders.map(|it| folder.join(it.file_name())).collect()
    }

    fn deliver(&self, mailbox: &Folder, cut: &CutMessage) -> Result<(), DiskError> {
        let lock = self.layout.path(&mailbox.join(INBOX)).join(LOCK_FILE);
        self.stale_locks.remove_if_stale(&lock);
        let mut writer = MailboxWriter::open(&self.layout, mailbox, &[mailbox.join(INBOX)], true)?;
        let stamp = |path: &Path| {
            fs::metadata(path)
                .map(|it| Stamp::of(&it))
                .map_err(io_error_at(path))
        };
        let repaired = open(&cut.audio).and_then(|file| {
            wav::repair(&file, &cut.audio)?;
            file.metadata()?.modified()
        });
        let ended_at = repaired.map_err(io_error_at(&cut.audio))?;
        fs::write(&cut.text, text(mailbox, cut, ended_at)).map_err(io_error_at(&cut.text))?;
        let suffix = [b".", cut.audio.extension().unwrap_or_default().as_bytes()].concat();
        let message = VoicemailMessage {
            folder: INBOX.as_bytes().into(),
            rank: 0,
            files: vec![
                (suffix.into(), stamp(&cut.audio)?),
                (b".txt"[..].into(), stamp(&cut.text)?),
            ],
        };
        writer.put(
            &message,
            None,
            &[cut.audio.clone(), cut.text.clone()],
            |_| (),
        )?;
        cut.other_formats
            .iter()
            .try_for_each(|it| fs::remove_file(it).map_err(io_error_at(it)))
    }
}

fn cut_messages(tmp: &Path) -> Vec<CutMessage> {
    let entries = fs::read_dir(tmp).into_iter().flatten().flatten();
    let mut files: Vec<_> = entries
        .filter_map(|it| Some((it.path(), it.metadata().ok().filter(fs::Metadata::is_file)?)))
        .collect();
    files.sort_by_key(|(_, metadata)| metadata.len());
    let texts = files.iter().filter(|(path, metadata)| {
        path.extension().is_none()
            && metadata.len() == 0
            && open(path).is_ok_and(|it| has_writer(&it) == Some(false))
    });
    let cut = texts.filter_map(|(text, metadata)| {
        let began_at = metadata
            .modified()
            .ok()
            .filter(|at| at.elapsed().unwrap_or_default() < MAX_AGE)?;
        let mut formats = files
            .iter()
            .filter(|(path, _)| path != text && path.with_extension("") == *text);
        let (audio, _) = formats
            .next_back()
            .filter(|(_, it)| it.len() >= MIN_AUDIO_BYTES)?;
        Some(CutMessage {
            text: text.clone(),
            began_at,
            audio: audio.clone(),
            other_formats: formats.map(|(path, _)| path.clone()).collect(),
        })
    });
    cut.collect()
}

/// The fields by which `VoiceMailMain` and the GUIs list a message.
fn text(mailbox: &Folder, cut: &CutMessage, ended_at: SystemTime) -> String {
    let began_at = Timestamp::try_from(cut.began_at).unwrap_or_default();
    let (date, time) = (
        began_at.strftime("%a %b %e %I:%M:%S %p UTC %Y"),
        began_at.as_second(),
    );
    let number = mailbox
        .relative
        .file_name()
        .unwrap_or_default()
        .to_string_lossy()
        .replace(char::is_control, "");
    let duration = ended_at
        .duration_since(cut.began_at)
        .unwrap_or_default()
        .as_secs()
        .max(1);
    let mut id = DefaultHasher::new();
    cut.text.hash(&mut id);
    format!(
        "[message]\norigmailbox={number}\ncallerid=Unknown\norigdate={date}\norigtime={time}\nmsg_id={time}-{:08x}\nflag=\nduration={duration}\n",
        id.finish() as u32
    )
}
