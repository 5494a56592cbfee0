//! When an active whose floating address has lost its link hands over. Pure.
//!
//! A handover kills Asterisk. It helps only if this node's cable or port has failed, and not the switch of all nodes.

use std::time::Duration;

use pbx_core::BootTime;

/// In this time the standbys report that they have lost their links too.
const REPORT_TIME: Duration = Duration::from_millis(50);
/// A standby that could take over only after this long was without its link, or was not heard.
const SHARED_AFTER: Duration = Duration::from_secs(1);
/// The ports of a switch that has rebooted come up one after the other: autonegotiation takes up to 3 s.
const PORT_SPREAD: Duration = Duration::from_secs(3);

#[derive(Debug)]
pub(super) struct LinkDown {
    since: BootTime,
    successor_since: Option<BootTime>,
}

impl LinkDown {
    pub(super) fn new(since: BootTime) -> Self {
        Self {
            since,
            successor_since: None,
        }
    }

    /// `has_successor`: a standby is ready, and was heard since the link went down.
    pub(super) fn is_handover_due(&mut self, now: BootTime, has_successor: bool) -> bool {
        self.successor_since = has_successor.then(|| self.successor_since.unwrap_or(now));
        self.due_at().is_some_and(|at| at <= now)
    }

    pub(super) fn due_at(&self) -> Option<BootTime> {
        let successor_since = self.successor_since?;
        Some(if successor_since.since(self.since) < SHARED_AFTER {
            self.since.after(REPORT_TIME)
        } else {
            successor_since.after(PORT_SPREAD)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The first of `looks` (milliseconds, and whether there is a successor) at which the handover is due.
    fn due(looks: &[(u64, bool)]) -> Option<u64> {
        let at = |ms| BootTime::default().after(Duration::from_millis(ms));
        let mut link = LinkDown::new(at(0));
        let is_due =
            |(ms, has_successor): &&(u64, bool)| link.is_handover_due(at(*ms), *has_successor);
        looks.iter().find(is_due).map(|(ms, _)| *ms)
    }

    #[test]
    fn a_failed_cable_moves_the_role_and_a_rebooting_switch_does_not() {
        assert_eq!(due(&[(1, true), (49, true), (50, true)]), Some(50));
        let reboot = [
            (1, true),
            (3, false),
            (50, false),
            (8000, true),
            (10_999, true),
        ];
        assert_eq!(due(&reboot), None);
        assert_eq!(due(&[(8000, true), (11_000, true)]), Some(11_000));
    }
}
