//! Voicemail: whole mailboxes, whose files are known by their SHA-256. A standby sets aside each content that the active neither has nor names as removed.
//!
//! ```text
//!  active ── Hello ──────────────► standby   a marker in the folder shows whether both have the same
//!         ◄─ is it declined? ─────
//!         ── Mailbox ────────────►
//!         ◄─ Response: Missing ───
//!         ── plain chunks ───────►           an empty one: a file has changed, and the mailbox ends here
//!         ◄─ Response: Stored ────
//!         ── an empty message ───►           the standby has all mailboxes
//! ```

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{File, Metadata};
use std::io::{self, ErrorKind, Read as _, Write as _};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};
use std::time::{Duration, UNIX_EPOCH};

use pbx_crds::error_chain::chain;
use pbx_peer::stream::{PeerStream, Service};
use pbx_support::fs::{self, OpenConfined as _};
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};

use super::folders::{FIRST_STAGED, FolderNode, Received, detect_shared, install, write_markers};
use super::receiver::Receiver;
use super::sender::Sender;
use super::{Protocol, Result, parse_json, read_json, send_json};
use crate::disk::{DiskError, RawPath, io_error_at, modified_ns, open};
use crate::engine::streams::{read, write};
use crate::folders::FolderStore;
use crate::folders::delta::CHUNK_BYTES;
use crate::folders::item::{FileItem, Stamp, VoicemailMessage};
use crate::folders::layout::{Folder, Leaf, MAILBOX_DEPTH};
use crate::folders::mailbox::{FoundMessage, Listing, hash_text, parse_name};
use crate::folders::transfer::Locator;
use crate::rules::{Entry, Key};
use crate::status::Progress;
use crate::voicemail::names::is_mailbox_file;

/// Release 0.1.0 does not read a longer file, so it could never recognize one.
const MAX_FILE_BYTES: u64 = 256 << 20;

/// A SHA-256, as four numbers.
type Digest = [u64; 4];

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Hello {
    #[serde(rename = "mark")]
    marker: String,
    /// The sender is not of 0.1.0, which ignores this field.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    has_versions: bool,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct MailboxFile {
    /// Below the mailbox.
    #[serde(rename = "place")]
    path: RawPath,
    bytes: u64,
    modified_ns: u64,
    mode: u32,
    digest: Digest,
}

impl MailboxFile {
    fn stamp(&self) -> Stamp {
        Stamp {
            bytes: self.bytes,
            modified_ns: self.modified_ns,
            mode: self.mode & 0o777,
        }
    }
}

#[derive(Debug, Serialize, Deserialize)]
pub struct Mailbox {
    /// Below the folder of voicemail.
    name: RawPath,
    files: Vec<MailboxFile>,
    /// Contents that were deleted on the active.
    #[serde(default)]
    removed: Vec<Digest>,
}

#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Response {
    /// Indexes of the files whose contents the standby needs.
    #[serde(rename = "lacks")]
    Missing(Vec<usize>),
    #[serde(rename = "placed")]
    Stored,
    Failed,
}

/// Inode, length and time: these stay when Asterisk renames a file.
type Identity = (u64, u64, u64);

fn identity(metadata: &Metadata) -> Identity {
    (metadata.ino(), metadata.len(), modified_ns(metadata))
}

/// The digests of a mailbox's files.
type Digests = BTreeMap<Identity, Digest>;

/// A file on this node's disk.
#[derive(Clone, Debug)]
struct Content {
    path: PathBuf,
    identity: Identity,
    digest: Digest,
}

impl Content {
    /// Reads a file that should have the content of `stamp`, unless its digest is known.
    async fn read(path: PathBuf, stamp: Stamp, known: &Digests) -> io::Result<Self> {
        let mut file = open(&path)?;
        let metadata = file.metadata()?;
        if !Stamp::of(&metadata).has_content_of(stamp) {
            return Err(ErrorKind::NotFound.into());
        }
        let identity = identity(&metadata);
        let digest = if let Some(digest) = known.get(&identity) {
            *digest
        } else {
            let mut hasher = Sha256::new();
            while io::copy(&mut (&mut file).take(CHUNK_BYTES as u64), &mut hasher)? > 0 {
                tokio::task::yield_now().await;
            }
            finish_digest(hasher)
        };
        Ok(Self {
            path,
            identity,
            digest,
        })
    }

    /// The error is `NotFound` if the path has another file by now.
    fn open(&self) -> io::Result<File> {
        let file = open(&self.path)?;
        let is_same = identity(&file.metadata()?) == self.identity;
        is_same.then_some(file).ok_or(ErrorKind::NotFound.into())
    }
}

pub fn finish_digest(hasher: Sha256) -> Digest {
    let bytes = hasher.finalize();
    std::array::from_fn(|word| u64::from_be_bytes(std::array::from_fn(|at| bytes[word * 8 + at])))
}

/// The items of one mailbox that this protocol knows, as the index has them.
#[derive(Debug, Default)]
struct OwnMailbox {
    path: PathBuf,
    /// Each with the files that the disk has of it.
    items: BTreeMap<Key, Vec<(PathBuf, Stamp)>>,
    /// An item of the index is not on the disk.
    is_incomplete: bool,
    /// The disk has changed since its last scan.
    is_changed: bool,
}

impl OwnMailbox {
    /// With `is_wanted`, items that are about to be deleted are left out.
    fn read(node: &FolderNode, mailbox: &Folder, is_wanted: bool) -> Self {
        let (layout, index) = (node.store.layout(), &node.replica.index);
        let mut own = Self {
            path: layout.path(mailbox),
            ..Self::default()
        };
        let listing = Listing::read(&own.path).unwrap_or_default();
        let identified = listing.identify(layout, mailbox, index).into_iter();
        let messages: BTreeMap<_, _> = identified.map(|one| (one.key, one.found)).collect();
        let (prefix, mut locator) = (layout.prefix(mailbox), Locator::new(layout));
        for (key, entry) in index.with_prefix(&prefix) {
            let item = entry.wanted().or(entry.stored().filter(|_| !is_wanted));
            let Some((item, (folder, leaf))) = item.zip(layout.place(key)) else {
                continue;
            };
            let stamps = entry.stored().map(FileItem::stamps).unwrap_or_default();
            if folder.depth() > MAILBOX_DEPTH + 1
                || matches!(item, FileItem::Link(_))
                || stamps.iter().any(|stamp| stamp.bytes > MAX_FILE_BYTES)
            {
                continue;
            }
            let in_mailbox = |found: &FoundMessage| {
                let paths = found.paths().into_iter();
                paths.map(|file| own.path.join(file)).collect()
            };
            let paths: Vec<PathBuf> = match leaf {
                Leaf::Message(_) => messages.get(key).map(in_mailbox),
                Leaf::File(_) => locator.paths(key, item),
            }
            .unwrap_or_default();
            own.is_incomplete |= stamps.is_empty();
            own.is_changed |= !stamps.is_empty() && paths.len() != stamps.len();
            own.items
                .insert(key.clone(), paths.into_iter().zip(stamps).collect());
        }
        own
    }

    /// The contents of each item. `digests` are those that are known, and afterwards those of these files.
    async fn hash(
        &self,
        digests: &mut Digests,
    ) -> std::result::Result<BTreeMap<Key, Vec<Content>>, DiskError> {
        if self.is_changed {
            return Err(io_error_at(&self.path)(ErrorKind::NotFound.into()));
        }
        let mut items = BTreeMap::new();
        for (key, files) in &self.items {
            let mut contents = Vec::new();
            for (path, stamp) in files {
                let content = Content::read(path.clone(), *stamp, digests).await;
                contents.push(content.map_err(io_error_at(path))?);
            }
            items.insert(key.clone(), contents);
        }
        let contents = items.values().flatten();
        *digests = contents.map(|one| (one.identity, one.digest)).collect();
        Ok(items)
    }
}

/// What the standby was sent of one mailbox.
#[derive(Clone, Debug, Default)]
struct SentMailbox {
    digests: Digests,
    /// The contents that it may have. Those that are deleted cannot be hashed any more.
    offered: BTreeSet<Digest>,
}

#[derive(Clone, Debug, Default)]
pub struct Voicemail(BTreeMap<Folder, SentMailbox>);

impl Protocol for Voicemail {
    type Store = FolderStore;
    const SERVICE: Service = Service::Voicemail;

    async fn send(&mut self, mut sender: Sender<FolderStore>) -> Result<()> {
        let layout = sender.run(|node| node.store.layout().clone()).await?;
        sender.limiter = sender.run(|node| node.store.limiter()).await?;
        let hello = Hello {
            marker: write_markers(&layout, sender.own_seat),
            has_versions: true,
        };
        send_json(&mut sender.stream, &hello).await?;
        let is_declined: bool = read_json(&mut sender.stream).await?;
        loop {
            if is_declined {
                sender.wait().await?;
                continue;
            }
            let Some(batch) = sender.next_keys().await? else {
                if sender.unsent.is_empty() {
                    write(&mut sender.stream, b"").await?;
                }
                sender.wait().await?;
                continue;
            };
            let mailboxes = batch.keys.iter().filter_map(|key| {
                let mut folders = std::iter::successors(Some(layout.place(key)?.0), Folder::parent);
                folders.find(|folder| folder.depth() == MAILBOX_DEPTH)
            });
            for mailbox in mailboxes.collect::<BTreeSet<Folder>>() {
                // A mailbox is sent as a whole, so one key stands for it.
                let key = layout.key(&mailbox, Leaf::Message(b""));
                sender.unsent.remove(&key);
                let sent = self.0.entry(mailbox.clone()).or_default();
                if !sent.send(&mut sender, mailbox).await? {
                    sender.unsent.insert(key);
                }
            }
        }
    }

    async fn receive(mut receiver: Receiver<FolderStore>) -> Result<()> {
        let hello: Hello = read_json(&mut receiver.stream).await?;
        let (seat, holds_data) = (receiver.seat, receiver.begin(hello.has_versions).await?);
        let declines = move |node: &mut FolderNode| {
            !holds_data || detect_shared(&mut node.store, 0, seat, &hello.marker)
        };
        let is_declined = receiver.run(declines).await?;
        send_json(&mut receiver.stream, &is_declined).await?;
        let mut digests: BTreeMap<RawPath, Digests> = BTreeMap::new();
        loop {
            let message = receiver.next_message().await?;
            if message.is_empty() {
                receiver.report(Progress::Complete).await?;
                continue;
            }
            receiver.report(Progress::Receiving).await?;
            let mailbox: Mailbox = parse_json(&message)?;
            let digests = digests.entry(mailbox.name.clone()).or_default();
            let response = match receive_mailbox(&mut receiver, mailbox, digests).await? {
                Ok(()) => Response::Stored,
                Err(Unstored::Changed) => Response::Failed,
                Err(Unstored::Failed(why)) => {
                    receiver.report(Progress::Failed(why)).await?;
                    Response::Failed
                }
            };
            send_json(&mut receiver.stream, &response).await?;
        }
    }
}

impl SentMailbox {
    /// Returns whether the standby has all of the mailbox.
    async fn send(&mut self, sender: &mut Sender<FolderStore>, folder: Folder) -> Result<bool> {
        let name = folder.relative.clone().into();
        let own = sender.run(move |node| OwnMailbox::read(node, &folder, true));
        let own = own.await?;
        let Ok(items) = own.hash(&mut self.digests).await else {
            return Ok(false);
        };
        let contents: Vec<&Content> = items.values().flatten().collect();
        let files = contents.iter().zip(own.items.values().flatten());
        let files = files.map(|(content, (path, stamp))| MailboxFile {
            path: path
                .strip_prefix(&own.path)
                .unwrap_or(path)
                .to_owned()
                .into(),
            bytes: stamp.bytes,
            modified_ns: stamp.modified_ns,
            mode: stamp.mode,
            digest: content.digest,
        });
        let present: BTreeSet<Digest> = contents.iter().map(|content| content.digest).collect();
        // What this node lacks and has not deleted is set aside there.
        let removed = self.offered.difference(&present);
        let mailbox = Mailbox {
            name,
            files: files.collect(),
            removed: removed.filter(|_| !own.is_incomplete).copied().collect(),
        };
        self.offered.extend(&present);
        send_json(&mut sender.stream, &mailbox).await?;
        let mut response = read_json(&mut sender.stream).await?;
        if let Response::Missing(missing) = response {
            for content in missing.into_iter().filter_map(|at| contents.get(at)) {
                if !send_content(sender, content).await? {
                    break;
                }
            }
            response = read_json(&mut sender.stream).await?;
        }
        if response == Response::Stored {
            self.offered = present;
        }
        Ok(response == Response::Stored && !own.is_incomplete)
    }
}

/// Returns whether the file was sent to its end.
async fn send_content(sender: &mut Sender<FolderStore>, content: &Content) -> Result<bool> {
    let (mut file, (_, mut remaining, _)) = (content.open(), content.identity);
    while remaining > 0 {
        let mut chunk = Vec::new();
        if let Ok(file) = &mut file {
            let _ = file
                .take(remaining.min(CHUNK_BYTES as u64))
                .read_to_end(&mut chunk);
        }
        sender.limiter.write(&mut sender.stream, &chunk).await?;
        if chunk.is_empty() {
            return Ok(false);
        }
        remaining -= chunk.len() as u64;
    }
    Ok(true)
}

/// Why a mailbox was not stored.
#[derive(Debug)]
enum Unstored {
    /// It has changed, here or there, and is sent again.
    Changed,
    /// With a message for the status.
    Failed(String),
}

impl From<DiskError> for Unstored {
    fn from(error: DiskError) -> Self {
        match &error {
            DiskError::Io { source, .. } if source.kind() == ErrorKind::NotFound => Self::Changed,
            _ => Self::Failed(chain(&error)),
        }
    }
}

type Stored<T> = std::result::Result<T, Unstored>;

/// Files in the staging folder, which are removed on drop.
#[derive(Default)]
struct Staged(Vec<PathBuf>);

impl Drop for Staged {
    fn drop(&mut self) {
        for path in &self.0 {
            let _ = fs::remove_file(path);
        }
    }
}

/// Makes this node's mailbox match the active's. The outer error is the stream's.
async fn receive_mailbox(
    receiver: &mut Receiver<FolderStore>,
    mut remote: Mailbox,
    digests: &mut Digests,
) -> Result<Stored<()>> {
    let folder = Folder::root(0).join(&remote.name);
    let is_valid = |file: &MailboxFile| is_mailbox_file(&folder.relative.join(&file.path));
    if remote.name.component_count() != Some(MAILBOX_DEPTH) || !remote.files.iter().all(is_valid) {
        let why = "the active sent a mailbox with invalid paths: run the same version on all nodes";
        return Ok(Err(Unstored::Failed(why.into())));
    }
    let mailbox = folder.clone();
    let own = receiver.run(move |node| OwnMailbox::read(node, &mailbox, false));
    let own = match own.await?.hash(digests).await {
        Ok(own) => own,
        Err(error) => return Ok(Err(error.into())),
    };
    let mut known: BTreeSet<Digest> = digests.values().copied().collect();
    let mut missing: Vec<usize> = (0..remote.files.len()).collect();
    missing.retain(|at| known.insert(remote.files[*at].digest));
    let files: Vec<MailboxFile> = missing.iter().map(|at| remote.files[*at].clone()).collect();
    let all = files.iter().map(|file| (Box::default(), file.stamp()));
    let all = message_item(b"", 0, all.collect());
    let staged = receiver.run(move |node| match all.stamps()[..] {
        [] => Ok(Vec::new()),
        _ => node.store.stage(0, &all, 0, FIRST_STAGED),
    });
    let staged = match staged.await? {
        Ok(paths) => Staged(paths),
        Err(error) => return Ok(Err(error.into())),
    };
    send_json(&mut receiver.stream, &Response::Missing(missing)).await?;
    let (mut contents, mut failure) = (Vec::new(), None);
    for (file, path) in files.iter().zip(&staged.0) {
        match receive_content(&mut receiver.stream, file, path).await? {
            None => return Ok(Err(Unstored::Changed)),
            Some(Ok(content)) => contents.push(content),
            Some(Err(error)) => failure = Some(io_error_at(path)(error)),
        }
    }
    if let Some(error) = failure {
        return Ok(Err(error.into()));
    }
    remote
        .removed
        .extend(remote.files.iter().map(|file| file.digest));
    let apply = move |node: &mut FolderNode| apply(node, &folder, &remote, &own, &contents);
    receiver.run(apply).await
}

/// `None`: the active has given up on the mailbox. After an error of the disk the rest is read and dropped, since the active sends it regardless.
async fn receive_content(
    stream: &mut PeerStream,
    file: &MailboxFile,
    path: &Path,
) -> Result<Option<io::Result<Content>>> {
    let (mut handle, mut hasher, mut remaining) = (create(path), Sha256::new(), file.bytes);
    while remaining > 0 {
        let chunk = read(stream).await?;
        if chunk.is_empty() {
            return Ok(None);
        }
        remaining = remaining.saturating_sub(chunk.len() as u64);
        hasher.update(&chunk);
        handle = handle.and_then(|mut handle| handle.write_all(&chunk).map(|()| handle));
    }
    let digest = finish_digest(hasher);
    let content = |metadata| Content {
        path: path.to_owned(),
        identity: identity(&metadata),
        digest,
    };
    Ok(Some(
        handle.and_then(|handle| handle.metadata()).map(content),
    ))
}

fn create(path: &Path) -> io::Result<File> {
    let _ = fs::remove_file(path);
    // It gets its own mode in its place.
    File::options()
        .write(true)
        .create_new(true)
        .mode(0o600)
        .open_confined(path)
}

fn message_item(folder: &[u8], rank: u32, files: Vec<(Box<[u8]>, Stamp)>) -> FileItem {
    FileItem::Message(Box::new(VoicemailMessage {
        folder: folder.into(),
        rank,
        files,
    }))
}

/// An item of the active's, and where this node has the content of each of its files.
type Wanted<'a> = (Key, FileItem, Vec<&'a Content>);

/// Groups the active's files into items. Audio without a text is left out: Asterisk does not see it.
fn items_of<'a>(
    node: &FolderNode,
    mailbox: &Folder,
    files: &[MailboxFile],
    contents: &BTreeMap<Digest, &'a Content>,
) -> Stored<Vec<Wanted<'a>>> {
    let (layout, mut items) = (node.store.layout(), Vec::new());
    let mut messages: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for file in files {
        let (path, stamp) = (file.path.as_ref(), file.stamp());
        let content = *contents.get(&file.digest).ok_or(Unstored::Changed)?;
        let (folder, name) = (
            path.parent().unwrap_or(path),
            path.file_name().unwrap_or_default(),
        );
        if let Some((number, suffix)) = parse_name(name).filter(|_| folder != Path::new("")) {
            let message = messages.entry((folder.as_os_str().as_bytes(), number));
            message.or_default().push((suffix, stamp, content));
        } else {
            let key = layout.key(&mailbox.join(folder), Leaf::File(name));
            if layout.place(&key).is_some() {
                items.push((key, FileItem::File(stamp), vec![content]));
            }
        }
    }
    let (mut listing, mut sources) = (Listing::default(), Vec::new());
    for ((folder, number), mut files) in messages {
        files.sort_by_key(|(suffix, ..)| (*suffix == b".txt", *suffix));
        let Some((b".txt", _, text)) = files.last() else {
            continue;
        };
        let stamps = files
            .iter()
            .map(|(suffix, stamp, _)| ((*suffix).into(), *stamp));
        listing.messages.push(FoundMessage {
            hash: hash_text(&text.path).map_err(io_error_at(&text.path))?,
            number,
            message: VoicemailMessage {
                folder: folder.into(),
                rank: number,
                files: stamps.collect(),
            },
        });
        sources.push(files.iter().map(|(.., content)| *content).collect());
    }
    let identified = listing.identify(layout, mailbox, &node.replica.index);
    let messages = identified.into_iter().zip(sources);
    items.extend(messages.map(|(one, sources)| (one.key, one.found.item(), sources)));
    Ok(items)
}

/// `remote.removed` has all contents that the active has known.
fn apply(
    node: &mut FolderNode,
    mailbox: &Folder,
    remote: &Mailbox,
    own: &BTreeMap<Key, Vec<Content>>,
    received: &[Content],
) -> Stored<()> {
    let contents = own.values().flatten().chain(received);
    let contents = contents.map(|content| (content.digest, content)).collect();
    let items = items_of(node, mailbox, &remote.files, &contents)?;
    let known: BTreeSet<&Digest> = remote.removed.iter().collect();
    let keeps = |key: &Key| {
        let mut contents = own.get(key).into_iter().flatten();
        contents.any(|content| !known.contains(&content.digest))
    };
    let listed: BTreeSet<Key> = items.iter().map(|(key, ..)| key.clone()).collect();
    let (mut staged_files, mut new, mut present) = (Staged::default(), Vec::new(), Vec::new());
    for (key, item, sources) in items {
        let stored = node.replica.index.get(&key).and_then(Entry::stored);
        if stored.is_some_and(|stored| stored.has_content_of(&item)) {
            present.push((key, item));
            continue;
        }
        let staged = node
            .store
            .stage(0, &item, 0, FIRST_STAGED + 1 + new.len())?;
        staged_files.0.extend(staged.clone());
        for ((source, stamp), path) in sources.iter().zip(item.stamps()).zip(&staged) {
            copy(source, path, stamp).map_err(io_error_at(path))?;
        }
        new.push(Received {
            keeps: keeps(&key),
            key,
            item,
            staged,
        });
    }
    let index = &mut node.replica.index;
    for (key, item) in present {
        index.replace_unversioned(&key, Some(item), false);
    }
    for key in own.keys().filter(|key| !listed.contains(*key)) {
        index.replace_unversioned(key, None, keeps(key));
    }
    install(node, new).map_err(Unstored::Failed)
}

/// Files with one content may differ in their times, so a link would not do.
fn copy(source: &Content, to: &Path, stamp: Stamp) -> io::Result<()> {
    let mut file = create(to)?;
    io::copy(&mut source.open()?, &mut file)?;
    file.set_modified(UNIX_EPOCH + Duration::from_nanos(stamp.modified_ns))
}
