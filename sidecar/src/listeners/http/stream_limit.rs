//! The limit on one kind of long-lived answers, with room that clients on other machines cannot take.

use std::sync::Arc;

use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::access::IsLocal;

/// Streams of each kind beyond the limit, for loopback.
const RESERVED: usize = 32;

/// Cheap to clone.
#[derive(Clone)]
pub struct StreamLimit {
    pub common: Arc<Semaphore>,
    reserved: Arc<Semaphore>,
}

impl StreamLimit {
    pub fn new(limit: usize) -> Self {
        Self {
            common: Arc::new(Semaphore::new(limit)),
            reserved: Arc::new(Semaphore::new(RESERVED)),
        }
    }

    /// `None` if there is no room for this client.
    pub fn admit(&self, IsLocal(is_local): IsLocal) -> Option<OwnedSemaphorePermit> {
        let take = |permits: &Arc<Semaphore>| permits.clone().try_acquire_owned().ok();
        take(&self.common).or_else(|| take(&self.reserved).filter(|_| is_local))
    }
}
