//! The callback by which listeners report dropped clients.

use std::sync::Arc;

/// Called with the reason whenever a listener drops a client or a client's message. Cheap to clone.
#[derive(Clone)]
pub struct OnDropped(Arc<dyn Fn(&'static str) + Send + Sync>);

impl OnDropped {
    /// Wraps `callback`.
    pub fn new(callback: impl Fn(&'static str) + Send + Sync + 'static) -> Self {
        Self(Arc::new(callback))
    }

    /// A client was dropped; `reason` is stable, for metrics.
    pub fn report(&self, reason: &'static str) {
        (self.0)(reason);
    }
}
