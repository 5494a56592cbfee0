//! Call files: only the active places them, and each attempt at most once.
//!
//! A file that waits stays in the active's `outgoing`, and has a copy in a replicated folder, from which a successor makes its own. Just before it is due its
//! copy gets a note, so that a successor knows which files may have been placed. If the standbys do not confirm that in time, the file is held out of
//! Asterisk's sight until they do. A standby's Asterisk runs without `pbx_spool`, which is loaded here after a promotion.
//!
//! Reading order: `state` with `text`, `decision` and `round`, which `simulation` runs; `flush`, `folders`, and the loop in this file.

mod decision;
#[cfg(test)]
mod decision_tests;
mod flush;
mod folders;
mod round;
#[cfg(test)]
mod sample_tests;
#[cfg(test)]
mod simulation;
mod state;
mod text;

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use pbx_api::View;
use pbx_asterisk::disk_thread::DiskThread;
use pbx_asterisk::{AsteriskProcess, call_files};
use pbx_core::BootTime;
use pbx_crds::copied_folders::CALL_FILES;
use pbx_crds::copies::DataProblemStatus;
use pbx_crds::error_chain::chain;
use pbx_support::clock::now;
use pbx_support::poll_gate::PollGate;
use pbx_support::role::{REPLICATION_DELAY, RoleState};
use pbx_support::task_queue::TaskQueue;
use pbx_support::watch::Latest as _;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::{sleep, timeout};

use self::decision::{Context, MOVE_TIMEOUT, Phase, Reason, Step};
pub use self::flush::MAX_TIME as MAX_CALL_FILES_DELAY;
use self::flush::{Flush, Progress};
use self::folders::{Folders, Listing, MAX_FILES};
use self::state::{Attempt, Copy};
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
const INDEX_TIMEOUT: Duration = Duration::from_secs(1);
/// A round takes up to so many times as long as its listing.
const MARGIN_FACTOR: u32 = 4;
const MAX_MARGIN: Duration = Duration::from_secs(5);
/// A copy that came so shortly before a promotion may be of a batch whose rest has not come.
const BATCH_TIME: Duration = Duration::from_secs(10);
/// That is reported until the former active is back, and for this long at most.
const BATCH_WARNING_TIME: Duration = Duration::from_hours(1);
/// An active's report of a failed step still counts at a promotion this much later.
const FAILURE_TIME: Duration = Duration::from_secs(15);
/// Of this kind of data, in the status.
const NAME: &str = "call files";
/// The name for a failure after which Asterisk may place a file without a note. A successor looks for it.
const DUE_NAME: &str = "due call files";
/// A file that falls due meanwhile can still be held.
const RINGING_TIMEOUT: Duration = Duration::from_millis(300);
const AMI_TIMEOUT: Duration = Duration::from_secs(10);

/// What the loop follows, and where it reports.
pub(crate) struct Inputs {
    pub role: watch::Receiver<RoleState>,
    pub is_writing: watch::Receiver<bool>,
    pub view: watch::Receiver<Arc<View>>,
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
                may_lack_note: false,
                is_idle: false,
                confirmed: BTreeMap::new(),
                is_batch_cut: false,
                former_active: None,
                former_failed_at: None,
            };
            tokio::spawn(task.run(requests));
        }
        Self(flushes)
    }

    /// Before a planned move: returns once the files that wait have their copies, and Asterisk has begun those that it was given. Those that fall due during the move are left to the successor.
    ///
    /// Returns false if that was given up.
    pub async fn flush(&self) -> bool {
        let (done, answer) = oneshot::channel();
        match self.0.try_send(done) {
            Ok(()) => matches!(timeout(flush::MAX_TIME, answer).await, Ok(Ok(()))),
            // A voter has no loop.
            Err(_) => self.0.is_closed(),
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
    /// The last round's failure was that of a note or a hold.
    may_lack_note: bool,
    /// The last round has found no file, and inotify will report the next.
    is_idle: bool,
    /// The notes that the standbys have confirmed, for a round that cannot wait for the index.
    confirmed: BTreeMap<OsString, Copy>,
    /// Copies were still coming when this node was promoted, and a node has not been heard since.
    is_batch_cut: bool,
    /// The seat of the last other node that was seen as the active, and its epoch.
    former_active: Option<(usize, i64)>,
    /// When that node was last seen to report [`DUE_NAME`].
    former_failed_at: Option<BootTime>,
}

/// What a round leaves to the next.
#[derive(Default)]
struct Rest {
    /// If it is shorter than the usual one.
    pause: Option<Duration>,
    delaying_move: usize,
    has_files: bool,
}

impl Task {
    async fn run(mut self, mut flushes: mpsc::Receiver<oneshot::Sender<()>>) {
        if let Some(disk) = &self.disk {
            let _ = disk.run(|folders| folders.create_all()).await;
        }
        let mut flush: Option<(Flush, oneshot::Sender<()>)> = None;
        let mut gate = PollGate::default();
        let (mut role, mut asterisk) = (self.inputs.role.clone(), self.inputs.asterisk.clone());
        loop {
            self.is_idle = false;
            self.watch_active();
            let phase = self.phase().await;
            let Rest {
                pause,
                delaying_move,
                has_files,
            } = self.round(phase).await;
            flush = flush.and_then(|it| self.go_on_flushing(it, delaying_move));
            // On a busy machine a move's request waits for seconds, until the present round has ended.
            let may_delay = flush.is_some() || has_files && phase == Phase::Serving;
            self.inputs.status.send_if_modified(|it| {
                std::mem::replace(&mut it.may_call_files_delay_move, may_delay) != may_delay
            });
            let has_problems = self.report().await;
            let is_idle = self.is_idle && !has_problems;
            tokio::select! {
                Some(done) = flushes.recv() => (flush, self.flushed_at) = (Some((Flush::new(now()), done)), Some(now())),
                () = sleep(pause.unwrap_or_default()), if pause.is_some() => {}
                () = gate.wait(POLL_INTERVAL, is_idle) => {}
                Ok(()) = role.changed() => {}
                Ok(()) = asterisk.changed(), if is_idle => {}
            }
        }
    }

    /// Returns the flush unless it has ended.
    fn go_on_flushing(
        &mut self,
        (mut flush, done): (Flush, oneshot::Sender<()>),
        left: usize,
    ) -> Option<(Flush, oneshot::Sender<()>)> {
        self.flushed_at = self.flushed_at.map(|_| now());
        match flush.on_round(now(), left) {
            Progress::GoesOn => return Some((flush, done)),
            Progress::Done => drop(done.send(())),
            Progress::GivenUp => {
                tracing::warn!(left, "call files are not copied in time for the move");
            }
        }
        None
    }

    /// An active with a read-only disk can neither note nor hold a file. Only its report tells that.
    fn watch_active(&mut self) {
        let view = self.inputs.view.latest();
        let Some(seat) = view.active.filter(|it| *it != view.own) else {
            return;
        };
        self.former_active = Some((seat, view.epoch));
        let reports = view.nodes.get(seat).into_iter().flat_map(|it| &it.report);
        let mut problems = reports.flat_map(|it| &it.data_problems);
        if problems.any(|it| it.name == DUE_NAME) {
            self.former_failed_at = Some(now());
        }
    }

    /// The seat of the active before this one, if no other can have served in between.
    fn predecessor(&self) -> Option<usize> {
        let (seat, epoch) = self.former_active?;
        (self.inputs.view.latest().epoch == epoch + 1).then_some(seat)
    }

    /// Starts the module when that is due.
    async fn phase(&mut self) -> Phase {
        let role = self.inputs.role.latest();
        if (role.is_active, role.has_active) != (self.role.0.is_active, self.role.0.has_active) {
            self.role = (role, now());
        }
        let lasted = now().since(self.role.1);
        if !role.is_active {
            (self.failures[0], self.flushed_at) = (None, None);
            self.is_batch_cut = false;
            let is_standby = role.has_active && lasted >= STANDBY_DELAY;
            return if is_standby {
                Phase::Standby
            } else {
                Phase::Paused
            };
        }
        let process = self.inputs.asterisk.latest();
        let Some(process) = process.filter(|_| !role.is_suspended && lasted >= REPLICATION_DELAY)
        else {
            return Phase::Paused;
        };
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
            if started.is_err() {
                return Phase::Paused;
            }
            self.started = Some(process.number);
        }
        let is_moving = self
            .flushed_at
            .is_some_and(|at| now().since(at) < MOVE_TIMEOUT);
        if is_moving {
            Phase::Moving
        } else {
            Phase::Serving
        }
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

    /// Takes the next step of each file.
    async fn round(&mut self, phase: Phase) -> Rest {
        let (began, is_active) = (now(), self.role.0.is_active);
        let Some(disk) = self.disk.clone() else {
            return Rest::default();
        };
        let Some(mut listing) = self.list(&disk, phase).await else {
            return Rest::default();
        };
        let listing_time = now().since(began);
        if matches!(phase, Phase::Serving | Phase::Moving) {
            self.mark_ringing(&disk, &mut listing).await;
        }
        let mut context = Context {
            phase,
            role_since: SystemTime::now() - now().since(self.role.1),
            is_writing: is_active || self.inputs.is_writing.latest(),
            has_heard_all: false,
            may_lack_notes: (self.former_failed_at)
                .is_some_and(|at| self.role.1.since(at) < FAILURE_TIME),
            margin: MAX_MARGIN.min(MARGIN_FACTOR * listing_time),
        };
        self.ask_index(&mut listing, &mut context).await;
        if self.inputs.role.latest().is_active != is_active {
            (context.phase, context.is_writing) = (Phase::Paused, false);
        }
        let outcome = disk.run(move |folders| {
            let files = listing.iter().map(|(name, (file, _))| (&**name, file));
            round::run(folders, &context, files.collect())
        });
        let outcome = outcome.await;
        self.failures[1] = outcome.failure.map(|error| chain(&error));
        self.may_lack_note = outcome.may_lack_note;
        let is_busy = outcome.is_busy || phase == Phase::Moving;
        let short = is_busy.then_some(SHORT_POLL_INTERVAL.max(listing_time));
        let pause = outcome
            .next_at
            .map(time_until)
            .into_iter()
            .chain(short)
            .min();
        Rest {
            // The usual pause may be prolonged, to share a wake-up.
            pause: pause.filter(|it| *it < 2 * POLL_INTERVAL),
            delaying_move: outcome.delaying_move,
            has_files: true,
        }
    }

    /// `None` if there is nothing to look after.
    async fn list(&mut self, disk: &DiskThread<Folders>, phase: Phase) -> Option<Listing> {
        let (node, is_active) = (self.node.clone(), self.role.0.is_active);
        let listed = disk.run(move |folders| {
            if is_active {
                // On a full disk the files that wait must still be looked after.
                let _ = folders.claim(&node);
            } else if folders.claimant().is_some_and(|other| other != node) {
                return Ok((Listing::new(), false));
            }
            let reads_all = matches!(phase, Phase::Starting | Phase::Standby);
            let listing = folders.list(SystemTime::now(), reads_all)?;
            Ok::<_, DiskError>((listing, folders.watch()))
        });
        match listed.await {
            Ok((listing, is_watched)) if listing.is_empty() && !self.is_batch_cut => {
                (self.failures[1], self.may_lack_note) = (None, false);
                self.is_idle = is_watched && matches!(phase, Phase::Serving | Phase::Standby);
                None
            }
            Ok((listing, _)) => Some(listing),
            Err(error) => {
                self.failures[1] = Some(chain(&error));
                None
            }
        }
    }

    /// Asks Asterisk only while a file with retries is begun. Without an answer, each may have been answered.
    async fn mark_ringing(&self, disk: &DiskThread<Folders>, listing: &mut Listing) {
        let begun = disk.run(|folders| folders.begun()).await;
        let process = self.inputs.asterisk.latest();
        let Some(process) = process.filter(|_| begun.iter().any(|(_, it)| it.has_retry)) else {
            return;
        };
        let asked = timeout(RINGING_TIMEOUT, call_files::ringing(&process.built_config)).await;
        let ringing = asked.ok().and_then(Result::ok).unwrap_or_default();
        let mut alike = BTreeMap::<_, usize>::new();
        for (_, it) in &begun {
            *alike.entry(&it.channel).or_default() += 1;
        }
        alike.retain(|channel, count| text::all_ring(channel, *count, &ringing));
        for (name, attempts) in begun.iter().filter(|(_, it)| it.has_retry) {
            if alike.contains_key(&attempts.channel)
                && let Some(original) = listing.get_mut(name).and_then(|it| it.0.original.as_mut())
            {
                original.attempt = Attempt::Ringing;
            }
        }
    }

    /// Adds what the index says, unless a file needs a step before it answers.
    async fn ask_index(&mut self, listing: &mut Listing, context: &mut Context) {
        let (mut wait, now) = (INDEX_TIMEOUT, SystemTime::now());
        for (name, (file, _)) in listing.iter_mut() {
            file.is_confirmed = file.is_noted() && self.confirmed.get(name) == file.copy.as_ref();
            // Copies are made only with the index. A move's first round must hold the files that are about due.
            let has_time = context.phase == Phase::Moving
                && file.original.is_none_or(|it| {
                    it.is_held || it.is_begun() || it.due_at > now + 2 * INDEX_TIMEOUT
                });
            wait = match context.next_step(file, now) {
                _ if has_time => wait,
                Some(Step::Hold | Step::Note) => Duration::ZERO,
                _ => context
                    .next_at(file, now)
                    .map_or(wait, |at| wait.min(time_until(at))),
            };
            let came_at = file
                .copy
                .filter(|it| !it.is_noted && file.paired.is_none())
                .map(|it| it.changed_at);
            let before_promotion = context.role_since - BATCH_TIME..context.role_since;
            self.is_batch_cut |=
                self.role.0.is_active && came_at.is_some_and(|at| before_promotion.contains(&at));
        }
        let mut asked = listing.clone();
        let predecessor = self.predecessor();
        let answer = self.inputs.files.run(move |node| {
            add_index(node, &mut asked);
            (asked, node.replica.has_heard(predecessor))
        });
        match timeout(wait.max(SHORT_POLL_INTERVAL), answer).await {
            Ok(Some(answer)) => (*listing, context.has_heard_all) = answer,
            // The folders may be the active's too.
            _ if context.phase == Phase::Standby => context.phase = Phase::Paused,
            _ => {}
        }
        self.is_batch_cut &= !context.has_heard_all;
        let confirmed = listing
            .iter()
            .filter(|(_, (file, _))| file.is_confirmed && file.is_noted());
        self.confirmed = confirmed
            .filter_map(|(name, (file, _))| Some((name.clone(), file.copy?)))
            .collect();
    }

    /// Returns whether there are problems.
    async fn report(&self) -> bool {
        let problem = |reason, message| DataProblemStatus {
            name: NAME.into(),
            reason,
            message,
        };
        let failures = self.failures.iter().flatten().cloned();
        let mut problems: Vec<_> = failures
            .map(|it| problem(pbx_crds::Reason::DataSkipped, it))
            .collect();
        if let Some(of_round) = problems.last_mut().filter(|_| self.may_lack_note) {
            of_round.name = DUE_NAME.into();
        }
        let is_recent = (BATCH_TIME..BATCH_WARNING_TIME).contains(&now().since(self.role.1));
        if self.is_batch_cut && is_recent {
            let message = "call files were being copied at the failover, so the last of them may be only on the former active: start that node, which passes them on or sets them aside";
            problems.push(problem(pbx_crds::Reason::DataMissing, message.into()));
        }
        if let Some(disk) = &self.disk {
            let found = disk.run(|it| (it.is_overfull, Reason::ALL.map(|why| it.set_aside(why))));
            let (is_overfull, kept) = found.await;
            problems.extend(is_overfull.then(|| {
                let message = format!("outgoing has more than {MAX_FILES} files, so not all are replicated: queue fewer at a time");
                problem(pbx_crds::Reason::DataSkipped, message)
            }));
            let kept = Reason::ALL.into_iter().zip(kept);
            let kept = kept.filter_map(|(reason, folder)| Some(kept_message(reason, &folder?)));
            problems.extend(kept.map(|message| problem(pbx_crds::Reason::DataKeptAside, message)));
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
        file.is_confirmed |= file.is_indexed
            && entry.is_some_and(|entry| {
                let mut peers = replica.data_peers();
                peers.all(|(_, peer)| peer.position.covers(&entry.item.version))
            });
    }
}

fn time_until(at: SystemTime) -> Duration {
    at.duration_since(SystemTime::now()).unwrap_or_default()
}

fn kept_message(reason: Reason, folder: &Path) -> String {
    let what = match reason {
        Reason::InDoubt => {
            "may have been placed before a failover or restart, and are not placed again"
        }
        Reason::Overdue => {
            "were more than ten minutes overdue when a node took over, and are not placed"
        }
        Reason::OfStandby => {
            "were written on this node as a standby or just before it lost the role, and are not placed"
        }
    };
    format!(
        "the files in /var/spool/asterisk/{} {what}: move those that you need into outgoing on the active, and remove the rest",
        folder.display()
    )
}
