//! Two nodes, each with a real engine, folder and index, connected over loopback.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use pbx_peer::stream::{Dialer, Listeners, PeerAddresses, Routes, Service, StreamKey};
use pbx_support::role::RoleState;
use pbx_support::task_queue::TaskQueue;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::registry::Registry;
use tempfile::TempDir;
use tokio::net::TcpListener;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};

use crate::SyncRequest;
use crate::engine::streams::{Purpose, route};
use crate::engine::{self, Node, Store as _};
use crate::folders::layout::Root;
use crate::folders::{FolderInputs, FolderStore, Layout};
use crate::metrics::{KindMetrics, ReplicationMetrics};
use crate::status::{DataKind, DataProblem, ProgressReporter};
use crate::trash::Trash;

const WAIT_TIMEOUT: Duration = Duration::from_mins(1);
pub const VOICEMAIL: &str = "/var/spool/asterisk/voicemail";
/// In the place of a folder: all that a sidecar replicates as files.
pub const ALL: &str = "/var";
pub const MONITOR: &str = "/var/spool/asterisk/monitor";

struct Sidecar {
    role: watch::Sender<RoleState>,
    is_writing: watch::Sender<bool>,
    syncs: mpsc::Sender<SyncRequest>,
    jobs: TaskQueue<Node<FolderStore>>,
    listener: JoinHandle<()>,
    metrics: KindMetrics,
}

pub struct Pair {
    name: &'static str,
    disks: [TempDir; 2],
    pub roots: [PathBuf; 2],
    sidecars: [Option<Sidecar>; 2],
    pub addresses: watch::Sender<PeerAddresses>,
    keys: watch::Sender<Vec<StreamKey>>,
    epoch: u64,
    pub sent_bytes: Counter,
    /// Of each node's next start, with [`ALL`].
    pub copied_folders: [Vec<PathBuf>; 2],
    pub is_in_pods: bool,
}

impl Pair {
    /// Two nodes that replicate the folder `name`, and are off.
    pub fn new(name: &'static str) -> Self {
        let disks = [(); 2].map(|()| tempfile::tempdir().unwrap());
        let roots = [0, 1].map(|seat| disks[seat].path().join(&name[1..]));
        for root in &roots {
            fs::create_dir_all(root).unwrap();
        }
        Self {
            name,
            disks,
            roots,
            sidecars: [None, None],
            addresses: watch::Sender::new(vec![Vec::new(); 2]),
            keys: watch::Sender::new(vec![StreamKey::new([7; 32])]),
            epoch: 0,
            sent_bytes: Counter::default(),
            copied_folders: Default::default(),
            is_in_pods: false,
        }
    }

    /// Node 0 serves, and node 1 stands by.
    pub async fn serving(name: &'static str) -> Self {
        let mut pair = Self::new(name);
        pair.start(0).await;
        pair.start(1).await;
        pair.promote(0).await;
        pair
    }

    pub async fn start(&mut self, seat: usize) {
        self.start_as(seat, false).await;
    }

    /// `was_serving`: the sidecar finds an Asterisk that serves.
    pub async fn start_as(&mut self, seat: usize, was_serving: bool) {
        let mut routes = Routes::default();
        let dialer = Dialer::new(
            self.keys.subscribe(),
            seat as u8,
            self.addresses.subscribe(),
        );
        let purposes = [Purpose::FilesIndex, Purpose::FilesContents];
        let [streams, contents] = route(&dialer, routes.subscribe(Service::Data), purposes);
        let socket = TcpListener::bind("127.0.0.1:0").await.unwrap();
        self.addresses
            .send_modify(|all| all[seat] = vec![socket.local_addr().unwrap()]);
        let listeners = Listeners::new(self.keys.subscribe(), seat as u8, routes, |_| {});
        let ((syncs, sync_requests), (queue, jobs)) = (mpsc::channel(1), TaskQueue::new());
        let sidecar = Sidecar {
            role: watch::Sender::default(),
            is_writing: watch::Sender::default(),
            syncs,
            jobs: queue,
            metrics: ReplicationMetrics::new(&mut Registry::default()).files,
            listener: tokio::spawn(async move { listeners.serve(socket).await }),
        };
        if was_serving {
            let serve = |role: &mut RoleState| (role.is_active, role.epoch) = (true, self.epoch);
            sidecar.role.send_modify(serve);
            sidecar.is_writing.send_replace(true);
        }
        let root = Root {
            name: self.name.into(),
            path: self.roots[seat].clone(),
            has_only_custom: false,
        };
        let layout = match self.name {
            ALL => Layout::files_below(self.disks[seat].path(), &self.copied_folders[seat]),
            name => Layout {
                roots: vec![root],
                is_voicemail: name == VOICEMAIL,
            },
        };
        let trash = Trash::in_folder(self.disks[seat].path());
        let store = FolderInputs {
            layout,
            seat,
            adds_roots: self.is_in_pods,
            was_serving,
            is_writing: sidecar.is_writing.subscribe(),
            asterisk: watch::channel(None).1,
            configuration: watch::channel(None).1,
            contents,
            trash,
            mwi: None,
            megabits_per_second: Some(0),
            sent_bytes: self.sent_bytes.clone(),
        };
        let inputs = engine::Inputs {
            was_downgraded: None,
            name: "files",
            index_path: Some(self.index_path(seat)),
            holds_data: true,
            seats: vec![1 - seat],
            streams,
            role: sidecar.role.subscribe(),
            is_writing: sidecar.is_writing.subscribe(),
            sync_requests,
            jobs,
            progress: ProgressReporter::new(&watch::Sender::default(), DataKind::Files),
            metrics: sidecar.metrics.clone(),
        };
        engine::spawn(inputs, || FolderStore::new(store));
        self.sidecars[seat] = Some(sidecar);
        self.wait(seat, |node| node.replica.is_loaded()).await;
    }

    pub fn index_path(&self, seat: usize) -> PathBuf {
        self.disks[seat].path().join("index/files.redb")
    }

    /// Ends a sidecar without a last scan.
    pub async fn kill(&mut self, seat: usize) {
        let Sidecar {
            syncs,
            listener,
            role,
            ..
        } = self.sidecars[seat].take().unwrap();
        listener.abort();
        drop(role);
        syncs.closed().await;
    }

    fn sidecar(&self, seat: usize) -> &Sidecar {
        self.sidecars[seat].as_ref().unwrap()
    }

    /// The other node, if it served, drains until [`Self::end_drain`].
    pub async fn promote(&mut self, seat: usize) {
        self.epoch += 1;
        for other in [1 - seat, seat] {
            let Some(sidecar) = &self.sidecars[other] else {
                continue;
            };
            sidecar
                .role
                .send_modify(|role| (role.is_active, role.epoch) = (other == seat, self.epoch));
        }
        self.sidecar(seat).is_writing.send_replace(true);
        self.wait(seat, |node| {
            node.replica.index.is_active() && !node.replica.needs_scan()
        })
        .await;
    }

    /// Runs `step` on a standby whose Asterisk has begun to serve, before its replica knows that.
    pub async fn promote_during(
        &self,
        seat: usize,
        step: impl FnOnce(&mut Node<FolderStore>) + Send + 'static,
    ) {
        let Sidecar {
            is_writing, jobs, ..
        } = self.sidecar(seat);
        let is_writing = is_writing.clone();
        let job = move |node: &mut Node<FolderStore>| {
            is_writing.send_replace(true);
            step(node);
        };
        jobs.run(job).await.unwrap();
    }

    pub fn stop_writing(&self, seat: usize) {
        self.sidecar(seat).is_writing.send_replace(false);
    }

    pub async fn end_drain(&self, seat: usize) {
        self.stop_writing(seat);
        self.wait(seat, |node| !node.replica.index.header.is_writing)
            .await;
    }

    pub async fn wait(&self, seat: usize, holds: fn(&mut Node<FolderStore>) -> bool) {
        let wait = async {
            while self.sidecar(seat).jobs.run(holds).await != Some(true) {
                sleep(Duration::from_millis(10)).await;
            }
        };
        timeout(WAIT_TIMEOUT, wait).await.unwrap();
    }

    pub async fn wait_lag(&self, seat: usize, holds: fn(f64) -> bool) {
        let wait = async {
            while !holds(self.sidecar(seat).metrics.lag.get()) {
                sleep(Duration::from_millis(10)).await;
            }
        };
        timeout(WAIT_TIMEOUT, wait).await.unwrap();
    }

    /// Has a node scan, and waits until the other, if it runs, has stored all.
    pub async fn sync_from(&self, seat: usize) {
        assert!(self.try_sync_from(seat).await);
    }

    pub async fn try_sync_from(&self, seat: usize) -> bool {
        if self.sidecars[1 - seat].is_some() {
            self.wait(seat, |node| !node.replica.sources().is_empty())
                .await;
        }
        let (done, answer) = oneshot::channel();
        let to = Some(1 - seat);
        self.sidecar(seat)
            .syncs
            .send(SyncRequest { to, done })
            .await
            .unwrap();
        timeout(WAIT_TIMEOUT, answer).await.unwrap().is_ok()
    }

    /// Waits until both nodes have exactly these files.
    pub async fn expect(&self, files: &[(&str, &str)]) {
        let wanted: BTreeMap<String, String> = files
            .iter()
            .map(|(name, text)| ((*name).into(), (*text).into()))
            .collect();
        let wait = async {
            while self.files(0) != wanted || self.files(1) != wanted {
                sleep(Duration::from_millis(20)).await;
            }
        };
        let result = timeout(WAIT_TIMEOUT, wait).await;
        assert!(
            result.is_ok(),
            "{:?} and {:?} are not {wanted:?}",
            self.files(0),
            self.files(1)
        );
        // Whatever would undo this has had its turn.
        for seat in [0, 1, 0] {
            // A sync does not wait for a peer whose last word was that it cannot write.
            self.wait(seat, |node| {
                let mut peers = node.replica.data_peers();
                peers.all(|(_, peer)| !peer.store.has_failed)
            })
            .await;
            self.sync_from(seat).await;
        }
        assert_eq!([self.files(0), self.files(1)], [wanted.clone(), wanted]);
    }

    pub async fn problem(&self, seat: usize, kind: DataProblem) -> Option<String> {
        let problems = self
            .sidecar(seat)
            .jobs
            .run(|node| node.store.problems())
            .await
            .unwrap();
        problems
            .into_iter()
            .find(|(found, _)| *found == kind)
            .map(|(_, message)| message)
    }

    pub fn path(&self, seat: usize, name: &str) -> PathBuf {
        self.roots[seat].join(name)
    }

    pub fn write(&self, seat: usize, name: &str, text: &str) {
        let path = self.path(seat, name);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, text).unwrap();
    }

    pub fn files(&self, seat: usize) -> BTreeMap<String, String> {
        let mut files = tree(&self.roots[seat]);
        let is_own = |name: &str| name.contains("/pbx-ha-new/") || name.contains("/pbx-ha-trash/");
        files.retain(|name, _| !name.starts_with("pbx-ha-") && !is_own(name));
        files
    }

    /// The contents of what a node has set aside.
    pub fn kept(&self, seat: usize) -> Vec<String> {
        tree(&self.path(seat, "pbx-ha-kept"))
            .into_values()
            .collect()
    }

    pub fn trash(&self, seat: usize) -> Vec<String> {
        let mut texts: Vec<String> = tree(&self.roots[seat].with_file_name("pbx-ha-trash"))
            .into_values()
            .collect();
        // The trash notes the folder that they came from.
        texts.retain(|text| !text.starts_with(self.name));
        texts.sort();
        texts
    }
}

/// The text of each file, and the target of each link.
fn tree(root: &Path) -> BTreeMap<String, String> {
    let (mut files, mut folders) = (BTreeMap::new(), vec![root.to_owned()]);
    while let Some(folder) = folders.pop() {
        for path in fs::read_dir(folder)
            .into_iter()
            .flatten()
            .flatten()
            .map(|entry| entry.path())
        {
            let name = path.strip_prefix(root).unwrap().display().to_string();
            if let Ok(target) = fs::read_link(&path) {
                files.insert(name, format!("-> {}", target.display()));
            } else if path.is_dir() {
                folders.push(path);
            } else if path.is_file() {
                files.insert(
                    name,
                    String::from_utf8_lossy(&fs::read(path).unwrap_or_default()).into(),
                );
            }
        }
    }
    files
}
