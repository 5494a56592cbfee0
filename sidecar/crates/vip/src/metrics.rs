//! The metrics of the fence.

use pbx_support::metrics::{Reason, registered};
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
    pub fn new(all: &mut Registry) -> Self {
        let help =
            "Refreshes of the fence around the floating addresses, and what went wrong with it";
        Self {
            events: registered(all, "fence", help),
        }
    }
}
