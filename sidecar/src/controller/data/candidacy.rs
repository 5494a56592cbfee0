//! Whether this node waits with its bid, so that the node with the newest data takes over. Pure.
//!
//! In a failover the nodes know each other's ranks, and nobody waits. After a boot they do not, and a rank defers a bid by milliseconds only, in which
//! a better node may still be booting, or backing off after a bid without a quorum. Every wait here is bounded: old data is better than no service.

use std::time::Duration;

use pbx_core::{BootTime, MAX_NODES, Role};
use pbx_crds::health::HealthLevel;
use pbx_replication::status::Position;

use crate::daemon::CoreView;

/// For the positions of the others. A vacancy that has lasted as long is no failover any more.
const POSITION_TIMEOUT: Duration = Duration::from_secs(5);
/// For a node with newer data, which may itself wait for positions first.
const NEWER_NODE_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Debug, Default)]
pub(crate) struct Candidacy {
    /// None while a node is active.
    vacancy: Option<Vacancy>,
    was_peer_up: [bool; MAX_NODES],
}

#[derive(Debug, Default)]
struct Vacancy {
    since: BootTime,
    /// This node has started without its record, and has known no active since.
    has_booted: bool,
    /// When this node, or the last peer, came up. The timeouts count from here.
    joined_at: Option<BootTime>,
    /// Each peer renews the timeouts once, so that one that keeps restarting blocks nobody.
    has_joined: [bool; MAX_NODES],
    is_overruled: bool,
}

impl Candidacy {
    pub(crate) fn on_view(&mut self, now: BootTime, view: &CoreView) {
        let was_peer_up = std::mem::replace(&mut self.was_peer_up, view.is_peer_up);
        if !view.has_started || view.active.is_some() {
            return self.vacancy = None;
        }
        let vacancy = self.vacancy.get_or_insert_with(|| Vacancy {
            since: now,
            ..Vacancy::default()
        });
        if view.role == Role::Quarantined && !vacancy.has_booted {
            vacancy.has_booted = true;
            vacancy.joined_at = Some(now);
        }
        if !vacancy.has_booted && now.since(vacancy.since) < POSITION_TIMEOUT {
            return;
        }
        for (seat, has_joined) in vacancy.has_joined.iter_mut().enumerate() {
            if view.is_peer_up[seat] && !was_peer_up[seat] && !*has_joined {
                *has_joined = true;
                vacancy.joined_at = Some(now);
            }
        }
    }

    /// Whether an administrator wants this node to take over.
    pub(crate) fn set_overruled(&mut self, is_overruled: bool) {
        if let Some(vacancy) = &mut self.vacancy {
            vacancy.is_overruled = is_overruled;
        }
    }

    /// Whether this node must not bid yet. `nodes`: how many seats there are.
    pub(crate) fn is_waiting(
        &self,
        now: BootTime,
        view: &CoreView,
        nodes: usize,
        position: &Position,
    ) -> bool {
        let Some((vacancy, joined_at)) = self.window() else {
            return false;
        };
        // A new cluster has no data to wait for, and a node that ran all the time has seen the others fail.
        let awaits_absent = vacancy.has_booted && position.has_versions;
        let is_awaited = |seat: usize| view.is_peer_up[seat] || awaits_absent;
        let is_unheard = |seat| position.unheard[seat] && is_awaited(seat);
        let is_better = |seat: usize| {
            let is_healthy = view.peer_ranks[seat] <= HealthLevel::Warning as u8;
            position.ahead[seat] && view.is_peer_up[seat] && is_healthy
        };
        let waited = now.since(joined_at);
        (waited < POSITION_TIMEOUT && (!position.is_loaded || (0..nodes).any(is_unheard)))
            || (waited < NEWER_NODE_TIMEOUT && (0..nodes).any(is_better))
    }

    /// When a wait may end by time alone.
    pub(crate) fn next_deadline(&self, now: BootTime) -> Option<BootTime> {
        let (_, joined_at) = self.window()?;
        let ends = [POSITION_TIMEOUT, NEWER_NODE_TIMEOUT].map(|timeout| joined_at.after(timeout));
        ends.into_iter().find(|at| *at > now)
    }

    fn window(&self) -> Option<(&Vacancy, BootTime)> {
        let vacancy = self.vacancy.as_ref().filter(|one| !one.is_overruled)?;
        Some((vacancy, vacancy.joined_at?))
    }
}

#[cfg(test)]
mod tests {
    use pbx_core::Seat;

    use super::*;
    use crate::daemon::view_before_start;

    fn at(seconds: u64) -> BootTime {
        BootTime(0).after(Duration::from_secs(seconds))
    }

    fn seats(seats: &[usize]) -> [bool; MAX_NODES] {
        std::array::from_fn(|seat| seats.contains(&seat))
    }

    /// Seat 0 of three.
    struct Node {
        candidacy: Candidacy,
        view: CoreView,
        position: Position,
    }

    impl Node {
        fn new(role: Role, active: Option<Seat>, up: &[usize]) -> Self {
            let mut node = Self {
                candidacy: Candidacy::default(),
                view: CoreView {
                    has_started: true,
                    role,
                    active,
                    is_peer_up: seats(up),
                    ..view_before_start(pbx_core::Timing::default())
                },
                position: Position {
                    is_loaded: true,
                    has_versions: true,
                    ..Position::default()
                },
            };
            node.candidacy.on_view(at(0), &node.view);
            node.view.role = Role::Standby;
            node.view.active = None;
            node
        }

        fn booted() -> Self {
            Self::new(Role::Quarantined, None, &[])
        }

        fn waits(&mut self, second: u64, up: &[usize], unheard: &[usize], ahead: &[usize]) -> bool {
            self.view.is_peer_up = seats(up);
            (self.position.unheard, self.position.ahead) = (seats(unheard), seats(ahead));
            self.candidacy.on_view(at(second), &self.view);
            self.candidacy
                .is_waiting(at(second), &self.view, 3, &self.position)
        }
    }

    #[test]
    fn booted_node_waits_briefly_for_absent_ones_from_the_last_arrival() {
        let mut node = Node::booted();
        assert!(node.waits(4, &[], &[1, 2], &[]));
        assert!(!node.waits(5, &[], &[1, 2], &[]));
        assert!(node.waits(20, &[1], &[2], &[]));
        assert_eq!(node.candidacy.next_deadline(at(20)), Some(at(25)));
        assert!(
            !node.waits(21, &[1, 2], &[3, 4], &[]),
            "all seats are heard"
        );
    }

    #[test]
    fn node_without_versions_waits_only_for_those_that_are_up() {
        let mut node = Node::booted();
        node.position.has_versions = false;
        assert!(node.waits(1, &[1], &[1, 2], &[]));
        assert!(!node.waits(2, &[1], &[2], &[]));
        node.position.is_loaded = false;
        assert!(node.waits(2, &[1], &[], &[]));
    }

    #[test]
    fn stale_node_waits_longer_than_the_newer_one_but_not_for_an_unhealthy_one() {
        let mut node = Node::booted();
        assert!(node.waits(0, &[1], &[], &[1]));
        assert!(node.waits(9, &[1], &[], &[1]));
        node.view.peer_ranks[1] = HealthLevel::Critical as u8;
        assert!(!node.waits(9, &[1], &[], &[1]));
        node.view.peer_ranks[1] = 0;
        assert!(!node.waits(10, &[1], &[], &[1]));
    }

    #[test]
    fn failover_is_not_delayed() {
        let mut node = Node::new(Role::Standby, Some(Seat(1)), &[1]);
        assert!(!node.waits(60, &[], &[1, 2], &[]));
        assert!(!node.waits(61, &[2], &[1, 2], &[2]));
    }

    #[test]
    fn node_without_a_quorum_waits_once_for_the_position_of_a_returning_one() {
        let mut node = Node::new(Role::Standby, Some(Seat(1)), &[1]);
        assert!(!node.waits(60, &[], &[1, 2], &[]));
        assert!(node.waits(100, &[2], &[1, 2], &[]));
        assert!(
            !node.waits(101, &[2], &[1], &[]),
            "the dead active is not awaited"
        );
        assert!(!node.waits(106, &[], &[1, 2], &[]));
        assert!(!node.waits(107, &[2], &[1, 2], &[]), "it keeps restarting");
    }

    #[test]
    fn request_to_promote_ends_the_wait() {
        let mut node = Node::booted();
        node.candidacy.set_overruled(true);
        assert!(!node.waits(1, &[1], &[2], &[1]));
    }
}
