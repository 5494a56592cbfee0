//! A sidecar's report: the body of `/status`, and a line of the report stream that the operator follows.

use std::collections::BTreeMap;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use serde::{Deserialize, Serialize};

use crate::Reason;
use crate::backups::BackupsStatus;
use crate::copies::{CopyStatus, DataProblemStatus};
use crate::data_holders::DataReport;
use crate::health::{HealthLevel, HealthStatus};
use crate::ledger::Ledger;
use crate::managed_dir::ManagedDirReport;
pub use crate::problem::Problem;
use crate::reason::Text;
use crate::status::{AsteriskState, AsteriskStatus, LinkStatus};
use crate::switchover::SwitchoverStatus;
use crate::timing::{DeadtimeStatus, Timings};

/// The state of a node as its own sidecar sees it.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
#[allow(clippy::struct_excessive_bools, reason = "each is a fact of its own")]
pub struct Report {
    /// Name of the node.
    pub node: String,
    /// UID of its pod; on a bare host its name again.
    pub uid: String,
    /// The node's role.
    pub role: ReportedRole,
    /// The state in one word, as `status.nodes[].detail`.
    pub detail: String,
    /// Since when it has this role.
    pub since: Time,
    /// When its sidecar began.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub started_at: Option<Time>,
    /// The version of its sidecar.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub release: Option<String>,
    /// The highest epoch it has seen; of an active, the epoch it serves under.
    pub epoch: i64,
    /// The node it takes for active.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub active: Option<String>,
    /// Whether it could take over now.
    pub ready: bool,
    /// Its Asterisk.
    pub asterisk: AsteriskStatus,
    /// Hash of the configuration that its Asterisk has in effect.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub config_hash: Option<String>,
    /// In a pod: a [digest](crate::files::digest) of each ConfigMap of Asterisk's files, as of the last change that was applied or refused.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub files: Option<Vec<String>>,
    /// The floating address that the cluster has had longest, among those that it serves as the active.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub floating_address: Option<std::net::IpAddr>,
    /// Its health.
    #[serde(default)]
    pub health: HealthStatus,
    /// Its copies of the active's data; empty on the active.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub copies: Vec<CopyStatus>,
    /// All problems of its data, in any role. `problem` repeats the first while the node has no other.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub data_problems: Vec<DataProblemStatus>,
    /// Left out until it has read its indexes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub data: Option<DataReport>,
    /// While backups are set. Only the active tells of the schedule; any node tells of its start from a backup.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub backups: Option<BackupsStatus>,
    /// Its copy of `asterisk.managedDir`, if that is set.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub managed_dir: Option<ManagedDirReport>,
    /// By service, how many changes its copy has, plus one; 0 for an empty copy.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub service_positions: BTreeMap<String, u64>,
    /// On a server: the ports for phones that it does not reach at its peers.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub blocked_ports: Vec<BlockedPort>,
    /// On a server with an Asterisk: what the others compare themselves with.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub surroundings: Option<Surroundings>,
    /// By folder below Asterisk's `sounds`, how many it has that are not replicated.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub sounds: BTreeMap<String, u32>,
    /// The planned move that it makes, or made last.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub switchover: Option<SwitchoverStatus>,
    /// The timings of its file.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub timings: Option<Timings>,
    /// The deadtime that it uses now.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub deadtime: Option<DeadtimeStatus>,
    /// Its paths to the peers.
    #[serde(default)]
    pub links: Vec<LinkStatus>,
    /// The other nodes as it hears them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub peers: Option<Vec<PeerReport>>,
    /// Whether it holds the witness.
    pub holds_witness: bool,
    /// How far a change of the heartbeat key has come; left out while there is one key.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub key_rotation: Option<KeyRotation>,
    /// Its pod was told to end.
    pub terminating: bool,
    /// This sidecar has given up its vote for good.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub departed: bool,
    /// Higher with each start of the sidecar. Left out if unknown.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub session: Option<u64>,
    /// Maintenance: the role does not move.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub paused: bool,
    /// `failover.mode` is Manual: it takes over only when it is asked to.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub manual: bool,
    /// The action `fence` keeps it out of service.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub fenced: bool,
    /// While it knows no active: when it last did. Left out if its sidecar has known none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub active_lost_at: Option<Time>,
    /// The first of `problems`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub problem: Option<Problem>,
    /// All of the node's problems, the gravest first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub problems: Vec<Problem>,
    /// The warnings that the owner has acknowledged. They are in no other field.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub acknowledged: Vec<Problem>,
    /// History and counts as it knows them.
    pub ledger: Ledger,
}

impl Report {
    /// The gravest problem whose reason passes the test.
    pub fn find_problem(&self, test: impl Fn(&Reason) -> bool) -> Option<&Problem> {
        self.problems.iter().find(|it| test(&it.reason))
    }

    /// Its problem with this reason.
    pub fn problem_of(&self, reason: &Reason) -> Option<&Problem> {
        self.find_problem(|it| it == reason)
    }

    /// For a reader without a token: without the texts that may name recordings, mailboxes or AstDB keys, or quote Asterisk's files and log.
    #[must_use]
    pub fn without_names(&self) -> Self {
        const HIDDEN: &str = "the details need a token: see pbxctl status, or kubectl pbx status";
        let mut report = self.clone();
        (report.files, report.surroundings) = (None, None);
        (report.problem.iter_mut().chain(&mut report.problems))
            .filter(|it| it.reason.row().text == Text::Private)
            .map(|it| &mut it.message)
            .chain(report.data_problems.iter_mut().map(|it| &mut it.message))
            .chain(report.copies.iter_mut().flat_map(|it| &mut it.message))
            .chain(
                report
                    .managed_dir
                    .iter_mut()
                    .flat_map(|it| &mut it.messages),
            )
            .chain(
                (report.backups.iter_mut())
                    .flat_map(|it| &mut it.problems)
                    .map(|it| &mut it.message),
            )
            .chain(report.acknowledged.iter_mut().map(|it| &mut it.message))
            .chain(&mut report.asterisk.missing)
            .for_each(|text| *text = HIDDEN.into());
        let of_history = report
            .ledger
            .entries
            .values_mut()
            .flat_map(|it| &mut it.exit);
        for exit in of_history.chain(&mut report.asterisk.last_exit) {
            exit.log.clear();
        }
        report
    }
}

/// What a server gives its Asterisk beside the files.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Surroundings {
    /// Its offsets from UTC, in words.
    pub time_zone: String,
    /// fail2ban runs.
    pub has_fail2ban: bool,
}

/// A port of a peer from which a probe gets no answer.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct BlockedPort {
    /// The peer's name.
    pub node: String,
    /// As firewalld writes it: `5060/udp`, `10000-20001/udp`.
    pub port: String,
}

impl BlockedPort {
    /// The ports of `standby` that `active` does not reach, though the standby reaches those of the active. Firewalls that admit no peer at all may be right.
    pub fn problem(
        (active, by_active): (&str, &[Self]),
        (standby, by_standby): (&str, &[Self]),
    ) -> Option<Problem> {
        let is_mutual = |port: &str| {
            let mut blocked = by_standby.iter();
            blocked.any(|it| it.node == active && it.port == port)
        };
        let blocked = by_active.iter().filter(|it| it.node == standby);
        let ports = blocked.map(|it| &*it.port).filter(|port| !is_mutual(port));
        let ports = ports.collect::<Vec<_>>().join(", ");
        (!ports.is_empty()).then(|| Problem {
            reason: Reason::PortsBlocked,
            message: format!(
                "a firewall blocks {ports} of {standby} for {active}, so phones may not reach {standby} after a move: open these ports as on {active}"
            ),
        })
    }
}

/// A change of the heartbeat key, as one node sees it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct KeyRotation {
    /// The nodes that do not use the new key yet. While there are any, the old one counts as well; afterwards it is refused here.
    pub waits_for: Vec<String>,
}

impl Report {
    /// Its health, unless that is Good only because there is no running Asterisk to measure.
    pub fn known_health(&self) -> Option<&HealthStatus> {
        let is_measured = self.asterisk.state == AsteriskState::Running;
        Some(&self.health).filter(|health| is_measured || health.level != HealthLevel::Good)
    }

    /// Whether it hears `peer`; none: it does not say.
    pub fn hears(&self, peer: &str) -> Option<bool> {
        let mut peers = self.peers.iter().flatten();
        peers.find(|one| one.name == peer).map(|one| one.heard)
    }
}

/// Another node, as the heartbeats tell of it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct PeerReport {
    /// Its name.
    pub name: String,
    /// Whether any link carries its heartbeats.
    pub heard: bool,
    /// Whether it is heard, and says that it could take over.
    pub ready: bool,
}

/// The node's role.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum ReportedRole {
    /// Serves.
    Active,
    /// Alive, and does not serve.
    Standby,
}

/// The `detail` of a server that only votes, and can.
pub const VOTER: &str = "Voter";

/// The `detail` of a node whose Asterisk is suspended.
pub const SUSPENDED: &str = "Suspended";
