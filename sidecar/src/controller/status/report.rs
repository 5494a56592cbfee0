//! Builds this node's status report.

use std::collections::BTreeMap;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use k8s_openapi::jiff::Timestamp;
use pbx_asterisk::sip_readiness::SipReadiness;
use pbx_asterisk::supervisor::Phase;
use pbx_core::{MAX_NODES, Role, Seat};
use pbx_crds::Reason;
use pbx_crds::backups::BackupsStatus;
use pbx_crds::copies::{CopyLevel, CopyStatus, DataProblemStatus};
use pbx_crds::data_holders::DataReport;
use pbx_crds::health::HealthStatus;
use pbx_crds::ledger::Ledger;
use pbx_crds::managed_dir::ManagedDirReport;
use pbx_crds::report::{
    BlockedPort, KeyRotation, PeerReport, Problem, Report, ReportedRole, SUSPENDED, VOTER,
};
use pbx_crds::status::{AsteriskState, AsteriskStatus, LinkState, LinkStatus};
use pbx_crds::switchover::SwitchoverStatus;
use pbx_crds::timing::Timings;
use pbx_peer::heartbeat::metrics::link_name;

use super::quorum_diagnosis::peer_seats;
use crate::config::ValidatedConfig;
use crate::daemon::CoreView;
use crate::peer_streams::reports::RELEASE;

/// The report's inputs from the controller, in addition to the core's view.
#[allow(clippy::struct_excessive_bools, reason = "each is a fact of its own")]
pub struct ReportInputs<'a> {
    pub view: CoreView,
    pub replication: &'a [CopyStatus],
    pub data_problems: &'a [DataProblemStatus],
    pub data: Option<DataReport>,
    pub backups: Option<BackupsStatus>,
    pub server: ServerInputs,
    pub floating_address: Option<std::net::IpAddr>,
    /// This node is new or was away, and the active's data is on the way.
    pub is_catching_up: bool,
    /// This standby's Asterisk does not reach a database, or has not read it yet.
    pub lacks_database: bool,
    /// Asterisk's lifecycle phase.
    pub phase: Phase,
    /// Whether this node could take over now.
    pub is_ready: bool,
    /// How well its Asterisk could serve.
    pub sip_readiness: SipReadiness,
    /// Its Asterisk was told to stop gracefully, other than for a drain.
    pub refuses_calls: bool,
    /// Its Asterisk sets up no call.
    pub has_call_fault: bool,
    /// The pod is terminating.
    pub is_terminating: bool,
    pub is_paused: bool,
    pub is_manual: bool,
    /// See [`Report::files`].
    pub files: Option<Vec<String>>,
    pub is_fenced: bool,
    /// Its Asterisk tries changed files.
    pub is_on_trial: bool,
    /// The status of Asterisk, apart from its state.
    pub asterisk: &'a AsteriskStatus,
    pub sounds: Option<&'a BTreeMap<String, u32>>,
    /// Hash of its configuration.
    pub config_hash: Option<&'a str>,
    pub health: &'a HealthStatus,
    /// The present or last planned move.
    pub switchover: Option<&'a SwitchoverStatus>,
    /// A standby's Asterisk does not run.
    pub is_cold: bool,
    /// The votes within its reach are a quorum.
    pub can_win_election: bool,
    /// The gravest first.
    pub problems: &'a [Problem],
    pub acknowledged: &'a [Problem],
    /// History and counts.
    pub ledger: &'a Ledger,
}

/// The parts that only a plain server has.
#[derive(Clone, Default)]
pub struct ServerInputs {
    pub managed_dir: Option<ManagedDirReport>,
    pub service_positions: BTreeMap<String, u64>,
    pub blocked_ports: Vec<BlockedPort>,
    pub surroundings: Option<pbx_crds::report::Surroundings>,
}

/// Builds the current report; `since` changes only with the role.
pub fn build_report(
    config: &ValidatedConfig,
    inputs: &ReportInputs<'_>,
    previous: Option<&Report>,
) -> Report {
    let role = if inputs.view.role == Role::Active {
        ReportedRole::Active
    } else {
        ReportedRole::Standby
    };
    let since = previous
        .filter(|previous| previous.role == role)
        .map_or_else(|| Time(Timestamp::now()), |previous| previous.since.clone());
    Report {
        node: config.node.clone(),
        uid: config.uid.clone(),
        role,
        detail: if config.file.vote_only && inputs.view.role == Role::Standby {
            VOTER
        } else {
            detail(inputs)
        }
        .into(),
        since,
        started_at: previous
            .and_then(|previous| previous.started_at.clone())
            .or_else(|| Some(Time(Timestamp::now()))),
        release: Some(RELEASE.into()),
        epoch: inputs.view.epoch.cast_signed(),
        active: inputs.view.active.map(|seat| config.name_of(seat)),
        ready: inputs.is_ready
            && !inputs.is_catching_up
            && !inputs.lacks_database
            && !inputs.has_call_fault
            && inputs.sip_readiness == SipReadiness::Complete
            && is_voting(inputs.view.role)
            && !is_replaced(inputs)
            && !lacks_quorum(inputs),
        asterisk: AsteriskStatus {
            state: asterisk_state(inputs.phase),
            ..inputs.asterisk.clone()
        },
        config_hash: inputs.config_hash.map(Into::into),
        floating_address: inputs.floating_address,
        health: inputs.health.clone(),
        copies: copies(inputs),
        data_problems: inputs.data_problems.to_vec(),
        data: inputs.data.clone(),
        backups: inputs.backups.clone(),
        managed_dir: inputs.server.managed_dir.clone(),
        service_positions: inputs.server.service_positions.clone(),
        blocked_ports: inputs.server.blocked_ports.clone(),
        surroundings: inputs.server.surroundings.clone(),
        sounds: inputs.sounds.cloned().unwrap_or_default(),
        switchover: inputs.switchover.cloned(),
        timings: Some(Timings::of(&config.file.failover)),
        deadtime: Some(super::deadtime::status(config, &inputs.view)),
        links: links(config, &inputs.view),
        peers: Some(peers(config, &inputs.view)),
        holds_witness: inputs.view.holds_witness,
        key_rotation: inputs
            .view
            .keys
            .awaited
            .map(|awaited| key_rotation(config, awaited)),
        terminating: inputs.is_terminating,
        departed: inputs.view.has_departed,
        session: previous.and_then(|previous| previous.session),
        paused: inputs.is_paused,
        manual: inputs.is_manual,
        files: inputs.files.clone(),
        fenced: inputs.is_fenced,
        active_lost_at: previous
            .filter(|_| inputs.view.active.is_none())
            .and_then(|it| {
                let just_now = it.active.as_ref().map(|_| Time(Timestamp::now()));
                just_now.or(it.active_lost_at.clone())
            }),
        problem: inputs.problems.first().cloned(),
        problems: inputs.problems.to_vec(),
        acknowledged: inputs.acknowledged.to_vec(),
        ledger: inputs.ledger.clone(),
    }
}

/// A draining Asterisk refuses AMI, so its AstDB falls behind however good the network is.
fn copies(inputs: &ReportInputs<'_>) -> Vec<CopyStatus> {
    let mut copies = inputs.replication.to_vec();
    for copy in &mut copies {
        if inputs.phase == Phase::Draining
            && copy.name == "astdb"
            && copy.level == CopyLevel::Behind
        {
            copy.message = Some(
                "a draining Asterisk takes no changes: they follow after its last call".into(),
            );
        }
    }
    copies
}

fn key_rotation(config: &ValidatedConfig, awaited: [bool; MAX_NODES]) -> KeyRotation {
    let seats = (0..).map(Seat).zip(awaited);
    let awaited = seats.filter(|(_, is_awaited)| *is_awaited);
    KeyRotation {
        waits_for: awaited.map(|(seat, _)| config.name_of(seat)).collect(),
    }
}

fn is_voting(role: Role) -> bool {
    matches!(role, Role::Standby | Role::Bidding | Role::Active)
}

/// Its Asterisk has exited and another node serves. It counted as ready only while the traffic pointed here and no node served.
fn is_replaced(inputs: &ReportInputs<'_>) -> bool {
    let is_stopped = inputs.phase == Phase::Stopped && !inputs.is_cold;
    is_stopped && inputs.view.role != Role::Active && inputs.view.active.is_some()
}

/// Whether this node could not be elected, regardless of its Asterisk's state.
fn lacks_quorum(inputs: &ReportInputs<'_>) -> bool {
    inputs.view.role != Role::Active && !inputs.can_win_election
}

fn detail(inputs: &ReportInputs<'_>) -> &'static str {
    match (inputs.view.role, inputs.phase) {
        (_, _) if inputs.is_terminating => "Leaving",
        (Role::Suspended, _) => SUSPENDED,
        // Also while it is being suspended or killed.
        (_, _) if inputs.view.is_suspended => SUSPENDED,
        (_, Phase::Draining) => "Draining",
        (_, _) if inputs.refuses_calls => "ShuttingDown",
        (Role::Active, Phase::Booted) if inputs.sip_readiness == SipReadiness::NoSip => "NoSip",
        (Role::Active | Role::Standby, Phase::Booted) if inputs.has_call_fault => "Stalled",
        (Role::Active, Phase::Booted) => "Serving",
        (Role::Active, _) => "Restarting",
        (Role::Quarantined, _) => "Quarantined",
        (Role::Leaving | Role::Left, _) => "Leaving",
        (Role::Standby | Role::Bidding, _) if inputs.is_ready && lacks_quorum(inputs) => "Alone",
        (Role::Standby, _) if inputs.is_ready && inputs.is_catching_up => "Copying",
        (Role::Standby, Phase::Booted) if inputs.is_on_trial => "Starting",
        (Role::Standby, Phase::Booted) if inputs.lacks_database => "AwaitingDatabase",
        (Role::Standby, Phase::Stopped) if inputs.is_cold && inputs.is_ready => "Cold",
        (Role::Standby | Role::Bidding | Role::Stopping, Phase::Booted) => "Ready",
        (Role::Standby | Role::Bidding | Role::Stopping, Phase::Starting) => "Starting",
        (
            Role::Standby | Role::Bidding | Role::Stopping,
            Phase::Stopped | Phase::StartRequested | Phase::Exiting,
        ) => "AsteriskDown",
    }
}

fn asterisk_state(phase: Phase) -> AsteriskState {
    match phase {
        Phase::Stopped | Phase::StartRequested | Phase::Exiting => AsteriskState::Stopped,
        Phase::Starting => AsteriskState::Starting,
        Phase::Booted | Phase::Draining => AsteriskState::Running,
    }
}

/// The problem of an active that serves without a quorum: its peers or the API server are unreachable.
pub fn no_quorum_problem(view: &CoreView) -> Option<Problem> {
    view.is_without_quorum.then(|| Problem {
        reason: Reason::WithoutQuorum,
        message: "serving without a quorum, since failover.onQuorumLoss is Continue: another node may serve too; \
                  start the other nodes, or mend the network between them or to the API server"
            .into(),
    })
}

/// The problem of a silent peer whose packets none of this node's keys can decrypt.
pub fn key_mismatch_problem(config: &ValidatedConfig, view: &CoreView) -> Option<Problem> {
    let seat = view.keys.differs.iter().position(|differs| *differs)?;
    Some(Problem {
        reason: Reason::HeartbeatKeyDiffers,
        message: format!(
            "{} and {} have different heartbeat keys and do not understand each other: give both the same {}; a key that was changed \
             on Kubernetes reaches running pods within two minutes",
            config.node,
            config.name_of(Seat(seat as u8)),
            config.file.heartbeat.key_file.display(),
        ),
    })
}

/// The other nodes according to their heartbeats.
fn peers(config: &ValidatedConfig, view: &CoreView) -> Vec<PeerReport> {
    let peer = |seat: usize| PeerReport {
        name: config.name_of(Seat(seat as u8)),
        heard: view.links[seat].iter().any(|link| link.is_up),
        ready: view.is_peer_ready[seat],
    };
    peer_seats(config, view).map(peer).collect()
}

/// Each link to each peer that was ever seen.
fn links(config: &ValidatedConfig, view: &CoreView) -> Vec<LinkStatus> {
    known_peers(config, view)
        .flat_map(|(seat, peer)| {
            let states = view.links[seat].iter();
            let links = config.links.iter().zip(states);
            links.map(move |(link, state)| LinkStatus {
                name: link_name(peer, link.name.as_deref()),
                state: if state.is_up {
                    LinkState::Up
                } else {
                    LinkState::Down
                },
            })
        })
        .collect()
}

/// The problem of a link too slow for the timing rules. It omits the figures, which change constantly and are in `/status` and the metrics.
pub fn slow_link_problem(config: &ValidatedConfig, view: &CoreView) -> Option<Problem> {
    let (peer, link) = known_peers(config, view).find_map(|(seat, peer)| {
        let states = view.links[seat].iter();
        let slow = config
            .links
            .iter()
            .zip(states)
            .find(|(_, state)| state.is_slow);
        slow.map(|(link, _)| (peer, link))
    })?;
    let timing = config.longest_timing();
    Some(Problem {
        reason: Reason::LinkTooSlow,
        message: format!(
            "link {} of {}: round-trip time plus four times its jitter is above the {:?} that a deadtime of {:?} \
             bears: fix the path, or raise maxDeadtime (figures: pbxha_link_round_trip_seconds)",
            link_name(peer, link.name.as_deref()),
            config.node,
            timing.max_round_trip(),
            timing.deadtime,
        ),
    })
}

/// The problem of a change of the timings that has not reached all nodes.
pub fn timings_problem(config: &ValidatedConfig, view: &CoreView) -> Option<Problem> {
    let seat = view.lacks_timings.iter().position(|lacks| *lacks)?;
    Some(Problem {
        reason: Reason::TimingsDiffer,
        message: format!(
            "{} has not reported the keepalive, warntime and deadtime of {}: until all nodes run with the same, a lost node is replaced \
             after the longest deadtime",
            config.name_of(Seat(seat as u8)),
            config.node,
        ),
    })
}

fn known_peers<'a>(
    config: &'a ValidatedConfig,
    view: &'a CoreView,
) -> impl Iterator<Item = (usize, &'a str)> {
    let own = usize::from(config.settings.seat.0);
    let nodes = config.names.iter().enumerate();
    nodes
        .filter(move |(seat, _)| *seat != own && view.is_peer_known[*seat])
        .map(|(seat, name)| (seat, name.as_str()))
}
