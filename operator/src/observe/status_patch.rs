//! Status patches that never hit a newer cluster of the same name.
//!
//! The API server ignores the UID in a patch of a custom resource, but refuses a stale resourceVersion. So each patch carries the newest known
//! version. After a conflict the cluster is read again, and the patch is retried if the UID is still the same.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use kube::api::{Api, Patch, PatchParams};
use kube::{Client, ResourceExt};
use pbx_crds::{PbxCluster, names};
use serde_json::{Value, json};
use tokio::time::timeout;

use crate::cache::version_of;
use crate::cluster_key::ClusterKey;

const CALL_TIMEOUT: Duration = Duration::from_secs(5);
/// Concurrent writers cause one or two conflicts, not an endless series.
const TRIES: usize = 5;

/// Why the status was not written.
#[derive(Debug, thiserror::Error)]
pub enum StatusError {
    #[error("the API server refused it")]
    Patch(#[source] kube::Error),
    #[error("cannot read the cluster again")]
    Get(#[source] kube::Error),
    /// The cluster is gone; one of the same name may be there.
    #[error("the cluster was deleted")]
    Gone,
    /// The resource changed with every try.
    #[error("the resource changed during each of {TRIES} tries")]
    TooManyConflicts,
    #[error("the API server did not answer within {} s", CALL_TIMEOUT.as_secs())]
    Timeout,
}

/// Writes the status of one cluster. Clones share the newest known resource version.
#[derive(Clone)]
pub struct StatusPatcher {
    api: Api<PbxCluster>,
    newest: Arc<AtomicU64>,
}

impl StatusPatcher {
    pub fn new(client: Client, key: &ClusterKey) -> Self {
        Self {
            api: Api::namespaced(client, &key.namespace),
            newest: Arc::default(),
        }
    }

    /// Server-side applies `status`: fields that were applied before and are missing now go.
    pub async fn apply(
        &self,
        cluster: &PbxCluster,
        status: Value,
    ) -> Result<PbxCluster, StatusError> {
        let body =
            json!({"apiVersion": "pbxha.dev/v1alpha1", "kind": "PbxCluster", "status": status});
        let params = PatchParams::apply(names::OPERATOR_MANAGER).force();
        self.write(cluster, &params, body, Patch::Apply).await
    }

    /// Merge-patches the fields in `status` and leaves the others.
    pub async fn merge(
        &self,
        cluster: &PbxCluster,
        status: Value,
    ) -> Result<PbxCluster, StatusError> {
        let params = PatchParams::default();
        let body = json!({"status": status});
        self.write(cluster, &params, body, Patch::Merge).await
    }

    async fn write(
        &self,
        cluster: &PbxCluster,
        params: &PatchParams,
        mut body: Value,
        as_patch: fn(Value) -> Patch<Value>,
    ) -> Result<PbxCluster, StatusError> {
        let name = cluster.name_any();
        let mut version = version_of(cluster).max(self.newest.load(Ordering::Relaxed));
        for _ in 0..TRIES {
            body["metadata"] = json!({"name": name, "resourceVersion": version.to_string()});
            let patch = as_patch(body.clone());
            match with_timeout(self.api.patch_status(&name, params, &patch)).await? {
                Ok(written) => {
                    self.newest
                        .fetch_max(version_of(&written), Ordering::Relaxed);
                    return Ok(written);
                }
                Err(kube::Error::Api(status)) if status.code == 409 => {}
                Err(kube::Error::Api(status)) if status.code == 404 => {
                    return Err(StatusError::Gone);
                }
                Err(source) => return Err(StatusError::Patch(source)),
            }
            let found = with_timeout(self.api.get_opt(&name)).await?;
            version = found
                .map_err(StatusError::Get)?
                .filter(|found| found.uid() == cluster.uid())
                .map(|found| version_of(&found))
                .ok_or(StatusError::Gone)?;
        }
        Err(StatusError::TooManyConflicts)
    }
}

async fn with_timeout<T>(call: impl Future<Output = T>) -> Result<T, StatusError> {
    timeout(CALL_TIMEOUT, call)
        .await
        .map_err(|_| StatusError::Timeout)
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;

    use http_body_util::BodyExt as _;
    use hyper::{Method, Request, Response};
    use kube::client::Body;

    use super::*;
    use crate::testing;

    const SPEC: &str = "asterisk: {config: {configMap: a}}";

    fn cluster(uid: &str, version: &str) -> PbxCluster {
        let mut cluster = testing::cluster(SPEC);
        cluster.metadata.uid = Some(uid.into());
        cluster.metadata.resource_version = Some(version.into());
        cluster
    }

    /// Imitates an API server that holds `stored`: a patch with another version conflicts, and a patch without a version is accepted whatever its UID
    /// (seen on 1.35).
    async fn answer(stored: PbxCluster, request: Request<Body>) -> Response<Body> {
        let method = request.method().clone();
        let body = request.into_body().collect().await.unwrap().to_bytes();
        let patch: Value = serde_json::from_slice(&body).unwrap_or_default();
        let version = patch["metadata"]["resourceVersion"].as_str();
        let is_other = version.is_some() && version != stored.resource_version().as_deref();
        let is_stale = method == Method::PATCH && is_other;
        let (code, response) = if is_stale {
            let status = json!({"kind": "Status", "apiVersion": "v1", "metadata": {}, "status": "Failure", "reason": "Conflict", "code": 409, "message": "modified"});
            (409, status)
        } else {
            (200, serde_json::to_value(stored).unwrap())
        };
        let response = Body::from(response.to_string().into_bytes());
        Response::builder().status(code).body(response).unwrap()
    }

    async fn write(known: &PbxCluster, stored: PbxCluster) -> Result<PbxCluster, StatusError> {
        let service = tower::service_fn(move |request| {
            let stored = stored.clone();
            async move { Ok::<_, Infallible>(answer(stored, request).await) }
        });
        let client = Client::new(service, "default");
        let status = StatusPatcher::new(client, &ClusterKey::of(known));
        status.merge(known, json!({"epoch": 7})).await
    }

    #[tokio::test]
    async fn status_is_not_written_to_a_recreated_cluster() {
        let written = write(&cluster("old", "5"), cluster("new", "9")).await;
        assert!(matches!(written, Err(StatusError::Gone)), "{written:?}");
    }

    #[tokio::test]
    async fn conflicting_patch_is_retried() {
        write(&cluster("same", "5"), cluster("same", "9"))
            .await
            .unwrap();
    }
}
