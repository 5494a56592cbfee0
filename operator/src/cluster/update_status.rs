//! Step 5: hands what a run found out to the cluster's observer, which alone writes the status.

use kube::ResourceExt;
use pbx_crds::PbxCluster;
use pbx_crds::error_chain::chain;
use pbx_crds::report::Problem;

use super::ReconcileError;
use super::apply::Applied;
use super::context::Context;
use crate::cluster_key::ClusterKey;
use crate::observe::ObjectsState;

/// Sends the reconcile's result to the observer of `cluster`, which writes the status at once.
pub fn update_status(
    context: &Context,
    cluster: &PbxCluster,
    result: &Result<Applied, ReconcileError>,
) {
    let problem = match result {
        Ok(applied) => applied.problem.clone(),
        Err(error) => Some(Problem {
            reason: error.reason().into(),
            message: chain(error).chars().take(1000).collect(),
        }),
    };
    let state = ObjectsState {
        generation: cluster.metadata.generation,
        problem,
        user_hash: result
            .as_ref()
            .ok()
            .and_then(|applied| applied.user_hash.clone()),
        has_failed: result.is_err(),
    };
    tracing::debug!(cluster = %cluster.name_any(), ?state, "reconciled");
    context
        .observers
        .set_objects(&ClusterKey::of(cluster), state);
}
