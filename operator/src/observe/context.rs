//! What an observer is given: the client, the caches, and its mailbox.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};

use kube::Client;
use kube::runtime::reflector::Store;
use pbx_crds::PbxCluster;
use tokio::sync::Notify;

use super::rollout::queue::UpgradeQueue;
use crate::cache::{Caches, lock};
use crate::concurrency::Permits;
use crate::events::EventRecorder;
use crate::facts::ObjectsState;
use crate::metrics::Metrics;

/// The caches that the watches keep up to date.
#[derive(Clone)]
pub struct Stores {
    pub clusters: Store<PbxCluster>,
    /// Their objects and pods.
    pub caches: Arc<Caches>,
}

/// An observer's dependencies.
#[derive(Clone)]
pub struct ObserverContext {
    /// Namespace and Lease of this operator.
    pub operator: String,
    /// By which the sidecars know it.
    pub key: pbx_pinned_tls::Key,
    pub client: Client,
    /// The watches.
    pub stores: Stores,
    pub metrics: Metrics,
    pub announcer: EventRecorder,
    pub permits: Permits,
    pub upgrades: Arc<UpgradeQueue>,
}

/// Carries a reconcile's result to the observer.
#[derive(Debug, Default)]
pub struct Mailbox {
    pub(super) state: Mutex<(ObjectsState, u32)>,
    pub(super) is_ours: AtomicBool,
    pub(super) wake: Notify,
    /// Those that the observer has not taken yet.
    pub(super) failed_mounts: Mutex<Vec<super::missing_secrets::FailedMount>>,
}

impl Mailbox {
    /// The result of the last reconcile.
    pub fn objects(&self) -> ObjectsState {
        lock(&self.state).0.clone()
    }

    /// Whether this operator leads the cluster; false until that is known.
    pub fn is_ours(&self) -> bool {
        self.is_ours.load(Ordering::Relaxed)
    }

    /// Resolves when something may have changed. Wake-ups are coalesced, never lost.
    pub async fn woken(&self) {
        self.wake.notified().await;
    }
}
