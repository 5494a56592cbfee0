//! The observer's calls to the API: status, role labels, deletion of a pod. Each has a deadline, and none is made
//! when it would change nothing.

use std::collections::HashMap;
use std::time::Duration;

use k8s_openapi::api::core::v1::Pod;
use kube::api::{Api, DeleteParams, Patch, PatchParams, PostParams, Preconditions};
use kube::{Client, ResourceExt as _};
use pbx_crds::metadata::MetadataSpec;
use pbx_crds::{PbxCluster, PbxClusterStatus, names};
use serde_json::json;
use tokio::time::timeout;

use super::status_patch::{StatusError, StatusPatcher};
use crate::cache::version_of;
use crate::cluster_key::ClusterKey;
use crate::facts::{NOT_DISRUPTED, PodFacts};

const CALL_TIMEOUT: Duration = Duration::from_secs(5);

/// Why a call failed.
#[derive(Debug, thiserror::Error)]
pub enum WriteError {
    #[error("cannot write the status")]
    Status(#[source] StatusError),
    #[error("cannot label pod {pod}")]
    Label {
        /// The pod's name.
        pod: String,
        /// The API server's error.
        source: kube::Error,
    },
    #[error("cannot delete pod {pod}")]
    Delete {
        /// The pod's name.
        pod: String,
        /// The API server's error.
        source: kube::Error,
    },
    #[error("cannot create pod {pod}")]
    Create {
        /// The pod's name.
        pod: String,
        /// The API server's error.
        source: kube::Error,
    },
    #[error("the API server did not answer within {} s", CALL_TIMEOUT.as_secs())]
    Timeout,
}

impl WriteError {
    /// A stable reason.
    pub fn reason(&self) -> &'static str {
        match self {
            Self::Status(_) => "StatusNotWritten",
            Self::Label { .. } => "PodNotLabelled",
            Self::Delete { .. } => "PodNotDeleted",
            Self::Create { .. } => "PodNotMade",
            Self::Timeout => "ApiTimeout",
        }
    }
}

/// Writes for one cluster, and remembers what it wrote until the watches show it.
pub struct Writer {
    client: Client,
    key: ClusterKey,
    status: StatusPatcher,
    written: Option<(u64, PbxClusterStatus)>,
    marked: HashMap<String, Mark>,
}

/// A pod's role label, whether it has calls, and the hash of the user's files.
type Mark = (&'static str, bool, Option<String>);

impl Writer {
    pub fn new(client: Client, key: ClusterKey, status: StatusPatcher) -> Self {
        Self {
            status,
            client,
            key,
            written: None,
            marked: HashMap::new(),
        }
    }

    /// The current status: the cached one, unless our last write is newer.
    pub fn known_status(&self, stored: &PbxCluster) -> PbxClusterStatus {
        match &self.written {
            Some((version, status)) if *version > version_of(stored) => PbxClusterStatus {
                // Written apart from the rest, see `seats`.
                witness: stored.status.clone().and_then(|status| status.witness),
                ..status.clone()
            },
            _ => stored.status.clone().unwrap_or_default(),
        }
    }

    /// Writes `status`, server-side applied; the witness's map is left to [`super::seats`]. Never to another cluster of the same name.
    pub async fn write_status(
        &mut self,
        cluster: &PbxCluster,
        status: &PbxClusterStatus,
    ) -> Result<(), WriteError> {
        let body = PbxClusterStatus {
            witness: None,
            ..status.clone()
        };
        let body = serde_json::to_value(body).expect("a status is JSON");
        let written = self
            .status
            .apply(cluster, body)
            .await
            .map_err(WriteError::Status)?;
        self.written = Some((version_of(&written), written.status.unwrap_or_default()));
        Ok(())
    }

    /// Updates the pod's role label and its hash of the user's files, if they differ. A changed hash makes kubelet refresh the mounted files.
    /// A pod that `has_calls` gets the annotations for autoscalers, except those that the owner sets in `users`.
    pub async fn mark_pod(
        &mut self,
        pod: &PodFacts,
        role: &'static str,
        has_calls: bool,
        user_hash: Option<&str>,
        users: &MetadataSpec,
    ) -> Result<(), WriteError> {
        let hash = user_hash.or(pod.user_hash.as_deref());
        let own = NOT_DISRUPTED.iter();
        let own = own.filter(|(key, _)| !users.annotations.contains_key(*key));
        let is_annotated =
            (own.clone()).all(|(key, _)| pod.not_disrupted.contains(key) == has_calls);
        if is_annotated
            && pod.role_label.as_deref() == Some(role)
            && pod.user_hash.as_deref() == hash
        {
            self.marked.remove(&pod.uid);
            return Ok(());
        }
        let mark = (role, has_calls, hash.map(str::to_owned));
        if self.marked.get(&pod.uid) == Some(&mark) {
            return Ok(());
        }
        let mut patch = json!({
            "metadata": {"uid": pod.uid, "labels": {names::ROLE_LABEL: role}}
        });
        for (key, value) in own {
            patch["metadata"]["annotations"][key] = json!(has_calls.then_some(value));
        }
        if let Some(hash) = hash {
            patch["metadata"]["annotations"][names::USER_CONFIG_ANNOTATION] = json!(hash);
        }
        let params = PatchParams {
            field_manager: Some(names::OPERATOR_MANAGER.into()),
            ..PatchParams::default()
        };
        let api = self.pods();
        let patch = Patch::Merge(&patch);
        let writing = api.patch_metadata(&pod.name, &params, &patch);
        match timeout(CALL_TIMEOUT, writing).await {
            Err(_) => Err(WriteError::Timeout),
            Ok(Err(error)) if is_gone(&error) => Ok(()),
            Ok(Err(source)) => Err(WriteError::Label {
                pod: pod.name.clone(),
                source,
            }),
            Ok(Ok(_)) => {
                self.marked.insert(pod.uid.clone(), mark);
                Ok(())
            }
        }
    }

    /// Forgets the marks of pods that are gone.
    pub fn forget_marks(&mut self, is_present: impl Fn(&String) -> bool) {
        self.marked.retain(|uid, _| is_present(uid));
    }

    /// Deletes the pod with this UID. Succeeds if it is already gone.
    pub async fn delete_pod(&self, pod: &str, uid: &str) -> Result<(), WriteError> {
        let params = DeleteParams {
            preconditions: Some(Preconditions {
                uid: Some(uid.into()),
                resource_version: None,
            }),
            ..DeleteParams::default()
        };
        match timeout(CALL_TIMEOUT, self.pods().delete(pod, &params)).await {
            Err(_) => Err(WriteError::Timeout),
            Ok(Err(error)) if !is_gone(&error) => Err(WriteError::Delete {
                pod: pod.into(),
                source: error,
            }),
            Ok(_) => Ok(()),
        }
    }

    /// Succeeds if the pod already exists.
    pub async fn create_pod(&self, pod: &Pod) -> Result<(), WriteError> {
        let params = PostParams {
            field_manager: Some(names::OPERATOR_MANAGER.into()),
            dry_run: false,
        };
        match timeout(CALL_TIMEOUT, self.pods().create(&params, pod)).await {
            Err(_) => Err(WriteError::Timeout),
            Ok(Err(kube::Error::Api(status))) if status.code == 409 => Ok(()),
            Ok(Err(source)) => Err(WriteError::Create {
                pod: pod.name_any(),
                source,
            }),
            Ok(Ok(_)) => Ok(()),
        }
    }

    fn pods(&self) -> Api<Pod> {
        Api::namespaced(self.client.clone(), &self.key.namespace)
    }
}

/// The pod does not exist, or was replaced by another of the same name.
fn is_gone(error: &kube::Error) -> bool {
    matches!(error, kube::Error::Api(status) if status.code == 404 || status.code == 409)
}
