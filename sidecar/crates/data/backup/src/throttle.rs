//! How fast an archive is written or read: calls use the same network, disk and processors.

use std::time::{Duration, Instant};

use pbx_support::priority;
use rustix::time::{ClockId, clock_gettime};

/// The rate of an archive's files, before compression.
pub const BYTES_PER_SECOND: u64 = 10_000_000;
const TIME_PER_BYTE: Duration = Duration::from_nanos(1_000_000_000 / BYTES_PER_SECOND);
/// A quarter of one processor.
const CPU_SHARE_DIVISOR: u32 = 4;
/// Bytes between two pauses.
const BYTES_PER_PAUSE: u64 = 256 << 10;

/// A thread's work since its last pause. Time spent blocked counts as a pause, and is not made up for later.
#[derive(Debug)]
pub struct Throttle {
    bytes: u64,
    started_at: Instant,
    cpu_time: Duration,
}

impl Throttle {
    /// Starts pacing the current thread, and lowers its priority.
    pub fn begin() -> Self {
        priority::lower();
        Self {
            bytes: 0,
            started_at: Instant::now(),
            cpu_time: cpu_time(),
        }
    }

    /// Counts `bytes`, and sleeps if a pause is due.
    pub fn consume(&mut self, bytes: usize) {
        self.bytes += bytes as u64;
        if self.bytes < BYTES_PER_PAUSE {
            return;
        }
        let min_duration = min_duration(self.bytes, cpu_time().saturating_sub(self.cpu_time));
        std::thread::sleep(min_duration.saturating_sub(self.started_at.elapsed()));
        *self = Self {
            bytes: 0,
            started_at: Instant::now(),
            cpu_time: cpu_time(),
        };
    }
}

/// The minimum duration of work on `bytes` that used `cpu_time`.
fn min_duration(bytes: u64, cpu_time: Duration) -> Duration {
    let bytes = u32::try_from(bytes).unwrap_or(u32::MAX);
    (TIME_PER_BYTE * bytes).max(cpu_time * CPU_SHARE_DIVISOR)
}

/// This thread's CPU time.
fn cpu_time() -> Duration {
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
    fn bandwidth_and_cpu_are_limited() {
        let second = Duration::from_secs(1);
        assert_eq!(min_duration(10_000_000, Duration::ZERO), second);
        assert_eq!(min_duration(10_000_000, second), 4 * second);
    }
}
