//! Pods that the controller of the StatefulSet does not make. Pure.
//!
//! After `spec.asterisk.storage` is turned on, existing pods lack the volume. The controller tries to add it to them in ordinal order, which always
//! fails, and creates no pod with a higher ordinal than the failed one (seen in Kubernetes 1.35, `slowStartBatch`). So the first replaced standby, or
//! a pod lost meanwhile, would never come back. The operator creates that pod exactly as the controller would, and the controller then manages it.

use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::api::core::v1::{PersistentVolumeClaimVolumeSource, Pod, Volume};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use kube::{Resource as _, ResourceExt as _};
use pbx_crds::names;
use pbx_crds::storage::VOLUME;

use crate::facts::{Observed, TemplateFacts};

/// The pod that has to be made now.
pub fn pod_to_create(observed: &Observed, stateful_set: &StatefulSet) -> Option<Pod> {
    let templates = stateful_set
        .spec
        .as_ref()?
        .volume_claim_templates
        .as_ref()?;
    if templates.is_empty()
        || observed.data.is_hibernated
        || stateful_set.metadata.deletion_timestamp.is_some()
    {
        return None;
    }
    let lacks_volume = |seat: u8| {
        let pod = observed.pods.get(&names::pod(&observed.name, seat));
        pod.is_some_and(|pod| pod.own_claim.is_none())
    };
    let mut seats = 0..observed.nodes;
    let seat = seats.find(|seat| {
        !observed
            .pods
            .contains_key(&names::pod(&observed.name, *seat))
    })?;
    (0..seat)
        .any(lacks_volume)
        .then(|| pod(observed, stateful_set, seat))?
}

/// Builds the pod as the StatefulSet controller would.
fn pod(observed: &Observed, stateful_set: &StatefulSet, seat: u8) -> Option<Pod> {
    let (name, spec) = (
        names::pod(&observed.name, seat),
        stateful_set.spec.as_ref()?,
    );
    let revision = TemplateFacts::of(stateful_set).revision?;
    let template = spec.template.metadata.clone().unwrap_or_default();
    let mut labels = template.labels.unwrap_or_default();
    labels.extend([
        ("statefulset.kubernetes.io/pod-name".into(), name.clone()),
        ("apps.kubernetes.io/pod-index".into(), seat.to_string()),
        ("controller-revision-hash".into(), revision),
    ]);
    let mut owner = stateful_set.controller_owner_ref(&())?;
    // On some clusters, setting this needs a permission on the owner.
    owner.block_owner_deletion = None;
    let mut pod = spec.template.spec.clone()?;
    pod.hostname = Some(name.clone());
    pod.subdomain = spec.service_name.clone().filter(|name| !name.is_empty());
    pod.volumes.get_or_insert_default().push(Volume {
        name: VOLUME.into(),
        persistent_volume_claim: Some(PersistentVolumeClaimVolumeSource {
            claim_name: names::claim(&observed.name, seat),
            read_only: None,
        }),
        ..Volume::default()
    });
    Some(Pod {
        metadata: ObjectMeta {
            name: Some(name),
            namespace: stateful_set.namespace(),
            labels: Some(labels),
            annotations: template.annotations,
            owner_references: Some(vec![owner]),
            ..ObjectMeta::default()
        },
        spec: Some(pod),
        status: None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::build::build;
    use crate::testing::{self, observed, pod_mut};

    fn set(storage: &str) -> StatefulSet {
        let spec = format!("asterisk: {{config: {{configMap: a}}{storage}}}");
        let mut set = build(&testing::validated(&spec)).stateful_set.unwrap();
        set.metadata.uid = Some("u".into());
        set.metadata.generation = Some(1);
        let status = "{replicas: 2, observedGeneration: 1, updateRevision: office-2}";
        set.status = serde_yaml::from_str(status).unwrap();
        set
    }

    #[test]
    fn a_pod_behind_one_without_its_volume_is_made_as_the_controller_would() {
        let set = set(", storage: {size: 1Gi}");
        let mut observed = observed();
        assert_eq!(pod_to_create(&observed, &set), None);
        observed.pods.remove("office-1");
        let made = pod_to_create(&observed, &set).unwrap();
        insta::assert_snapshot!(serde_yaml::to_string(&made.metadata).unwrap());
        let (made, template) = (made.spec.unwrap(), set.spec.unwrap().template.spec.unwrap());
        assert_eq!(made.hostname.as_deref(), Some("office-1"));
        let claim = made.volumes.unwrap().pop().unwrap().persistent_volume_claim;
        assert_eq!(claim.unwrap().claim_name, "asterisk-data-office-1");
        assert_eq!(made.containers, template.containers);
    }

    #[test]
    fn all_other_pods_are_the_controllers() {
        let mut behind_complete_pod = observed();
        behind_complete_pod.pods.remove("office-1");
        pod_mut(&mut behind_complete_pod, "office-0").own_claim = Some("c".into());
        let mut first = observed();
        first.pods.remove("office-0");
        let storage = set(", storage: {size: 1Gi}");
        assert_eq!(pod_to_create(&behind_complete_pod, &storage), None);
        assert_eq!(pod_to_create(&first, &storage), None);
        pod_mut(&mut behind_complete_pod, "office-0").own_claim = None;
        assert_eq!(
            pod_to_create(&behind_complete_pod, &set(", storage: {ephemeral: true}")),
            None
        );
    }
}
