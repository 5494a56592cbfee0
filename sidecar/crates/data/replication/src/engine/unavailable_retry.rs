//! When a node asks its peers again for contents that they lacked. Pure.
//!
//! A node lacks a message for a moment while its folder is renumbered, by Asterisk or by a standby's sidecar. That changes no item, so no peer hears of its
//! end. The first retry therefore comes soon, in either role.

use std::time::Duration;

use pbx_core::BootTime;

const FIRST_DELAY: Duration = Duration::from_millis(500);
const MAX_DELAY: Duration = Duration::from_mins(2);
/// A retry asks for all missing items. With more than these, only the end of a pass brings it forward: the pass would otherwise begin anew twice a second.
const MAX_ITEMS_DURING_PASS: usize = 256;

#[derive(Debug)]
pub struct UnavailableRetry {
    due_at: BootTime,
    /// The delay before `due_at`. The next is three times as long.
    delay: Duration,
    /// How many items are known to be unavailable. Only a finished pass lowers it.
    count: usize,
}

impl UnavailableRetry {
    pub fn new(now: BootTime) -> Self {
        Self {
            due_at: now,
            delay: MAX_DELAY,
            count: 0,
        }
    }

    /// Returns whether to ask now. `count` items are unavailable; `is_applied`: no other is being fetched.
    pub fn on_step(&mut self, now: BootTime, count: usize, is_applied: bool) -> bool {
        if count > self.count && (is_applied || count <= MAX_ITEMS_DURING_PASS) {
            (self.count, self.delay) = (count, FIRST_DELAY);
            self.due_at = self.due_at.min(now.after(FIRST_DELAY));
        } else if is_applied {
            self.count = count;
        }
        let is_due = now >= self.due_at;
        if is_due {
            // During a pass `count` is partial. If it were stored, the pass's end would look like further missing items.
            self.count = self.count.max(count);
            self.delay = (self.delay * 3).min(MAX_DELAY);
            self.due_at = now.after(self.delay);
        }
        is_due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The tenths of a second, within five minutes, at which the peers are asked again.
    fn retries(state_at: impl Fn(usize) -> (usize, bool)) -> Vec<usize> {
        let mut retry = UnavailableRetry::new(BootTime(0));
        retry.on_step(BootTime(0), 0, true);
        let is_due = |tenths: &usize| {
            let (count, is_applied) = state_at(*tenths);
            retry.on_step(BootTime(*tenths as u64 * 100_000_000), count, is_applied)
        };
        (0..3000).filter(is_due).collect()
    }

    #[test]
    fn missing_item_is_asked_for_soon_and_then_ever_more_rarely() {
        for is_applied in [true, false] {
            assert_eq!(retries(|_| (1, is_applied)), [5, 20, 65, 200, 605, 1805]);
        }
    }

    #[test]
    fn further_item_is_asked_for_soon_although_another_has_come_meanwhile() {
        let count_at = |tenths| if (700..800).contains(&tenths) { 1 } else { 2 };
        assert!(retries(|tenths| (count_at(tenths), true)).contains(&805));
    }

    #[test]
    fn pass_over_many_missing_items_ends_before_they_are_asked_for_again() {
        let state_at = |tenths: usize| (tenths.min(300) * 500, tenths >= 300);
        assert_eq!(retries(state_at)[0], 305);
    }

    #[test]
    fn delay_grows_although_a_retry_interrupts_a_pass() {
        let mut retry = UnavailableRetry::new(BootTime(0));
        retry.on_step(BootTime(0), 0, true);
        let mut retries: Vec<usize> = Vec::new();
        for tenths in 0..3000 {
            // Each retry begins a pass of three seconds, which finds the same items missing.
            let elapsed = retries.last().map_or(30, |last| tenths - last);
            let now = BootTime(tenths as u64 * 100_000_000);
            if retry.on_step(now, elapsed.min(30) * 500, elapsed >= 30) {
                retries.push(tenths);
            }
        }
        assert_eq!(retries, [5, 20, 65, 200, 605, 1805]);
    }
}
