//! The state and the calls of one cluster's rollout: its turn in an upgrade, its clocks, and the operator's requests for a switchover. The observer deletes the pods.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use jiff::{SignedDuration, Timestamp};
use kube::{Client, ResourceExt as _};
use pbx_crds::Reason;
use pbx_crds::error_chain::chain;
use pbx_crds::names::SWITCHOVER_ANNOTATION;
use pbx_crds::report::Problem;
use pbx_crds::{PbxCluster, PbxClusterStatus};
use tokio::time::Instant;

use super::queue::{Grant, UpgradeQueue};
use super::{Rollout, hold, is_ready_or_active, switchover, wants_turn};
use crate::annotate::annotate;
use crate::cache::version_of;
use crate::facts::rollout::Turn;
use crate::facts::{Observed, PodFacts};
use crate::observe::machine_move;

/// How often an unfinished rollout looks at the clock and at the other clusters. That takes no call.
const RECHECK_INTERVAL: Duration = Duration::from_secs(3);
/// How long a pod is in the stored `status.avoided` before it is deleted. By then the active has seen that, and has reported any move that it began before.
const NOTICE_TIME: SignedDuration = SignedDuration::from_secs(2);

pub struct RolloutReconciler {
    client: Client,
    queue: Arc<UpgradeQueue>,
    grant: Option<Grant>,
    /// The last request and the version that it gave the cluster. A stale cache must not make the role move twice.
    written: Option<(u64, String)>,
    /// Why the API server forbids requests.
    forbidden: Option<Problem>,
    unready_since: Since,
    avoided_since: Since,
}

/// By pod UID.
type Since = BTreeMap<String, Timestamp>;

impl RolloutReconciler {
    pub fn new(client: Client, queue: Arc<UpgradeQueue>) -> Self {
        Self {
            client,
            queue,
            grant: None,
            written: None,
            forbidden: None,
            unready_since: Since::new(),
            avoided_since: Since::new(),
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
        let unready = (observed.old_pods()).filter(|pod| !is_ready_or_active(observed, pod));
        follow(&mut self.unready_since, unready, now);
        observed
            .rollout
            .unready_since
            .clone_from(&self.unready_since);
        let avoided =
            (observed.node_pods()).filter(|pod| observed.status.avoided.contains(&pod.name));
        follow(&mut self.avoided_since, avoided, now);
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

    /// Whether no planned move can be on its way to this pod.
    pub fn may_delete(&self, uid: &str, now: Timestamp) -> bool {
        let since = self.avoided_since.get(uid);
        since.is_some_and(|since| now >= *since + NOTICE_TIME)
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
            _ => switchover::cancellation(observed, rollout)
                .or_else(|| machine_move::request(observed, status, rollout, Timestamp::now())),
        };
        self.forbidden = None;
        if let Some(request) = request {
            self.request(cluster, request).await;
        }
        if matches!(rollout, Rollout::Replace { .. }) {
            return Some(Instant::now() + NOTICE_TIME.unsigned_abs() / 4);
        }
        let is_rolling = observed.old_pods().next().is_some() && hold::by_owner(observed).is_none();
        (is_rolling
            || hold::is_under_way(status.upgrade)
            || machine_move::is_wanted(observed, status))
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
                            "the operator may not ask for a switchover: upgrade the operator's chart too ({})",
                            status.message
                        ),
                    });
                }
            }
        }
    }
}

/// Keeps the times of `pods`, and drops all others.
fn follow<'a>(since: &mut Since, pods: impl Iterator<Item = &'a PodFacts>, now: Timestamp) {
    let with_time = |pod: &PodFacts| (pod.uid.clone(), since.get(&pod.uid).copied().unwrap_or(now));
    *since = pods.map(with_time).collect();
}
