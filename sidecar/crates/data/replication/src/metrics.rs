//! The size and the lag of each kind of replicated data.

use pbx_support::metrics::{SecondsGauge, register};
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;

use crate::trash::TrashMetrics;

/// The metrics of all replication. Cheap to clone.
#[derive(Clone, Debug)]
pub struct ReplicationMetrics {
    pub(crate) registrations: KindMetrics,
    pub(crate) astdb: KindMetrics,
    pub(crate) voicemail: KindMetrics,
    pub(crate) files: KindMetrics,
    /// Bytes of contents that were sent to peers.
    pub(crate) files_sent_bytes: Counter,
    /// The size of the trash, and what it could not keep.
    pub trash: TrashMetrics,
}

impl ReplicationMetrics {
    /// Registers the metrics.
    pub fn new(metrics_registry: &mut Registry) -> Self {
        Self {
            registrations: KindMetrics {
                count: register(
                    metrics_registry,
                    "phones",
                    "Registrations of phones that this node knows",
                ),
                lag: register(
                    metrics_registry,
                    "phones_lag_seconds",
                    "How long a registration has waited to reach another node, or this node's Asterisk",
                ),
            },
            astdb: KindMetrics {
                count: register(
                    metrics_registry,
                    "astdb_keys",
                    "Keys of Asterisk's database that this node knows",
                ),
                lag: register(
                    metrics_registry,
                    "astdb_lag_seconds",
                    "How long a key has waited to reach another node, or this node's Asterisk",
                ),
            },
            voicemail: KindMetrics {
                count: register(
                    metrics_registry,
                    "voicemail_messages",
                    "Messages of voicemail on this node's disk",
                ),
                lag: register(
                    metrics_registry,
                    "voicemail_lag_seconds",
                    "Age of a change of a mailbox that a connected node lacks; on a standby, that its own disk lacks",
                ),
            },
            files: KindMetrics {
                count: register(
                    metrics_registry,
                    "files",
                    "Recordings and other copied files on this node's disk",
                ),
                lag: register(
                    metrics_registry,
                    "files_lag_seconds",
                    "Age of a change of a file that a connected node lacks; on a standby, that its own disk lacks",
                ),
            },
            files_sent_bytes: register(
                metrics_registry,
                "files_sent_bytes",
                "Bytes of files sent, to all nodes together",
            ),
            trash: TrashMetrics::new(metrics_registry),
        }
    }

    /// How many items of each kind this node has, by the names of the status.
    pub fn counts(&self) -> [(&'static str, i64); 4] {
        [
            ("registrations", self.registrations.count.get()),
            ("astdb", self.astdb.count.get()),
            ("voicemail", self.voicemail.count.get()),
            ("files", self.files.count.get()),
        ]
    }

    /// The contacts of phones that this node knows.
    pub fn registration_count(&self) -> i64 {
        self.registrations.count.get()
    }
}

/// The metrics of one kind of data.
#[derive(Clone, Debug)]
pub(crate) struct KindMetrics {
    /// Entries that this node knows.
    pub count: Gauge,
    /// How long a change has waited for a peer or for this node's own store.
    pub lag: SecondsGauge,
}
