//! How current this node's data is. The replication tasks report their `Progress` and `Findings`; [`ReplicationStatus`], a pure state machine, turns
//! them into levels and problems for the status, and decides whether the node is ready and how it ranks.
//!
//! No level keeps a node from taking over: old data is better than no service.

use std::collections::BTreeMap;
use std::time::Duration;

use pbx_core::{BootTime, MAX_NODES, Role};
use pbx_crds::Reason;
use pbx_crds::copies::{CopyLevel, CopyStatus, DataProblemStatus};
use pbx_crds::data_holders::DataReport;
use pbx_crds::managed_dir::VersionName;
use pbx_crds::reason::Subject;
use pbx_crds::report::Problem;
use pbx_support::clock::now;
use tokio::sync::watch;

const MAX_LAG: Duration = Duration::from_secs(30);
/// Standbys get each change at slightly different times, which must not change their ranks.
const MAX_LAG_BEHIND_PEER: Duration = Duration::from_secs(1);
/// Of the messages of one problem, so many are shown, and so many characters of each: the status is stored in the API server.
const MAX_MESSAGES: usize = 5;
const MAX_MESSAGE_LENGTH: usize = 1000;
/// A shorter silence of the active's stream is a failover or a restart, in which little is missed.
const MAX_STREAM_GAP: Duration = Duration::from_secs(10);
/// An active opens its streams within this time, unless a firewall blocks them.
const STREAM_OPEN_TIMEOUT: Duration = Duration::from_secs(5);
/// Asterisk takes the largest allowed list in less than this.
const APPLY_TIMEOUT: Duration = Duration::from_mins(2);
/// Asterisk takes this many keys or registrations in milliseconds, so a booting node does not wait for them.
const SMALL_LIST_LENGTH: usize = 64;
/// In the order of [`DataKind`].
const KIND_NAMES: [&str; 4] = ["registrations", "astdb", "voicemail", "files"];
const DISCONNECTED_MESSAGE: &str = "the active sends nothing: open the heartbeats' port for TCP too (6940), and run the same release on all nodes";
const UNMERGED_MESSAGE: &str = "this node took over with an outdated copy: keep the other nodes' disks, start those nodes, and open TCP 6940, so that their changes are merged";
const TOO_SLOW_MESSAGE: &str =
    "changes come faster than they are copied: wait, or look at the network between the nodes";

#[derive(Clone, Copy, Debug)]
pub(crate) enum DataKind {
    Registrations,
    AstDb,
    Voicemail,
    Files,
    /// The managed folder or a service, by its place among the replicas.
    Added(usize),
}

impl DataKind {
    fn index(self) -> usize {
        match self {
            Self::Registrations => 0,
            Self::AstDb => 1,
            Self::Voicemail => 2,
            Self::Files => 3,
            Self::Added(index) => index,
        }
    }
}

/// How far one kind of data has been replicated to this node.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Progress {
    /// No active has a stream to this node.
    #[default]
    Disconnected,
    /// The active has more to send.
    Receiving,
    /// This node has everything that the active has sent, and the active has nothing more.
    Complete,
    /// Something could not be stored, for this reason.
    Failed(String),
    /// This kind of data is not replicated, for this reason.
    NotReplicated(String),
}

/// The last full scan of a node that does not take in changes at once.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LastScan {
    /// Later changes may be unknown. The lag counts from here.
    pub started_at: BootTime,
    /// The level counts from here, so that each scan makes a copy current, however long it takes: rollouts wait for that.
    pub ended_at: BootTime,
    /// Names the folder and the remedy.
    pub cause: String,
}

/// What this node knows of one kind of data, in every role.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Findings {
    /// This node has read its own versions.
    pub is_loaded: bool,
    /// False on an empty or just upgraded node.
    pub has_versions: bool,
    /// Drawn when the index was made.
    pub index_id: u64,
    /// Seats whose position is not known, as when they are off. Not a connected server that only votes.
    pub unheard: Vec<usize>,
    /// Connected seats with data, not the active, that have changes which this node lacks while it has none that they lack.
    pub ahead: Vec<usize>,
    /// On the active: the seats all of whose changes it has stored.
    pub merged: Vec<usize>,
    /// Each with a message that has the path and the remedy.
    pub problems: Vec<(DataProblem, String)>,
}

/// Something about the data that a person should know.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DataProblem {
    /// Not copied: too large, unreadable, past a limit.
    Skipped,
    /// A conflicting or unversioned item was set aside.
    KeptAside,
    /// Items that no reachable node has.
    Missing,
    /// This node serves, and knows of newer data on an absent node.
    MayBeOld,
    /// A folder or database was found empty, replaced or rolled back.
    Reset,
}

impl DataProblem {
    fn reason(self) -> Reason {
        match self {
            Self::Skipped => Reason::DataSkipped,
            Self::KeptAside => Reason::DataKeptAside,
            Self::Missing => Reason::DataMissing,
            Self::MayBeOld => Reason::DataMayBeOld,
            Self::Reset => Reason::DataReset,
        }
    }
}

/// Where this node's data stands beside its peers', over all kinds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Position {
    /// This node has read its own versions.
    pub is_loaded: bool,
    /// False on an empty or just upgraded node.
    pub has_versions: bool,
    /// By seat: its position is not known.
    pub unheard: [bool; MAX_NODES],
    /// By seat: it has newer data than this node.
    pub ahead: [bool; MAX_NODES],
}

#[derive(Clone, Debug, Default)]
struct Replica {
    name: String,
    progress: Progress,
    findings: Findings,
    /// Since when some peer has been ahead.
    behind_since: Option<BootTime>,
    /// The last moment at which the replica was complete, while it is not. None: never, or the node has been away since.
    complete_at: Option<BootTime>,
    /// The older of this node's and the active's.
    last_scan: Option<LastScan>,
    /// On an active whose copy was outdated at its promotion: the seats that it has not heard since.
    unmerged: Vec<usize>,
}

impl Replica {
    fn named(name: &str) -> Self {
        Self {
            name: name.into(),
            ..Self::default()
        }
    }

    /// From when on a copy that was complete counts as cut off from the active. That changes no rank: a former active may have the newest data.
    fn cut_off_at(&self, standby_since: Option<BootTime>) -> Option<BootTime> {
        let since = self.complete_at?.max(standby_since?);
        (self.progress == Progress::Disconnected && !self.findings.unheard.is_empty())
            .then(|| since.after(STREAM_OPEN_TIMEOUT))
    }

    /// Why nobody knows whether the copy is current. That changes neither rank nor readiness: a planned move has the active scan first.
    fn why_unscanned(&self, now: BootTime) -> Option<String> {
        let LastScan {
            ended_at, cause, ..
        } = self.last_scan.as_ref()?;
        (now.since(*ended_at) >= MAX_LAG).then(|| {
            format!(
                "changes have not been taken in for {} s: {cause}",
                MAX_LAG.as_secs()
            )
        })
    }

    fn is_outdated(&self, now: BootTime) -> bool {
        !matches!(
            self.progress,
            Progress::Complete | Progress::NotReplicated(_)
        ) && self.complete_at.is_none_or(|at| now.since(at) >= MAX_LAG)
    }

    /// Whether a peer has been ahead for more than a moment, or is ahead of a node that was away.
    fn is_behind_peer(&self, now: BootTime) -> bool {
        self.behind_since
            .is_some_and(|since| now.since(since) >= MAX_LAG_BEHIND_PEER || self.is_outdated(now))
    }

    /// All messages of one reason as one, if there are any.
    fn message_of(&self, reason: &Reason) -> Option<String> {
        let all = self.findings.problems.iter();
        let mut found = all.filter(|(problem, _)| problem.reason() == *reason);
        let shown = found.by_ref().take(MAX_MESSAGES);
        let mut shown: Vec<String> = shown
            .map(|(_, message)| message.chars().take(MAX_MESSAGE_LENGTH).collect())
            .collect();
        if let more @ 1.. = found.count() {
            shown.push(format!("and {more} more"));
        }
        if shown.is_empty() && *reason == Reason::DataMayBeOld && !self.unmerged.is_empty() {
            return Some(UNMERGED_MESSAGE.into());
        }
        (!shown.is_empty()).then(|| shown.join("; "))
    }
}

/// The state of each kind of replicated data on this node.
#[allow(clippy::struct_excessive_bools, reason = "each is a fact of its own")]
#[derive(Clone, Debug)]
pub struct ReplicationStatus {
    replicas: Vec<Replica>,
    is_active: bool,
    /// Since when another node has served, as far as this one knows.
    standby_since: Option<BootTime>,
    has_active: bool,
    /// When the last active that this node knew was lost.
    active_lost_at: Option<BootTime>,
    is_quarantined: bool,
    /// A node learns of the active from the first beat after its quarantine, and waits for that until this moment.
    first_beat_deadline: Option<BootTime>,
    /// The active is still comparing its disk with its indexes, and sends nothing until it has.
    pub is_active_indexing: bool,
    /// Of call files that were set aside, or cannot be looked after.
    pub(crate) call_file_problems: Vec<DataProblemStatus>,
    /// There are call files that no planned move has looked at yet, or one waits for them and that makes progress.
    pub may_call_files_delay_move: bool,
    /// This node's newest version of `asterisk.managedDir`.
    pub managed_version: Option<VersionName>,
    /// Of edits in that folder that are in no version.
    pub managed_problem: Option<Problem>,
    /// A node has refused the newest version, and reports why.
    pub is_managed_version_refused: bool,
    /// For the report.
    pub service_positions: BTreeMap<String, u64>,
    /// On the active: each seat that does not keep up with the position of a service, with that service's name.
    pub lagging_services: Vec<(usize, String)>,
    /// This node has services, and not all of them lead: a database of call records may be read-only.
    pub do_services_follow: bool,
    /// Of a service that does not do what the role demands.
    pub service_problem: Option<Problem>,
    /// Of services that work.
    pub service_warnings: Vec<Problem>,
}

impl Default for ReplicationStatus {
    fn default() -> Self {
        Self {
            replicas: KIND_NAMES.map(Replica::named).into(),
            is_active: false,
            standby_since: None,
            has_active: false,
            active_lost_at: None,
            is_quarantined: false,
            first_beat_deadline: None,
            is_active_indexing: false,
            call_file_problems: Vec::new(),
            may_call_files_delay_move: false,
            managed_version: None,
            managed_problem: None,
            is_managed_version_refused: false,
            service_positions: BTreeMap::new(),
            lagging_services: Vec::new(),
            do_services_follow: false,
            service_problem: None,
            service_warnings: Vec::new(),
        }
    }
}

impl ReplicationStatus {
    /// Returns whether the status may have changed; an ordinary change in transit does not affect it.
    fn on_progress(&mut self, now: BootTime, kind: DataKind, progress: Progress) -> bool {
        let replica = &mut self.replicas[kind.index()];
        let was_outdated = replica.is_outdated(now);
        match (&replica.progress, &progress) {
            (before, after) if before == after => return false,
            // The first reason stands until all is well, so that retries write no status.
            (Progress::Failed(_), Progress::Receiving | Progress::Failed(_)) => return false,
            (Progress::Complete | Progress::NotReplicated(_), _) => replica.complete_at = Some(now),
            (Progress::Disconnected, _) => {
                replica.complete_at = replica
                    .complete_at
                    .filter(|at| now.since(*at) < MAX_STREAM_GAP);
            }
            _ => {}
        }
        let changes_stream = [&replica.progress, &progress].contains(&&Progress::Disconnected);
        replica.progress = progress;
        was_outdated
            || changes_stream
            || replica.is_outdated(now)
            || matches!(replica.progress, Progress::NotReplicated(_))
    }

    /// Like [`Self::on_progress`], for a copy that is outdated at once. One that is being made afresh has left an earlier failure behind.
    fn on_outdated(&mut self, now: BootTime, kind: DataKind, progress: Progress) -> bool {
        let is_new = if progress == Progress::Receiving {
            std::mem::replace(&mut self.replicas[kind.index()].progress, progress)
                != Progress::Receiving
        } else {
            self.on_progress(now, kind, progress)
        };
        self.replicas[kind.index()].complete_at.take().is_some() || is_new
    }

    /// Returns whether they are new.
    fn on_findings(&mut self, now: BootTime, kind: DataKind, findings: Findings) -> bool {
        let replica = &mut self.replicas[kind.index()];
        let is_behind = !findings.ahead.is_empty();
        replica.behind_since = is_behind.then(|| replica.behind_since.unwrap_or(now));
        let is_new = replica.findings != findings;
        replica
            .unmerged
            .retain(|seat| findings.unheard.contains(seat));
        replica.findings = findings;
        is_new
    }

    /// Returns whether the level or the next deadline may have changed.
    fn on_scan(&mut self, now: BootTime, kind: DataKind, scan: Option<LastScan>) -> bool {
        let replica = &mut self.replicas[kind.index()];
        let state = |replica: &Replica| (replica.last_scan.is_some(), replica.why_unscanned(now));
        let before = state(replica);
        replica.last_scan = scan;
        !self.is_active && state(replica) != before
    }

    /// Takes this node's role, and whether any node is active.
    pub fn on_role(&mut self, now: BootTime, role: Role, has_active: bool) {
        let (is_active, is_quarantined) = (role == Role::Active, role == Role::Quarantined);
        if std::mem::replace(&mut self.is_quarantined, is_quarantined) && !is_quarantined {
            self.first_beat_deadline = Some(now.after(STREAM_OPEN_TIMEOUT));
        }
        if self.is_active != is_active {
            let is_outdated = self.is_outdated(now);
            for replica in &mut self.replicas {
                replica.unmerged.clone_from(&replica.findings.unheard);
                replica.unmerged.retain(|_| is_outdated);
            }
        }
        if std::mem::replace(&mut self.is_active, is_active) {
            for replica in &mut self.replicas {
                replica.complete_at = Some(now);
            }
        }
        if std::mem::replace(&mut self.has_active, has_active) && !has_active {
            self.active_lost_at = Some(now);
        }
        if has_active {
            self.first_beat_deadline = None;
        }
        let is_standby = has_active && !is_active;
        self.standby_since = is_standby.then(|| self.standby_since.unwrap_or(now));
    }

    /// The levels of a standby. The active has the originals.
    pub fn status(&self, now: BootTime) -> Vec<CopyStatus> {
        let is_early = self
            .standby_since
            .is_none_or(|since| now.since(since) < MAX_LAG);
        let status = |replica: &Replica| {
            let unscanned = replica.why_unscanned(now);
            let cut_off_at = replica.cut_off_at(self.standby_since);
            let (level, message) = match &replica.progress {
                Progress::NotReplicated(reason) => (CopyLevel::NotCopied, Some(reason.as_str())),
                _ if cut_off_at.is_some_and(|at| at <= now) => {
                    (CopyLevel::Behind, Some(DISCONNECTED_MESSAGE))
                }
                _ if !replica.is_outdated(now) => match &unscanned {
                    Some(why) => (CopyLevel::Behind, Some(why.as_str())),
                    None => (CopyLevel::Current, None),
                },
                _ if is_early => (CopyLevel::CatchingUp, None),
                Progress::Failed(reason) => (CopyLevel::Behind, Some(reason.as_str())),
                Progress::Disconnected if !self.is_active_indexing => {
                    (CopyLevel::Behind, Some(DISCONNECTED_MESSAGE))
                }
                _ if replica.complete_at.is_none() => (CopyLevel::CatchingUp, None),
                _ => (CopyLevel::Behind, Some(TOO_SLOW_MESSAGE)),
            };
            CopyStatus {
                name: replica.name.clone(),
                level,
                message: message.map(Into::into),
            }
        };
        self.replicas
            .iter()
            .filter(|_| !self.is_active)
            .map(status)
            .collect()
    }

    /// Whether a standby with current replicas would be the better successor.
    pub fn is_outdated(&self, now: BootTime) -> bool {
        // Nothing is missed while no node is active. Otherwise all nodes would soon be outdated, and rank alike.
        let served_until = self.has_active.then_some(now).or(self.active_lost_at);
        let is_outdated = |replica: &Replica| {
            replica.is_behind_peer(now) || served_until.is_some_and(|at| replica.is_outdated(at))
        };
        !self.is_active && self.replicas.iter().any(is_outdated)
    }

    /// This node's position, for its bid.
    pub fn position(&self) -> Position {
        let all = || self.replicas.iter().map(|replica| &replica.findings);
        Position {
            is_loaded: all().all(|findings| findings.is_loaded),
            has_versions: all().any(|findings| findings.has_versions),
            unheard: std::array::from_fn(|seat| all().any(|one| one.unheard.contains(&seat))),
            ahead: std::array::from_fn(|seat| all().any(|one| one.ahead.contains(&seat))),
        }
    }

    /// What the operator needs to know before it removes one of `peers`, which are seats and names. Registrations are on no disk, and do not count.
    pub fn data_report(&self, peers: impl Iterator<Item = (usize, String)>) -> Option<DataReport> {
        let stored = &self.replicas[DataKind::AstDb.index()..=DataKind::Files.index()];
        let all = || stored.iter().map(|replica| &replica.findings);
        let merged = peers.filter(|(seat, _)| all().all(|one| one.merged.contains(seat)));
        all().all(|one| one.is_loaded).then(|| DataReport {
            has_items: all().any(|one| one.has_versions),
            id: all().next().map(|one| format!("{:016x}", one.index_id)),
            merged: merged.map(|(_, name)| name).collect(),
        })
    }

    /// One problem for each reason and kind of data that has any, the gravest first.
    pub fn problems(&self) -> Vec<DataProblemStatus> {
        let of_reason = |reason: &'static Reason| {
            let of_replicas = self.replicas.iter().filter_map(move |replica| {
                replica.message_of(reason).map(|message| DataProblemStatus {
                    name: replica.name.clone(),
                    reason: reason.clone(),
                    message,
                })
            });
            let of_call_files = self.call_file_problems.iter();
            of_replicas.chain(
                of_call_files
                    .filter(move |it| it.reason == *reason)
                    .cloned(),
            )
        };
        Reason::all_with(|row| row.subject == Subject::Data)
            .flat_map(of_reason)
            .collect()
    }

    /// Whether this node is new or was away, and its data is on the way. Data that cannot come does not keep it from being ready.
    pub fn is_catching_up(&self, now: BootTime) -> bool {
        let Some(since) = self.standby_since else {
            return self.is_quarantined || self.first_beat_deadline.is_some_and(|at| now < at);
        };
        self.replicas.iter().any(|replica| match replica.progress {
            Progress::Receiving => replica.complete_at.is_none(),
            Progress::Disconnected => {
                replica.is_outdated(now)
                    && (self.is_active_indexing || now.since(since) < STREAM_OPEN_TIMEOUT)
            }
            _ => false,
        })
    }

    /// When a level or the rank may change by time alone.
    pub fn next_deadline(&self, now: BootTime) -> Option<BootTime> {
        let behind = self.replicas.iter().filter_map(|one| one.behind_since);
        let ranks = behind.map(|since| since.after(MAX_LAG_BEHIND_PEER));
        let deadlines = ranks.chain(self.next_level_change(now));
        deadlines.filter(|at| *at > now).min()
    }

    /// A complete replica cannot be too old sooner than `MAX_LAG` from now.
    fn next_level_change(&self, now: BootTime) -> Option<BootTime> {
        let Some(since) = self.standby_since else {
            return self.first_beat_deadline.filter(|at| *at > now);
        };
        let complete_times = self
            .replicas
            .iter()
            .filter_map(|replica| replica.complete_at);
        let scans = self.replicas.iter().flat_map(|replica| &replica.last_scan);
        let expiries = complete_times
            .chain(scans.map(|scan| scan.ended_at))
            .chain([since, now])
            .map(|at| at.after(MAX_LAG));
        expiries
            .chain([since.after(STREAM_OPEN_TIMEOUT)])
            .chain(
                self.replicas
                    .iter()
                    .filter_map(|one| one.cut_off_at(Some(since))),
            )
            .filter(|at| *at > now)
            .min()
    }
}

/// Where a loop reports the progress of its kind of data.
#[derive(Clone, Debug)]
pub(crate) struct ProgressReporter {
    replication: watch::Sender<ReplicationStatus>,
    kind: DataKind,
}

impl ProgressReporter {
    pub fn new(replication: &watch::Sender<ReplicationStatus>, kind: DataKind) -> Self {
        Self {
            replication: replication.clone(),
            kind,
        }
    }

    /// Adds a kind of data.
    pub fn add(replication: &watch::Sender<ReplicationStatus>, name: &str) -> Self {
        let mut index = 0;
        replication.send_modify(|status| {
            index = status.replicas.len();
            status.replicas.push(Replica::named(name));
        });
        Self::new(replication, DataKind::Added(index))
    }

    /// Like [`Self::report`], and makes the copy outdated at once.
    pub fn report_outdated(&self, progress: Progress) {
        self.replication
            .send_if_modified(|status| status.on_outdated(now(), self.kind, progress));
    }

    /// Sets one of the status' public fields.
    pub fn set<T: PartialEq>(&self, field: fn(&mut ReplicationStatus) -> &mut T, value: T) {
        self.replication.send_if_modified(|status| {
            let is_new = *field(status) != value;
            *field(status) = value;
            is_new
        });
    }

    pub fn report(&self, progress: Progress) {
        self.replication
            .send_if_modified(|replication| replication.on_progress(now(), self.kind, progress));
    }

    pub fn report_scan(&self, scan: Option<LastScan>) {
        self.replication
            .send_if_modified(|replication| replication.on_scan(now(), self.kind, scan));
    }

    pub fn report_findings(&self, findings: Findings) {
        self.replication
            .send_if_modified(|replication| replication.on_findings(now(), self.kind, findings));
    }
}

/// The progress of data that comes as a list followed by changes, and goes into this node's Asterisk.
#[allow(clippy::struct_excessive_bools, reason = "each is a fact of its own")]
#[derive(Debug, Default)]
pub(crate) struct SyncProgress {
    is_connected: bool,
    has_full_list: bool,
    is_apply_failed: bool,
    /// No Asterisk of this hot standby has had the full list yet. The list may arrive while Asterisk boots.
    awaits_asterisk: bool,
}

/// How much of a list is in this node's Asterisk.
#[derive(Clone, Copy, Debug)]
pub struct ApplyState {
    /// The length of the list.
    pub count: usize,
    /// For how long data has waited for a running Asterisk, if any does.
    pub lag: Option<Duration>,
    /// A running Asterisk was compared with the list, and lacks nothing that it can take.
    pub is_complete: bool,
}

impl SyncProgress {
    /// `is_hot`: this node runs an Asterisk as a standby too.
    pub fn new(is_hot: bool) -> Self {
        Self {
            awaits_asterisk: is_hot,
            ..Self::default()
        }
    }

    pub fn on_batch(&mut self, begins_list: bool, ends_list: bool) {
        self.is_connected = true;
        self.has_full_list = ends_list || (self.has_full_list && !begins_list);
    }

    pub fn on_stream_ended(&mut self) {
        self.is_connected = false;
    }

    pub fn on_applied(&mut self, succeeded: bool) {
        self.is_apply_failed = !succeeded;
    }

    pub fn progress(&mut self, applied: ApplyState) -> Progress {
        self.awaits_asterisk &= !applied.is_complete;
        let is_awaited = self.awaits_asterisk && applied.count > SMALL_LIST_LENGTH;
        match applied.lag.or(is_awaited.then_some(Duration::ZERO)) {
            _ if !self.is_connected => Progress::Disconnected,
            Some(lag) if self.is_apply_failed || lag > APPLY_TIMEOUT => {
                Progress::Failed("Asterisk does not take the data: see the sidecar's log".into())
            }
            None if self.has_full_list => Progress::Complete,
            _ => Progress::Receiving,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(seconds: u64) -> BootTime {
        BootTime(0).after(Duration::from_secs(seconds))
    }

    /// A standby since second 0 that lacks nothing but files.
    fn standby() -> ReplicationStatus {
        let mut replication = ReplicationStatus::default();
        replication.on_role(at(0), Role::Standby, true);
        for kind in [
            DataKind::Registrations,
            DataKind::AstDb,
            DataKind::Voicemail,
        ] {
            replication.on_progress(at(0), kind, Progress::Complete);
        }
        replication
    }

    fn files(replication: &ReplicationStatus, seconds: u64) -> (CopyLevel, bool) {
        (
            replication.status(at(seconds))[DataKind::Files.index()].level,
            replication.is_catching_up(at(seconds)),
        )
    }

    #[test]
    fn new_or_returning_node_is_ready_after_full_sync() {
        let mut replication = standby();
        for begun in [1, 5000] {
            replication.on_progress(at(begun), DataKind::Files, Progress::Receiving);
            assert_eq!(
                files(&replication, begun + 900),
                (CopyLevel::CatchingUp, true)
            );
            assert!(replication.on_progress(at(begun + 901), DataKind::Files, Progress::Complete));
            assert_eq!(
                files(&replication, begun + 901),
                (CopyLevel::Current, false)
            );
            replication.on_progress(at(begun + 902), DataKind::Files, Progress::Disconnected);
        }
    }

    #[test]
    fn node_is_not_ready_between_its_quarantine_and_the_first_beat() {
        let mut replication = ReplicationStatus::default();
        replication.on_role(at(0), Role::Quarantined, false);
        replication.on_role(at(10), Role::Standby, false);
        assert!(replication.is_catching_up(at(14)));
        assert_eq!(replication.next_deadline(at(14)), Some(at(15)));
        assert!(!replication.is_catching_up(at(15)), "no node is active");
        replication.on_role(at(11), Role::Active, true);
        assert!(!replication.is_catching_up(at(11)), "it is active itself");
    }

    #[test]
    fn standby_becomes_ready_without_a_stream() {
        let replication = standby();
        assert_eq!(files(&replication, 4), (CopyLevel::CatchingUp, true));
        assert_eq!(replication.next_deadline(at(4)), Some(at(5)));
        assert_eq!(files(&replication, 5), (CopyLevel::CatchingUp, false));
        assert_eq!(files(&replication, 30), (CopyLevel::Behind, false));
    }

    #[test]
    fn new_node_is_not_ready_while_the_active_reads_its_disk() {
        let mut replication = standby();
        replication.is_active_indexing = true;
        assert_eq!(files(&replication, 600), (CopyLevel::CatchingUp, true));
        replication.on_progress(at(601), DataKind::Files, Progress::Complete);
        replication.on_progress(at(602), DataKind::Files, Progress::Disconnected);
        assert_eq!(files(&replication, 603), (CopyLevel::Current, false));
    }

    #[test]
    fn pending_change_is_reported_only_after_max_lag() {
        let mut replication = standby();
        replication.on_progress(at(1), DataKind::Files, Progress::Complete);
        assert!(!replication.on_progress(at(100), DataKind::Files, Progress::Receiving));
        assert_eq!(files(&replication, 129), (CopyLevel::Current, false));
        assert_eq!(replication.next_deadline(at(129)), Some(at(130)));
        assert_eq!(files(&replication, 130), (CopyLevel::Behind, false));
    }

    #[test]
    fn polled_copy_is_current_only_after_each_scan_and_stays_ready() {
        let mut replication = standby();
        replication.on_progress(at(1), DataKind::Files, Progress::Complete);
        for end in [100, 200] {
            let scan = LastScan {
                started_at: at(end - 85),
                ended_at: at(end),
                cause: "polled".into(),
            };
            assert!(replication.on_scan(at(end), DataKind::Files, Some(scan)));
            assert_eq!(files(&replication, end + 29), (CopyLevel::Current, false));
            assert_eq!(replication.next_deadline(at(end + 29)), Some(at(end + 30)));
            assert_eq!(files(&replication, end + 30), (CopyLevel::Behind, false));
            assert!(!replication.is_outdated(at(end + 30)));
        }
    }

    #[test]
    fn failure_reason_persists_across_retries() {
        let mut replication = standby();
        replication.on_progress(at(1), DataKind::Files, Progress::Failed("full".into()));
        replication.on_progress(at(40), DataKind::Files, Progress::Receiving);
        assert_eq!(files(&replication, 41), (CopyLevel::Behind, false));
        assert_eq!(
            replication.status(at(41))[3].message.as_deref(),
            Some("full")
        );
    }

    #[test]
    fn list_received_during_boot_is_complete_once_applied() {
        let applied = |is_complete| ApplyState {
            count: 1000,
            lag: None,
            is_complete,
        };
        let (mut hot, mut cold) = (SyncProgress::new(true), SyncProgress::new(false));
        hot.on_batch(true, true);
        cold.on_batch(true, true);
        assert_eq!(cold.progress(applied(false)), Progress::Complete);
        assert_eq!(hot.progress(applied(false)), Progress::Receiving);
        assert_eq!(hot.progress(applied(true)), Progress::Complete);
    }

    fn ahead(seats: &[usize]) -> Findings {
        Findings {
            ahead: seats.to_vec(),
            ..Findings::default()
        }
    }

    #[test]
    fn standby_is_outdated_behind_a_peer_but_not_for_a_moment() {
        let mut replication = standby();
        replication.on_progress(at(1), DataKind::Files, Progress::Complete);
        assert!(replication.on_findings(at(10), DataKind::Files, ahead(&[2])));
        assert!(!replication.is_outdated(at(10)));
        assert_eq!(replication.next_deadline(at(10)), Some(at(11)));
        assert!(replication.is_outdated(at(11)));
        replication.on_findings(at(12), DataKind::Files, ahead(&[]));
        assert!(!replication.is_outdated(at(12)));
    }

    #[test]
    fn time_without_an_active_changes_no_rank() {
        for (progress, is_outdated) in [(Progress::Complete, false), (Progress::Receiving, true)] {
            let mut replication = standby();
            replication.on_progress(at(1), DataKind::Files, progress);
            replication.on_role(at(100), Role::Standby, false);
            replication.on_progress(at(101), DataKind::Files, Progress::Disconnected);
            assert_eq!(replication.is_outdated(at(900)), is_outdated);
        }
    }

    #[test]
    fn booted_node_is_outdated_as_soon_as_a_peer_is_ahead() {
        let mut replication = ReplicationStatus::default();
        replication.on_role(at(0), Role::Quarantined, false);
        assert!(!replication.is_outdated(at(1)));
        replication.on_findings(at(1), DataKind::AstDb, ahead(&[2]));
        assert!(replication.is_outdated(at(1)));
        assert!(replication.position().ahead[2]);
    }

    #[test]
    fn problems_do_not_hide_each_other_and_are_bounded() {
        let mut replication = standby();
        let found = |problems: Vec<_>| Findings {
            problems,
            ..Findings::default()
        };
        let skipped = (0..7).map(|number| (DataProblem::Skipped, number.to_string()));
        replication.on_findings(at(1), DataKind::Files, found(skipped.collect()));
        let two = [DataProblem::Skipped, DataProblem::Reset].map(|problem| (problem, "a".into()));
        replication.on_findings(at(1), DataKind::AstDb, found(two.into()));
        let problems = replication.problems().into_iter();
        let lines: Vec<_> = problems
            .map(|one| format!("{} {}: {}", one.reason, one.name, one.message))
            .collect();
        let expected = [
            "DataReset astdb: a",
            "DataSkipped astdb: a",
            "DataSkipped files: 0; 1; 2; 3; 4; and 2 more",
        ];
        assert_eq!(lines, expected);
    }

    #[test]
    fn move_without_a_stream_shows_on_both_nodes() {
        let unheard = Findings {
            unheard: vec![1],
            ..Findings::default()
        };
        let mut successor = standby();
        successor.on_findings(at(0), DataKind::Files, unheard);
        successor.on_role(at(60), Role::Active, true);
        assert_eq!(successor.problems()[0].reason, "DataMayBeOld");
        let mut demoted = successor.clone();
        successor.on_findings(at(70), DataKind::Files, Findings::default());
        assert_eq!(successor.problems(), []);

        demoted.on_role(at(900), Role::Standby, true);
        assert_eq!(files(&demoted, 904), (CopyLevel::Current, false));
        assert_eq!(files(&demoted, 905), (CopyLevel::Behind, false));
        assert!(!demoted.is_outdated(at(905)));
        assert_eq!(demoted.problems(), []);
    }

    #[test]
    fn demoted_node_is_current() {
        let mut replication = standby();
        replication.on_role(at(1), Role::Active, true);
        assert_eq!(replication.status(at(900)), []);
        replication.on_role(at(900), Role::Standby, true);
        assert_eq!(files(&replication, 901), (CopyLevel::Current, false));
    }
}
