//! How many bytes may be asked for and not yet received. Pure.
//!
//! TCP alone fills every buffer on the way, where heartbeats, audio and the next small file then wait. The window is what the link has delivered in its
//! shortest round trip plus [`QUEUE_TIME`], so a transfer gives way as soon as answers take longer.

use std::time::Duration;

use pbx_core::BootTime;

use crate::folders::delta::CHUNK_BYTES;

/// The delay that a transfer may add.
const QUEUE_TIME: Duration = Duration::from_millis(25);
/// So often nothing is asked until all is answered. Then this stream and others see the round trip without its queue, and notice a longer route.
const DRAIN_INTERVAL: Duration = Duration::from_secs(3);
/// After so long without requests the round trip is measured anew, and the window may double in each for a while.
const IDLE_TIME: Duration = Duration::from_millis(250);
/// Timers are too coarse for shorter pauses.
const MIN_PAUSE: Duration = Duration::from_millis(5);
const MIN_BYTES: u64 = 16 << 10;
const FIRST_BYTES: u64 = 64 << 10;
/// 200 MB a second at 80 ms. It bounds the memory for signatures.
const MAX_BYTES: u64 = 16 << 20;
/// Short answers say little about the link, and the next ones may be long. Beyond this the window is at most `MAX_SAVING` times what really came.
const MAX_UNPROVEN_BYTES: u64 = 512 << 10;
const MAX_SAVING: u64 = 8;

#[derive(Debug)]
pub struct Window {
    bytes: u64,
    in_flight: u64,
    round_trip: Duration,
    /// When a request last had none before it, and what had been answered then.
    drained: (BootTime, u64),
    /// When the stream last ceased to be idle.
    started_at: BootTime,
    answered_at: BootTime,
    /// Of all answered requests: the most that they could have taken, and what they took.
    answered: u64,
    received: u64,
}

/// A request under way.
#[derive(Debug)]
pub struct Sent {
    pub bytes: u64,
    pub at: BootTime,
    is_first: bool,
    answered: u64,
    received: u64,
}

impl Window {
    pub fn new(round_trip: Duration) -> Self {
        Self {
            bytes: FIRST_BYTES,
            in_flight: 0,
            drained: (BootTime(0), 0),
            started_at: BootTime(0),
            answered_at: BootTime(0),
            round_trip,
            answered: 0,
            received: 0,
        }
    }

    /// How long the next request must wait; `None`: for an answer.
    pub fn pause(&self, now: BootTime) -> Option<Duration> {
        let (drained_at, answered) = self.drained;
        if self.in_flight >= self.bytes
            || self.in_flight > 0 && now.since(drained_at) >= DRAIN_INTERVAL
        {
            return None;
        }
        // Until answers set the pace, the window is spread over a round trip.
        let percent = if answered == self.answered {
            100 * self.in_flight / self.bytes
        } else {
            0
        };
        let due = drained_at.after(self.round_trip * percent as u32 / 100);
        Some(due.since(now).saturating_sub(MIN_PAUSE))
    }

    /// How much to ask for at once. On a slow link one whole chunk would take longer than `QUEUE_TIME`.
    pub fn part_bytes(&self) -> u64 {
        (self.bytes / 8)
            .next_power_of_two()
            .clamp(MIN_BYTES / 4, CHUNK_BYTES as u64)
    }

    pub fn on_request(&mut self, now: BootTime, bytes: u64) -> Sent {
        let is_first = self.in_flight == 0;
        if is_first {
            self.drained = (now, self.answered);
            if now.since(self.answered_at) >= IDLE_TIME {
                self.started_at = now;
            }
        }
        self.in_flight += bytes;
        Sent {
            bytes,
            at: now,
            is_first,
            answered: self.answered,
            received: self.received,
        }
    }

    pub fn on_answer(&mut self, now: BootTime, sent: &Sent, received: u64) {
        self.in_flight -= sent.bytes;
        self.answered += sent.bytes;
        self.received += received;
        let (delay, delivered) = (now.since(sent.at), self.answered - sent.answered);
        // The route has changed, or others fill the link. Streams that believed this at any time would drive each other's queues up.
        let is_remeasured =
            sent.is_first && (sent.at == self.started_at || self.bytes == MIN_BYTES);
        if delay < self.round_trip || is_remeasured && delay > self.round_trip + QUEUE_TIME {
            self.round_trip = delay;
        }
        self.answered_at = now;
        let target = self.round_trip + QUEUE_TIME;
        let fitting =
            (u128::from(delivered) * target.as_micros() / delay.as_micros().max(1)) as u64;
        if delay <= target {
            let doubles = delay <= self.round_trip + QUEUE_TIME / 2
                && now.since(self.started_at) < DRAIN_INTERVAL;
            let wanted = if doubles { 2 * delivered } else { fitting };
            let proven =
                (MAX_SAVING * (self.received - sent.received)).clamp(MAX_UNPROVEN_BYTES, MAX_BYTES);
            self.bytes = self.bytes.max(wanted.min(proven));
        } else {
            // At most by half in a round trip: the peer may just have waited for its disk.
            let lowest = self.bytes.saturating_sub(sent.bytes / 2).max(MIN_BYTES);
            self.bytes = fitting.clamp(lowest, self.bytes);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;

    use super::*;

    /// Two minutes on a link with an endless buffer; each stream begins two seconds after the last. Returns the percentage of the link that was used,
    /// and the longest wait in the buffer in the second minute.
    fn transfer(windows: &mut [Window], megabits: u64, round_trip: Duration) -> (u64, Duration) {
        let (mut free_at, mut under_way) =
            (BootTime(0), VecDeque::<(BootTime, usize, Sent)>::new());
        let (mut bytes, mut longest) = (0, Duration::ZERO);
        for millisecond in 0..120_000 {
            let now = BootTime(millisecond as u64 * 1_000_000);
            while let Some((_, stream, sent)) = under_way.pop_front_if(|(due, ..)| *due <= now) {
                windows[stream].on_answer(now, &sent, sent.bytes);
                bytes += sent.bytes;
            }
            for (stream, window) in windows.iter_mut().enumerate().take(1 + millisecond / 2000) {
                while window.pause(now) == Some(Duration::ZERO) {
                    let sent = window.on_request(now, window.part_bytes());
                    free_at = free_at
                        .max(now)
                        .after(Duration::from_nanos(sent.bytes * 8000 / megabits));
                    under_way.push_back((free_at.after(round_trip), stream, sent));
                }
            }
            if millisecond > 60_000 {
                longest = longest.max(free_at.since(now));
            }
        }
        (bytes * 8 / megabits / 1_200_000, longest)
    }

    #[test]
    fn link_is_filled_but_its_buffer_is_not() {
        let links = [
            (1, 2, 80),
            (1, 10, 20),
            (1, 10, 80),
            (1, 100, 1),
            (1, 1000, 80),
            (2, 10, 1),
            (2, 10, 80),
            (4, 50, 20),
        ];
        let results = links.map(|(streams, megabits, milliseconds)| {
            // The route has become longer since the streams were opened.
            let mut windows: Vec<Window> =
                (0..streams).map(|_| Window::new(Duration::ZERO)).collect();
            transfer(&mut windows, megabits, Duration::from_millis(milliseconds))
        });
        // ITU-T G.114 allows a call 150 ms.
        let is_good = |(percent, wait): &(u64, Duration)| *percent >= 85 && wait.as_millis() < 150;
        assert!(results.iter().all(is_good), "{results:?}");
    }
}
