//! A timeout that does not count the time in which this process had no processor.

use std::time::Duration;

use super::alarm;

/// A timeout is counted in this many slices, so that a pause of the whole machine uses up at most one.
const PIECES: u32 = 10;
/// A slice that overran by more than its length divided by this does not count: the sidecar was waiting for a processor, and so was Asterisk.
const LATE_PART: u32 = 4;

/// A timeout counted in slices. A pause of the whole machine, in which Asterisk could not answer either, uses up at most one slice. On a machine
/// so busy that slices overrun, it waits for up to twice as many.
pub struct Patient;

impl Patient {
    /// Waits for `what`; `None` if `limit` runs out first.
    pub async fn wait<T>(limit: Duration, what: impl Future<Output = T>) -> Option<T> {
        tokio::pin!(what);
        let piece = limit / PIECES;
        let mut counted = 0;
        for _ in 0..PIECES * 2 {
            let began = tokio::time::Instant::now();
            let done = alarm::timeout(piece, &mut what).await;
            if done.is_some() {
                return done;
            }
            counted += u32::from(began.elapsed() <= piece + lateness(piece));
            if counted == PIECES {
                break;
            }
        }
        None
    }
}

/// How far a slice may overrun and still count. The minimum allows for the timers' millisecond resolution.
fn lateness(piece: Duration) -> Duration {
    (piece / LATE_PART).max(Duration::from_millis(5))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Time in which the waiting thread itself was blocked does not count: the answer arrived meanwhile.
    #[tokio::test]
    async fn pieces_of_a_busy_machine_do_not_count() {
        let limit = Duration::from_millis(100);
        let busy = async {
            for _ in 0..15 {
                std::thread::sleep(Duration::from_millis(30));
                tokio::task::yield_now().await;
            }
            7
        };
        assert_eq!(Patient::wait(limit, busy).await, Some(7));
        let endless = async {
            loop {
                std::thread::sleep(Duration::from_millis(30));
                tokio::task::yield_now().await;
            }
        };
        let began = tokio::time::Instant::now();
        let never: Option<()> = Patient::wait(limit, endless).await;
        assert!(never.is_none() && began.elapsed() < limit * 20);
    }

    #[tokio::test]
    async fn patience_ends_after_its_limit() {
        let limit = Duration::from_millis(100);
        let began = tokio::time::Instant::now();
        assert_eq!(
            Patient::wait(limit, std::future::pending::<()>()).await,
            None
        );
        assert!(began.elapsed() >= limit);
        assert_eq!(Patient::wait(limit, async { 7 }).await, Some(7));
    }
}
