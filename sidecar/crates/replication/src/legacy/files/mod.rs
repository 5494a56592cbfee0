//! Recordings and other files, known by name, length and time. A standby deletes or overwrites only what the active names as removed; links are not sent.
//!
//! ```text
//!  active ── Hello ──────────────► standby   all folders; a marker in each shows whether both have the same
//!         ◄─ those that it takes ─
//!         ── Listing ────────────►           files of a folder
//!         ◄─ MissingFiles ────────
//!         ── File ───────────────►           for each that is lacking; signatures, chunks and SHA-256 follow as in `folders::transfer`
//!         ◄─ is it there? ────────
//!         ── Done ───────────────►
//! ```

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use pbx_crds::copied_folders::CALL_RECORDS;
use pbx_crds::error_chain::chain;
use pbx_peer::stream::Service;
use pbx_support::fs;
use prometheus_client::metrics::counter::Counter;
use serde::{Deserialize, Serialize};

use super::folders::{FIRST_STAGED, FolderNode, Received, detect_shared, install, write_markers};
use super::receiver::Receiver;
use super::sender::Sender;
use super::{Protocol, Result, aborted, parse_json, read_json, send_json};
use crate::disk::RawPath;
use crate::folders::FolderStore;
use crate::folders::item::{FileItem, Stamp};
use crate::folders::layout::{Layout, Leaf, parse};
use crate::folders::transfer::{Fetch, Locator, Outcome, receive_item, send_file};
use crate::rules::{Entry, Key};
use crate::status::Progress;

const NO_FOLDERS_REASON: &str = "the active has the same folders";
const UNREADABLE_MESSAGE: &str = "the active cannot read a file: see the log of its sidecar";

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Hello {
    #[serde(rename = "mark")]
    marker: String,
    /// As Asterisk names them.
    folders: Vec<RawPath>,
    /// The sender is not of 0.1.0, which ignores this field.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    has_versions: bool,
}

#[derive(Serialize, Deserialize)]
#[serde(remote = "Stamp", rename_all = "camelCase")]
struct FileState {
    bytes: u64,
    modified_ns: u64,
    mode: u32,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct FileEntry {
    /// Without its folder.
    name: RawPath,
    #[serde(with = "FileState")]
    state: Stamp,
}

/// The names for which a listing is complete. It serves only to find cut-off recordings, so this node neither sends nor uses it.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct NameRange {
    from: Option<RawPath>,
    before: Option<RawPath>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Listing {
    folder: RawPath,
    range: Option<NameRange>,
    files: Vec<FileEntry>,
    /// States that were deleted or replaced on the active.
    removed: Vec<FileEntry>,
}

/// The active's messages after `Hello`.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Request {
    #[serde(rename = "part")]
    Listing(Listing),
    File {
        folder: RawPath,
        file: FileEntry,
        /// The standby has another content, and sends signatures.
        #[serde(rename = "is_before")]
        has_basis: bool,
    },
    /// There is nothing more to send for now.
    Done {
        /// Every file has arrived.
        #[serde(rename = "is_whole")]
        is_complete: bool,
    },
}

#[derive(Debug, Serialize, Deserialize)]
pub struct MissingFiles {
    /// Indexes into the listing, each with whether the standby has another content.
    files: Vec<(usize, bool)>,
    /// It has room for all that it lacks.
    #[serde(rename = "isAll")]
    can_store_all: bool,
}

#[derive(Clone)]
pub struct Files {
    sent_bytes: Counter,
    /// What the standby has. The index forgets a state that is overwritten, and the standby would set it aside.
    stored: BTreeMap<Key, Stamp>,
}

impl Protocol for Files {
    type Store = FolderStore;
    const SERVICE: Service = Service::Files;

    async fn send(&mut self, mut sender: Sender<FolderStore>) -> Result<()> {
        let layout = sender.run(|node| node.store.layout().clone()).await?;
        sender.limiter = sender.run(|node| node.store.limiter()).await?;
        let roots = layout.roots.iter().filter(|root| root.is_announced());
        let names = roots.map(|root| root.name.clone());
        let names = names.filter(|name| name != Path::new(CALL_RECORDS));
        let hello = Hello {
            marker: write_markers(&layout, sender.own_seat),
            folders: names.map(RawPath::from).collect(),
            has_versions: true,
        };
        send_json(&mut sender.stream, &hello).await?;
        let accepted: Vec<RawPath> = read_json(&mut sender.stream).await?;
        loop {
            let Some(batch) = sender.next_keys().await? else {
                let is_complete = sender.unsent.is_empty();
                send_json(&mut sender.stream, &Request::Done { is_complete }).await?;
                sender.wait().await?;
                continue;
            };
            let changes = sender.run(|node| changes_by_folder(node, batch.keys));
            for (folder, changes) in changes.await? {
                if accepted.iter().any(|root| folder.starts_with(root)) {
                    self.send_folder(&mut sender, &layout, folder, changes)
                        .await?;
                }
            }
        }
    }

    async fn receive(mut receiver: Receiver<FolderStore>) -> Result<()> {
        let hello: Hello = read_json(&mut receiver.stream).await?;
        let (seat, holds_data) = (receiver.seat, receiver.begin(hello.has_versions).await?);
        let accept = move |node: &mut FolderNode| {
            let mut folders = hello.folders;
            folders.retain(|name| holds_data && accepts(node, name, seat, &hello.marker));
            folders
        };
        let accepted = receiver.run(accept).await?;
        send_json(&mut receiver.stream, &accepted).await?;
        // The files that the active has replaced, until their contents arrive.
        let (mut replaced, mut failure) = (BTreeMap::new(), None);
        loop {
            match parse_json(&receiver.next_message().await?)? {
                Request::Listing(listing) => {
                    let apply = move |node: &mut FolderNode| apply_listing(node, &listing);
                    let (missing, outdated, error) = receiver.run(apply).await?;
                    replaced.extend(outdated);
                    failure = error.or(failure);
                    send_json(&mut receiver.stream, &missing).await?;
                }
                Request::File {
                    folder,
                    file,
                    has_basis,
                } => {
                    let file = (folder, file);
                    let receipt =
                        receive_file(&mut receiver, file, has_basis, &mut replaced).await?;
                    let is_stored = matches!(receipt, Receipt::Stored);
                    send_json(&mut receiver.stream, &is_stored).await?;
                    if let Receipt::Failed(why) = receipt {
                        failure = Some(why);
                    }
                }
                Request::Done { is_complete } => {
                    replaced.clear();
                    let progress = match failure.take() {
                        _ if accepted.is_empty() => {
                            Progress::NotReplicated(NO_FOLDERS_REASON.into())
                        }
                        _ if is_complete => Progress::Complete,
                        why => Progress::Failed(why.unwrap_or_else(|| UNREADABLE_MESSAGE.into())),
                    };
                    receiver.report(progress).await?;
                }
            }
        }
    }
}

/// A file of the index, or its tombstone.
struct Change {
    key: Key,
    file: FileEntry,
    is_deleted: bool,
}

fn changes_by_folder(
    node: &FolderNode,
    keys: impl IntoIterator<Item = Key>,
) -> BTreeMap<PathBuf, Vec<Change>> {
    let mut folders: BTreeMap<PathBuf, Vec<Change>> = BTreeMap::new();
    for key in keys {
        if let Some(item) = node.replica.index.get(&key).map(|entry| &entry.item)
            && let FileItem::File(state) = item.value
            && let Some((folder, Leaf::File(name))) = parse(&key)
        {
            let name = name.to_owned().into();
            folders.entry(folder).or_default().push(Change {
                file: FileEntry { name, state },
                is_deleted: item.is_deleted,
                key,
            });
        }
    }
    folders
}

impl Files {
    pub fn new(sent_bytes: Counter) -> Self {
        Self {
            sent_bytes,
            stored: BTreeMap::new(),
        }
    }

    async fn send_folder(
        &mut self,
        sender: &mut Sender<FolderStore>,
        layout: &Layout,
        folder: PathBuf,
        mut changes: Vec<Change>,
    ) -> Result<()> {
        let (folder, mut removed) = (RawPath::from(folder), Vec::new());
        for Change {
            key,
            file,
            is_deleted,
        } in &changes
        {
            let outdated = self.stored.get(key).filter(|state| **state != file.state);
            let states = outdated
                .into_iter()
                .chain(is_deleted.then_some(&file.state));
            removed.extend(states.map(|state| FileEntry {
                name: file.name.clone(),
                state: *state,
            }));
        }
        let deleted: Vec<Change> = changes.extract_if(.., |one| one.is_deleted).collect();
        let listing = Request::Listing(Listing {
            folder: folder.clone(),
            range: None,
            files: changes.iter().map(|one| one.file.clone()).collect(),
            removed,
        });
        send_json(&mut sender.stream, &listing).await?;
        let missing: MissingFiles = read_json(&mut sender.stream).await?;
        let wanted: BTreeMap<usize, bool> = missing.files.into_iter().collect();
        for Change { key, .. } in deleted {
            if missing.can_store_all {
                self.stored.remove(&key);
            } else {
                sender.unsent.insert(key);
            }
        }
        for (number, Change { key, file, .. }) in changes.into_iter().enumerate() {
            let state = file.state;
            let is_stored = match wanted.get(&number) {
                None => missing.can_store_all,
                Some(&has_basis) => {
                    let opened = Locator::new(layout).open(&key, &FileItem::File(state));
                    let Some(outgoing) = opened.and_then(|mut files| files.pop()) else {
                        sender.unsent.insert(key);
                        continue;
                    };
                    let request = Request::File {
                        folder: folder.clone(),
                        file,
                        has_basis,
                    };
                    let (stream, limiter) = (&mut sender.stream, &mut sender.limiter);
                    send_json(stream, &request).await?;
                    send_file(stream, outgoing, has_basis, limiter, &self.sent_bytes).await?;
                    read_json(stream).await?
                }
            };
            if is_stored {
                self.stored.insert(key, state);
            } else {
                sender.unsent.insert(key);
            }
        }
        Ok(())
    }
}

fn accepts(node: &mut FolderNode, name: &RawPath, seat: usize, marker: &str) -> bool {
    let Some(folder) = node.store.layout().folder(name.as_ref()) else {
        node.store.on_unknown_folder(seat, name.as_ref());
        return false;
    };
    !detect_shared(&mut node.store, folder.root, seat, marker)
}

/// A file's root and key; `None` if this node does not replicate it.
fn locate(layout: &Layout, folder: &RawPath, name: &RawPath) -> Option<(usize, Key)> {
    let folder = layout.folder(folder.as_ref())?;
    let key = layout.key(&folder, Leaf::File(name.as_ref().as_os_str()));
    let is_file = name.component_count() == Some(1) && layout.place(&key).is_some();
    is_file.then_some((folder.root, key))
}

/// Takes the deletions. Returns the files that this node lacks, those of its own that the active has replaced, and why it cannot store all.
fn apply_listing(
    node: &mut FolderNode,
    listing: &Listing,
) -> (MissingFiles, BTreeMap<Key, FileItem>, Option<String>) {
    node.report_old_active(Some(Progress::Receiving));
    let (layout, index) = (node.store.layout(), &mut node.replica.index);
    let locate = |file: &FileEntry| locate(layout, &listing.folder, &file.name);
    let mut removed = BTreeMap::new();
    for file in &listing.removed {
        if let Some((_, key)) = locate(file)
            && let Some(stored) = index.get(&key).and_then(Entry::stored)
            && stored.has_content_of(&FileItem::File(file.state))
        {
            removed.insert(key, stored.clone());
        }
    }
    let (mut files, mut replaced, mut failure, mut bytes) = (Vec::new(), BTreeMap::new(), None, 0);
    for (number, file) in listing.files.iter().enumerate() {
        let Some((root, key)) = locate(file) else {
            continue;
        };
        let (item, outdated) = (FileItem::File(file.state), removed.remove_entry(&key));
        let stored = index.get(&key).and_then(Entry::stored);
        if stored.is_some_and(|stored| stored.has_content_of(&item)) {
            index.replace_unversioned(&key, Some(item), false);
        } else if let Err(error) = node.store.stage(root, &item, bytes, FIRST_STAGED) {
            failure = Some(chain(&error));
        } else {
            bytes += file.state.bytes;
            files.push((number, stored.is_some()));
            replaced.extend(outdated);
        }
    }
    for key in removed.keys() {
        index.replace_unversioned(key, None, false);
    }
    let missing = MissingFiles {
        files,
        can_store_all: failure.is_none(),
    };
    (missing, replaced, failure)
}

/// What became of a file that the active has announced.
enum Receipt {
    Stored,
    /// It has changed on the active meanwhile.
    Outdated,
    /// With a message for the status.
    Failed(String),
}

async fn receive_file(
    receiver: &mut Receiver<FolderStore>,
    (folder, file): (RawPath, FileEntry),
    has_basis: bool,
    replaced: &mut BTreeMap<Key, FileItem>,
) -> Result<Receipt> {
    let prepare = move |node: &mut FolderNode| {
        let (layout, item) = (node.store.layout(), FileItem::File(file.state));
        let (root, key) = locate(layout, &folder, &file.name)?;
        let path = || Locator::new(layout).paths(&key, &item).unwrap_or_default();
        // Signatures are due even if the folder is gone by now.
        let basis = has_basis.then(|| path().pop().unwrap_or_default());
        Some(Fetch {
            staged: node.store.stage(root, &item, 0, FIRST_STAGED).ok()?,
            basis: basis.into_iter().collect(),
            outcome: Outcome::Unavailable,
            key,
            item,
        })
    };
    // The listing has passed the same checks. If they fail now, the next stream's listing reports why.
    let fetch = receiver.run(prepare).await?.ok_or_else(aborted)?;
    let receipt = match receive_item(&mut receiver.stream, &fetch).await? {
        Outcome::Staged => {
            let outdated = replaced.remove(&fetch.key);
            let put = move |node: &mut FolderNode| {
                let stored = node.replica.index.get(&fetch.key).and_then(Entry::stored);
                let arrived = Received {
                    keeps: stored != outdated.as_ref(),
                    key: fetch.key,
                    item: fetch.item,
                    staged: fetch.staged,
                };
                install(node, vec![arrived]).map_or_else(Receipt::Failed, |()| Receipt::Stored)
            };
            return receiver.run(put).await;
        }
        Outcome::Failed(error) => Receipt::Failed(chain(&error)),
        _ => Receipt::Outdated,
    };
    for path in fetch.staged {
        let _ = fs::remove_file(path);
    }
    Ok(receipt)
}
