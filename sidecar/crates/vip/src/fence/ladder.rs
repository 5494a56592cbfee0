//! How long the fence may be opened. nftables supports only relative timeouts, fixed in its rules, not deadlines. Pure.
//!
//! A delayed request to "open for 700 ms" would keep the fence open past the deadline. Hence two phases: the sidecar makes the rules
//! [fresh](FRESH), reads the clock, and requests a timeout that ends before the deadline even if applied at the last fresh moment. The
//! rules accept the request only while they are fresh.
//!
//! ```text
//!            freshen          in time: open for rung N          the kernel does
//!   Shut ──────────────► Fresh ─────────────────────────► Open ─────────────────► Shut
//!    ▲                     │                                ▲ │
//!    └──── 2 ms ───────────┘                                └─┘ freshen, open for rung M: its end moves on
//! ```

use std::time::Duration;

use pbx_core::BootTime;

/// How long after a freshen request the rules accept an open request.
pub const FRESH: Duration = Duration::from_millis(2);
/// Deadtime is divided into this many steps; rounding closes the fence at most one step early.
const RUNGS: u16 = 64;
/// Less is not worth opening for.
const LEAST: Duration = Duration::from_millis(2);

/// The timeouts available in the rules.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Ladder {
    longest: Duration,
    tick: Duration,
}

/// One timeout, by its number in the rules, starting at 1.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Rung(pub u16);

impl Ladder {
    /// `longest` is the furthest that a deadline can be ahead; `tick` is the kernel's timer resolution.
    pub fn new(longest: Duration, tick: Duration) -> Self {
        Self { longest, tick }
    }

    /// All rungs that are worth a rule, and for how long each opens.
    pub fn rungs(self) -> impl Iterator<Item = (Rung, Duration)> {
        let all = (1..=RUNGS).map(move |number| (Rung(number), self.time(number)));
        // The kernel rounds down to ticks, but less than one up to one.
        all.filter(move |(_, time)| *time >= self.tick.max(LEAST))
    }

    /// The longest timeout that ends before `deadline`, if any. `now` must be read after the rules were made fresh.
    pub fn choose(self, now: BootTime, deadline: BootTime) -> Option<Rung> {
        let left = deadline.since(now).saturating_sub(FRESH);
        let fits = self.rungs().take_while(|(_, time)| *time <= left);
        fits.last().map(|(rung, _)| rung)
    }

    /// In whole milliseconds, as rules have it; rounded down.
    fn time(self, number: u16) -> Duration {
        let exact = self.longest * number.into() / RUNGS.into();
        Duration::from_millis(exact.as_millis() as u64)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    const NOW: BootTime = BootTime(1_000_000_000_000);
    const TICK: Duration = Duration::from_millis(4);

    fn ladder(longest_ms: u64) -> Ladder {
        Ladder::new(Duration::from_millis(longest_ms), TICK)
    }

    #[test]
    fn the_longest_time_that_fits_is_chosen() {
        let choose = |left_ms| {
            let deadline = NOW.after(Duration::from_millis(left_ms));
            ladder(800).choose(NOW, deadline).map(|rung| rung.0)
        };
        assert_eq!(choose(5_000), Some(64));
        assert_eq!(choose(742), Some(59));
        assert_eq!(choose(14), Some(1));
        assert_eq!(choose(13), None);
    }

    #[test]
    fn no_time_in_the_rules_is_rounded_up_by_the_kernel() {
        let shortest = |longest_ms| ladder(longest_ms).rungs().next().unwrap().1;
        assert_eq!(shortest(30), TICK);
        assert_eq!(shortest(60_000), Duration::from_millis(937));
    }

    proptest! {
        /// Opened at any moment at which the rules are fresh: it ends at the deadline at the latest, and not much earlier.
        #[test]
        fn it_shuts_before_its_deadline(longest_ms in 30u64..60_000, left_us in 0u64..60_000_000, late_us in 0u64..2_000) {
            let ladder = ladder(longest_ms);
            let deadline = NOW.after(Duration::from_micros(left_us));
            let chosen = ladder.choose(NOW, deadline);
            if let Some(rung) = chosen {
                let (_, time) = ladder.rungs().find(|(each, _)| *each == rung).unwrap();
                prop_assert!(NOW.after(Duration::from_micros(late_us)).after(time) <= deadline);
                let lost = deadline.since(NOW.after(time).after(FRESH));
                let step = Duration::from_millis(longest_ms / 64 + 2);
                prop_assert!(lost <= step || rung.0 == RUNGS, "{lost:?} lost");
            }
        }
    }
}
