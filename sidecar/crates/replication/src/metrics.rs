//! The size and the lag of each kind of replicated data.

use pbx_support::metrics::{SecondsGauge, register};
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;

use crate::trash::TrashMetrics;

/// The metrics of all replication. Cheap to clone.
#[derive(Clone, Debug)]
pub struct ReplicationMetrics {
    pub(crate) registrations: KeyValueMetrics,
    pub(crate) astdb: KeyValueMetrics,
    pub(crate) voicemail: VoicemailMetrics,
    pub(crate) files: FilesMetrics,
    pub(crate) trash: TrashMetrics,
}

impl ReplicationMetrics {
    /// Registers the metrics.
    pub fn new(metrics_registry: &mut Registry) -> Self {
        Self {
            registrations: KeyValueMetrics {
                count: register(
                    metrics_registry,
                    "phones",
                    "Registrations of phones that this node knows",
                ),
                lag: register(
                    metrics_registry,
                    "phones_lag_seconds",
                    "For how long a registration has waited for a peer, or for this node's Asterisk",
                ),
            },
            astdb: KeyValueMetrics {
                count: register(
                    metrics_registry,
                    "astdb_keys",
                    "Keys of Asterisk's database that this node knows",
                ),
                lag: register(
                    metrics_registry,
                    "astdb_lag_seconds",
                    "For how long a key has waited for a peer, or for this node's Asterisk",
                ),
            },
            voicemail: VoicemailMetrics::new(metrics_registry),
            files: FilesMetrics::new(metrics_registry),
            trash: TrashMetrics::new(metrics_registry),
        }
    }
}

/// The metrics of registrations, or of AstDB's keys.
#[derive(Clone, Debug)]
pub(crate) struct KeyValueMetrics {
    /// Entries that this node knows.
    pub count: Gauge,
    /// How long a change has waited for a peer or for this node's Asterisk.
    pub lag: SecondsGauge,
}

#[derive(Clone, Debug)]
pub(crate) struct VoicemailMetrics {
    /// Messages on this node's disk.
    pub messages: Gauge,
    /// For how long a connected peer has lacked something.
    pub lag: SecondsGauge,
}

impl VoicemailMetrics {
    fn new(metrics_registry: &mut Registry) -> Self {
        Self {
            messages: register(
                metrics_registry,
                "voicemail_messages",
                "Messages of voicemail on this node's disk",
            ),
            lag: register(
                metrics_registry,
                "voicemail_lag_seconds",
                "For how long a peer has lacked a change of a mailbox",
            ),
        }
    }

    pub fn set_messages(&self, count: usize) {
        self.messages.set(i64::try_from(count).unwrap_or(i64::MAX));
    }
}

/// The metrics of recordings and other files.
#[derive(Clone, Debug)]
pub(crate) struct FilesMetrics {
    /// Files on this node's disk.
    pub count: Gauge,
    /// For how long a peer has lacked something.
    pub lag: SecondsGauge,
    /// Bytes of contents that were sent to peers.
    pub sent: Counter,
}

impl FilesMetrics {
    fn new(metrics_registry: &mut Registry) -> Self {
        Self {
            count: register(
                metrics_registry,
                "files",
                "Recordings and other copied files on this node's disk",
            ),
            lag: register(
                metrics_registry,
                "files_lag_seconds",
                "For how long a peer has lacked a change of a copied file",
            ),
            sent: register(
                metrics_registry,
                "files_sent_bytes",
                "Bytes of copied files that were sent to peers, as they were sent",
            ),
        }
    }

    pub fn set_count(&self, count: usize) {
        self.count.set(i64::try_from(count).unwrap_or(i64::MAX));
    }
}
