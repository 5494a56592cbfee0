//! A new cluster does not take a floating address at which another machine answers: a copy of production would take its phones. Pure.

use std::time::Duration;

use pbx_core::BootTime;
use pbx_crds::Reason;
use pbx_crds::report::Problem;
use pbx_vip::claimants::format_mac;
use pbx_vip::conflict::Claim;

const PROBE_PAUSE: Duration = Duration::from_secs(1);
/// An address that was in use must be silent for longer than its cluster's failover takes.
const SILENCE: Duration = Duration::from_secs(15);

#[derive(Debug)]
enum Finding {
    Unknown,
    Free,
    InUse { seen_at: BootTime, problem: Problem },
}

/// Exists until the cluster is known to have served.
#[derive(Debug)]
pub(crate) struct AddressCheck {
    finding: Finding,
    is_probing: bool,
}

impl AddressCheck {
    pub(crate) fn new() -> Self {
        Self {
            finding: Finding::Unknown,
            is_probing: false,
        }
    }

    pub(super) fn is_free(&self) -> bool {
        matches!(self.finding, Finding::Free)
    }

    pub(crate) fn problem(&self) -> Option<&Problem> {
        match &self.finding {
            Finding::InUse { problem, .. } => Some(problem),
            Finding::Unknown | Finding::Free => None,
        }
    }

    /// The delay of the probe that is to be started now, if one is.
    pub(super) fn next_probe(&mut self) -> Option<Duration> {
        if std::mem::replace(&mut self.is_probing, true) {
            return None;
        }
        Some(match self.finding {
            Finding::Unknown => Duration::ZERO,
            Finding::Free | Finding::InUse { .. } => PROBE_PAUSE,
        })
    }

    /// The other machine may have lost its link too, so its silence counts from the return.
    pub(super) fn on_link_down(&mut self, now: BootTime) {
        if let Finding::InUse { seen_at, .. } = &mut self.finding {
            *seen_at = now;
        }
    }

    /// A probe on a link that is not up says nothing.
    pub(crate) fn on_probed(&mut self, now: BootTime, holder: Option<Claim>, is_link_up: bool) {
        self.is_probing = false;
        match (holder, &self.finding) {
            (Some(Claim { ip, mac }), _) => {
                let message = format!(
                    "this new cluster does not serve while the machine {} answers at {ip}: stop that machine, or choose another address. \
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
            (None, Finding::InUse { .. }) if !is_link_up => self.on_link_down(now),
            (None, _) if !is_link_up => self.finding = Finding::Unknown,
            (None, Finding::InUse { seen_at, .. }) if now.since(*seen_at) < SILENCE => {}
            (None, _) => self.finding = Finding::Free,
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
        check.on_probed(at(1), Some(holder), true);
        check.on_probed(at(15), None, true);
        assert!(
            check
                .problem()
                .unwrap()
                .message
                .contains("02:00:00:00:00:09")
        );
        check.on_probed(at(16), None, true);
        assert!(check.is_free());

        // Nor does a switch's reboot.
        check.on_probed(at(20), Some(holder), true);
        check.on_probed(at(21), None, false);
        check.on_link_down(at(80));
        check.on_probed(at(81), None, true);
        assert!(!check.is_free());
    }
}
