//! Sets an annotation of a PbxCluster: all that the operator writes there, apart from the status.

use kube::api::{Api, Patch, PatchParams};
use kube::{Client, ResourceExt as _};
use pbx_crds::{PbxCluster, names};
use serde_json::json;

/// Returns the cluster as it is stored afterwards.
pub async fn annotate(
    client: &Client,
    cluster: &PbxCluster,
    name: &str,
    value: &str,
) -> kube::Result<PbxCluster> {
    let params = PatchParams {
        field_manager: Some(names::OPERATOR_MANAGER.into()),
        ..PatchParams::default()
    };
    let patch = Patch::Merge(json!({"metadata": {"annotations": {name: value}}}));
    Api::namespaced(client.clone(), &cluster.namespace().unwrap_or_default())
        .patch(&cluster.name_any(), &params, &patch)
        .await
}
