//! The key that identifies a cluster throughout the operator.

use kube::ResourceExt;
use kube::runtime::reflector::ObjectRef;
use pbx_crds::{PbxCluster, names, storage};

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct ClusterKey {
    pub namespace: String,
    pub name: String,
}

impl ClusterKey {
    pub fn of(cluster: &PbxCluster) -> Self {
        Self {
            namespace: cluster.namespace().unwrap_or_default(),
            name: cluster.name_any(),
        }
    }

    /// The key of the cluster named by the label of `object`.
    pub fn of_labelled(object: &impl ResourceExt) -> Option<Self> {
        Some(Self {
            namespace: object.namespace()?,
            name: object.labels().get(names::CLUSTER_LABEL)?.clone(),
        })
    }

    /// The key of the cluster that has a node with a claim of this name.
    pub fn of_claim(claim: &impl ResourceExt) -> Option<Self> {
        let name = claim.meta().name.as_deref()?;
        let pod = name.strip_prefix(storage::VOLUME)?.strip_prefix('-')?;
        Self::of_pod(claim.namespace()?, pod)
    }

    /// The key of the cluster that has a pod of this name.
    pub fn of_pod(namespace: String, pod: &str) -> Option<Self> {
        let (cluster, _) = pod.rsplit_once('-')?;
        names::seat_of_pod(cluster, pod)?;
        Some(Self {
            namespace,
            name: cluster.into(),
        })
    }

    /// For the stores of the watches.
    pub fn object_ref(&self) -> ObjectRef<PbxCluster> {
        ObjectRef::new(&self.name).within(&self.namespace)
    }
}
