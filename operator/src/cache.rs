//! The clusters' objects as the watches last showed them, by kind and name.
//!
//! An object is kept as JSON and parsed for each read, which takes a fraction of the memory of its Rust type. Of a pod, a claim or a Node only the facts are kept.
//! kube's `Store` does neither, and cannot tell this operator's own writes from those of others.
//!
//! Only the watches change what is cached. An object that is absent here may exist: a foreign one has no label, and a new one is yet to arrive.

use std::any::TypeId;
use std::collections::{BTreeMap, HashMap};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use k8s_openapi::api::core::v1::Pod;
use kube::ResourceExt;
use kube::runtime::watcher::Event;
use pbx_crds::names;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::cluster_key::ClusterKey;
use crate::facts::PodFacts;
use crate::facts::claims::{ClaimFacts, Claims};
use crate::facts::machines::MachineFacts;
use crate::observe::seats::departure;

/// An observer copies kubelet's word into the Lease, which may have to wait for an outage of the API server.
const ENDED_POD_MEMORY: Duration = Duration::from_mins(30);

/// The caches of one scope.
#[derive(Default)]
pub struct Caches {
    objects: Mutex<HashMap<TypeId, Cache<Box<str>>>>,
    pods: Mutex<Cache<Option<CachedPod>>>,
    claims: Mutex<Cache<Option<ClaimFacts>>>,
    /// Without the ordinary ones, of which there may be thousands.
    machines: Mutex<Cache<MachineFacts>>,
    /// By UID, when kubelet confirmed a pod's end. The StatefulSet deletes such a pod before any observer has had its turn.
    ended_pods: Mutex<HashMap<String, Instant>>,
}

#[derive(Clone)]
pub struct CachedPod {
    /// The value of its cluster label.
    cluster: String,
    pub is_pending: bool,
    pub facts: PodFacts,
}

impl Caches {
    /// The object as last seen.
    pub fn get<K: DeserializeOwned + 'static>(&self, namespace: &str, name: &str) -> Option<K> {
        let objects = lock(&self.objects);
        let cache = objects.get(&TypeId::of::<K>())?;
        serde_json::from_str(cache.get(&path(namespace, name))?).ok()
    }

    /// Like [`Self::get`], but nothing while the watch is yet to show this operator's last write, or if `owner` is not an owner's UID.
    pub fn get_owned<K>(&self, namespace: &str, name: &str, owner: &str) -> Option<K>
    where
        K: ResourceExt + DeserializeOwned + 'static,
    {
        let is_behind =
            self.with::<K, _>(|cache| cache.own_writes.contains_key(&path(namespace, name)))?;
        let object: K = self.get(namespace, name).filter(|_| !is_behind)?;
        let is_owned = object.owner_references().iter().any(|one| one.uid == owner);
        is_owned.then_some(object)
    }

    /// Announces a write to the object whose resource version is `base` (0: it does not exist). The next later version is taken for that write.
    /// If it is another writer's instead, then ours follows and is taken for another's, so no change goes unnoticed.
    pub fn expect_own_write<K: 'static>(&self, namespace: &str, name: &str, base: u64) {
        self.with::<K, _>(|cache| cache.own_writes.insert(path(namespace, name), base));
    }

    /// The announced write failed, or changed nothing.
    pub fn cancel_own_write<K: 'static>(&self, namespace: &str, name: &str) {
        self.with::<K, _>(|cache| cache.own_writes.remove(&path(namespace, name)));
    }

    /// Returns whether `event` only shows this operator's own write.
    pub fn on_event<K: ResourceExt + Serialize + 'static>(&self, event: &Event<K>) -> bool {
        let to_json = |object: &K| {
            let text = serde_json::to_string(object);
            // A copy of the exact size: shrinking in place would leave a gap behind each.
            Box::from(&*text.expect("an object of the Kubernetes API is JSON"))
        };
        let mut objects = lock(&self.objects);
        let cache = objects.entry(TypeId::of::<K>()).or_default();
        cache.on_event(event, to_json)
    }

    /// Whether kubelet has lately confirmed that no container of this pod runs, or ever will.
    pub fn has_pod_ended(&self, uid: &str) -> bool {
        lock(&self.ended_pods).contains_key(uid)
    }

    pub fn on_pod_event(&self, event: &Event<Pod>) {
        if let Event::Apply(pod) | Event::InitApply(pod) | Event::Delete(pod) = event
            && departure::is_end_confirmed(pod)
        {
            let mut ended = lock(&self.ended_pods);
            ended.retain(|_, at| at.elapsed() < ENDED_POD_MEMORY);
            ended.extend(pod.uid().map(|uid| (uid, Instant::now())));
        }
        lock(&self.pods).on_event(event, |pod| {
            Some(CachedPod {
                cluster: pod.labels().get(names::CLUSTER_LABEL)?.clone(),
                is_pending: is_pending(pod),
                facts: PodFacts::of(pod)?,
            })
        });
    }

    /// The pods that have the cluster's label and the name of a seat.
    pub fn pods(&self, key: &ClusterKey) -> Vec<CachedPod> {
        let pods = lock(&self.pods);
        (0..names::MAX_NODES)
            .filter_map(|seat| pods.get(&path(&key.namespace, &names::pod(&key.name, seat))))
            .flatten()
            .filter(|pod| pod.cluster == key.name)
            .cloned()
            .collect()
    }

    /// Keeps the claims that are named like a node's. They need no label: the user may have made them.
    pub fn on_claim_event<K: ResourceExt>(&self, event: &Event<K>) {
        if let Event::Apply(claim) | Event::InitApply(claim) = event
            && ClusterKey::of_claim(claim).is_none()
        {
            return;
        }
        lock(&self.claims).on_event(event, ClaimFacts::of);
    }

    pub fn claims(&self, key: &ClusterKey) -> Claims {
        let claims = lock(&self.claims);
        let of_seat = |seat| {
            let claim = claims.get(&path(&key.namespace, &names::claim(&key.name, seat)))?;
            Some((names::pod(&key.name, seat), claim.clone()?))
        };
        let all = || (0..names::MAX_NODES).filter_map(of_seat).collect();
        Claims(claims.is_listed.then(all))
    }

    /// Returns whether `event` has changed the facts of a Node. Most events are only its status.
    pub fn on_machine_event<K: ResourceExt>(&self, event: &Event<K>) -> bool {
        let mut machines = lock(&self.machines);
        let (Event::Apply(node) | Event::InitApply(node) | Event::Delete(node)) = event else {
            machines.on_event(event, MachineFacts::of);
            return matches!(event, Event::InitDone);
        };
        let path = path("", &node.name_any());
        let before = machines.entries.remove(&path).map(|(facts, _)| facts);
        if MachineFacts::of(node) != MachineFacts::default() {
            machines.on_event(event, MachineFacts::of);
        }
        machines.get(&path) != before.as_ref()
    }

    /// The machines that are not ordinary, by name.
    pub fn machines(&self) -> BTreeMap<String, MachineFacts> {
        let machines = lock(&self.machines);
        let all = machines.entries.iter();
        all.map(|(path, (facts, _))| (path.trim_start_matches('/').to_owned(), *facts))
            .collect()
    }

    /// `None` if the kind is not watched.
    fn with<K: 'static, T>(&self, access: impl FnOnce(&mut Cache<Box<str>>) -> T) -> Option<T> {
        lock(&self.objects).get_mut(&TypeId::of::<K>()).map(access)
    }
}

/// The objects of one kind, by [`path`].
#[derive(Default)]
struct Cache<V> {
    /// Each with the number of the list during or after which it was last seen.
    entries: HashMap<String, (V, u64)>,
    lists: u64,
    /// A list has been complete.
    is_listed: bool,
    /// The resource version on which each awaited write is based.
    own_writes: HashMap<String, u64>,
}

impl<V> Cache<V> {
    fn get(&self, path: &str) -> Option<&V> {
        self.entries.get(path).map(|(value, _)| value)
    }

    fn on_event<K: ResourceExt>(&mut self, event: &Event<K>, keep: impl Fn(&K) -> V) -> bool {
        let path_of = |one: &K| path(&one.namespace().unwrap_or_default(), &one.name_any());
        match event {
            Event::Init => self.lists += 1,
            Event::Apply(object) | Event::InitApply(object) => {
                let path = path_of(object);
                let base = self.own_writes.get(&path).copied();
                if base.is_some_and(|base| version_of(object) > base) {
                    self.own_writes.remove(&path);
                }
                self.entries.insert(path, (keep(object), self.lists));
                return base.is_some();
            }
            Event::Delete(object) => {
                self.entries.remove(&path_of(object));
                self.own_writes.remove(&path_of(object));
            }
            Event::InitDone => {
                self.entries.retain(|_, (_, list)| *list == self.lists);
                self.own_writes.clear();
                self.is_listed = true;
            }
        }
        false
    }
}

fn path(namespace: &str, name: &str) -> String {
    format!("{namespace}/{name}")
}

/// Whether the pod has not started yet.
pub fn is_pending(pod: &Pod) -> bool {
    let status = pod.status.as_ref();
    status.and_then(|status| status.phase.as_deref()) == Some("Pending")
}

/// Resource versions of one kind increase and may be compared (Kubernetes 1.35). A non-numeric version counts as the oldest.
pub fn version_of(object: &impl ResourceExt) -> u64 {
    let version = object.resource_version();
    version.and_then(|text| text.parse().ok()).unwrap_or(0)
}

/// Ignores poisoning: no code panics while holding the operator's locks, and the value would be consistent even then.
pub fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use k8s_openapi::api::core::v1::Service;

    use super::*;

    fn service(name: &str, version: u64) -> Service {
        let owner = "{apiVersion: v1, kind: PbxCluster, name: office, uid: ours}";
        let yaml = format!(
            "metadata: {{name: {name}, namespace: pbx, resourceVersion: '{version}', ownerReferences: [{owner}]}}"
        );
        serde_yaml::from_str(&yaml).unwrap()
    }

    fn caches() -> Caches {
        let caches = Caches::default();
        caches.on_event(&Event::Apply(service("office", 5)));
        caches
    }

    fn version(caches: &Caches, owner: &str) -> Option<u64> {
        let service = caches.get_owned::<Service>("pbx", "office", owner);
        service.as_ref().map(version_of)
    }

    #[test]
    fn object_of_another_owner_is_not_read_from_the_cache() {
        assert_eq!(version(&caches(), "ours"), Some(5));
        assert_eq!(version(&caches(), "recreated"), None);
    }

    #[test]
    fn own_write_hides_the_cached_object_until_it_arrives_and_the_next_change_is_anothers() {
        let caches = caches();
        caches.expect_own_write::<Service>("pbx", "office", 6);
        assert!(caches.on_event(&Event::Apply(service("office", 6))));
        assert_eq!(version(&caches, "ours"), None, "6 is what was overwritten");
        assert!(caches.on_event(&Event::Apply(service("office", 7))));
        assert_eq!(version(&caches, "ours"), Some(7));
        assert!(!caches.on_event(&Event::Apply(service("office", 8))));
    }

    #[test]
    fn failed_write_does_not_hide_anothers_change() {
        let caches = caches();
        caches.expect_own_write::<Service>("pbx", "office", 5);
        caches.cancel_own_write::<Service>("pbx", "office");
        assert!(!caches.on_event(&Event::Apply(service("office", 6))));
    }

    #[test]
    fn claims_are_known_by_name_and_only_after_a_list() {
        let claim = |name: &str| -> k8s_openapi::api::core::v1::PersistentVolumeClaim {
            let yaml = format!(
                "metadata: {{name: {name}, namespace: pbx, uid: u, creationTimestamp: '2026-01-01T00:00:00Z'}}"
            );
            serde_yaml::from_str(&yaml).unwrap()
        };
        let (caches, own) = (Caches::default(), claim("asterisk-data-my-office-1"));
        let key = ClusterKey::of_claim(&own).unwrap();
        assert_eq!(key.name, "my-office");
        for event in [
            Event::Init,
            Event::InitApply(own),
            Event::InitApply(claim("data-db-0")),
        ] {
            caches.on_claim_event(&event);
            assert_eq!(caches.claims(&key), Claims(None));
        }
        caches.on_claim_event::<Service>(&Event::InitDone);
        assert_eq!(caches.claims(&key).uid("my-office-1").as_deref(), Some("u"));
        assert_eq!(lock(&caches.claims).entries.len(), 1);
    }

    #[test]
    fn object_deleted_while_the_watch_was_down_is_gone_after_the_next_list() {
        let caches = caches();
        let listed = Event::InitApply(service("shop", 9));
        for event in [Event::Init, listed, Event::InitDone] {
            assert_eq!(version(&caches, "ours"), Some(5));
            caches.on_event(&event);
        }
        assert_eq!(version(&caches, "ours"), None);
        assert!(caches.get::<Service>("pbx", "shop").is_some());
    }
}
