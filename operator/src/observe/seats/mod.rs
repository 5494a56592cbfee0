//! The operator's part in the seat map of the witness Lease (R13): it keeps the copy in the status, and vacates the seat of an occupant that
//! certainly never votes again. [`count`] changes the number of seats, and [`withheld`] is the map of a restored cluster.
//!
//! The sidecars do the rest: they fill seats, ask occupants to leave and vacate their seats. The operator steps in only where it alone can know that
//! the occupant is dead: the pod is gone, and either it or kubelet has said so ([`departure`]), or its node was deleted, tainted out-of-service or
//! rebooted ([`reboot`]). In case the Lease is lost midway, the request is written first to the status, then to the Lease; the seat is emptied Tq later. The holder and its hold are preserved, and
//! each write is conditional on the version read.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::coordination::v1::Lease;
use k8s_openapi::api::core::v1::Node;
use kube::api::{Api, PostParams};
use kube::{Client, ResourceExt};
use pbx_crds::error_chain::chain;
use pbx_crds::quorum::{HolderRecord, QuorumRecord};
use pbx_crds::status::{MachineStatus, WitnessStatus};
use pbx_crds::timing::Timings;
use pbx_crds::{PbxCluster, names};
use serde_json::json;
use tokio::time::{Instant, timeout};

use super::status_patch::{StatusError, StatusPatcher};
use crate::cache::Caches;
use crate::cluster_key::ClusterKey;
use crate::facts::Observed;

const CALL_TIMEOUT: Duration = Duration::from_secs(5);
/// How often an orphaned seat is checked. Sidecars need about a second to settle the usual case among themselves.
const RECHECK_INTERVAL: Duration = Duration::from_secs(2);
const OUT_OF_SERVICE: &str = "node.kubernetes.io/out-of-service";

pub mod count;
pub mod departure;
pub mod predecessor;
pub mod reboot;
pub mod withheld;

/// The next action on the seats.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SeatStep {
    /// Write this into the status.
    WriteStatus(WitnessStatus),
    /// Ask the occupant of this seat to leave: write it into the Lease.
    Request(usize),
    /// Empty this seat.
    Vacate(usize),
    /// Change the number of seats in the Lease.
    Resize(u8),
    /// The occupant is certainly dead, but the quarantine has not elapsed.
    Wait,
}

/// The copy of the map in the status. A request that the Lease does not show yet stays, as long as its occupant does.
pub fn witness_status(
    lease: String,
    record: &QuorumRecord,
    old: Option<&WitnessStatus>,
    observed: &Observed,
) -> WitnessStatus {
    let old = old.cloned().unwrap_or_default();
    let occupants = &record.seats.occupants;
    let uid_of = |seat: usize| occupants.get(seat).cloned().flatten().unwrap_or_default();
    let is_kept = |seat: usize| old.seats.get(seat) == Some(&uid_of(seat));
    let count = count::count_for_status(record, &old, observed.nodes);
    let seats = 0..usize::from(count);
    let requested = seats.clone().filter(|seat| {
        let in_lease = record.seats.requested.get(*seat).copied().unwrap_or(false);
        let in_status = old.requested.iter().any(|one| usize::from(*one) == *seat);
        !uid_of(*seat).is_empty() && (in_lease || (in_status && is_kept(*seat)))
    });
    let node_name = |seat: usize| {
        let pod = observed.pods.values().find(|pod| pod.uid == uid_of(seat));
        let seen = pod.and_then(|pod| pod.node_name.clone());
        let known = old.node_names.get(seat).filter(|_| is_kept(seat)).cloned();
        seen.or(known).unwrap_or_default()
    };
    WitnessStatus {
        lease,
        cluster_uid: old.cluster_uid.clone(),
        requested: requested.map(|seat| seat as u8).collect(),
        // A hold of the lost Lease may outlast a second loss (R9).
        resizing: count != record.seats.count
            || (!count.is_multiple_of(2) && record.holder == HolderRecord::Created),
        node_names: seats.clone().map(node_name).collect(),
        machines: Vec::new(),
        seats: seats.map(uid_of).collect(),
    }
}

/// The next step for a seat whose occupant has been known to be dead for `dead_for`.
pub fn for_dead_occupant(
    seat: usize,
    record: &QuorumRecord,
    status: &WitnessStatus,
    dead_for: Duration,
    quarantine: Duration,
) -> SeatStep {
    let number = seat as u8;
    if !status.requested.contains(&number) {
        let mut asked = status.clone();
        asked.requested.push(number);
        asked.requested.sort_unstable();
        return SeatStep::WriteStatus(asked);
    }
    if record.seats.requested.get(seat) != Some(&true) {
        return SeatStep::Request(seat);
    }
    if dead_for < quarantine {
        return SeatStep::Wait;
    }
    SeatStep::Vacate(seat)
}

/// Whether the pods of `node` are certainly dead: the Node is deleted, or an administrator tainted it out-of-service.
pub fn is_lost(node: Option<&Node>) -> bool {
    let Some(node) = node else { return true };
    let taints = node.spec.as_ref().and_then(|spec| spec.taints.as_ref());
    taints
        .into_iter()
        .flatten()
        .any(|taint| taint.key == OUT_OF_SERVICE)
}

/// The merge patch that writes `witness`. It lists every field, because an omitted field would keep its old value.
pub fn status_patch(witness: &WitnessStatus) -> serde_json::Value {
    let WitnessStatus {
        lease,
        cluster_uid,
        seats,
        requested,
        node_names,
        machines,
        resizing,
    } = witness;
    json!({"witness": {
        "lease": lease, "seats": seats, "requested": requested, "nodeNames": node_names, "machines": machines,
        "resizing": resizing, "clusterUid": cluster_uid
    }})
}

/// Why a call failed.
#[derive(Debug, thiserror::Error)]
pub enum SeatError {
    #[error("cannot write the seat map into the status")]
    Status(#[source] StatusError),
    #[error("cannot read node {node}")]
    GetNode {
        /// The Node's name.
        node: String,
        /// The API server's error.
        source: kube::Error,
    },
    #[error("cannot write the seat map into the Lease")]
    Lease(#[source] kube::Error),
    #[error("the API server did not answer within {} s", CALL_TIMEOUT.as_secs())]
    Timeout,
}

/// The boot ID and the session with which an occupant has last voted.
type LastVoter = (String, Option<u64>);

/// Reconciles the seats of one cluster.
pub struct SeatReconciler {
    client: Client,
    key: ClusterKey,
    status: StatusPatcher,
    /// By occupant UID: the boot and session in which the occupant voted, and since when it has been known to be dead.
    dead_since: HashMap<String, (LastVoter, Instant)>,
    /// By UID, the sessions that have reported their departure while their pod's object was gone.
    departed: HashMap<String, Option<u64>>,
    caches: Arc<Caches>,
    machines: reboot::BootIdLookups,
    /// The version of the Lease that was seen last, and since when.
    watched: Option<(String, Instant)>,
}

impl SeatReconciler {
    pub fn new(
        client: Client,
        key: ClusterKey,
        status: StatusPatcher,
        caches: Arc<Caches>,
    ) -> Self {
        Self {
            status,
            client,
            key,
            dead_since: HashMap::new(),
            departed: HashMap::new(),
            caches,
            machines: reboot::BootIdLookups::default(),
            watched: None,
        }
    }

    /// A pod whose object is gone reports that its sidecar has departed.
    pub fn on_departed(&mut self, uid: &str, session: Option<u64>) {
        self.departed.insert(uid.to_owned(), session);
    }

    /// Runs one turn; returns when the next is due if no event comes first.
    pub async fn sync(
        &mut self,
        cluster: &PbxCluster,
        observed: &Observed,
        lease: Option<&Lease>,
    ) -> Option<Instant> {
        let lease = lease?;
        match self.try_sync(cluster, observed, lease).await {
            Ok(is_settled) => (!is_settled).then(|| Instant::now() + RECHECK_INTERVAL),
            Err(error) => {
                tracing::warn!(cluster = %self.key.name, namespace = %self.key.namespace, error = %chain(&error), "cannot reconcile the seat map");
                Some(Instant::now() + RECHECK_INTERVAL)
            }
        }
    }

    /// Returns whether all is settled.
    async fn try_sync(
        &mut self,
        cluster: &PbxCluster,
        observed: &Observed,
        lease: &Lease,
    ) -> Result<bool, SeatError> {
        let (uid, withheld) = (
            cluster.uid().unwrap_or_default(),
            withheld::record_of(lease),
        );
        if let Some(patch) = withheld::status_reset(&observed.status, &uid, withheld.is_some()) {
            let written = self.status.merge(cluster, patch).await;
            return written.map(|_| false).map_err(SeatError::Status);
        }
        if let Some(record) = withheld {
            if let Some(record) = withheld::released(&record, observed, self.watch(lease)) {
                // The status first, as before any new Lease.
                let mut witness = witness_status(lease.name_any(), &record, None, observed);
                witness.cluster_uid = Some(uid);
                self.write_status(cluster, &witness).await?;
                self.write_lease(lease, &record).await?;
            }
            return Ok(false);
        }
        match record_of(lease) {
            Some(record) => self.sync_seats(cluster, observed, lease, &record).await,
            None => Ok(true),
        }
    }

    async fn sync_seats(
        &mut self,
        cluster: &PbxCluster,
        observed: &Observed,
        lease: &Lease,
        record: &QuorumRecord,
    ) -> Result<bool, SeatError> {
        let old = observed.status.witness.as_ref();
        let mut now = witness_status(lease.name_any(), record, old, observed);
        now.cluster_uid = cluster.uid();
        let mut is_settled = self.find_machines(lease, &mut now, old).await?;
        if old != Some(&now) {
            self.write_status(cluster, &now).await?;
        }
        let occupants = &record.seats.occupants;
        let is_seated = |uid: &String| occupants.iter().flatten().any(|occupant| occupant == uid);
        self.dead_since.retain(|uid, _| is_seated(uid));
        self.departed.retain(|uid, _| is_seated(uid));
        for (seat, uid) in occupants.iter().enumerate() {
            let Some(uid) = uid else { continue };
            if observed.pods.values().any(|pod| pod.uid == *uid) {
                continue;
            }
            is_settled = false;
            let node = now.node_names.get(seat).cloned().unwrap_or_default();
            let machine = now.machines.get(seat).cloned().unwrap_or_default();
            let has_left = departure::has_left(lease, seat as u8, uid);
            let has_reported = (self.departed.get(uid)).is_some_and(|session| {
                departure::is_last_session(lease, seat as u8, uid, *session)
            });
            if !has_left && (has_reported || self.caches.has_pod_ended(uid)) {
                let with_word = departure::with_word(lease, seat as u8, uid);
                return self.write_lease(&with_word, record).await.map(|()| false);
            }
            if has_left || (!node.is_empty() && self.is_certainly_dead(&node, &machine).await?) {
                let session = departure::session_of(lease, seat as u8, uid);
                let since = self.dead_for(uid, (machine.boot_id, session));
                // A node that has not got new timings yet counts the dead occupant's vote by its own (R16).
                let reported = observed
                    .reports
                    .values()
                    .filter_map(|node| node.report.timings);
                let of_spec = Timings::of(&cluster.spec.failover).wait_for_dead_votes();
                let quarantine = reported
                    .map(|timings| timings.wait_for_dead_votes())
                    .fold(of_spec, Ord::max);
                let step = for_dead_occupant(seat, record, &now, since, quarantine);
                // A second write would rest on the version before this one.
                if step != SeatStep::Wait {
                    self.apply_step(step, cluster, lease, record).await?;
                    return Ok(false);
                }
            }
        }
        let unchanged_for = self.watch(lease);
        if let Some(step) = count::next_step(record, &now, observed, unchanged_for) {
            self.apply_step(step, cluster, lease, record).await?;
        }
        Ok(is_settled && record.seats.count == observed.nodes)
    }

    /// R9: for how long the Lease has been seen unchanged.
    fn watch(&mut self, lease: &Lease) -> Duration {
        let version = lease.resource_version().unwrap_or_default();
        let since = match &self.watched {
            Some((seen, since)) if *seen == version => *since,
            _ => Instant::now(),
        };
        self.watched = Some((version, since));
        since.elapsed()
    }

    async fn apply_step(
        &self,
        step: SeatStep,
        cluster: &PbxCluster,
        lease: &Lease,
        record: &QuorumRecord,
    ) -> Result<(), SeatError> {
        let mut changed = record.clone();
        match step {
            SeatStep::Wait => return Ok(()),
            SeatStep::WriteStatus(status) => return self.write_status(cluster, &status).await,
            SeatStep::Request(seat) => changed.seats.requested[seat] = true,
            SeatStep::Vacate(seat) => {
                changed.seats.occupants[seat] = None;
                changed.seats.requested[seat] = false;
            }
            SeatStep::Resize(count) => count::resize(&mut changed, count),
        }
        self.write_lease(lease, &changed).await?;
        tracing::info!(cluster = %self.key.name, namespace = %self.key.namespace, ?step, "seat map changed");
        Ok(())
    }

    /// Fills in the occupants' machines from their Node objects. Returns false if a Node should be read again later.
    async fn find_machines(
        &mut self,
        lease: &Lease,
        now: &mut WitnessStatus,
        old: Option<&WitnessStatus>,
    ) -> Result<bool, SeatError> {
        let old = old.map_or(&[][..], |old| &old.machines);
        let mut is_settled = true;
        let mut machines = Vec::new();
        for (seat, uid) in now.seats.iter().enumerate() {
            let boot = reboot::boot_of(lease, seat as u8, uid);
            let known = old.get(seat).filter(|known| known.boot_id == boot);
            let mut machine = known.cloned().unwrap_or_default();
            let node_name = now.node_names.get(seat).cloned().unwrap_or_default();
            let is_unknown =
                machine.boot_id.is_empty() && !boot.is_empty() && !node_name.is_empty();
            if is_unknown && self.machines.should_look_up(&boot) {
                let node = self.node(&node_name).await?;
                machine = reboot::machine_in(node.as_ref(), &boot);
                is_settled &= !machine.boot_id.is_empty();
            }
            machines.push(machine);
        }
        if machines.iter().any(|machine| !machine.boot_id.is_empty()) {
            now.machines = machines;
        }
        Ok(is_settled)
    }

    /// How long the occupant has been known to be dead. A later boot or session may have voted, so the time begins anew.
    fn dead_for(&mut self, uid: &str, voter: LastVoter) -> Duration {
        let new = (voter, Instant::now());
        let known = self.dead_since.entry(uid.to_owned());
        let known = known.or_insert_with(|| new.clone());
        if known.0 != new.0 {
            *known = new;
        }
        known.1.elapsed()
    }

    async fn is_certainly_dead(
        &self,
        node: &str,
        machine: &MachineStatus,
    ) -> Result<bool, SeatError> {
        let node = self.node(node).await?;
        Ok(is_lost(node.as_ref()) || reboot::has_rebooted(machine, node.as_ref()))
    }

    async fn node(&self, node: &str) -> Result<Option<Node>, SeatError> {
        let api = Api::<Node>::all(self.client.clone());
        timeout(CALL_TIMEOUT, api.get_opt(node))
            .await
            .map_err(|_| SeatError::Timeout)?
            .map_err(|source| SeatError::GetNode {
                node: node.into(),
                source,
            })
    }

    async fn write_status(
        &self,
        cluster: &PbxCluster,
        witness: &WitnessStatus,
    ) -> Result<(), SeatError> {
        let written = self.status.merge(cluster, status_patch(witness)).await;
        written.map(drop).map_err(SeatError::Status)
    }

    /// A compare-and-swap: `lease` carries the version that was read.
    async fn write_lease(&self, lease: &Lease, record: &QuorumRecord) -> Result<(), SeatError> {
        let content = serde_json::to_string(record).expect("a quorum record is JSON");
        let mut lease = lease.clone();
        lease.annotations_mut().remove(withheld::ANNOTATION);
        lease
            .annotations_mut()
            .insert(names::LEASE_ANNOTATION.into(), content);
        let api = Api::<Lease>::namespaced(self.client.clone(), &self.key.namespace);
        let name = lease.name_any();
        let params = PostParams::default();
        let result = timeout(CALL_TIMEOUT, api.replace(&name, &params, &lease)).await;
        result
            .map_err(|_| SeatError::Timeout)?
            .map(drop)
            .map_err(SeatError::Lease)
    }
}

/// Parses the Lease's record. `None` if the annotation is missing or invalid; an invalid one is logged.
pub fn record_of(lease: &Lease) -> Option<QuorumRecord> {
    let text = lease.annotations().get(names::LEASE_ANNOTATION)?;
    match serde_json::from_str::<QuorumRecord>(text) {
        Ok(record) => Some(record),
        Err(error) => {
            tracing::error!(lease = %lease.name_any(), namespace = lease.namespace().as_deref(), error = %chain(&error), "the witness Lease is unreadable: delete it, and the operator makes it again from the status");
            None
        }
    }
}

#[cfg(test)]
mod tests;
