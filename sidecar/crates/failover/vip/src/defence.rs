//! Decides when the active announces its floating addresses again, because neighbours may have learned a wrong mapping. Pure.
//!
//! An announcement redirects phones to this node. So it is sent only after a quorum has confirmed this node's role since the neighbours
//! were misled: a virtual machine that was paused resumes with the role that it had, finds the announcements of the new active, and must
//! not answer them.
//!
//! A promotion's announcements are not handled here: the promotion itself is fresh proof.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

use pbx_core::{BootTime, Confirmed};

/// An address is defended at most once in this interval: two machines that both defend an address would flood the network (RFC 5227, 2.4 c).
pub const DEFEND_INTERVAL: Duration = Duration::from_secs(10);
/// The minimum interval between reads of the Lease.
const WITNESS_READ_INTERVAL: Duration = Duration::from_secs(1);

/// Why neighbours may map the addresses to the wrong machine.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReannounceReason {
    /// Another machine claimed this floating address.
    Conflict(IpAddr),
    /// A node's fence was briefly missing, so that node may have answered for the address; or the address itself was missing.
    StaleNeighbours,
}

/// The next action.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DefenceStep {
    /// Announce all addresses.
    AnnounceAll,
    /// Announce one address.
    Announce(IpAddr),
    /// Read the Lease, uncached: the votes of the nodes alone are no quorum.
    AskWitness,
}

/// Pending announcements, each with the time since which a quorum must have confirmed the role.
#[derive(Debug, Default)]
pub struct Defence {
    /// Of the floating addresses, those that were claimed.
    claimed: BTreeMap<IpAddr, Claimed>,
    stale_since: Option<BootTime>,
    witness_read_at: Option<BootTime>,
}

/// Evidence that this node is still the active.
#[derive(Clone, Copy, Debug, Default)]
pub struct QuorumEvidence {
    /// The peers' latest confirmations.
    pub by_votes: Confirmed,
    /// The send time of the last Lease read that showed this node as holder.
    pub witness_at: Option<BootTime>,
    /// This node counts on the Lease.
    pub holds_witness: bool,
}

/// An address with another holder.
#[derive(Clone, Copy, Debug, Default)]
struct Claimed {
    due_at: Option<BootTime>,
    defended_at: Option<BootTime>,
    /// No new claim since the last defence. One repeat follows for neighbours that missed it: many ignore a second change within a second
    /// (`locktime` in arp(7)).
    is_repeated: bool,
}

impl Defence {
    /// Neighbours may have been misled just now.
    pub fn request_announcement(&mut self, now: BootTime, reason: ReannounceReason) {
        match reason {
            ReannounceReason::Conflict(ip) => {
                let claimed = self.claimed.entry(ip).or_default();
                let earliest = claimed.defended_at.map(|at| at.after(DEFEND_INTERVAL));
                claimed.due_at = earliest.max(Some(now));
                claimed.is_repeated = false;
            }
            ReannounceReason::StaleNeighbours => self.stale_since = Some(now),
        }
    }

    /// Whether no announcement is pending.
    pub fn is_idle(&self) -> bool {
        self.stale_since.is_none()
            && self
                .claimed
                .values()
                .all(|claimed| claimed.due_at.is_none())
    }

    /// The next due step. Call until it returns `None`.
    pub fn next(&mut self, now: BootTime, evidence: QuorumEvidence) -> Option<DefenceStep> {
        let is_proven = |due_at| evidence.by_votes.is_since(due_at, evidence.witness_at);
        if self.stale_since.take_if(|at| is_proven(*at)).is_some() {
            return Some(DefenceStep::AnnounceAll);
        }
        for (ip, claimed) in &mut self.claimed {
            let is_due = |at: &mut BootTime| *at <= now && is_proven(*at);
            if claimed.due_at.take_if(is_due).is_some() {
                claimed.defended_at = Some(now);
                claimed.due_at = (!claimed.is_repeated).then(|| now.after(DEFEND_INTERVAL));
                claimed.is_repeated = true;
                return Some(DefenceStep::Announce(*ip));
            }
        }
        self.request_witness_read(now, evidence)
    }

    /// Requests a read of the Lease if that could confirm the role for a due announcement.
    fn request_witness_read(
        &mut self,
        now: BootTime,
        evidence: QuorumEvidence,
    ) -> Option<DefenceStep> {
        let claims = self.claimed.values().filter_map(|claimed| claimed.due_at);
        let mut due = claims.chain(self.stale_since).filter(|at| *at <= now);
        let would_help = due.any(|at| evidence.by_votes.beside_witness_at >= at);
        let may_read = self
            .witness_read_at
            .is_none_or(|at| now >= at.after(WITNESS_READ_INTERVAL));
        (evidence.holds_witness && would_help && may_read).then(|| {
            self.witness_read_at = Some(now);
            DefenceStep::AskWitness
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const IPV4: IpAddr = IpAddr::V4(std::net::Ipv4Addr::new(192, 0, 2, 50));
    const IPV6: IpAddr = IpAddr::V6(std::net::Ipv6Addr::LOCALHOST);
    const START: BootTime = BootTime(1_000_000_000_000);

    fn at(milliseconds: u64) -> BootTime {
        START.after(Duration::from_millis(milliseconds))
    }

    /// By the other nodes.
    fn by_nodes(moment: BootTime) -> QuorumEvidence {
        QuorumEvidence {
            by_votes: Confirmed {
                by_nodes_at: moment,
                beside_witness_at: moment,
            },
            ..QuorumEvidence::default()
        }
    }

    /// A node without live peers: it counts itself and the witness.
    fn alone(now: BootTime, witness_at: Option<BootTime>) -> QuorumEvidence {
        QuorumEvidence {
            by_votes: Confirmed {
                by_nodes_at: BootTime::default(),
                beside_witness_at: now,
            },
            witness_at,
            holds_witness: true,
        }
    }

    #[test]
    fn a_claim_is_answered_once_a_quorum_has_confirmed_the_role_since() {
        let mut defence = Defence::default();
        defence.request_announcement(at(10), ReannounceReason::Conflict(IPV4));
        // An ack of a beat sent before the claim proves nothing, however late it arrives. A resumed machine has only such acks.
        assert_eq!(defence.next(at(50), by_nodes(at(9))), None);
        assert_eq!(
            defence.next(at(100), by_nodes(at(90))),
            Some(DefenceStep::Announce(IPV4))
        );
        assert_eq!(defence.next(at(101), by_nodes(at(90))), None);
    }

    #[test]
    fn another_holder_is_answered_every_ten_seconds_at_most() {
        let mut defence = Defence::default();
        let mut answered = Vec::new();
        for second in 0..35 {
            if second < 15 {
                defence.request_announcement(at(second * 1000), ReannounceReason::Conflict(IPV4));
            }
            let now = at(second * 1000 + 10);
            if defence.next(now, by_nodes(now)) == Some(DefenceStep::Announce(IPV4)) {
                answered.push(second);
            }
        }
        // The last one is for neighbours who missed the one before.
        assert_eq!(answered, [0, 10, 20, 30]);
        assert!(defence.is_idle());
    }

    #[test]
    fn alone_the_lease_is_asked_and_must_name_this_node() {
        let mut defence = Defence::default();
        defence.request_announcement(at(0), ReannounceReason::Conflict(IPV4));
        // It was read before the claim: another may hold it by now.
        let before = Some(START.before(WITNESS_READ_INTERVAL));
        let ask = Some(DefenceStep::AskWitness);
        assert_eq!(defence.next(at(1), alone(at(1), before)), ask);
        assert_eq!(defence.next(at(2), alone(at(2), before)), None);
        assert_eq!(defence.next(at(1001), alone(at(1001), before)), ask);
        assert_eq!(
            defence.next(at(1005), alone(at(1005), Some(at(1001)))),
            Some(DefenceStep::Announce(IPV4))
        );
    }

    #[test]
    fn an_active_without_a_quorum_defends_no_address() {
        let mut defence = Defence::default();
        defence.request_announcement(at(0), ReannounceReason::Conflict(IPV4));
        for second in 0..60 {
            assert_eq!(
                defence.next(at(second * 1000), QuorumEvidence::default()),
                None
            );
        }
    }

    #[test]
    fn repaired_fence_triggers_announcement_even_after_a_defence() {
        let mut defence = Defence::default();
        defence.request_announcement(at(0), ReannounceReason::Conflict(IPV4));
        assert!(defence.next(at(1), by_nodes(at(1))).is_some());
        defence.request_announcement(at(500), ReannounceReason::StaleNeighbours);
        let answered = defence.next(at(501), by_nodes(at(501)));
        assert_eq!(answered, Some(DefenceStep::AnnounceAll));
    }

    /// A machine that comes up with both addresses announces them within a second.
    #[test]
    fn each_address_is_defended_by_itself() {
        let mut defence = Defence::default();
        for (moment, ip) in [(0, IPV4), (700, IPV6)] {
            defence.request_announcement(at(moment), ReannounceReason::Conflict(ip));
            let answered = defence.next(at(moment + 1), by_nodes(at(moment + 1)));
            assert_eq!(answered, Some(DefenceStep::Announce(ip)));
        }
    }
}
