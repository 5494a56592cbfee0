//! Tracks other machines that claim a floating address, for the status. Pure.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

use pbx_core::BootTime;
use pbx_crds::report::Problem;

use super::conflict::Claim;
use super::defence::DEFEND_INTERVAL;

/// A claimant silent for this long has given up the address or left the network.
const FORGOTTEN_AFTER: Duration = Duration::from_mins(5);
/// Further claimants are not tracked: they would be reported as the same problem.
const MOST: usize = 16;

/// The machines that have claimed an address since this node became active.
#[derive(Debug, Default)]
pub struct Claimants {
    by_hardware: BTreeMap<[u8; 6], Claimant>,
}

#[derive(Clone, Copy, Debug)]
struct Claimant {
    ip: IpAddr,
    /// The machine kept claiming for longer than the defence interval.
    is_stubborn: bool,
    first_at: BootTime,
    last_at: BootTime,
}

impl Claimants {
    /// Records a claim; returns true for a new claimant, which is worth logging.
    pub fn on_claim(&mut self, now: BootTime, claim: Claim) -> bool {
        if let Some(known) = self.by_hardware.get_mut(&claim.hardware) {
            known.last_at = now;
            // A host that configures an address normally announces it two or three times within seconds.
            known.is_stubborn |= now.since(known.first_at) >= DEFEND_INTERVAL;
            return false;
        }
        if self.by_hardware.len() >= MOST {
            return false;
        }
        let claimant = Claimant {
            ip: claim.ip,
            is_stubborn: false,
            first_at: now,
            last_at: now,
        };
        self.by_hardware.insert(claim.hardware, claimant);
        true
    }

    /// Forgets claimants that have gone silent.
    pub fn tend(&mut self, now: BootTime) {
        self.by_hardware
            .retain(|_, claimant| now < claimant.last_at.after(FORGOTTEN_AFTER));
    }

    /// When [`Claimants::tend`] is due.
    pub fn next_deadline(&self) -> Option<BootTime> {
        let ends = self.by_hardware.values();
        ends.map(|claimant| claimant.last_at.after(FORGOTTEN_AFTER))
            .min()
    }

    /// The problem to report, preferring a persistent claimant.
    pub fn problem(&self) -> Option<Problem> {
        let (hardware, claimant) = self
            .by_hardware
            .iter()
            .max_by_key(|(_, claimant)| claimant.is_stubborn)?;
        let (hardware, ip) = (hardware_text(*hardware), claimant.ip);
        let message = if claimant.is_stubborn {
            format!(
                "{hardware} goes on claiming {ip}, so phones and trunks reach that machine instead of this node, for up to {} s after each \
                 claim: take the address away there",
                DEFEND_INTERVAL.as_secs()
            )
        } else {
            format!(
                "{ip} was also claimed by {hardware}, and the neighbours were told again that it is here: take it away there"
            )
        };
        Some(Problem {
            reason: "AddressConflict".into(),
            message,
        })
    }
}

/// As `ip link` shows it.
pub fn hardware_text(hardware: [u8; 6]) -> String {
    hardware.map(|byte| format!("{byte:02x}")).join(":")
}

#[cfg(test)]
mod tests {
    use super::*;

    const START: BootTime = BootTime(1_000_000_000_000);
    const CLAIM: Claim = Claim {
        ip: IpAddr::V4(std::net::Ipv4Addr::new(192, 0, 2, 50)),
        hardware: [2, 0, 0, 0, 0, 9],
    };

    fn said(claimants: &Claimants) -> String {
        claimants.problem().map_or_else(String::new, |problem| {
            assert_eq!(problem.reason, "AddressConflict");
            problem.message
        })
    }

    #[test]
    fn a_conflict_ends_some_minutes_after_the_last_claim() {
        let mut claimants = Claimants::default();
        assert!(claimants.on_claim(START, CLAIM));
        let later = START.after(Duration::from_secs(4));
        assert!(!claimants.on_claim(later, CLAIM));
        assert!(said(&claimants).contains("was also claimed by 02:00:00:00:00:09"));
        let end = later.after(FORGOTTEN_AFTER);
        assert_eq!(claimants.next_deadline(), Some(end));
        claimants.tend(end.before(Duration::from_millis(1)));
        assert!(claimants.problem().is_some());
        claimants.tend(end);
        assert_eq!(
            (claimants.problem(), claimants.next_deadline()),
            (None, None)
        );
    }

    #[test]
    fn a_claimant_that_goes_on_after_a_defence_is_reported_as_taking_phones_away() {
        let mut claimants = Claimants::default();
        claimants.on_claim(START, CLAIM);
        claimants.on_claim(START.after(DEFEND_INTERVAL), CLAIM);
        let other = Claim {
            hardware: [2, 0, 0, 0, 0, 10],
            ..CLAIM
        };
        claimants.on_claim(START.after(DEFEND_INTERVAL), other);
        let said = said(&claimants);
        assert!(
            said.starts_with("02:00:00:00:00:09 goes on claiming"),
            "{said}"
        );
    }

    #[test]
    fn a_crowd_is_one_problem() {
        let mut claimants = Claimants::default();
        let of = |last| Claim {
            hardware: [2, 0, 0, 0, 1, last],
            ..CLAIM
        };
        let told = (0..100).filter(|last| claimants.on_claim(START, of(*last)));
        assert_eq!(told.count(), MOST);
    }
}
