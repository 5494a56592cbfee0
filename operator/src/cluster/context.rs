//! The state that all reconciles of a scope share.

use std::sync::Arc;

use kube::Client;
use tokio::sync::watch;

use super::config_maps::UserConfigMaps;
use super::key_attempts::KeyCreationAttempts;
use super::last_seats::LastSeats;
use crate::cache::Caches;
use crate::cluster_key::ClusterKey;
use crate::concurrency::Permits;
use crate::metrics::Metrics;
use crate::observe::Observers;
use crate::settings::Settings;

pub struct Context {
    pub client: Client,
    pub settings: Arc<Settings>,
    pub metrics: Metrics,
    pub permits: Permits,
    pub caches: Arc<Caches>,
    /// How many watches are yet to deliver their first list. No reconcile begins before that, and so no observer acts on an empty cache.
    pub unlisted_kinds: watch::Sender<usize>,
    pub config_maps: UserConfigMaps,
    pub observers: Arc<Observers>,
    /// Which heartbeat keys were created.
    pub key_attempts: KeyCreationAttempts,
    /// The last seen seats of each witness Lease, used to recreate a lost Lease.
    pub last_seats: LastSeats,
}

impl Context {
    /// Drops what is remembered of a cluster that is gone.
    pub fn forget_cluster(&self, key: &ClusterKey, uid: &str) {
        self.config_maps.forget(key);
        self.key_attempts.forget(uid);
        self.last_seats.forget(uid);
    }
}
