//! Bounds the operator's concurrent calls to the API server, and puts the status of a failover first.
//!
//! Work takes a permit before its first call and then makes one call at a time, so the wait counts against no call's timeout. A slow or throttling
//! API server keeps the permits taken, which slows the operator down instead of piling up calls. Watches and leader election need no permit.

use std::pin::Pin;
use std::sync::Arc;

use futures::FutureExt as _;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// Reconciles that run at a time.
pub const RECONCILES: u16 = 8;

/// A kind of work with permits of its own, so that none waits behind another's backlog.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Work {
    /// Writing a status that names another active. While any of it waits, no other work begins.
    FailoverStatus,
    /// The rest of an observer's turn: any other status, labels, rollouts, seats.
    Observation,
    Reconcile,
    /// The first attempt to publish an Event.
    Event,
    /// A further attempt.
    EventRetry,
}

/// The permits of all scopes. Clones share them.
#[derive(Clone)]
pub struct Permits([Arc<Semaphore>; 5]);

impl Default for Permits {
    fn default() -> Self {
        // In the order of `Work`.
        let counts = [8, 8, usize::from(RECONCILES), 4, 2];
        Self(counts.map(|count| Arc::new(Semaphore::new(count))))
    }
}

impl Permits {
    /// Waits for a permit; first come, first served.
    pub async fn acquire(&self, work: Work) -> OwnedSemaphorePermit {
        let acquire = async |work: Work| {
            let permit = Arc::clone(&self.0[work as usize]).acquire_owned().await;
            permit.expect("the semaphores are never closed")
        };
        let permit = acquire(work).await;
        if work != Work::FailoverStatus {
            drop(acquire(Work::FailoverStatus).await);
        }
        permit
    }
}

/// A place in the queue for a permit, which its holder keeps while it attends to other things.
pub struct PermitRequest {
    permits: Permits,
    work: Work,
    queued: Option<Pin<Box<dyn Future<Output = OwnedSemaphorePermit> + Send + Sync>>>,
    granted: Option<OwnedSemaphorePermit>,
}

impl PermitRequest {
    /// Not yet in the queue.
    pub fn new(permits: Permits, work: Work) -> Self {
        Self {
            permits,
            work,
            queued: None,
            granted: None,
        }
    }

    /// Whether the permit is held now. If not, joins the queue or stays in it.
    pub fn try_acquire(&mut self) -> bool {
        if self.granted.is_none() && self.queued.is_none() {
            let (permits, work) = (self.permits.clone(), self.work);
            self.queued = Some(Box::pin(async move { permits.acquire(work).await }));
        }
        self.granted().now_or_never();
        self.granted.is_some()
    }

    /// Resolves when the queued request gets its permit; never if none is queued. Cancel safe.
    pub async fn granted(&mut self) {
        let Some(queued) = &mut self.queued else {
            return std::future::pending().await;
        };
        self.granted = Some(queued.await);
        self.queued = None;
    }

    /// Gives the permit back, if it is held.
    pub fn release(&mut self) {
        self.granted = None;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn exhaust(permits: &Permits, work: Work) -> Vec<OwnedSemaphorePermit> {
        std::iter::from_fn(|| permits.acquire(work).now_or_never()).collect()
    }

    #[test]
    fn failover_status_does_not_wait_for_other_work() {
        let permits = Permits::default();
        let _held = [Work::Reconcile, Work::Observation].map(|work| exhaust(&permits, work));
        assert!(PermitRequest::new(permits, Work::FailoverStatus).try_acquire());
    }

    #[test]
    fn other_work_begins_after_the_failover_statuses_that_wait() {
        let permits = Permits::default();
        let mut held = exhaust(&permits, Work::FailoverStatus);
        let [mut failover, mut other] = [Work::FailoverStatus, Work::Observation]
            .map(|work| PermitRequest::new(permits.clone(), work));
        assert!(!failover.try_acquire() && !other.try_acquire());
        held.pop();
        assert!(!other.try_acquire() && failover.try_acquire());
        failover.release();
        assert!(other.try_acquire());
    }
}
