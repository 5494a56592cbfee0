//! A timeout that does not count the time in which this process had no processor.

use std::time::Duration;

use super::coalescing_timer;

/// A timeout is counted in this many slices, so that a pause of the whole machine uses up at most one.
const TIMEOUT_SLICES: u32 = 10;
/// A slice that overran by more than its length divided by this does not count: the sidecar was waiting for a processor, and so was Asterisk.
const OVERRUN_DIVISOR: u32 = 4;

/// A timeout counted in slices. A pause of the whole machine, in which Asterisk could not answer either, uses up at most one slice. On a machine
/// so busy that slices overrun, it waits for up to twice as many.
pub struct SlicedTimeout;

impl SlicedTimeout {
    /// Waits for `future`; `None` if `limit` runs out first.
    pub async fn wait<T>(limit: Duration, future: impl Future<Output = T>) -> Option<T> {
        tokio::pin!(future);
        let slice = limit / TIMEOUT_SLICES;
        let mut counted = 0;
        for _ in 0..TIMEOUT_SLICES * 2 {
            let started_at = tokio::time::Instant::now();
            let done = coalescing_timer::timeout(slice, &mut future).await;
            if done.is_some() {
                return done;
            }
            counted += u32::from(started_at.elapsed() <= slice + max_overrun(slice));
            if counted == TIMEOUT_SLICES {
                break;
            }
        }
        None
    }
}

/// How far a slice may overrun and still count. The minimum allows for the timers' millisecond resolution.
fn max_overrun(slice: Duration) -> Duration {
    (slice / OVERRUN_DIVISOR).max(Duration::from_millis(5))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Time in which the waiting thread itself was blocked does not count: the answer arrived meanwhile.
    #[tokio::test]
    async fn overrun_slices_do_not_count() {
        let limit = Duration::from_millis(100);
        let busy = async {
            for _ in 0..15 {
                std::thread::sleep(Duration::from_millis(30));
                tokio::task::yield_now().await;
            }
            7
        };
        assert_eq!(SlicedTimeout::wait(limit, busy).await, Some(7));
        let endless = async {
            loop {
                std::thread::sleep(Duration::from_millis(30));
                tokio::task::yield_now().await;
            }
        };
        let started_at = tokio::time::Instant::now();
        let never: Option<()> = SlicedTimeout::wait(limit, endless).await;
        assert!(never.is_none() && started_at.elapsed() < limit * 20);
    }

    #[tokio::test]
    async fn timeout_expires_after_its_limit() {
        let limit = Duration::from_millis(100);
        let started_at = tokio::time::Instant::now();
        assert_eq!(
            SlicedTimeout::wait(limit, std::future::pending::<()>()).await,
            None
        );
        assert!(started_at.elapsed() >= limit);
        assert_eq!(SlicedTimeout::wait(limit, async { 7 }).await, Some(7));
    }
}
