//! The first step for a cluster that has no witness Lease of its own yet, and finds what another of its name has left: after a restore by a
//! backup tool, a deletion that orphaned the objects, or one that is still under way. [`plan`] is pure.
//!
//! A restored seat map names pods that no longer exist and will never vacate their seats (R13), so it is replaced. The new one is withheld for as
//! long as a hold of the old Lease may last (R9): see `observe/seats/withheld.rs`.

use std::time::Duration;

use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::api::coordination::v1::Lease;
use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::api::discovery::v1::EndpointSlice;
use kube::ResourceExt;
use kube::api::ListParams;
use pbx_crds::PbxCluster;
use pbx_crds::Reason;
use pbx_crds::error_chain::chain;
use pbx_crds::names::BY_HAND;
use pbx_crds::names::{self, VIP_OWNER_ANNOTATION};
use pbx_crds::network::NetworkMode;
use pbx_crds::quorum::QuorumRecord;
use pbx_crds::report::Problem;
use serde_json::{Map, Value, json};

use super::{Applied, ApplyError, Objects};
use crate::annotate::annotate;
use crate::cluster::build;
use crate::cluster_key::ClusterKey;
use crate::facts::TrafficFacts;
use crate::observe::seats::{self, withheld};

/// Neither the end of a pod nor an annotation starts a reconcile.
const RETRY: Duration = Duration::from_secs(2);
/// Keeps a cluster waiting even if the garbage collector removes the objects that showed it to be a restored one.
const UNCONFIRMED: &str = "unconfirmed";

/// What is there, as the API server has it.
struct Found {
    cluster: PbxCluster,
    /// Not the cluster's own.
    lease: Option<Lease>,
    slice: Option<EndpointSlice>,
    stateful_set: Option<StatefulSet>,
    pods: Vec<Pod>,
}

#[derive(Debug, PartialEq, Eq)]
enum Plan {
    /// The cluster is new, or has lost its Lease: `witness.rs` makes one.
    MakeLease,
    /// The Lease was lost, and an old copy has been put in its place.
    ReplaceCopy,
    /// Pods of a deleted cluster may still serve.
    WaitForPods(Vec<String>),
    /// An occupant lives, so the Lease is the one in use, and only its owner changes.
    AdoptAsItIs,
    /// Nothing here can tell whether the original still holds the floating addresses.
    WaitForConfirmation,
    /// Empty seats, with an epoch above which all new ones lie (I2).
    Withhold { epoch: u64 },
}

fn plan(found: &Found) -> Plan {
    let Found {
        cluster,
        lease,
        pods,
        ..
    } = found;
    let uid = cluster.uid().unwrap_or_default();
    let witness = cluster
        .status
        .as_ref()
        .and_then(|status| status.witness.as_ref());
    match (witness.map(|witness| &witness.cluster_uid), lease) {
        (Some(Some(own)), Some(_)) if *own == uid => return Plan::ReplaceCopy,
        (Some(Some(own)), None) if *own == uid => return Plan::MakeLease,
        // 0.1.0 wrote no UID. Keeping the seats of its status is safe in either case.
        (Some(None), None) => return Plan::MakeLease,
        _ => {}
    }
    let ending = pods.iter().filter(|pod| is_ending(pod, found));
    let ending: Vec<String> = ending.map(ResourceExt::name_any).collect();
    if !ending.is_empty() {
        return Plan::WaitForPods(ending);
    }
    let record = lease.as_ref().and_then(seats::record_of);
    let mut occupants = record.iter().flat_map(|record| &record.seats.occupants);
    if occupants.any(|occupant| pods.iter().any(|pod| pod.uid() == *occupant)) {
        return Plan::AdoptAsItIs;
    }
    let vip_owner = cluster.annotations().get(VIP_OWNER_ANNOTATION);
    let is_restored = lease.is_some()
        || witness.is_some()
        || vip_owner.is_some()
        || found.stateful_set.is_some()
        || !pods.is_empty();
    if !is_restored {
        return Plan::MakeLease;
    }
    if cluster.spec.network.mode == NetworkMode::Host && vip_owner != Some(&uid) {
        return Plan::WaitForConfirmation;
    }
    let of_status = cluster.status.as_ref().and_then(|status| status.epoch);
    let of_slice = found
        .slice
        .as_ref()
        .map(|slice| TrafficFacts::of(slice).epoch);
    let known = u64::try_from(of_status.max(of_slice).unwrap_or(0)).unwrap_or(0);
    Plan::Withhold {
        epoch: record.map_or(0, |record| record.epoch).max(known),
    }
}

/// Whether the pod is terminating, or the garbage collector is about to delete it.
fn is_ending(pod: &Pod, found: &Found) -> bool {
    let lasting = found.stateful_set.as_ref().filter(|set| {
        let mut owners = set.owner_references().iter();
        set.metadata.deletion_timestamp.is_none()
            && owners.all(|owner| Some(&owner.uid) == found.cluster.metadata.uid.as_ref())
    });
    let lasting = lasting.and_then(ResourceExt::uid);
    let mut owners = pod.owner_references().iter();
    pod.metadata.deletion_timestamp.is_some()
        || owners.any(|owner| Some(&owner.uid) != lasting.as_ref())
}

impl Objects<'_> {
    /// Returns the result of this reconcile if the cluster has to wait. Nothing may be applied until then.
    pub(super) async fn restore(
        &self,
        cluster: &PbxCluster,
    ) -> Result<Option<Applied>, ApplyError> {
        let name = names::lease(&self.cluster.name);
        if self.cached::<Lease>(&name).is_some() {
            self.note_vip_owner(cluster, &self.cluster.uid).await;
            return Ok(None);
        }
        if self.is_plainly_new(cluster) {
            return Ok(None);
        }
        let lease = self.get::<Lease>(&name).await?;
        if let Some(lease) = &lease {
            if self.check_owner(lease).is_ok() {
                return Ok(None);
            }
            self.check_adoptable(lease)?;
        }
        let found = self.find(lease).await?;
        match (plan(&found), &found.lease) {
            (Plan::WaitForPods(pods), _) => return Ok(Some(waiting(old_pods_problem(&pods)))),
            (Plan::WaitForConfirmation, _) => {
                if !found
                    .cluster
                    .annotations()
                    .contains_key(VIP_OWNER_ANNOTATION)
                {
                    self.note_vip_owner(&found.cluster, UNCONFIRMED).await;
                }
                return Ok(Some(waiting(self.confirmation_problem())));
            }
            (Plan::Withhold { epoch }, _) => self.start_anew(&found, epoch).await?,
            (Plan::AdoptAsItIs, Some(lease)) => drop(self.owned(lease).await?),
            (Plan::ReplaceCopy, Some(lease)) => {
                let record = self.record_from_status().await?;
                self.replace_lease(lease, names::LEASE_ANNOTATION, &record)
                    .await?;
            }
            (Plan::MakeLease | Plan::AdoptAsItIs | Plan::ReplaceCopy, _) => {}
        }
        Ok(None)
    }

    /// Spares a new cluster the calls of [`Self::find`].
    fn is_plainly_new(&self, cluster: &PbxCluster) -> bool {
        let (caches, key) = (&self.context.caches, ClusterKey::of(cluster));
        cluster
            .status
            .as_ref()
            .is_none_or(|status| status.witness.is_none())
            && !cluster.annotations().contains_key(VIP_OWNER_ANNOTATION)
            && caches.pods(&key).is_empty()
            && caches
                .get::<StatefulSet>(&key.namespace, &key.name)
                .is_none()
            && caches
                .get::<Lease>(&key.namespace, &names::lease(&key.name))
                .is_none()
    }

    /// The pods are read after the Lease: a pod that takes a seat meanwhile makes the write of the Lease fail.
    async fn find(&self, lease: Option<Lease>) -> Result<Found, ApplyError> {
        let name = &self.cluster.name;
        let labelled = ListParams::default().labels(&format!("{}={name}", names::CLUSTER_LABEL));
        let listed = self.api::<Pod>().list(&labelled).await;
        let mut pods = listed
            .map_err(|source| ApplyError::Get {
                kind: "the pods of".into(),
                name: name.clone(),
                source,
            })?
            .items;
        pods.retain(|pod| names::seat_of_pod(name, &pod.name_any()).is_some());
        let stateful_set = self.get::<StatefulSet>(name).await?;
        Ok(Found {
            cluster: self.stored_cluster().await?,
            lease,
            slice: self.get(&names::endpoint_slice(name)).await?,
            stateful_set: stateful_set.filter(|set| self.check_adoptable(set).is_ok()),
            pods,
        })
    }

    /// Empties the slice, whose address may be the original's or any other pod's by now, and withholds a new seat map.
    async fn start_anew(&self, found: &Found, epoch: u64) -> Result<(), ApplyError> {
        let slice = found.slice.as_ref();
        if let Some(slice) = slice.filter(|slice| self.check_owner(*slice).is_err()) {
            let annotations = json!({names::EPOCH_ANNOTATION: null, names::PORTS_ANNOTATION: null});
            let patch = json!({"metadata": {"annotations": annotations}, "endpoints": []});
            self.adopt(slice, patch).await?;
        }
        let record = QuorumRecord {
            epoch,
            ..QuorumRecord::first(self.cluster.nodes)
        };
        if let Some(lease) = &found.lease {
            return self
                .replace_lease(lease, withheld::ANNOTATION, &record)
                .await;
        }
        let mut metadata = build::metadata(self.cluster, names::lease(&self.cluster.name));
        metadata.annotations =
            Some([(withheld::ANNOTATION.into(), json!(record).to_string())].into());
        self.create(&Lease {
            metadata,
            spec: None,
        })
        .await
        .map(drop)
    }

    /// Adopts `lease` with `record` under `annotation`, in place of all that the sidecars have written there.
    async fn replace_lease(
        &self,
        lease: &Lease,
        annotation: &str,
        record: &QuorumRecord,
    ) -> Result<(), ApplyError> {
        let written = lease
            .annotations()
            .keys()
            .filter(|name| name.starts_with(names::GROUP));
        let mut annotations: Map<_, _> = written.map(|name| (name.clone(), Value::Null)).collect();
        annotations.insert(annotation.into(), json!(record).to_string().into());
        let patch = json!({"metadata": {"annotations": annotations}, "spec": null});
        self.adopt(lease, patch).await.map(drop)
    }

    /// A restored PbxCluster may come before its objects and without its status. Then only this annotation, with another UID, shows what it is.
    /// A failure blocks nothing: the chart of an older release does not allow the write.
    async fn note_vip_owner(&self, cluster: &PbxCluster, value: &str) {
        let noted = cluster.annotations().get(VIP_OWNER_ANNOTATION);
        if self.cluster.vip_config.is_none() || noted.is_some_and(|noted| noted == value) {
            return;
        }
        if let Err(error) =
            annotate(&self.context.client, cluster, VIP_OWNER_ANNOTATION, value).await
        {
            tracing::warn!(cluster = self.cluster.name, namespace = self.cluster.namespace, error = %chain(&error), "cannot note the owner of the floating addresses");
        }
    }

    fn confirmation_problem(&self) -> Problem {
        let (name, namespace, uid) = (
            &self.cluster.name,
            &self.cluster.namespace,
            &self.cluster.uid,
        );
        Problem {
            reason: Reason::RestoreUnconfirmed,
            message: format!(
                "this cluster was restored or copied, and the original may still hold its floating addresses. Once that is certainly stopped: kubectl annotate pbx {name} --namespace {namespace} {BY_HAND} --overwrite {VIP_OWNER_ANNOTATION}={uid}"
            ),
        }
    }
}

fn waiting(problem: Problem) -> Applied {
    Applied {
        problem: Some(problem),
        growth: None,
        user_hash: None,
        retry_after: Some(RETRY),
    }
}

fn old_pods_problem(pods: &[String]) -> Problem {
    Problem {
        reason: Reason::OldPodsRemain,
        message: format!(
            "waiting for the end of {}, of an earlier cluster of this name; if the machine of such a pod is certainly off, delete its Node object",
            pods.join(", ")
        ),
    }
}

#[cfg(test)]
#[path = "restore_tests.rs"]
mod tests;
