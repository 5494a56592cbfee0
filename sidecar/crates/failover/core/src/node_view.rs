//! The view of a node, for the rest of the sidecar.

use crate::node::Node;
use crate::{BootTime, MAX_NODES, PeerView, Role, Seat, View};

impl Node {
    /// A snapshot of this node at `now`.
    pub fn view(&self, now: BootTime) -> View {
        let suspended = self.suspension.suspended;
        let holds_witness = self.bid.is_some_and(|bid| bid.witness_until > now);
        let (confirmed, is_without_quorum) = (self.confirmed(now), self.is_without_quorum(now));
        View {
            is_suspended: suspended.is_some() || self.asterisk.is_suspending(),
            known_lease_version: (self.has_witness() && !holds_witness)
                .then(|| self.witness.seen.map_or(0, |seen| seen.lease.version)),
            role: self.role(now),
            epoch: suspended
                .map(|it| it.epoch)
                .or(self.bid.map(|bid| bid.epoch)),
            highest_epoch: self.highest_epoch,
            active: self.active(),
            failback_to: self.failback_to(now),
            authority_until: self.authority(now),
            deadline: self.asterisk.confirmed_deadline(),
            holds_witness,
            is_without_quorum,
            is_forced: self.force != crate::Force::Off,
            has_departed: self.has_departed(),
            is_alone: self.is_alone(now),
            confirmed,
            acknowledged_at: match self.bid {
                Some(_) if holds_witness || is_without_quorum => BootTime(u64::MAX),
                Some(bid) if confirmed.by_nodes_at >= bid.origin.decided_at => {
                    confirmed.by_nodes_at
                }
                _ => BootTime::default(),
            },
            seats: self.membership.seats,
            is_count_mismatched: self.is_count_mismatched(),
            incarnation: self.incarnation,
            quarantine_until: self.quarantine_until,
            peers: self.peer_views(),
        }
    }

    fn role(&self, now: BootTime) -> Role {
        if self.has_left_cluster() {
            Role::Left
        } else if self.asterisk.is_stopping() {
            Role::Stopping
        } else if self.suspension.suspended.is_some() {
            Role::Suspended
        } else if self.bid.is_some_and(|bid| bid.promoted_at.is_some()) {
            Role::Active
        } else if self.is_leaving() {
            Role::Leaving
        } else if self.bid.is_some() {
            Role::Bidding
        } else if self.can_vote(now) {
            Role::Standby
        } else {
            Role::Quarantined
        }
    }

    pub(crate) fn active(&self) -> Option<(Seat, crate::Epoch)> {
        match &self.bid {
            Some(bid) => bid.promoted_at.map(|_| (self.settings.seat, bid.epoch)),
            None => self.known_active,
        }
    }

    fn is_count_mismatched(&self) -> bool {
        let read = self.witness.content().map(|content| content.seats.count);
        let adopted = self.membership.seats.map(|seats| seats.count);
        read.or(adopted)
            .is_some_and(|count| count != self.settings.nodes)
    }

    fn peer_views(&self) -> [PeerView; MAX_NODES] {
        let mut views = [PeerView::default(); MAX_NODES];
        for seat in self.peer_seats() {
            let peer = self.peer(seat);
            views[usize::from(seat.0)] = PeerView {
                last_seen_at: peer.last_seen_at,
                condition: peer.condition,
                incarnation: peer.incarnation,
                is_granted: self.grant.is_some_and(|grant| grant.candidate == seat),
                is_leaving: peer.is_leaving,
            };
        }
        views
    }
}
