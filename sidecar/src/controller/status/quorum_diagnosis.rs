//! Diagnoses silent peers: whether this node could still win a vote, and whether a silent peer is alive. A pure state machine, fed with
//! reads of the Lease.

use std::time::Duration;

use pbx_core::{BootTime, Holder, LeaseView, Role, Seat};
use pbx_crds::Reason;
use pbx_crds::report::Problem;

use crate::config::ValidatedConfig;
use crate::daemon::CoreView;

/// Twice the longest hold: a holder that has not renewed the Lease for so long may be dead.
const RENEWAL_LIFETIME: Duration = Duration::from_secs(30);

/// The witness, as it was read while its holder was silent.
#[derive(Clone, Copy, Debug, Default)]
pub struct QuorumDiagnosis {
    witness: Option<ObservedLease>,
}

#[derive(Clone, Copy, Debug)]
struct ObservedLease {
    holder: Seat,
    uid: u128,
    version: u64,
    /// When the Lease was last found changed.
    renewed_at: Option<BootTime>,
    /// That was a short time before the last read, so its holder is alive.
    is_renewed: bool,
}

impl QuorumDiagnosis {
    /// The witness was read or written.
    pub fn on_lease(&mut self, now: BootTime, own: Seat, lease: &LeaseView) {
        let by = match lease.content.holder {
            Holder::Node { seat, .. } if seat != own => seat,
            _ => return self.witness = None,
        };
        let before = self
            .witness
            .filter(|witness| witness.holder == by && witness.uid == lease.uid);
        let renewed_at = before.and_then(|witness| {
            let is_changed = witness.version != lease.version;
            is_changed.then_some(now).or(witness.renewed_at)
        });
        self.witness = Some(ObservedLease {
            holder: by,
            uid: lease.uid,
            version: lease.version,
            renewed_at,
            is_renewed: renewed_at.is_some_and(|at| now.since(at) < RENEWAL_LIFETIME),
        });
    }

    /// Forgets the Lease once its holder is up again: the Lease is then no longer read, so the copy would go stale.
    pub fn on_view(&mut self, view: &CoreView) {
        self.witness = self
            .witness
            .filter(|witness| !view.is_peer_up[usize::from(witness.holder.0)]);
    }

    /// Whether the reachable votes make a quorum: this node's, those of its live peers, and the witness unless another node holds it.
    pub fn can_win_election(
        &self,
        config: &ValidatedConfig,
        view: &CoreView,
        is_api_reachable: bool,
    ) -> bool {
        let count = node_count(config, view);
        let has_witness = count.is_multiple_of(2);
        let voters = count + usize::from(has_witness);
        let live_peers = peer_seats(config, view).filter(|seat| view.is_peer_up[*seat]);
        let has_witness_vote = has_witness && is_api_reachable && self.witness.is_none();
        1 + live_peers.count() + usize::from(has_witness_vote) > voters / 2
    }

    /// Why this node does not take over from silent peers.
    pub fn problem(
        &self,
        config: &ValidatedConfig,
        view: &CoreView,
        is_api_reachable: bool,
    ) -> Option<Problem> {
        let is_waiting = matches!(view.role, Role::Standby | Role::Bidding);
        if !is_waiting || self.can_win_election(config, view, is_api_reachable) {
            return None;
        }
        let (node, port) = (&config.node, config.file.heartbeat.peer_port());
        let node_kind = if config.pod_endpoint().is_some() {
            "pods"
        } else {
            "hosts"
        };
        if let Some(witness) = self.witness.filter(|witness| witness.is_renewed) {
            let other = config.name_of(witness.holder);
            return Some(Problem {
                reason: Reason::HeartbeatsBlocked,
                message: format!(
                    "{node} does not hear {other}: open UDP {port} between the {node_kind}"
                ),
            });
        }
        // Until a peer has been seen once, assume that the cluster is starting.
        let has_seen_peer = peer_seats(config, view).any(|seat| view.is_peer_known[seat]);
        let has_live_peer = peer_seats(config, view).any(|seat| view.is_peer_up[seat]);
        (has_seen_peer && !has_live_peer && self.witness.is_none()).then(|| Problem {
            reason: Reason::HearsNobody,
            message: format!(
                "{node} hears no other node and cannot win the vote alone: start the others, or open UDP {port} between the {node_kind}"
            ),
        })
    }
}

/// How many nodes there are now: it can change while they run.
pub fn node_count(config: &ValidatedConfig, view: &CoreView) -> usize {
    let count = view
        .seats
        .map_or(config.settings.nodes, |seats| seats.count);
    usize::from(count)
}

/// The seats of the other nodes that there are now.
pub fn peer_seats(
    config: &ValidatedConfig,
    view: &CoreView,
) -> impl Iterator<Item = usize> + use<> {
    let count = node_count(config, view);
    config
        .possible_peer_seats()
        .filter(move |seat| *seat < count)
}

#[cfg(test)]
#[path = "quorum_diagnosis_tests.rs"]
mod tests;
