//! The growing pause between attempts. `backon` multiplies in floating point, and state machines need exact times.

use std::time::Duration;

/// A pause that doubles with each attempt, up to a limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Backoff {
    first: Duration,
    longest: Duration,
    attempts: u32,
}

impl Backoff {
    /// No attempt has failed yet.
    pub const fn new(first: Duration, longest: Duration) -> Self {
        Self {
            first,
            longest,
            attempts: 0,
        }
    }

    /// The pause that follows so many earlier ones.
    pub fn after(self, pauses: u32) -> Duration {
        self.first
            .saturating_mul(2_u32.saturating_pow(pauses))
            .min(self.longest)
    }

    /// The next pause, without taking it.
    pub fn peek(self) -> Duration {
        self.after(self.attempts)
    }

    /// The next pause. The one after it is longer.
    pub fn pause(&mut self) -> Duration {
        let pause = self.peek();
        self.attempts = self.attempts.saturating_add(1);
        pause
    }

    /// After a success.
    pub fn reset(&mut self) {
        self.attempts = 0;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pauses_double_up_to_the_longest_and_begin_anew_after_a_success() {
        let mut backoff = Backoff::new(Duration::from_millis(300), Duration::from_secs(1));
        assert_eq!(
            [(); 4].map(|()| backoff.pause().as_millis()),
            [300, 600, 1000, 1000]
        );
        assert_eq!(backoff.after(u32::MAX), Duration::from_secs(1));
        backoff.reset();
        assert_eq!(backoff.pause(), Duration::from_millis(300));
    }
}
