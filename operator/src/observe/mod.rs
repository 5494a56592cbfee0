//! The live side: one observer per cluster follows its sidecars and writes its status, labels its pods, rolls them, and
//! keeps the seat map in the status. It waits for no reconcile.
//!
//! - `active`: which node is active; [`network_paths`]: which paths are blocked.
//! - [`status`], [`conditions`], [`placement`], `machine_move`, `readiness`, `key_rotation`, [`rollout`], [`cluster_events`]: what follows from the [facts](crate::facts) (all pure).
//! - [`data`]: which pods have the data, and so must stay; `backups`: what the sidecars report of theirs.
//! - [`seats`]: the seat map of the witness Lease.
//! - [`pod_refusal`]: why Kubernetes does not create a pod; [`missing_pods`]: the pod that the operator creates instead.
//! - [`report_stream`]: the report stream of one sidecar; `http_stream`: its HTTP.
//! - `restart`: what a new operator waits for before it writes.
//! - [`observer`]: the loop of one cluster; [`write`], [`status_patch`]: its calls to the API.
//!
//! Here: which clusters have an observer, and what wakes it.

mod active;
mod backups;
pub mod cluster_events;
pub mod conditions;
mod context;
pub mod data;
mod http_stream;
mod key_rotation;
mod machine_move;
pub mod missing_pods;
pub mod missing_secrets;
pub mod network_paths;
pub mod observer;
pub mod placement;
pub mod pod_refusal;
mod readiness;
#[cfg(test)]
mod reason_tests;
pub mod report_stream;
mod restart;
pub mod rollout;
pub mod seats;
pub mod status;
pub mod status_patch;
pub mod write;

use std::collections::{HashMap, HashSet};
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};

use kube::ResourceExt;
use pbx_crds::PbxCluster;
use tokio::task::JoinHandle;

use self::context::Mailbox;
pub use self::context::{ObserverContext, Stores};
use self::observer::Observer;
use crate::cache::lock;
use crate::cluster_key::ClusterKey;
use crate::facts::ObjectsState;

/// The observers of all clusters.
pub struct Observers {
    context: ObserverContext,
    running: Mutex<HashMap<ClusterKey, Running>>,
}

struct Running {
    uid: Option<String>,
    mailbox: Arc<Mailbox>,
    task: JoinHandle<()>,
}

impl Drop for Running {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl Observers {
    /// Those of all scopes of this operator.
    pub fn all_clusters(&self) -> Vec<Arc<PbxCluster>> {
        self.context.upgrades.clusters()
    }

    pub fn new(context: ObserverContext) -> Self {
        Self {
            context,
            running: Mutex::default(),
        }
    }

    /// Starts, wakes or stops the observer, as the store has the cluster. Returns the UID of a cluster that has gone.
    pub fn follow(&self, key: &ClusterKey) -> Option<String> {
        let cluster = self.context.stores.clusters.get(&key.object_ref());
        let uid = cluster.as_ref().and_then(|cluster| cluster.uid());
        let mut running = lock(&self.running);
        if let Some(same) = running.get(key).filter(|one| one.uid == uid) {
            same.mailbox.wake.notify_one();
            return None;
        }
        let gone = if cluster.is_some() {
            running.insert(key.clone(), self.start(key, uid))
        } else {
            running.remove(key)
        }?;
        self.context.metrics.forget_cluster(key);
        gone.uid.clone()
    }

    /// Wakes the cluster's observer, if there is one.
    pub fn wake(&self, key: &ClusterKey) {
        if let Some(one) = lock(&self.running).get(key) {
            one.mailbox.wake.notify_one();
        }
    }

    /// kubelet could not mount a Secret into a pod that may be this cluster's.
    pub fn on_failed_mount(&self, key: &ClusterKey, mount: missing_secrets::FailedMount) {
        if let Some(one) = lock(&self.running).get(key) {
            lock(&one.mailbox.failed_mounts).push(mount);
            one.mailbox.wake.notify_one();
        }
    }

    /// All clusters that are in the store or have an observer.
    pub fn keys(&self) -> Vec<ClusterKey> {
        let stored = self.context.stores.clusters.state();
        let mut keys: HashSet<_> = stored.iter().map(|one| ClusterKey::of(one)).collect();
        keys.extend(lock(&self.running).keys().cloned());
        keys.into_iter().collect()
    }

    /// Passes the result of a reconcile to the observer.
    pub fn set_objects(&self, key: &ClusterKey, state: ObjectsState) {
        let running = lock(&self.running);
        let Some(one) = running.get(key) else { return };
        let mut kept = lock(&one.mailbox.state);
        kept.1 = if state.has_failed {
            kept.1.saturating_add(1)
        } else {
            0
        };
        kept.0 = state;
        one.mailbox.wake.notify_one();
    }

    /// Whether this operator leads the cluster, or another one.
    pub fn set_ours(&self, key: &ClusterKey, is_ours: bool) {
        let running = lock(&self.running);
        let Some(one) = running.get(key) else { return };
        let was_ours = one.mailbox.is_ours.load(Ordering::Relaxed);
        if was_ours && !is_ours {
            self.context.metrics.forget_cluster(key);
        }
        if is_ours && !was_ours {
            // Discard the state recorded while another operator led the cluster.
            lock(&one.mailbox.state).0 = ObjectsState::default();
        }
        one.mailbox.is_ours.store(is_ours, Ordering::Relaxed);
        one.mailbox.wake.notify_one();
    }

    /// How many reconciles in a row failed.
    pub fn failures(&self, key: &ClusterKey) -> u32 {
        let running = lock(&self.running);
        running.get(key).map_or(1, |one| lock(&one.mailbox.state).1)
    }

    /// Whether a pod of the cluster has not started yet.
    pub fn has_waiting_pod(&self, key: &ClusterKey) -> bool {
        let pods = self.context.stores.caches.pods(key);
        pods.iter().any(|pod| pod.is_pending)
    }

    fn start(&self, key: &ClusterKey, uid: Option<String>) -> Running {
        let mailbox = Arc::new(Mailbox::default());
        let observer = Observer::new(key.clone(), self.context.clone(), Arc::clone(&mailbox));
        Running {
            uid,
            mailbox,
            task: tokio::spawn(observer.run()),
        }
    }
}
