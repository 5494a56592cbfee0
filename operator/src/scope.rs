//! One watched scope (a namespace, or all): its watches, its observers and its controller.
//!
//! The watches fill the caches ([`crate::cache`]). An event wakes its cluster's observer and may start a reconcile of that cluster, at a cost that
//! does not depend on the number of clusters. Only a new list, after a watch has lost its place, concerns them all.

use std::any::TypeId;
use std::fmt::Debug;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::sync::Arc;

use futures::stream::{self, BoxStream};
use futures::{Stream, StreamExt as _};
use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::api::coordination::v1::Lease;
use k8s_openapi::api::core::v1::{
    ConfigMap, Node, PersistentVolumeClaim, Pod, Service, ServiceAccount,
};
use k8s_openapi::api::discovery::v1::EndpointSlice;
use k8s_openapi::api::networking::v1::NetworkPolicy;
use k8s_openapi::api::policy::v1::PodDisruptionBudget;
use k8s_openapi::api::rbac::v1::{Role, RoleBinding};
use kube::api::{Api, PartialObjectMeta};
use kube::core::NamespaceResourceScope;
use kube::runtime::controller::{self, Controller};
use kube::runtime::reflector::{self, Store};
use kube::runtime::watcher::{self, Event, watcher};
use kube::runtime::{PredicateConfig, WatchStreamExt as _};
use kube::{Client, Resource, ResourceExt};
use pbx_crds::{PbxCluster, names};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::sync::watch;

use crate::api::WatchRetry;
use crate::cache::{self, Caches};
use crate::cluster;
use crate::cluster::config_maps::UserConfigMaps;
use crate::cluster::context::Context;
use crate::cluster::key_attempts::KeyCreationAttempts;
use crate::cluster::last_seats::LastSeats;
use crate::cluster::ownership::Operator;
use crate::cluster_key::ClusterKey;
use crate::concurrency::{self, Permits};
use crate::events::EventRecorder;
use crate::metrics::Metrics;
use crate::observe::data::removal::Protection;
use crate::observe::missing_secrets::{self, FailedMount};
use crate::observe::rollout::queue::UpgradeQueue;
use crate::observe::{ObserverContext, Observers, Stores};
use crate::settings::Settings;

/// A page of a list is in memory at once, as Rust types: 100 pods take a few MiB.
const PAGE_SIZE: u32 = 100;
/// `kubectl apply` keeps a copy of the whole object here.
const LAST_APPLIED: &str = "kubectl.kubernetes.io/last-applied-configuration";

/// The state that all scopes share.
#[derive(Clone)]
pub struct Shared {
    pub key: pbx_pinned_tls::Key,
    pub client: Client,
    pub settings: Arc<Settings>,
    pub metrics: Metrics,
    pub announcer: EventRecorder,
    pub permits: Permits,
    pub upgrades: Arc<UpgradeQueue>,
}

/// The clusters to reconcile, as one watch finds them.
type Triggers = BoxStream<'static, ClusterKey>;

/// Works on the clusters in `namespace` (`None`: all), for ever.
pub async fn run(shared: Shared, namespace: Option<String>) {
    let (clusters, cluster_writer) = reflector::store();
    let caches = Arc::new(Caches::default());
    let observers = Arc::new(Observers::new(ObserverContext {
        operator: Operator::own(&shared.settings).annotation_value(),
        key: shared.key.clone(),
        client: shared.client.clone(),
        stores: Stores {
            clusters: clusters.clone(),
            caches: Arc::clone(&caches),
        },
        metrics: shared.metrics.clone(),
        announcer: shared.announcer.clone(),
        permits: shared.permits.clone(),
        upgrades: Arc::clone(&shared.upgrades),
    }));
    let scope = Scope {
        namespace,
        clusters: clusters.clone(),
        context: Arc::new(Context {
            client: shared.client,
            settings: shared.settings,
            metrics: shared.metrics,
            permits: shared.permits,
            caches,
            unlisted_kinds: watch::Sender::new(0),
            config_maps: UserConfigMaps::default(),
            observers,
            key_attempts: KeyCreationAttempts::default(),
            last_seats: LastSeats::default(),
        }),
    };
    let triggers = stream::select_all([
        scope.pods(),
        scope.leases(),
        scope.claims(),
        scope.machines(),
        scope.user_config_maps(),
        scope.read_back::<NetworkPolicy>(),
        scope.owned::<StatefulSet>(),
        scope.owned::<EndpointSlice>(),
        scope.read_back::<Service>(),
        scope.owned::<ServiceAccount>(),
        scope.owned::<ConfigMap>(),
        scope.owned::<PodDisruptionBudget>(),
        scope.owned::<Role>(),
        scope.owned::<RoleBinding>(),
    ]);
    let mut unlisted_kinds = scope.context.unlisted_kinds.subscribe();
    let listed = clusters.clone();
    let failed_mounts = scope.failed_mounts();
    tokio::spawn(async move {
        drop(unlisted_kinds.wait_for(|count| *count == 0).await);
        shared.upgrades.add_scope(listed);
        failed_mounts.await;
    });
    Controller::for_stream(scope.changed_specs(cluster_writer), clusters)
        .with_config(controller::Config::default().concurrency(concurrency::RECONCILES))
        .reconcile_on(triggers.map(|key| key.object_ref()))
        .run(cluster::reconcile, cluster::on_error, scope.context)
        .for_each(|_| std::future::ready(()))
        .await;
}

struct Scope {
    namespace: Option<String>,
    clusters: Store<PbxCluster>,
    context: Arc<Context>,
}

impl Scope {
    /// Keeps the clusters and an observer for each, and yields those whose spec has changed.
    fn changed_specs(
        &self,
        writer: reflector::store::Writer<PbxCluster>,
    ) -> impl Stream<Item = Result<PbxCluster, watcher::Error>> + Send + use<> {
        let (context, clusters) = (Arc::clone(&self.context), self.clusters.clone());
        self.watch(
            self.api::<PbxCluster>(),
            watcher::Config::default().page_size(PAGE_SIZE),
        )
        .map(|event| {
            Ok(event.modify(|cluster| drop(cluster.annotations_mut().remove(LAST_APPLIED))))
        })
        .reflect(writer)
        .inspect(move |event| {
            let keys = match event {
                Ok(Event::Apply(one) | Event::Delete(one)) => vec![ClusterKey::of(one)],
                Ok(Event::InitDone) => context.observers.keys(),
                _ => Vec::new(),
            };
            for key in keys {
                if let Some(uid) = context.observers.follow(&key) {
                    context.forget_cluster(&key, &uid);
                }
            }
        })
        // A listed cluster reaches the store only with the last page, and an earlier reconcile would not find it.
        .flat_map(move |event| {
            let changed = match event {
                Ok(Event::Apply(one)) => vec![Arc::new(one)],
                Ok(Event::InitDone) => clusters.state(),
                _ => Vec::new(),
            };
            stream::iter(changed).map(|one| Ok(Arc::unwrap_or_clone(one)))
        })
        .predicate_filter(reconciled_fields, PredicateConfig::default())
    }

    /// A kind that reconciles write. A change by anybody else starts a reconcile.
    fn owned<K: Watched + Serialize>(&self) -> Triggers {
        self.triggers::<K>(labelled(), |context, event| {
            let is_own_write = context.caches.on_event(event);
            wake(context, event, !is_own_write)
        })
    }

    /// The operator's own write starts a reconcile too: it gives a Service its address, and the spec may have dropped a policy while the cache did not have it yet.
    fn read_back<K: Watched + Serialize>(&self) -> Triggers {
        self.triggers::<K>(labelled(), |context, event| {
            context.caches.on_event(event);
            wake(context, event, true)
        })
    }

    /// A pod that does not start may lack the heartbeat key. After a hibernating cluster's last pod, its slice is emptied.
    fn pods(&self) -> Triggers {
        self.triggers::<Pod>(labelled(), |context, event| {
            context.caches.on_pod_event(event);
            let is_pending = matches!(event, Event::Apply(pod) if cache::is_pending(pod));
            wake(
                context,
                event,
                is_pending || matches!(event, Event::Delete(_)),
            )
        })
    }

    /// The content of a Lease is the sidecars', so only its loss starts a reconcile.
    fn leases(&self) -> Triggers {
        let clusters = self.clusters.clone();
        self.triggers::<Lease>(labelled(), move |context, event| {
            context.caches.on_event(event);
            if let Event::Apply(lease) | Event::InitApply(lease) | Event::Delete(lease) = event {
                context.last_seats.record(lease);
            }
            if let Event::Delete(lease) = event
                && *context.unlisted_kinds.borrow() == 0
            {
                let key = ClusterKey::of_labelled(lease);
                let present = key.and_then(|key| clusters.get(&key.object_ref())?.uid());
                let owners = lease.owner_references().iter();
                for gone in owners.filter(|owner| Some(&owner.uid) != present.as_ref()) {
                    context.last_seats.forget(&gone.uid);
                }
            }
            wake(context, event, matches!(event, Event::Delete(_)))
        })
    }

    /// A claim that the user has made has no label of ours, so the metadata of all is watched. A reconcile reads the rest, such as the capacity.
    fn claims(&self) -> Triggers {
        let all = watcher::Config::default().page_size(PAGE_SIZE);
        self.triggers::<PartialObjectMeta<PersistentVolumeClaim>>(all, |context, event| {
            context.caches.on_claim_event(event);
            let (Event::Apply(claim) | Event::Delete(claim)) = event else {
                return Vec::new();
            };
            let key = ClusterKey::of_claim(claim).inspect(|key| context.observers.wake(key));
            key.into_iter().collect()
        })
    }

    /// Labels and deletions of Nodes concern only the observers, and are rare enough to wake all of them.
    fn machines(&self) -> Triggers {
        let context = Arc::clone(&self.context);
        let api = Api::<PartialObjectMeta<Node>>::all(context.client.clone());
        let events = self.watch(api, watcher::Config::default().page_size(PAGE_SIZE));
        let no_reconciles = events.filter_map(move |event| {
            if context.caches.on_machine_event(&event) {
                for key in context.observers.keys() {
                    context.observers.wake(&key);
                }
            }
            std::future::ready(None)
        });
        no_reconciles.boxed()
    }

    /// The user's ConfigMaps have no label of ours, so the metadata of all is watched, and none is kept.
    fn user_config_maps(&self) -> Triggers {
        let all = watcher::Config::default().page_size(PAGE_SIZE);
        self.triggers::<PartialObjectMeta<ConfigMap>>(all, |context, event| match event {
            Event::Apply(map) | Event::Delete(map) => {
                let namespace = map.namespace().unwrap_or_default();
                context.config_maps.on_change(namespace, map.name_any())
            }
            Event::InitDone => {
                context.config_maps.clear();
                Vec::new()
            }
            Event::Init | Event::InitApply(_) => Vec::new(),
        })
    }

    /// Tells the observers of Secrets that kubelet misses. To be run once clusters and pods are listed, since an Event of an unknown pod is dropped.
    fn failed_mounts(&self) -> impl Future<Output = ()> + Send + use<> {
        let observers = Arc::clone(&self.context.observers);
        let config = watcher::Config::default()
            .page_size(PAGE_SIZE)
            .fields(missing_secrets::EVENTS);
        let events = watcher(self.api(), config).backoff(WatchRetry::default());
        events.applied_objects().for_each(move |event| {
            if let Some((key, mount)) = event.ok().as_ref().and_then(FailedMount::of) {
                observers.on_failed_mount(&key, mount);
            }
            std::future::ready(())
        })
    }

    fn api<K: Watched>(&self) -> Api<K> {
        let client = self.context.client.clone();
        match &self.namespace {
            Some(namespace) => Api::namespaced(client, namespace),
            None => Api::all(client),
        }
    }

    /// Yields the clusters that `on_event` names, and after each list all: anything may have changed while the watch was down.
    fn triggers<K: Watched>(
        &self,
        config: watcher::Config,
        on_event: impl Fn(&Context, &Event<K>) -> Vec<ClusterKey> + Send + 'static,
    ) -> Triggers {
        let context = Arc::clone(&self.context);
        self.watch(self.api::<K>(), config)
            .flat_map(move |event| {
                let mut keys = on_event(&context, &event);
                if matches!(event, Event::InitDone) {
                    keys = context.observers.keys();
                    for key in &keys {
                        context.observers.wake(key);
                    }
                }
                stream::iter(keys)
            })
            .boxed()
    }

    /// The events of one kind; it counts as unlisted until its first list is complete. A kind that observers can do without is not awaited if
    /// the operator may not list it, as with an older chart: its objects are then read one by one.
    ///
    /// Errors are hidden from the controller, which would pause all its watches for up to 30 s per error: an outage that failed a dozen watches was
    /// seen to stop it for minutes. Each watch has its own backoff instead.
    fn watch<K: Resource + Clone + Debug + DeserializeOwned + Send + 'static>(
        &self,
        api: Api<K>,
        config: watcher::Config,
    ) -> impl Stream<Item = Event<K>> + Send + use<K> {
        let unlisted = self.context.unlisted_kinds.clone();
        unlisted.send_modify(|count| *count += 1);
        let mut is_listed = false;
        let is_optional = [
            TypeId::of::<PbxCluster>(),
            TypeId::of::<Pod>(),
            TypeId::of::<StatefulSet>(),
            TypeId::of::<Lease>(),
            TypeId::of::<EndpointSlice>(),
        ]
        .iter()
        .all(|observed| *observed != TypeId::of::<K>());
        watcher(api, config)
            .backoff(WatchRetry::default())
            .modify(|object| object.meta_mut().managed_fields = None)
            .filter_map(move |event| {
                let is_forbidden = matches!(&event, Err(watcher::Error::InitialListFailed(kube::Error::Api(status))) if status.is_forbidden());
                if !is_listed && (matches!(event, Ok(Event::InitDone)) || is_optional && is_forbidden) {
                    is_listed = true;
                    unlisted.send_modify(|count| *count -= 1);
                }
                std::future::ready(event.ok())
            })
    }
}

/// A namespaced kind that can be watched.
trait Watched:
    Resource<Scope = NamespaceResourceScope, DynamicType = ()>
    + Clone
    + Debug
    + DeserializeOwned
    + Send
    + 'static
{
}

impl<K> Watched for K where
    K: Resource<Scope = NamespaceResourceScope, DynamicType = ()>
        + Clone
        + Debug
        + DeserializeOwned
        + Send
        + 'static
{
}

/// Wakes the observer of the cluster whose object has changed. Returns that cluster if it `needs_reconcile`.
fn wake<K: Watched>(context: &Context, event: &Event<K>, needs_reconcile: bool) -> Vec<ClusterKey> {
    let (Event::Apply(object) | Event::Delete(object)) = event else {
        return Vec::new();
    };
    let key = ClusterKey::of_labelled(object).inspect(|key| context.observers.wake(key));
    key.filter(|_| needs_reconcile).into_iter().collect()
}

fn labelled() -> watcher::Config {
    let config = watcher::Config::default().page_size(PAGE_SIZE);
    config.labels(names::CLUSTER_LABEL)
}

/// A change of the spec, or another cluster of the same name; of the status only what protects the data.
#[allow(
    clippy::unnecessary_wraps,
    reason = "a predicate of kube may have none"
)]
fn reconciled_fields(cluster: &PbxCluster) -> Option<u64> {
    let mut hasher = DefaultHasher::new();
    cluster.uid().hash(&mut hasher);
    cluster.metadata.generation.hash(&mut hasher);
    Protection::of(cluster).hash(&mut hasher);
    Some(hasher.finish())
}
