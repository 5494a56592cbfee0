//! The loop of one cluster: wait for a sidecar's message, a wake-up or a timer; observe; derive; write the changes. One owner, no locks.
//!
//! The status is written first. A turn that gets no permit for its calls ends, and is repeated with the newest facts when the permit comes.
//! Messages that arrive during a write are batched into the next turn.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;
use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::api::coordination::v1::Lease;
use k8s_openapi::api::discovery::v1::EndpointSlice;
use kube::ResourceExt;
use pbx_crds::backoff::Backoff;
use pbx_crds::error_chain::chain;
use pbx_crds::network::NetworkMode;
use pbx_crds::switchover::FailoverMode;
use pbx_crds::{PbxCluster, PbxClusterStatus, names};
use serde::de::DeserializeOwned;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep_until};

use super::cluster_events::{self, RedundancyTracker, ReportedProblems, RoleEvents};
use super::conditions::summary;
use super::context::{Mailbox, ObserverContext};
use super::data::removal;
use super::missing_secrets::MissingSecrets;
use super::network_paths::BlockedPathDetector;
use super::pod_refusal::RefusalWatch;
use super::report_stream::{self, Keys, StreamEvent};
use super::restart::Restart;
use super::rollout::Rollout;
use super::rollout::reconciler::RolloutReconciler;
use super::seats::SeatReconciler;
use super::status_patch::StatusPatcher;
use super::write::Writer;
use super::{missing_pods, status};
use crate::api::jittered;
use crate::cache::lock;
use crate::cluster_key::ClusterKey;
use crate::concurrency::{PermitRequest, Work};
use crate::facts::data::DataFacts;
use crate::facts::machines::Machines;
use crate::facts::rollout::RolloutFacts;
use crate::facts::{NodeReport, Observed, PodFacts, TemplateFacts, TrafficFacts, is_slice_written};

/// Capacity of the message queue; a full queue applies backpressure to the report streams.
const QUEUE_CAPACITY: usize = 64;
const MIN_RETRY_DELAY: Duration = Duration::from_millis(500);
const MAX_RETRY_DELAY: Duration = Duration::from_secs(3);
/// A move causes several changes in a row (the active, the history, the traffic). This delay batches them into one status write, and lets the API
/// server handle the traffic change first.
const STATUS_DEBOUNCE: Duration = Duration::from_millis(40);
/// How long a standby may take to take over before the status shows no active: many times a normal handover. A planned move is reported after the
/// same delay: it is not urgent, and by then kube-proxy, which often shares a machine with the API server, has moved the traffic.
const HANDOVER_DEBOUNCE: Duration = Duration::from_millis(250);

/// Follows one cluster.
pub struct Observer {
    key: ClusterKey,
    context: ObserverContext,
    mailbox: Arc<Mailbox>,
    writer: Writer,
    sender: mpsc::Sender<(String, StreamEvent)>,
    stream_events: mpsc::Receiver<(String, StreamEvent)>,
    report_streams: HashMap<String, ReportStreamTask>,
    reports: BTreeMap<String, NodeReport>,
    reported_problems: ReportedProblems,
    redundancy: RedundancyTracker,
    role_events: RoleEvents,
    paths: BlockedPathDetector,
    seats: SeatReconciler,
    rollouts: RolloutReconciler,
    refusals: RefusalWatch,
    secrets: MissingSecrets,
    restart: Restart,
    failover_permit: PermitRequest,
    permit: PermitRequest,
    /// Pods that were deleted here and may still be in the cache.
    deleted: HashSet<String>,
    retry: Backoff,
    /// Since when the stored status has been out of date.
    differs_since: Option<Instant>,
}

struct ReportStreamTask {
    address: String,
    /// The stream is kept only for the pod's word that it has departed.
    is_pod_gone: bool,
    pinned: watch::Sender<String>,
    task: JoinHandle<()>,
}

impl Drop for ReportStreamTask {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl Observer {
    /// An observer without any reports.
    pub fn new(key: ClusterKey, context: ObserverContext, mailbox: Arc<Mailbox>) -> Self {
        let (sender, stream_events) = mpsc::channel(QUEUE_CAPACITY);
        let status = StatusPatcher::new(context.client.clone(), &key);
        Self {
            writer: Writer::new(context.client.clone(), key.clone(), status.clone()),
            seats: SeatReconciler::new(
                context.client.clone(),
                key.clone(),
                status,
                context.stores.caches.clone(),
            ),
            rollouts: RolloutReconciler::new(context.client.clone(), context.upgrades.clone()),
            refusals: RefusalWatch::new(context.client.clone(), key.clone()),
            secrets: MissingSecrets::default(),
            restart: Restart::default(),
            failover_permit: PermitRequest::new(context.permits.clone(), Work::FailoverStatus),
            permit: PermitRequest::new(context.permits.clone(), Work::Observation),
            key,
            context,
            mailbox,
            sender,
            stream_events,
            report_streams: HashMap::new(),
            reports: BTreeMap::new(),
            reported_problems: ReportedProblems::default(),
            redundancy: RedundancyTracker::default(),
            role_events: RoleEvents::default(),
            paths: BlockedPathDetector::default(),
            deleted: HashSet::new(),
            retry: Backoff::new(MIN_RETRY_DELAY, MAX_RETRY_DELAY),
            differs_since: None,
        }
    }

    /// Runs until its task is aborted.
    pub async fn run(mut self) {
        let mut next_sync: Option<Instant> = None;
        loop {
            let mut needs_sync = tokio::select! {
                () = self.mailbox.woken() => true,
                Some(event) = self.stream_events.recv() => self.on_stream_event(event),
                () = self.failover_permit.granted() => true,
                () = self.permit.granted() => true,
                () = sleep_until_due(next_sync) => true,
            };
            while let Ok(event) = self.stream_events.try_recv() {
                needs_sync |= self.on_stream_event(event);
            }
            if needs_sync {
                // Boxed, so that an idle observer does not hold the memory of a turn.
                next_sync = Box::pin(self.sync()).await;
                self.failover_permit.release();
                self.permit.release();
            }
        }
    }

    /// Records a message from a report stream. Returns whether a turn is needed.
    fn on_stream_event(&mut self, (uid, event): (String, StreamEvent)) -> bool {
        let now = Timestamp::now();
        match event {
            StreamEvent::Report(report) => {
                self.paths.on_alive(&uid, now);
                let stream = self.report_streams.get(&uid);
                if report.departed && stream.is_some_and(|it| it.is_pod_gone) {
                    self.seats.on_departed(&uid, report.session);
                }
                let node_report = NodeReport {
                    report: *report,
                    is_connected: true,
                };
                self.reports.insert(uid, node_report);
                true
            }
            StreamEvent::Keepalive => {
                self.paths.on_alive(&uid, now);
                self.paths.has_suspicion()
            }
            StreamEvent::Disconnected => {
                if let Some(node_report) = self.reports.get_mut(&uid) {
                    node_report.is_connected = false;
                }
                true
            }
            StreamEvent::Unreadable(error) => {
                self.paths.on_unreadable(&uid, now, error);
                self.paths.has_suspicion()
            }
            StreamEvent::ConnectFailed => {
                self.paths.on_failure(&uid, now);
                self.paths.has_suspicion()
            }
        }
    }

    /// Runs one turn; returns when the next is due if no event comes first.
    async fn sync(&mut self) -> Option<Instant> {
        let cluster = self.context.stores.clusters.get(&self.key.object_ref())?;
        let is_ours = self.mailbox.is_ours();
        let pods = if is_ours {
            self.pods(&cluster)
        } else {
            self.report_streams.clear();
            BTreeMap::new()
        };
        self.sync_report_streams(&pods);
        let mounts = std::mem::take(&mut *lock(&self.mailbox.failed_mounts));
        self.secrets.follow(mounts, &pods);
        let mut observed = self.observe(&cluster, pods);
        if !is_ours {
            self.publish_problem_events(&cluster, &observed);
            return None;
        }
        let now = Timestamp::now();
        removal::hold_scale_down(&mut observed, now);
        observed.blocked = self.paths.blocked(&observed, now);
        self.rollouts.observe(&cluster, &mut observed, now);
        let (status, rollout) = status::status_of(&observed, now);
        if let Some(until) = self.restart.waits_until(&observed, &status, Instant::now()) {
            let has_permit = self.permit.try_acquire();
            let refusals = if has_permit {
                self.refusals.sync(&observed).await
            } else {
                None
            };
            return Some(refusals.map_or(until, |at| at.min(until)));
        }
        if let Some(until) = self.debounce_until(&observed, &status) {
            return Some(until);
        }
        let is_failover =
            (&status.active, status.epoch) != (&observed.status.active, observed.status.epoch);
        let permit = if is_failover {
            &mut self.failover_permit
        } else {
            &mut self.permit
        };
        if !permit.try_acquire() {
            return None;
        }
        let mut retry = self.write_status(&cluster, &observed, &status).await;
        self.failover_permit.release();
        let metrics = &self.context.metrics;
        if observed.data.is_hibernated {
            // No alert is to wake anybody for it.
            metrics.forget_cluster(&self.key);
        } else {
            metrics.set_cluster_gauges(&self.key, observed.node_names(), &status);
            metrics.set_problems(&self.key, summary::all_problems(&observed, &status));
        }
        if !self.permit.try_acquire() {
            return None;
        }
        retry |= self.label_pods(&cluster, &observed, &status).await;
        retry |= self.roll(&rollout, now).await;
        let rollout_recheck_at = self
            .rollouts
            .sync(&cluster, &observed, &status, &rollout)
            .await;
        retry |= self.create_missing_pod(&observed).await;
        // A recreated cluster starts with empty seats, so ignore its predecessor's Lease, which may exist for a moment longer.
        let is_own = |lease: &Lease| is_owned_by(lease, &cluster);
        let lease = self.cached(&names::lease(&self.key.name)).filter(is_own);
        let seats_recheck_at = self.seats.sync(&cluster, &observed, lease.as_ref()).await;
        self.publish_role_events(&cluster, &status);
        self.publish_problem_events(&cluster, &observed);
        if let Some(redundancy_event) = self.redundancy.due_event(&status, now) {
            self.context.announcer.record(&cluster, redundancy_event);
        }
        let refusals = self.refusals.sync(&observed).await;
        let secrets = self.secrets.sync(&self.context.client, &self.key).await;
        let change = status::next_change(&observed, now)
            .into_iter()
            .chain(self.role_events.next_change())
            .chain(cluster_events::balancer_overdue_at(&status).filter(|at| *at > now))
            .chain(self.redundancy.next_change(&status));
        let change = change.min().map(|at| from_now(at, now));
        let retry = retry.then(|| Instant::now() + jittered(self.retry.peek()));
        [
            change,
            retry,
            seats_recheck_at,
            rollout_recheck_at,
            refusals,
            secrets,
        ]
        .into_iter()
        .flatten()
        .min()
    }

    fn publish_role_events(&mut self, cluster: &PbxCluster, status: &PbxClusterStatus) {
        for cluster_event in self.role_events.due_events(status, Timestamp::now()) {
            self.context.announcer.record(cluster, cluster_event);
        }
    }

    /// Publishes Events for new problems. If another operator leads the cluster, that is the only problem reported.
    fn publish_problem_events(&mut self, cluster: &PbxCluster, observed: &Observed) {
        let due = self
            .reported_problems
            .due_events(observed, Timestamp::now());
        for cluster_event in self.restart.without_announced(due) {
            self.context.announcer.record(cluster, cluster_event);
        }
    }

    /// Until when to wait for further changes before writing; `None`: do not wait.
    fn debounce_until(
        &mut self,
        observed: &Observed,
        status: &PbxClusterStatus,
    ) -> Option<Instant> {
        if *status == observed.status {
            self.differs_since = None;
            return None;
        }
        let is_handover = status::is_between_actives(observed, status)
            || status::awaits_traffic(observed, status)
            || status::reports_switchover(observed, status);
        let debounce = if is_handover {
            HANDOVER_DEBOUNCE
        } else {
            STATUS_DEBOUNCE
        };
        let since = *self.differs_since.get_or_insert_with(Instant::now);
        Some(since + debounce).filter(|until| *until > Instant::now())
    }

    fn pods(&self, cluster: &PbxCluster) -> BTreeMap<String, PodFacts> {
        let pods = self.context.stores.caches.pods(&self.key);
        let began_at = created_at(cluster);
        let own_set = self.stateful_set().filter(|set| is_owned_by(set, cluster));
        let own_set = own_set.and_then(|set| set.uid());
        pods.into_iter()
            .map(|pod| pod.facts)
            .filter(|pod| pod.belongs_to_cluster(began_at, own_set.as_deref()))
            .map(|mut pod| {
                pod.is_terminating |= self.deleted.contains(&pod.uid);
                if pod.was_never_ready
                    && pod.problem.is_none()
                    && !self.reports.contains_key(&pod.uid)
                {
                    pod.problem = self.secrets.problem(&self.key, Some(&pod.uid));
                }
                (pod.name.clone(), pod)
            })
            .collect()
    }

    fn observe(&self, cluster: &PbxCluster, pods: BTreeMap<String, PodFacts>) -> Observed {
        // None while the cache lacks the last write: by the old template, a new generation would look rolled out, and Ready.
        let (caches, uid) = (&self.context.stores.caches, cluster.uid());
        let set: Option<StatefulSet> =
            uid.and_then(|uid| caches.get_owned(&self.key.namespace, &self.key.name, &uid));
        let slice: Option<EndpointSlice> = self.cached(&names::endpoint_slice(&self.key.name));
        let template = set.map_or_else(TemplateFacts::default, |set| TemplateFacts::of(&set));
        let slice = slice.filter(|_| is_slice_written(&cluster.spec.network, &template, &pods));
        let data = DataFacts::with_claims(cluster, caches.claims(&self.key), pods.values());
        let machines = Machines::of(&cluster.spec, caches.machines(), pods.values());
        let mut reports = self.reports.clone();
        reports.retain(|uid, _| pods.values().any(|pod| pod.uid == *uid));
        Observed {
            name: self.key.name.clone(),
            created_at: created_at(cluster),
            nodes: cluster.spec.nodes,
            initdead: cluster.spec.failover.initdead.get(),
            status: self.writer.known_status(cluster),
            objects: self.mailbox.objects(),
            pods,
            reports,
            template,
            rollout: RolloutFacts::of(cluster),
            data,
            machines,
            operator: self.context.operator.clone(),
            refused: self.refusals.found(),
            missing_secret: self.secrets.problem(&self.key, None),
            is_manual: cluster.spec.failover.mode == FailoverMode::Manual,
            is_host_mode: cluster.spec.network.mode == NetworkMode::Host,
            traffic: slice.map(|slice| TrafficFacts::of(&slice)),
            blocked: BTreeSet::new(),
        }
    }

    /// Keeps one report stream per pod with an address, and drops the reports of deleted pods. A pod that was deleted by force may still
    /// run, and is heard to its end.
    fn sync_report_streams(&mut self, pods: &BTreeMap<String, PodFacts>) {
        let is_present = |uid: &String| pods.values().any(|pod| pod.uid == *uid);
        self.report_streams.retain(|uid, stream| {
            stream.is_pod_gone = !is_present(uid);
            let heard = self.reports.get(uid).filter(|it| it.is_connected);
            if let Some(last) = heard.filter(|it| stream.is_pod_gone && it.report.departed) {
                self.seats.on_departed(uid, last.report.session);
            }
            !stream.is_pod_gone || heard.is_some()
        });
        self.reports
            .retain(|uid, _| is_present(uid) || self.report_streams.contains_key(uid));
        self.deleted.retain(is_present);
        self.writer.forget_marks(is_present);
        let detour: Option<Lease> = self.cached(&names::detour(&self.key.name));
        for pod in pods.values() {
            let Some(address) = &pod.address else {
                continue;
            };
            let is_followed = self
                .report_streams
                .get(&pod.uid)
                .is_some_and(|one| one.address == *address);
            let Ok(ip) = address.parse() else { continue };
            if !is_followed {
                let pinned = watch::Sender::default();
                let keys = Keys {
                    own: self.context.key.clone(),
                    pinned: pinned.subscribe(),
                };
                let following =
                    report_stream::follow(ip, pod.uid.clone(), keys, self.sender.clone());
                let stream_task = ReportStreamTask {
                    address: address.clone(),
                    is_pod_gone: false,
                    pinned,
                    task: tokio::spawn(following),
                };
                self.report_streams.insert(pod.uid.clone(), stream_task);
            }
            let published = detour.as_ref().and_then(|lease| {
                let seat = names::seat_of_pod(&self.key.name, &pod.name)?;
                let value = lease.annotations().get(&names::tls_key_annotation(seat))?;
                value.strip_prefix(&pod.uid)?.strip_prefix(' ')
            });
            let pinned = &self.report_streams[&pod.uid].pinned;
            if let Some(published) = published.filter(|new| *new != *pinned.borrow()) {
                pinned.send_replace(published.to_owned());
            }
        }
    }

    /// Returns whether to try again.
    async fn write_status(
        &mut self,
        cluster: &PbxCluster,
        observed: &Observed,
        status: &PbxClusterStatus,
    ) -> bool {
        if *status == observed.status {
            return false;
        }
        if let Err(error) = self.writer.write_status(cluster, status).await {
            tracing::warn!(cluster = %self.key.name, namespace = %self.key.namespace, reason = error.reason(), error = %chain(&error), "status not written");
            self.retry.pause();
            return true;
        }
        self.retry.reset();
        self.differs_since = None;
        for record in cluster_events::new_changes(&observed.status, status) {
            self.context.metrics.count_role_change(&self.key, &record);
        }
        self.role_events
            .on_written(&observed.status, status, Timestamp::now());
        self.publish_role_events(cluster, status);
        let lost_calls = cluster_events::new_lost_calls(&observed.status, status);
        let warnings = cluster_events::new_data_warnings(&observed.status, status);
        let suspensions = cluster_events::new_suspensions(&observed.status, status);
        for cluster_event in lost_calls.into_iter().chain(warnings).chain(suspensions) {
            self.context.announcer.record(cluster, cluster_event);
        }
        if let Some(cluster_event) = cluster_events::new_config(&observed.status, status) {
            self.context.announcer.record(cluster, cluster_event);
        }
        for (node, restarts) in cluster_events::new_restarts(&observed.status, status) {
            self.context
                .metrics
                .count_restarts(&self.key, &node, restarts);
        }
        false
    }

    async fn label_pods(
        &mut self,
        cluster: &PbxCluster,
        observed: &Observed,
        status: &PbxClusterStatus,
    ) -> bool {
        let mut has_failed = false;
        for pod in observed.pods.values().filter(|pod| !pod.is_terminating) {
            let is_active = status.active.as_ref() == Some(&pod.name);
            let role = if is_active { "active" } else { "standby" };
            let has_calls = is_active || observed.may_have_calls(&pod.name);
            let hash = observed.objects.user_hash.as_deref();
            if let Err(error) = self
                .writer
                .mark_pod(
                    pod,
                    role,
                    has_calls,
                    hash,
                    &cluster.spec.asterisk.pod_metadata,
                )
                .await
            {
                tracing::warn!(pod = %pod.name, namespace = %self.key.namespace, reason = error.reason(), error = %chain(&error), "pod not labelled");
                has_failed = true;
            }
        }
        has_failed
    }

    async fn roll(&mut self, rollout: &Rollout, now: Timestamp) -> bool {
        let Rollout::Replace { pod, uid, message } = rollout else {
            return false;
        };
        if !self.rollouts.may_delete(uid, now) {
            return false;
        }
        match self.writer.delete_pod(pod, uid).await {
            Ok(()) => {
                tracing::info!(%pod, namespace = %self.key.namespace, why = %message, "pod replaced");
                self.deleted.insert(uid.clone());
                false
            }
            Err(error) => {
                tracing::warn!(%pod, namespace = %self.key.namespace, reason = error.reason(), error = %chain(&error), "pod not replaced");
                true
            }
        }
    }

    async fn create_missing_pod(&self, observed: &Observed) -> bool {
        let set = self.stateful_set();
        let Some(pod) = set.and_then(|set| missing_pods::pod_to_create(observed, &set)) else {
            return false;
        };
        match self.writer.create_pod(&pod).await {
            Ok(()) => {
                tracing::info!(pod = %pod.name_any(), namespace = %self.key.namespace, "pod created: its StatefulSet is blocked by a pod without the volume");
                false
            }
            Err(error) => {
                tracing::warn!(pod = %pod.name_any(), namespace = %self.key.namespace, reason = error.reason(), error = %chain(&error), "cannot create pod");
                true
            }
        }
    }

    fn stateful_set(&self) -> Option<StatefulSet> {
        self.cached(&self.key.name)
    }

    fn cached<K: DeserializeOwned + 'static>(&self, name: &str) -> Option<K> {
        self.context.stores.caches.get(&self.key.namespace, name)
    }
}

async fn sleep_until_due(due: Option<Instant>) {
    match due {
        Some(at) => sleep_until(at).await,
        None => std::future::pending().await,
    }
}

fn is_owned_by(object: &impl ResourceExt, cluster: &PbxCluster) -> bool {
    let mut owners = object.owner_references().iter();
    owners.any(|owner| cluster.metadata.uid.as_ref() == Some(&owner.uid))
}

fn created_at(cluster: &PbxCluster) -> Timestamp {
    let created_at = cluster.creation_timestamp();
    created_at.map_or(Timestamp::UNIX_EPOCH, |time| time.0)
}

fn from_now(at: Timestamp, now: Timestamp) -> Instant {
    let wait = Duration::try_from(at.duration_since(now)).unwrap_or_default();
    Instant::now() + wait
}
