//! Counts the input that the tracker cannot use, and limits the relay's responses to unknown senders.

use std::time::Duration;

use pbx_core::BootTime;

/// More than real phones ask for after a failover. A flood with a forged source is reflected at no higher rate.
const RESPONSES_PER_SECOND: u32 = 100;

/// Numbers of refused inputs, by reason.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RefusedCounts {
    /// Bytes on the relay's port that are no SIP message.
    pub malformed: u64,
    /// Messages on the relay's port that belong to no recovered call.
    pub unknown: u64,
    /// Legs from another node that are too large, or of an epoch that is over.
    pub state: u64,
}

/// The responses that unknown senders may still get in the present second.
#[derive(Debug, Default)]
pub struct ResponseLimiter {
    remaining: u32,
    window_end: BootTime,
}

impl ResponseLimiter {
    /// Uses up one response; false if none is left.
    pub fn try_acquire(&mut self, now: BootTime) -> bool {
        if now >= self.window_end {
            (self.remaining, self.window_end) =
                (RESPONSES_PER_SECOND, now.after(Duration::from_secs(1)));
        }
        let had_one = self.remaining > 0;
        self.remaining -= u32::from(had_one);
        had_one
    }
}
