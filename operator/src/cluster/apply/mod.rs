//! Step 4: makes the objects in the API server match the built ones. A steady state makes no write.
//!
//! Objects are read, compared ([`compare`]), and only then applied, server-side, under one field manager. Three are
//! created once and left alone: the heartbeat key ([`heartbeat_key`]), the last good configuration ([`last_good`]) and the witness Lease ([`witness`]).

mod claims;
mod compare;
mod heartbeat_key;
mod last_good;
mod service;
mod stateful_set;
mod witness;

use std::fmt::Debug;
use std::time::Duration;

use k8s_openapi::api::core::v1::Service;
use k8s_openapi::api::discovery::v1::EndpointSlice;
use kube::api::{Api, DeleteParams, Patch, PatchParams, PostParams, Preconditions};
use kube::core::NamespaceResourceScope;
use kube::{Resource, ResourceExt};
use pbx_crds::names;
use pbx_crds::report::Problem;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;

use super::build::{Resources, merge_ports};
use super::context::Context;
use super::key_attempts::KEY_RETRY;
use super::validate::{Config, ValidatedCluster};
use crate::cluster_key::ClusterKey;
use crate::observe::status_patch::StatusError;

/// A sidecar writes the slice once at a failover.
const SLICE_TRIES: u32 = 3;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Applied {
    /// A problem of the cluster that needs an administrator.
    pub problem: Option<Problem>,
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
    pub fn reason(&self) -> &'static str {
        match self {
            Self::Get { .. } => "ObjectUnreadable",
            Self::Write { .. } | Self::Status { .. } | Self::NotGone { .. } => "ObjectNotWritten",
            Self::NotOurs { .. } => "NameTaken",
            Self::Random => "NoRandom",
        }
    }
}

/// Applies all objects, in dependency order.
pub async fn apply(
    context: &Context,
    cluster: &ValidatedCluster,
    resources: Resources,
) -> Result<Applied, ApplyError> {
    let objects = Objects { context, cluster };
    objects.claim_ownership().await?;
    objects.apply(&resources.service_account).await?;
    objects.apply(&resources.role).await?;
    objects.apply(&resources.role_binding).await?;
    objects.apply(&resources.sidecar_config).await?;
    let mut service_problem = None;
    if let Some(traffic) = &resources.traffic {
        service_problem = objects.apply_service(&traffic.service).await?;
        objects.apply_slice(&traffic.endpoint_slice).await?;
    }
    objects.apply(&resources.disruption_budget).await?;
    let is_waiting = context.observers.has_waiting_pod(&ClusterKey {
        namespace: cluster.namespace.clone(),
        name: cluster.name.clone(),
    });
    objects.ensure_key(is_waiting).await?;
    objects.apply_last_good(&resources.last_good).await?;
    objects.ensure_lease().await?;
    objects.apply(&resources.detour).await?;
    let mut claim_problem = None;
    if let Some(pods) = &resources.stateful_set {
        claim_problem = objects.apply_stateful_set(pods, &resources.claims).await?;
    }
    let is_refused = service_problem.is_some() || claim_problem.is_some();
    let refused_retry = is_refused.then_some(REFUSED_RETRY);
    Ok(Applied {
        problem: missing_config_map(cluster)
            .or(service_problem)
            .or(claim_problem),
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

/// Retry interval after a refusal that may be temporary: a Service whose port or address is taken, or a claim over quota.
const REFUSED_RETRY: Duration = Duration::from_mins(1);

fn missing_config_map(cluster: &ValidatedCluster) -> Option<Problem> {
    let Config::Missing(missing) = &cluster.config else {
        return None;
    };
    Some(Problem {
        reason: missing.reason().into(),
        message: missing.to_string(),
    })
}

/// The objects of one cluster.
struct Objects<'a> {
    context: &'a Context,
    cluster: &'a ValidatedCluster,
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
            Ok(()) => Ok(immutable_problem),
            Err(error) => service::refusal(&error).map(Some).ok_or(error),
        }
    }

    /// The slice's endpoints are required at creation; afterwards they belong to the sidecars, as do its port numbers. A sidecar may write them
    /// between our read and our write, so a conflict is retried.
    async fn apply_slice(&self, desired: &EndpointSlice) -> Result<(), ApplyError> {
        let name = desired.name_any();
        let mut tries = 1..=SLICE_TRIES;
        loop {
            let live = match self.get(&name).await? {
                Some(live) => live,
                None => self.create(desired).await?,
            };
            let body = slice_body(desired, &live);
            match self.apply_hashed(Some(&live), desired, body).await {
                Err(error) if error.is_conflict() && tries.next().is_some() => {}
                result => return result,
            }
        }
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
        body: Value,
    ) -> Result<(), ApplyError> {
        if let Some(live) = live {
            self.check_owner(live)?;
            if compare::is_applied(&body, &to_json(live)) {
                return Ok(());
            }
        }
        let name = desired.name_any();
        let params = PatchParams::apply(names::OPERATOR_MANAGER).force();
        let patch = Patch::Apply(&body);
        let result = self.api::<K>().patch(&name, &params, &patch).await;
        match result {
            Ok(_) => {
                tracing::info!(kind = %K::kind(&()), name, namespace = %self.cluster.namespace, "applied");
                Ok(())
            }
            Err(source) => Err(ApplyError::Write {
                kind: K::kind(&()).into_owned(),
                name,
                source,
            }),
        }
    }

    async fn get<K: Object>(&self, name: &str) -> Result<Option<K>, ApplyError> {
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
        self.api::<K>()
            .create(&params, object)
            .await
            .map_err(|source| ApplyError::Write {
                kind: K::kind(&()).into_owned(),
                name: object.name_any(),
                source,
            })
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
{
}

impl<K> Object for K where
    K: Resource<Scope = NamespaceResourceScope, DynamicType = ()>
        + Clone
        + Debug
        + Serialize
        + DeserializeOwned
{
}

fn to_json<K: Serialize>(object: &K) -> Value {
    serde_json::to_value(object).expect("an object of the Kubernetes API is JSON")
}
