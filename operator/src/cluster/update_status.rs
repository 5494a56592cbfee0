//! Step 5: hands what a run found out to the cluster's observer, which alone writes the status.

use kube::ResourceExt;
use pbx_crds::PbxCluster;
use pbx_crds::Reason;
use pbx_crds::error_chain::chain;
use pbx_crds::network::NetworkMode;
use pbx_crds::report::Problem;

use super::ReconcileError;
use super::apply::{Applied, ApplyError, service};
use super::context::Context;
use crate::cluster_key::ClusterKey;
use crate::facts::ObjectsState;

/// Sends the reconcile's result to the observer of `cluster`, which writes the status at once.
pub fn update_status(
    context: &Context,
    cluster: &PbxCluster,
    result: &Result<Applied, ReconcileError>,
) {
    let problem = match result {
        Ok(applied) => applied.problem.clone(),
        Err(error) => Some(problem_of(error)),
    };
    let state = ObjectsState {
        generation: cluster.metadata.generation,
        problem,
        growth: result
            .as_ref()
            .ok()
            .and_then(|applied| applied.growth.clone()),
        user_hash: result
            .as_ref()
            .ok()
            .and_then(|applied| applied.user_hash.clone()),
        address: address_of(context, cluster),
        has_failed: result.is_err(),
    };
    tracing::debug!(cluster = %cluster.name_any(), ?state, "reconciled");
    context
        .observers
        .set_objects(&ClusterKey::of(cluster), state);
}

/// The first floating address, or else that of the Service.
fn address_of(context: &Context, cluster: &PbxCluster) -> Option<String> {
    let network = &cluster.spec.network;
    if network.mode == NetworkMode::Host {
        return network
            .vip
            .first()?
            .address
            .split('/')
            .next()
            .map(String::from);
    }
    let key = ClusterKey::of(cluster);
    service::address_of(&context.caches.get(&key.namespace, &key.name)?)
}

fn problem_of(error: &ReconcileError) -> Problem {
    let (reason, message) = match error {
        ReconcileError::Apply(ApplyError::Write {
            kind,
            name,
            source: kube::Error::Api(status),
        }) => {
            let refusal = format!("Kubernetes refuses {kind} {name}: {}", status.message);
            // An admission policy answers 422 too, but names no field. A wrong UID means that the object was just replaced.
            let mut causes = status.details.iter().flat_map(|details| &details.causes);
            let is_invalid = causes.any(|cause| !["", "metadata.uid"].contains(&&*cause.field));
            if status.code == 422 && is_invalid {
                (
                    Reason::InvalidSpec,
                    format!(
                        "change the value in the PbxCluster's spec that this quotes. {refusal}"
                    ),
                )
            } else {
                (error.reason(), refusal)
            }
        }
        _ => (error.reason(), chain(error)),
    };
    Problem {
        reason,
        message: message.chars().take(1000).collect(),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn value_that_kubernetes_calls_invalid_is_an_invalid_spec_but_a_policy_is_not() {
        for (cause, reason) in [
            (json!({"field": "spec.template.labels"}), "InvalidSpec"),
            (json!({"message": "denied"}), "ObjectNotWritten"),
        ] {
            let status = json!({"code": 422, "message": "no", "details": {"causes": [cause]}});
            let problem = problem_of(&ReconcileError::Apply(ApplyError::Write {
                kind: "StatefulSet".into(),
                name: "office".into(),
                source: kube::Error::Api(serde_json::from_value(status).unwrap()),
            }));
            assert_eq!(problem.reason, reason);
            assert!(
                problem
                    .message
                    .ends_with("Kubernetes refuses StatefulSet office: no")
            );
        }
    }
}
