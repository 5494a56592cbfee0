//! Decides when to return freed memory to the kernel. Startup and the departure of many clients leave holes in the heap that nothing else
//! fills. Ordinary requests are not counted: they are short, or few.

use std::sync::Arc;
use std::time::Duration;

use pbx_support::clock::coalescing_timer::sleep_coalesced;
use tokio::sync::Semaphore;

/// How often clients are counted.
const POLL_INTERVAL: Duration = Duration::from_secs(10);
/// After this many checks startup has settled, and memory that it used only once or twice is released too.
const STARTUP_POLLS: u32 = 6;
/// Memory used by moves and reloads is released every five minutes. Each release takes less than a millisecond.
const POLLS_PER_TRIM: u32 = 30;
/// A client costs about 20 KiB: when fewer than this have left, the gain is not worth walking the whole heap.
const TRIM_THRESHOLD: usize = 128;

/// The peak number of clients since the last trim. Pure.
#[derive(Debug)]
struct PeakClients {
    peak: usize,
}

impl Default for PeakClients {
    /// Starts as if many clients had just left, so that memory freed during startup is released.
    fn default() -> Self {
        Self {
            peak: TRIM_THRESHOLD,
        }
    }
}

impl PeakClients {
    /// Whether the current number of clients, `clients`, is at least `TRIM_THRESHOLD` below the peak.
    fn should_trim(&mut self, clients: usize) -> bool {
        self.peak = self.peak.max(clients);
        let has_dropped = self.peak - clients >= TRIM_THRESHOLD;
        if has_dropped {
            self.peak = clients;
        }
        has_dropped
    }
}

/// Watches the clients' semaphore, which has `total_permits` permits in total, until the process ends.
pub async fn watch(permits: Arc<Semaphore>, total_permits: usize) {
    let mut tracker = PeakClients::default();
    for poll in 1..=u32::MAX {
        sleep_coalesced(POLL_INTERVAL).await;
        let clients = total_permits.saturating_sub(permits.available_permits());
        if tracker.should_trim(clients)
            || poll == STARTUP_POLLS
            || poll.is_multiple_of(POLLS_PER_TRIM)
        {
            pbx_guard::memory::trim_heap();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn memory_is_trimmed_once_per_large_drop_in_clients() {
        let mut tracker = PeakClients::default();
        let counts = [
            (0, true),
            (0, false),
            (1000, false),
            (900, false),
            (800, true),
        ];
        let later = [
            (800, false),
            (700, false),
            (0, true),
            (0, false),
            (50, false),
            (0, false),
        ];
        for (clients, expected) in counts.into_iter().chain(later) {
            assert_eq!(tracker.should_trim(clients), expected, "{clients}");
        }
    }
}
