//! How long the fence may be opened. nftables supports only relative timeouts, fixed in its rules, not deadlines. Pure.
//!
//! A delayed request to "open for 700 ms" would keep the fence open past the deadline. Hence two phases: the sidecar makes the rules
//! [fresh](FRESH_WINDOW), reads the clock, and requests a timeout that ends before the deadline even if applied at the last fresh moment. The
//! rules accept the request only while they are fresh.
//!
//! ```text
//!            freshen          in time: open for step N          the kernel does
//!   Shut ──────────────► Fresh ─────────────────────────► Open ─────────────────► Shut
//!    ▲                     │                                ▲ │
//!    └──── 2 ms ───────────┘                                └─┘ freshen, open for step M: its end moves on
//! ```

use std::time::Duration;

use pbx_core::BootTime;

/// How long after a freshen request the rules accept an open request.
pub const FRESH_WINDOW: Duration = Duration::from_millis(2);
/// Deadtime is divided into this many steps; rounding closes the fence at most one step early.
const STEP_COUNT: u16 = 64;
/// Beyond the configured deadtime each step is longer by this part, so that few rules reach `maxDeadtime`.
const GROWTH_DIVISOR: u32 = 16;
/// Less is not worth opening for.
const MIN_TIMEOUT: Duration = Duration::from_millis(2);

/// The timeouts available in the rules.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TimeoutSteps {
    max_timeout: Duration,
    /// Further steps lead up to this.
    later_max_timeout: Duration,
    tick: Duration,
}

/// One timeout, by its number in the rules, starting at 1.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TimeoutStep(pub u16);

impl TimeoutSteps {
    /// `max_timeout` is the furthest that a deadline can be ahead; `tick` is the kernel's timer resolution.
    pub fn new(max_timeout: Duration, tick: Duration) -> Self {
        Self {
            max_timeout,
            later_max_timeout: max_timeout,
            tick,
        }
    }

    /// Adds steps for a longer deadtime, which takes effect while the sidecar runs.
    pub fn with_later(self, later_max_timeout: Duration) -> Self {
        Self {
            later_max_timeout,
            ..self
        }
    }

    /// All steps that are worth a rule, and for how long each opens.
    pub fn steps(self) -> impl Iterator<Item = (TimeoutStep, Duration)> {
        let first = (1..=STEP_COUNT)
            .map(move |number| (TimeoutStep(number), part_of(self.max_timeout, number)));
        let longer = move |timeout: &Duration| {
            let next = part_of(*timeout + *timeout / GROWTH_DIVISOR, STEP_COUNT);
            (*timeout < self.later_max_timeout).then(|| next.min(self.later_max_timeout))
        };
        let later = std::iter::successors(longer(&self.max_timeout), longer);
        let numbers = (STEP_COUNT + 1..).map(TimeoutStep);
        let all = first.chain(numbers.zip(later));
        // The kernel rounds down to ticks, but less than one up to one.
        all.filter(move |(_, timeout)| *timeout >= self.tick.max(MIN_TIMEOUT))
    }

    /// The longest timeout that ends before `deadline`, if any. `now` must be read after the rules were made fresh.
    pub fn choose(self, now: BootTime, deadline: BootTime) -> Option<TimeoutStep> {
        let left = deadline.since(now).saturating_sub(FRESH_WINDOW);
        let fits = self.steps().take_while(|(_, timeout)| *timeout <= left);
        fits.last().map(|(timeout_step, _)| timeout_step)
    }
}

/// So many steps of `whole`, in whole milliseconds, as rules have it; rounded down.
fn part_of(whole: Duration, steps: u16) -> Duration {
    let exact = whole * steps.into() / STEP_COUNT.into();
    Duration::from_millis(exact.as_millis() as u64)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    const NOW: BootTime = BootTime(1_000_000_000_000);
    const TICK: Duration = Duration::from_millis(4);

    fn timeout_steps(longest_ms: u64) -> TimeoutSteps {
        TimeoutSteps::new(Duration::from_millis(longest_ms), TICK)
    }

    #[test]
    fn a_longer_deadtime_is_reached_by_few_steps_that_lose_little() {
        let steps = timeout_steps(800).with_later(Duration::from_secs(10));
        assert!(steps.steps().count() < 110);
        for left in [790, 1_534, 3_118, 9_850].map(Duration::from_millis) {
            let chosen = steps.choose(NOW, NOW.after(left)).unwrap();
            let (_, timeout) = steps.steps().find(|(step, _)| *step == chosen).unwrap();
            assert!(
                (left * 15 / 16..left).contains(&timeout),
                "{timeout:?} of {left:?}"
            );
        }
    }

    #[test]
    fn the_longest_time_that_fits_is_chosen() {
        let choose = |left_ms| {
            let deadline = NOW.after(Duration::from_millis(left_ms));
            timeout_steps(800)
                .choose(NOW, deadline)
                .map(|timeout_step| timeout_step.0)
        };
        assert_eq!(choose(5_000), Some(64));
        assert_eq!(choose(742), Some(59));
        assert_eq!(choose(14), Some(1));
        assert_eq!(choose(13), None);
    }

    #[test]
    fn no_time_in_the_rules_is_rounded_up_by_the_kernel() {
        let shortest = |longest_ms| timeout_steps(longest_ms).steps().next().unwrap().1;
        assert_eq!(shortest(30), TICK);
        assert_eq!(shortest(60_000), Duration::from_millis(937));
    }

    proptest! {
        /// Opened at any moment at which the rules are fresh: it ends at the deadline at the latest, and not much earlier.
        #[test]
        fn fence_closes_before_its_deadline(longest_ms in 30u64..60_000, left_us in 0u64..60_000_000, late_us in 0u64..2_000) {
            let timeout_steps = timeout_steps(longest_ms);
            let deadline = NOW.after(Duration::from_micros(left_us));
            let chosen = timeout_steps.choose(NOW, deadline);
            if let Some(timeout_step) = chosen {
                let (_, timeout) = timeout_steps.steps().find(|(each, _)| *each == timeout_step).unwrap();
                prop_assert!(NOW.after(Duration::from_micros(late_us)).after(timeout) <= deadline);
                let lost = deadline.since(NOW.after(timeout).after(FRESH_WINDOW));
                let step = Duration::from_millis(longest_ms / 64 + 2);
                prop_assert!(lost <= step || timeout_step.0 == STEP_COUNT, "{lost:?} lost");
            }
        }
    }
}
