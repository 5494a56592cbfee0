//! Reconciling one `PbxCluster`: ownership → dereference → validate → build → apply → update status.
//!
//! Client needed: ownership, dereference, apply. Pure: validate, build. The status itself is written by [`crate::observe`], which
//! must not wait for any of this: the last step only hands over what this run found out.

pub mod apply;
pub mod build;
mod commands_names;
pub mod config_maps;
pub mod context;
pub mod dereference;
pub mod floating_address;
pub mod key_attempts;
pub mod last_seats;
pub mod ownership;
pub mod quantity;
pub mod update_status;
pub mod validate;

use std::sync::Arc;
use std::time::Duration;

use kube::runtime::controller::Action;
use kube::{Resource, ResourceExt};
use pbx_crds::PbxCluster;
use pbx_crds::Reason;
use pbx_crds::backoff::Backoff;
use pbx_crds::error_chain::chain;

use self::context::Context;
use crate::api::jittered;
use crate::cluster_key::ClusterKey;
use crate::concurrency::Work;

/// Why a run failed: one variant per step.
#[derive(Debug, thiserror::Error)]
pub enum ReconcileError {
    /// Another operator leads the cluster, or the leader could not be determined.
    #[error("nothing is changed")]
    Ownership(#[source] ownership::OwnershipError),
    #[error("cannot read what the cluster refers to")]
    Dereference(#[source] dereference::DereferenceError),
    #[error("the spec is invalid")]
    Validate(#[source] validate::ValidateError),
    #[error("no pods are made")]
    AddressInUse(#[source] floating_address::AddressInUse),
    #[error("cannot apply the cluster's objects")]
    Apply(#[source] apply::ApplyError),
}

impl ReconcileError {
    /// A stable reason for conditions and metrics.
    pub fn reason(&self) -> Reason {
        match self {
            Self::Ownership(error) => error.reason(),
            Self::Dereference(error) => error.reason(),
            Self::Validate(error) => error.reason(),
            Self::AddressInUse(_) => Reason::AddressInUse,
            Self::Apply(error) => error.reason(),
        }
    }

    /// Trying again helps unless the spec itself is wrong: then its next change starts a new run.
    fn is_transient(&self) -> bool {
        !matches!(self, Self::Validate(_))
    }
}

/// Brings the objects of `cluster` to what its spec asks for. In a steady state it only reads the caches.
pub async fn reconcile(
    cluster: Arc<PbxCluster>,
    context: Arc<Context>,
) -> Result<Action, ReconcileError> {
    if cluster.meta().deletion_timestamp.is_some() {
        return Ok(Action::await_change());
    }
    let mut unlisted_kinds = context.unlisted_kinds.subscribe();
    // The sender is part of the context, so this cannot fail.
    drop(unlisted_kinds.wait_for(|count| *count == 0).await);
    let _permit = context.permits.acquire(Work::Reconcile).await;
    context.metrics.reconciles.inc();
    let result = Box::pin(run_steps(&cluster, &context)).await;
    update_status::update_status(&context, &cluster, &result);
    result.map(|applied| match applied.retry_after {
        Some(delay) => Action::requeue(delay),
        None => Action::await_change(),
    })
}

async fn run_steps(
    cluster: &PbxCluster,
    context: &Context,
) -> Result<apply::Applied, ReconcileError> {
    let ownership_result = ownership::check(context, cluster).await;
    match &ownership_result {
        Ok(()) => context.observers.set_ours(&ClusterKey::of(cluster), true),
        Err(ownership::OwnershipError::OtherOperator { .. }) => {
            context.observers.set_ours(&ClusterKey::of(cluster), false);
        }
        // Keep the last known leader.
        Err(_) => {}
    }
    ownership_result.map_err(ReconcileError::Ownership)?;
    let dereferenced = dereference::dereference(context, cluster)
        .await
        .map_err(ReconcileError::Dereference)?;
    let validated =
        validate::validate(&dereferenced, &context.settings).map_err(ReconcileError::Validate)?;
    let key = ClusterKey::of(cluster);
    if !cluster.spec.network.vip.is_empty() && context.caches.pods(&key).is_empty() {
        let claims = context.caches.claims(&key).0;
        let has_claims = claims.is_some_and(|it| !it.is_empty());
        floating_address::check(cluster, has_claims, &context.observers.all_clusters())
            .map_err(ReconcileError::AddressInUse)?;
    }
    let resources = build::build(&validated);
    Box::pin(apply::apply(context, cluster, &validated, resources))
        .await
        .map_err(ReconcileError::Apply)
}

/// Schedules the retry of a failed run: after about 1 s, doubling up to about 60 s, per cluster.
#[allow(
    clippy::needless_pass_by_value,
    reason = "the controller calls it with these types"
)]
pub fn on_error(cluster: Arc<PbxCluster>, error: &ReconcileError, context: Arc<Context>) -> Action {
    // Not a failure; an Event reports it once.
    if let ReconcileError::Ownership(ownership::OwnershipError::OtherOperator { .. }) = error {
        return Action::requeue(jittered(OWNERSHIP_RETRY));
    }
    context.metrics.reconcile_failed(error.reason().row().name);
    tracing::warn!(
        cluster = %cluster.name_any(),
        namespace = cluster.namespace().as_deref(),
        reason = %error.reason(),
        error = %chain(error),
        "reconcile failed"
    );
    if !error.is_transient() {
        return Action::await_change();
    }
    let failures = context.observers.failures(&ClusterKey::of(&cluster));
    Action::requeue(jittered(backoff(failures)))
}

/// How soon a cluster is taken over after its operator has gone.
const OWNERSHIP_RETRY: Duration = Duration::from_secs(15);

fn backoff(failures: u32) -> Duration {
    Backoff::new(Duration::from_secs(1), Duration::from_mins(1)).after(failures.saturating_sub(1))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failures_are_tried_again_after_one_second_and_at_most_sixty() {
        let seconds: Vec<u64> = (1..=8).map(|n| backoff(n).as_secs()).collect();
        assert_eq!(seconds, [1, 2, 4, 8, 16, 32, 60, 60]);
    }
}
