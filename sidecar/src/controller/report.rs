//! Builds this node's status report.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use k8s_openapi::jiff::Timestamp;
use pbx_asterisk::proof::Standing;
use pbx_asterisk::supervisor::Phase;
use pbx_core::{MAX_NODES, Role, Seat};
use pbx_crds::copies::CopyStatus;
use pbx_crds::health::HealthStatus;
use pbx_crds::ledger::Ledger;
use pbx_crds::report::{
    KeyRotation, LINK_TOO_SLOW, PeerReport, Problem, Report, ReportedRole, VOTER, WITHOUT_QUORUM,
};
use pbx_crds::status::{AsteriskState, AsteriskStatus, LinkState, LinkStatus};
use pbx_crds::switchover::SwitchoverStatus;
use pbx_peer::heartbeat::meter::slowest;
use pbx_peer::heartbeat::metrics::link_name;

use crate::config::Checked;
use crate::controller::quorum_diagnosis::others;
use crate::daemon::CoreView;

/// The report's inputs from the services, in addition to the core's view.
#[allow(clippy::struct_excessive_bools, reason = "each is a fact of its own")]
pub struct Known<'a> {
    pub view: CoreView,
    pub copies: &'a [CopyStatus],
    /// This node is new or was away, and the active's data is on the way.
    pub is_catching_up: bool,
    /// Asterisk's lifecycle phase.
    pub phase: Phase,
    /// Whether this node could take over now.
    pub is_ready: bool,
    /// How well its Asterisk could serve.
    pub standing: Standing,
    /// The pod was told to end.
    pub is_terminating: bool,
    pub version: Option<&'a str>,
    /// Hash of its configuration.
    pub config_hash: Option<&'a str>,
    pub health: &'a HealthStatus,
    /// The present or last planned move.
    pub switchover: Option<&'a SwitchoverStatus>,
    /// A standby's Asterisk does not run.
    pub is_cold: bool,
    /// The votes within its reach are a quorum.
    pub could_win: bool,
    pub problem: Option<&'a Problem>,
    /// History and counts.
    pub ledger: &'a Ledger,
}

/// Builds the current report; `since` changes only with the role.
pub fn build_report(checked: &Checked, known: &Known<'_>, before: Option<&Report>) -> Report {
    let role = if known.view.role == Role::Active {
        ReportedRole::Active
    } else {
        ReportedRole::Standby
    };
    let since = before
        .filter(|before| before.role == role)
        .map_or_else(|| Time(Timestamp::now()), |before| before.since.clone());
    Report {
        node: checked.node.clone(),
        uid: checked.uid.clone(),
        role,
        detail: if checked.file.vote_only && known.view.role == Role::Standby {
            VOTER
        } else {
            detail(known)
        }
        .into(),
        since,
        started_at: before
            .and_then(|before| before.started_at.clone())
            .or_else(|| Some(Time(Timestamp::now()))),
        epoch: known.view.epoch.cast_signed(),
        active: known.view.active.map(|seat| checked.name_of(seat)),
        ready: known.is_ready
            && !known.is_catching_up
            && known.standing == Standing::Whole
            && is_voting(known.view.role)
            && !is_replaced(known)
            && !is_alone(known),
        asterisk: AsteriskStatus {
            state: asterisk_state(known.phase),
            version: known.version.map(Into::into),
        },
        config_hash: known.config_hash.map(Into::into),
        health: known.health.clone(),
        copies: known.copies.to_vec(),
        switchover: known.switchover.cloned(),
        links: links(checked, &known.view),
        peers: Some(peers(checked, &known.view)),
        holds_witness: known.view.holds_witness,
        key_rotation: known
            .view
            .keys
            .awaited
            .map(|awaited| key_rotation(checked, awaited)),
        terminating: known.is_terminating,
        problem: known.problem.cloned(),
        ledger: known.ledger.clone(),
    }
}

fn key_rotation(checked: &Checked, awaited: [bool; MAX_NODES]) -> KeyRotation {
    let seats = (0..).map(Seat).zip(awaited);
    let awaited = seats.filter(|(_, is_awaited)| *is_awaited);
    KeyRotation {
        waits_for: awaited.map(|(seat, _)| checked.name_of(seat)).collect(),
    }
}

fn is_voting(role: Role) -> bool {
    matches!(role, Role::Standby | Role::Bidding | Role::Active)
}

/// Its Asterisk has ended and another node serves. That the traffic still pointed here let it be promoted while nobody did.
fn is_replaced(known: &Known<'_>) -> bool {
    let is_stopped = known.phase == Phase::Held && !known.is_cold;
    is_stopped && known.view.role != Role::Active && known.view.active.is_some()
}

/// Whether this node could not be elected, regardless of its Asterisk's state.
fn is_alone(known: &Known<'_>) -> bool {
    known.view.role != Role::Active && !known.could_win
}

fn detail(known: &Known<'_>) -> &'static str {
    match (known.view.role, known.phase) {
        (_, _) if known.is_terminating => "Leaving",
        (_, Phase::Draining) => "Draining",
        (Role::Active, Phase::Booted) if known.standing == Standing::Silent => "NoSip",
        (Role::Active, Phase::Booted) => "Serving",
        (Role::Active, _) => "Restarting",
        (Role::Quarantined, _) => "Quarantined",
        (Role::Leaving | Role::Left, _) => "Leaving",
        (Role::Standby | Role::Bidding, _) if known.is_ready && is_alone(known) => "Alone",
        (Role::Standby, _) if known.is_ready && known.is_catching_up => "Copying",
        (Role::Standby, Phase::Held) if known.is_cold && known.is_ready => "Cold",
        (Role::Standby | Role::Bidding | Role::Stopping, Phase::Booted) => "Ready",
        (Role::Standby | Role::Bidding | Role::Stopping, Phase::Starting) => "Starting",
        (
            Role::Standby | Role::Bidding | Role::Stopping,
            Phase::Held | Phase::Ordered | Phase::Ending,
        ) => "AsteriskDown",
    }
}

fn asterisk_state(phase: Phase) -> AsteriskState {
    match phase {
        Phase::Held | Phase::Ordered | Phase::Ending => AsteriskState::Stopped,
        Phase::Starting => AsteriskState::Starting,
        Phase::Booted | Phase::Draining => AsteriskState::Running,
    }
}

/// The problem of an active that serves without a quorum: its peers or the API server are unreachable.
pub fn without_quorum(view: &CoreView) -> Option<Problem> {
    view.is_without_quorum.then(|| Problem {
        reason: WITHOUT_QUORUM.into(),
        message: "serving without a quorum, since failover.onQuorumLoss is Continue: another node may serve too; \
                  mend the network between the nodes, or the way to the API server"
            .into(),
    })
}

/// The problem of a silent peer whose packets none of this node's keys can decrypt.
pub fn other_key(checked: &Checked, view: &CoreView) -> Option<Problem> {
    let seat = view.keys.differs.iter().position(|differs| *differs)?;
    Some(Problem {
        reason: "HeartbeatKeyDiffers".into(),
        message: format!(
            "{} and {} have different heartbeat keys and do not understand each other: give both the same {}; a key that was changed \
             on Kubernetes reaches running pods within two minutes",
            checked.node,
            checked.name_of(Seat(seat as u8)),
            checked.file.heartbeat.key_file.display(),
        ),
    })
}

/// The other nodes as their heartbeats tell of them.
fn peers(checked: &Checked, view: &CoreView) -> Vec<PeerReport> {
    let peer = |seat: usize| PeerReport {
        name: checked.name_of(Seat(seat as u8)),
        heard: view.links[seat].iter().any(|link| link.is_up),
        ready: view.is_peer_ready[seat],
    };
    others(checked, view).map(peer).collect()
}

/// Each link to each peer that was ever heard.
fn links(checked: &Checked, view: &CoreView) -> Vec<LinkStatus> {
    peers_heard(checked, view)
        .flat_map(|(seat, peer)| {
            let states = view.links[seat].iter();
            let links = checked.links.iter().zip(states);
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
pub fn slow_link(checked: &Checked, view: &CoreView) -> Option<Problem> {
    let (peer, link) = peers_heard(checked, view).find_map(|(seat, peer)| {
        let states = view.links[seat].iter();
        let slow = checked
            .links
            .iter()
            .zip(states)
            .find(|(_, state)| state.is_slow);
        slow.map(|(link, _)| (peer, link))
    })?;
    let timing = &checked.settings.timing;
    Some(Problem {
        reason: LINK_TOO_SLOW.into(),
        message: format!(
            "link {} of {}: round-trip time plus four times its jitter is above the {:?} that warntime {:?}, deadtime {:?} and \
             keepalive {:?} bear: mend the path, or raise warntime and deadtime (figures: pbxha_link_round_trip_seconds)",
            link_name(peer, link.name.as_deref()),
            checked.node,
            slowest(timing),
            timing.warntime,
            timing.deadtime,
            timing.keepalive,
        ),
    })
}

fn peers_heard<'a>(
    checked: &'a Checked,
    view: &'a CoreView,
) -> impl Iterator<Item = (usize, &'a str)> {
    let own = usize::from(checked.settings.seat.0);
    let nodes = checked.names.iter().enumerate();
    nodes
        .filter(move |(seat, _)| *seat != own && view.is_peer_known[*seat])
        .map(|(seat, name)| (seat, name.as_str()))
}
