//! The metrics of the fence.

use pbx_support::metrics::{Reason, register};
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::registry::Registry;

/// The metrics of the fence. Cheap to clone.
#[derive(Clone)]
pub struct FenceMetrics {
    /// Renewals and faults, by reason.
    pub events: Family<Reason, Counter>,
}

impl FenceMetrics {
    /// Registers the metrics.
    pub fn new(metrics_registry: &mut Registry) -> Self {
        let help =
            "Events of the fence around the floating addresses: Refreshed, Late, Broken, Mended";
        Self {
            events: register(metrics_registry, "fence", help),
        }
    }
}
