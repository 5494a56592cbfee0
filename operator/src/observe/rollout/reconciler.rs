//! The state and the calls of one cluster's rollout: its turn in an upgrade, and its requests for a switchover. The observer deletes the pods.

use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;
use kube::{Client, ResourceExt as _};
use pbx_crds::Reason;
use pbx_crds::error_chain::chain;
use pbx_crds::names::SWITCHOVER_ANNOTATION;
use pbx_crds::report::Problem;
use pbx_crds::{PbxCluster, PbxClusterStatus};
use tokio::time::Instant;

use super::queue::{Grant, UpgradeQueue};
use super::{Rollout, hold, switchover, wants_turn};
use crate::annotate::annotate;
use crate::cache::version_of;
use crate::facts::Observed;
use crate::facts::rollout::Turn;

/// How often an unfinished rollout looks at the clock and at the other clusters. That takes no call.
const RECHECK_INTERVAL: Duration = Duration::from_secs(3);

pub struct RolloutReconciler {
    client: Client,
    queue: Arc<UpgradeQueue>,
    grant: Option<Grant>,
    /// The last request and the version that it gave the cluster. A stale cache must not make the role move twice.
    written: Option<(u64, String)>,
    /// Why the API server forbids requests.
    forbidden: Option<Problem>,
}

impl RolloutReconciler {
    pub fn new(client: Client, queue: Arc<UpgradeQueue>) -> Self {
        Self {
            client,
            queue,
            grant: None,
            written: None,
            forbidden: None,
        }
    }

    /// Adds to `observed` what only this knows, and takes a turn if one is wanted and free.
    pub fn observe(&mut self, cluster: &PbxCluster, observed: &mut Observed, now: Timestamp) {
        self.written
            .take_if(|(version, _)| *version <= version_of(cluster));
        if let Some((_, request)) = &self.written {
            observed.rollout.request = Some(request.clone());
        }
        if observed.objects.problem.is_none() {
            observed.objects.problem.clone_from(&self.forbidden);
        }
        if self.grant.is_none() && wants_turn(observed, now) {
            match self.queue.ask(&cluster.uid().unwrap_or_default()) {
                Ok(grant) => self.grant = Some(grant),
                Err(turn) => observed.rollout.turn = turn,
            }
        }
        if self.grant.is_some() {
            observed.rollout.turn = Turn::Granted;
        }
    }

    /// Runs one turn; returns when the next is due if no event comes first.
    pub async fn sync(
        &mut self,
        cluster: &PbxCluster,
        observed: &Observed,
        status: &PbxClusterStatus,
        rollout: &Rollout,
    ) -> Option<Instant> {
        if !hold::is_under_way(status.upgrade) {
            self.grant = None;
        }
        let request = match rollout {
            Rollout::Switchover { request, .. } => Some(request.clone()),
            _ => switchover::cancellation(observed, rollout),
        };
        self.forbidden = None;
        if let Some(request) = request {
            self.request(cluster, request).await;
        }
        let is_rolling = observed.old_pods().next().is_some() && hold::by_owner(observed).is_none();
        (is_rolling || hold::is_under_way(status.upgrade))
            .then(|| Instant::now() + RECHECK_INTERVAL)
    }

    async fn request(&mut self, cluster: &PbxCluster, request: String) {
        let (name, namespace) = (cluster.name_any(), cluster.namespace());
        match annotate(&self.client, cluster, SWITCHOVER_ANNOTATION, &request).await {
            Ok(stored) => {
                tracing::info!(cluster = name, namespace, request, "switchover requested");
                self.written = Some((version_of(&stored), request));
            }
            Err(error) => {
                tracing::warn!(cluster = name, namespace, error = %chain(&error), "cannot request a switchover");
                if let kube::Error::Api(status) = error
                    && status.code == 403
                {
                    self.forbidden = Some(Problem {
                        reason: Reason::ObjectNotWritten,
                        message: format!(
                            "the rollout may not ask for a switchover: upgrade the operator's chart too ({})",
                            status.message
                        ),
                    });
                }
            }
        }
    }
}
