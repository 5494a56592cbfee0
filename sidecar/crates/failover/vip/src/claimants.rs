//! Tracks other machines that claim a floating address, for the status. Pure.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

use pbx_core::BootTime;
use pbx_crds::Reason;
use pbx_crds::report::Problem;

use super::conflict::Claim;
use super::defence::DEFEND_INTERVAL;

/// A claimant silent for this long has given up the address or left the network.
const EXPIRY: Duration = Duration::from_mins(5);
/// Further claimants are not tracked: they would be reported as the same problem.
const MAX_CLAIMANTS: usize = 16;

/// The machines that have claimed an address since this node became active.
#[derive(Debug, Default)]
pub struct Claimants {
    by_mac: BTreeMap<[u8; 6], Claimant>,
}

#[derive(Clone, Copy, Debug)]
struct Claimant {
    ip: IpAddr,
    /// The machine kept claiming for longer than the defence interval.
    is_persistent: bool,
    first_at: BootTime,
    last_at: BootTime,
}

impl Claimants {
    /// Records a claim; returns true for a new claimant, which is worth logging.
    pub fn on_claim(&mut self, now: BootTime, claim: Claim) -> bool {
        if let Some(known) = self.by_mac.get_mut(&claim.mac) {
            known.last_at = now;
            // A host that configures an address normally announces it two or three times within seconds.
            known.is_persistent |= now.since(known.first_at) >= DEFEND_INTERVAL;
            return false;
        }
        if self.by_mac.len() >= MAX_CLAIMANTS {
            return false;
        }
        let claimant = Claimant {
            ip: claim.ip,
            is_persistent: false,
            first_at: now,
            last_at: now,
        };
        self.by_mac.insert(claim.mac, claimant);
        true
    }

    /// A node's fence was missing for a moment, in which it may have claimed the address. A real claimant answers the announcement that follows.
    pub fn on_fence_reloaded(&mut self, now: BootTime) {
        self.by_mac
            .retain(|_, claimant| now.since(claimant.first_at) >= DEFEND_INTERVAL);
    }

    /// Forgets claimants that have gone silent.
    pub fn expire(&mut self, now: BootTime) {
        self.by_mac
            .retain(|_, claimant| now < claimant.last_at.after(EXPIRY));
    }

    /// When [`Claimants::expire`] is due.
    pub fn next_deadline(&self) -> Option<BootTime> {
        let ends = self.by_mac.values();
        ends.map(|claimant| claimant.last_at.after(EXPIRY)).min()
    }

    /// The problem to report, preferring a persistent claimant.
    pub fn problem(&self) -> Option<Problem> {
        let (mac, claimant) = self
            .by_mac
            .iter()
            .max_by_key(|(_, claimant)| claimant.is_persistent)?;
        let (mac, ip) = (format_mac(*mac), claimant.ip);
        let message = if claimant.is_persistent {
            format!(
                "{mac} goes on claiming {ip}, so phones and trunks reach that machine instead of this node, for up to {} s after each \
                 claim: take the address away there",
                DEFEND_INTERVAL.as_secs()
            )
        } else {
            format!(
                "{ip} was also claimed by {mac}, and the neighbours were told again that it is here: take it away there"
            )
        };
        Some(Problem {
            reason: Reason::AddressConflict,
            message,
        })
    }
}

/// As `ip link` shows it.
pub fn format_mac(mac: [u8; 6]) -> String {
    mac.map(|byte| format!("{byte:02x}")).join(":")
}

#[cfg(test)]
mod tests {
    use super::*;

    const START: BootTime = BootTime(1_000_000_000_000);
    const CLAIM: Claim = Claim {
        ip: IpAddr::V4(std::net::Ipv4Addr::new(192, 0, 2, 50)),
        mac: [2, 0, 0, 0, 0, 9],
    };

    fn problem_message(claimants: &Claimants) -> String {
        claimants.problem().map_or_else(String::new, |problem| {
            assert_eq!(problem.reason, "AddressConflict");
            problem.message
        })
    }

    #[test]
    fn reloaded_fence_of_a_peer_explains_only_a_new_claimant() {
        for (seconds, stays) in [(1, false), (60, true)] {
            let mut claimants = Claimants::default();
            claimants.on_claim(START, CLAIM);
            claimants.on_fence_reloaded(START.after(Duration::from_secs(seconds)));
            assert_eq!(claimants.problem().is_some(), stays);
        }
    }

    #[test]
    fn a_conflict_ends_some_minutes_after_the_last_claim() {
        let mut claimants = Claimants::default();
        assert!(claimants.on_claim(START, CLAIM));
        let later = START.after(Duration::from_secs(4));
        assert!(!claimants.on_claim(later, CLAIM));
        assert!(problem_message(&claimants).contains("was also claimed by 02:00:00:00:00:09"));
        let end = later.after(EXPIRY);
        assert_eq!(claimants.next_deadline(), Some(end));
        claimants.expire(end.before(Duration::from_millis(1)));
        assert!(claimants.problem().is_some());
        claimants.expire(end);
        assert_eq!(
            (claimants.problem(), claimants.next_deadline()),
            (None, None)
        );
    }

    #[test]
    fn persistent_claimant_is_reported_first() {
        let mut claimants = Claimants::default();
        claimants.on_claim(START, CLAIM);
        claimants.on_claim(START.after(DEFEND_INTERVAL), CLAIM);
        let other = Claim {
            mac: [2, 0, 0, 0, 0, 10],
            ..CLAIM
        };
        claimants.on_claim(START.after(DEFEND_INTERVAL), other);
        let problem_message = problem_message(&claimants);
        assert!(
            problem_message.starts_with("02:00:00:00:00:09 goes on claiming"),
            "{problem_message}"
        );
    }

    #[test]
    fn number_of_tracked_claimants_is_bounded() {
        let mut claimants = Claimants::default();
        let of = |last| Claim {
            mac: [2, 0, 0, 0, 1, last],
            ..CLAIM
        };
        let reported = (0..100).filter(|last| claimants.on_claim(START, of(*last)));
        assert_eq!(reported.count(), MAX_CLAIMANTS);
    }
}
