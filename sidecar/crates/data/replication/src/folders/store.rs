//! The state of a set of folders, and the engine's calls on it.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use pbx_asterisk::AsteriskProcess;
use pbx_asterisk_config::{MessageStorage, Snapshot};
use pbx_core::BootTime;
use pbx_crds::error_chain::chain;
use pbx_support::clock::coalescing_timer::sleep_coalesced;
use pbx_support::clock::now;
use pbx_support::fs;
use pbx_support::watch::{Latest as _, LatestAndUpdate as _};
use prometheus_client::metrics::counter::Counter;
use tokio::sync::{mpsc, watch};

use super::added_roots::AddedRoots;
use super::appended::RecentVersions;
use super::fetcher::Fetcher;
use super::flush::Unflushed;
use super::inotify::Inotify;
use super::item::FileItem;
use super::layout::{Folder, Layout, Leaf, parse};
use super::on_standby::Novelty;
use super::past::Past;
use super::pending::Pending;
use super::plain_messages::PlainMessages;
use super::removals::Removals;
use super::schedule::Schedule;
use super::staging::Staging;
use super::stale_locks::StaleLocks;
use super::transfer::{RateLimiter, Server};
use super::uncopied::Findings;
use super::undelete::Undelete;
use super::volumes::Volumes;
use crate::disk::{KEPT_DIR, STAGING_DIR, create_dirs};
use crate::engine::streams::Streams;
use crate::engine::{Notice, Scan, Store};
use crate::random;
use crate::rules::{Index, Key, Obstacle, Origin, Replica, StoreState};
use crate::status::{DataProblem, LastScan};
use crate::trash::Trash;
use crate::voicemail::mwi::MwiRefresh;

/// Further paths that cannot be replicated are not remembered until these are mended.
const MAX_SKIPPED: usize = 100;
/// How often the folders of what was set aside are looked at while they have something.
const KEPT_CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// This bit of a token asks the peer for a new one.
const ASKS_FOR_TOKEN: u64 = 1;
const SHARED_REASON: &str = "the active has the same folder";

pub struct FolderInputs {
    pub layout: Layout,
    pub seat: usize,
    /// As the active, this node also replicates the folders that its standbys name.
    pub adds_roots: bool,
    /// Asterisk has served throughout the restart of this sidecar.
    pub was_serving: bool,
    /// Whether this node's Asterisk serves or drains.
    pub is_writing: watch::Receiver<bool>,
    /// The running Asterisk, once it is fully booted.
    pub asterisk: watch::Receiver<Option<AsteriskProcess>>,
    /// The configuration that it runs well with, which follows a reload.
    pub configuration: watch::Receiver<Option<Arc<Snapshot>>>,
    pub contents: Streams,
    pub trash: Trash,
    /// Where changed mailboxes are named.
    pub mwi: Option<mpsc::Sender<MwiRefresh>>,
    /// The setting `copyMegabitsPerSecond`.
    pub megabits_per_second: Option<u32>,
    /// Bytes of contents that were sent to peers.
    pub sent_bytes: Counter,
}

#[derive(Debug)]
pub(super) struct RootState {
    /// `None` before the first scan.
    pub volumes: Option<Volumes>,
    /// Less than `Service` until the root has been scanned since its disk changed, or since a start without a serving Asterisk.
    pub max_origin: Origin,
    pub past: Past,
    pub unflushed: Unflushed,
    /// The old marker must tell of a restored snapshot until all that it brought back is in the index on disk.
    pub keeps_old_marker: bool,
    /// A peer has the same folder, so the active alone looks after it.
    pub is_shared: bool,
    pub novelty: Novelty,
}

impl RootState {
    pub fn new() -> Self {
        Self {
            volumes: None,
            max_origin: Origin::Unwatched,
            past: Past::default(),
            unflushed: Unflushed::default(),
            keeps_old_marker: false,
            is_shared: false,
            novelty: Novelty::Known,
        }
    }
}

pub struct FolderStore {
    pub(super) layout: Arc<Layout>,
    /// The same, for the thread that sends contents.
    pub(super) served_layout: watch::Sender<Arc<Layout>>,
    pub(super) roots: Vec<RootState>,
    /// The roots that the peers are told of: only those of this node's own settings.
    announced: Vec<Key>,
    pub(super) added_roots: Option<AddedRoots>,
    pub(super) seat: usize,
    pub(super) was_serving: bool,
    pub(super) inotify: Option<Inotify>,
    pub(super) schedule: Schedule,
    pub(super) fetcher: Fetcher,
    pub(super) pending: Pending,
    pub(super) staging: Staging,
    pub(super) recent: RecentVersions,
    /// How often this node has fetched contents as the active.
    pub(super) fetches_as_active: u64,
    pub(super) trash: Trash,
    pub(super) mwi: Option<mpsc::Sender<MwiRefresh>>,
    is_writing: watch::Receiver<bool>,
    asterisk: watch::Receiver<Option<AsteriskProcess>>,
    configuration: watch::Receiver<Option<Arc<Snapshot>>>,
    pub(super) stale_locks: StaleLocks,
    pub(super) removals: Removals,
    pub(super) packages: pbx_support::packages::Packages,
    /// Whether Asterisk ran, and whether its writes counted, when this node last looked for messages that a kill has cut off.
    looked_for_cut_messages: Option<(bool, bool)>,
    /// Paths that are not replicated, with a message each.
    pub(super) skipped: BTreeMap<PathBuf, String>,
    /// Why an item could not be stored.
    pub(super) failure: Option<String>,
    /// An item whose place had something else than the last scan found, and since when.
    pub(super) changed: Option<(Key, BootTime)>,
    pub(super) reset: Notice,
    pub(super) plain_messages: PlainMessages,
    pub(super) undelete: Undelete,
    pub(super) uncopied: Findings,
    /// A file that was set aside, and when to look again.
    pub(super) kept: (Option<PathBuf>, Option<BootTime>),
    /// What this node has written into the roots for each peer, and the last that each peer has named.
    own_tokens: BTreeMap<usize, u64>,
    peer_tokens: BTreeMap<usize, u64>,
    /// The folders that each peer replicates and this node does not.
    unknown_folders: BTreeMap<usize, Vec<PathBuf>>,
}

impl FolderStore {
    /// Starts the thread that sends and fetches contents.
    pub fn new(inputs: FolderInputs) -> Self {
        let layout = Arc::new(inputs.layout);
        let served_layout = watch::Sender::new(Arc::clone(&layout));
        let announced = (0..layout.roots.len()).filter(|root| layout.roots[*root].is_announced());
        let announced = announced.map(|root| layout.prefix(&Folder::root(root)).into());
        let inotify = Inotify::new().inspect_err(|error| {
            tracing::warn!(%error, "cannot use inotify, so folders are polled: raise fs.inotify.max_user_instances");
        });
        let server = Server {
            layout: served_layout.subscribe(),
            recent: RecentVersions::default(),
            sent_bytes: inputs.sent_bytes,
        };
        // Without a serving Asterisk, an earlier lock is that of a killed sidecar.
        let live_for = if inputs.was_serving { now().0 } else { 0 };
        Self {
            roots: layout.roots.iter().map(|_| RootState::new()).collect(),
            announced: announced.collect(),
            served_layout,
            added_roots: inputs.adds_roots.then(AddedRoots::default),
            seat: inputs.seat,
            was_serving: inputs.was_serving,
            inotify: inotify.ok(),
            schedule: Schedule::default(),
            recent: server.recent.clone(),
            fetcher: Fetcher::start(
                inputs.contents,
                server,
                RateLimiter::new(inputs.megabits_per_second),
            ),
            pending: Pending::default(),
            staging: Staging::default(),
            fetches_as_active: 0,
            trash: inputs.trash,
            mwi: inputs.mwi,
            is_writing: inputs.is_writing,
            asterisk: inputs.asterisk,
            configuration: inputs.configuration,
            stale_locks: StaleLocks::since(SystemTime::now() - Duration::from_nanos(live_for)),
            removals: Removals::default(),
            packages: pbx_support::packages::Packages::default(),
            looked_for_cut_messages: None,
            skipped: BTreeMap::new(),
            failure: None,
            changed: None,
            reset: Notice::default(),
            plain_messages: PlainMessages::new(&layout),
            undelete: Undelete::default(),
            uncopied: Findings::default(),
            kept: (None, Some(now())),
            own_tokens: BTreeMap::new(),
            peer_tokens: BTreeMap::new(),
            unknown_folders: BTreeMap::new(),
            layout,
        }
    }

    pub fn layout(&self) -> &Arc<Layout> {
        &self.layout
    }

    /// Whether a peer has the same folder as this root, so that nothing of it is copied.
    pub fn is_shared(&self, root: usize) -> bool {
        self.roots[root].is_shared
    }

    /// The peer in `seat` has the same root.
    pub fn on_shared(&mut self, root: usize, seat: usize) {
        if !std::mem::replace(&mut self.roots[root].is_shared, true) {
            let folder = self.layout.roots[root].name.display();
            tracing::info!(%folder, seat, "folder is shared with a peer: not replicating");
        }
    }

    /// The replica learns of a promotion only between two steps, and one step can take seconds on a slow disk.
    pub(super) fn is_writing_now(&self) -> bool {
        self.is_writing.latest()
    }

    /// `None` while no Asterisk runs.
    pub(super) fn message_storage(&self) -> Option<MessageStorage> {
        let (asterisk, in_use) = (self.asterisk.latest(), self.configuration.latest());
        let at_boot = asterisk.as_ref()?.built_config.snapshot.message_storage;
        Some(in_use.as_ref().map_or(at_boot, |it| it.message_storage))
    }

    /// At this node's start, at the end of its service, and when Asterisk has been started again in place.
    fn look_for_cut_messages(&mut self, replica: &Replica<FileItem>) {
        let state = Some((self.asterisk.latest().is_some(), replica.is_writing()));
        if std::mem::replace(&mut self.looked_for_cut_messages, state) != state
            && replica.origin() == Origin::Service
        {
            let in_use = self.configuration.latest();
            self.deliver_cut_messages(in_use.map(|it| it.message_storage));
        }
    }

    pub(super) fn skip(&mut self, path: &Path, message: String) {
        if self.skipped.len() < MAX_SKIPPED {
            self.skipped.insert(path.to_owned(), message);
        }
    }

    /// Notes that a path was written or removed.
    pub(super) fn touch(&mut self, root: usize, path: &Path) {
        self.roots[root]
            .unflushed
            .add(&self.layout.roots[root].path, path);
    }

    pub(super) fn marker_key(&self, root: usize) -> Key {
        self.layout.prefix(&Folder::root(root)).into()
    }

    /// A root is another folder now, which the peers may share or not. Their present tokens prove nothing: a copy of their folder has those too.
    pub(super) fn check_sharing(&mut self) {
        for seat in self.peer_tokens.clone().into_keys() {
            self.write_token(seat, random() | ASKS_FOR_TOKEN);
        }
    }

    /// The layout has changed.
    pub(super) fn compare_with_peers(&mut self) {
        for (seat, token) in self.peer_tokens.clone() {
            (0..self.roots.len()).for_each(|root| self.find_token(root, seat, token));
        }
        self.check_sharing();
        for names in self.unknown_folders.values_mut() {
            names.retain(|name| self.layout.folder(name).is_none());
        }
    }

    /// Writes a token into each root. A peer that finds it there shares the volume.
    fn write_token(&mut self, seat: usize, token: u64) {
        self.own_tokens.insert(seat, token);
        for root in self.layout.roots.iter().filter(|root| root.path.is_dir()) {
            if create_dirs(&root.path, Path::new(STAGING_DIR)).is_ok() {
                let _ = fs::write(token_path(&root.path, self.seat, seat), token.to_string());
            }
        }
    }

    fn find_token(&mut self, root: usize, seat: usize, token: u64) {
        let path = token_path(&self.layout.roots[root].path, seat, self.seat);
        if fs::read_to_string(path).is_ok_and(|found| found == token.to_string()) {
            self.on_shared(root, seat);
        }
    }

    fn check_kept(&mut self) {
        if self.kept.1.is_some_and(|at| at <= now()) {
            let mut own = self.layout.roots.iter();
            let file = own.find_map(|root| first_file(&root.path.join(KEPT_DIR)));
            self.kept = (file.clone(), file.map(|_| now().after(KEPT_CHECK_INTERVAL)));
        }
    }
}

impl Store for FolderStore {
    type Value = FileItem;

    async fn ready(&mut self, replica: &Replica<FileItem>) {
        let can_apply =
            replica.is_loaded() && (self.pending.can_begin() || replica.index.backlog.has_queued());
        let next_at = self.next_scan_at();
        let watches = self
            .inotify
            .as_ref()
            .filter(|_| self.schedule.events_since.is_none());
        if can_apply || self.schedule.has_work() || self.schedule.is_requested {
            // Events are read during a long scan too, so that a new file does not wait for its end.
            if watches.is_some() && self.schedule.has_work() {
                self.schedule.events_since = Some(now());
            }
            // The streams are served in between.
            return tokio::task::yield_now().await;
        }
        tokio::select! {
            Some(fetch) = self.fetcher.results.recv() => self.pending.results.push(fetch),
            Some(()) = async { watches?.readable().await; Some(()) } => self.schedule.events_since = Some(now()),
            Ok(()) = self.asterisk.changed() => if self.asterisk.latest_and_update().is_none() {
                self.stale_locks.on_death(SystemTime::now());
            },
            () = sleep_coalesced(next_at.since(now())) => {}
        }
    }

    fn request_scan(&mut self) {
        (self.schedule.is_requested, self.schedule.is_awaited) = (true, true);
    }

    #[expect(
        clippy::unused_async_trait_impl,
        reason = "it must do nothing before it is polled"
    )]
    async fn scan(&mut self, replica: &mut Replica<FileItem>) -> Scan {
        let running = self.asterisk.latest().map(|it| it.number);
        self.stale_locks.on_asterisk(SystemTime::now(), running);
        self.add_roots(replica);
        self.check_kept();
        let storage = self.message_storage();
        self.follow_storage(storage, replica.origin() >= Origin::Unwatched);
        self.look_for_uncopied(replica.index.is_active(), storage.is_some());
        self.undelete_some(replica);
        self.look_for_cut_messages(replica);
        let scan = self.scan_some(replica);
        if let Some(added) = &mut self.added_roots {
            added.is_scanning &= scan == Scan::Running;
        }
        if replica.on_scan_step(scan == Scan::Running) {
            self.schedule.is_requested = true;
        }
        scan
    }

    fn unscanned_since(&self) -> Option<BootTime> {
        self.schedule.events_since
    }

    fn last_scan(&self) -> Option<LastScan> {
        self.oldest_scan()
    }

    async fn apply(&mut self, replica: &mut Replica<FileItem>) {
        self.apply_some(replica);
        self.check_kept();
    }

    fn flush(&mut self, index: &mut Index<FileItem>) -> Result<(), String> {
        for root in 0..self.roots.len() {
            let state = &mut self.roots[root];
            if state.keeps_old_marker
                && !state.max_origin.is_reset()
                && index.uncommitted().len() == 0
            {
                state.keeps_old_marker = false;
                self.touch(root, &self.layout.path(&Folder::root(root)));
            }
            if !self.roots[root].unflushed.is_empty() {
                self.flush_root(index, root)
                    .map_err(|error| chain(&error))?;
            }
        }
        Ok(())
    }

    fn on_opened(&mut self, seat: usize) {
        self.write_token(seat, random() & !ASKS_FOR_TOKEN);
    }

    fn on_peer_state(&mut self, seat: usize, state: &StoreState) {
        if self.peer_tokens.insert(seat, state.token) == Some(state.token) {
            return;
        }
        if state.token & ASKS_FOR_TOKEN != 0 {
            self.on_opened(seat);
        }
        for root in 0..self.roots.len() {
            self.find_token(root, seat, state.token);
        }
        let names = state.folders.iter();
        let names = names.filter_map(|key| Some(parse(&[key, &b"//"[..]].concat())?.0));
        let unknown: Vec<_> = names
            .filter(|it| self.layout.folder(it).is_none())
            .collect();
        for name in &unknown {
            self.on_unknown_folder(name);
        }
        self.unknown_folders.insert(seat, unknown);
    }

    fn may_send(&self) -> bool {
        self.added_roots.as_ref().is_none_or(|it| !it.is_scanning)
    }

    fn state_for(&self, seat: usize) -> StoreState {
        StoreState {
            folders: self.announced.clone(),
            token: self.own_tokens.get(&seat).copied().unwrap_or_default(),
            fetched: self.fetches_as_active,
            ..StoreState::default()
        }
    }

    fn failure(&self, index: &Index<FileItem>) -> Option<String> {
        let is_retrying = index.backlog.count(Obstacle::Failed) > 0 || !index.is_applied();
        self.failure.clone().filter(|_| is_retrying)
    }

    fn why_incomplete(&self) -> Option<String> {
        let name = Self::describe(self.pending.changed_at_source()?);
        Some(format!(
            "{name} is overwritten on the active before it can be copied: let its writer close it, or move it out of the replicated folders"
        ))
    }

    fn why_not_replicated(&self) -> Option<&'static str> {
        self.roots
            .iter()
            .all(|root| root.is_shared)
            .then_some(SHARED_REASON)
    }

    fn problems(&self) -> Vec<(DataProblem, String)> {
        let unknown = self.unknown_folders.values().flatten().next().map(|name| {
            format!(
                "{} is not copied to this node: name the same asterisk.copiedFolders on all nodes",
                name.display()
            )
        });
        let kept = self.kept.0.as_ref().map(|path| {
            format!(
                "{} differed from the active's data, and was set aside: copy what you need of {KEPT_DIR} to the active, then remove that folder",
                path.display()
            )
        });
        let all = [
            (
                DataProblem::Skipped,
                self.skipped.values().next().cloned().or(unknown),
            ),
            (DataProblem::KeptAside, kept),
            (DataProblem::Reset, self.reset.message(now())),
            (DataProblem::Missing, self.undelete.message()),
        ];
        let uncopied = self.uncopied.messages();
        all.into_iter()
            .filter_map(|(kind, message)| Some((kind, message?)))
            .chain(uncopied.map(|message| (DataProblem::Skipped, message)))
            .collect()
    }

    fn describe(key: &Key) -> String {
        match parse(key) {
            Some((folder, Leaf::File(name))) => folder.join(name).display().to_string(),
            Some((mailbox, Leaf::Message(_))) => format!("a message of {}", mailbox.display()),
            None => format!("{key:?}"),
        }
    }

    fn count(&self, index: &Index<FileItem>) -> usize {
        if self.layout.is_voicemail {
            index.counts().stored_messages
        } else {
            index.counts().stored
        }
    }
}

fn token_path(root: &Path, from: usize, to: usize) -> PathBuf {
    root.join(STAGING_DIR).join(format!("mark-{from}-{to}"))
}

/// The first by name of all that is below a folder and is no folder.
fn first_file(folder: &Path) -> Option<PathBuf> {
    let entries = fs::read_dir(folder).ok()?.flatten();
    let entries = entries.map(|entry| {
        (
            entry.path(),
            entry.file_type().is_ok_and(|kind| kind.is_dir()),
        )
    });
    let mut entries = entries.collect::<BTreeSet<_>>().into_iter();
    entries.find_map(|(path, is_folder)| {
        if is_folder {
            first_file(&path)
        } else {
            Some(path)
        }
    })
}
