//! How fast an archive is written or read: calls use the same network, disk and processors.

use std::time::{Duration, Instant};

use rustix::process::setpriority_process;
use rustix::time::{ClockId, clock_gettime};

/// 10 MB a second.
const BYTE: Duration = Duration::from_nanos(100);
/// A quarter of one processor.
const SHARE: u32 = 4;
/// Bytes between two pauses.
const STRETCH_BYTES: u64 = 256 << 10;
/// The lowest priority: Asterisk, calls and votes come first.
const LOWEST: i32 = 19;

/// A thread's work since its last pause. Time spent blocked counts as a pause, and is not made up for later.
#[derive(Debug)]
pub struct Pace {
    bytes: u64,
    began: Instant,
    worked: Duration,
}

impl Pace {
    /// Starts pacing the current thread, and gives it the lowest priority.
    pub fn begin() -> Self {
        let _ = setpriority_process(None, LOWEST);
        Self {
            bytes: 0,
            began: Instant::now(),
            worked: worked(),
        }
    }

    /// Counts `bytes`, and sleeps if a pause is due.
    pub fn after(&mut self, bytes: usize) {
        self.bytes += bytes as u64;
        if self.bytes < STRETCH_BYTES {
            return;
        }
        let due = due(self.bytes, worked().saturating_sub(self.worked));
        std::thread::sleep(due.saturating_sub(self.began.elapsed()));
        *self = Self {
            bytes: 0,
            began: Instant::now(),
            worked: worked(),
        };
    }
}

/// How long a stretch takes at least.
fn due(bytes: u64, worked: Duration) -> Duration {
    let bytes = u32::try_from(bytes).unwrap_or(u32::MAX);
    (BYTE * bytes).max(worked * SHARE)
}

/// This thread's CPU time.
fn worked() -> Duration {
    let time = clock_gettime(ClockId::ThreadCPUTime);
    Duration::new(
        time.tv_sec.unsigned_abs(),
        u32::try_from(time.tv_nsec).unwrap_or_default(),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn neither_bytes_nor_work_go_beyond_their_share() {
        let second = Duration::from_secs(1);
        assert_eq!(due(10_000_000, Duration::ZERO), second);
        assert_eq!(due(10_000_000, second), 4 * second);
    }
}
