//! Call files: only the active places them, and each at most once.
//!
//! A file that waits stays in the active's `outgoing`, and has a copy in a replicated folder, from which a successor makes its own. Just before it is due it
//! is taken out of Asterisk's sight. Its copy is then *noted*, and Asterisk gets the file back once the standbys have heard of that. So a successor knows
//! which files may have been placed. A standby's Asterisk runs without `pbx_spool`, which is loaded here after a promotion.
//!
//! Reading order: `decision` (pure), `folders`, and the loop in this file.

mod decision;
#[cfg(test)]
mod decision_tests;
mod folders;
#[cfg(test)]
mod sample_tests;

use std::path::Path;
use std::time::{Duration, SystemTime};

use pbx_asterisk::disk_thread::DiskThread;
use pbx_asterisk::{AsteriskProcess, call_files};
use pbx_core::BootTime;
use pbx_crds::copied_folders::CALL_FILES;
use pbx_crds::copies::{DATA_KEPT_ASIDE, DATA_SKIPPED, DataProblemStatus};
use pbx_crds::error_chain::chain;
use pbx_support::clock::now;
use pbx_support::poll_gate::PollGate;
use pbx_support::role::{REPLICATION_DELAY, RoleState};
use pbx_support::task_queue::TaskQueue;
use pbx_support::watch::Latest as _;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::{sleep, timeout};

use self::decision::{MOVE_TIMEOUT, Phase, Reason, Step};
use self::folders::{Folders, Listing, MAX_FILES};
use crate::Settings;
use crate::disk::DiskError;
use crate::engine::Node;
use crate::folders::FolderStore;
use crate::folders::item::FileItem;
use crate::folders::layout::Leaf;
use crate::rules::Entry;
use crate::status::ReplicationStatus;

const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// While a due file waits for the standbys, and after a step.
const SHORT_POLL_INTERVAL: Duration = Duration::from_millis(50);
/// A standby leaves its files alone until a successor that shares the folder has claimed it.
const STANDBY_DELAY: Duration = Duration::from_secs(3);
/// The files' engine may hang on a disk, and a due file must not.
const INDEX_TIMEOUT: Duration = Duration::from_millis(500);
const AMI_TIMEOUT: Duration = Duration::from_secs(10);

/// What the loop follows, and where it reports.
pub(crate) struct Inputs {
    pub role: watch::Receiver<RoleState>,
    pub is_writing: watch::Receiver<bool>,
    pub asterisk: watch::Receiver<Option<AsteriskProcess>>,
    pub files: TaskQueue<Node<FolderStore>>,
    pub status: watch::Sender<ReplicationStatus>,
}

/// The handle of the loop.
pub(crate) struct CallFiles(mpsc::Sender<oneshot::Sender<()>>);

impl CallFiles {
    pub fn start(settings: &Settings, inputs: Inputs) -> Self {
        let (flushes, requests) = mpsc::channel(1);
        let voicemail = settings.asterisk.voicemail_folder();
        let spool = voicemail.parent().filter(|spool| spool.is_dir());
        let start = |spool: &Path| DiskThread::start("call-files", Folders::new(spool.into()));
        if !settings.is_vote_only {
            let disk = spool.map(start).transpose().unwrap_or_else(|error| {
                tracing::error!(%error, "cannot start the disk thread: call files are not replicated");
                None
            });
            let task = Task {
                inputs,
                disk,
                node: settings.node.clone(),
                started: None,
                flushed_at: None,
                role: (RoleState::default(), now()),
                failures: [None, None],
                is_idle: false,
            };
            tokio::spawn(task.run(requests));
        }
        Self(flushes)
    }

    /// Before a planned move: returns once the files that wait have their copies. Those that fall due during the move are left to the successor.
    pub async fn flush(&self) {
        let (done, answer) = oneshot::channel();
        if self.0.try_send(done).is_ok() {
            let _ = timeout(2 * INDEX_TIMEOUT, answer).await;
        }
    }
}

struct Task {
    inputs: Inputs,
    /// None if the sidecar does not see the spool: Asterisk is then left alone with its files.
    disk: Option<DiskThread<Folders>>,
    node: String,
    /// The number of the Asterisk that places call files here.
    started: Option<u64>,
    /// When a planned move of this active last asked for a flush.
    flushed_at: Option<BootTime>,
    /// With the time since when.
    role: (RoleState, BootTime),
    /// Of loading the module, and of the last round on the disk.
    failures: [Option<String>; 2],
    /// The last round has found no file, and inotify will report the next.
    is_idle: bool,
}

impl Task {
    async fn run(mut self, mut flushes: mpsc::Receiver<oneshot::Sender<()>>) {
        if let Some(disk) = &self.disk {
            let _ = disk.run(|folders| folders.create_all()).await;
        }
        let mut flush: Option<oneshot::Sender<()>> = None;
        let mut gate = PollGate::default();
        let (mut role, mut asterisk) = (self.inputs.role.clone(), self.inputs.asterisk.clone());
        loop {
            self.is_idle = false;
            let pause = match self.phase().await {
                Some(phase) => self.round(phase).await,
                None => None,
            };
            if let Some(done) = flush.take() {
                let _ = done.send(());
            }
            let has_problems = self.report().await;
            let is_idle = self.is_idle && !has_problems;
            tokio::select! {
                Some(done) = flushes.recv() => (flush, self.flushed_at) = (Some(done), Some(now())),
                () = sleep(pause.unwrap_or_default()), if pause.is_some() => {}
                () = gate.wait(POLL_INTERVAL, is_idle) => {}
                Ok(()) = role.changed(), if is_idle => {}
                Ok(()) = asterisk.changed(), if is_idle => {}
            }
        }
    }

    /// None while there is nothing to do. Starts the module when that is due.
    async fn phase(&mut self) -> Option<Phase> {
        let role = self.inputs.role.latest();
        if (role.is_active, role.has_active) != (self.role.0.is_active, self.role.0.has_active) {
            self.role = (role, now());
        }
        let lasted = now().since(self.role.1);
        if !role.is_active {
            (self.failures[0], self.flushed_at) = (None, None);
            let is_writing = self.inputs.is_writing.latest();
            let is_standby = role.has_active && lasted >= STANDBY_DELAY;
            return is_standby.then_some(Phase::Standby { is_writing });
        }
        let process = self.inputs.asterisk.latest();
        let process = process.filter(|_| !role.is_suspended && lasted >= REPLICATION_DELAY)?;
        if self.started != Some(process.number) {
            let started = timeout(AMI_TIMEOUT, self.start_module(&process)).await;
            let started = started.unwrap_or_else(|_| {
                Err("it has not answered the request in time, and is asked again".into())
            });
            let failure = |why| {
                format!("no call file is placed, since Asterisk has not loaded pbx_spool.so: {why}")
            };
            let is_first_try = lasted < AMI_TIMEOUT;
            self.failures[0] = started.clone().err().filter(|_| !is_first_try).map(failure);
            started.ok()?;
            self.started = Some(process.number);
        }
        Some(Phase::Serving)
    }

    async fn start_module(&mut self, process: &AsteriskProcess) -> Result<(), String> {
        let config = &process.built_config;
        let is_held_back = call_files::is_held_back(config).await;
        if is_held_back.map_err(|error| chain(&error))? {
            self.round(Phase::Starting).await;
            call_files::start(config).await.map_err(|it| chain(&it))?;
        }
        Ok(())
    }

    /// Takes the next step of each file. Returns the pause after which one is due, if that is short.
    async fn round(&mut self, phase: Phase) -> Option<Duration> {
        let (disk, node) = (self.disk.clone()?, self.node.clone());
        let listed = disk.run(move |folders| {
            if !matches!(phase, Phase::Standby { .. }) {
                // On a full disk the files that wait must still be looked after.
                let _ = folders.claim(&node);
            } else if folders.claimant().is_some_and(|other| other != node) {
                return Ok((Listing::new(), false));
            }
            let listing = folders.list(SystemTime::now(), phase != Phase::Serving)?;
            Ok::<_, DiskError>((listing, folders.watch()))
        });
        let mut listing = match listed.await {
            Ok((listing, is_watched)) if listing.is_empty() => {
                self.failures[1] = None;
                self.is_idle = is_watched && phase != Phase::Starting;
                return None;
            }
            Ok((listing, _)) => listing,
            Err(error) => {
                self.failures[1] = Some(chain(&error));
                return None;
            }
        };
        let is_move_pending = self
            .flushed_at
            .is_some_and(|at| now().since(at) < MOVE_TIMEOUT);
        for (file, _) in listing.values_mut() {
            file.is_move_pending = is_move_pending;
        }
        let unindexed = listing.clone();
        let indexed = self.inputs.files.run(move |node| {
            add_index(node, &mut listing);
            listing
        });
        let listing = match timeout(INDEX_TIMEOUT, indexed).await {
            Ok(Some(listing)) => listing,
            _ if matches!(phase, Phase::Standby { .. }) => return None,
            _ => unindexed,
        };
        if self.inputs.role.latest().is_active == matches!(phase, Phase::Standby { .. }) {
            return None;
        }
        let (pause, failure) = disk.run(move |it| take_steps(it, &listing, phase)).await;
        self.failures[1] = failure.map(|error| chain(&error));
        pause
    }

    /// Returns whether there are problems.
    async fn report(&self) -> bool {
        let problem = |reason: &str, message| DataProblemStatus {
            name: "call files".into(),
            reason: reason.into(),
            message,
        };
        let failures = self.failures.iter().flatten().cloned();
        let mut problems: Vec<_> = failures.map(|it| problem(DATA_SKIPPED, it)).collect();
        if let Some(disk) = &self.disk {
            let found = disk.run(|it| (it.is_overfull, Reason::ALL.map(|why| it.set_aside(why))));
            let (is_overfull, kept) = found.await;
            problems.extend(is_overfull.then(|| {
                let message = format!("outgoing has more than {MAX_FILES} files, so not all are replicated: queue fewer at a time");
                problem(DATA_SKIPPED, message)
            }));
            let kept = Reason::ALL.into_iter().zip(kept);
            let kept = kept.filter_map(|(reason, folder)| Some(kept_message(reason, &folder?)));
            problems.extend(kept.map(|message| problem(DATA_KEPT_ASIDE, message)));
        }
        let has_problems = !problems.is_empty();
        self.inputs.status.send_if_modified(|status| {
            std::mem::replace(&mut status.call_file_problems, problems) != status.call_file_problems
        });
        has_problems
    }
}

/// Adds what the index says of each copy. A standby that has the active's own folder, or cannot tell yet, gets no files.
fn add_index(node: &Node<FolderStore>, listing: &mut Listing) {
    let (replica, layout) = (&node.replica, node.store.layout());
    let Some(folder) = layout.folder(Path::new(CALL_FILES)) else {
        return;
    };
    let is_standby = replica.active().is_some();
    if is_standby && node.store.is_shared(folder.root) || !is_standby && !replica.is_writing() {
        return listing.clear();
    }
    for (name, (file, stamp)) in listing {
        let entry = replica.index.get(&layout.key(&folder, Leaf::File(name)));
        let on_disk = stamp.map(FileItem::File);
        let wanted = entry.and_then(Entry::wanted);
        file.is_indexed =
            !replica.needs_scan() && on_disk.map(|it| it.unrounded(wanted)).as_ref() == wanted;
        file.is_known = entry.is_some_and(|entry| {
            let mut peers = replica.data_peers();
            peers.all(|(_, peer)| peer.position.covers(&entry.item.version))
        });
    }
}

fn take_steps(
    folders: &Folders,
    listing: &Listing,
    phase: Phase,
) -> (Option<Duration>, Option<DiskError>) {
    let (mut pause, mut failure) = (POLL_INTERVAL, None);
    for (name, (file, _)) in listing {
        let now = SystemTime::now();
        let Some(step) = file.next_step(phase, now) else {
            if let Some(at) = file.next_at().filter(|_| phase == Phase::Serving) {
                pause = pause.min(at.duration_since(now).unwrap_or(SHORT_POLL_INTERVAL));
            }
            continue;
        };
        if let Step::SetAside(reason) = step {
            tracing::warn!(file = %name.display(), ?reason, "a call file is set aside");
        }
        match folders.apply(name, file, step) {
            Ok(()) => pause = pause.min(SHORT_POLL_INTERVAL),
            // A call that may be placed twice is better than one that is never placed.
            Err(error) if step == Step::Note && file.original.is_some_and(|it| it.is_held) => {
                failure = folders
                    .apply(name, file, Step::Release)
                    .err()
                    .or(Some(error));
            }
            Err(error) => failure = Some(error),
        }
    }
    (Some(pause).filter(|it| *it < POLL_INTERVAL), failure)
}

fn kept_message(reason: Reason, folder: &Path) -> String {
    let what = match reason {
        Reason::InDoubt => {
            "may have been placed before a failover or restart, and are not placed again"
        }
        Reason::Overdue => {
            "were more than ten minutes overdue when a node took over, and are not placed"
        }
        Reason::OfStandby => "were found on this node as a standby, and are not placed",
    };
    format!(
        "the files in /var/spool/asterisk/{} {what}: move those that you need into outgoing on the active, and remove the rest",
        folder.display()
    )
}
