//! One cluster in a namespace of its own: what its user, the StatefulSet controller, kubelet and its sidecars would write.

use std::fmt::Debug;
use std::net::{IpAddr, Ipv4Addr};

use anyhow::{Context, Result};
use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::api::coordination::v1::Lease;
use k8s_openapi::api::core::v1::{ConfigMap, Namespace, Pod};
use k8s_openapi::api::discovery::v1::EndpointSlice;
use kube::api::{Api, Patch, PatchParams, PostParams};
use kube::core::NamespaceResourceScope;
use kube::{Client, Resource, ResourceExt as _};
use pbx_crds::{PbxCluster, names};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, from_value, json};

/// The name of every cluster.
pub(super) const NAME: &str = "office";
pub(super) const SEATS: [u8; 2] = [0, 1];
const REVISION: &str = "office-1";
const FIRST_POD_ADDRESS: Ipv4Addr = Ipv4Addr::new(198, 18, 128, 1);
const SINCE: &str = "2026-01-01T00:00:00Z";

pub(super) struct Tenant {
    client: Client,
    number: u32,
    /// Of its sidecars' key.
    fingerprint: String,
    pod_uids: Vec<String>,
    /// The seat of the active. It is promoted under the epoch that is one higher.
    pub(super) active: u8,
}

impl Tenant {
    pub(super) fn new(client: Client, number: u32, fingerprint: String) -> Self {
        Self {
            client,
            number,
            fingerprint,
            pod_uids: Vec::new(),
            active: 0,
        }
    }

    pub(super) fn namespace(&self) -> String {
        format!("tenant-{}", self.number)
    }

    pub(super) fn address(&self, seat: u8) -> IpAddr {
        let offset = self.number * 2 + u32::from(seat);
        Ipv4Addr::from_bits(FIRST_POD_ADDRESS.to_bits() + offset).into()
    }

    /// The namespace, and the ConfigMap with Asterisk's files.
    pub(super) async fn create_namespace(&self) -> Result<()> {
        let namespace = from_value(json!({"metadata": {"name": self.namespace()}}))?;
        let namespaces = Api::<Namespace>::all(self.client.clone());
        namespaces
            .create(&PostParams::default(), &namespace)
            .await?;
        let files = json!({"metadata": {"name": "files"}, "data": {"pjsip.conf": ""}});
        self.create::<ConfigMap>(files).await.map(drop)
    }

    pub(super) async fn create_cluster(&self) -> Result<()> {
        let spec = json!({"asterisk": {"config": {"configMap": "files"}}});
        let cluster = json!({"metadata": {"name": NAME}, "spec": spec});
        self.create::<PbxCluster>(cluster).await.map(drop)
    }

    /// The pods of the StatefulSet, not yet running.
    pub(super) async fn create_pods(&mut self) -> Result<()> {
        let sets = self.api::<StatefulSet>();
        let set = sets.get(NAME).await?;
        let template = &set.spec.as_ref().context("no spec")?.template;
        for seat in SEATS {
            let mut pod = serde_json::to_value(template)?;
            pod["metadata"]["name"] = json!(names::pod(NAME, seat));
            pod["metadata"]["labels"]["controller-revision-hash"] = json!(REVISION);
            pod["metadata"]["ownerReferences"] = json!([set.controller_owner_ref(&())]);
            // As the StatefulSet's controller does for each template of a claim.
            let claims = set
                .spec
                .iter()
                .flat_map(|it| it.volume_claim_templates.iter().flatten());
            for name in claims.filter_map(|it| it.metadata.name.as_deref()) {
                let claim = json!({"claimName": format!("{name}-{}", names::pod(NAME, seat))});
                let volumes = pod["spec"]["volumes"]
                    .as_array_mut()
                    .context("the pod has no volumes")?;
                volumes.push(json!({"name": name, "persistentVolumeClaim": claim}));
            }
            pod["spec"]["nodeName"] = json!(format!("node-{seat}"));
            let uid = self.create::<Pod>(pod).await?.uid();
            self.pod_uids.push(uid.context("no UID")?);
        }
        let status = Patch::Merge(json!({"status": {
            "replicas": 2, "updateRevision": REVISION, "observedGeneration": set.metadata.generation,
        }}));
        let params = PatchParams::default();
        sets.patch_status(NAME, &params, &status).await?;
        Ok(())
    }

    /// The pods become ready, take their seats, and the active takes the traffic.
    pub(super) async fn run_pods(&self) -> Result<()> {
        let (pods, params) = (self.api::<Pod>(), PatchParams::default());
        let keys = SEATS.into_iter().zip(&self.pod_uids).map(|(seat, uid)| {
            (
                names::tls_key_annotation(seat),
                json!(format!("{uid} {}", self.fingerprint)),
            )
        });
        let patch = Patch::Merge(json!({"metadata": {"annotations": keys.collect::<Value>()}}));
        let (leases, name) = (self.api::<Lease>(), names::detour(NAME));
        leases.patch_metadata(&name, &params, &patch).await?;
        for seat in SEATS {
            let status = Patch::Merge(json!({"status": {
                "phase": "Running", "podIP": self.address(seat), "conditions": [{"type": "Ready", "status": "True"}],
            }}));
            let name = names::pod(NAME, seat);
            pods.patch_status(&name, &params, &status).await?;
        }
        let seats = json!({"count": 2, "occupants": self.pod_uids, "requested": [false, false]});
        let record =
            json!({"holder": {"kind": "Nobody"}, "epoch": 1, "holdMs": 800, "seats": seats});
        let annotations = json!({names::LEASE_ANNOTATION: record.to_string()});
        let patch = Patch::Merge(json!({"metadata": {"annotations": annotations}}));
        leases
            .patch_metadata(&names::lease(NAME), &params, &patch)
            .await?;
        self.take_traffic().await
    }

    /// Points the EndpointSlice at the active.
    pub(super) async fn take_traffic(&self) -> Result<()> {
        let uid = &self.pod_uids[usize::from(self.active)];
        let target = json!({"kind": "Pod", "name": names::pod(NAME, self.active), "uid": uid});
        let endpoint = json!({"addresses": [self.address(self.active)], "targetRef": target});
        let patch = Patch::Merge(json!({"endpoints": [endpoint]}));
        let (slices, name) = (self.api::<EndpointSlice>(), names::endpoint_slice(NAME));
        let params = PatchParams::default();
        slices.patch_metadata(&name, &params, &patch).await?;
        Ok(())
    }

    /// The report of a healthy node.
    pub(super) fn report(&self, seat: u8) -> Value {
        let (role, detail) = if seat == self.active {
            ("active", "Serving")
        } else {
            ("standby", "Ready")
        };
        let mut entries = json!({"1": {
            "epoch": 1, "time": SINCE, "to": names::pod(NAME, 0), "cause": "Startup", "planned": true, "detectionMs": 1, "promotionMs": 2,
        }});
        if self.active == 1 {
            entries["2"] = json!({
                "epoch": 2, "time": SINCE, "from": names::pod(NAME, 0), "to": names::pod(NAME, 1), "cause": "AsteriskExited", "planned": false,
                "detectionMs": 1, "promotionMs": 2,
            });
        }
        let peer = names::pod(NAME, 1 - seat);
        json!({
            "node": names::pod(NAME, seat), "uid": self.pod_uids[usize::from(seat)], "role": role, "detail": detail, "since": SINCE,
            "epoch": self.active + 1, "active": names::pod(NAME, self.active), "ready": true, "holdsWitness": false, "terminating": false,
            "asterisk": {"state": "Running", "version": "22.10.1"}, "configHash": "72e3538a26ed", "health": {"level": "Good"},
            "links": [{"name": peer, "state": "Up"}], "peers": [{"name": peer, "heard": true, "ready": true}],
            "ledger": {"entries": entries},
        })
    }

    async fn create<K>(&self, object: Value) -> Result<K>
    where
        K: Resource<Scope = NamespaceResourceScope, DynamicType = ()>
            + Clone
            + Debug
            + Serialize
            + DeserializeOwned,
    {
        let (api, object) = (self.api::<K>(), from_value(object)?);
        Ok(api.create(&PostParams::default(), &object).await?)
    }

    fn api<K: Resource<Scope = NamespaceResourceScope, DynamicType = ()>>(&self) -> Api<K> {
        Api::namespaced(self.client.clone(), &self.namespace())
    }
}
