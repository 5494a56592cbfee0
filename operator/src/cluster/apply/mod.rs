//! Step 4: makes the objects in the API server match the built ones. A steady state makes no write.
//!
//! Objects are read, compared ([`compare`]), and only then applied, server-side, under one field manager. Three are
//! created once and left alone: the heartbeat key ([`heartbeat_key`]), the last good configuration ([`last_good`]) and the witness Lease ([`witness`]).
//! What a backup tool has restored is adopted ([`restore`], [`adoption`]).
//!
//! The cache answers a read only with an object that this cluster owns. Whether an object is missing or foreign is always asked of the API server.
//! A write is conditional on the cached version, and after a conflict everything is read from the API server. So a stale cache can delay a repair
//! until the watch catches up, but cannot cause a wrong write.

mod adoption;
mod claim_metadata;
mod claims;
mod compare;
mod heartbeat_key;
mod last_good;
mod network_policy;
mod previous_timings;
mod restore;
pub mod service;
mod service_removal;
mod stateful_set;
mod template;
mod witness;

use std::fmt::Debug;
use std::time::Duration;

use k8s_openapi::api::core::v1::Service;
use k8s_openapi::api::discovery::v1::EndpointSlice;
use kube::api::{Api, DeleteParams, Patch, PatchParams, PostParams, Preconditions};
use kube::core::NamespaceResourceScope;
use kube::{Resource, ResourceExt};
use pbx_crds::Reason;
use pbx_crds::report::Problem;
use pbx_crds::{PbxCluster, names};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;

use super::build::{Resources, merge_ports};
use super::context::Context;
use super::key_attempts::KEY_RETRY;
use super::validate::{Config, ValidatedCluster};
use crate::cache::version_of;
use crate::cluster_key::ClusterKey;
use crate::facts::hibernation;
use crate::observe::status_patch::StatusError;

/// Uncached passes after a conflict. A sidecar writes the slice once at a failover.
const CONFLICT_RETRIES: u32 = 3;
/// Annotation of the detour Lease: the release that has created the cluster's Secrets. The operator may not read them, and would otherwise try to
/// create them after each of its starts.
const SECRETS_ANNOTATION: &str = "pbxha.dev/secrets-created-by";

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Applied {
    /// A problem of the cluster that needs an administrator.
    pub problem: Option<Problem>,
    /// A claim that has less than it asks for.
    pub growth: Option<Problem>,
    /// Hash of the user's ConfigMap, where there is one.
    pub user_hash: Option<String>,
    /// Reconcile again after this delay.
    pub retry_after: Option<Duration>,
}

/// Why an object could not be applied.
#[derive(Debug, thiserror::Error)]
pub enum ApplyError {
    #[error("cannot read {kind} {name}")]
    Get {
        /// Its kind.
        kind: String,
        /// Its name.
        name: String,
        /// The API server's error.
        source: kube::Error,
    },
    #[error("cannot write {kind} {name}")]
    Write {
        /// Its kind.
        kind: String,
        /// Its name.
        name: String,
        /// The API server's error.
        source: kube::Error,
    },
    #[error("cannot write the status of PbxCluster {name}")]
    Status {
        /// Its name.
        name: String,
        /// The cause.
        source: StatusError,
    },
    #[error(
        "{kind} {name} exists already and does not belong to this cluster: rename or delete it, or give the cluster another name"
    )]
    NotOurs {
        /// Its kind.
        kind: String,
        /// Its name.
        name: String,
    },
    #[error(
        "StatefulSet {name} is deleted, and still there: kube-controller-manager has to take it away"
    )]
    NotGone {
        /// Its name.
        name: String,
    },
    #[error("the system gives no random bytes for the heartbeat key")]
    Random,
}

impl ApplyError {
    /// Whether another writer changed the object after it was read.
    fn is_conflict(&self) -> bool {
        self.code() == Some(409)
    }

    /// The HTTP status of a refused write.
    fn code(&self) -> Option<u16> {
        match self {
            Self::Write {
                source: kube::Error::Api(status),
                ..
            } => Some(status.code),
            _ => None,
        }
    }

    /// A stable reason.
    pub fn reason(&self) -> Reason {
        match self {
            Self::Get { .. } => Reason::ObjectUnreadable,
            Self::Write { .. } | Self::Status { .. } | Self::NotGone { .. } => {
                Reason::ObjectNotWritten
            }
            Self::NotOurs { .. } => Reason::NameTaken,
            Self::Random => Reason::NoRandom,
        }
    }
}

/// Applies all objects.
pub async fn apply(
    context: &Context,
    resource: &PbxCluster,
    cluster: &ValidatedCluster,
    mut resources: Resources,
) -> Result<Applied, ApplyError> {
    let annotations = resources.detour.annotations_mut();
    annotations.insert(SECRETS_ANNOTATION.into(), env!("CARGO_PKG_VERSION").into());
    let mut objects = Objects {
        context,
        cluster,
        reads_cache: true,
    };
    let mut retries = 0..CONFLICT_RETRIES;
    loop {
        match Box::pin(apply_in_order(&objects, resource, &resources)).await {
            Err(error) if error.is_conflict() && retries.next().is_some() => {
                objects.reads_cache = false;
            }
            result => return result,
        }
    }
}

/// One pass, in dependency order.
async fn apply_in_order(
    objects: &Objects<'_>,
    resource: &PbxCluster,
    resources: &Resources,
) -> Result<Applied, ApplyError> {
    let (context, cluster) = (objects.context, objects.cluster);
    if let Some(waiting) = Box::pin(objects.restore(resource)).await? {
        return Ok(waiting);
    }
    objects.claim_ownership().await?;
    objects.apply(&resources.service_account).await?;
    objects.apply_role(resources).await?;
    objects.apply(&resources.role_binding).await?;
    objects.apply_sidecar_config(resources).await?;
    let mut service_problem = None;
    if let Some(traffic) = &resources.traffic {
        service_problem = objects.apply_service(&traffic.service).await?;
        objects.apply_slice(&traffic.endpoint_slice).await?;
    }
    objects.apply(&resources.disruption_budget).await?;
    let policy = resources.network_policy.as_ref();
    objects.apply_network_policy(policy).await?;
    let is_waiting = context.observers.has_waiting_pod(&ClusterKey {
        namespace: cluster.namespace.clone(),
        name: cluster.name.clone(),
    });
    if is_waiting || !objects.is_cached_as_applied(&resources.detour) {
        objects.ensure_key(is_waiting).await?;
    }
    objects.apply_last_good(&resources.last_good).await?;
    objects.ensure_lease().await?;
    objects.apply(&resources.detour).await?;
    let mut claims = stateful_set::ClaimFindings::default();
    if let Some(pods) = &resources.stateful_set {
        claims = Box::pin(objects.apply_stateful_set(resource, pods, &resources.claims)).await?;
        if resources.traffic.is_none() && claims.problem.is_none() {
            objects.remove_unused_service().await?;
        }
    }
    // Last, since a quota may refuse it, and phones do without it.
    if let Some(clients) = &resources.clients {
        objects.apply(clients).await?;
    }
    let problem = missing_config_map(cluster)
        .or(service_problem)
        .or(claims.problem);
    let refused_retry = (problem.is_some() || claims.growth.is_some()).then_some(REFUSED_RETRY);
    Ok(Applied {
        problem: problem.or_else(|| {
            hibernation::refusal(resource, cluster.storage.is_some(), cluster.is_hibernated)
        }),
        growth: claims.growth,
        user_hash: user_hash(cluster),
        retry_after: is_waiting.then_some(KEY_RETRY).or(refused_retry),
    })
}

fn user_hash(cluster: &ValidatedCluster) -> Option<String> {
    match &cluster.config {
        Config::Present { hash } if !hash.is_empty() => Some(hash.clone()),
        Config::Present { .. } | Config::Missing(_) => None,
    }
}

/// Retry interval after a refusal that may be temporary: a Service whose port or address is taken, or a claim over quota. Also for
/// a missing ConfigMap and a growing claim, which an operator with fewer rights cannot watch.
const REFUSED_RETRY: Duration = Duration::from_mins(1);

fn missing_config_map(cluster: &ValidatedCluster) -> Option<Problem> {
    let Config::Missing(missing) = &cluster.config else {
        return None;
    };
    Some(Problem {
        reason: missing.reason(),
        message: missing.to_string(),
    })
}

/// The objects of one cluster.
struct Objects<'a> {
    context: &'a Context,
    cluster: &'a ValidatedCluster,
    /// False after a conflict.
    reads_cache: bool,
}

impl Objects<'_> {
    fn api<K>(&self) -> Api<K>
    where
        K: Resource<Scope = NamespaceResourceScope, DynamicType = ()>,
    {
        Api::namespaced(self.context.client.clone(), &self.cluster.namespace)
    }

    /// Applies `desired` unless the live object already matches.
    async fn apply<K>(&self, desired: &K) -> Result<(), ApplyError>
    where
        K: Object,
    {
        let live = self.get::<K>(&desired.name_any()).await?;
        let body = to_json(desired);
        self.apply_if_changed(live.as_ref(), desired, body).await
    }

    /// A refused Service does not block the other objects: the pods do not need it.
    async fn apply_service(&self, desired: &Service) -> Result<Option<Problem>, ApplyError> {
        let live = self.get::<Service>(&desired.name_any()).await?;
        let mut desired = desired.clone();
        let immutable_problem = live
            .as_ref()
            .and_then(|live| service::keep_immutable_fields(&mut desired, live));
        let body = to_json(&desired);
        match self.apply_if_changed(live.as_ref(), &desired, body).await {
            Ok(()) => Ok(immutable_problem.or_else(|| {
                service::pending_address(&desired, live.as_ref(), self.cluster.announced_address)
            })),
            Err(error) => service::refusal(&error).map(Some).ok_or(error),
        }
    }

    /// The slice's endpoints are required at creation; afterwards they belong to the sidecars, as do its port numbers. A sidecar may write them
    /// between our read and our write, so the write is always conditional.
    async fn apply_slice(&self, desired: &EndpointSlice) -> Result<(), ApplyError> {
        let live = match self.get(&desired.name_any()).await? {
            Some(live) => live,
            None => self.create(desired).await?,
        };
        let live = self.empty_if_stopped(live).await?;
        let body = slice_body(desired, &live);
        self.apply_hashed(Some(&live), desired, body).await
    }

    /// The address of a hibernated cluster's last active may become any other pod's.
    async fn empty_if_stopped(&self, live: EndpointSlice) -> Result<EndpointSlice, ApplyError> {
        let (namespace, name) = (self.cluster.namespace.clone(), self.cluster.name.clone());
        let has_pods = || {
            !self
                .context
                .caches
                .pods(&ClusterKey { namespace, name })
                .is_empty()
        };
        if !self.cluster.is_hibernated || live.endpoints.is_empty() || has_pods() {
            return Ok(live);
        }
        self.adopt(&live, serde_json::json!({"endpoints": []}))
            .await
    }

    fn is_cached_as_applied<K: Object>(&self, desired: &K) -> bool {
        let body = compare::with_hash(to_json(desired));
        let cached = self.cached::<K>(&desired.name_any());
        cached.is_some_and(|cached| compare::is_applied(&body, &to_json(&cached)))
    }

    async fn apply_if_changed<K: Object>(
        &self,
        live: Option<&K>,
        desired: &K,
        body: Value,
    ) -> Result<(), ApplyError> {
        let body = compare::with_hash(body);
        self.apply_hashed(live, desired, body).await
    }

    async fn apply_hashed<K: Object>(
        &self,
        live: Option<&K>,
        desired: &K,
        mut body: Value,
    ) -> Result<(), ApplyError> {
        let owned = match live {
            Some(live) => Some(self.owned(live).await?),
            None => None,
        };
        let live = owned.as_deref();
        if let Some(live) = live {
            if compare::is_applied(&body, &to_json(live)) {
                return Ok(());
            }
            if self.reads_cache {
                // With a UID the API server does not create a deleted object again.
                body["metadata"]["uid"] = to_json(&live.uid());
                body["metadata"]["resourceVersion"] = to_json(&live.resource_version());
            }
        }
        let (api, name) = (self.api::<K>(), desired.name_any());
        let params = PatchParams::apply(names::OPERATOR_MANAGER).force();
        let patch = Patch::Apply(&body);
        let call = api.patch(&name, &params, &patch);
        self.write(&name, live, call).await?;
        tracing::info!(kind = %K::kind(&()), name, namespace = %self.cluster.namespace, "applied");
        Ok(())
    }

    /// Makes a call that replaces `live`, such that its watch event starts no reconcile.
    async fn write<K: Object>(
        &self,
        name: &str,
        live: Option<&K>,
        call: impl Future<Output = kube::Result<K>>,
    ) -> Result<K, ApplyError> {
        let (caches, namespace) = (&self.context.caches, &self.cluster.namespace);
        let base = live.map_or(0, version_of);
        caches.expect_own_write::<K>(namespace, name, base);
        let written = call.await;
        if !written.as_ref().is_ok_and(|new| version_of(new) > base) {
            caches.cancel_own_write::<K>(namespace, name);
        }
        written.map_err(|source| ApplyError::Write {
            kind: K::kind(&()).into_owned(),
            name: name.into(),
            source,
        })
    }

    /// The object, if the cache has it as this cluster's. Claims, Secrets, pods and the cluster itself are never found here.
    fn cached<K: Object>(&self, name: &str) -> Option<K> {
        let cluster = self.cluster;
        let caches = &self.context.caches;
        caches.get_owned(&cluster.namespace, name, &cluster.uid)
    }

    /// The object from the cache, or else from the API server.
    async fn get<K: Object>(&self, name: &str) -> Result<Option<K>, ApplyError> {
        if self.reads_cache
            && let Some(cached) = self.cached(name)
        {
            return Ok(Some(cached));
        }
        self.api::<K>()
            .get_opt(name)
            .await
            .map_err(|source| ApplyError::Get {
                kind: K::kind(&()).into_owned(),
                name: name.into(),
                source,
            })
    }

    async fn create<K: Object>(&self, object: &K) -> Result<K, ApplyError> {
        let params = PostParams {
            field_manager: Some(names::OPERATOR_MANAGER.into()),
            dry_run: false,
        };
        let (api, name) = (self.api::<K>(), object.name_any());
        self.write(&name, None, api.create(&params, object)).await
    }

    /// Deletes the object with this UID. Succeeds if it is already gone.
    async fn delete<K: Object>(&self, live: &K) -> Result<(), ApplyError> {
        let params = DeleteParams {
            preconditions: Some(Preconditions {
                uid: live.uid(),
                resource_version: None,
            }),
            ..DeleteParams::default()
        };
        self.delete_with_params(live, &params).await
    }

    async fn delete_with_params<K: Object>(
        &self,
        live: &K,
        params: &DeleteParams,
    ) -> Result<(), ApplyError> {
        let name = live.name_any();
        match self.api::<K>().delete(&name, params).await {
            Err(kube::Error::Api(status)) if status.code == 404 => Ok(()),
            Err(source) => Err(ApplyError::Write {
                kind: K::kind(&()).into_owned(),
                name,
                source,
            }),
            Ok(_) => Ok(()),
        }
    }

    fn check_owner<K: Object>(&self, live: &K) -> Result<(), ApplyError> {
        let owners = live.owner_references();
        if owners.iter().any(|owner| owner.uid == self.cluster.uid) {
            return Ok(());
        }
        Err(ApplyError::NotOurs {
            kind: K::kind(&()).into_owned(),
            name: live.name_any(),
        })
    }
}

/// The patch for the `live` slice, conditional on its resource version. The hash covers the desired ports, even while a live port number is kept.
fn slice_body(desired: &EndpointSlice, live: &EndpointSlice) -> Value {
    let mut body = to_json(desired);
    let fields = body.as_object_mut().expect("a slice is a JSON object");
    fields.remove("endpoints");
    let mut body = compare::with_hash(body);
    body["ports"] = to_json(&merge_ports(desired, live));
    body["metadata"]["resourceVersion"] = to_json(&live.metadata.resource_version);
    body
}

/// A namespaced object of a known kind.
trait Object:
    Resource<Scope = NamespaceResourceScope, DynamicType = ()>
    + Clone
    + Debug
    + Serialize
    + DeserializeOwned
    + 'static
{
}

impl<K> Object for K where
    K: Resource<Scope = NamespaceResourceScope, DynamicType = ()>
        + Clone
        + Debug
        + Serialize
        + DeserializeOwned
        + 'static
{
}

fn to_json<K: Serialize>(object: &K) -> Value {
    serde_json::to_value(object).expect("an object of the Kubernetes API is JSON")
}
