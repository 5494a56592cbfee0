//! The `PodDisruptionBudget`: drains take one pod at a time, and do not wait for a pod that is broken anyway. While one pod has the only copy of
//! the data they take none, since that pod need not be a ready one.

use k8s_openapi::api::policy::v1::{PodDisruptionBudget, PodDisruptionBudgetSpec};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::LabelSelector;
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;

use super::{ValidatedCluster, metadata, stateful_set};

pub fn build(cluster: &ValidatedCluster) -> PodDisruptionBudget {
    let (unavailable, unhealthy) = if cluster.blocks_evictions {
        (0, "IfHealthyBudget")
    } else {
        (1, "AlwaysAllow")
    };
    PodDisruptionBudget {
        metadata: metadata(cluster, cluster.name.clone()),
        spec: Some(PodDisruptionBudgetSpec {
            max_unavailable: Some(IntOrString::Int(unavailable)),
            unhealthy_pod_eviction_policy: Some(unhealthy.into()),
            selector: Some(LabelSelector {
                match_labels: Some(stateful_set::selector(cluster)),
                ..LabelSelector::default()
            }),
            ..PodDisruptionBudgetSpec::default()
        }),
        ..PodDisruptionBudget::default()
    }
}
