//! Decides when to return freed memory to the kernel. Startup and the departure of many listeners leave holes in the heap that nothing else
//! fills. Ordinary requests are not counted: they are short, or few.

use std::sync::Arc;
use std::time::Duration;

use pbx_support::clock::alarm::rest;
use tokio::sync::Semaphore;

/// How often clients are counted.
const LOOK: Duration = Duration::from_secs(10);
/// After this many checks startup has settled, and memory that it used only once or twice is released too.
const SETTLED: u32 = 6;
/// Memory used by moves and reloads is released every five minutes. Each release takes less than a millisecond.
const AGAIN: u32 = 30;
/// A client costs about 20 KiB: when fewer than this have left, the gain is not worth walking the whole heap.
const CROWD: usize = 128;

/// The peak number of clients since a crowd last left. Pure.
#[derive(Debug)]
struct Tide {
    most: usize,
}

impl Default for Tide {
    /// Starts as if a crowd had just left, so that memory freed during startup is released.
    fn default() -> Self {
        Self { most: CROWD }
    }
}

impl Tide {
    /// Whether the current number of clients, `here`, is at least `CROWD` below the peak.
    fn has_gone_out(&mut self, here: usize) -> bool {
        self.most = self.most.max(here);
        let has_gone = self.most - here >= CROWD;
        if has_gone {
            self.most = here;
        }
        has_gone
    }
}

/// Watches the clients' semaphore, which has `all` permits in total, until the process ends.
pub async fn watch(places: Arc<Semaphore>, all: usize) {
    let mut tide = Tide::default();
    for look in 1_u32.. {
        rest(LOOK).await;
        let here = all.saturating_sub(places.available_permits());
        if tide.has_gone_out(here) || look == SETTLED || look.is_multiple_of(AGAIN) {
            pbx_guard::memory::give_back();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn memory_is_given_back_once_for_each_crowd_that_goes() {
        let mut tide = Tide::default();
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
        for (here, expected) in counts.into_iter().chain(later) {
            assert_eq!(tide.has_gone_out(here), expected, "{here}");
        }
    }
}
