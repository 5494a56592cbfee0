//! Lets the calls' thread work in batches while Asterisk is busy.
//!
//! A call causes about twenty HEP packets and events, and a wake-up for each costs more than the work. So a busy thread pauses whenever it is idle.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use pbx_core::BootTime;

/// A call must be on every peer 50 ms after its answer. Its event waits for one pause, and Asterisk's answer with the Call-ID for another.
const MAX_PAUSE: Duration = Duration::from_millis(20);
/// The packet rate above which the thread pauses: about 30 new calls. Below, the time saved is not worth the calls that a crash catches unreplicated.
const BUSY_PACKETS_PER_SECOND: u32 = 350;
/// The packets of one pause. A socket with the default buffer, as in a pod, holds twice as many.
const PACKETS_PER_PAUSE: u32 = 48;
/// The rate is counted over this time.
const RATE_WINDOW: Duration = Duration::from_millis(250);

#[derive(Default)]
pub struct Batching {
    counted_since: BootTime,
    packets: u32,
    pause: Duration,
    shared: Arc<Shared>,
}

/// Shared with the runtime's hook, on the same thread.
#[derive(Default)]
struct Shared {
    allowed_ns: AtomicU64,
    has_paused: AtomicBool,
}

impl Batching {
    /// For the runtime to call when no task can run.
    pub fn on_idle(&self) -> impl Fn() + Send + Sync + use<> {
        let shared = Arc::clone(&self.shared);
        move || {
            if let allowed_ns @ 1.. = shared.allowed_ns.swap(0, Ordering::Relaxed) {
                std::thread::sleep(Duration::from_nanos(allowed_ns));
                shared.has_paused.store(true, Ordering::Relaxed);
            }
        }
    }

    /// Whether the thread has paused since the last call.
    pub fn take_paused(&self) -> bool {
        self.shared.has_paused.swap(false, Ordering::Relaxed)
    }

    pub fn on_packets(&mut self, packets: u32) {
        self.packets = self.packets.saturating_add(packets);
    }

    /// Sets the next pause. `may_pause`: no phone and no switchover waits for this thread.
    pub fn update(&mut self, now: BootTime, may_pause: bool) {
        let counted = now.since(self.counted_since);
        if counted >= RATE_WINDOW {
            let interval = counted / std::mem::take(&mut self.packets).max(1);
            self.counted_since = now;
            self.pause = if interval * BUSY_PACKETS_PER_SECOND <= Duration::from_secs(1) {
                MAX_PAUSE.min(interval * PACKETS_PER_PAUSE)
            } else {
                Duration::ZERO
            };
        }
        let allowed = if may_pause { self.pause.as_nanos() } else { 0 };
        self.shared
            .allowed_ns
            .store(allowed as u64, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_busy_thread_pauses_and_never_overflows_its_socket() {
        let (mut batching, mut now) = (Batching::default(), BootTime::default());
        for (packets, may_pause, pause_ms) in [
            (349, true, 0),
            (650, true, 20),
            (650, false, 0),
            (8000, true, 6),
            (0, true, 0),
        ] {
            now = now.after(Duration::from_secs(1));
            batching.on_packets(packets);
            batching.update(now, may_pause);
            let allowed_ns = batching.shared.allowed_ns.load(Ordering::Relaxed);
            assert_eq!(allowed_ns, pause_ms * 1_000_000, "{packets}");
        }
    }
}
