//! The loop of the managed folder: saves the active's edits, undoes a standby's, and fetches versions.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use pbx_api::{NodeView, View};
use pbx_asterisk::config_watch::{FileStamp, stamps};
use pbx_asterisk_config::summarize;
use pbx_core::{BootTime, MAX_NODES};
use pbx_crds::Reason;
use pbx_crds::error_chain::chain;
use pbx_crds::managed_dir::{Applied, ApplyRequest, VersionName, VersionState};
use pbx_crds::report::Problem;
use pbx_peer::stream::{Dialer, Incoming};
use pbx_support::clock::coalescing_timer::sleep_coalesced;
use pbx_support::clock::input_watch::watch_input;
use pbx_support::clock::now;
use pbx_support::folder_watch::FolderWatch;
use pbx_support::watch::{Latest as _, LatestAndUpdate as _};
use tokio::sync::{mpsc, oneshot, watch};
use tokio::task::JoinSet;

use super::edits::{EditPolicy, EditRule, Situation};
use super::folder::{Contents, Scan, check_writable};
use super::store::Store;
use super::transfer;
use super::version::Version;
use crate::SyncRequest;
use crate::disk::DiskError;
use crate::status::{DataProblem, Findings, Progress, ProgressReporter};

/// inotify tells only of the top folder, and not of what is behind links.
const POLL_INTERVAL: Duration = Duration::from_secs(2);
/// A GUI writes its files one after the other, and a person may save several.
const REST_TIME: Duration = Duration::from_secs(3);
/// A replicated file behind a link may arrive before the version that has it.
const LINK_REST_TIME: Duration = Duration::from_secs(20);
/// One scan serves a burst of writes.
const DEBOUNCE: Duration = Duration::from_millis(100);

pub struct Queues {
    pub applies: mpsc::Receiver<(ApplyRequest, oneshot::Sender<Result<Applied, String>>)>,
    pub syncs: mpsc::Receiver<SyncRequest>,
    pub incoming: mpsc::Receiver<Incoming>,
}

type Fetched = (usize, io::Result<(Version, Contents)>);

pub struct Follower {
    store: Store,
    view: watch::Receiver<Arc<View>>,
    progress: ProgressReporter,
    dialer: Dialer,
    /// The folder at the last look, whether this node saved edits then, and its newest version.
    seen: Option<(Vec<FileStamp>, bool, Option<VersionName>)>,
    changed_at: BootTime,
    edits: Vec<String>,
    /// On a standby: files behind links that were changed later than the version's.
    newer_behind_links: Vec<String>,
    unreadable: Vec<String>,
    /// Why the folder or a version cannot be read or written.
    failure: Option<String>,
    retry_at: BootTime,
    policy: EditPolicy,
    /// By seat: a version that this node has seen and not taken, and its own at that time.
    declined: [Option<(VersionName, VersionName)>; MAX_NODES],
    fetch: JoinSet<Fetched>,
    sync: Option<SyncRequest>,
}

fn version_of(node: &NodeView) -> Option<&VersionName> {
    let report = node.report.as_ref().filter(|_| node.is_up)?;
    report.managed_dir.as_ref()?.version.as_ref()
}

impl Follower {
    pub fn new(
        store: Store,
        view: watch::Receiver<Arc<View>>,
        progress: ProgressReporter,
        dialer: Dialer,
    ) -> Self {
        Self {
            store,
            view,
            progress,
            dialer,
            seen: None,
            changed_at: now(),
            edits: Vec::new(),
            newer_behind_links: Vec::new(),
            unreadable: Vec::new(),
            failure: None,
            retry_at: now(),
            policy: EditPolicy::default(),
            declined: Default::default(),
            fetch: JoinSet::new(),
            sync: None,
        }
    }

    pub async fn run(mut self, mut queues: Queues) {
        let inotify = FolderWatch::new(&self.store.folder)
            .and_then(watch_input)
            .ok();
        loop {
            let view = self.view.latest_and_update();
            let rule = self.edit_rule(&view);
            if now() >= self.retry_at {
                let result = self.step(&view, rule);
                self.note(result.map_err(|error| self.explain(&error)));
            }
            self.report(&view);
            let rests_in = self.changed_at.after(REST_TIME).since(now());
            let pause = if rests_in.is_zero() {
                POLL_INTERVAL
            } else {
                rests_in.min(POLL_INTERVAL)
            };
            tokio::select! {
                changed = self.view.changed() => if changed.is_err() { return },
                Some((request, reply)) = queues.applies.recv() => {
                    let applied = self.apply(request);
                    drop(reply.send(applied.map(|version| Applied { version, skipped: self.unreadable.clone() })));
                }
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
                Some(Ok(mut ready)) = async { Some(inotify.as_ref()?.readable().await) } => {
                    tokio::time::sleep(DEBOUNCE).await;
                    while ready.try_io(|it| it.get_ref().take()).is_ok_and(|taken| taken.is_ok()) {}
                }
                () = sleep_coalesced(pause) => {}
            }
        }
    }

    fn note(&mut self, result: Result<(), String>) {
        match result {
            Err(why) => {
                (self.failure, self.retry_at, self.seen) =
                    (Some(why), now().after(POLL_INTERVAL), None);
            }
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

    fn edit_rule(&mut self, view: &View) -> EditRule {
        let has_version = self.store.newest.is_some();
        self.policy.decide(now(), Situation::of(view), has_version)
    }

    fn step(&mut self, view: &View, rule: EditRule) -> Result<(), DiskError> {
        let saves_edits = rule == EditRule::Save;
        if self.store.is_folder_behind() && rule != EditRule::Wait {
            self.store.write_folder(saves_edits)?;
        }
        let seen = Some((
            stamps(std::slice::from_ref(&self.store.folder)),
            saves_edits,
            self.store.newest.as_ref().map(|it| it.name.clone()),
        ));
        if seen != self.seen {
            if self
                .seen
                .as_ref()
                .zip(seen.as_ref())
                .is_some_and(|(before, now)| before.0 != now.0)
            {
                self.changed_at = now();
            }
            self.look(saves_edits)?;
            self.seen = seen;
        }
        let own = view.own_report();
        let in_effect = own
            .managed_dir
            .as_ref()
            .filter(|it| own.ready && it.state == VersionState::InEffect);
        if let Some(version) = in_effect.and_then(|it| it.version.as_ref()) {
            self.store.on_good(version)?;
        }
        let has_rested = !self.edits.is_empty() && now().since(self.changed_at) >= REST_TIME;
        if saves_edits && (has_rested || self.store.newest.is_none()) {
            self.save(false)?;
        } else if has_rested && rule == EditRule::SetAside {
            self.store.write_folder(false)?;
            self.edits.clear();
        }
        if let Some(seat) = self.seat_to_ask(view).filter(|_| self.fetch.is_empty()) {
            let fetch = transfer::fetch(self.dialer.clone(), seat);
            self.fetch.spawn(async move { (seat, fetch.await) });
        }
        Ok(())
    }

    fn look(&mut self, saves_edits: bool) -> Result<Scan, DiskError> {
        let scan = self.store.scan()?;
        self.edits = self.store.edits(&scan, saves_edits);
        self.newer_behind_links = self.store.edits(&scan, true);
        self.newer_behind_links
            .retain(|name| !self.edits.contains(name));
        let folder = self.store.folder.display();
        let message = |(name, why)| {
            format!(
                "{folder}/{name} is not read ({why}): let the user asterisk read it, or move it out"
            )
        };
        self.unreadable = scan.unreadable.iter().map(message).collect();
        Ok(scan)
    }

    /// Saves a version, unless the newest is the same.
    fn save(&mut self, no_trial: bool) -> Result<(), DiskError> {
        let scan = self.look(true)?;
        let is_enough = |newest: &Version| newest.no_trial || !no_trial;
        if !self.store.newest.as_ref().is_some_and(is_enough) || !self.edits.is_empty() {
            self.store.save(&scan, no_trial)?;
        }
        self.edits.clear();
        Ok(())
    }

    fn apply(&mut self, request: ApplyRequest) -> Result<VersionName, String> {
        let view = self.view.latest();
        match view.active {
            Some(seat) if seat == view.own => {}
            Some(seat) => {
                return Err(format!(
                    "only the files of the active count, which is {}: edit and apply them there",
                    view.nodes[seat].name
                ));
            }
            None if self.edit_rule(&view) == EditRule::SetAside => {
                return Err("this standby is cut off from the active, whose files count: edit and apply them there, or see pbxctl status".into());
            }
            None if self.store.newest.is_some() => {}
            None => return Err(
                "no node is active yet, and this one reads the folder as it is: see pbxctl status"
                    .into(),
            ),
        }
        if self.store.is_folder_behind() {
            return Err(self.failure.clone().unwrap_or_default());
        }
        let is_done = match request.version {
            Some(number) => self
                .save(false)
                .and_then(|()| self.store.go_back(number, request.no_trial)),
            None => self.save(request.no_trial).map(|()| true),
        };
        let is_done = is_done.map_err(|error| self.explain(&error))?;
        let newest = self.store.newest.as_ref().filter(|_| is_done);
        newest
            .map(|it| it.name.clone())
            .ok_or_else(|| "this server does not keep that version: see pbxctl versions".into())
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
        let own = self.store.newest.as_ref();
        let is_wanted = if view.active == Some(view.own) {
            self.edits.is_empty() && own.is_some_and(|own| own.yields_to(&theirs))
        } else if view.active == Some(seat) {
            own.is_none_or(|own| own.name != theirs.name && !theirs.yields_to(own))
        } else {
            return Ok(());
        };
        if !is_wanted {
            self.declined[seat] = own.map(|own| (theirs.name, own.name.clone()));
            return Ok(());
        }
        self.store
            .take(theirs, &contents)
            .map_err(|error| self.explain(&error))
    }

    fn problems(&self) -> Vec<(DataProblem, String)> {
        let folder = self.store.folder.display();
        let mut skipped = self.unreadable.clone();
        if check_writable(&self.store.folder).is_err() {
            skipped.push(format!("the sidecar cannot write to {folder}, so this server cannot follow another's edits: chown asterisk: {folder}"));
        }
        if !self.newer_behind_links.is_empty() && now().since(self.changed_at) >= LINK_REST_TIME {
            skipped.push(format!(
                "this standby has newer files behind links in {folder} than the active, such as a renewed certificate: {}; they count once this server is active: pbxctl switchover",
                summarize(&self.newer_behind_links)
            ));
        }
        let kept = self.store.kept_edits().map(|(path, names)| {
            let (names, all) = (summarize(&names), path.parent().unwrap_or(&path).display());
            format!("only the active's {folder} counts, so these were set aside in {}: {names}; make the changes on the active, then delete {all}", path.display())
        });
        let skipped = skipped.into_iter().map(|it| (DataProblem::Skipped, it));
        skipped
            .chain(kept.map(|it| (DataProblem::KeptAside, it)))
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
            None if self.edits.is_empty() => None,
            None => Some((
                Reason::ConfigPending,
                format!(
                    "{folder} has changes that follow in a moment, or by pbxctl apply: {}",
                    summarize(&self.edits)
                ),
            )),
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
            !is_active || self.edits.is_empty() && lacking.next().is_none()
        };
        if let Some(request) = self.sync.take_if(is_synced) {
            let _ = request.done.send(());
        }
    }
}
