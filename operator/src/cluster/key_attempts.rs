//! When the operator tries again to create a cluster's heartbeat key. It may not read Secrets, so it remembers its attempts.

use std::collections::HashMap;
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

/// Retry interval while a pod is pending: its heartbeat key may have been deleted.
pub const KEY_RETRY: Duration = Duration::from_secs(10);

/// The time of the last attempt to create each cluster's key, by cluster UID.
#[derive(Debug, Default)]
pub struct KeyCreationAttempts(Mutex<HashMap<String, Instant>>);

impl KeyCreationAttempts {
    pub fn is_due(&self, uid: &str, is_waiting: bool, now: Instant) -> bool {
        let tried = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        match tried.get(uid) {
            None => true,
            Some(at) => is_waiting && now.duration_since(*at) >= KEY_RETRY,
        }
    }

    pub fn record(&self, uid: &str, now: Instant) {
        let mut tried = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        tried.insert(uid.to_owned(), now);
    }

    /// Forgets a cluster that is gone.
    pub fn forget(&self, uid: &str) {
        let mut tried = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        tried.remove(uid);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_is_created_once_and_again_only_while_a_pod_waits() {
        let attempts = KeyCreationAttempts::default();
        let start = Instant::now();
        assert!(attempts.is_due("u", false, start));
        attempts.record("u", start);
        assert!(!attempts.is_due("u", false, start + KEY_RETRY * 100));
        assert!(!attempts.is_due("u", true, start + KEY_RETRY / 2));
        assert!(attempts.is_due("u", true, start + KEY_RETRY));
        attempts.forget("u");
        assert!(attempts.is_due("u", false, start));
    }
}
