//! Chooses items of the trash, and lists them.

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::path::{Path, PathBuf};

use jiff::Timestamp;
use pbx_crds::copied_folders::VOICEMAIL;
use serde::Serialize;

use super::Trash;
use super::batch::{Batch, DeletedKey};
use crate::disk::RawPath;

/// Items of a listing; older ones are only counted.
const MAX_LISTED: usize = 10_000;
/// A listing holds no more of keys' values.
const MAX_LISTED_VALUE_CHARS: usize = 200;

/// Which items are meant. With neither `path` nor `key`, both files and keys are.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Selection {
    /// This file, or all below this folder, as Asterisk sees it.
    pub path: Option<PathBuf>,
    /// This key, or all of this family.
    pub key: Option<String>,
    /// Deleted in this second or later.
    pub since: Option<Timestamp>,
    /// Deleted in this second or earlier.
    pub until: Option<Timestamp>,
}

impl Selection {
    fn has_time(&self, time: Timestamp) -> bool {
        let second = time.as_second();
        self.since.is_none_or(|since| second >= since.as_second())
            && self.until.is_none_or(|until| second <= until.as_second())
    }

    fn has_file(&self, file: &TrashedFile) -> bool {
        let is_named = |path: &PathBuf| file.path.starts_with(path);
        self.path.as_ref().map_or(self.key.is_none(), is_named) && self.has_time(file.deleted_at)
    }

    /// By whole names, as `database deltree` does: the family `CF` has no key of `CFB`.
    fn has_key(&self, deleted: &DeletedKey) -> bool {
        let is_named = |key: &String| Path::new(&deleted.key).starts_with(Path::new("/").join(key));
        self.key.as_ref().map_or(self.path.is_none(), is_named) && self.has_time(deleted.deleted_at)
    }
}

/// A deleted file that the trash keeps.
#[derive(Clone, Debug)]
pub struct TrashedFile {
    /// Where it was, as Asterisk sees it.
    pub path: PathBuf,
    /// Where it is now.
    pub in_trash: PathBuf,
    bytes: u64,
    deleted_at: Timestamp,
}

/// What can be restored from the trash as one.
#[derive(Debug)]
pub enum Item {
    /// A file or a link.
    File(TrashedFile),
    /// The text and the audio of a message: one file at least.
    Message(Vec<TrashedFile>),
    /// A key of AstDB.
    Key(DeletedKey),
}

/// The answer to `GET /v1/trash`.
#[derive(Debug, Default, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Listing {
    /// How long items are kept.
    pub retention_seconds: u64,
    /// The number of chosen files.
    pub files: u64,
    /// Their size.
    pub bytes: u64,
    /// The number of chosen keys.
    pub keys: u64,
    /// Files and keys that were not kept for their time since the sidecar started, by reason.
    pub dropped: BTreeMap<&'static str, u64>,
    /// Older items that `items` lacks.
    pub unlisted: u64,
    /// The newest first.
    items: VecDeque<ListedItem>,
}

#[derive(Debug, Serialize)]
#[serde(untagged)]
enum ListedItem {
    #[serde(rename_all = "camelCase")]
    File {
        path: String,
        bytes: u64,
        deleted_at: Timestamp,
    },
    Key(DeletedKey),
}

impl Listing {
    fn add_file(&mut self, file: &TrashedFile) {
        self.files += 1;
        self.bytes += file.bytes;
        self.add(ListedItem::File {
            path: file.path.display().to_string(),
            bytes: file.bytes,
            deleted_at: file.deleted_at,
        });
    }

    fn add_key(&mut self, mut deleted: DeletedKey) {
        self.keys += 1;
        if let Some((end, _)) = deleted.value.char_indices().nth(MAX_LISTED_VALUE_CHARS) {
            deleted.value = format!("{}…", &deleted.value[..end]);
        }
        self.add(ListedItem::Key(deleted));
    }

    fn add(&mut self, item: ListedItem) {
        if self.items.len() == MAX_LISTED {
            self.items.pop_back();
            self.unlisted += 1;
        }
        self.items.push_front(item);
    }
}

impl Trash {
    /// The selected items, for a client.
    pub fn list(&self, selection: &Selection) -> io::Result<Listing> {
        let mut listing = Listing::default();
        self.for_each(selection, |item| {
            match item {
                Item::File(file) => listing.add_file(&file),
                Item::Message(files) => files.iter().for_each(|file| listing.add_file(file)),
                Item::Key(deleted) => listing.add_key(deleted),
            }
            Ok(())
        })?;
        let store = self.store();
        listing.retention_seconds = store.retention.as_secs();
        listing.dropped = store.dropped.clone();
        Ok(listing)
    }

    /// Gives the chosen items to `visit`, the oldest first. A message is chosen as a whole.
    pub fn for_each(
        &self,
        selection: &Selection,
        mut visit: impl FnMut(Item) -> io::Result<()>,
    ) -> io::Result<()> {
        let names = self.store().batch_names();
        for name in names {
            // Under the lock no message is half there.
            let store = self.store();
            let path = store.path_of(name);
            let batch = Batch::read(&path)?;
            drop(store);
            for deleted in batch.keys.into_iter().filter(|key| selection.has_key(key)) {
                visit(Item::Key(deleted))?;
            }
            let Some(folder) = batch.folder else { continue };
            let files = batch.files.iter().map(|(file_name, metadata)| TrashedFile {
                path: folder.join(file_name),
                in_trash: path.join(file_name),
                bytes: metadata.len(),
                deleted_at: name.created_at,
            });
            let files: Vec<TrashedFile> = files.collect();
            let is_one_message = |one: &_, next: &_| {
                message_number(one).is_some_and(|it| Some(it) == message_number(next))
            };
            for files in files.chunk_by(is_one_message) {
                if files.iter().any(|file| selection.has_file(file)) {
                    visit(match message_number(&files[0]) {
                        Some(_) => Item::Message(files.to_vec()),
                        None => Item::File(files[0].clone()),
                    })?;
                }
            }
        }
        Ok(())
    }
}

fn message_number(file: &TrashedFile) -> Option<u32> {
    let relative = file.path.strip_prefix(VOICEMAIL).ok()?;
    let relative = RawPath::from(relative.to_owned());
    relative.number().filter(|_| relative.is_message_file())
}
