//! The size of the trash, and what it could not keep.

use pbx_support::metrics::{Reason, register};
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;

#[derive(Clone, Debug, Default)]
pub struct TrashMetrics {
    pub(super) files: Gauge,
    pub(super) keys: Gauge,
    pub(super) bytes: Gauge,
    pub dropped: Family<Reason, Counter>,
}

impl TrashMetrics {
    pub fn new(registry: &mut Registry) -> Self {
        Self {
            files: register(
                registry,
                "trash_files",
                "Deleted files in this node's trash",
            ),
            keys: register(
                registry,
                "trash_keys",
                "Deleted keys of Asterisk's database in this node's trash",
            ),
            bytes: register(registry, "trash_bytes", "Size of this node's trash"),
            dropped: register(
                registry,
                "trash_dropped",
                "Deleted files and keys that the trash did not keep for their time",
            ),
        }
    }
}
