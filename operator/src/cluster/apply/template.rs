//! Which pod template the StatefulSet gets: the one just built, or the one that it has. Pure.
//!
//! A new template replaces the pods, so only a change of the spec or of an image brings one. That a release of the operator builds the same spec
//! differently is no reason, unless the sidecars' file differs: the difference waits for the next rollout. A [`Record`] on the StatefulSet tells these causes apart.

use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::api::core::v1::PodTemplateSpec;
use kube::ResourceExt as _;
use pbx_crds::{PbxCluster, names};
use sha2::{Digest as _, Sha256};

use super::to_json;
use crate::cluster::dereference::short_hex;
use crate::facts::template_record::{ANNOTATION, Record, record_of};

/// Reasons of Progressing by which a reconcile may have ended before the StatefulSet.
const NOT_APPLIED: [&str; 9] = [
    "ConfigMapEntryMissing",
    "ConfigMapMissing",
    "ConfigMapUnreadable",
    "InvalidSpec",
    "NameTaken",
    "NoRandom",
    "ObjectNotWritten",
    "ObjectUnreadable",
    "VolumeRefused",
];

/// The StatefulSet to apply: `built`, with the template that it is to have.
pub fn choose(
    cluster: &PbxCluster,
    built: &StatefulSet,
    live: Option<&StatefulSet>,
) -> StatefulSet {
    let mut chosen = built.clone();
    let mut record = Record {
        uid: cluster.uid(),
        generation: cluster.metadata.generation,
        built: short_hex(&Sha256::digest(to_json(&template(built)).to_string())),
        ..Record::default()
    };
    if let Some(live) = live {
        let is_same = |name| image(live, name) == image(built, name);
        let last = record_of(live);
        let is_built_alike = last.as_ref().is_some_and(|last| last.built == record.built);
        let is_spec_same = match &last {
            Some(last) => (&last.uid, last.generation) == (&record.uid, record.generation),
            None => was_applied_by_0_1_0(cluster, live),
        };
        let last = last.unwrap_or_default();
        (record.is_kept, record.is_upgrade) = if !is_same("sidecar") {
            (false, true)
        } else if !is_same("asterisk") || file_hash(live) != file_hash(built) {
            (false, is_spec_same)
        } else if is_built_alike {
            (last.is_kept, last.is_upgrade)
        } else {
            (is_spec_same, is_spec_same && last.is_upgrade)
        };
        if let (true, Some(spec), Some(kept)) = (record.is_kept, &mut chosen.spec, template(live)) {
            spec.template = kept.clone();
        }
    }
    let text = to_json(&record).to_string();
    chosen.annotations_mut().insert(ANNOTATION.into(), text);
    chosen
}

/// 0.1.0 wrote no record, but its status says which generation it has reconciled.
fn was_applied_by_0_1_0(cluster: &PbxCluster, live: &StatefulSet) -> bool {
    let mut owners = live.owner_references().iter();
    let mut conditions = cluster.status.iter().flat_map(|status| &status.conditions);
    owners.any(|owner| Some(&owner.uid) == cluster.metadata.uid.as_ref())
        && conditions.any(|condition| {
            condition.type_ == "Progressing"
                && condition.observed_generation == cluster.metadata.generation
                && !NOT_APPLIED.contains(&condition.reason.as_str())
        })
}

fn template(set: &StatefulSet) -> Option<&PodTemplateSpec> {
    Some(&set.spec.as_ref()?.template)
}

pub(super) fn file_hash(set: &StatefulSet) -> Option<&String> {
    let annotations = template(set)?.metadata.as_ref()?.annotations.as_ref()?;
    annotations.get(names::CONFIG_HASH_ANNOTATION)
}

/// The image and pull policy of a container: the parts of a template that come from the operator's settings.
fn image<'a>(set: &'a StatefulSet, name: &str) -> Option<[&'a Option<String>; 2]> {
    let pod = template(set)?.spec.as_ref()?;
    let mut containers = pod.init_containers.iter().flatten().chain(&pod.containers);
    let container = containers.find(|container| container.name == name)?;
    Some([&container.image, &container.image_pull_policy])
}

#[cfg(test)]
#[path = "template_tests.rs"]
mod tests;
