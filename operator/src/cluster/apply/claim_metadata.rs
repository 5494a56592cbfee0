//! Keeps the user's labels and annotations on a claim that exists. Pure.
//!
//! A claim is not applied like other objects: the StatefulSet or the user may have made it. So an annotation records which keys came from the spec.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use kube::ResourceExt as _;
use pbx_crds::metadata::MetadataSpec;
use pbx_crds::names::CLAIM_METADATA_ANNOTATION;
use serde_json::{Value, json};

type Entries = BTreeMap<String, String>;

/// What `claim` has of `spec.asterisk.storage.claimMetadata`.
pub fn recorded(claim: &PersistentVolumeClaim) -> MetadataSpec {
    let record = claim.annotations().get(CLAIM_METADATA_ANNOTATION);
    let record = record.and_then(|text| serde_json::from_str(text).ok());
    record.unwrap_or_default()
}

/// The merge patch that `live` needs, if any. Keys that others have set stay.
pub fn patch(desired: &PersistentVolumeClaim, live: &PersistentVolumeClaim) -> Option<Value> {
    let mut before = recorded(live);
    let record = (CLAIM_METADATA_ANNOTATION.to_owned(), String::new());
    before.annotations.extend([record]);
    let labels = changes(&recorded(desired).labels, &before.labels, live.labels());
    let mut annotations = changes(
        desired.annotations(),
        &before.annotations,
        live.annotations(),
    );
    // The operator's own annotations are defaults: a value that somebody has put on the claim stays.
    let users = recorded(desired).annotations;
    annotations.retain(|key, _| {
        users.contains_key(key)
            || before.annotations.contains_key(key)
            || !live.annotations().contains_key(key)
    });
    (!labels.is_empty() || !annotations.is_empty())
        .then(|| json!({"metadata": {"labels": labels, "annotations": annotations}}))
}

/// The new value of each key that differs; `None` removes it.
fn changes(wanted: &Entries, before: &Entries, live: &Entries) -> BTreeMap<String, Option<String>> {
    let keys = wanted.keys().chain(before.keys());
    keys.filter(|key| wanted.get(*key) != live.get(*key))
        .map(|key| (key.clone(), wanted.get(key).cloned()))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::build::build;
    use crate::testing;

    fn claim(metadata: &str) -> PersistentVolumeClaim {
        let storage = format!("storage: {{size: 1Gi, claimMetadata: {metadata}}}");
        let spec = format!("asterisk: {{config: {{configMap: a}}, {storage}}}");
        build(&testing::validated(&spec)).claims.remove(0)
    }

    #[test]
    fn keys_follow_the_spec_and_those_of_others_stay() {
        let (plain, labelled) = (claim("{}"), claim("{labels: {backup: daily}}"));
        assert_eq!(patch(&plain, &plain), None);
        let added = patch(&labelled, &plain).unwrap();
        assert_eq!(added["metadata"]["labels"], json!({"backup": "daily"}));

        let mut live = labelled.clone();
        live.labels_mut().insert("theirs".into(), "x".into());
        assert_eq!(patch(&labelled, &live), None);
        let removed =
            json!({"labels": {"backup": null}, "annotations": {CLAIM_METADATA_ANNOTATION: null}});
        assert_eq!(patch(&plain, &live).unwrap()["metadata"], removed);
    }

    #[test]
    fn claims_are_kept_from_pruning_unless_their_owner_says_otherwise() {
        const FLUX: &str = "kustomize.toolkit.fluxcd.io/prune";
        let annotations =
            |desired, live| patch(desired, live).map(|it| it["metadata"]["annotations"].clone());
        let (plain, old) = (claim("{}"), PersistentVolumeClaim::default());
        let added = annotations(&plain, &old).unwrap();
        assert_eq!(added[FLUX], "disabled");
        assert_eq!(
            added["argocd.argoproj.io/sync-options"],
            "Prune=false,Delete=false"
        );

        let pruned = claim(&format!("{{annotations: {{{FLUX}: enabled}}}}"));
        assert_eq!(annotations(&pruned, &plain).unwrap()[FLUX], "enabled");
        assert_eq!(annotations(&plain, &pruned).unwrap()[FLUX], "disabled");
        let mut by_hand = plain.clone();
        by_hand
            .annotations_mut()
            .insert(FLUX.into(), "enabled".into());
        assert_eq!(annotations(&plain, &by_hand), None);
    }

    #[test]
    fn a_claim_of_release_0_4_needs_no_change_and_loses_what_leaves_the_spec() {
        let live = serde_yaml::from_str(include_str!("../../samples/0.4.0/claim.yaml")).unwrap();
        let same = claim("{labels: {backup: daily}, annotations: {example.com/owner: telephony}}");
        assert_eq!(patch(&same, &live), None);
        assert_eq!(
            patch(&claim("{}"), &live).unwrap()["metadata"],
            json!({
                "labels": {"backup": null},
                "annotations": {"example.com/owner": null, CLAIM_METADATA_ANNOTATION: null},
            })
        );
    }

    /// The record is stored on claims, which outlive every release.
    #[test]
    fn the_record_keeps_its_format() {
        let claim = claim("{labels: {a: b}, annotations: {c: d}}");
        assert_eq!(
            claim.annotations()["pbxha.dev/claim-metadata"],
            r#"{"labels":{"a":"b"},"annotations":{"c":"d"}}"#
        );
    }
}
