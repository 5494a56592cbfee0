//! Diagnoses silent peers: whether this node could still win a vote, and whether a silent peer is alive. A pure state machine, fed with
//! reads of the Lease.

use pbx_core::{Holder, LeaseView, Role, Seat};
use pbx_crds::report::{HEARS_NOBODY, HEARTBEATS_BLOCKED, Problem};

use crate::config::Checked;
use crate::daemon::CoreView;

/// The witness, as it was read while its holder was not heard.
#[derive(Clone, Copy, Debug, Default)]
pub struct Hearing {
    held: Option<Held>,
}

#[derive(Clone, Copy, Debug)]
struct Held {
    by: Seat,
    uid: u128,
    version: u64,
    /// The Lease changed between two reads, so its holder is alive.
    is_renewed: bool,
}

impl Hearing {
    /// The witness was read or written.
    pub fn on_lease(&mut self, own: Seat, lease: &LeaseView) {
        let by = match lease.content.holder {
            Holder::Node { seat, .. } if seat != own => seat,
            _ => return self.held = None,
        };
        let before = self
            .held
            .filter(|held| held.by == by && held.uid == lease.uid);
        let is_renewed =
            before.is_some_and(|held| held.is_renewed || held.version != lease.version);
        self.held = Some(Held {
            by,
            uid: lease.uid,
            version: lease.version,
            is_renewed,
        });
    }

    /// Forgets the Lease once its holder is heard again: the Lease is then no longer read, so the copy would go stale.
    pub fn on_view(&mut self, view: &CoreView) {
        self.held = self
            .held
            .filter(|held| !view.is_peer_up[usize::from(held.by.0)]);
    }

    /// Whether the reachable votes make a quorum: this node's, those of the peers that it hears, and the witness unless another node holds it.
    pub fn could_win(&self, checked: &Checked, view: &CoreView, is_api_reachable: bool) -> bool {
        let count = node_count(checked, view);
        let has_witness = count.is_multiple_of(2);
        let voters = count + usize::from(has_witness);
        let heard = others(checked, view).filter(|seat| view.is_peer_up[*seat]);
        let of_witness = has_witness && is_api_reachable && self.held.is_none();
        1 + heard.count() + usize::from(of_witness) > voters / 2
    }

    /// Why this node does not take over from silent peers.
    pub fn problem(
        &self,
        checked: &Checked,
        view: &CoreView,
        is_api_reachable: bool,
    ) -> Option<Problem> {
        let is_waiting = matches!(view.role, Role::Standby | Role::Bidding);
        if !is_waiting || self.could_win(checked, view, is_api_reachable) {
            return None;
        }
        let (node, port) = (&checked.node, checked.file.heartbeat.peer_port());
        let places = if checked.endpoint.is_some() {
            "pods"
        } else {
            "hosts"
        };
        if let Some(held) = self.held.filter(|held| held.is_renewed) {
            let other = checked.name_of(held.by);
            return Some(Problem {
                reason: HEARTBEATS_BLOCKED.into(),
                message: format!(
                    "{node} does not hear {other}: open UDP {port} between the {places}"
                ),
            });
        }
        // Until a peer has been heard once, assume that the cluster is starting.
        let was_heard = others(checked, view).any(|seat| view.is_peer_known[seat]);
        let hears = others(checked, view).any(|seat| view.is_peer_up[seat]);
        (was_heard && !hears && self.held.is_none()).then(|| Problem {
            reason: HEARS_NOBODY.into(),
            message: format!(
                "{node} hears no other node and cannot win the vote alone: start the others, or open UDP {port} between the {places}"
            ),
        })
    }
}

/// How many nodes there are now: it can change while they run.
pub fn node_count(checked: &Checked, view: &CoreView) -> usize {
    let count = view
        .seats
        .map_or(checked.settings.nodes, |seats| seats.count);
    usize::from(count)
}

/// The seats of the other nodes.
pub fn others(checked: &Checked, view: &CoreView) -> impl Iterator<Item = usize> + use<> {
    let own = usize::from(checked.settings.seat.0);
    (0..node_count(checked, view)).filter(move |seat| *seat != own)
}

#[cfg(test)]
#[path = "quorum_diagnosis_tests.rs"]
mod tests;
