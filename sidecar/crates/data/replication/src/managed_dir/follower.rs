//! The loop of the managed folder: saves this node's edits, and fetches versions.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use pbx_api::{NodeView, View};
use pbx_asterisk_config::summarize;
use pbx_core::{BootTime, MAX_NODES};
use pbx_crds::Reason;
use pbx_crds::error_chain::chain;
use pbx_crds::managed_dir::{Applied, ApplyRequest, VersionName, VersionState};
use pbx_crds::report::Problem;
use pbx_peer::stream::{Dialer, Incoming};
use pbx_support::clock::coalescing_timer::sleep_coalesced;
use pbx_support::clock::now;
use pbx_support::watch::{Latest as _, LatestAndUpdate as _};
use tokio::sync::{mpsc, oneshot, watch};
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::edits::{Active, Seen, Verdict};
use super::folder::{Contents, check_writable};
use super::observer::{Observer, Pending};
use super::store::{KeptEdit, Store};
use super::version::Version;
use super::{package, transfer};
use crate::SyncRequest;
use crate::disk::DiskError;
use crate::status::{DataProblem, Findings, Progress, ProgressReporter};

/// inotify does not tell of a file behind a link.
const POLL_INTERVAL: Duration = Duration::from_secs(2);
/// One scan serves a burst of writes.
const DEBOUNCE: Duration = Duration::from_millis(20);
/// The same while a file is open, which may be written to all the time.
const OPEN_DEBOUNCE: Duration = Duration::from_millis(250);
/// A standby takes no version in the middle of an edit, unless that lasts longer.
const MAX_EDIT_TIME: Duration = Duration::from_secs(10);
/// For the active to take a version of `pbxctl apply`. Its own folder may have to rest first.
const APPLY_TIMEOUT: Duration = Duration::from_secs(5);
/// `pbxctl apply` tells of an edit that was undone so shortly before.
const NOTICE_TIME: Duration = Duration::from_mins(1);

type ApplyReply = oneshot::Sender<Result<Applied, String>>;

pub struct Queues {
    pub applies: mpsc::Receiver<(ApplyRequest, ApplyReply)>,
    pub syncs: mpsc::Receiver<SyncRequest>,
    pub incoming: mpsc::Receiver<Incoming>,
}

type Fetched = (usize, io::Result<(Version, Contents)>);

/// What is fixed while the sidecar runs.
pub struct Setup {
    pub has_gui: bool,
    /// This node has kept the role throughout the sidecar's restart.
    pub was_active: bool,
    pub voicemail: PathBuf,
}

pub struct Follower {
    store: Store,
    setup: Setup,
    view: watch::Receiver<Arc<View>>,
    progress: ProgressReporter,
    dialer: Dialer,
    observer: Observer,
    /// Why the folder or a version cannot be read or written.
    failure: Option<String>,
    retry_at: BootTime,
    /// By seat: a version that this node has seen and not taken, and its own at that time.
    declined: [Option<(VersionName, VersionName)>; MAX_NODES],
    fetch: JoinSet<Fetched>,
    sync: Option<SyncRequest>,
    /// Each waits, until that time at most, for the active to have this node's version.
    applies: Vec<(ApplyReply, BootTime)>,
    /// When an edit was last undone, and a sentence on that.
    notice: Option<(BootTime, String)>,
}

fn active_of(view: &View) -> Active {
    match view.active {
        Some(seat) if seat == view.own => Active::Own,
        Some(_) => Active::Other,
        None => Active::Unknown,
    }
}

fn version_of(node: &NodeView) -> Option<&VersionName> {
    let report = node.report.as_ref().filter(|_| node.is_up)?;
    report.managed_dir.as_ref()?.version.as_ref()
}

impl Follower {
    pub fn new(
        store: Store,
        setup: Setup,
        view: watch::Receiver<Arc<View>>,
        progress: ProgressReporter,
        dialer: Dialer,
    ) -> Self {
        Self {
            store,
            observer: Observer::new(setup.was_active),
            setup,
            view,
            progress,
            dialer,
            failure: None,
            retry_at: now(),
            declined: Default::default(),
            fetch: JoinSet::new(),
            sync: None,
            applies: Vec::new(),
            notice: None,
        }
    }

    pub async fn run(mut self, mut queues: Queues) {
        loop {
            let view = self.view.latest_and_update();
            let began = now();
            if began >= self.retry_at {
                let result = self.step(&view);
                self.note(result.map_err(|error| self.explain(&error)));
            }
            self.report(&view);
            self.answer_applies(&view);
            let complete_at = self.complete_at().filter(|at| *at > began);
            tokio::select! {
                changed = self.view.changed() => if changed.is_err() { return },
                Some((request, reply)) = queues.applies.recv() => match self.apply(request) {
                    Ok(()) => self.applies.push((reply, now().after(APPLY_TIMEOUT))),
                    Err(why) => drop(reply.send(Err(why))),
                },
                Some(request) = queues.syncs.recv() => self.sync = Some(request),
                Some(Incoming { stream, .. }) = queues.incoming.recv() => {
                    if let Some(version) = &self.store.newest && let Ok(contents) = self.store.contents(version) {
                        tokio::spawn(transfer::send(stream, version.clone(), contents));
                    }
                }
                Some(Ok(fetched)) = self.fetch.join_next() => {
                    let result = self.on_fetched(fetched);
                    self.note(result);
                }
                () = self.observer.writers.readable() => {
                    sleep(if self.observer.has_open_files() { OPEN_DEBOUNCE } else { DEBOUNCE }).await;
                }
                () = sleep(complete_at.map_or_default(|at| at.since(now()))), if complete_at.is_some() => {}
                () = sleep_coalesced(POLL_INTERVAL) => {}
            }
        }
    }

    fn note(&mut self, result: Result<(), String>) {
        match result {
            Err(why) => (self.failure, self.retry_at) = (Some(why), now().after(POLL_INTERVAL)),
            Ok(()) if self.fetch.is_empty() => self.failure = None,
            Ok(()) => {}
        }
    }

    fn explain(&self, error: &DiskError) -> String {
        let folder = self.store.folder.display();
        format!(
            "{}; run chown -R asterisk: {folder}, or make room on the disk",
            chain(error)
        )
    }

    fn complete_at(&self) -> Option<BootTime> {
        let pending = self.observer.pending.as_ref()?;
        pending.complete_at(self.setup.has_gui)
    }

    fn step(&mut self, view: &View) -> Result<(), DiskError> {
        if self.store.is_folder_behind() {
            self.store.write_folder()?;
        }
        let (active, began) = (active_of(view), now());
        self.look(active)?;
        let own = view.own_report();
        let in_effect = own
            .managed_dir
            .as_ref()
            .filter(|it| own.ready && it.state == VersionState::InEffect);
        if let Some(version) = in_effect.and_then(|it| it.version.as_ref()) {
            self.store.on_good(version)?;
        }
        if self.store.newest.is_none() && active == Active::Own {
            self.store.save(&self.store.scan()?, false)?;
        } else if self.complete_at().is_some_and(|at| at <= began) {
            self.end_edit(active, None)?;
        }
        let can_fetch = self.fetch.is_empty() && self.can_take(active);
        if let Some(seat) = self.seat_to_ask(view).filter(|_| can_fetch) {
            let fetch = transfer::fetch(self.dialer.clone(), seat);
            self.fetch.spawn(async move { (seat, fetch.await) });
        }
        Ok(())
    }

    fn look(&mut self, active: Active) -> Result<(), DiskError> {
        self.store.is_active = active == Active::Own;
        self.observer.look(&self.store, self.store.is_active)
    }

    /// An edit becomes a version first, so that it counts or is set aside as a whole.
    fn can_take(&self, active: Active) -> bool {
        let is_overdue = |it: &Pending| now().since(it.since) >= MAX_EDIT_TIME;
        let pending = self.observer.pending.as_ref();
        pending.is_none_or(|it| active != Active::Own && is_overdue(it))
    }

    /// Saves or undoes the pending edit, if there is one.
    fn end_edit(&mut self, active: Active, request: Option<ApplyRequest>) -> Result<(), DiskError> {
        self.undo_upgrade(active)?;
        let Some(Pending { edit, scan, .. }) = &self.observer.pending else {
            return Ok(());
        };
        match edit.judge(active, self.setup.has_gui) {
            _ if edit.open_file().is_some() => return Ok(()),
            Verdict::Wait if request.is_none() => return Ok(()),
            Verdict::Save | Verdict::Wait => {
                let no_trial = request.is_some_and(|it| it.no_trial);
                self.store.save(scan, no_trial)?;
            }
            Verdict::SetAside(why) => {
                self.store.reject(scan, why)?;
                self.notice = self.kept_message().map(|it| (now(), it));
            }
        }
        self.observer.pending = None;
        self.look(active)
    }

    /// Takes the files of a package out of the pending edit.
    fn undo_upgrade(&mut self, active: Active) -> Result<(), DiskError> {
        let pending = self.observer.pending.as_ref();
        let Some(pending) = pending.filter(|it| it.edit.seen != Seen::AsActive) else {
            return Ok(());
        };
        let (database, folder) = (
            Path::new(pbx_support::packages::DATABASE),
            &self.store.folder,
        );
        let names = package::changed_files(database, folder, &pending.edit.changes);
        if names.is_empty() {
            return Ok(());
        }
        self.store.undo(&names, &pending.scan)?;
        tracing::info!(
            ?names,
            "a package has changed files, which are the cluster's again"
        );
        let names = summarize(&names);
        let notice =
            format!("a package's files count only on the active, so these were undone: {names}");
        self.notice = Some((now(), notice));
        self.look(active)
    }

    fn apply(&mut self, request: ApplyRequest) -> Result<(), String> {
        let active = active_of(&self.view.latest());
        if self.store.newest.is_none() && active != Active::Own {
            return Err("this server has no version of the files yet: see pbxctl status".into());
        }
        if self.store.is_folder_behind() {
            return Err(self.failure.clone().unwrap_or_default());
        }
        self.look(active).map_err(|error| self.explain(&error))?;
        let pending = self.observer.pending.as_ref();
        if let Some(name) = pending.and_then(|it| it.edit.open_file()) {
            let folder = self.store.folder.display();
            return Err(format!(
                "{folder}/{name} is still being written: apply once its writer has closed it"
            ));
        }
        match self.save_now(active, request) {
            Ok(true) => Ok(()),
            Ok(false) => Err("this server does not keep that version: see pbxctl versions".into()),
            Err(error) => Err(self.explain(&error)),
        }
    }

    /// False if the version to go back to is not kept.
    fn save_now(&mut self, active: Active, request: ApplyRequest) -> Result<bool, DiskError> {
        let no_trial = request.no_trial && request.version.is_none();
        self.end_edit(
            active,
            Some(ApplyRequest {
                no_trial,
                ..request
            }),
        )?;
        if let Some(number) = request.version {
            return self
                .store
                .go_back(number, request.no_trial, &self.setup.voicemail);
        }
        match self.store.newest.clone() {
            None => self.store.save(&self.store.scan()?, no_trial)?,
            Some(newest) if no_trial && !newest.no_trial => {
                self.store.repeat_without_trial(&newest)?;
            }
            Some(_) => {}
        }
        Ok(true)
    }

    fn answer_applies(&mut self, view: &View) {
        let Some(own) = self.store.newest.as_ref().map(|it| &it.name) else {
            return;
        };
        let active = view.active.filter(|seat| *seat != view.own);
        let active = active.map(|seat| &view.nodes[seat]);
        let lacking = active.filter(|it| version_of(it).is_some_and(|theirs| theirs != own));
        for (reply, until) in std::mem::take(&mut self.applies) {
            match lacking {
                Some(_) if now() < until => self.applies.push((reply, until)),
                Some(active) => drop(reply.send(Err(format!(
                    "the files are saved as version {}, which {} has not taken yet: see pbxctl status",
                    own.number, active.name
                )))),
                None => {
                    let notice = self.notice.take();
                    let notice = notice.filter(|(at, _)| now().since(*at) < NOTICE_TIME);
                    let skipped = self.skipped().chain(notice.map(|it| it.1)).collect();
                    let version = own.clone();
                    drop(reply.send(Ok(Applied { version, skipped })));
                }
            }
        }
    }

    /// A standby wants the active's version. The active looks at a standby's that may be newer.
    fn seat_to_ask(&self, view: &View) -> Option<usize> {
        let (active, own) = (view.active?, self.store.newest.as_ref().map(|it| &it.name));
        let mut seats = (0..view.nodes.len())
            .filter(|seat| *seat != view.own && (*seat == active || view.own == active));
        seats.find(|&seat| {
            version_of(&view.nodes[seat]).is_some_and(|theirs| {
                let is_declined = self.declined[seat]
                    .as_ref()
                    .is_some_and(|it| it.0 == *theirs && Some(&it.1) == own);
                let is_earlier = self
                    .store
                    .newest
                    .as_ref()
                    .is_some_and(|it| it.ancestors.contains(&theirs.id));
                Some(theirs) != own && !is_declined && !is_earlier
            })
        })
    }

    fn on_fetched(&mut self, (seat, fetched): Fetched) -> Result<(), String> {
        let view = self.view.latest();
        let (theirs, contents) = match fetched {
            Err(error) if view.active == Some(seat) => {
                return Err(format!(
                    "cannot fetch the files of {}: {}",
                    view.nodes[seat].name,
                    chain(&error)
                ));
            }
            Err(_) => {
                self.retry_at = now().after(POLL_INTERVAL);
                return Ok(());
            }
            Ok(fetched) => fetched,
        };
        let active = active_of(&view);
        self.look(active).map_err(|error| self.explain(&error))?;
        let own = self.store.newest.as_ref();
        let is_wanted = match active {
            _ if !self.can_take(active) => return Ok(()),
            Active::Own => own.is_some_and(|own| own.yields_to(&theirs)),
            _ if view.active == Some(seat) => {
                own.is_none_or(|own| !own.includes(&theirs) && !theirs.yields_to(own))
            }
            _ => return Ok(()),
        };
        if !is_wanted {
            self.declined[seat] = own.map(|own| (theirs.name, own.name.clone()));
            return Ok(());
        }
        let kept = self.kept_message();
        let taken = self.store.take(theirs, contents);
        if let Some(message) = self.kept_message().filter(|it| Some(it) != kept.as_ref()) {
            self.notice = Some((now(), message));
        }
        taken.map_err(|error| self.explain(&error))
    }

    fn skipped(&self) -> impl Iterator<Item = String> {
        let (folder, skipped) = (self.store.folder.display(), self.observer.skipped.iter());
        skipped.map(move |(name, why)| format!("{folder}/{name} {why}"))
    }

    fn kept_message(&self) -> Option<String> {
        let KeptEdit { folder, names, why } = self.store.kept_edit()?;
        let (names, all) = (summarize(&names), folder.parent()?.display());
        Some(format!(
            "changes of {names} were set aside in {}, since {why}: make those again that you need, then delete {all}",
            folder.display()
        ))
    }

    fn problems(&self) -> Vec<(DataProblem, String)> {
        let folder = self.store.folder.display();
        let unwritable = check_writable(&self.store.folder).is_err().then(|| {
            format!("the sidecar cannot write to {folder}, so this server cannot follow another's edits: chown asterisk: {folder}")
        });
        let skipped = self.skipped().chain(unwritable);
        let kept = self.kept_message().map(|it| (DataProblem::KeptAside, it));
        skipped
            .map(|it| (DataProblem::Skipped, it))
            .chain(kept)
            .collect()
    }

    fn report(&mut self, view: &View) {
        let own = self.store.newest.as_ref().map(|it| it.name.clone());
        let (is_active, folder) = (view.active == Some(view.own), self.store.folder.display());
        // First, so that a node which has caught up is known to have a version to build.
        self.progress.set(|it| &mut it.managed_version, own.clone());
        let of_active = view.active.map(|seat| &view.nodes[seat]);
        let is_unmanaged = |node: &NodeView| {
            node.report
                .as_ref()
                .is_some_and(|it| it.managed_dir.is_none())
        };
        self.progress.report(match (&self.failure, of_active) {
            _ if is_active => Progress::Complete,
            (Some(why), _) => Progress::Failed(why.clone()),
            (_, Some(active)) if is_unmanaged(active) => Progress::Failed(format!(
                "{} has no asterisk.managedDir: set it on all servers",
                active.name
            )),
            (_, active) if active.and_then(version_of).is_none() => Progress::Disconnected,
            _ if self.seat_to_ask(view).is_some() => Progress::Receiving,
            _ => Progress::Complete,
        });
        let is_ahead = |seat: &usize| {
            view.active.is_none()
                && version_of(&view.nodes[*seat]).map(|it| it.number)
                    > own.as_ref().map(|it| it.number)
        };
        self.progress.report_findings(Findings {
            is_loaded: true,
            has_versions: own.is_some(),
            ahead: (0..view.nodes.len()).filter(is_ahead).collect(),
            problems: self.problems(),
            ..Findings::default()
        });
        let problem = match &self.failure {
            Some(why) => Some((
                Reason::ConfigInvalid,
                format!("changes in {folder} are not saved: {why}"),
            )),
            None => self.observer.pending.as_ref().map(|Pending { edit, .. }| {
                let when = edit.open_file().map_or_else(
                    || "in a moment, or by pbxctl apply".into(),
                    |name| format!("once the writer of {name} has closed it"),
                );
                let names = summarize(&edit.names());
                let message = format!("{folder} has changes that follow {when}: {names}");
                (Reason::ConfigPending, message)
            }),
        };
        let problem = problem
            .filter(|_| is_active)
            .map(|(reason, message)| Problem { reason, message });
        self.progress.set(|it| &mut it.managed_problem, problem);
        let mut reports = view
            .nodes
            .iter()
            .filter_map(|it| it.report.as_ref()?.managed_dir.as_ref());
        let is_refused = reports.any(|it| it.version == own && it.state == VersionState::Refused);
        self.progress
            .set(|it| &mut it.is_managed_version_refused, is_refused);

        // A successor that reloads during the takeover would lose calls.
        let is_read_at_once = self.store.newest.as_ref().is_some_and(|it| it.no_trial);
        let is_behind = |node: &NodeView| {
            let report = node.report.as_ref().and_then(|it| it.managed_dir.as_ref());
            let is_reading = report.is_some_and(|it| it.state == VersionState::Pending);
            version_of(node) != own.as_ref() || is_read_at_once && is_reading
        };
        let is_synced = |request: &mut SyncRequest| {
            let mut lacking = view.nodes.iter().enumerate().filter(|(seat, node)| {
                let is_asked = request
                    .to
                    .map_or(version_of(node).is_some(), |to| to == *seat);
                *seat != view.own && is_asked && is_behind(node)
            });
            !is_active || self.observer.pending.is_none() && lacking.next().is_none()
        };
        if let Some(request) = self.sync.take_if(is_synced) {
            let _ = request.done.send(());
        }
    }
}
