//! Timeouts for answers of this node's Asterisk, which do not run out while it is suspended. The state is the process's, since every client of
//! Asterisk on every thread needs it, and there is one Asterisk.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use pbx_core::BootTime;
use tokio::time::error::Elapsed;

use crate::clock::now;

/// When the last suspension ended; the far future while one lasts.
static SUSPENDED_UNTIL: AtomicU64 = AtomicU64::new(0);

/// Says whether Asterisk is suspended now. Only the core's thread calls it.
pub fn set_suspended(is_suspended: bool) {
    let was_suspended = SUSPENDED_UNTIL.load(Ordering::Relaxed) == BootTime::FAR_FUTURE.0;
    if is_suspended != was_suspended {
        let until = if is_suspended {
            BootTime::FAR_FUTURE
        } else {
            now()
        };
        SUSPENDED_UNTIL.store(until.0, Ordering::Relaxed);
    }
}

/// As `tokio::time::timeout`, but it begins again if Asterisk was suspended meanwhile.
pub async fn timeout<F: Future>(limit: Duration, answer: F) -> Result<F::Output, Elapsed> {
    let mut answer = std::pin::pin!(answer);
    loop {
        let began_at = now();
        let result = tokio::time::timeout(limit, &mut answer).await;
        if result.is_ok() || SUSPENDED_UNTIL.load(Ordering::Relaxed) < began_at.0 {
            return result;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_timeout_waits_out_a_suspension_and_then_runs_out() {
        let limit = Duration::from_millis(5);
        set_suspended(true);
        assert!(timeout(limit, tokio::time::sleep(limit * 5)).await.is_ok());
        set_suspended(false);
        assert!(timeout(limit, std::future::pending::<()>()).await.is_err());
    }
}
