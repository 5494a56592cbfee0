//! Makes the cluster the owner of an object that has its labels and no living owner, as after a restore by a backup tool.
//!
//! Not here: the witness Lease, whose content must not be taken over as it is ([`super::restore`]).

use std::borrow::Cow;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::{
    ManagedFieldsEntry, ObjectMeta, OwnerReference,
};
use kube::api::{Patch, PatchParams};
use kube::{Resource as _, ResourceExt as _};
use pbx_crds::{PbxCluster, names};
use serde_json::{Value, json};

use super::{ApplyError, Object, Objects};

impl Objects<'_> {
    /// `live`, owned by the cluster. Fails if it is somebody else's.
    pub(super) async fn owned<'a, K: Object>(&self, live: &'a K) -> Result<Cow<'a, K>, ApplyError> {
        if self.check_owner(live).is_ok() {
            return Ok(Cow::Borrowed(live));
        }
        self.adopt(live, json!({})).await.map(Cow::Owned)
    }

    /// Adopts `live`, which was read from the API server, and merges `patch` into it by the same compare-and-swap.
    pub(super) async fn adopt<K: Object>(
        &self,
        live: &K,
        mut patch: Value,
    ) -> Result<K, ApplyError> {
        let name = live.name_any();
        self.check_adoptable(live)?;
        // The garbage collector would delete what a deleted cluster adopts.
        self.stored_cluster().await?;
        let metadata = &mut patch["metadata"];
        metadata["resourceVersion"] = json!(live.resource_version());
        metadata["ownerReferences"] = json!([self.cluster.owner]);
        if let Some(entry) = spec_as_applied(live.managed_fields()) {
            metadata["managedFields"] = json!([entry]);
        }
        let params = PatchParams {
            field_manager: Some(names::OPERATOR_MANAGER.into()),
            ..PatchParams::default()
        };
        let (api, patch) = (self.api::<K>(), Patch::Merge(patch));
        let call = api.patch(&name, &params, &patch);
        let adopted = self.write(&name, Some(live), call).await?;
        tracing::info!(kind = %K::kind(&()), name, namespace = %self.cluster.namespace, "adopted");
        Ok(adopted)
    }

    pub(super) fn check_adoptable<K: Object>(&self, live: &K) -> Result<(), ApplyError> {
        if is_adoptable(live.meta(), &self.cluster.name) {
            return Ok(());
        }
        self.check_owner(live)
    }
}

/// Whether an object has all labels of `cluster`, and no owner but a PbxCluster of that name, of which only one can exist.
fn is_adoptable(object: &ObjectMeta, cluster: &str) -> bool {
    let has_label = |(name, value): (String, String)| {
        object.labels.as_ref().and_then(|all| all.get(&name)) == Some(&value)
    };
    let is_predecessor = |owner: &OwnerReference| {
        owner.kind == PbxCluster::kind(&())
            && owner.api_version.split('/').next() == Some(names::GROUP)
            && owner.name == cluster
    };
    names::labels(cluster).into_iter().all(has_label)
        && object.owner_references.iter().flatten().all(is_predecessor)
}

/// The entry that makes the restored spec this operator's. While the tool that created the object manages a field too, server-side apply never
/// removes it: a volume or a port that the user takes out later would stay.
fn spec_as_applied(entries: &[ManagedFieldsEntry]) -> Option<Value> {
    let is_ours =
        |entry: &ManagedFieldsEntry| entry.manager.as_deref() == Some(names::OPERATOR_MANAGER);
    if entries.iter().any(is_ours) {
        return None;
    }
    entries.iter().find_map(|entry| {
        let spec = entry.fields_v1.as_ref()?.0.get("f:spec")?;
        Some(json!({
            "manager": names::OPERATOR_MANAGER, "operation": "Apply", "apiVersion": entry.api_version, "time": entry.time,
            "fieldsType": "FieldsV1", "fieldsV1": {"f:spec": spec}
        }))
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::build;
    use crate::testing;

    #[test]
    fn only_a_labelled_object_without_a_living_owner_is_adopted() {
        let cluster = testing::validated("asterisk: {config: {configMap: a}}");
        let restored = |change: fn(&mut ObjectMeta)| {
            let mut object = build::metadata(&cluster, "office".into());
            change(&mut object);
            is_adoptable(&object, "office")
        };
        assert!(restored(|object| object.owner_references = None));
        assert!(restored(|object| {
            object.owner_references.as_mut().unwrap()[0].uid = "former".into();
        }));
        assert!(!restored(|object| {
            object.owner_references.as_mut().unwrap()[0].kind = "Deployment".into();
        }));
        assert!(!restored(|object| {
            object.owner_references = None;
            object.labels = Some([(names::CLUSTER_LABEL.into(), "office".into())].into());
        }));
    }
}
