//! Whether a standby keeps up with the position of a service on the active. Pure. The levels of copies allow 30 s, which is too long for data that
//! is never merged.

use std::time::Duration;

use pbx_core::BootTime;

/// Each node reads its position every 2 s, so a standby that keeps up reports the active's within this time.
const MAX_LAG: Duration = Duration::from_secs(5);

/// Of one service on one standby.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct ServiceLag {
    /// A position of the active that the standby has not reached, and since when.
    awaited: Option<(u64, BootTime)>,
}

impl ServiceLag {
    /// Takes both positions. A standby whose service is down reports none.
    pub(crate) fn is_lagging(&mut self, now: BootTime, own: u64, theirs: Option<u64>) -> bool {
        let Some(theirs) = theirs else { return true };
        self.awaited
            .take_if(|(awaited, _)| theirs >= own.min(*awaited));
        if theirs < own {
            self.awaited.get_or_insert((own, now));
        }
        self.awaited
            .is_some_and(|(_, since)| now.since(since) >= MAX_LAG)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(seconds: u64) -> BootTime {
        BootTime(0).after(Duration::from_secs(seconds))
    }

    #[test]
    fn a_standby_that_trails_steady_writes_by_two_checks_keeps_up() {
        let mut lag = ServiceLag::default();
        for second in 4..60 {
            assert!(!lag.is_lagging(at(second), second, Some(second - 4)));
        }
    }

    #[test]
    fn a_standby_lags_without_a_position_or_after_five_seconds_without_a_change() {
        let mut lag = ServiceLag::default();
        assert!(lag.is_lagging(at(0), 7, None));
        assert_eq!(
            [0, 4, 5].map(|it| lag.is_lagging(at(it), 8, Some(7))),
            [false, false, true]
        );
        assert!(!lag.is_lagging(at(6), 8, Some(8)));
    }
}
