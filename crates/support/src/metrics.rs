//! Labels and helpers for the metrics that each library registers.

use std::sync::atomic::AtomicU64;

use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::{Metric, Registry};

/// A gauge of seconds.
pub type SecondsGauge = Gauge<f64, AtomicU64>;

/// A label with a stable reason.
#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
pub struct Reason {
    /// The value of the label.
    pub reason: &'static str,
}

/// Creates and registers a metric.
pub fn register<M: Metric + Clone + Default>(
    registry: &mut Registry,
    name: &str,
    help: &'static str,
) -> M {
    let metric = M::default();
    registry.register(name, help, metric.clone());
    metric
}

/// Counts one of `family` under `reason`.
pub fn count_reason(family: &Family<Reason, Counter>, reason: &'static str) {
    family.get_or_create(&Reason { reason }).inc();
}
