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
        let last = record_of(live).unwrap_or_default();
        let is_built_alike = last.built == record.built;
        let is_spec_same = (&last.uid, last.generation) == (&record.uid, record.generation);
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
