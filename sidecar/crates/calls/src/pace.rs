//! Lets the calls' thread work in batches while Asterisk is busy.
//!
//! A call causes about twenty copies and events, and a wake-up for each costs more than the work. So a busy thread rests whenever it has nothing left to do.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use pbx_core::BootTime;

/// A call must be on every peer 50 ms after its answer. Its event waits for one rest, and Asterisk's answer with the Call-ID for another.
const LONGEST_REST: Duration = Duration::from_millis(20);
/// Copies a second from which on the thread rests: about 30 new calls. Below, the time saved is not worth the calls that a crash catches unreplicated.
const BUSY: u32 = 350;
/// The copies of one rest. A socket with the default buffer, as in a pod, holds twice as many.
const BATCH: u32 = 48;
/// The rate is counted over this time.
const WINDOW: Duration = Duration::from_millis(250);

#[derive(Default)]
pub struct Pace {
    counted_since: BootTime,
    copies: u32,
    rest: Duration,
    shared: Arc<Shared>,
}

/// Shared with the runtime's hook, on the same thread.
#[derive(Default)]
struct Shared {
    allowed_ns: AtomicU64,
    has_rested: AtomicBool,
}

impl Pace {
    /// For the runtime to call when no task can run.
    pub fn on_idle(&self) -> impl Fn() + Send + Sync + use<> {
        let shared = Arc::clone(&self.shared);
        move || {
            if let allowed_ns @ 1.. = shared.allowed_ns.swap(0, Ordering::Relaxed) {
                std::thread::sleep(Duration::from_nanos(allowed_ns));
                shared.has_rested.store(true, Ordering::Relaxed);
            }
        }
    }

    /// Whether the thread has rested since the last call.
    pub fn take_rested(&self) -> bool {
        self.shared.has_rested.swap(false, Ordering::Relaxed)
    }

    pub fn on_copies(&mut self, copies: u32) {
        self.copies = self.copies.saturating_add(copies);
    }

    /// Sets the next rest. `may_rest`: no phone and no planned move waits for this thread.
    pub fn update(&mut self, now: BootTime, may_rest: bool) {
        let counted = now.since(self.counted_since);
        if counted >= WINDOW {
            let interval = counted / std::mem::take(&mut self.copies).max(1);
            self.counted_since = now;
            self.rest = if interval * BUSY <= Duration::from_secs(1) {
                LONGEST_REST.min(interval * BATCH)
            } else {
                Duration::ZERO
            };
        }
        let allowed = if may_rest { self.rest.as_nanos() } else { 0 };
        self.shared
            .allowed_ns
            .store(allowed as u64, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_busy_thread_rests_and_never_until_its_socket_is_full() {
        let (mut pace, mut now) = (Pace::default(), BootTime::default());
        for (copies, may_rest, rest_ms) in [
            (349, true, 0),
            (650, true, 20),
            (650, false, 0),
            (8000, true, 6),
            (0, true, 0),
        ] {
            now = now.after(Duration::from_secs(1));
            pace.on_copies(copies);
            pace.update(now, may_rest);
            let allowed_ns = pace.shared.allowed_ns.load(Ordering::Relaxed);
            assert_eq!(allowed_ns, rest_ms * 1_000_000, "{copies}");
        }
    }
}
