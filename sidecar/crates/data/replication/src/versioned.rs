//! Starts the engines of the data that has versions: AstDB, voicemail and files.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use pbx_asterisk::AsteriskProcess;
use pbx_asterisk_config::Snapshot;
use pbx_crds::names::ASTDB_MOUNT;
use pbx_peer::stream::{Dialer, Routes, Service};
use pbx_support::role::RoleState;
use pbx_support::task_queue::TaskQueue;
use pbx_support::watch::Latest as _;
use prometheus_client::metrics::counter::Counter;
use tokio::sync::{mpsc, oneshot, watch};

use crate::astdb::{AstDbStore, DatabasePaths};
use crate::engine::streams::{Purpose, Streams, route};
use crate::engine::{self, Node, Store};
use crate::folders::{FolderInputs, FolderStore, Layout};
use crate::metrics::ReplicationMetrics;
use crate::migrate;
use crate::status::{DataKind, ProgressReporter, ReplicationStatus};
use crate::trash::Trash;
use crate::voicemail::mwi;
use crate::{Settings, SyncRequest, sync};

/// Below the root folder that Asterisk sees. The indexes lie beside AstDB, so that they share its fate.
const LIB_DIR: &str = "var/lib/asterisk";
const INDEX_DIR: &str = "pbx-ha-index";

/// Where other tasks run their jobs.
pub struct Engines {
    pub astdb: TaskQueue<Node<AstDbStore>>,
    pub files: TaskQueue<Node<FolderStore>>,
}

pub struct Starter<'a> {
    pub settings: &'a Settings,
    /// This node runs an Asterisk as a standby too.
    pub is_hot: bool,
    pub role: &'a watch::Receiver<RoleState>,
    pub is_writing: watch::Receiver<bool>,
    pub asterisk: &'a watch::Receiver<Option<AsteriskProcess>>,
    pub configuration: &'a watch::Receiver<Option<Arc<Snapshot>>>,
    pub status: watch::Sender<ReplicationStatus>,
    pub metrics: ReplicationMetrics,
    pub trash: &'a Trash,
    /// Each engine adds its own.
    pub syncs: Vec<mpsc::Sender<SyncRequest>>,
}

impl Starter<'_> {
    pub fn start(
        mut self,
        dialer: &Dialer,
        routes: &mut Routes,
    ) -> (Engines, Vec<mpsc::Sender<SyncRequest>>) {
        let purposes = [
            Purpose::AstDbIndex,
            Purpose::VoicemailIndex,
            Purpose::VoicemailContents,
            Purpose::FilesIndex,
            Purpose::FilesContents,
        ];
        let [keys, mailboxes, messages, folders, files] =
            route(dialer, routes.subscribe(Service::Data), purposes);
        let (asterisk, trash, is_hot) = (self.asterisk.clone(), self.trash.clone(), self.is_hot);
        let mounted = Path::new(ASTDB_MOUNT);
        let mounted = mounted.is_dir().then(|| mounted.join(INDEX_DIR));
        let paths = self.index_dir().or(mounted).map(|scratch| DatabasePaths {
            database: scratch.with_file_name("astdb.sqlite3"),
            scratch,
        });
        let is_writing = self.is_writing.clone();
        let astdb = self.spawn(DataKind::AstDb, true, keys, None, move || {
            AstDbStore::new(asterisk, is_writing, paths, is_hot, trash)
        });
        let config = &self.settings.asterisk;
        let sees_spool = config.voicemail_folder().parent().is_some_and(Path::is_dir);
        let voicemail = FolderInputs {
            mwi: Some(mwi::start(self.asterisk.clone(), self.role.clone())),
            sent_bytes: Counter::default(),
            ..self.folder_inputs(Layout::voicemail(config), messages)
        };
        let files = self.folder_inputs(Layout::files(config), files);
        let [for_voicemail, for_files] = [(); 2].map(|()| Some(migrate::was_downgraded(&astdb)));
        self.spawn(
            DataKind::Voicemail,
            sees_spool,
            mailboxes,
            for_voicemail,
            || FolderStore::new(voicemail),
        );
        let engines = Engines {
            astdb,
            files: self.spawn(DataKind::Files, sees_spool, folders, for_files, || {
                FolderStore::new(files)
            }),
        };
        (engines, self.syncs)
    }

    /// `None` if the sidecar does not see Asterisk's database.
    fn index_dir(&self) -> Option<PathBuf> {
        let lib = self.settings.asterisk.file_system().join(LIB_DIR);
        lib.is_dir().then(|| lib.join(INDEX_DIR))
    }

    fn folder_inputs(&self, layout: Layout, contents: Streams) -> FolderInputs {
        let role = self.role.latest();
        FolderInputs {
            seat: self.settings.seat,
            // Servers share the setting while they run.
            adds_roots: self.settings.is_in_pod && !layout.is_voicemail,
            // A suspended Asterisk has deleted nothing, however long the sidecar was away.
            was_serving: role.is_active && !role.is_suspended,
            is_writing: self.is_writing.clone(),
            asterisk: self.asterisk.clone(),
            configuration: self.configuration.clone(),
            layout,
            contents,
            trash: self.trash.clone(),
            mwi: None,
            megabits_per_second: self.settings.asterisk.copy_megabits_per_second,
            sent_bytes: self.metrics.files_sent_bytes.clone(),
        }
    }

    fn spawn<S: Store>(
        &mut self,
        kind: DataKind,
        can_hold_data: bool,
        streams: Streams,
        was_downgraded: Option<oneshot::Receiver<bool>>,
        store: impl FnOnce() -> S + Send + 'static,
    ) -> TaskQueue<Node<S>> {
        let (name, metrics) = match kind {
            DataKind::Voicemail => ("voicemail", &self.metrics.voicemail),
            DataKind::Files => ("files", &self.metrics.files),
            _ => ("astdb", &self.metrics.astdb),
        };
        let (queue, jobs) = TaskQueue::new();
        let (syncs, sync_requests) = mpsc::channel(sync::QUEUE_CAPACITY);
        self.syncs.push(syncs);
        let inputs = engine::Inputs {
            name,
            index_path: self
                .index_dir()
                .map(|folder| folder.join(format!("{name}.redb"))),
            holds_data: can_hold_data && !self.settings.is_vote_only,
            was_downgraded,
            seats: self.settings.peer_seats.clone(),
            streams,
            role: self.role.clone(),
            is_writing: self.is_writing.clone(),
            sync_requests,
            jobs,
            progress: ProgressReporter::new(&self.status, kind),
            metrics: metrics.clone(),
        };
        engine::spawn(inputs, store);
        queue
    }
}
