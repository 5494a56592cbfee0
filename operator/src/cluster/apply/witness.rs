//! The witness Lease: made by the operator alone, and only when it is missing (R9). Its content is the sidecars' from then on.
//!
//! The seat map is written into the status *before* the Lease, and a recreated Lease takes its map from the status, so no request to leave is ever
//! forgotten (R13). A pod that took its seat after the status was written is found in the last watch event of the lost Lease (`last_seats.rs`), or by
//! its Pod object.

use k8s_openapi::api::coordination::v1::Lease;
use k8s_openapi::api::core::v1::Pod;
use kube::ResourceExt;
use pbx_crds::quorum::{QuorumRecord, SeatsRecord};
use pbx_crds::status::WitnessStatus;
use pbx_crds::{PbxCluster, names};

use super::{ApplyError, Objects};
use crate::cluster::build;
use crate::cluster_key::ClusterKey;
use crate::observe::seats;
use crate::observe::status_patch::{StatusError, StatusPatcher};

impl Objects<'_> {
    /// Makes the Lease if there is none.
    pub(super) async fn ensure_lease(&self) -> Result<(), ApplyError> {
        let name = names::lease(&self.cluster.name);
        if let Some(lease) = self.get::<Lease>(&name).await? {
            return self.check_owner(&lease);
        }
        let record = self.record_from_status().await?;
        let lease = self.lease(name, &record);
        self.create(&lease).await.map(drop)
    }

    /// This very cluster, read uncached. Fails once it is deleted.
    pub(super) async fn stored_cluster(&self) -> Result<PbxCluster, ApplyError> {
        let found: Option<PbxCluster> = self.get(&self.cluster.name).await?;
        let same = found.filter(|found| {
            found.uid().as_ref() == Some(&self.cluster.uid)
                && found.metadata.deletion_timestamp.is_none()
        });
        same.ok_or_else(|| self.status_error(StatusError::Gone))
    }

    /// The record saved in the status; writes an empty seat map there first if it has none. Reads uncached: a stale status would lose the map.
    pub(super) async fn record_from_status(&self) -> Result<QuorumRecord, ApplyError> {
        let cluster = self.stored_cluster().await?;
        let status = cluster.status.clone().unwrap_or_default();
        let epoch = u64::try_from(status.epoch.unwrap_or(0)).unwrap_or(0);
        // A restored status may arrive at any moment; its seats are another cluster's.
        let is_own = |witness: &&WitnessStatus| {
            let written_for = witness.cluster_uid.as_ref();
            written_for.is_none_or(|uid| *uid == self.cluster.uid)
        };
        let Some(witness) = status.witness.as_ref().filter(is_own) else {
            self.write_empty_map(&cluster).await?;
            let first = QuorumRecord::first(self.cluster.nodes);
            return Ok(QuorumRecord { epoch, ..first });
        };
        // Use the seat count that the lost Lease had or was about to get: the spec may have changed since.
        let mut record = QuorumRecord::made_again(epoch, witness);
        let last = &self.context.last_seats;
        last.update_occupants(&self.cluster.uid, &mut record.seats);
        self.seat_present_pods(&mut record.seats).await?;
        Ok(record)
    }

    /// A pod may have taken its seat between the last copy of the map and the loss of the Lease. Were its seat empty in the new
    /// Lease, a successor could vote from it while the old pod still does: two majorities, so two actives.
    async fn seat_present_pods(&self, seats: &mut SeatsRecord) -> Result<(), ApplyError> {
        for (seat, occupant) in seats.occupants.iter_mut().enumerate() {
            if occupant.is_some() {
                continue;
            }
            let found: Option<Pod> = self
                .get(&names::pod(&self.cluster.name, seat as u8))
                .await?;
            let is_ours =
                |pod: &Pod| pod.labels().get(names::CLUSTER_LABEL) == Some(&self.cluster.name);
            *occupant = found.filter(is_ours).and_then(|pod| pod.uid());
        }
        Ok(())
    }

    async fn write_empty_map(&self, cluster: &PbxCluster) -> Result<(), ApplyError> {
        let witness = WitnessStatus {
            lease: names::lease(&self.cluster.name),
            cluster_uid: Some(self.cluster.uid.clone()),
            seats: vec![String::new(); usize::from(self.cluster.nodes)],
            ..WitnessStatus::default()
        };
        let status = StatusPatcher::new(self.context.client.clone(), &ClusterKey::of(cluster));
        let written = status.merge(cluster, seats::status_patch(&witness)).await;
        written
            .map(drop)
            .map_err(|source| self.status_error(source))
    }

    fn status_error(&self, source: StatusError) -> ApplyError {
        ApplyError::Status {
            name: self.cluster.name.clone(),
            source,
        }
    }

    fn lease(&self, name: String, record: &QuorumRecord) -> Lease {
        let content = serde_json::to_string(record).expect("a quorum record is JSON");
        let mut metadata = build::metadata(self.cluster, name);
        metadata.annotations = Some([(names::LEASE_ANNOTATION.to_owned(), content)].into());
        Lease {
            metadata,
            spec: None,
        }
    }
}
