//! The callback by which doors report dropped clients.

use std::sync::Arc;

/// Called with the reason whenever a door drops a client or a client's message. Cheap to clone.
#[derive(Clone)]
pub struct OnDropped(Arc<dyn Fn(&'static str) + Send + Sync>);

impl OnDropped {
    /// Wraps the callback `told`.
    pub fn new(told: impl Fn(&'static str) + Send + Sync + 'static) -> Self {
        Self(Arc::new(told))
    }

    /// A client was dropped; `reason` is stable, for metrics.
    pub fn tell(&self, reason: &'static str) {
        (self.0)(reason);
    }
}
