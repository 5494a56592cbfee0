//! A clock that stops while no node serves. Phones cannot refresh then, so that time does not count towards expiry.

use std::time::Duration;

use pbx_core::BootTime;

/// The time during which a node was serving, as far as this node knows.
#[derive(Debug, Default)]
pub struct ServingClock {
    accumulated: Duration,
    running_since: Option<BootTime>,
    first_started_at: Option<BootTime>,
}

impl ServingClock {
    /// Starts or stops the clock.
    pub fn set_running(&mut self, now: BootTime, has_active: bool) {
        match (self.running_since, has_active) {
            (None, true) => {
                self.running_since = Some(now);
                self.first_started_at.get_or_insert(now);
            }
            (Some(since), false) => {
                self.accumulated += now.since(since);
                self.running_since = None;
            }
            _ => {}
        }
    }

    /// Whole seconds so far.
    pub fn seconds(&self, now: BootTime) -> u32 {
        let running = self.running_since.map(|since| now.since(since));
        let total = self.accumulated + running.unwrap_or_default();
        u32::try_from(total.as_secs()).unwrap_or(u32::MAX)
    }

    /// What [`Self::seconds`] would be if the clock had never stopped. Asterisk's clock does not stop.
    pub fn seconds_with_stops(&self, now: BootTime) -> u32 {
        let total = now.since(self.first_started_at.unwrap_or(now));
        u32::try_from(total.as_secs()).unwrap_or(u32::MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clock_stops_without_an_active() {
        let at = |seconds| BootTime(0).after(Duration::from_secs(seconds));
        let mut time = ServingClock::default();
        time.set_running(at(10), true);
        time.set_running(at(15), true);
        assert_eq!(time.seconds(at(20)), 10);
        time.set_running(at(20), false);
        assert_eq!(time.seconds(at(500)), 10);
        time.set_running(at(500), true);
        assert_eq!(time.seconds(at(501)), 11);
        assert_eq!(time.seconds_with_stops(at(501)), 491);
    }
}
