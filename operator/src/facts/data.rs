//! What the resource and its claims say about the cluster's data. Pure.

use kube::ResourceExt as _;
use pbx_crds::PbxCluster;
use pbx_crds::names::DATA_LOSS_ANNOTATION;

use super::claims::Claims;
use super::hibernation;
use super::pod::PodFacts;

/// What the resource says about its data.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[allow(clippy::struct_excessive_bools, reason = "each is a fact of its own")]
pub struct DataFacts {
    /// A pod that has its node's volume passes it on to its successor.
    pub has_storage: bool,
    /// The spec is silent on storage.
    pub has_default_storage: bool,
    pub has_backups: bool,
    pub claims: Claims,
    /// The value of [`DATA_LOSS_ANNOTATION`].
    pub accepted: Option<String>,
    /// Why the cluster keeps a node more than its spec asks for.
    pub scale_down_wait: Option<String>,
    /// The pods are stopped, or being stopped.
    pub is_hibernated: bool,
}

impl DataFacts {
    /// Without knowledge of the claims.
    pub fn of(cluster: &PbxCluster) -> Self {
        Self {
            has_storage: !cluster.spec.asterisk.is_ephemeral(),
            has_default_storage: cluster.spec.asterisk.storage.is_none(),
            has_backups: cluster.spec.backups.is_some(),
            accepted: cluster.annotations().get(DATA_LOSS_ANNOTATION).cloned(),
            scale_down_wait: None,
            is_hibernated: hibernation::is_hibernated(cluster, &[]),
            claims: Claims::default(),
        }
    }

    pub fn with_claims<'a>(
        cluster: &PbxCluster,
        claims: Claims,
        pods: impl Iterator<Item = &'a PodFacts>,
    ) -> Self {
        Self {
            is_hibernated: hibernation::is_hibernated(cluster, &claims.last_users(pods)),
            claims,
            ..Self::of(cluster)
        }
    }

    /// Whether the pod that replaces `pod` will find its data.
    pub fn outlives(&self, pod: &PodFacts) -> bool {
        self.has_storage && pod.own_claim.is_some() && !self.claims.ends_with(pod)
    }
}
