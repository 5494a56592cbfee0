//! Whether another machine answers at a floating address that is new to the cluster. Taking it would take that machine's phones. Pure.

use std::time::Duration;

use pbx_core::BootTime;
use pbx_crds::Reason;
use pbx_crds::report::Problem;
use pbx_vip::claimants::format_mac;
use pbx_vip::conflict::Claim;
use pbx_vip::network::Probed;

const PROBE_PAUSE: Duration = Duration::from_secs(1);
/// An address that was in use must be silent for longer than its cluster's failover takes.
const SILENCE: Duration = Duration::from_secs(15);

#[derive(Debug)]
enum Finding {
    /// With the reason, if no probe could be sent.
    Unknown(Option<Problem>),
    Free,
    InUse {
        seen_at: BootTime,
        problem: Problem,
    },
}

#[derive(Debug)]
pub(crate) struct AddressCheck {
    finding: Finding,
    is_probing: bool,
}

impl AddressCheck {
    pub(crate) fn new() -> Self {
        Self {
            finding: Finding::Unknown(None),
            is_probing: false,
        }
    }

    pub(super) fn is_free(&self) -> bool {
        matches!(self.finding, Finding::Free)
    }

    pub(super) fn is_unknown(&self) -> bool {
        matches!(self.finding, Finding::Unknown(_))
    }

    pub(crate) fn problem(&self) -> Option<&Problem> {
        match &self.finding {
            Finding::InUse { problem, .. } => Some(problem),
            Finding::Unknown(problem) => problem.as_ref(),
            Finding::Free => None,
        }
    }

    /// The delay of the probe that is to be started now, if one is.
    pub(super) fn next_probe(&mut self) -> Option<Duration> {
        if std::mem::replace(&mut self.is_probing, true) {
            return None;
        }
        Some(match self.finding {
            Finding::Unknown(None) => Duration::ZERO,
            _ => PROBE_PAUSE,
        })
    }

    /// The other machine may have lost its link too, so its silence counts from the return.
    pub(super) fn on_link_down(&mut self, now: BootTime) {
        if let Finding::InUse { seen_at, .. } = &mut self.finding {
            *seen_at = now;
        }
    }

    /// A probe on a link that is not up says nothing.
    pub(crate) fn on_probed(&mut self, now: BootTime, probed: Probed, is_link_up: bool) {
        self.is_probing = false;
        match (probed, &self.finding) {
            (Ok(Some(Claim { ip, mac })), _) => {
                let message = format!(
                    "{ip} is new to this cluster, and is not taken while the machine {} answers at it: stop that machine, or choose another address. \
                     To take it all the same, set takeIfInUse to true in its entry of network.vip",
                    format_mac(mac)
                );
                let problem = Problem {
                    reason: Reason::AddressInUse,
                    message,
                };
                self.finding = Finding::InUse {
                    seen_at: now,
                    problem,
                };
            }
            (Err(_), Finding::InUse { .. }) => self.on_link_down(now),
            (Err(problem), _) => self.finding = Finding::Unknown(Some(problem)),
            (Ok(None), Finding::InUse { .. }) if !is_link_up => self.on_link_down(now),
            (Ok(None), _) if !is_link_up => self.finding = Finding::Unknown(None),
            (Ok(None), Finding::InUse { seen_at, .. }) if now.since(*seen_at) < SILENCE => {}
            (Ok(None), _) => self.finding = Finding::Free,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_other_clusters_failover_does_not_free_its_address() {
        let at = |seconds| BootTime(0).after(Duration::from_secs(seconds));
        let holder = Claim {
            ip: [192, 0, 2, 50].into(),
            mac: [2, 0, 0, 0, 0, 9],
        };
        let mut check = AddressCheck::new();
        assert!(!check.is_free());
        check.on_probed(at(1), Ok(Some(holder)), true);
        check.on_probed(at(15), Ok(None), true);
        assert!(
            check
                .problem()
                .unwrap()
                .message
                .contains("02:00:00:00:00:09")
        );
        check.on_probed(at(16), Ok(None), true);
        assert!(check.is_free());

        // Nor does a switch's reboot.
        check.on_probed(at(20), Ok(Some(holder)), true);
        check.on_probed(at(21), Ok(None), false);
        check.on_link_down(at(80));
        check.on_probed(at(81), Ok(None), true);
        assert!(!check.is_free());
    }

    #[test]
    fn an_address_on_a_link_that_is_down_is_not_free() {
        let problem = Problem::new(Reason::LinkDown, "eth1 is down".into());
        let mut check = AddressCheck::new();
        check.on_probed(BootTime(0), Err(problem.clone()), true);
        assert!(!check.is_free());
        assert_eq!(check.problem(), Some(&problem));
    }
}
